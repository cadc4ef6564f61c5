/* Lists and releases the copies of pipeline state that no runner is using, and lets new shards download them. */
#include "common/base/limits.h"
#include "worker/host/host_internal.h"

#define NEED_PER_JOURNAL_BYTE 3u /* A loaded state takes up to twice its snapshot, and the next snapshot adds one. */

enum copy_use {
    USE_NONE,
    USE_ENDING, /* The copy may still change. */
    USE_STANDBY, /* A standby owns the journal. A savepoint in memory is an older copy. */
    USE_ASSIGNED,
};

static enum copy_use use_of(const struct host *host, const struct stored_copy *copy)
{
    const struct pipeline_slot *slot = host_slot(host, copy->pipeline_id);
    if (slot == NULL) return USE_NONE;
    if (slot->state_jobs > 0 || (slot_is_stopped(slot) && slot->runner != NULL)) return USE_ENDING;
    if (slot_is_stopped(slot)) return USE_NONE;
    if (slot->standby_session != NULL) return USE_STANDBY;
    return slot->runner != NULL && !slot->runner->has_feed ? USE_NONE : USE_ASSIGNED;
}

uint32_t host_list_copies(struct host *host, struct arena *arena, const struct run_copy **out)
{
    struct run_copy *list = arena_alloc(arena, (host->copies.copies.count + 1) * sizeof *list);
    uint32_t count = 0;
    MAP_EACH (entry, &host->copies.copies) {
        struct stored_copy *copy = entry->value;
        enum copy_use use = use_of(host, copy);
        if (use == USE_ENDING) {
            list[count++] = (struct run_copy){.pipeline_id = copy->pipeline_id, .is_changing = true};
        } else if (use == USE_STANDBY && copy->savepoint != NULL) {
            list[count] = savepoint_describe(copy->savepoint);
            list[count++].pipeline_id = copy->pipeline_id;
        } else if (use == USE_NONE) {
            list[count++] = copy_store_describe(&host->copies, copy);
            stored_copy_trim(copy);
        }
    }
    *out = list;
    return count;
}

void host_release_copy(struct host *host, const struct run_copy *released)
{
    struct stored_copy *copy = copy_store_find(&host->copies, released->pipeline_id);
    if (copy == NULL) return;
    enum copy_use use = use_of(host, copy);
    if (use == USE_STANDBY && copy->savepoint != NULL &&
        savepoint_head(copy->savepoint)->held_epoch == released->held_epoch)
        stored_copy_set(copy, NULL);
    if (use != USE_NONE) return;
    struct run_copy now = copy_store_describe(&host->copies, copy);
    if (now.held_epoch != released->held_epoch || now.is_on_disk != released->is_on_disk) return;
    if (released->is_late) stored_copy_mark_late(copy);
    copy_store_release(&host->copies, copy,
                       (struct history_limits){.age_ms = released->history_ms, .bytes = released->history_bytes});
}

uint64_t host_set_memory_limit(struct host *host, uint64_t limit_bytes)
{
    uint64_t reserved_bytes = 0;
    MAP_EACH (entry, &host->copies.copies) {
        const struct stored_copy *copy = entry->value;
        const struct pipeline_slot *slot = host_slot(host, copy->pipeline_id);
        if (slot == NULL || slot_is_stopped(slot) || slot->runner != NULL || slot->standby_session != NULL) continue;
        enum restore_phase phase = slot->restore.phase;
        if (copy->journal.is_on_disk &&
            (phase == RESTORE_LOCATING || phase == RESTORE_READING || phase == RESTORE_LOADING))
            reserved_bytes += copy->journal_bytes * NEED_PER_JOURNAL_BYTE;
    }
    runners_set_memory(limit_bytes, reserved_bytes);
    return reserved_bytes;
}

void host_each_aside(struct host *host, void (*fn)(void *arg, const char *path), void *arg)
{
    copy_store_each_aside(&host->copies, fn, arg);
}

/* ---- The state of replaced shards ---- */

static int check_state_request(struct host *host, struct stored_copy *copy, const struct host_share_request *request)
{
    if (copy == NULL || request->for_epoch == 0) return ERR_NOT_FOUND;
    const struct pipeline_slot *slot = host_slot(host, copy->pipeline_id);
    if (slot != NULL && slot->epoch >= request->for_epoch) return ERR_NOT_FOUND;
    if (slot != NULL && (!slot_is_stopped(slot) || use_of(host, copy) != USE_NONE)) return ERR_BUSY;
    struct run_copy own = copy_store_describe(&host->copies, copy);
    if (own.obstacle != NULL) return ERR_BUSY;
    return run_copy_matches(&own, &(struct run_origin){.epoch = request->epoch}) ? 0 : ERR_NOT_FOUND;
}

int host_read_share(struct host *host, const char *pipeline_id, const struct host_share_request *request,
                    struct host_share_chunk *out)
{
    struct stored_copy *copy = copy_store_find(&host->copies, pipeline_id);
    int rc = check_state_request(host, copy, request);
    if (rc != 0) return rc;
    /* A delayed earlier assignment must not run with a copy that another worker has downloaded. */
    (void)host_stop(host, pipeline_id, request->for_epoch - 1, false);
    struct savepoint *savepoint = copy->savepoint;
    if (savepoint == NULL) {
        if (!copy->is_reading && !host->is_closing) slot_read_journal(host_slot(host, pipeline_id));
        return ERR_BUSY;
    }
    if (savepoint->bytes.length > LIMIT_STATE_SERIALIZED_BYTES_MAX) return ERR_TOO_BIG;
    if (request->from > savepoint->bytes.length) return ERR_INVALID;
    size_t left = savepoint->bytes.length - request->from;
    size_t length = left > LIMIT_STATE_CHUNK_BYTES ? LIMIT_STATE_CHUNK_BYTES : left;
    *out = (struct host_share_chunk){bytes_of(savepoint->bytes.data + request->from, length), savepoint->bytes.length};
    savepoint->sent_bytes = request->from + length;
    return 0;
}

uint64_t host_pending_state_bytes(const struct host *host)
{
    uint64_t bytes = 0;
    MAP_EACH (entry, &host->copies.copies) {
        const struct stored_copy *copy = entry->value;
        const struct pipeline_slot *slot = host_slot(host, copy->pipeline_id);
        if (slot != NULL && slot->has_state && copy->savepoint != NULL)
            bytes += copy->savepoint->bytes.length - copy->savepoint->sent_bytes;
    }
    return bytes;
}
