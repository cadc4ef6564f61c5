/* Encodes and decodes replication and journal records. */
#include "worker/replication/input_log.h"

#include "common/base/limits.h"

#define FLAGS_DELIVERY 3u
#define FLAG_RETAIN 4u

struct head {
    uint64_t number, offset;
    uint32_t topic_bytes, payload_bytes;
    uint16_t partition, channel, subscription;
    uint8_t kind, flags;
};

void input_record_write(struct bytes_buffer *out, const struct input_record *record)
{
    struct head head = {.number = record->number,
                        .topic_bytes = (uint32_t)record->topic.length,
                        .payload_bytes = (uint32_t)record->payload.length,
                        .offset = record->position.offset,
                        .partition = record->position.partition,
                        .flags = (uint8_t)(record->delivery | (record->retain ? FLAG_RETAIN : 0)),
                        .channel = record->channel,
                        .subscription = record->subscription,
                        .kind = (uint8_t)record->kind};
    bytes_buffer_append(out, &head, sizeof head);
    if (record->topic.length > 0) bytes_buffer_append(out, record->topic.data, record->topic.length);
    if (record->payload.length > 0) bytes_buffer_append(out, record->payload.data, record->payload.length);
}
enum input_found input_record_read(struct bytes *in, struct input_record *out)
{
    struct bytes rest = *in, topic, payload;
    struct head head;
    if (!bytes_take(&rest, &head, sizeof head)) return INPUT_INCOMPLETE;
    uint32_t limit = head.kind == INPUT_STATE ? LIMIT_STATE_SERIALIZED_BYTES_MAX : LIMIT_BODY_BATCH_BYTES_MAX;
    if (head.kind > INPUT_FENCE || head.topic_bytes > UINT16_MAX || head.payload_bytes > limit) return INPUT_CORRUPT;
    if ((head.flags & ~FLAG_RETAIN) > DELIVERY_EXACTLY_ONCE) return INPUT_CORRUPT;
    if (!bytes_cut(&rest, head.topic_bytes, &topic) || !bytes_cut(&rest, head.payload_bytes, &payload))
        return INPUT_INCOMPLETE;
    *out = (struct input_record){.kind = (enum input_kind)head.kind,
                                 .channel = head.channel,
                                 .position = {head.offset, head.partition},
                                 .delivery = head.flags & FLAGS_DELIVERY,
                                 .retain = (head.flags & FLAG_RETAIN) != 0,
                                 .subscription = head.subscription,
                                 .number = head.number,
                                 .topic = text_slice((const char *)topic.data, topic.length),
                                 .payload = payload};
    *in = rest;
    return INPUT_FOUND;
}
