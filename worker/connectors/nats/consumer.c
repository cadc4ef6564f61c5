/* Creates consumers, sends their pull requests and parses the replies. */
#include "worker/connectors/nats/consumer.h"

#include <inttypes.h>
#include <stdio.h>

#define RENEW_MS 1000u
#define EXPIRES_MS 2000u
#define OVERDUE_MS 3000u
#define INACTIVE_MS 10000u
#define REQUESTS_MAX 4u /* Per renewal. Each request can add its max_bytes to the queue of replies. */
#define NS_PER_MS UINT64_C(1000000)
#define NAME_PREFIX "perun-" /* The partition's index and a random suffix follow. */

bool consumer_create(struct jetstream *js, struct consumer *consumer, uint64_t sequence, int64_t time_ms)
{
    *consumer = (struct consumer){.stream = consumer->stream, .filter = consumer->filter, .index = consumer->index};
    (void)snprintf(consumer->name, sizeof consumer->name, NAME_PREFIX "%u-%016" PRIx64, consumer->index,
                   rng_seed_from_system());
    struct json_writer w = jetstream_begin_body(js);
    json_field_cstr(&w, "stream_name", consumer->stream);
    json_field_object(&w, "config");
    json_field_cstr(&w, "name", consumer->name);
    json_field_cstr(&w, "description", js->client->consumer);
    if (consumer->filter != NULL) json_field_cstr(&w, "filter_subject", consumer->filter);
    json_field_cstr(&w, "deliver_policy", time_ms > 0 ? "by_start_time" : "by_start_sequence");
    if (time_ms > 0)
        json_field_time(&w, "opt_start_time", (uint64_t)time_ms);
    else
        json_field_u64(&w, "opt_start_seq", sequence);
    json_field_cstr(&w, "ack_policy", "none");
    json_field_u64(&w, "inactive_threshold", INACTIVE_MS * NS_PER_MS);
    json_field_u64(&w, "num_replicas", 1);
    json_field_bool(&w, "mem_storage", true);
    json_end_object(&w);
    json_end_object(&w);
    if (!jetstream_request(js, 0, "%s.CONSUMER.CREATE.%s.%s", js->api.data, consumer->stream, consumer->name))
        return false;
    consumer->pending = json_u64_or(js->response, "num_pending", 0);
    uint64_t batch = json_u64_or(json_get(js->response, "config"), "max_batch", 0); /* From max_request_batch. */
    consumer->batch_max = batch > 0 && batch < CONSUMER_RECORDS ? (uint32_t)batch : CONSUMER_RECORDS;
    return true;
}

/* A count that has shrunk can mean that a purge has moved the consumer. */
bool consumer_count_pending(struct jetstream *js, struct consumer *consumer)
{
    if (!consumer_exists(consumer)) return true;
    if (!jetstream_request(js, JETSTREAM_NO_CONSUMER, "%s.CONSUMER.INFO.%s.%s", js->api.data, consumer->stream,
                           consumer->name))
        return false;
    uint64_t sent = json_u64_or(json_get(js->response, "delivered"), "consumer_seq", 0);
    uint64_t pending = json_u64_or(js->response, "num_pending", 0) + sent - consumer->received;
    if (js->response == NULL || sent < consumer->received || pending < consumer->pending)
        consumer_drop(consumer);
    else
        consumer->pending = pending;
    return true;
}

bool consumer_query_next(struct jetstream *js, const struct consumer *consumer, uint64_t from, uint64_t *found)
{
    struct json_writer w = jetstream_begin_body(js);
    json_field_u64(&w, "seq", from);
    json_field_cstr(&w, "next_by_subj", consumer->filter != NULL ? consumer->filter : ">");
    json_end_object(&w);
    if (!jetstream_request(js, JETSTREAM_NO_MESSAGE, "%s.STREAM.MSG.GET.%s", js->api.data, consumer->stream))
        return false;
    uint64_t sequence = json_u64_or(json_get(js->response, "message"), "seq", *found);
    if (sequence < *found) *found = sequence;
    return true;
}

/* ---- Requests ---- */

bool consumer_has_request(const struct consumer *consumer, uint64_t now_ms)
{
    return consumer_exists(consumer) && consumer->outstanding > 0 && now_ms < consumer->renewed_ms + EXPIRES_MS;
}

bool consumer_is_overdue(const struct consumer *consumer, uint64_t now_ms)
{
    return consumer->outstanding > 0 && now_ms > consumer->heard_ms + OVERDUE_MS;
}

bool consumer_request(struct jetstream *js, struct consumer *consumer, uint32_t records, uint64_t now_ms)
{
    if (consumer->outstanding == 0) consumer->heard_ms = now_ms;
    if (consumer->outstanding == 0 || now_ms >= consumer->renewed_ms + RENEW_MS) {
        consumer->outstanding = 0;
        consumer->renewed_ms = now_ms;
        consumer->renewals++;
    }
    if (records > REQUESTS_MAX * consumer->batch_max) records = REQUESTS_MAX * consumer->batch_max;
    if (consumer->outstanding > records / 2) return true;
    OWNED(text_builder) subject = {0}, reply = {0};
    text_append_format(&subject, "%s.CONSUMER.MSG.NEXT.%s.%s", js->api.data, consumer->stream, consumer->name);
    text_append_format(&reply, "%s.%s.%" PRIu64, js->inbox, consumer->name, consumer->renewals);
    natsStatus status = NATS_OK;
    while (status == NATS_OK && consumer->outstanding < records) {
        OWNED(text_builder) body = {0};
        uint32_t batch = records - consumer->outstanding;
        if (batch > consumer->batch_max) batch = consumer->batch_max;
        text_append_format(&body, "{\"batch\":%u,\"max_bytes\":%" PRId64 ",\"expires\":%" PRIu64 "}", batch,
                           libnats.natsConnection_GetMaxPayload(js->connection) + CONSUMER_BYTES,
                           EXPIRES_MS * NS_PER_MS);
        consumer->outstanding += batch;
        status = libnats.natsConnection_PublishRequestString(js->connection, subject.data, reply.data, body.data);
    }
    return jetstream_check(js, status);
}

/* ---- Replies ---- */

static uint64_t take_number(struct text *rest, char separator)
{
    struct text token;
    uint64_t number;
    (void)text_cut(*rest, separator, &token, rest);
    return text_parse_u64(token, UINT64_MAX, &number) == 0 ? number : UINT64_MAX;
}

/* The subject of a status ends with <consumer>.<renewals>. The reply subject of a record ends with
 * <consumer>.<deliveries>.<stream sequence>.<consumer sequence>.<time>.<pending>. */
struct consumer_reply consumer_parse_reply(natsMsg *message)
{
    struct consumer_reply reply = {.index = UINT64_MAX, .message = message};
    const char *name = NULL, *ack = libnats.natsMsg_GetReply(message);
    const char *at = ack != NULL ? ack : libnats.natsMsg_GetSubject(message);
    while ((at = strstr(at, "." NAME_PREFIX)) != NULL) name = ++at;
    if (name == NULL) return reply;
    struct text rest = text_of(name + strlen(NAME_PREFIX));
    reply.index = take_number(&rest, '-');
    (void)text_cut(text_of(name), '.', &reply.consumer, &rest);
    reply.serial = take_number(&rest, '.');
    if (ack == NULL) return reply;
    reply.sequence = take_number(&rest, '.');
    reply.serial = take_number(&rest, '.');
    reply.time_ms = (int64_t)(take_number(&rest, '.') / NS_PER_MS);
    reply.pending = take_number(&rest, '.');
    return reply;
}

/* The statuses 404 and 408, and the listed ones, end a request that the server had accepted. */
bool consumer_check_reply(const struct jetstream *js, const struct consumer_reply *reply)
{
    static const char *const ends[] = {"Message Size Exceeds MaxBytes", "Batch Completed", "Consumer Deleted",
                                       "Leadership Change", "Server Shutdown"};
    const char *status = "", *description = "";
    if (reply->sequence != 0) return true;
    (void)libnats.natsMsgHeader_Get(reply->message, "Status", &status);
    (void)libnats.natsMsgHeader_Get(reply->message, "Description", &description);
    if (status[0] < '4' || strcmp(status, "404") == 0 || strcmp(status, "408") == 0) return true;
    for (size_t i = 0; i < ARRAY_COUNT(ends); i++)
        if (strcasecmp(description, ends[i]) == 0) return true;
    return log_fail(js->client, CONNECTION_REFUSED,
                    "NATS refused a pull request: %s %s; check the JetStream limits of the server and the consumer",
                    status, description);
}

/* Other statuses leave the consumer to become overdue. */
static void on_status(struct consumer *consumer, const struct consumer_reply *reply, uint64_t now_ms)
{
    const char *description = "";
    (void)libnats.natsMsgHeader_Get(reply->message, "Description", &description);
    if (strcmp(description, "Request Timeout") != 0 && strcmp(description, "Message Size Exceeds MaxBytes") != 0)
        return;
    consumer->heard_ms = now_ms;
    if (reply->serial == consumer->renewals) consumer->outstanding = 0;
}

bool consumer_accept(struct consumer *consumer, const struct consumer_reply *reply, uint64_t now_ms)
{
    if (!text_is(reply->consumer, consumer->name)) return false;
    if (reply->sequence == 0) {
        on_status(consumer, reply, now_ms);
        return false;
    }
    if (reply->serial != ++consumer->received) {
        consumer_drop(consumer);
        return false;
    }
    consumer->pending = reply->pending;
    consumer->outstanding -= consumer->outstanding > 0;
    consumer->heard_ms = now_ms;
    return true;
}
