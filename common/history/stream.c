/* Encodes and decodes the records of a history. */
#include "common/history/stream.h"

#include "common/base/clock.h"
#include "common/base/duration.h"
#include "common/base/limits.h"

/* A number from here on is a Unix time in seconds or milliseconds. As an age, it would exceed 31 years. */
#define UNIX_SECONDS_MIN UINT64_C(1000000000)

struct head { /* Followed by the connector, the topic, the headers and the payload. */
    uint64_t time_ms, number;
    uint32_t payload_bytes, headers_bytes, topic_bytes;
    uint16_t connector_bytes;
    uint8_t kind, detail;
};
_Static_assert(sizeof(struct head) == 32, "the API reference describes this layout");

void history_record_write(struct bytes_buffer *out, const struct history_record *record)
{
    struct head head = {.time_ms = record->time_ms,
                        .number = record->number,
                        .payload_bytes = (uint32_t)record->payload.length,
                        .headers_bytes = (uint32_t)record->headers.length,
                        .topic_bytes = (uint32_t)record->topic.length,
                        .connector_bytes = (uint16_t)record->connector.length,
                        .kind = (uint8_t)record->kind,
                        .detail = record->detail};
    bytes_buffer_append(out, &head, sizeof head);
    bytes_buffer_append(out, record->connector.data, head.connector_bytes);
    bytes_buffer_append(out, record->topic.data, head.topic_bytes);
    bytes_buffer_append(out, record->headers.data, head.headers_bytes);
    bytes_buffer_append(out, record->payload.data, head.payload_bytes);
}

int history_record_read(struct bytes *in, struct history_record *out)
{
    struct bytes rest = *in;
    struct head head;
    if (!bytes_take(&rest, &head, sizeof head)) return ERR_NOT_FOUND;
    if (head.kind > HISTORY_OUTAGE || head.time_ms > CLOCK_MS_MAX || head.number > CLOCK_MS_MAX ||
        head.topic_bytes > UINT16_MAX || head.headers_bytes > LIMIT_BODY_BATCH_BYTES_MAX ||
        head.payload_bytes > 2 * LIMIT_BODY_BATCH_BYTES_MAX)
        return ERR_CORRUPT;
    size_t length = (size_t)head.connector_bytes + head.topic_bytes + head.headers_bytes + head.payload_bytes;
    if (rest.length < length) return ERR_NOT_FOUND;
    const char *connector = (const char *)rest.data, *topic = connector + head.connector_bytes;
    const char *headers = topic + head.topic_bytes, *payload = headers + head.headers_bytes;
    *out = (struct history_record){.kind = head.kind,
                                   .detail = head.detail,
                                   .time_ms = head.time_ms,
                                   .number = head.number,
                                   .connector = text_slice(connector, head.connector_bytes),
                                   .topic = text_slice(topic, head.topic_bytes),
                                   .headers = text_slice(headers, head.headers_bytes),
                                   .payload = bytes_of(payload, head.payload_bytes)};
    *in = bytes_of(rest.data + length, rest.length - length);
    return 0;
}

bool history_parse_time(struct text source, uint64_t now_ms, uint64_t *out_ms)
{
    double age_ms;
    int64_t time_ms;
    uint64_t number;
    if (text_parse_u64(source, CLOCK_MS_MAX, &number) == 0 && number >= UNIX_SECONDS_MIN)
        time_ms = (int64_t)(number < 1000 * UNIX_SECONDS_MIN ? 1000 * number : number);
    else if (duration_parse(source, 1000, &age_ms) == 0)
        time_ms = (int64_t)now_ms - (int64_t)age_ms;
    else if (clock_parse_time(source, 0, &time_ms) != 0)
        return false;
    *out_ms = time_ms < 0 ? 0 : (uint64_t)time_ms;
    return true;
}

void history_describe_period(struct text_builder *out, uint64_t since_ms, uint64_t until_ms)
{
    char since[CLOCK_RFC3339_BYTES], until[CLOCK_RFC3339_BYTES];
    clock_format_rfc3339((int64_t)since_ms, since);
    clock_format_rfc3339((int64_t)until_ms, until);
    text_append_format(out, "from %s to %s", since, until);
}

void history_describe_gap(struct text_builder *out, const struct history_record *gap)
{
    text_append_cstr(out, "no inputs ");
    if (gap->topic.length > 0) text_append_format(out, "of %.*s ", TEXT_ARGS(gap->topic));
    history_describe_period(out, gap->time_ms, gap->number);
    text_append_cstr(out, gap->detail == HISTORY_GAP_DOWNTIME ? ": the pipeline was idle or down, and then restarted"
                          : gap->detail == HISTORY_GAP_MISSING
                              ? ": they were evicted, or not stored on a connected worker"
                              : ": a file of the history is damaged");
}

static int deliver(struct history_parser *parser, const struct history_record *record)
{
    if (record->kind == HISTORY_ERROR) {
        text_append(&parser->error, text_slice((const char *)record->payload.data, record->payload.length));
        return ERR_PROTOCOL;
    }
    if (parser->is_complete || parser->has_begun == (record->kind == HISTORY_BEGIN)) return ERR_CORRUPT;
    if (record->kind == HISTORY_BEGIN) {
        parser->since_ms = record->time_ms;
        parser->until_ms = record->number;
    }
    parser->has_begun = true;
    parser->is_complete = record->kind == HISTORY_END;
    return parser->on_record(parser->self, record) ? 0 : ERR_CANCELED;
}

int history_parser_feed(struct history_parser *parser, struct bytes piece)
{
    struct history_record record;
    int rc;
    if (piece.length == 0) return 0;
    bytes_buffer_append(&parser->partial, piece.data, piece.length);
    struct bytes rest = bytes_buffer_view(&parser->partial);
    while ((rc = history_record_read(&rest, &record)) == 0 && (rc = deliver(parser, &record)) == 0) continue;
    bytes_buffer_consume(&parser->partial, parser->partial.length - rest.length);
    if (rc != ERR_CORRUPT) return rc == ERR_NOT_FOUND ? 0 : rc;
    text_append_cstr(&parser->error, "the response is not a history, or comes from another version of perun");
    return ERR_PROTOCOL;
}

void history_parser_free(struct history_parser *parser)
{
    text_builder_free(&parser->error);
    bytes_buffer_free(&parser->partial);
}
