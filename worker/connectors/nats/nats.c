/* The log driver. Commits are entries of a key-value bucket, because a durable consumer cannot seek and would divide
 * the records between a deposed owner and its successor. */
#include "worker/connectors/nats/nats.h"

#include <inttypes.h>
#include <stdio.h>

#include "common/base/base64.h"
#include "common/base/mem.h"
#include "common/catalog/nats_syntax.h"
#include "worker/connectors/nats/client.h"
#include "worker/connectors/nats/pull.h"
#include "worker/connectors/nats/subjects.h"

#define BUCKET "perun_positions"

/* ---- Commits ---- */

static bool ensure_bucket(struct jetstream *js)
{
    if (js->has_bucket) return true;
    if (!jetstream_request(js, JETSTREAM_NO_STREAM, "%s.STREAM.INFO.KV_" BUCKET, js->api.data)) return false;
    js->has_bucket = true;
    if (js->response != NULL) return true;
    text_append_format(&js->body,
                       "{\"name\":\"KV_" BUCKET "\",\"subjects\":[\"$KV." BUCKET ".>\"],\"max_msgs_per_subject\":1,"
                       "\"discard\":\"new\",\"allow_rollup_hdrs\":true,\"deny_delete\":true,\"num_replicas\":%" PRIu64
                       "}",
                       js->replicas);
    return jetstream_request(js, JETSTREAM_STREAM_EXISTS, "%s.STREAM.CREATE.KV_" BUCKET, js->api.data);
}

/* A key cannot contain the wildcards of a filter. */
static void append_key(struct text_builder *out, const struct log_client *client, const char *filter)
{
    text_append_format(out, "$KV." BUCKET ".%s.%016" PRIx64, client->consumer,
                       text_hash(BYTES_HASH_SEED, text_of(filter)));
}

static struct jetstream_history *history_of(struct jetstream *js, const struct log_partition *described)
{
    return map_get(&js->histories, text_of(jetstream_stream_of(js, described->filter)));
}

/* nats-server 2.9 moves the creation time of a stream forward if the stream is edited between two restarts. A stream
 * that was really recreated cannot overlap with the lifetime of the committed one. */
static void recognize_stream(struct jetstream_history *history, const struct json *commit)
{
    if (history->created_ms >= json_u64_or(commit, "created_ms", 0) &&
        history->oldest_ms <= json_u64_or(commit, "newest_ms", 0))
        history->identity = json_u64_or(commit, "stream_id", 0);
}

/* Parses the commit in js->response. Sets *commit, which the caller frees, to NULL if there is none. */
static bool parse_commit(const struct jetstream *js, struct json **commit)
{
    OWNED(bytes_buffer) value = {0};
    const struct json *message = json_get(js->response, "message");
    struct text encoded = text_of(json_text_or(message, "data", ""));
    struct json_error why;
    *commit = NULL;
    if (encoded.length == 0) return true;
    return (base64_read(encoded, &value) == 0 &&
            json_parse(commit, text_slice((const char *)value.data, value.length), &why) == 0) ||
           log_fail(js->client, CONNECTION_REFUSED, "the position in %s is malformed; delete that key",
                    json_text_or(message, "subject", ""));
}

static void apply_commit(struct jetstream *js, struct log_partition *partition, const struct json *commit)
{
    partition->committed = json_u64_or(commit, "next_sequence", LOG_NO_OFFSET);
    partition->committed_identity = json_u64_or(commit, "stream_id", 0);
    partition->stamp =
        (struct log_commit_stamp){json_u64_or(commit, "epoch", 0), json_bool_or(commit, "inherited", false)};
    if (js->pulls_count == 0) recognize_stream(history_of(js, partition), commit);
}

static bool read_commit(struct jetstream *js, struct log_partition *partition)
{
    OWNED(text_builder) key = {0};
    append_key(&key, js->client, partition->filter);
    struct json_writer w = jetstream_begin_body(js);
    json_field_cstr(&w, "last_by_subj", key.data);
    json_end_object(&w);
    struct json *commit;
    if (!jetstream_request(js, JETSTREAM_NO_MESSAGE, "%s.STREAM.MSG.GET.KV_" BUCKET, js->api.data) ||
        !parse_commit(js, &commit))
        return false;
    if (commit != NULL) apply_commit(js, partition, commit);
    json_free(commit);
    return true;
}

/* The key of an edited filter stays in the bucket, and has an older epoch than its replacement. */
static bool list_commits(struct log_client *client, const char *consumer, struct log_partitions partitions,
                         struct log_positions *out)
{
    struct jetstream *js = client->handle;
    struct log_partition found = {.filter = partitions.items[0].filter};
    for (uint64_t sequence = 1;; sequence = json_u64_or(json_get(js->response, "message"), "seq", sequence) + 1) {
        text_append_format(&js->body, "{\"seq\":%" PRIu64 ",\"next_by_subj\":\"$KV." BUCKET ".%s.*\"}", sequence,
                           consumer);
        if (!jetstream_request(js, JETSTREAM_NO_MESSAGE, "%s.STREAM.MSG.GET.KV_" BUCKET, js->api.data)) return false;
        if (js->response == NULL) return true;
        struct json *commit;
        if (!parse_commit(js, &commit)) return false;
        struct text filter = text_of(json_text_or(commit, "filter", ">"));
        uint64_t epoch = json_u64_or(commit, "epoch", 0);
        if (commit != NULL && epoch >= found.stamp.epoch && subjects_overlap(filter, text_of(found.filter))) {
            if (epoch > found.stamp.epoch) log_positions_free(out);
            apply_commit(js, &found, commit);
            if (found.committed != LOG_NO_OFFSET)
                log_positions_add(out, filter,
                                  (struct log_mark){.next = found.committed, .identity = found.committed_identity});
        }
        json_free(commit);
    }
}

static bool read_commits(struct log_client *client, struct log_partitions partitions)
{
    struct jetstream *js = client->handle;
    if (js->pulls_count == 0 && !jetstream_describe(client, partitions)) return false;
    for (uint32_t i = 0; i < partitions.count; i++)
        if (!ensure_bucket(js) || !read_commit(js, &partitions.items[i])) return false;
    return true;
}

static bool commit(struct log_client *client, struct log_partitions partitions)
{
    struct jetstream *js = client->handle;
    for (const struct log_partition *p = partitions.items; p < partitions.items + partitions.count; p++) {
        OWNED(text_builder) key = {0};
        if (connector_param(&client->params, "domain", NULL) != NULL) text_append_format(&key, "%s.", js->api.data);
        append_key(&key, client, p->filter);
        struct json_writer w = jetstream_begin_body(js);
        json_field_cstr(&w, "filter", p->filter);
        json_field_u64(&w, "next_sequence", p->committed);
        json_field_u64(&w, "stream_id", p->committed_identity);
        json_field_u64(&w, "epoch", p->stamp.epoch);
        json_field_bool(&w, "inherited", p->stamp.is_inherited);
        json_field_u64(&w, "created_ms", history_of(js, p)->created_ms);
        json_field_u64(&w, "newest_ms", history_of(js, p)->newest_ms);
        json_end_object(&w);
        if (!jetstream_request(js, 0, "%s", key.data)) return false;
    }
    return true;
}

static void explain_deleted_commits(const struct log_client *client, struct text_builder *cause,
                                    struct text_builder *fix)
{
    text_append_cstr(cause, "its position was deleted from the bucket " BUCKET);
    text_append_format(fix, "restore the keys %s.* if you have a backup", client->consumer);
}

/* ---- Publishing ---- */

static bool is_valid_header(const struct log_header *header)
{
    for (size_t i = 0; i < header->name.length; i++)
        if ((uint8_t)header->name.data[i] <= ' ' || header->name.data[i] == ':') return false;
    return header->name.length > 0 && strcspn(header->value.data, "\r\n") == header->value.length;
}

static bool publish(const struct jetstream *js, struct log_output *output, uint64_t serial)
{
    const struct log_record *record = &output->record;
    char reply[JETSTREAM_REPLY_BYTES];
    natsMsg *message = NULL;
    (void)snprintf(reply, sizeof reply, "%s.%" PRIu64, js->inbox, serial);
    natsStatus status = libnats.natsMsg_Create(&message, record->topic.data, reply, (const char *)record->payload.data,
                                               (int)record->payload.length);
    for (uint32_t i = 0; status == NATS_OK && i < record->headers_count; i++) {
        const struct log_header *header = &record->headers[i];
        status = is_valid_header(header) ? libnats.natsMsgHeader_Set(message, header->name.data, header->value.data)
                                         : NATS_INVALID_ARG;
    }
    if (status == NATS_OK) status = libnats.natsConnection_PublishMsg(js->connection, message);
    libnats.natsMsg_Destroy(message);
    if (status == NATS_MAX_PAYLOAD)
        output->rejection =
            mem_strdup("the message exceeds max_payload of the NATS server; raise it in the server's configuration");
    if (status == NATS_INVALID_ARG)
        output->rejection = mem_strdup("a header has a space or colon in its name, or a line break in its value");
    return output->rejection != NULL || jetstream_check(js, status);
}

/* A code of 400 blames the message. Others, such as those for a full stream, are temporary. */
static bool read_result(const struct jetstream *js, struct log_output *output, struct text payload)
{
    struct json *result = NULL;
    struct json_error why;
    const struct json *error = json_parse(&result, payload, &why) == 0 ? json_get(result, "error") : NULL;
    const char *cause = json_text_or(error, "description", "no stream stores it; create one with: nats stream add");
    if (json_u64_or(error, "err_code", 0) == JETSTREAM_TOO_LARGE)
        cause = "message size exceeds maximum allowed; raise the stream's max_msg_size";
    if (json_u64_or(error, "code", 0) == 400 && json_u64_or(error, "err_code", 0) != JETSTREAM_ACCOUNT_FULL)
        output->rejection = mem_strdup(cause);
    else if (error == NULL && json_get(result, "stream") != NULL)
        output->is_stored = true;
    else
        (void)log_fail(js->client, CONNECTION_BUSY, "subject \"%s\": %s", output->record.topic.data, cause);
    json_free(result);
    return output->is_stored || output->rejection != NULL;
}

static bool has_result(const struct log_output *output)
{
    return output->is_stored || output->rejection != NULL;
}

static bool send_outputs(struct log_client *client, struct log_output *outputs, uint32_t count)
{
    struct jetstream *js = client->handle;
    uint64_t first = js->serial;
    uint32_t awaited = 0;
    bool is_ok = true;
    for (uint32_t i = 0; i < count; i++) {
        if (!publish(js, &outputs[i], js->serial++)) return false;
        awaited += !has_result(&outputs[i]);
    }
    while (awaited > 0) {
        natsMsg *reply;
        uint64_t serial;
        natsStatus status = libnats.natsSubscription_NextMsg(&reply, js->replies, client->timeout_ms);
        if (status == NATS_NO_RESPONDERS) {
            awaited--;
            continue;
        }
        if (!jetstream_check(js, status)) return false;
        const char *dot = strrchr(libnats.natsMsg_GetSubject(reply), '.');
        if (dot != NULL && text_parse_u64(text_of(dot + 1), js->serial - 1, &serial) == 0 && serial >= first &&
            !has_result(&outputs[serial - first])) {
            is_ok &= read_result(js, &outputs[serial - first], jetstream_payload(reply));
            awaited--;
        }
        libnats.natsMsg_Destroy(reply);
    }
    for (uint32_t i = 0; is_ok && i < count; i++)
        is_ok = has_result(&outputs[i]) || read_result(js, &outputs[i], TEXT(""));
    return is_ok;
}

/* ---- The class ---- */

static bool append_address(const struct connector_params *params, struct text_builder *out)
{
    text_append_cstr(out, connector_param(params, "servers", ""));
    return true;
}

static const struct log_driver driver = {.id_header = "Nats-Msg-Id",
                                         .explain_deleted_commits = explain_deleted_commits,
                                         .connect = jetstream_connect,
                                         .disconnect = jetstream_close,
                                         .count_partitions = jetstream_count_partitions,
                                         .describe = jetstream_describe,
                                         .find_time = jetstream_find_time,
                                         .read_commits = read_commits,
                                         .commit = commit,
                                         .list_commits = list_commits,
                                         .start = jetstream_start,
                                         .fetch = jetstream_fetch,
                                         .list_topics = jetstream_list_topics,
                                         .peek_topic = jetstream_peek_topic,
                                         .send = send_outputs};

const struct connection_class nats_class =
    LOG_CONNECTION_CLASS("nats", &driver, append_address, jetstream_load_library);
