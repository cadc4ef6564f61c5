/* The outbox is one growing buffer of records. [head, next) has been sent and [next, end) is unsent. Settled records
 * are removed from the front. The buffer is compacted only when the unused front exceeds half of it, so the amortized
 * cost per publication is constant. */
#include "worker/connectors/api/outbox.h"

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "worker/connectors/api/outbox_record.h"

#define CAPACITY_KEPT_BYTES 65536u /* A larger buffer is freed when it becomes empty. */

void outbox_reserve(struct outbox *outbox, size_t needed)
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
void outbox_append_tagged(struct outbox *outbox, const struct connection_publication *publication, uint32_t tag)
{
    size_t topic_length = publication->topic.length, payload_length = publication->payload.length;
    struct text headers = publication->headers;
    size_t length =
        (sizeof(struct outbox_record) + topic_length + 1 + payload_length + headers.length + 7u) & ~(size_t)7u;
    outbox_reserve(outbox, length);
    struct outbox_record *record = record_at(outbox, outbox->end);
    *record = (struct outbox_record){.length = (uint32_t)length,
                                     .payload_bytes = (uint32_t)payload_length,
                                     .headers_bytes = (uint32_t)headers.length,
                                     .topic_bytes = (uint16_t)topic_length,
                                     .delivery = publication->delivery,
                                     .retain = publication->retain,
                                     .has_reader = publication->has_reader,
                                     .reason = publication->reason,
                                     .traits = publication->traits,
                                     .tag = tag,
                                     .number = publication->number,
                                     .expires_at_ms = publication->expires_at_ms,
                                     .output_id = publication->id};
    char *topic = (char *)(record + 1);
    if (topic_length > 0) memcpy(topic, publication->topic.data, topic_length);
    topic[topic_length] = '\0';
    if (payload_length > 0) memcpy(topic + topic_length + 1, publication->payload.data, payload_length);
    if (headers.length > 0) memcpy(topic + topic_length + 1 + payload_length, headers.data, headers.length);
    outbox->end += length;
    outbox->waiting++;
    outbox->waiting_bytes += length;
}
void outbox_get(const struct outbox *outbox, uint64_t position, struct outbox_item *out)
{
    const struct outbox_record *record = record_at(outbox, (size_t)(position - outbox->base));
    const char *topic = (const char *)(record + 1);
    *out = (struct outbox_item){
        .position = position,
        .topic = topic,
        .payload = bytes_of(topic + record->topic_bytes + 1, record->payload_bytes),
        .headers = text_slice(topic + record->topic_bytes + 1 + record->payload_bytes, record->headers_bytes),
        .delivery = record->delivery,
        .retain = record->retain,
        .has_reader = record->has_reader,
        .reason = record->reason,
        .traits = record->traits,
        .was_sent = record->was_sent,
        .number = record->number,
        .expires_at_ms = record->expires_at_ms,
        .output_id = record->output_id,
        .tag = record->tag};
}
bool outbox_item_is_expired(const struct outbox_item *item)
{
    return UNLIKELY(item->expires_at_ms != 0) && clock_wall_ms() >= item->expires_at_ms;
}
uint32_t outbox_item_expiry_s(const struct outbox_item *item)
{
    if (LIKELY(item->expires_at_ms == 0)) return 0;
    uint64_t now_ms = clock_wall_ms();
    uint64_t left_s = now_ms >= item->expires_at_ms ? 1 : (item->expires_at_ms - now_ms + 999) / 1000;
    return left_s > UINT32_MAX ? UINT32_MAX : (uint32_t)left_s;
}
bool outbox_peek(const struct outbox *outbox, struct outbox_item *out)
{
    if (outbox->waiting == 0) return false;
    outbox_get(outbox, outbox->base + outbox->next, out);
    return true;
}
void outbox_skip_done(struct outbox *outbox)
{
    while (outbox->next < outbox->end && !record_should_send(record_at(outbox, outbox->next)))
        outbox->next += record_at(outbox, outbox->next)->length;
}
void outbox_trim(struct outbox *outbox)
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
void outbox_sent(struct outbox *outbox)
{
    INVARIANT(outbox->waiting > 0);
    struct outbox_record *record = record_at(outbox, outbox->next);
    record->was_sent = true;
    outbox->next += record->length;
    outbox->waiting--;
    outbox->waiting_bytes -= record->length;
    outbox->sent++;
    outbox_skip_done(outbox);
}
void outbox_done(struct outbox *outbox, uint64_t position)
{
    INVARIANT(position >= outbox->base + outbox->head && position < outbox->base + outbox->end);
    struct outbox_record *record = record_at(outbox, (size_t)(position - outbox->base));
    INVARIANT(!record->is_done && outbox->sent > 0);
    record->is_done = true;
    outbox->sent--;
    outbox_trim(outbox);
}
void outbox_rewind(struct outbox *outbox)
{
    for (size_t at = outbox->head; at < outbox->next; at += record_at(outbox, at)->length) {
        if (!record_should_send(record_at(outbox, at))) continue;
        outbox->waiting++;
        outbox->waiting_bytes += record_at(outbox, at)->length;
        outbox->sent--;
    }
    outbox->next = outbox->head;
    outbox_skip_done(outbox);
}
uint64_t outbox_first_number(const struct outbox *outbox)
{
    for (size_t at = outbox->head; at < outbox->end; at += record_at(outbox, at)->length)
        if (!record_at(outbox, at)->is_done && record_at(outbox, at)->number > 0) return record_at(outbox, at)->number;
    return 0;
}
void outbox_each(const struct outbox *outbox, outbox_visit_fn visit, void *arg)
{
    for (size_t at = outbox->head; at < outbox->end; at += record_at(outbox, at)->length) {
        struct outbox_item item;
        const struct outbox_record *record = record_at(outbox, at);
        if ((record->is_done && !record->needs_commit) || record->is_received) continue;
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
