#include "raft/log_store.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "common/base/err.h"
#include "raft/message_codec.h"

/* ---- Opening ---- */

static void on_any_name(void *arg, const char *name)
{
    (void)name;
    *(bool *)arg = true;
}

static int open_vote(struct log_store *s, uint64_t node, enum log_store_mode mode, struct text_builder *why)
{
    bool has_files = false;
    int rc = vote_file_open(&s->vote, s->disk, node, mode == LOG_STORE_READ_ONLY, why);
    if (rc != ERR_NOT_FOUND) return rc;
    int listed = s->disk->list(s->disk->self, on_any_name, &has_files);
    if (listed != 0) return disk_error(why, "list", "the log", listed);
    if (!has_files && mode == LOG_STORE_NEW) return vote_file_create(&s->vote, s->disk, node, why);
    text_append_cstr(why, has_files ? "the file vote is missing, so this node's earlier votes are unknown"
                                    : "the log is missing or incomplete, although this node has already used it");
    return ERR_CORRUPT;
}

int log_store_open(struct log_store *s, const struct disk *disk, uint64_t node, uint64_t seed, enum log_store_mode mode,
                   struct text_builder *why)
{
    *s = (struct log_store){.disk = disk};
    int rc = open_vote(s, node, mode, &s->problems);
    if (rc != 0 && (rc != ERR_CORRUPT || mode != LOG_STORE_READ_ONLY)) {
        text_append(why, text_builder_view(&s->problems));
        text_builder_free(&s->problems);
        return rc;
    }
    if (s->vote.has_damaged_page) disk_append_problem(&s->problems, VOTE_FILE_NAME, "has a damaged page");
    log_files_init(&s->log, disk, rc == 0 ? s->vote.vote.node : node, seed);
    return 0;
}

void log_store_close(struct log_store *s)
{
    if (s->disk == NULL) return;
    vote_file_close(&s->vote);
    log_files_free(&s->log);
    text_builder_free(&s->problems);
    *s = (struct log_store){0};
}

/* ---- Loading ---- */

/* Discards the loaded entries unless they connect to the snapshot and match its term. The log then restarts after the
 * snapshot. */
static void align(struct log_store *s, struct log_content *content, struct entry_position snapshot)
{
    bool matches_snapshot =
        snapshot.index >= content->before.index && log_content_at(content, snapshot.index).term == snapshot.term;
    if (matches_snapshot) return;
    log_content_truncate(content, 0);
    content->before = snapshot;
    s->log.is_reset_due = true;
}

int log_store_load(struct log_store *s, struct log_loaded *out, struct text_builder *why)
{
    struct log_content content = {0};
    struct entry_position snapshot = {0};
    *out = (struct log_loaded){0};
    s->acknowledged = s->vote.mark.at;
    size_t known_problems = s->problems.length;
    int rc = snapshot_files_read(s->disk, &out->snapshot, &s->problems);
    if (out->snapshot != NULL)
        snapshot = (struct entry_position){.term = out->snapshot->term, .index = out->snapshot->index};
    if (rc == 0) rc = log_files_read(&s->log, snapshot.index, &content, &s->acknowledged, &s->problems);
    if (rc != 0) {
        text_append(why, text_builder_view(&s->problems));
        log_content_free(&content);
        snapshot_files_free(out->snapshot);
        out->snapshot = NULL;
        return rc;
    }
    bool has_gap = content.before.index > snapshot.index;
    align(s, &content, snapshot);
    s->last = log_content_at(&content, content.before.index + content.count);
    if (log_store_has_lost_entries(s) && s->problems.length == known_problems)
        log_files_report_missing(&s->log, has_gap, &s->problems);
    /* Assume that this node has already voted in the log's last term. */
    if (s->vote.is_open && s->last.term > s->vote.vote.term) {
        disk_append_problem(&s->problems, "vote", "is older than the log");
        rc = vote_file_set(&s->vote, s->last.term, s->vote.vote.node, why);
    }
    out->term = s->vote.is_open ? s->vote.vote.term : s->last.term;
    out->vote = s->vote.vote.vote;
    out->log = content;
    return rc;
}

void log_store_explain(const struct log_store *s, struct text_builder *out)
{
    text_append_format(out,
                       "the log ends at index %" PRIu64 " (term %" PRIu64 "), but index %" PRIu64 " (term %" PRIu64
                       ") was acknowledged (%s)",
                       s->last.index, s->last.term, s->acknowledged.index, s->acknowledged.term,
                       text_builder_cstr(&s->problems));
}

/* The term is written last. After a crash before that point, the store counts as unused and is bootstrapped again. */
int log_store_bootstrap(struct log_store *s, const struct raft_configuration *initial_members, struct text_builder *why)
{
    struct bytes_buffer encoded = {0};
    if (s->vote.vote.term != 0) {
        text_append_cstr(why, "the log is already initialized");
        return ERR_EXISTS;
    }
    configuration_encode(&encoded, initial_members);
    struct raft_entry first = {.term = 1, .type = RAFT_CHANGE, .buf = {.base = encoded.data, .len = encoded.length}};
    log_files_add(&s->log, (struct entry_position){0}, &first, 1);
    int rc = log_files_flush(&s->log, why);
    if (rc == 0) rc = vote_file_raise_mark(&s->vote, (struct entry_position){.term = 1, .index = 1}, why);
    if (rc == 0) rc = vote_file_set(&s->vote, 1, 0, why);
    bytes_buffer_free(&encoded);
    /* Reset the in-memory segment list. log_store_load reads the new segment from disk. */
    struct log_files fresh;
    log_files_init(&fresh, s->disk, s->log.node, rng_next(&s->log.rng));
    fresh.size = s->log.size;
    log_files_free(&s->log);
    s->log = fresh;
    return rc;
}
