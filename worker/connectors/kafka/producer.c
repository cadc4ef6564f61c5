/* Writes outputs. A broker rejects a whole batch for one bad record or for its total size, so rejected outputs are sent
 * again in halves. Each partition has at most one batch in flight, which keeps its records in order. */
#include "worker/connectors/kafka/producer.h"

#include "common/base/base64.h"
#include "common/base/mem.h"

#define BATCH_BYTES_MAX 900000u /* Below the default limits of librdkafka and the brokers. */
#define RECORD_OVERHEAD_BYTES 40u
#define HEADER_OVERHEAD_BYTES 10u
#define NO_RESULT RD_KAFKA_RESP_ERR__TIMED_OUT

struct batch {
    struct kafka *kafka;
    struct log_output *outputs;
    rd_kafka_resp_err_t *results; /* Indexed like `outputs`. Polling the handle writes to it. */
    struct bytes_buffer decoded;
};

/* Reverses the encoding of binary inputs. The result is valid until the next call. */
static struct bytes as_bytes(struct batch *batch, struct text value)
{
    size_t skip = strlen(KAFKA_BINARY_PREFIX);
    batch->decoded.length = 0;
    bool is_encoded = value.length > skip && text_starts_with(value, KAFKA_BINARY_PREFIX) &&
                      base64_read(text_slice(value.data + skip, value.length - skip), &batch->decoded) == 0;
    return is_encoded ? bytes_of(batch->decoded.data, batch->decoded.length) : bytes_of(value.data, value.length);
}

/* The library borrows the payload until its delivery, or until the disconnect that follows a failure. */
static rd_kafka_resp_err_t enqueue(struct batch *batch, rd_kafka_topic_t *topic, uint32_t index)
{
    const struct log_record *record = &batch->outputs[index].record;
    rd_kafka_headers_t *headers = rd.rd_kafka_headers_new(record->headers_count);
    for (uint32_t i = 0; i < record->headers_count; i++) {
        struct bytes value = as_bytes(batch, record->headers[i].value);
        rd.rd_kafka_header_add(headers, record->headers[i].name.data, -1, value.data, (ssize_t)value.length);
    }
    struct bytes key = as_bytes(batch, record->key), payload = record->payload;
    if (payload.length == 0) payload.data = NULL; /* A tombstone. */
    batch->results[index] = NO_RESULT;
    rd_kafka_resp_err_t error =
        rd.rd_kafka_producev(batch->kafka->handle, RD_KAFKA_VTYPE_RKT, topic, RD_KAFKA_VTYPE_KEY, key.data, key.length,
                             RD_KAFKA_VTYPE_VALUE, payload.data, payload.length, RD_KAFKA_VTYPE_HEADERS, headers,
                             RD_KAFKA_VTYPE_OPAQUE, &batch->results[index], RD_KAFKA_VTYPE_END);
    if (error != 0) rd.rd_kafka_headers_destroy(headers);
    return error;
}

/* Waits for as long as results keep arriving. */
static void flush(const struct kafka *kafka)
{
    for (int before = INT32_MAX, now; (now = rd.rd_kafka_outq_len(kafka->handle)) > 0 && now < before; before = now)
        rd.rd_kafka_flush(kafka->handle, (int)kafka->client->timeout_ms);
}

/* Returns NULL unless the records themselves cause the error. */
static const char *fix_of_rejection(rd_kafka_resp_err_t error)
{
    if (error == RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE) return "raise the topic's max.message.bytes";
    if (error == RD_KAFKA_RESP_ERR_RECORD_LIST_TOO_LARGE) return "raise the topic's segment.bytes";
    return error == RD_KAFKA_RESP_ERR_INVALID_RECORD ? "if the topic is compacted, set a key" : NULL;
}

/* Sends the outputs in [from, to) that are not stored yet. A rejection does not count as a failure. */
static bool attempt(struct batch *batch, uint32_t from, uint32_t to)
{
    struct log_output *outputs = batch->outputs;
    for (uint32_t i = from; i < to; i++) {
        if (outputs[i].is_stored) continue;
        rd_kafka_topic_t *topic = kafka_topic(batch->kafka, outputs[i].record.topic.data);
        if (topic == NULL) return false;
        rd_kafka_resp_err_t error = enqueue(batch, topic, i);
        if (error != 0) return kafka_check(batch->kafka, error, outputs[i].record.topic.data);
    }
    flush(batch->kafka);
    for (uint32_t i = from; i < to; i++) outputs[i].is_stored = batch->results[i] == 0;
    for (uint32_t i = from; i < to; i++)
        if (!outputs[i].is_stored && fix_of_rejection(batch->results[i]) == NULL)
            return kafka_check(batch->kafka, batch->results[i], outputs[i].record.topic.data);
    return kafka_check(batch->kafka, 0, NULL);
}

static size_t pending_bytes(const struct batch *batch, uint32_t from, uint32_t to)
{
    size_t bytes = 0;
    for (const struct log_output *output = batch->outputs + from; output < batch->outputs + to; output++) {
        const struct log_record *record = &output->record;
        if (output->is_stored) continue;
        bytes += RECORD_OVERHEAD_BYTES + record->key.length + record->payload.length;
        for (uint32_t i = 0; i < record->headers_count; i++)
            bytes += HEADER_OVERHEAD_BYTES + record->headers[i].name.length + record->headers[i].value.length;
    }
    return bytes;
}

static bool send_range(struct batch *batch, uint32_t from, uint32_t to)
{
    uint32_t middle = from + (to - from) / 2;
    bool is_single = middle == from;
    if ((is_single || pending_bytes(batch, from, to) <= BATCH_BYTES_MAX) && !attempt(batch, from, to)) return false;
    if (pending_bytes(batch, from, to) == 0) return true;
    if (!is_single) return send_range(batch, from, middle) && send_range(batch, middle, to);
    struct text_builder why = {0};
    text_append_format(&why, "%s; %s", rd.rd_kafka_err2str(batch->results[from]),
                       fix_of_rejection(batch->results[from]));
    batch->outputs[from].rejection = text_builder_take(&why);
    return true;
}

bool kafka_producer_send(struct log_client *client, struct log_output *outputs, uint32_t count)
{
    struct batch batch = {
        .kafka = client->handle, .outputs = outputs, .results = mem_zalloc_array(count, sizeof *batch.results)};
    bool is_sent = send_range(&batch, 0, count);
    bytes_buffer_free(&batch.decoded);
    free(batch.results);
    return is_sent;
}
