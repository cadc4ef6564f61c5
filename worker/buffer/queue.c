/* A segment is a sequence of records, each of which is a struct record_head and its content. */
#include "worker/buffer/queue.h"

#include "common/base/mem.h"

#define MEMORY_SPANS 2u /* The oldest spans are about to be read, so they are not written to disk. */
#define LARGE_RECORD_BYTES (SEGMENT_BYTES / 8)

struct __attribute__((packed)) record_head {
    uint64_t time_ms;
    uint32_t length;
};

struct span_head { /* In a snapshot. If `id` is 0, `size` bytes of records follow. */
    uint64_t id, time_ms;
    uint32_t size, crc, first, count;
};

/* Removes the first record from *in. Returns false if it is incomplete. */
static bool take_record(struct bytes *in, struct queue_record *out)
{
    struct record_head head;
    if (!bytes_take(in, &head, sizeof head)) return false;
    out->time_ms = head.time_ms;
    return bytes_cut(in, head.length, &out->content);
}

static bool skip_records(struct bytes *in, uint32_t count)
{
    struct queue_record record;
    for (uint32_t i = 0; i < count; i++)
        if (!take_record(in, &record)) return false;
    return true;
}

/* ---- Spans ---- */

static void insert_span(struct queue *queue, uint32_t at, struct queue_span span)
{
    queue->spans = mem_realloc_array(queue->spans, queue->spans_count + 1, sizeof span);
    memmove(&queue->spans[at + 1], &queue->spans[at], (queue->spans_count++ - at) * sizeof span);
    queue->spans[at] = span;
}

static void reset_reader(struct queue *queue)
{
    bytes_buffer_free(&queue->reader.file);
    queue->reader = (struct queue_reader){0};
}

static void delete_span(struct queue *queue, uint32_t at)
{
    if (queue->reader.segment == queue->spans[at].segment) reset_reader(queue);
    segment_release(queue->buffer, queue->spans[at].segment);
    queue->is_open &= at + 1 < queue->spans_count;
    memmove(&queue->spans[at], &queue->spans[at + 1], (--queue->spans_count - at) * sizeof *queue->spans);
}

/* Returns the span of the record at *index, and makes *index relative to that span. */
static uint32_t find_span(const struct queue *queue, uint64_t *index)
{
    uint32_t at = 0;
    INVARIANT(*index < queue->count);
    for (; *index >= queue->spans[at].count; at++) *index -= queue->spans[at].count;
    return at;
}

/* Also retries the segments that stayed in memory after a write error. */
static void store_spans(struct queue *queue)
{
    for (uint32_t at = MEMORY_SPANS; at + queue->is_open < queue->spans_count; at++) {
        struct segment *segment = queue->spans[at].segment;
        if (segment->id != 0) continue;
        if (queue->reader.segment == segment) reset_reader(queue);
        if (!segment_store(queue->buffer, segment)) return;
    }
}

static void close_last_span(struct queue *queue)
{
    if (queue->is_open && queue->spans[queue->spans_count - 1].count == 0) delete_span(queue, queue->spans_count - 1);
    queue->is_open = false;
}

/* ---- Appending and removing ---- */

static bool has_only_large_records(const struct queue_span *span)
{
    return span->segment->large_bytes == span->segment->size;
}

/* In a backlog, large records do not share a segment with small ones, so that they can be discarded separately. */
static bool fits_last_span(const struct queue *queue, bool is_large)
{
    const struct queue_span *span = &queue->spans[queue->spans_count - 1];
    if (span->segment->size >= SEGMENT_BYTES) return false;
    return queue->spans_count <= MEMORY_SPANS || span->count == 0 || has_only_large_records(span) == is_large;
}

uint8_t *queue_append(struct queue *queue, uint64_t time_ms, uint32_t length)
{
    bool is_large = length > LARGE_RECORD_BYTES;
    if (UNLIKELY(!queue->is_open || !fits_last_span(queue, is_large))) {
        insert_span(queue, queue->spans_count, (struct queue_span){.segment = segment_new()});
        queue->is_open = true;
        store_spans(queue);
    }
    struct queue_span *span = &queue->spans[queue->spans_count - 1];
    struct record_head head = {time_ms, length};
    uint8_t *record = segment_extend(queue->buffer, span->segment, (uint32_t)sizeof head + length);
    memcpy(record, &head, sizeof head);
    if (is_large) span->segment->large_bytes += (uint32_t)sizeof head + length;
    if (span->count++ == 0) span->time_ms = time_ms;
    queue->count++;
    return record + sizeof head;
}

/* A queue whose consumer keeps up reuses one segment. */
static void on_span_emptied(struct queue *queue, uint32_t at)
{
    struct queue_span *span = &queue->spans[at];
    bool is_reusable = queue->is_open && at + 1 == queue->spans_count && span->segment->references == 1;
    if (!is_reusable || span->segment->data.capacity > SEGMENT_BYTES) {
        delete_span(queue, at);
        return;
    }
    if (queue->reader.segment == span->segment) reset_reader(queue);
    segment_clear(queue->buffer, span->segment);
    span->first = span->segment->large_bytes = 0;
}

void queue_remove(struct queue *queue, uint64_t index, uint64_t count)
{
    while (count > 0) {
        uint64_t skipped = index;
        uint32_t at = find_span(queue, &skipped);
        if (skipped > 0) {
            struct queue_span before = queue->spans[at];
            before.count = (uint32_t)skipped;
            before.segment->references++;
            insert_span(queue, at++, before);
        }
        struct queue_span *span = &queue->spans[at];
        uint32_t removed = count < span->count - skipped ? (uint32_t)count : span->count - (uint32_t)skipped;
        span->first += (uint32_t)skipped + removed;
        span->count -= (uint32_t)skipped + removed;
        queue->count -= removed;
        queue->removed += removed;
        count -= removed;
        if (span->count == 0) on_span_emptied(queue, at);
    }
}

void queue_concatenate(struct queue *queue, struct queue *from)
{
    close_last_span(queue);
    close_last_span(from);
    for (uint32_t at = 0; at < from->spans_count; at++) insert_span(queue, queue->spans_count, from->spans[at]);
    queue->count += from->count;
    from->spans_count = 0;
    queue_free(from);
}

void queue_free(struct queue *queue)
{
    for (uint32_t at = 0; at < queue->spans_count; at++) segment_release(queue->buffer, queue->spans[at].segment);
    free(queue->spans);
    reset_reader(queue);
    *queue = (struct queue){.buffer = queue->buffer};
}

/* ---- Reading ---- */

int queue_read(struct queue *queue, uint64_t index, struct queue_record *out)
{
    const struct queue_span *span = &queue->spans[find_span(queue, &index)];
    struct queue_reader *reader = &queue->reader;
    uint32_t wanted = span->first + (uint32_t)index;
    if (reader->segment != span->segment) {
        reset_reader(queue);
        int rc = span->segment->id == 0 ? 0 : segment_read(queue->buffer, span->segment, &reader->file);
        if (rc != 0) return rc == ERR_IO ? rc : ERR_CORRUPT;
        reader->segment = span->segment;
    }
    if (reader->index > wanted) reader->index = reader->offset = 0;
    struct bytes all = bytes_buffer_view(span->segment->id == 0 ? &span->segment->data : &reader->file);
    struct bytes rest = bytes_of(all.data + reader->offset, all.length - reader->offset);
    if (!skip_records(&rest, wanted - reader->index)) return ERR_CORRUPT;
    reader->index = wanted;
    reader->offset = (uint32_t)(all.length - rest.length);
    return take_record(&rest, out) ? 0 : ERR_CORRUPT;
}

void queue_keep_for_replay(struct queue *queue)
{
    queue->reader.segment->last_replayed = queue->buffer->snapshots + 1;
}

void queue_keep_all_for_replay(struct queue *queue)
{
    for (uint32_t at = 0; at < queue->spans_count; at++)
        queue->spans[at].segment->last_replayed = queue->buffer->snapshots + 1;
}

struct queue_range queue_rest_of_span(const struct queue *queue, uint64_t index)
{
    uint64_t skipped = index;
    uint32_t at = find_span(queue, &skipped);
    return (struct queue_range){index, queue->spans[at].count - skipped};
}

struct queue_range queue_range_of_bytes(const struct queue *queue, uint64_t index, uint64_t bytes)
{
    uint64_t skipped = index, count = 0;
    uint32_t at = find_span(queue, &skipped);
    for (uint64_t sum = 0; at < queue->spans_count && sum < bytes; sum += queue->spans[at++].segment->size)
        count += queue->spans[at].count;
    return (struct queue_range){index, count - skipped};
}

struct queue_range queue_find_evictable(const struct queue *queue, uint64_t index, unsigned filters)
{
    uint64_t start = 0;
    for (uint32_t at = 0; at + queue->is_open < queue->spans_count; start += queue->spans[at++].count) {
        const struct queue_span *span = &queue->spans[at];
        if (start >= index && (!(filters & QUEUE_IN_MEMORY) || span->segment->id == 0) &&
            (!(filters & QUEUE_LARGE_RECORDS) || has_only_large_records(span)))
            return (struct queue_range){start, span->count};
    }
    return (struct queue_range){0};
}

uint64_t queue_large_record_bytes(const struct queue *queue)
{
    uint64_t bytes = 0;
    for (uint32_t at = 0; at < queue->spans_count; at++)
        if (at == 0 || queue->spans[at].segment != queue->spans[at - 1].segment)
            bytes += queue->spans[at].segment->large_bytes;
    return bytes;
}

uint64_t queue_bytes(const struct queue *queue)
{
    uint64_t bytes = 0;
    for (uint32_t at = 0; at < queue->spans_count; at++)
        if (at == 0 || queue->spans[at].segment != queue->spans[at - 1].segment)
            bytes += queue->spans[at].segment->size;
    return bytes;
}

uint64_t queue_record_bytes(const struct queue *queue)
{
    if (queue->count == 0) return 0;
    const struct queue_span *oldest = &queue->spans[0];
    return queue_bytes(queue) - (uint64_t)oldest->segment->size * oldest->first / (oldest->first + oldest->count);
}

uint64_t queue_oldest_ms(const struct queue *queue)
{
    if (queue->count == 0) return 0;
    const struct queue_span *span = &queue->spans[0];
    bool is_cached = span->segment->id != 0 && queue->reader.segment == span->segment;
    struct bytes rest = bytes_buffer_view(is_cached ? &queue->reader.file : &span->segment->data);
    struct queue_record record;
    return skip_records(&rest, span->first) && take_record(&rest, &record) ? record.time_ms : span->time_ms;
}

/* ---- Snapshots ---- */

static void write_span(const struct queue_span *span, struct bytes_buffer *out)
{
    const struct segment *segment = span->segment;
    struct span_head head = {segment->id, span->time_ms, segment->size, segment->crc, span->first, span->count};
    struct bytes from = bytes_buffer_view(&segment->data), to = from;
    /* A segment from another worker can have fewer records than the snapshot claimed. The reader then detects that. */
    if (segment->id == 0 && skip_records(&from, span->first)) {
        to = from;
        (void)skip_records(&to, span->count);
    }
    if (segment->id == 0) head = (struct span_head){.time_ms = span->time_ms, .count = span->count};
    if (segment->id == 0 && from.length > to.length) head.size = (uint32_t)(from.length - to.length);
    bytes_buffer_append(out, &head, sizeof head);
    if (segment->id == 0) bytes_buffer_append(out, from.data, head.size);
}

void queue_write(const struct queue *queue, struct bytes_buffer *out)
{
    for (uint32_t at = 0; at < queue->spans_count; at++)
        if (queue->spans[at].count > 0) write_span(&queue->spans[at], out);
}

static struct segment *load_segment(struct queue *queue, const struct span_head *head, struct bytes *in)
{
    struct bytes records;
    if (head->id != 0) return segment_open(queue->buffer, head->id, head->size, head->crc);
    if (!bytes_cut(in, head->size, &records)) return NULL;
    struct segment *segment = segment_new();
    if (head->size > 0) memcpy(segment_extend(queue->buffer, segment, head->size), records.data, head->size);
    queue->buffer->loaded_bytes += head->size;
    return segment;
}

bool queue_load(struct queue *queue, struct bytes in)
{
    close_last_span(queue);
    struct span_head head;
    for (uint64_t previous_id = 0; bytes_take(&in, &head, sizeof head); previous_id = head.id) {
        if (head.count == 0 || head.count > SEGMENT_BYTES || head.first > SEGMENT_BYTES || head.size > INT32_MAX)
            return false;
        bool is_shared = head.id != 0 && head.id == previous_id;
        struct segment *segment =
            is_shared ? queue->spans[queue->spans_count - 1].segment : load_segment(queue, &head, &in);
        if (segment == NULL) return false;
        segment->references += is_shared;
        segment->large_bytes = segment->size / (head.first + head.count) > LARGE_RECORD_BYTES ? segment->size : 0;
        insert_span(queue, queue->spans_count, (struct queue_span){segment, head.first, head.count, head.time_ms});
        queue->count += head.count;
    }
    store_spans(queue);
    return in.length == 0;
}
