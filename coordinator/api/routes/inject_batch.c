/* POST .../inject-batch groups events by target instance and sends one request to each instance. */

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/json/known_fields.h"
#include "common/wire/evt.h"
#include "coordinator/api/handler.h"
#include "coordinator/api/worker_calls/inject.h"
#include "coordinator/api/worker_calls/inject_lookup.h"
#include "coordinator/control/state/instance_index.h"

#define RUNNER_WAIT_MS 3000u

struct part { /* The events that go to one replica. */
    struct request *req;
    const char *pipeline_id; /* NULL if the replica has no instance. */
    const char *name;
    struct text_builder events; /* The request body. It lacks its closing "]}" while events are added. */
    uint64_t count;
};

struct batch {
    struct part *parts; /* One part for each replica of each pipeline, in spec order. */
    uint32_t count;
    uint32_t *first_parts; /* For each pipeline, the index in `parts` of its replica 0. */
    uint64_t events_count;
    uint64_t until_ms;
    struct inject_lookup lookup;
    uint32_t pending; /* Number of worker calls in flight. */
    bool has_response; /* At least one worker processed its part, even if individual events failed. */
    bool has_new_events; /* At least one worker did not replay the result of an earlier attempt. */
    const char *mismatch; /* Why a worker refused the idempotency key, or NULL. */
    uint64_t sent;
    uint64_t failed;
    uint64_t started_ns;
    struct text_builder outputs; /* The output events of all responses, as comma-separated JSON. */
    struct text_builder errors;
    const char *first_error; /* The first error message, or NULL. */
};

static void batch_free(void *state)
{
    struct batch *batch = state;
    for (uint32_t i = 0; i < batch->count; i++) text_builder_free(&batch->parts[i].events);
    text_builder_free(&batch->outputs);
    text_builder_free(&batch->errors);
}

/* ---- Sending events and collecting responses ---- */
/* An instance that the lookup skipped may have the result that a later retry can return. */
static void fail_mismatch(struct request *req, const struct batch *batch, const char *why)
{
    if (batch->lookup.is_incomplete)
        request_fail(req, 502, "routing_failed",
                     "An instance that may have an earlier attempt is unavailable. Try again");
    else
        request_fail(req, 409, "idempotency_mismatch", "%s", why);
}

static void respond_batch(struct request *req, const struct batch *batch)
{
    struct json_writer *w = request_json(req);
    if (batch->mismatch != NULL && !batch->has_new_events) {
        fail_mismatch(req, batch, batch->mismatch);
        return;
    }
    if (batch->failed > 0 && !batch->has_response) {
        request_fail(req, 502, "routing_failed", "No running instance accepted the events (%s)", batch->first_error);
        return;
    }
    if (batch->has_response && !batch->has_new_events) request_header(req, "idempotency-replayed", "true");
    json_begin_object(w);
    json_field_u64(w, "events_sent", batch->sent);
    json_field_u64(w, "events_failed", batch->failed);
    text_append_format(w->out, ",\"output_events\":[%s],\"errors\":[%s]", text_builder_cstr(&batch->outputs),
                       text_builder_cstr(&batch->errors));
    json_field_u64(w, "processing_time_us", (clock_monotonic_ns() - batch->started_ns) / 1000);
    json_end_object(w);
    request_respond_json(req, 200);
}

/* Records that `count` events of this part were not accepted. */
static void part_fail(struct batch *batch, const struct part *part, uint64_t count, const char *why)
{
    OWNED(text_builder) text = {0};
    struct json_writer w = json_writer_of(&batch->errors);
    batch->failed += count;
    text_append_format(&text, "%s: %s", part->name, why);
    if (batch->errors.length > 0) text_append_char(&batch->errors, ',');
    json_put_text(&w, text_builder_view(&text));
    if (batch->first_error == NULL) batch->first_error = request_copy(part->req, text_builder_cstr(&text));
}

static void collect_response(struct batch *batch, const struct part *part, struct text body)
{
    struct json *root = NULL;
    struct json_error why;
    if (json_parse_bounded(&root, body, LIMIT_JSON_NODES_BATCH_MAX, &why) != 0) {
        part_fail(batch, part, part->count, "the worker's response is not valid JSON");
        return;
    }
    uint64_t accepted = json_u64_or(root, "accepted", part->count);
    if (accepted > part->count) accepted = part->count;
    batch->has_response = true;
    batch->sent += accepted;
    if (accepted < part->count)
        part_fail(batch, part, part->count - accepted, "some events failed, or no stream consumes their event type");
    for (const struct json *item = json_first(json_get(root, "output_events")); item != NULL; item = json_next(item)) {
        struct json_writer w = json_writer_of(&batch->outputs);
        if (batch->outputs.length > 0) text_append_char(&batch->outputs, ',');
        json_put_value(&w, item);
    }
    json_free(root);
}

static void collect_error(struct batch *batch, const struct part *part, const struct http_response *response)
{
    struct json *root = NULL;
    const char *why = json_parse(&root, response->body, NULL) == 0 ? json_text_or(root, "error", NULL) : NULL;
    part_fail(batch, part, part->count, why != NULL ? why : "the worker did not confirm the events");
    if (response->status == 409) batch->mismatch = request_copy(part->req, why);
    json_free(root);
}

static void on_response(void *arg, const struct http_response *response)
{
    struct part *part = arg;
    struct request *req = part->req;
    struct batch *batch = req->state;
    batch->has_new_events |=
        response->error == 0 && response->status == 200 && http_response_header(response, API_INJECTED_HEADER) == NULL;
    if (response->error != 0)
        part_fail(batch, part, part->count, inject_error(response));
    else if (response->status != 200)
        collect_error(batch, part, response);
    else
        collect_response(batch, part, response->body);
    if (--batch->pending == 0) respond_batch(req, batch);
}

static bool are_targets_ready(const struct request *req)
{
    const struct batch *batch = req->state;
    const struct control *control = backend_control(req->backend);
    for (uint32_t i = 0; i < batch->count; i++)
        if (batch->parts[i].count > 0 && inject_should_wait(control_instance(control, batch->parts[i].pipeline_id)))
            return false;
    return true;
}

/* Waits until all target instances are running or paused, or until the timeout. Then sends the events of the running
 * instances. */
static bool poll_runners(struct request *req, bool is_late)
{
    struct batch *batch = req->state;
    const struct control *control = backend_control(req->backend);
    if (!is_late && !are_targets_ready(req)) return false;
    batch->pending = 1; /* An extra count that prevents a response before the loop ends. */
    for (uint32_t i = 0; i < batch->count; i++) {
        struct part *part = &batch->parts[i];
        if (part->count == 0) continue;
        const struct instance *instance = control_instance(control, part->pipeline_id);
        const char *obstacle = inject_obstacle(instance);
        if (obstacle != NULL) {
            part_fail(batch, part, part->count, obstacle);
            continue;
        }
        batch->pending++;
        inject_send(req, inject_runner(instance), part->pipeline_id, "events-batch", text_builder_view(&part->events),
                    (uint32_t)request_left_ms(req) + 1, on_response, part);
    }
    if (--batch->pending == 0) respond_batch(req, batch);
    return true;
}

/* ---- Earlier attempts ---- */
static bool has_same_part(const struct batch *batch, const struct inject_attempt *attempt)
{
    for (const struct part *part = batch->parts; part < batch->parts + batch->count; part++)
        if (text_is(text_of(part->pipeline_id), attempt->pipeline_id))
            return inject_part_hash(part->pipeline_id, text_builder_view(&part->events)) == attempt->part;
    return false;
}

/* Replaces the parts with empty batches, which fetch the results of the earlier attempts. */
static void use_earlier_parts(struct request *req, struct batch *batch)
{
    for (uint32_t i = 0; i < batch->count; i++) text_builder_free(&batch->parts[i].events);
    batch->count = batch->lookup.count;
    batch->parts = arena_alloc(&req->arena, batch->count * sizeof *batch->parts);
    for (uint32_t i = 0; i < batch->count; i++) {
        const struct inject_attempt *attempt = &batch->lookup.attempts[i];
        batch->parts[i] = (struct part){
            .req = req, .pipeline_id = attempt->pipeline_id, .name = attempt->name, .count = attempt->events_count};
        text_append_cstr(&batch->parts[i].events, INJECT_NO_EVENTS);
    }
}

/* Each instance continues its own part. That is impossible if the batch is now divided differently. */
static void on_looked_up(struct request *req)
{
    struct batch *batch = req->state;
    uint64_t processed = 0;
    bool is_rerouted = false;
    for (uint32_t i = 0; i < batch->lookup.count; i++) {
        processed += batch->lookup.attempts[i].events_count;
        is_rerouted |= !has_same_part(batch, &batch->lookup.attempts[i]);
    }
    if (is_rerouted && processed != batch->events_count) {
        fail_mismatch(req, batch, API_IDEMPOTENCY_REROUTED);
        return;
    }
    if (is_rerouted) use_earlier_parts(req, batch);
    request_wait(req, batch->until_ms, poll_runners);
}

/* The lookup follows the wait, so that it includes the instances that were starting. */
static bool poll_lookup(struct request *req, bool is_late)
{
    struct batch *batch = req->state;
    if (!is_late && !are_targets_ready(req)) return false;
    inject_lookup_start(req, &batch->lookup, on_looked_up);
    return true;
}

static void send_batch(struct request *req)
{
    struct batch *batch = req->state;
    for (uint32_t i = 0; i < batch->count; i++)
        if (batch->parts[i].count > 0) text_append_cstr(&batch->parts[i].events, "]}");
    batch->until_ms = clock_monotonic_ms() + RUNNER_WAIT_MS;
    request_wait(req, batch->until_ms, poll_lookup);
}

/* ---- Parsing the request ---- */
static void add_event(struct request *req, const struct group *group, struct text type, const struct json *fields,
                      struct text fields_text)
{
    struct batch *batch = req->state;
    uint32_t pipeline = inject_pipeline(group, type);
    uint32_t replica =
        inject_replica(&group->spec->pipelines.items[pipeline], fields, inject_round_robin(req, batch->events_count++));
    struct part *part = &batch->parts[batch->first_parts[pipeline] + replica];
    text_append_cstr(&part->events, part->count == 0 ? "{\"events\":[" : ",");
    struct json_writer w = json_writer_of(&part->events);
    json_begin_object(&w);
    json_field_text(&w, "event_type", type);
    json_put_key(&w, "fields");
    if (fields_text.length > 0)
        json_put_raw(&w, fields_text);
    else if (fields != NULL)
        json_put_value(&w, fields);
    else
        json_put_raw(&w, TEXT("{}"));
    json_end_object(&w);
    part->count++;
}

static void fail_event(struct request *req, uint64_t position, const char *why)
{
    request_fail(req, 422, "invalid_events", "Event %llu: %s", (unsigned long long)position, why);
}

static bool add_list(struct request *req, const struct group *group, const struct json *list)
{
    uint64_t position = 0;
    for (const struct json *item = json_first(list); item != NULL; item = json_next(item)) {
        struct text type;
        const struct json *fields = json_get(item, "fields");
        OWNED(text_builder) why = {0};
        position++;
        bool is_known = known_fields_check(item, "event_type fields", "", &why) == 0;
        if (!is_known) fail_event(req, position, text_builder_cstr(&why));
        if (!is_known) return false;
        if (json_as_text(json_get(item, "event_type"), &type) != 0 || type.length == 0) {
            fail_event(req, position, "event_type must be a string");
            return false;
        }
        if (fields != NULL && !json_is(fields, JSON_OBJECT) && !json_is(fields, JSON_NULL)) {
            fail_event(req, position, "fields must be an object");
            return false;
        }
        add_event(req, group, type, json_is(fields, JSON_OBJECT) ? fields : NULL, TEXT(""));
    }
    return true;
}

/* Adds the event from one line of events_text. A JSON line carries its type in the field "event_type" or "type". On
 * error, responds with 422 and returns false. */
static bool add_line(struct request *req, const struct group *group, const struct evt_event *event)
{
    struct json *fields = NULL;
    struct json_error why = {0};
    struct text type = event->type;
    OWNED(text_builder) rest = {0};
    bool is_valid = json_parse(&fields, event->fields, &why) == 0 && json_is(fields, JSON_OBJECT);
    if (is_valid && type.length == 0) {
        is_valid = json_as_text(json_get(fields, "event_type"), &type) == 0 ||
                   json_as_text(json_get(fields, "type"), &type) == 0;
        struct json_writer w = json_writer_of(&rest);
        json_begin_object(&w);
        for (const struct json *field = json_first(fields); field != NULL; field = json_next(field))
            if (strcmp(json_key(field), "event_type") != 0) json_field_value(&w, json_key(field), field);
        json_end_object(&w);
    }
    if (is_valid)
        add_event(req, group, type, fields, rest.length > 0 ? text_builder_view(&rest) : event->fields);
    else
        request_fail(req, 422, "invalid_events", "Line %u: %s", event->line,
                     why.message == NULL ? "the event has no type" : why.message);
    json_free(fields);
    return is_valid;
}

static bool add_lines(struct request *req, const struct group *group, struct text source)
{
    struct evt_reader reader = evt_reader_of(source);
    struct evt_event event;
    struct evt_error why = {0};
    for (;;) {
        OWNED(arena) arena = {0};
        int rc = evt_next(&reader, &arena, &event, &why);
        bool is_valid = rc == 0 && add_line(req, group, &event);
        if (rc == ERR_NOT_FOUND) return true;
        if (rc != 0) request_fail(req, 422, "invalid_events", "Line %u: %s", why.line, why.message);
        if (!is_valid) return false;
    }
}

static void begin_batch(struct request *req, const struct group *group)
{
    struct batch *batch = request_state(req, sizeof *batch);
    const struct spec_pipeline *pipelines = group->spec->pipelines.items;
    req->free_state = batch_free;
    batch->parts = arena_zalloc(&req->arena, (spec_instances(group->spec) + 1) * sizeof *batch->parts);
    batch->first_parts = arena_zalloc(&req->arena, (group->spec->pipelines.count + 1) * sizeof *batch->first_parts);
    batch->started_ns = clock_monotonic_ns();
    for (uint32_t i = 0; i < group->spec->pipelines.count; i++) {
        batch->first_parts[i] = batch->count;
        for (uint32_t replica = 0; replica < spec_pipeline_instances(&pipelines[i]); replica++) {
            OWNED(text_builder) name = {0};
            spec_instance_name(&name, &pipelines[i], replica);
            batch->parts[batch->count++] =
                (struct part){.req = req, .name = request_copy(req, text_builder_cstr(&name))};
        }
    }
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct instance *instance = group->instances.items[i];
        /* Skip instances that are being removed. */
        if (instance->pipeline >= group->spec->pipelines.count) continue;
        uint32_t position = instance_position(instance, &pipelines[instance->pipeline]);
        if (position == POSITION_NONE) continue;
        struct part *part = &batch->parts[batch->first_parts[instance->pipeline] + position];
        part->pipeline_id = request_copy(req, instance->pipeline_id);
        if (instance_spec(instance)->shards.count > 0) part->name = request_copy(req, instance->name);
    }
}

static const struct json *optional_field(const struct request *req, const char *key)
{
    const struct json *value = json_get(req->body, key);
    return json_is(value, JSON_NULL) ? NULL : value;
}

void api_group_inject_batch(struct request *req)
{
    struct text source = {0};
    const struct json *events = optional_field(req, "events"), *lines = optional_field(req, "events_text");
    bool has_events = json_is(events, JSON_ARRAY), has_text = json_as_text(lines, &source) == 0;
    if (!api_body_fields(req, "events events_text")) return;
    if ((events == NULL) == (lines == NULL) || has_events == has_text) {
        request_fail(req, 400, "invalid_request",
                     "Exactly one of events (an array) and events_text (a string) is required");
        return;
    }
    const struct group *group = api_unpaused_group(req);
    if (group == NULL) return;
    begin_batch(req, group);
    bool is_read = has_events ? add_list(req, group, events) : add_lines(req, group, source);
    if (is_read) send_batch(req);
}
