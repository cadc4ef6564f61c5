/* Stores the field histories (common/engine/diagnose/field_watch.h) of this worker's pipelines, in memory and in one
 * file. They affect only health, so the worker continues if it cannot read or write the file.
 *
 * The file has a header line, the entries and a checksum. An entry is a key and a history, each after its length. */
#include <errno.h>
#include <stdio.h>
#include <unistd.h>

#include "common/base/clock.h"
#include "common/base/file.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "worker/buffer/state_dir.h"
#include "worker/host/host_internal.h"

#define FILE_NAME "field-history"
#define HEADER "perun field history 1\n"
#define FILE_BYTES_MAX (256u << 20)
/* The time between two writes. A change is urgent if its loss could hide a problem or report a false one. */
#define URGENT_DELAY_MS 5000u
#define ROUTINE_DELAY_MS 900000u
/* The entry of a deleted pipeline stays for this long, so that a replacement can take it over. */
#define DELETED_MS_MAX 5000u
/* An entry without a runner stays for this long. Its pipeline has moved, or was deleted while this worker was down. */
#define UNUSED_MS_MAX 3600000u

struct field_entry {
    char *pipeline_id; /* Of the latest runner. NULL if the entry was only loaded. */
    uint64_t used_ms; /* The monotonic time at which that runner was last open, or of the load. */
    struct text_builder history;
};

/* ---- Entries ---- */

/* A pipeline's id changes when it joins a shared feed, so the key has its name instead. After a change of the
 * partitioning, a replica receives the events of other devices. */
static struct text key_of(struct text_builder *out, const struct runner *runner)
{
    text_append_format(out, "%s %u %.*s", runner->label, runner->replicas, TEXT_ARGS(text_of(runner->partition_key)));
    return text_builder_view(out);
}

static struct field_entry *put_entry(struct field_store *store, struct text key, struct text history)
{
    struct field_entry *entry = map_get(&store->entries, key);
    if (entry == NULL) (void)map_put(&store->entries, key, entry = mem_zalloc(sizeof *entry));
    entry->used_ms = clock_monotonic_ms();
    text_builder_clear(&entry->history);
    text_append(&entry->history, history);
    return entry;
}

static void entry_free(struct field_entry *entry)
{
    free(entry->pipeline_id);
    text_builder_free(&entry->history);
    free(entry);
}

static void request_write(struct field_store *store, uint64_t delay_ms)
{
    if (store->delay_ms == 0 || delay_ms < store->delay_ms) store->delay_ms = delay_ms;
}

void host_load_field_history(struct host *host, struct runner *runner)
{
    OWNED(text_builder) key = {0};
    struct field_entry *entry = map_get(&host->fields.entries, key_of(&key, runner));
    if (entry == NULL) return;
    mem_replace(&entry->pipeline_id, runner->pipeline_id);
    bytes_buffer_append(&runner->handoff.field_history, entry->history.data, entry->history.length);
}

void host_on_field_history(struct host *host, const struct runner_report *report)
{
    OWNED(text_builder) key = {0};
    if (report->text.length == 0) return;
    struct field_entry *entry =
        put_entry(&host->fields, key_of(&key, report->runner), text_builder_view(&report->text));
    if (entry->pipeline_id == NULL) entry->pipeline_id = mem_strdup(report->runner->pipeline_id);
    request_write(&host->fields, report->number != 0 ? URGENT_DELAY_MS : ROUTINE_DELAY_MS);
}

static void remove_unused(struct host *host, uint64_t now_ms)
{
    MAP_EACH (at, &host->fields.entries) {
        struct field_entry *entry = at->value;
        const struct pipeline_slot *slot = entry->pipeline_id == NULL ? NULL : host_slot(host, entry->pipeline_id);
        if (slot != NULL && slot->runner != NULL) entry->used_ms = now_ms;
        uint64_t limit_ms = slot != NULL && slot_is_deleted(slot) ? DELETED_MS_MAX : UNUSED_MS_MAX;
        if (now_ms - entry->used_ms < limit_ms) continue;
        entry_free(map_remove_cstr(&host->fields.entries, at->key));
        request_write(&host->fields, URGENT_DELAY_MS);
    }
}

/* ---- The file ---- */

static const char *file_path(struct text_builder *out, const struct host *host, const char *suffix)
{
    text_append_format(out, "%s/" FILE_NAME "%s", state_dir_follow(host->state_dir), suffix);
    return out->data;
}

static void append_part(struct bytes_buffer *out, struct text part)
{
    uint32_t length = (uint32_t)part.length;
    bytes_buffer_append(out, &length, sizeof length);
    bytes_buffer_append(out, part.data, length);
}

static bool take_part(struct bytes *in, struct text *out)
{
    uint32_t length;
    struct bytes part;
    if (!bytes_take(in, &length, sizeof length) || !bytes_cut(in, length, &part)) return false;
    *out = text_slice((const char *)part.data, part.length);
    return true;
}

static void encode(struct field_store *store)
{
    bytes_buffer_append(&store->content, HEADER, strlen(HEADER));
    MAP_EACH (at, &store->entries) {
        append_part(&store->content, text_of(at->key));
        append_part(&store->content, text_builder_view(&((struct field_entry *)at->value)->history));
    }
    bytes_buffer_append_crc(&store->content, 0);
    store->delay_ms = 0;
}

static bool decode(struct field_store *store, struct text content)
{
    struct bytes in = bytes_of(content.data, content.length), header;
    if (!text_starts_with(content, HEADER) || !bytes_strip_crc(&in) || !bytes_cut(&in, strlen(HEADER), &header))
        return false;
    for (struct text key, history; take_part(&in, &key) && take_part(&in, &history);)
        (void)put_entry(store, key, history);
    return true;
}

/* Writes store->content, or removes the file if there are no entries. Runs on any thread. */
static void on_write(uv_work_t *work)
{
    struct host *host = container_of(work, struct host, fields.work);
    struct field_store *store = &host->fields;
    OWNED(text_builder) path = {0};
    (void)file_path(&path, host, "");
    if (store->content.length == strlen(HEADER) + BYTES_CRC_BYTES)
        store->has_failed = unlink(path.data) != 0 && errno != ENOENT;
    else
        store->has_failed =
            file_replace(path.data, text_slice((const char *)store->content.data, store->content.length)) != 0;
    if (store->has_failed) {
        const char *cause = strerror(errno);
        log_once(EVENT_FIELD_HISTORY_FAILED, "file=%s cause=%s", log_quote(path.data), log_quote(cause));
    }
}

static void on_written(uv_work_t *work, int status UNUSED)
{
    struct host *host = container_of(work, struct host, fields.work);
    bytes_buffer_free(&host->fields.content);
    host->fields.written_ms = clock_monotonic_ms();
    if (host->fields.has_failed) request_write(&host->fields, URGENT_DELAY_MS);
    host->jobs--;
    host_finish_if_closed(host);
}

void host_fields_poll(struct host *host)
{
    struct field_store *store = &host->fields;
    uint64_t now_ms = clock_monotonic_ms();
    remove_unused(host, now_ms);
    bool is_due = store->delay_ms != 0 && now_ms - store->written_ms >= store->delay_ms;
    if (!is_due || host->state_dir == NULL || store->content.length > 0) return;
    encode(store);
    host->jobs++;
    INVARIANT(uv_queue_work(host->control_loop, &store->work, on_write, on_written) == 0);
}

void host_fields_open(struct host *host)
{
    OWNED(text_builder) path = {0}, aside = {0}, content = {0}, why = {0};
    host->fields.written_ms = clock_monotonic_ms();
    if (host->state_dir == NULL) return;
    int rc = file_load(file_path(&path, host, ""), FILE_BYTES_MAX, &content, &why);
    if (rc == ERR_NOT_FOUND || (rc == 0 && decode(&host->fields, text_builder_view(&content)))) return;
    log_event(EVENT_FIELD_HISTORY_FAILED, "file=%s cause=%s", log_quote(path.data),
              log_quote(rc == 0 ? "the file is damaged or has another format" : text_builder_cstr(&why)));
    (void)rename(path.data, file_path(&aside, host, ".unreadable"));
}

void host_fields_close(struct host *host)
{
    struct field_store *store = &host->fields;
    if (store->delay_ms != 0 && host->state_dir != NULL) {
        encode(store);
        on_write(&store->work);
    }
    MAP_EACH (at, &store->entries) entry_free(at->value);
    map_free(&store->entries);
    bytes_buffer_free(&store->content);
}
