/* Collects events into sorted runs and merges the runs with a binary heap. */
#include "cli/local/event_sort.h"

#include <errno.h>
#include <stdio.h>
#include <unistd.h>

#include "cli/local/scratch_file.h"
#include "common/base/bytes.h"
#include "common/base/file.h"
#include "common/base/mem.h"

#define RUN_BYTES (16u << 20) /* The read buffers of the merge share the same amount of memory. */
#define READ_BYTES_MIN 4096u
#define IO_BYTES (128u << 10)
#define HEADERS_BYTES_MASK ((1u << 30) - 1) /* Far above the length of a line. */
#define RADIX_BITS 11
#define PREFETCH_RECORDS 8u

struct record { /* Followed by the topic, the type, the payload and the headers. */
    int64_t key, offset_ms;
    uint64_t line;
    uint32_t topic_bytes, type_bytes, payload_bytes;
    uint32_t headers_bytes : 30, is_retained : 1, has_time : 1;
};
struct entry { /* Refers to a record by its offset, or to a run by its index. */
    int64_t key;
    size_t at;
};
struct run {
    struct bytes_buffer buffer;
    size_t used; /* The consumed bytes of `buffer`. */
    uint64_t from, end; /* The unread part of the temporary file. */
};
struct event_sort {
    struct bytes_buffer records, entries; /* The run that is being collected. */
    int64_t last_key;
    int fd; /* -1 until the first run is written. */
    struct run *runs;
    size_t runs_count;
    struct entry *heap; /* The unfinished runs, ordered by their next record. */
    size_t heap_count;
};

/* Reads the head of a record and returns the record's total size. */
static size_t read_record(const uint8_t *at, struct record *out)
{
    memcpy(out, at, sizeof *out);
    return sizeof *out + out->topic_bytes + out->type_bytes + out->payload_bytes + out->headers_bytes;
}

struct event_sort *event_sort_create(void)
{
    struct event_sort *sort = mem_zalloc(sizeof *sort);
    sort->fd = -1;
    return sort;
}

/* ---- Runs ---- */
/* A least-significant-digit radix sort. Returns the array that holds the result. */
static struct entry *sort_entries(struct entry *from, struct entry *to, size_t count)
{
    const int64_t mask = (1 << RADIX_BITS) - 1;
    int64_t low = from[0].key, high = low;
    for (size_t i = 1; i < count; i++) {
        if (from[i].key < low) low = from[i].key;
        if (from[i].key > high) high = from[i].key;
    }
    for (int shift = 0; (high - low) >> shift != 0; shift += RADIX_BITS) {
        uint32_t starts[(1 << RADIX_BITS) + 1] = {0};
        for (size_t i = 0; i < count; i++) starts[((from[i].key - low) >> shift & mask) + 1]++;
        for (int64_t digit = 1; digit <= mask; digit++) starts[digit] += starts[digit - 1];
        for (size_t i = 0; i < count; i++) to[starts[(from[i].key - low) >> shift & mask]++] = from[i];
        struct entry *sorted = to;
        to = from;
        from = sorted;
    }
    return from;
}

static int spill(struct event_sort *sort, struct run *run)
{
    if (sort->fd < 0 && (sort->fd = scratch_file_open()) < 0) return scratch_file_fail("sort");
    if (!file_write(sort->fd, run->buffer.data, run->buffer.length)) return scratch_file_fail("sort");
    run->end += run->buffer.length;
    run->buffer.length = 0;
    return 0;
}

/* Sorts the collected records into a new run. The last run stays in memory. */
static int end_run(struct event_sort *sort, bool is_last)
{
    size_t count = sort->entries.length / sizeof(struct entry);
    if (count == 0) return 0;
    void *spare = bytes_buffer_reserve(&sort->entries, sort->entries.length);
    const struct entry *sorted = sort_entries((void *)sort->entries.data, spare, count);
    uint64_t start = sort->runs_count == 0 ? 0 : sort->runs[sort->runs_count - 1].end;
    sort->runs = mem_realloc_array(sort->runs, sort->runs_count + 1, sizeof *sort->runs);
    struct run *run = &sort->runs[sort->runs_count++];
    *run = (struct run){.from = start, .end = start};
    for (size_t i = 0; i < count; i++) {
        struct record record;
        const uint8_t *at = sort->records.data + sorted[i].at;
        if (i + PREFETCH_RECORDS < count) __builtin_prefetch(sort->records.data + sorted[i + PREFETCH_RECORDS].at);
        bytes_buffer_append(&run->buffer, at, read_record(at, &record));
        if (!is_last && (run->buffer.length >= IO_BYTES || i + 1 == count) && spill(sort, run) != 0) return ERR_IO;
    }
    if (!is_last) bytes_buffer_free(&run->buffer);
    sort->records.length = sort->entries.length = 0;
    return 0;
}

static uint8_t *put_text(uint8_t *to, struct text text)
{
    return text.length == 0 ? to : mempcpy(to, text.data, text.length);
}

int event_sort_add(struct event_sort *sort, const struct event_batch *batch)
{
    struct entry entries[EVENT_BATCH_MAX];
    for (uint32_t i = 0; i < batch->count; i++) {
        const struct recorded_event *event = &batch->events[i];
        if (event->time_ms != EVENT_NO_TIME) sort->last_key = event->time_ms;
        struct record record = {.key = sort->last_key,
                                .offset_ms = event->offset_ms,
                                .line = event->line,
                                .topic_bytes = (uint32_t)event->topic.length,
                                .type_bytes = (uint32_t)event->type.length,
                                .payload_bytes = (uint32_t)event->payload.length,
                                .headers_bytes = event->metadata.headers.length & HEADERS_BYTES_MASK,
                                .is_retained = event->metadata.is_retained,
                                .has_time = event->time_ms != EVENT_NO_TIME};
        size_t bytes = sizeof record + event->topic.length + event->type.length + event->payload.length +
                       event->metadata.headers.length;
        uint8_t *to = mempcpy(bytes_buffer_reserve(&sort->records, bytes), &record, sizeof record);
        put_text(put_text(put_text(put_text(to, event->topic), event->type), event->payload), event->metadata.headers);
        entries[i] = (struct entry){record.key, sort->records.length};
        sort->records.length += bytes;
    }
    bytes_buffer_append(&sort->entries, entries, batch->count * sizeof *entries);
    return sort->records.length < RUN_BYTES ? 0 : end_run(sort, false);
}

/* ---- Merging ---- */
/* Returns false if the run's next record is not completely buffered. */
static bool peek_key(const struct run *run, int64_t *key)
{
    struct record record;
    size_t buffered = run->buffer.length - run->used;
    if (buffered < sizeof record || buffered < read_record(run->buffer.data + run->used, &record)) return false;
    *key = record.key;
    return true;
}

/* Buffers the next record of a run and updates the entry's key. Returns ERR_NOT_FOUND at the end of the run. */
static int refill(struct event_sort *sort, struct entry *entry)
{
    struct run *run = &sort->runs[entry->at];
    while (!peek_key(run, &entry->key)) {
        if (run->from == run->end) return ERR_NOT_FOUND;
        size_t bytes = RUN_BYTES / sort->runs_count + READ_BYTES_MIN;
        if (bytes > IO_BYTES) bytes = IO_BYTES;
        if (bytes > run->end - run->from) bytes = run->end - run->from;
        if (run->used > 0) bytes_buffer_consume(&run->buffer, run->used);
        run->used = 0;
        ssize_t count = pread(sort->fd, bytes_buffer_reserve(&run->buffer, bytes), bytes, (off_t)run->from);
        if (count <= 0) return scratch_file_fail("sort");
        run->buffer.length += (size_t)count;
        run->from += (size_t)count;
    }
    return 0;
}

static bool precedes(struct entry a, struct entry b)
{
    return a.key < b.key || (a.key == b.key && a.at < b.at);
}

static void sift_down(struct event_sort *sort, size_t at)
{
    struct entry *heap = sort->heap, moved = heap[at];
    for (size_t child; (child = 2 * at + 1) < sort->heap_count; at = child) {
        child += child + 1 < sort->heap_count && precedes(heap[child + 1], heap[child]);
        if (precedes(moved, heap[child])) break;
        heap[at] = heap[child];
    }
    heap[at] = moved;
}

int event_sort_finish(struct event_sort *sort)
{
    int rc = end_run(sort, true);
    bytes_buffer_free(&sort->records);
    bytes_buffer_free(&sort->entries);
    sort->heap = mem_zalloc_array(sort->runs_count + 1, sizeof *sort->heap);
    sort->heap_count = sort->runs_count;
    for (size_t i = sort->runs_count; rc == 0 && i-- > 0;) {
        sort->heap[i].at = i;
        rc = refill(sort, &sort->heap[i]);
        sift_down(sort, i);
    }
    return rc;
}

static void take_event(struct run *run, struct recorded_event *out)
{
    struct record record;
    const char *text = (const char *)run->buffer.data + run->used + sizeof record;
    run->used += read_record(run->buffer.data + run->used, &record);
    *out = (struct recorded_event){.topic = {text, record.topic_bytes},
                                   .type = {text + record.topic_bytes, record.type_bytes},
                                   .payload = {text + record.topic_bytes + record.type_bytes, record.payload_bytes},
                                   .line = record.line,
                                   .offset_ms = record.offset_ms,
                                   .time_ms = record.has_time ? record.key : EVENT_NO_TIME};
    out->metadata = (struct metadata){.headers = {out->payload.data + out->payload.length, record.headers_bytes},
                                      .is_retained = record.is_retained};
}

/* A batch ends when a run needs a refill, because the events point into the buffers of the runs. */
int event_sort_next(struct event_sort *sort, struct event_batch *batch)
{
    struct entry *top = sort->heap;
    int rc = sort->heap_count == 0 ? 0 : refill(sort, top);
    if (rc == ERR_IO) return rc;
    if (rc == ERR_NOT_FOUND) *top = sort->heap[--sort->heap_count];
    if (sort->heap_count == 0) return ERR_NOT_FOUND;
    batch->count = 0;
    do {
        sift_down(sort, 0);
        take_event(&sort->runs[top->at], &batch->events[batch->count++]);
    } while (batch->count < EVENT_BATCH_MAX && peek_key(&sort->runs[top->at], &top->key));
    return 0;
}

void event_sort_free(struct event_sort *sort)
{
    if (sort == NULL) return;
    if (sort->fd >= 0) close(sort->fd);
    for (size_t i = 0; i < sort->runs_count; i++) bytes_buffer_free(&sort->runs[i].buffer);
    bytes_buffer_free(&sort->records);
    bytes_buffer_free(&sort->entries);
    free(sort->runs);
    free(sort->heap);
    free(sort);
}
