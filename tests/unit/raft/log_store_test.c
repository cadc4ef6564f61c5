/* Compares the log store with a model under power failures, I/O errors, corruption and missing files. The store must
 * never lose an acknowledged entry or vote without reporting it. Set STORE_SEEDS=1000 for a longer run. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/base/err.h"
#include "common/base/mem.h"
#include "raft/log_store.h"
#include "tests/unit/raft/fake_disk.h"
#include "tests/unit/test.h"

#define NODE 7
#define ENTRIES_MAX 512
#define FILE_BYTES 2048

struct model { /* The data that the store has acknowledged. */
    uint64_t terms[ENTRIES_MAX]; /* Term of each entry. Payloads are derived from the term and the index. */
    uint64_t last;
    uint64_t snapshot; /* Index of the newest snapshot. */
    uint64_t term, vote;
};

struct session { /* A log store with its disk and its model. */
    struct fake_disk disk;
    struct log_store store;
    struct model model;
    uint64_t pending; /* First index that a failed operation may have overwritten. */
    struct rng rng;
    uint64_t term;
    bool has_failed;
};

/* ---- Payloads ---- */

static size_t payload_of(uint8_t out[128], uint64_t term, uint64_t index)
{
    size_t length = (size_t)((term * 31 + index * 17) % 120);
    for (size_t i = 0; i < length; i++) out[i] = (uint8_t)(term * 7 + index * 3 + i);
    return length;
}

static void initial_members(struct raft_configuration *out)
{
    raft_configuration_init(out);
    INVARIANT(raft_configuration_add(out, NODE, "seven:1", RAFT_VOTER) == 0 &&
              raft_configuration_add(out, 8, "eight:1", RAFT_VOTER) == 0);
}

/* ---- Store operations, as performed by log_io (each returns false if the disk failed) ---- */

static bool append(struct session *s, uint64_t index, uint64_t term, unsigned count)
{
    struct raft_entry entries[8];
    uint8_t payloads[8][128];
    struct text_builder why = {0};
    for (unsigned i = 0; i < count; i++) {
        size_t length = payload_of(payloads[i], term, index + i);
        entries[i] = (struct raft_entry){.term = term, .type = RAFT_COMMAND, .buf = {payloads[i], length}};
    }
    struct entry_position last = {term, index + count - 1};
    s->pending = index;
    log_files_add(&s->store.log, (struct entry_position){s->model.terms[index - 1], index - 1}, entries, count);
    bool is_good = log_files_flush(&s->store.log, &why) == 0 && vote_file_raise_mark(&s->store.vote, last, &why) == 0;
    text_builder_free(&why);
    if (!is_good) return false;
    for (unsigned i = 0; i < count; i++) s->model.terms[index + i] = term;
    s->model.last = last.index;
    s->store.last = last;
    return true;
}

static bool take_snapshot(struct session *s, uint64_t index, bool replaces_log)
{
    uint64_t word = index, oldest = 0, term = replaces_log ? s->term : s->model.terms[index];
    struct raft_buffer data = {&word, sizeof word};
    struct raft_snapshot snapshot = {
        .index = index, .term = term, .configuration_index = 1, .bufs = &data, .n_bufs = 1};
    struct text_builder why = {0};
    initial_members(&snapshot.configuration);
    int rc = snapshot_files_write(&s->disk.disk, &snapshot, &why);
    if (rc == 0) s->model.snapshot = index;
    if (rc == 0) rc = snapshot_files_prune(&s->disk.disk, replaces_log ? 1 : 2, &oldest, &why);
    if (replaces_log) {
        if (rc == 0) rc = log_files_reset(&s->store.log, (struct entry_position){term, index}, &why);
        if (rc == 0) rc = vote_file_raise_mark(&s->store.vote, (struct entry_position){term, index}, &why);
    } else if (rc == 0) {
        rc = log_files_drop(&s->store.log, oldest, &why);
    }
    if (rc == 0 && replaces_log) {
        s->model.terms[index] = term;
        s->model.last = index;
    }
    raft_configuration_close(&snapshot.configuration);
    text_builder_free(&why);
    return rc == 0;
}

static bool vote(struct session *s, uint64_t term, uint64_t candidate)
{
    struct text_builder why = {0};
    bool is_good = vote_file_set(&s->store.vote, term, candidate, &why) == 0;
    if (is_good) s->model.term = term, s->model.vote = candidate;
    text_builder_free(&why);
    return is_good;
}

static bool step(struct session *s)
{
    s->pending = UINT64_MAX;
    switch (rng_below(&s->rng, 12)) {
    case 0: return vote(s, ++s->term, rng_below(&s->rng, 3));
    case 1: /* A new leader replaces the uncommitted tail of the log. */
        if (s->model.last < s->model.snapshot + 3) return true;
        if (!vote(s, ++s->term, 0)) return false;
        return append(s, s->model.last - 1, s->term, 1 + (unsigned)rng_below(&s->rng, 3));
    case 2: return s->model.last < s->model.snapshot + 8 || take_snapshot(s, s->model.last - 2, false);
    case 3: return rng_below(&s->rng, 4) != 0 || take_snapshot(s, s->model.last + 5, true);
    default: return append(s, s->model.last + 1, s->term, 1 + (unsigned)rng_below(&s->rng, 6));
    }
}

/* ---- Loading and verification ---- */

static void free_loaded(struct log_loaded *loaded)
{
    log_content_free(&loaded->log);
    snapshot_files_free(loaded->snapshot);
    *loaded = (struct log_loaded){0};
}

static int start(struct session *s, struct log_loaded *loaded, struct text_builder *why)
{
    int rc = log_store_open(&s->store, &s->disk.disk, NODE, rng_next(&s->rng), LOG_STORE_USED, why);
    if (rc != 0) return rc;
    s->store.log.size = FILE_BYTES;
    return log_store_load(&s->store, loaded, why);
}

/* Describes the first item of `model` that the loaded store lacks. Returns "" if nothing is missing. */
static const char *missing(const struct log_loaded *loaded, const struct log_store *store, const struct model *model,
                           uint64_t pending)
{
    static char text[96];
    uint64_t first = loaded->log.before.index + 1, covered = loaded->snapshot == NULL ? 0 : loaded->snapshot->index;
    if (store->vote.vote.term < model->term ||
        (store->vote.vote.term == model->term && model->vote != 0 && store->vote.vote.vote != model->vote))
        return "a vote";
    if (covered < model->snapshot && first > 1 && first > covered + 1) return "a snapshot";
    for (uint64_t index = covered + 1; index <= model->last; index++) {
        uint8_t payload[128];
        size_t at = index - first, length = payload_of(payload, model->terms[index], index);
        bool is_present =
            index >= first && at < loaded->log.count && loaded->log.entries[at].term == model->terms[index];
        if (is_present && index > 1)
            is_present = loaded->log.entries[at].buf.len == length &&
                         memcmp(loaded->log.entries[at].buf.base, payload, length) == 0;
        if (is_present) continue;
        if (index >= pending && index >= first && at < loaded->log.count &&
            loaded->log.entries[at].term > model->terms[index])
            break;
        (void)snprintf(text, sizeof text, "entry %llu of term %llu", (unsigned long long)index,
                       (unsigned long long)model->terms[index]);
        return text;
    }
    return "";
}

static void session_init(struct session *s, uint64_t seed)
{
    struct raft_configuration configuration;
    struct text_builder why = {0};
    struct log_loaded loaded;
    *s = (struct session){.term = 1};
    fake_disk_init(&s->disk);
    rng_init(&s->rng, seed);
    initial_members(&configuration);
    INVARIANT(log_store_open(&s->store, &s->disk.disk, NODE, seed, LOG_STORE_NEW, &why) == 0);
    s->store.log.size = FILE_BYTES;
    INVARIANT(log_store_bootstrap(&s->store, &configuration, &why) == 0);
    raft_configuration_close(&configuration);
    log_store_close(&s->store);
    s->model = (struct model){.last = 1, .term = 1};
    s->model.terms[1] = 1;
    INVARIANT(start(s, &loaded, &why) == 0);
    free_loaded(&loaded);
}

static void session_free(struct session *s)
{
    log_store_close(&s->store);
    fake_disk_free(&s->disk);
}

static void run(struct session *s, unsigned steps)
{
    for (unsigned i = 0; i < steps && !s->has_failed && s->model.last < ENTRIES_MAX - 16; i++) s->has_failed = !step(s);
}

/* ---- Tests ---- */

static bool survives(uint64_t seed, unsigned call, bool is_power_cut, bool *is_done)
{
    struct session *s = mem_zalloc(sizeof *s);
    struct log_loaded loaded;
    struct text_builder why = {0};
    const char *lost = "";
    session_init(s, seed);
    s->disk.calls = 0;
    s->disk.fails_at = call;
    run(s, 60);
    *is_done = !s->has_failed;
    /* Restart twice, with further operations in between. */
    for (unsigned round = 0; round < 2 && lost[0] == '\0'; round++) {
        log_store_close(&s->store);
        s->disk.fails_at = 0;
        if (is_power_cut && round == 0) fake_disk_cut_power(&s->disk, &s->rng);
        if (start(s, &loaded, &why) != 0)
            lost = text_builder_cstr(&why);
        else
            lost = missing(&loaded, &s->store, &s->model, s->has_failed ? s->pending : UINT64_MAX);
        if (lost[0] == '\0' && log_store_has_lost_entries(&s->store)) lost = "none, but the store reports lost entries";
        if (lost[0] != '\0')
            fprintf(stderr, "seed %llu, %s at call %u, restart %u, missing data: %s\n", (unsigned long long)seed,
                    is_power_cut ? "power cut" : "failure", call, round + 1, lost);
        free_loaded(&loaded);
        /* A failed operation may or may not have taken effect, so the model cannot be used further. */
        if (s->has_failed) break;
        run(s, 5);
    }
    bool is_good = lost[0] == '\0';
    text_builder_free(&why);
    session_free(s);
    free(s);
    return is_good;
}

static void try_all_calls(bool is_power_cut)
{
    for (uint64_t seed = 1; seed <= test_setting("STORE_SEEDS", TEST_MANY(30, 2)); seed++) {
        bool is_done = false;
        for (unsigned call = 1; !is_done; call++) CHECK(survives(seed, call, is_power_cut, &is_done));
    }
}

TEST(power_failure_at_any_operation_loses_no_acknowledged_data)
{
    try_all_calls(true);
}

TEST(io_error_at_any_operation_loses_no_acknowledged_data)
{
    try_all_calls(false);
}

/* Loads a corrupted copy of the store. Returns false if data is missing and the store does not report it. */
static bool is_detected(struct session *s, struct fake_disk *damaged, const char *how, const char *name, size_t at)
{
    struct log_loaded loaded = {0};
    struct text_builder why = {0};
    struct session copy = {.disk = *damaged, .model = s->model};
    copy.disk.disk.self = &copy.disk;
    rng_init(&copy.rng, 1);
    int rc = start(&copy, &loaded, &why);
    const char *lost =
        rc == 0 && !log_store_has_lost_entries(&copy.store) ? missing(&loaded, &copy.store, &s->model, UINT64_MAX) : "";
    if (lost[0] != '\0')
        fprintf(stderr, "%s %s at byte %zu: %s is missing, but the store reported no loss\n", how, name, at, lost);
    free_loaded(&loaded);
    text_builder_free(&why);
    log_store_close(&copy.store);
    *damaged = copy.disk;
    return lost[0] == '\0';
}

static void check_damage(uint64_t seed, size_t stride)
{
    struct session *s = mem_zalloc(sizeof *s);
    session_init(s, seed);
    run(s, 60);
    for (unsigned n = 0; fake_disk_find(&s->disk, "", n) != NULL; n++) {
        struct fake_file *file = fake_disk_find(&s->disk, "", n);
        for (size_t at = 0; at < file->length + 3; at += at < file->length ? stride : 1) {
            struct fake_disk damaged;
            fake_disk_copy(&damaged, &s->disk);
            struct fake_file *target = &damaged.files[file - s->disk.files];
            const char *how = "flipped a bit in";
            if (at < file->length)
                target->data[at] ^= (uint8_t)(1u << (at % 8));
            else if (at == file->length)
                how = "truncated", target->length /= 2;
            else if (at == file->length + 1)
                how = "zeroed", memset(target->data, 0, target->length);
            else
                how = "removed", target->name[0] = '\0';
            bool is_good = is_detected(s, &damaged, how, file->name, at);
            fake_disk_free(&damaged);
            if (!is_good) test_fail(__FILE__, __LINE__, "seed %llu", (unsigned long long)seed);
            if (at >= file->length + 2) break;
        }
    }
    session_free(s);
    free(s);
}

TEST(corruption_is_detected_or_harmless)
{
    for (uint64_t seed = 1; seed <= test_setting("STORE_SEEDS", TEST_MANY(6, 1)); seed++)
        check_damage(seed, TEST_MANY(3, 17));
}

TEST(store_overwritten_with_an_older_live_copy_is_rejected)
{
    struct fake_disk *disk = mem_alloc(sizeof *disk), *older = mem_alloc(sizeof *older);
    struct vote_file votes;
    OWNED(text_builder) why = {0};
    for (unsigned change = 0; change < 3; change++) {
        fake_disk_init(disk);
        CHECK_INT(vote_file_create(&votes, &disk->disk, 1, &why), 0);
        votes.is_mark_synced = true;
        fake_disk_copy(older, disk);
        if (change == 1) CHECK_INT(vote_file_set(&votes, 2, 3, &why), 0);
        if (change == 2) CHECK_INT(vote_file_raise_mark(&votes, (struct entry_position){1, 1}, &why), 0);
        vote_file_close(&votes);
        const struct fake_file *from;
        for (unsigned n = 0; (from = fake_disk_find(older, "", n)) != NULL; n++) {
            int file = disk->disk.open(disk, from->name, fake_disk_find(disk, from->name, 0) == NULL);
            CHECK_INT(disk->disk.write(disk, file, from->data, from->length, 0), 0);
        }
        /* The copy is accepted only if no vote or entry was recorded after it was made. */
        CHECK_INT(vote_file_open(&votes, &disk->disk, 1, false, &why), change == 0 ? 0 : ERR_CONFLICT);
        vote_file_close(&votes);
        fake_disk_free(older);
        fake_disk_free(disk);
    }
    free(older);
    free(disk);
}

TEST(a_copy_of_the_store_is_refused)
{
    struct session *s = mem_zalloc(sizeof *s), *copy = mem_zalloc(sizeof *copy);
    struct log_loaded loaded = {0};
    struct text_builder why = {0};
    session_init(s, 1);
    fake_disk_copy(&copy->disk, &s->disk);
    for (unsigned i = 0; i < FAKE_FILES_MAX; i++) copy->disk.files[i].inode += 100;
    CHECK_INT(start(copy, &loaded, &why), ERR_CONFLICT);
    CHECK(strstr(text_builder_cstr(&why), "is a copy") != NULL);
    text_builder_free(&why);
    session_free(copy);
    session_free(s);
    free(copy);
    free(s);
}

static int (*write_to_fake)(void *self, int file, const void *data, size_t length, uint64_t offset);

static int write_to_small_disk(void *self, int file, const void *data, size_t length, uint64_t offset)
{
    return offset + length > (100u << 10) ? -ENOSPC : write_to_fake(self, file, data, length, offset);
}

TEST(a_smaller_segment_is_used_if_the_disk_is_nearly_full)
{
    OWNED(text_builder) why = {0};
    struct fake_disk disk;
    struct log_files files;
    fake_disk_init(&disk);
    write_to_fake = disk.disk.write;
    disk.disk.write = write_to_small_disk;
    log_files_init(&files, &disk.disk, NODE, 1);
    log_files_add(&files, (struct entry_position){0}, &(struct raft_entry){.term = 1, .type = RAFT_COMMAND}, 1);
    CHECK(log_files_flush(&files, &why) == 0 && why.length == 0);
    log_files_free(&files);
    fake_disk_free(&disk);
}
