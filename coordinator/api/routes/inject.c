/* POST .../inject sends one event to the worker that runs the pipeline. It waits up to 3 s if the pipeline is not
 * running. */

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "coordinator/api/handler.h"
#include "coordinator/api/worker_calls/inject.h"
#include "coordinator/api/worker_calls/inject_lookup.h"

#define RUNNER_WAIT_MS 3000u

struct routed_injection {
    const char *pipeline_id;
    const char *name;
    const char *worker_id; /* The worker that the current call was sent to. */
    struct text body;
    uint64_t until_ms;
    struct inject_lookup lookup;
};

static bool poll_runner(struct request *req, bool is_late);

static void fail_routing(struct request *req, const char *why)
{
    const struct routed_injection *injection = req->state;
    request_fail(req, 502, "routing_failed", "Pipeline '%s' did not accept the event: %s", injection->name, why);
}

static void respond_injected(struct request *req, struct text body)
{
    const struct routed_injection *injection = req->state;
    struct json_writer *w = request_json(req);
    json_begin_object(w);
    json_field_cstr(w, "routed_to", injection->name);
    json_field_cstr(w, "worker_id", injection->worker_id);
    json_field_raw(w, "worker_response", body);
    json_end_object(w);
    request_respond_json(req, 200);
}

static bool is_json(struct text body)
{
    struct json *root = NULL;
    struct json_error why;
    int rc = json_parse(&root, body, &why);
    json_free(root);
    return rc == 0;
}

static void on_response(void *arg, const struct http_response *response)
{
    struct request *req = arg;
    struct routed_injection *injection = req->state;
    /* After these errors the event was not processed, so a retry is safe. The pipeline may be starting or migrating. */
    bool is_retryable = response->error == ERR_UNREACHABLE ||
                        (response->error == 0 && (response->status == 404 || response->status == 503));
    if (is_retryable && clock_monotonic_ms() + 50 < injection->until_ms) {
        injection->lookup.is_started = false;
        request_retry(req, 20, injection->until_ms, poll_runner);
    } else if (response->error != 0) {
        fail_routing(req, inject_error(response));
    } else if (response->status == 409) {
        request_fail(req, 409, "idempotency_mismatch", API_IDEMPOTENCY_MISMATCH);
    } else if (response->status != 200 || !is_json(response->body)) {
        request_fail(req, 502, "routing_failed", "Worker '%s' did not confirm the event (status %u)",
                     injection->worker_id, response->status);
    } else {
        if (http_response_header(response, API_INJECTED_HEADER) != NULL)
            request_header(req, "idempotency-replayed", "true");
        respond_injected(req, response->body);
    }
}

/* A retry goes to the instance that has the event, even if the routes or the shards have changed since. */
static void on_looked_up(struct request *req)
{
    struct routed_injection *injection = req->state;
    if (injection->lookup.count > 0) {
        injection->pipeline_id = injection->lookup.attempts[0].pipeline_id;
        injection->name = injection->lookup.attempts[0].name;
    }
    request_wait(req, injection->until_ms, poll_runner);
}

static bool poll_runner(struct request *req, bool is_late)
{
    struct routed_injection *injection = req->state;
    const struct instance *instance = control_instance(backend_control(req->backend), injection->pipeline_id);
    const char *obstacle = inject_obstacle(instance);
    if (inject_should_wait(instance) && !is_late) return false;
    if (!injection->lookup.is_started) {
        inject_lookup_start(req, &injection->lookup, on_looked_up);
        return true;
    }
    if (obstacle != NULL) {
        fail_routing(req, obstacle);
        return true;
    }
    const struct worker *worker = inject_runner(instance);
    injection->worker_id = request_copy(req, worker->id);
    inject_send(req, worker, injection->pipeline_id, "events", injection->body, (uint32_t)request_left_ms(req) + 1,
                on_response, req);
    return true;
}

/* Reads the event from the body. On error, responds with 400 and returns false. */
static bool read_event(struct request *req, struct text *type, const struct json **fields)
{
    if (!api_body_fields(req, "event_type fields") || !api_body_text(req, "event_type", type)) return false;
    if (type->length == 0) {
        request_fail(req, 400, "invalid_request", "event_type must not be empty");
        return false;
    }
    *fields = json_get(req->body, "fields");
    if (json_is(*fields, JSON_NULL)) *fields = NULL;
    if (*fields != NULL && !json_is(*fields, JSON_OBJECT)) {
        request_fail(req, 400, "invalid_request", "fields must be an object");
        return false;
    }
    return true;
}

void api_group_inject(struct request *req)
{
    struct text type;
    const struct json *fields;
    if (!read_event(req, &type, &fields)) return;
    const struct group *group = api_unpaused_group(req);
    if (group == NULL) return;
    uint32_t pipeline = inject_pipeline(group, type);
    uint32_t replica = inject_replica(&group->spec->pipelines.items[pipeline], fields, inject_round_robin(req, 0));
    const struct instance *instance = inject_instance(group, pipeline, replica);
    if (instance == NULL) {
        request_fail(req, 502, "routing_failed", "The pipeline has no instance");
        return;
    }
    struct routed_injection *injection = request_state(req, sizeof *injection);
    injection->pipeline_id = request_copy(req, instance->pipeline_id);
    injection->name = request_copy(req, instance->name);
    injection->until_ms = clock_monotonic_ms() + RUNNER_WAIT_MS;
    OWNED(text_builder) body = {0};
    struct json_writer w = json_writer_of(&body);
    json_begin_object(&w);
    json_field_text(&w, "event_type", type);
    json_put_key(&w, "fields");
    if (fields == NULL)
        json_put_raw(&w, TEXT("{}"));
    else
        json_put_value(&w, fields);
    json_end_object(&w);
    injection->body = arena_text(&req->arena, text_builder_view(&body));
    request_wait(req, injection->until_ms, poll_runner);
}
