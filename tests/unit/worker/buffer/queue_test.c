/* Compares queues with an array of record numbers, through random changes, snapshots and copies to another worker. */
#include "worker/buffer/queue.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "common/base/mem.h"
#include "common/base/rng.h"
#include "tests/unit/test.h"
#include "worker/buffer/segment_file.h"

#define RECORDS_MAX 20000u

struct worker {
    char state_dir[32];
    struct buffer buffer;
    struct queue queue;
};

struct model {
    uint32_t numbers[RECORDS_MAX];
    uint32_t count, next;
};

static void worker_open(struct worker *w, bool has_disk)
{
    *w = (struct worker){.state_dir = "/var/tmp/perun-queue-XXXXXX", .queue.buffer = &w->buffer};
    INVARIANT(mkdtemp(w->state_dir) != NULL);
    buffer_init(&w->buffer, w->state_dir, "p", has_disk);
}

static void worker_close(struct worker *w)
{
    queue_free(&w->queue);
    CHECK_INT(w->buffer.disk_bytes, 0);
    segment_files_remove_all(w->buffer.directory);
    buffer_free(&w->buffer);
    CHECK(rmdir(w->state_dir) == 0);
}

static uint32_t length_of(uint32_t number)
{
    return number % 997 == 0 ? SEGMENT_BYTES + 1 : number % 5 * 700;
}

static void append(struct queue *queue, uint32_t number)
{
    memset(queue_append(queue, number, length_of(number)), (uint8_t)number, length_of(number));
}

static bool has_record(struct queue *queue, uint64_t index, uint32_t number)
{
    struct queue_record record;
    return queue_read(queue, index, &record) == 0 && record.time_ms == number &&
           record.content.length == length_of(number) &&
           (record.content.length == 0 || record.content.data[record.content.length - 1] == (uint8_t)number);
}

static bool equals(struct queue *queue, const struct model *model)
{
    bool is_equal = queue->count == model->count;
    for (uint32_t i = 0; is_equal && i < model->count; i++) is_equal = has_record(queue, i, model->numbers[i]);
    return is_equal;
}

static void reload(struct worker *w)
{
    OWNED(bytes_buffer) snapshot = {0}, obsolete = {0};
    queue_write(&w->queue, &snapshot);
    buffer_list_obsolete(&w->buffer, &obsolete);
    CHECK(segment_files_sync(w->buffer.directory));
    segment_files_remove(w->buffer.directory, bytes_buffer_view(&obsolete));
    queue_free(&w->queue);
    CHECK(queue_load(&w->queue, bytes_buffer_view(&snapshot)));
}

static void copy(struct worker *to, struct worker *from)
{
    OWNED(bytes_buffer) bytes = {0};
    queue_free(&to->queue);
    for (const struct segment *file = buffer_next_file(&from->buffer, 0); file != NULL;
         file = buffer_next_file(&from->buffer, file->serial)) {
        if (segment_read(&from->buffer, file, &bytes) != 0) bytes.length = 0;
        buffer_receive(&to->buffer, file->id, bytes_buffer_view(&bytes));
    }
    bytes.length = 0;
    queue_write(&from->queue, &bytes);
    CHECK(queue_load(&to->queue, bytes_buffer_view(&bytes)));
    buffer_end_receiving(&to->buffer);
}

static void change_both(struct worker w[2], struct model *model, struct rng *rng)
{
    uint32_t index = rng_below(rng, 3) == 0 ? (uint32_t)rng_below(rng, model->count + 1) : 0;
    uint32_t count = (uint32_t)rng_below(rng, model->count - index + 1);
    if (rng_below(rng, 8) == 0) count = model->count - index;
    if (rng_below(rng, 3) == 0 || model->count > RECORDS_MAX / 2) {
        for (int i = 0; i < 2; i++) queue_remove(&w[i].queue, index, count);
        model->count -= count;
        memmove(&model->numbers[index], &model->numbers[index + count], (model->count - index) * sizeof(uint32_t));
        return;
    }
    for (uint64_t left = rng_below(rng, 900); left > 0; left--) {
        for (int i = 0; i < 2; i++) append(&w[i].queue, model->next);
        model->numbers[model->count++] = model->next++;
    }
}

TEST(queues_match_the_model)
{
    for (uint64_t seed = 0; seed < TEST_MANY(6, 3); seed++) {
        static struct model model;
        struct worker w[2];
        struct rng rng;
        model = (struct model){0};
        rng_init(&rng, seed);
        worker_open(&w[0], true);
        worker_open(&w[1], seed % 3 != 0);
        for (int step = 0; step < 80; step++) {
            uint64_t action = rng_below(&rng, 12);
            if (action < 2) reload(&w[action]);
            if (action == 2) copy(&w[1], &w[0]);
            change_both(w, &model, &rng);
            CHECK(equals(&w[0].queue, &model) && equals(&w[1].queue, &model));
            CHECK_INT(queue_bytes(&w[0].queue), w[0].buffer.memory_bytes + w[0].buffer.disk_bytes);
        }
        worker_close(&w[0]);
        worker_close(&w[1]);
    }
}

static void fill(struct worker *w, uint32_t count)
{
    for (uint32_t i = 0; i < count; i++) append(&w->queue, 5 * i + 1);
}

TEST(backlog_is_on_disk_and_an_empty_queue_needs_no_file)
{
    struct worker w;
    worker_open(&w, true);
    for (uint32_t i = 0; i < 10000; i++) {
        append(&w.queue, 5 * i + 1);
        if (w.queue.count > 100) queue_remove(&w.queue, 0, 1);
    }
    CHECK_INT(w.buffer.last_serial, 0);
    fill(&w, 20000);
    CHECK(w.buffer.memory_bytes < 5 * SEGMENT_BYTES && w.buffer.disk_bytes > 50 * SEGMENT_BYTES);
    struct queue_range oldest = queue_find_evictable(&w.queue, 1024, 0);
    CHECK(oldest.index >= 1024 && oldest.index < 1500 && oldest.count > 0);
    CHECK_INT(queue_find_evictable(&w.queue, 1024, QUEUE_IN_MEMORY).count, 0);
    worker_close(&w);
}

TEST(only_a_promoted_buffer_reduces_the_disk_share_of_another)
{
    struct worker primary, copy;
    worker_open(&primary, true);
    worker_open(&copy, true);
    buffer_promote(&primary.buffer);
    /* With so little free space, the budget is half of it. Each backlog fits alone. */
    for (uint64_t period = 0; period < 3; period++)
        space_update(primary.state_dir, (struct disk_sample){.free = 40 << 20}, period * BUDGET_PATIENCE_MS);
    fill(&primary, 20000);
    fill(&copy, 20000);
    CHECK(!buffer_exceeds_share(&primary.buffer));
    buffer_promote(&copy.buffer);
    CHECK(buffer_exceeds_share(&primary.buffer));
    worker_close(&primary);
    worker_close(&copy);
}

TEST(a_large_record_in_a_backlog_can_be_evicted_without_its_neighbors)
{
    struct worker w;
    worker_open(&w, false);
    for (uint32_t i = 0; i < 4000; i++) {
        uint32_t length = i == 3000 ? 40000 : 700;
        memset(queue_append(&w.queue, i, length), 0, length);
    }
    struct queue_range large = queue_find_evictable(&w.queue, 0, QUEUE_LARGE_RECORDS);
    CHECK(large.index == 3000 && large.count == 1);
    worker_close(&w);
}

TEST(damaged_file_affects_only_its_records_on_both_workers)
{
    struct worker w[2];
    OWNED(text_builder) path = {0};
    for (int i = 0; i < 2; i++) worker_open(&w[i], true);
    fill(&w[0], 3000);
    reload(&w[0]);
    CHECK_INT(buffer_verify(&w[0].buffer), 0);
    text_append_format(&path, "%s/%016" PRIx64, w[0].buffer.directory, buffer_next_file(&w[0].buffer, 0)->id);
    FILE *file = fopen(text_builder_cstr(&path), "r+");
    CHECK(file != NULL && fputc('x', file) == 'x' && fclose(file) == 0);
    CHECK_INT(buffer_verify(&w[0].buffer), ERR_CORRUPT);
    copy(&w[1], &w[0]);
    struct queue_range damaged = queue_rest_of_span(&w[0].queue, 0);
    for (int i = 0; i < 2; i++) damaged = queue_rest_of_span(&w[0].queue, damaged.index + damaged.count);
    for (int i = 0; i < 2; i++) {
        for (uint32_t k = 0; k < 3000; k++)
            CHECK(has_record(&w[i].queue, k, 5 * k + 1) == (k < damaged.index || k >= damaged.index + damaged.count));
        worker_close(&w[i]);
    }
}

TEST(incomplete_file_is_never_marked_as_synced_and_is_deleted)
{
    struct worker w;
    OWNED(text_builder) path = {0};
    worker_open(&w, true);
    fill(&w, 3000);
    text_append_format(&path, "%s/0000000000000002.part", w.buffer.directory);
    FILE *file = fopen(text_builder_cstr(&path), "w");
    CHECK(file != NULL && fclose(file) == 0);
    CHECK(segment_files_sync(w.buffer.directory) && access(path.data, F_OK) == 0);
    reload(&w);
    CHECK(access(path.data, F_OK) != 0);
    worker_close(&w);
}

TEST(a_sync_covers_every_file_of_a_large_backlog)
{
    struct worker w;
    OWNED(text_builder) path = {0};
    worker_open(&w, true);
    for (uint64_t id = 1; id <= 200; id++) CHECK(segment_file_write(w.buffer.directory, id, bytes_of("records", 7)));
    CHECK(segment_files_sync(w.buffer.directory));
    for (unsigned id = 1; id <= 200; id++) {
        text_builder_clear(&path);
        text_append_format(&path, "%s/%016x", w.buffer.directory, id);
        CHECK(access(path.data, F_OK) == 0);
    }
    worker_close(&w);
}

TEST(interrupted_copies_do_not_accumulate_files)
{
    struct worker w;
    OWNED(bytes_buffer) ids = {0};
    worker_open(&w, true);
    for (int attempt = 0; attempt < 3; attempt++) {
        for (uint64_t id = 1; id <= 5; id++) buffer_receive(&w.buffer, id, bytes_of("records", 7));
        buffer_end_receiving(&w.buffer);
    }
    segment_files_list(w.buffer.directory, &ids);
    CHECK_INT(ids.length / sizeof(uint64_t), 5);
    worker_close(&w);
}
