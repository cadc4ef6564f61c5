/* The wire format of the HTTP sink. Event data reaches only the body and, percent-encoded, the path and query. */
#include "worker/connectors/http/request.h"

#include <ctype.h>
#include <inttypes.h>

#include "common/base/clock.h"
#include "common/base/limits.h"
#include "common/base/restricted.h"
#include "common/catalog/http_syntax.h"
#include "common/codec/codec.h"
#include "common/json/scan.h"
#include "common/net/http_head.h"
#include "worker/connectors/http/alertmanager.h"

#define RESPONSE_BYTES_MAX (1u << 20) /* A longer body is not read. The connection is closed instead. */
#define QUOTED_BYTES_MAX 256u /* The part of an error response that is reported. */
#define RETRY_AFTER_S_MAX 3600
#define IN_PROGRESS_MS 30000u /* How long a server may still be processing a request that timed out. */
#define INVALID_STATUSES "400, 409, 413, 414, 415, 422"

static struct outbox_item member_at(const struct sink_request *request, const struct request_context *context,
                                    uint32_t index)
{
    struct outbox_item item;
    if (batch_is_preview(&request->batch))
        outbox_get(&request->batch.preview, 0, &item);
    else
        outbox_get(context->connection->outbox, request->batch.members[index].position, &item);
    return item;
}

/* ---- The body ---- */

static void append_compact_json(struct text_builder *out, struct text json)
{
    char *end = text_builder_reserve(out, json.length);
    out->length += scan_compact(text_without_mark(json), end);
}

/* Appends text as one line. Every line break of Unicode is escaped, because receivers differ in where they split. */
static void append_line(struct text_builder *out, struct text text)
{
    static const char *const breaks[][2] = {{"\n", "\\n"},        {"\r", "\\r"},           {"\f", "\\f"},
                                            {"\v", "\\u000b"},    {"\xc2\x85", "\\u0085"}, {"\u2028", "\\u2028"},
                                            {"\u2029", "\\u2029"}};
    while (text.length > 0) {
        size_t i = isprint((uint8_t)text.data[0]) ? ARRAY_COUNT(breaks) : 0;
        while (i < ARRAY_COUNT(breaks) && !text_starts_with(text, breaks[i][0])) i++;
        size_t length = i < ARRAY_COUNT(breaks) ? strlen(breaks[i][0]) : 1;
        text_append(out, i < ARRAY_COUNT(breaks) ? text_of(breaks[i][1]) : text_slice(text.data, 1));
        text = text_slice(text.data + length, text.length - length);
    }
}

/* Writes the body and returns its content type. */
static const char *write_body(struct sink_request *request, const struct request_context *context)
{
    const struct batch *batch = &request->batch;
    enum payload_kind kind = batch->members[0].kind;
    bool is_list = context->settings.batch > 1 && kind != PAYLOAD_BINARY,
         is_array = is_list && kind == PAYLOAD_JSON && !context->settings.sends_json_lines;
    text_builder_clear(&request->body);
    for (uint32_t i = batch->from; i < batch->to; i++) {
        struct outbox_item item = member_at(request, context, i);
        struct text payload = text_slice((const char *)item.payload.data, item.payload.length);
        if (is_array) text_append_char(&request->body, i == batch->from ? '[' : ',');
        if (is_list && kind == PAYLOAD_JSON)
            append_compact_json(&request->body, payload);
        else if (is_list && codec_encoder(item.traits.format) == NULL) /* An encoder has its own escapes. */
            append_line(&request->body, codec_without_line_end(payload));
        else
            text_append(&request->body, payload);
        if (is_list && !is_array) text_append_char(&request->body, '\n');
    }
    if (is_array) text_append_char(&request->body, ']');
    const struct codec_ops *codec = codec_encoder(member_at(request, context, batch->from).traits.format);
    if (codec != NULL) return codec->content_type;
    if (kind == PAYLOAD_JSON) return is_list && !is_array ? "application/x-ndjson" : "application/json";
    return kind == PAYLOAD_TEXT ? "text/plain; charset=utf-8" : "application/octet-stream";
}

static const char *write_alerts(struct sink_request *request, const struct request_context *context)
{
    struct json_writer w = json_writer_of(&request->body);
    uint64_t now_ms = clock_wall_ms();
    text_builder_clear(&request->body);
    json_begin_array(&w);
    for (uint32_t i = request->batch.from; i < request->batch.to; i++) {
        struct bytes payload = member_at(request, context, i).payload;
        alertmanager_put_alerts(&w, text_of(context->alerts_origin),
                                text_slice((const char *)payload.data, payload.length), now_ms);
    }
    json_end_array(&w);
    return "application/json";
}

/* ---- Headers ---- */

static void append_id(struct text_builder *out, const char *prefix, struct output_id id)
{
    char buffer[OUTPUT_ID_BYTES_MAX];
    text_append_cstr(out, prefix);
    text_append(out, output_id_format(id, buffer));
}

/* Lists the identities in body order, such as "00000000000000ab-5..8,11". A successor may group the outputs
 * differently, so a receiver needs these to recognize each repeated output. */
static void append_ids_header(struct sink_request *request, const struct request_context *context)
{
    const struct batch *batch = &request->batch;
    for (uint32_t i = batch->from; i < batch->to;) {
        struct output_id first = member_at(request, context, i).output_id;
        uint64_t last = first.count;
        if (i == batch->from)
            append_id(&request->headers, "perun-id: ", first);
        else
            text_append_format(&request->headers, ",%" PRIu64, first.count);
        while (++i < batch->to && member_at(request, context, i).output_id.count == last + 1) last++;
        if (last > first.count) text_append_format(&request->headers, "..%" PRIu64, last);
    }
    text_append_char(&request->headers, '\0');
}

static struct output_id id_at(const struct sink_request *request, const struct request_context *context, uint32_t index)
{
    struct output_id id = member_at(request, context, index).output_id;
    return id.count > 0 ? id : (struct output_id){context->series, request->batch.members[index].position + 1};
}

/* Two requests have the same key only if they contain the same outputs. */
static void append_key_header(struct sink_request *request, const struct request_context *context)
{
    const struct batch *batch = &request->batch;
    uint64_t hash = BYTES_HASH_SEED;
    for (uint32_t i = batch->from + 1; i < batch->to; i++) {
        uint64_t count = id_at(request, context, i).count;
        hash = bytes_hash(hash, &count, sizeof count);
    }
    append_id(&request->headers, "idempotency-key: ", id_at(request, context, batch->from));
    if (batch->to - batch->from > 1) text_append_format(&request->headers, "-%016" PRIx64, hash);
    text_append_char(&request->headers, '\0');
}

static struct curl_slist *link_headers(struct sink_request *request)
{
    request->header_list.length = 0;
    for (size_t at = 0; at < request->headers.length; at += strlen(request->headers.data + at) + 1) {
        struct curl_slist node = {.data = request->headers.data + at};
        bytes_buffer_append(&request->header_list, &node, sizeof node);
    }
    struct curl_slist *nodes = (void *)request->header_list.data;
    for (size_t i = 1; i < request->header_list.length / sizeof *nodes; i++) nodes[i - 1].next = &nodes[i];
    return nodes;
}

/* ---- The transfer ---- */

static size_t on_response_bytes(char *data, size_t unit UNUSED, size_t length, void *self)
{
    struct sink_request *request = self;
    /* Keep enough to recognize a secret that begins in the quoted part. */
    if (request->response.length < QUOTED_BYTES_MAX + LIMIT_CONNECTOR_PARAM_BYTES_MAX)
        text_append(&request->response, text_slice(data, length));
    request->response_bytes += length;
    return request->response_bytes > RESPONSE_BYTES_MAX ? 0 : length;
}

static int on_reached(void *connection, char *peer UNUSED, char *local UNUSED, int peer_port UNUSED, int port UNUSED)
{
    ((struct connection *)connection)->was_reached = true;
    return CURL_PREREQFUNC_OK;
}

static void init_transfer(struct sink_request *request, struct request_context *context)
{
    transfer_init(&request->transfer);
    http_settings_apply(&context->settings, &request->transfer);
    CURL *handle = request->transfer.handle;
    libcurl.curl_easy_setopt(handle, CURLOPT_WRITEFUNCTION, on_response_bytes);
    libcurl.curl_easy_setopt(handle, CURLOPT_WRITEDATA, request);
    libcurl.curl_easy_setopt(handle, CURLOPT_PREREQFUNCTION, on_reached);
    libcurl.curl_easy_setopt(handle, CURLOPT_PREREQDATA, context->connection);
}

void sink_request_prepare(struct sink_request *request, struct request_context *context)
{
    const struct http_settings *settings = &context->settings;
    struct outbox_item first = member_at(request, context, request->batch.from);
    struct text url = text_of(connector_param(&settings->params, "url", "")), path = text_of(first.topic);
    bool sends_alerts = context->alerts_origin != NULL;
    const char *content_type = sends_alerts ? write_alerts(request, context) : write_body(request, context);
    if (sends_alerts) path = text_ends_with(url, ALERTMANAGER_PATH) ? TEXT("") : TEXT(ALERTMANAGER_PATH);
    text_builder_clear(&request->url);
    http_append_url(&request->url, url, path);
    text_builder_clear(&request->headers);
    text_append(&request->headers, text_builder_view(&settings->headers));
    if (!settings->has_content_type) {
        text_append_format(&request->headers, "content-type: %s", content_type);
        text_append_char(&request->headers, '\0');
    }
    append_key_header(request, context);
    if (first.output_id.count > 0) append_ids_header(request, context);
    text_builder_clear(&request->response);
    request->response_bytes = 0;

    if (request->transfer.handle == NULL) init_transfer(request, context);
    CURL *handle = request->transfer.handle;
    libcurl.curl_easy_setopt(handle, CURLOPT_URL, text_builder_cstr(&request->url));
    libcurl.curl_easy_setopt(handle, CURLOPT_HTTPHEADER, link_headers(request));
    libcurl.curl_easy_setopt(handle, CURLOPT_POSTFIELDSIZE, (long)request->body.length);
    libcurl.curl_easy_setopt(handle, CURLOPT_POSTFIELDS, text_builder_cstr(&request->body));
}

/* ---- The response ---- */

static bool may_be_invalid(const struct sink_request *request, const struct request_context *context, unsigned status)
{
    /* A missing resource can be the event's fault only if the event selected it. */
    if (status == 404 || status == 410)
        return member_at(request, context, request->batch.from).traits.has_computed_topic;
    return http_statuses_include(TEXT(INVALID_STATUSES), status);
}

/* Every version of InfluxDB uses these words if the database works and refuses single points. */
static bool is_partial_write(struct sink_request *request)
{
    return strstr(text_builder_cstr(&request->response), "partial write") != NULL;
}

static void describe_response(struct sink_request *request, const struct http_settings *settings, unsigned status,
                              struct text_builder *out)
{
    text_append_format(out, "the server returned %u %s", status, http_reason(status));
    http_settings_mask(settings, &request->response);
    struct text body = text_trim(text_prefix(text_builder_view(&request->response), QUOTED_BYTES_MAX));
    if (body.length == 0 || body.data[0] == '<' || !text_is_utf8(body)) return; /* An HTML page adds nothing. */
    text_append_cstr(out, RESTRICTED_DETAIL);
    for (size_t i = 0; i < body.length; i++) text_append_char(out, (uint8_t)body.data[i] < ' ' ? ' ' : body.data[i]);
}

/* The status decides, even if the rest of the response was lost. */
static enum request_outcome outcome_of(struct sink_request *request, const struct request_context *context,
                                       unsigned status, bool has_retry_after)
{
    if (status < 300) return REQUEST_DELIVERED;
    if (has_retry_after) return REQUEST_THROTTLED;
    /* A server responds with 409 while it is processing another request with the same idempotency key. */
    if (status == 409 && request->is_retry && clock_monotonic_ms() < request->in_progress_until_ms)
        return REQUEST_THROTTLED;
    const char *rejected = connector_param(&context->settings.params, "reject_status", NULL);
    if (rejected != NULL && http_statuses_include(text_of(rejected), status)) return REQUEST_REJECTED;
    if (rejected == NULL && may_be_invalid(request, context, status))
        return is_partial_write(request) ? REQUEST_REJECTED : REQUEST_INVALID;
    if (status == 408 || status == 425 || status == 429) return REQUEST_THROTTLED;
    if (status == 403 && context->alerts_origin == NULL && rejected == NULL) return REQUEST_FORBIDDEN;
    return status >= 500 ? REQUEST_FAILED : REQUEST_REFUSED;
}

struct request_result sink_request_result(struct sink_request *request, const struct request_context *context,
                                          CURLcode code, struct text_builder *reason)
{
    long status = 0;
    curl_off_t pause_s = 0;
    libcurl.curl_easy_getinfo(request->transfer.handle, CURLINFO_RESPONSE_CODE, &status);
    if (code == CURLE_OPERATION_TIMEDOUT || status == 504)
        request->in_progress_until_ms = clock_monotonic_ms() + IN_PROGRESS_MS;
    if (status < 200) {
        http_settings_append_error(&context->settings, &request->transfer, code, reason);
        return (struct request_result){.outcome =
                                           code == CURLE_OPERATION_TIMEDOUT ? REQUEST_THROTTLED : REQUEST_FAILED};
    }
    if (status >= 300) describe_response(request, &context->settings, (unsigned)status, reason);
    libcurl.curl_easy_getinfo(request->transfer.handle, CURLINFO_RETRY_AFTER, &pause_s);
    if (pause_s > RETRY_AFTER_S_MAX) pause_s = RETRY_AFTER_S_MAX;
    return (struct request_result){.outcome = outcome_of(request, context, (unsigned)status, pause_s > 0),
                                   .has_response = true,
                                   .retry_after_ms = pause_s > 0 ? (uint64_t)pause_s * 1000 : 0};
}

void sink_request_free(struct sink_request *request)
{
    batch_free(&request->batch);
    text_builder_free(&request->url);
    text_builder_free(&request->headers);
    text_builder_free(&request->body);
    text_builder_free(&request->response);
    bytes_buffer_free(&request->header_list);
}
