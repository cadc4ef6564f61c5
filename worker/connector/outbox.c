/* The outbox is one growing buffer of records. [head, next) has been sent and [next, end) is unsent. Settled records
 * are removed from the front. The buffer is compacted only when the unused front exceeds half of it, so the amortized
 * cost per publication is constant. */
#include "worker/connector/outbox.h"

#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/base/topic.h"

#define CAPACITY_KEPT_BYTES 65536u /* A larger buffer is freed when it becomes empty. */

struct record {
    uint64_t number;
    struct output_id output_id;
    uint32_t length; /* Total size in bytes, rounded up to a multiple of 8. */
    uint32_t payload_bytes;
    uint16_t topic_bytes;
    uint8_t qos;
    bool retain;
    bool was_sent;
    bool is_done;
    bool is_withheld;
    bool is_moved; /* The record was replaced by a copy at the end of the queue. */
    bool is_released;
    uint16_t input; /* Packet id of the input, or 0 if there is no unacknowledged input. */
    uint16_t id;
};

static struct record *record_at(const struct outbox *outbox, size_t offset)
{
    return (struct record *)(void *)(outbox->data + offset);
}
static void outbox_reserve(struct outbox *outbox, size_t needed)
{
    if (outbox->capacity - outbox->end >= needed) return;
    if (outbox->head > outbox->capacity / 2) {
        memmove(outbox->data, outbox->data + outbox->head, outbox->end - outbox->head);
        outbox->base += outbox->head;
        outbox->next -= outbox->head;
        outbox->end -= outbox->head;
        outbox->head = 0;
        if (outbox->capacity - outbox->end >= needed) return;
    }
    size_t capacity = outbox->capacity == 0 ? 512 : outbox->capacity;
    while (capacity - outbox->end < needed) capacity *= 2;
    outbox->data = mem_realloc_array(outbox->data, capacity, 1);
    outbox->capacity = capacity;
}
static void add_record(struct outbox *outbox, const struct connection_publication *publication, uint16_t input,
                       uint16_t id)
{
    size_t topic_length = publication->topic.length, payload_length = publication->payload.length;
    size_t length = (sizeof(struct record) + topic_length + 1 + payload_length + 7u) & ~(size_t)7u;
    outbox_reserve(outbox, length);
    struct record *record = record_at(outbox, outbox->end);
    *record = (struct record){.length = (uint32_t)length,
                              .payload_bytes = (uint32_t)payload_length,
                              .topic_bytes = (uint16_t)topic_length,
                              .qos = publication->delivery,
                              .retain = publication->retain,
                              .input = input,
                              .id = id,
                              .number = publication->number,
                              .output_id = publication->id};
    char *topic = (char *)(record + 1);
    memcpy(topic, publication->topic.data, topic_length);
    topic[topic_length] = '\0';
    if (payload_length > 0) memcpy(topic + topic_length + 1, publication->payload.data, payload_length);
    outbox->end += length;
    outbox->waiting++;
    outbox->waiting_bytes += length;
}
int outbox_add(struct outbox *outbox, const struct connection_publication *publication, uint16_t input, uint16_t id)
{
    if (!topic_is_valid(publication->topic)) return ERR_INVALID;
    if (publication->payload.length > LIMIT_PAYLOAD_BYTES_MAX) return ERR_TOO_BIG;
    add_record(outbox, publication, input, id);
    return 0;
}
void outbox_append(struct outbox *outbox, const struct connection_publication *publication)
{
    add_record(outbox, publication, 0, 0);
}
void outbox_get(const struct outbox *outbox, uint64_t position, struct outbox_item *out)
{
    const struct record *record = record_at(outbox, (size_t)(position - outbox->base));
    const char *topic = (const char *)(record + 1);
    *out = (struct outbox_item){.position = position,
                                .topic = topic,
                                .payload = bytes_of(topic + record->topic_bytes + 1, record->payload_bytes),
                                .qos = record->qos,
                                .retain = record->retain,
                                .was_sent = record->was_sent,
                                .number = record->number,
                                .output_id = record->output_id,
                                .input = record->input,
                                .id = record->id};
}
bool outbox_peek(const struct outbox *outbox, struct outbox_item *out)
{
    if (outbox->waiting == 0) return false;
    outbox_get(outbox, outbox->base + outbox->next, out);
    return true;
}
static bool should_send(const struct record *record)
{
    return !record->is_done && !record->is_withheld && !record->is_released;
}
/* Advances `next` past records that must not be sent. After outbox_rewind, these can be anywhere in the buffer. */
static void outbox_skip_done(struct outbox *outbox)
{
    while (outbox->next < outbox->end && !should_send(record_at(outbox, outbox->next)))
        outbox->next += record_at(outbox, outbox->next)->length;
}
static void outbox_trim(struct outbox *outbox)
{
    while (outbox->head < outbox->next && record_at(outbox, outbox->head)->is_done) {
        outbox->settled += !record_at(outbox, outbox->head)->is_moved;
        if (record_at(outbox, outbox->head)->number > 0)
            outbox->settled_number = record_at(outbox, outbox->head)->number;
        outbox->head += record_at(outbox, outbox->head)->length;
    }
    if (outbox->head != outbox->end) return;
    outbox->base += outbox->end;
    outbox->head = outbox->next = outbox->end = 0;
    if (outbox->capacity <= CAPACITY_KEPT_BYTES) return;
    free(outbox->data);
    outbox->data = NULL;
    outbox->capacity = 0;
}
void outbox_sent(struct outbox *outbox, uint16_t id)
{
    INVARIANT(outbox->waiting > 0);
    struct record *record = record_at(outbox, outbox->next);
    record->was_sent = true;
    record->id = id;
    outbox->next += record->length;
    outbox->waiting--;
    outbox->waiting_bytes -= record->length;
    outbox->sent++;
    outbox_skip_done(outbox);
}
void outbox_done(struct outbox *outbox, uint64_t position)
{
    INVARIANT(position >= outbox->base + outbox->head && position < outbox->base + outbox->end);
    struct record *record = record_at(outbox, (size_t)(position - outbox->base));
    INVARIANT(!record->is_done && outbox->sent > 0);
    record->is_done = true;
    outbox->sent--;
    outbox_trim(outbox);
}
void outbox_rewind(struct outbox *outbox)
{
    for (size_t at = outbox->head; at < outbox->next; at += record_at(outbox, at)->length) {
        if (!should_send(record_at(outbox, at))) continue;
        outbox->waiting++;
        outbox->waiting_bytes += record_at(outbox, at)->length;
        outbox->sent--;
    }
    outbox->next = outbox->head;
    outbox_skip_done(outbox);
}
void outbox_released(struct outbox *outbox, uint64_t position)
{
    record_at(outbox, (size_t)(position - outbox->base))->is_released = true;
}
void outbox_requeue_released(struct outbox *outbox)
{
    for (size_t at = outbox->head; at < outbox->end && outbox->sent > 0; at += record_at(outbox, at)->length) {
        struct record *record = record_at(outbox, at);
        if (record->is_done || !record->is_released) continue;
        record->is_released = false;
        outbox->sent--;
        outbox->waiting++;
        outbox->waiting_bytes += record->length;
    }
    outbox->next = outbox->head;
    outbox_skip_done(outbox);
}
bool outbox_next_id(const struct outbox *outbox, uint64_t *position, uint16_t *id)
{
    size_t at = *position > outbox->base + outbox->head ? (size_t)(*position - outbox->base) : outbox->head;
    for (; at < outbox->end; at += record_at(outbox, at)->length) {
        const struct record *record = record_at(outbox, at);
        if (record->is_done || record->is_released || record->id == 0) continue;
        *position = outbox->base + at + record->length;
        *id = record->id;
        return true;
    }
    return false;
}
uint64_t outbox_first_number(const struct outbox *outbox)
{
    for (size_t at = outbox->head; at < outbox->end; at += record_at(outbox, at)->length)
        if (!record_at(outbox, at)->is_done && record_at(outbox, at)->number > 0) return record_at(outbox, at)->number;
    return 0;
}
void outbox_withhold(struct outbox *outbox)
{
    for (size_t at = outbox->head; at < outbox->end; at += record_at(outbox, at)->length) {
        struct record *record = record_at(outbox, at);
        if (!should_send(record) || record->input == 0) continue;
        record->is_withheld = true;
        outbox->withheld++;
        outbox->waiting--;
        outbox->waiting_bytes -= record->length;
    }
    outbox_skip_done(outbox);
}
static void record_discard(struct outbox *outbox, struct record *record)
{
    record->is_withheld = false;
    record->is_done = true;
    outbox->withheld--;
}
uint32_t outbox_drop_withheld(struct outbox *outbox, uint16_t input)
{
    uint32_t before = outbox->withheld;
    for (size_t at = outbox->head; at < outbox->end && outbox->withheld > 0; at += record_at(outbox, at)->length) {
        struct record *record = record_at(outbox, at);
        if (record->is_withheld && record->input == input) record_discard(outbox, record);
    }
    if (outbox->withheld == before) return 0;
    outbox_skip_done(outbox);
    outbox_trim(outbox);
    return before - outbox->withheld;
}
/* The records are copied to the end, because `next` may already have passed them. The loop uses positions instead of
 * offsets, because reserving space can compact the buffer. */
uint32_t outbox_requeue_withheld(struct outbox *outbox)
{
    uint32_t released = outbox->withheld;
    for (uint64_t at = outbox->base + outbox->head; outbox->withheld > 0;) {
        size_t length = record_at(outbox, (size_t)(at - outbox->base))->length;
        if (record_at(outbox, (size_t)(at - outbox->base))->is_withheld) {
            outbox_reserve(outbox, length);
            struct record *record = record_at(outbox, (size_t)(at - outbox->base)),
                          *copy = record_at(outbox, outbox->end);
            memcpy(copy, record, length);
            record_discard(outbox, record);
            record->is_moved = true;
            copy->is_withheld = false;
            copy->input = 0; /* The input will not be redelivered. */
            outbox->end += length;
            outbox->waiting++;
            outbox->waiting_bytes += length;
        }
        at += length;
    }
    outbox_skip_done(outbox);
    outbox_trim(outbox);
    return released;
}
void outbox_each(const struct outbox *outbox, outbox_visit_fn visit, void *arg)
{
    for (size_t at = outbox->head; at < outbox->end; at += record_at(outbox, at)->length) {
        struct outbox_item item;
        if (record_at(outbox, at)->is_done || record_at(outbox, at)->is_released) continue;
        outbox_get(outbox, outbox->base + at, &item);
        struct connection_publication publication = outbox_publication(&item);
        visit(arg, &publication);
    }
}
struct close_context {
    const struct connection_events *events;
    void *self;
};
static void report_undelivered(void *arg, const struct connection_publication *publication)
{
    const struct close_context *close_context = arg;
    close_context->events->on_undelivered(close_context->self, publication);
}
void outbox_close(struct outbox *outbox, const struct connection_events *events, void *self)
{
    if (events->on_undelivered != NULL) outbox_each(outbox, report_undelivered, &(struct close_context){events, self});
    outbox_free(outbox);
}
void outbox_free(struct outbox *outbox)
{
    free(outbox->data);
    *outbox = (struct outbox){0};
}
