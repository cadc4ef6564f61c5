/* Stores packet ids in the tags of outbox records, and decides which records are resent after a reconnect. */
#include "worker/connectors/mqtt/mqtt_outbox.h"

#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/base/topic.h"
#include "worker/connectors/api/outbox_record.h"

static uint32_t tag_of(uint16_t input, uint16_t id)
{
    return (uint32_t)input << 16 | id;
}
int mqtt_outbox_add(struct outbox *outbox, const struct connection_publication *publication, uint16_t input)
{
    if (!topic_is_valid(publication->topic)) return ERR_INVALID;
    if (publication->payload.length > LIMIT_PAYLOAD_BYTES_MAX) return ERR_TOO_BIG;
    outbox_append_tagged(outbox, publication, tag_of(input, 0));
    return 0;
}
void mqtt_outbox_sent(struct outbox *outbox, uint16_t id)
{
    INVARIANT(outbox->waiting > 0);
    struct outbox_record *record = record_at(outbox, outbox->next);
    record->tag = tag_of(mqtt_tag_input(record->tag), id);
    outbox_sent(outbox);
}
void mqtt_outbox_received(struct outbox *outbox, uint64_t position)
{
    record_at(outbox, (size_t)(position - outbox->base))->needs_commit = true;
    outbox_done(outbox, position);
}
void mqtt_outbox_released(struct outbox *outbox, uint64_t position)
{
    record_at(outbox, (size_t)(position - outbox->base))->is_received = true;
}
void mqtt_outbox_requeue_released(struct outbox *outbox)
{
    for (size_t at = outbox->head; at < outbox->end && outbox->sent > 0; at += record_at(outbox, at)->length) {
        struct outbox_record *record = record_at(outbox, at);
        if (record->is_done || !record->is_received) continue;
        record->is_received = false;
        outbox->sent--;
        outbox->waiting++;
        outbox->waiting_bytes += record->length;
    }
    outbox->next = outbox->head;
    outbox_skip_done(outbox);
}
bool mqtt_outbox_next_id(const struct outbox *outbox, uint64_t *position, uint16_t *id)
{
    size_t at = *position > outbox->base + outbox->head ? (size_t)(*position - outbox->base) : outbox->head;
    for (; at < outbox->end; at += record_at(outbox, at)->length) {
        const struct outbox_record *record = record_at(outbox, at);
        if (record->is_done || record->is_received || mqtt_tag_id(record->tag) == 0) continue;
        *position = outbox->base + at + record->length;
        *id = mqtt_tag_id(record->tag);
        return true;
    }
    return false;
}
uint64_t mqtt_outbox_first_awaited(const struct outbox *outbox, uint64_t from)
{
    size_t at = from > outbox->base + outbox->head ? (size_t)(from - outbox->base) : outbox->head;
    while (at < outbox->next && !record_should_send(record_at(outbox, at))) at += record_at(outbox, at)->length;
    return outbox->base + at;
}
bool mqtt_outbox_delays_input(const struct outbox *outbox, uint16_t input, uint64_t end)
{
    for (size_t at = outbox->head; outbox->base + at < end; at += record_at(outbox, at)->length) {
        const struct outbox_record *record = record_at(outbox, at);
        uint16_t cause = mqtt_tag_input(record->tag);
        if (!record->is_done && (cause == input || cause == 0 || record->reason != 0)) return true;
    }
    return false;
}
void mqtt_outbox_withhold(struct outbox *outbox)
{
    for (size_t at = outbox->head; at < outbox->end; at += record_at(outbox, at)->length) {
        struct outbox_record *record = record_at(outbox, at);
        if (!record_should_send(record) || mqtt_tag_input(record->tag) == 0) continue;
        record->is_withheld = true;
        outbox->withheld++;
        outbox->waiting--;
        outbox->waiting_bytes -= record->length;
    }
    outbox_skip_done(outbox);
}
static void record_discard(struct outbox *outbox, struct outbox_record *record)
{
    record->is_withheld = false;
    record->is_done = true;
    outbox->withheld--;
}
uint32_t mqtt_outbox_drop_withheld(struct outbox *outbox, uint16_t input)
{
    uint32_t before = outbox->withheld;
    for (size_t at = outbox->head; at < outbox->end && outbox->withheld > 0; at += record_at(outbox, at)->length) {
        struct outbox_record *record = record_at(outbox, at);
        if (record->is_withheld && mqtt_tag_input(record->tag) == input) record_discard(outbox, record);
    }
    if (outbox->withheld == before) return 0;
    outbox_skip_done(outbox);
    outbox_trim(outbox);
    return before - outbox->withheld;
}
void mqtt_outbox_restore_withheld(struct outbox *outbox, uint16_t input)
{
    for (size_t at = outbox->head; at < outbox->end && outbox->withheld > 0; at += record_at(outbox, at)->length) {
        struct outbox_record *record = record_at(outbox, at);
        if (!record->is_withheld || mqtt_tag_input(record->tag) != input) continue;
        record->is_withheld = false;
        outbox->withheld--;
        outbox->waiting++;
        outbox->waiting_bytes += record->length;
        if (at < outbox->next) outbox->next = at;
    }
}
void mqtt_outbox_supersede(struct outbox *outbox, uint64_t position)
{
    const struct outbox_record *newer = record_at(outbox, (size_t)(position - outbox->base));
    for (size_t at = outbox->head; newer->retain && outbox->base + at < position; at += record_at(outbox, at)->length)
        if (strcmp((const char *)(record_at(outbox, at) + 1), (const char *)(newer + 1)) == 0)
            record_at(outbox, at)->retain = false;
}
/* The records are copied to the end, because `next` may already have passed them. The loop uses positions instead of
 * offsets, because reserving space can compact the buffer. */
uint32_t mqtt_outbox_requeue_withheld(struct outbox *outbox)
{
    uint32_t released = outbox->withheld;
    for (uint64_t at = outbox->base + outbox->head; outbox->withheld > 0;) {
        size_t length = record_at(outbox, (size_t)(at - outbox->base))->length;
        if (record_at(outbox, (size_t)(at - outbox->base))->is_withheld) {
            outbox_reserve(outbox, length);
            struct outbox_record *record = record_at(outbox, (size_t)(at - outbox->base)),
                                 *copy = record_at(outbox, outbox->end);
            memcpy(copy, record, length);
            record_discard(outbox, record);
            record->is_moved = true;
            copy->is_withheld = false;
            copy->tag = tag_of(0, mqtt_tag_id(copy->tag)); /* The input will not be redelivered. */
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
