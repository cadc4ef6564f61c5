/* Handlers for event injection and traces. */
#include <inttypes.h>
#include <stdio.h>

#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/base/topic.h"
#include "common/json/known_fields.h"
#include "worker/api/call.h"

#define EVENT_FIELDS "event_type fields"

/* ---- Event injection ---- */
/* Responds with 400 and returns false if the body contains an unknown field. */
static bool has_known_fields(struct call *call, const char *known, const char *known_event_fields)
{
    OWNED(text_builder) why = {0};
    int rc = known_fields_check(call->body, known, "", &why);
    if (rc == 0 && known_event_fields != NULL)
        rc = known_fields_check_list(json_get(call->body, "events"), known_event_fields, "events", &why);
    if (rc != 0) call_fail(call, 400, "invalid_request", "%s", text_builder_cstr(&why));
    return rc == 0;
}
/* Appends the event's `fields` object as JSON, or "{}" if it is missing. Returns false if `fields` is not an object. */
static bool append_fields(struct text_builder *texts, const struct json *event)
{
    const struct json *fields = json_get(event, "fields");
    struct json_writer w = json_writer_of(texts);
    if (fields != NULL && !json_is(fields, JSON_OBJECT)) return false;
    if (fields == NULL)
        text_append_cstr(texts, "{}");
    else
        json_put_value(&w, fields);
    return true;
}
/* Responds with 400 and returns false if a header is malformed. The worker has one API key, so its direct callers share
 * the scope 0. */
static bool read_request(struct call *call, struct host_request *out)
{
    struct text key, forwarded, body = http_request_body(call->http);
    if (!http_request_header(call->http, "idempotency-key", &key)) return true;
    uint64_t numbers[3] = {0};
    if (!api_is_request_id(key)) {
        call_fail(call, 400, "invalid_parameter", API_IDEMPOTENCY_INVALID);
        return false;
    }
    if (!http_request_header(call->http, API_INJECTION_HEADER, &forwarded)) {
        numbers[1] = text_hash(text_hash(BYTES_HASH_SEED, text_of(call->route->pattern)), body);
    } else if (!api_parse_numbers(forwarded, numbers, ARRAY_COUNT(numbers))) {
        call_fail(call, 400, "invalid_parameter", API_INJECTION_HEADER " is reserved for coordinators; remove it");
        return false;
    }
    *out = (struct host_request){.key = key, .caller = numbers[0], .hash = numbers[1], .part = numbers[2]};
    return true;
}
static void call_inject(struct call *call, const struct host_event *events, size_t count, host_injected_fn done)
{
    struct host_view pipeline;
    struct host_request request = {0};
    if (!read_request(call, &request) || !call_pipeline(call, &pipeline)) return;
    call_wait(call, &pipeline, host_inject(call->api->backend.host, call->id, request, events, count, done, call));
}
static void mark_replayed(struct call *call, const struct host_injection *injection)
{
    (void)snprintf(call->injected, sizeof call->injected, "%" PRIu64 " %" PRIu64,
                   injection->accepted + injection->failed + injection->unrouted, injection->part);
    api_headers_add(&call->headers, "idempotency-replayed", "true");
    api_headers_add(&call->headers, API_INJECTED_HEADER, call->injected);
}
/* Returns true if the injection succeeded and the client is still waiting. Otherwise the call has been completed and
 * freed. */
static bool is_injected(struct call *call, const struct host_injection *injection)
{
    if (!call_resume(call)) return false;
    if (injection->result == 0 && injection->is_replayed) mark_replayed(call, injection);
    if (injection->result == 0) return true;
    if (injection->result == ERR_BUSY)
        call_fail(call, 502, "routing_failed",
                  "the pipeline stopped before its standby confirmed the events, so they may be lost; "
                  "retry with the same idempotency-key");
    else
        call_fail(call, 409, "idempotency_mismatch", "%s",
                  injection->result == ERR_STALE ? API_IDEMPOTENCY_REROUTED : API_IDEMPOTENCY_MISMATCH);
    return false;
}
static void on_event_injected(void *arg, const struct host_injection *injection)
{
    struct call *call = arg;
    struct json_writer *w = call_json(call);
    if (!is_injected(call, injection)) return;
    json_begin_object(w);
    json_field_bool(w, "accepted", injection->accepted > 0);
    if (injection->accepted == 0)
        json_field_cstr(w, "reason",
                        injection->unrouted > 0 ? "no stream consumes events of this type"
                                                : "processing failed; see the worker's log for the cause");
    json_field_array(w, "output_events");
    for (size_t i = 0; i < injection->outputs_count; i++) {
        json_begin_object(w);
        json_field_text(w, "event_type", injection->outputs[i].type);
        json_field_raw(w, "fields", injection->outputs[i].fields);
        json_end_object(w);
    }
    json_end_array(w);
    json_end_object(w);
    call_respond_json(call, 200);
}
void worker_api_pipeline_event(struct call *call)
{
    struct text type;
    OWNED(text_builder) fields = {0};
    if (!has_known_fields(call, EVENT_FIELDS, NULL)) return;
    if (json_as_text(json_get(call->body, "event_type"), &type) != 0 || type.length == 0) {
        call_fail(call, 400, "invalid_request", "event_type must be a non-empty string");
        return;
    }
    if (!append_fields(&fields, call->body)) {
        call_fail(call, 400, "invalid_request", "fields must be an object");
        return;
    }
    call_inject(call, &(struct host_event){.type = type, .fields = text_builder_view(&fields)}, 1, on_event_injected);
}

/* Writes an output in the batch format, which puts the event type and the fields into one object. */
static void put_flat(struct json_writer *w, const struct host_output *output)
{
    struct text inner = output->fields;
    json_begin_object(w);
    json_field_text(w, "event_type", output->type);
    if (inner.length > 2) {
        text_append_char(w->out, ',');
        text_append(w->out, text_slice(inner.data + 1, inner.length - 2));
    }
    json_end_object(w);
}
static void on_events_injected(void *arg, const struct host_injection *injection)
{
    struct call *call = arg;
    struct json_writer *w = call_json(call);
    if (!is_injected(call, injection)) return;
    json_begin_object(w);
    json_field_u64(w, "accepted", injection->accepted);
    json_field_array(w, "output_events");
    for (size_t i = 0; i < injection->outputs_count; i++) put_flat(w, &injection->outputs[i]);
    json_end_array(w);
    json_field_u64(w, "processing_time_us", injection->processing_us);
    json_end_object(w);
    call_respond_json(call, 200);
}
void worker_api_pipeline_events(struct call *call)
{
    const struct json *list = json_get(call->body, "events");
    if (!has_known_fields(call, "events", EVENT_FIELDS)) return;
    if (!json_is(list, JSON_ARRAY)) {
        call_fail(call, 400, "invalid_request", "events must be an array");
        return;
    }
    struct host_event *events = mem_zalloc_array(json_count(list) + 1, sizeof *events);
    size_t *ends = mem_zalloc_array(json_count(list) + 1, sizeof *ends);
    OWNED(text_builder) texts = {0};
    size_t count = 0, at = 0;
    for (const struct json *item = json_first(list); item != NULL; item = json_next(item)) {
        if (json_as_text(json_get(item, "event_type"), &events[count].type) != 0 || events[count].type.length == 0)
            continue;
        /* Invalid events are skipped and do not count as accepted. */
        if (append_fields(&texts, item)) ends[count++] = texts.length;
    }
    for (size_t i = 0; i < count; at = ends[i++]) events[i].fields = text_slice(texts.data + at, ends[i] - at);
    call_inject(call, events, count, on_events_injected);
    free(ends);
    free(events);
}

/* ---- Traces ---- */
void worker_api_pipeline_trace(struct call *call)
{
    struct host_view pipeline;
    struct host_trace_cursor after = {0};
    struct text given;
    bool is_first =
        !http_request_query(call->http, "epoch", &given) && !http_request_query(call->http, "after", &given);
    if (!is_first && (!call_query_u64(call, "epoch", &after.epoch) || !call_query_u64(call, "after", &after.count))) {
        call_fail(call, 400, "invalid_parameter",
                  "epoch and after must be numbers; use `epoch` and `count` from the previous response");
        return;
    }
    bool is_ended = http_request_query(call->http, "ended", &given) && text_is(given, "true");
    if (!is_ended && http_request_query(call->http, "ended", &given) && !text_is(given, "false")) {
        call_fail(call, 400, "invalid_parameter", "ended must be true or false");
        return;
    }
    if (http_request_query(call->http, "topic", &after.filter) && !topic_is_trace_filter(after.filter)) {
        call_fail(call, 400, "invalid_parameter", "invalid topic; " TOPIC_TRACE_FILTER_HINT);
        return;
    }
    if (!is_ended && !call_pipeline(call, &pipeline)) return;
    struct json_writer *w = call_json(call);
    json_begin_object(w);
    json_field_cstr(w, "worker_id", call->api->worker_id);
    int rc = is_ended ? host_trace_rest(call->api->backend.host, call->id, after, w)
                      : host_trace(call->api->backend.host, call->id, after, w);
    json_end_object(w);
    if (rc == 0)
        call_respond_json(call, 200);
    else if (is_ended)
        call_fail(call, 404, "pipeline_not_found", "this worker has no finished trace for this epoch");
    else if (rc == ERR_FULL)
        call_fail(call, 503, "overloaded", "%u other topic filters are tracing this pipeline; end one of those traces",
                  LIMIT_TRACE_FILTERS_MAX);
    else
        call_fail(call, 503, "not_ready", "the pipeline is not running");
}
