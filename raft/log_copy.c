/* Reads, salvages and writes whole logs, for the repair and the recovery of a data directory. */
#include "raft/log_copy.h"

#include <stdlib.h>
#include <string.h>

#include "common/base/err.h"
#include "common/base/mem.h"
#include "common/base/rng.h"
#include "raft/message_codec.h"

/* ---- Reading ---- */

static unsigned count_members(const struct log_loaded *loaded)
{
    for (size_t i = loaded->log.count; i-- > 0;) {
        const struct raft_entry *entry = &loaded->log.entries[i];
        struct raft_configuration members;
        if (entry->type != RAFT_CHANGE ||
            configuration_decode(&members, bytes_of(entry->buf.base, entry->buf.len)) != 0)
            continue;
        unsigned count = members.n;
        raft_configuration_close(&members);
        return count;
    }
    return loaded->snapshot == NULL ? 0 : loaded->snapshot->configuration.n;
}

void log_copy_read(struct log_copy *out, const char *directory, uint64_t node)
{
    struct disk disk = {0};
    struct log_store store = {0};
    *out = (struct log_copy){0};
    int rc = disk_open_read_only(&disk, directory, &out->problems);
    if (rc == 0) rc = log_store_open(&store, &disk, node, 0, LOG_STORE_READ_ONLY, &out->problems);
    if (rc == 0) rc = log_store_load(&store, &out->loaded, &out->problems);
    /* Loading reads only the newest valid snapshot. */
    if (rc == 0 && store.problems.length == 0) snapshot_files_check(&disk, &store.problems);
    if (rc == 0) text_append(&out->problems, text_builder_view(&store.problems));
    out->node = store.log.node;
    out->last = store.last;
    out->acknowledged = store.acknowledged;
    out->members = count_members(&out->loaded);
    out->has_vote = rc == 0 && store.vote.is_open;
    out->has_io_error = rc != 0;
    log_store_close(&store);
    disk_close(&disk);
}

static void on_record(void *arg, uint64_t index, const struct raft_entry *entry)
{
    struct log_copy *copy = arg;
    struct log_content *log = &copy->loaded.log;
    if (index <= copy->last.index) return;
    while (log->before.index + log->count < index) log_content_add(log, 0, RAFT_BARRIER, (struct bytes){0});
    struct raft_entry *slot = &log->entries[index - log->before.index - 1];
    if (slot->term >= entry->term) return;
    free(slot->buf.base);
    *slot = *entry;
    slot->buf.base = memcpy(mem_alloc(entry->buf.len + 1), entry->buf.base, entry->buf.len);
}

void log_copy_salvage(struct log_copy *copy, const char *directory)
{
    OWNED(text_builder) ignored = {0};
    struct disk disk;
    if (disk_open_read_only(&disk, directory, &ignored) != 0) return;
    log_files_scan(&disk, on_record, copy);
    disk_close(&disk);
}

void log_copy_free(struct log_copy *copy)
{
    snapshot_files_free(copy->loaded.snapshot);
    log_content_free(&copy->loaded.log);
    text_builder_free(&copy->problems);
}

/* ---- Writing ---- */

/* Writes the entries that follow the snapshot. Followers that need earlier entries receive the snapshot instead. */
static int write_entries(struct log_store *store, const struct log_loaded *loaded, struct text_builder *why)
{
    struct entry_position before = {0};
    if (loaded->snapshot != NULL)
        before = (struct entry_position){.term = loaded->snapshot->term, .index = loaded->snapshot->index};
    size_t known = before.index > loaded->log.before.index ? before.index - loaded->log.before.index : 0;
    struct entry_position last = before;
    if (known < loaded->log.count) {
        last = log_content_at(&loaded->log, loaded->log.before.index + loaded->log.count);
        log_files_add(&store->log, before, loaded->log.entries + known, (unsigned)(loaded->log.count - known));
    }
    int rc = log_files_flush(&store->log, why);
    return rc == 0 ? vote_file_raise_mark(&store->vote, last, why) : rc;
}

int log_copy_write(const char *directory, uint64_t node, const struct log_loaded *loaded, struct text_builder *why)
{
    struct disk disk;
    struct log_store store;
    int rc = disk_open(&disk, directory, why);
    if (rc != 0) return rc;
    rc = log_store_open(&store, &disk, node, rng_seed_from_system(), LOG_STORE_NEW, why);
    if (rc == 0 && loaded->snapshot != NULL) rc = snapshot_files_write(&disk, loaded->snapshot, why);
    if (rc == 0) rc = write_entries(&store, loaded, why);
    if (rc == 0) rc = vote_file_set(&store.vote, loaded->term, loaded->vote, why);
    log_store_close(&store);
    disk_close(&disk);
    return rc;
}
