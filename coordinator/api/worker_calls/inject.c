/* Routes injected events and calls the HTTP API of workers. */
#include "coordinator/api/worker_calls/inject.h"

#include <inttypes.h>
#include <stdio.h>

#include "common/base/mem.h"
#include "common/model/partition.h"
#include "common/net/ticket.h"
#include "coordinator/api/api.h"
#include "coordinator/control/state/instance_index.h"

#define GET_TIMEOUT_MS_MAX 3000u /* Maximum time that a GET waits for an unresponsive worker. */

uint32_t inject_pipeline(const struct group *group, struct text event_type)
{
    for (uint32_t r = 0; r < group->spec->routes.count; r++) {
        const struct spec_route *route = &group->spec->routes.items[r];
        for (uint32_t i = 0; i < route->event_types.count; i++) {
            if (!spec_event_type_matches(route->event_types.items[i], event_type)) continue;
            const struct spec_pipeline *pipeline = spec_pipeline_find(group->spec, text_of(route->to_pipeline));
            if (pipeline != NULL) return (uint32_t)(pipeline - group->spec->pipelines.items);
        }
    }
    return 0;
}

static const struct json *find_nested(const struct json *value, struct text path)
{
    OWNED(arena) arena = {0};
    struct text name;
    while (text_cut(path, '.', &name, &path)) value = json_get(value, arena_text(&arena, name).data);
    return json_get(value, name.data);
}

/* Reads the digits as the worker will, because a double cannot hold an unsigned 64-bit id. */
static uint32_t replica_of_number(const struct json *value, double nearest, uint32_t replicas)
{
    OWNED(text_builder) digits = {0};
    struct json_writer w = json_writer_of(&digits);
    uint64_t large;
    json_put_value(&w, value);
    bool is_large = text_parse_u64(text_builder_view(&digits), UINT64_MAX, &large) == 0 && large > INT64_MAX;
    return is_large ? partition_of_large(large, replicas) : partition_of_number(nearest, replicas);
}

uint32_t inject_replica(const struct spec_pipeline *pipeline, const struct json *fields, uint64_t round_robin)
{
    if (pipeline->replicas <= 1) return 0;
    /* An injected event has no topic, and replica 0 owns the null key. */
    if (partition_parse_topic(text_of(pipeline->partition_key), &(int32_t){0})) return 0;
    const struct json *value =
        pipeline->partition_key == NULL ? NULL : find_nested(fields, text_of(pipeline->partition_key));
    struct text text;
    double number;
    bool is_true;
    if (json_as_text(value, &text) == 0) return partition_of_text(text, pipeline->replicas);
    if (json_as_f64(value, &number) == 0) return replica_of_number(value, number, pipeline->replicas);
    if (json_as_bool(value, &is_true) == 0) return partition_of_bool(is_true, pipeline->replicas);
    return (uint32_t)(round_robin % pipeline->replicas);
}

static uint64_t caller_of(const struct request *req)
{
    return text_hash(BYTES_HASH_SEED, text_of(req->actor));
}

uint64_t inject_round_robin(struct request *req, uint64_t index)
{
    if (req->key.text[0] == '\0') return req->api->round_robin++;
    return (text_hash(caller_of(req), text_of(req->key.text)) >> 32) + index;
}

const struct instance *inject_instance(const struct group *group, uint32_t pipeline, uint32_t replica)
{
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct instance *instance = group->instances.items[i];
        if (instance->pipeline == pipeline &&
            instance_position(instance, &group->spec->pipelines.items[pipeline]) == replica)
            return instance;
    }
    return NULL;
}

const struct worker *inject_runner(const struct instance *instance)
{
    const struct worker *worker = instance == NULL ? NULL : instance->current.worker;
    if (worker == NULL || worker->address == NULL || worker_is_lost(worker)) return NULL;
    return instance_accepts_requests(instance) ? worker : NULL;
}

const char *inject_obstacle(const struct instance *instance)
{
    if (instance != NULL && instance_is_quarantined(instance)) return "it is quarantined; update it, or release it";
    if (instance != NULL && instance_is_pause_requested(instance)) return "it is paused; resume it first";
    return inject_runner(instance) == NULL ? "no running instance" : NULL;
}

bool inject_should_wait(const struct instance *instance)
{
    return inject_obstacle(instance) != NULL && (instance == NULL || !instance_is_pause_requested(instance));
}

struct call_context {
    char *worker_id;
    http_done_fn done;
    void *arg;
};

/* Passes the response on only if its x-perun-node header names the expected worker. A worker can register any address,
 * so without this check a coordinator could be used to read from other servers (SSRF). */
static void on_response(void *arg, const struct http_response *response)
{
    static const struct http_response wrong_server = {
        .error = ERR_PROTOCOL, .error_detail = "a different server responded at the worker's address"};
    struct call_context *call_context = arg;
    const char *node = http_response_header(response, "x-perun-node");
    bool is_worker = node != NULL && strcmp(node, call_context->worker_id) == 0;
    call_context->done(call_context->arg, response->error != 0 || is_worker ? response : &wrong_server);
    free(call_context->worker_id);
    free(call_context);
}

const char *inject_error(const struct http_response *response)
{
    return response->error_detail != NULL ? response->error_detail : err_text(response->error);
}

/* `injection` is the value of API_INJECTION_HEADER, or NULL if the call has no idempotency key. */
static struct http_client_request *start_call(struct request *req, const struct worker *worker, const char *pipeline_id,
                                              const char *verb, struct text body, const char *injection,
                                              uint32_t timeout_ms, http_done_fn done, void *arg)
{
    OWNED(text_builder) url = {0};
    struct text address = text_of(worker->address);
    while (address.length > 0 && address.data[address.length - 1] == '/') address.length--;
    text_append_format(&url, "%.*s/api/v1/", TEXT_ARGS(address));
    if (pipeline_id != NULL) text_append_format(&url, "pipelines/%s/", pipeline_id);
    text_append_cstr(&url, verb);
    /* Not allocated in the request's arena, because a trace can keep polling for hours. */
    struct call_context *call_context = mem_zalloc(sizeof *call_context);
    *call_context = (struct call_context){.worker_id = mem_strdup(worker->id), .done = done, .arg = arg};
    struct tls_keys keys = {0};
    if (text_of(worker->api_key).length > 0) api_add_worker_key(&keys, worker->api_key, worker->id);
    struct http_header headers[5] = {{"x-request-id", req->request_id}};
    size_t count = 1;
    if (worker->api_key != NULL) headers[count++] = (struct http_header){"x-api-key", worker->api_key};
    if (worker->token != NULL) headers[count++] = (struct http_header){TOKEN_HEADER, worker->token};
    if (injection != NULL) {
        headers[count++] = (struct http_header){"idempotency-key", req->key.text};
        headers[count++] = (struct http_header){API_INJECTION_HEADER, injection};
    }
    struct http_call call = {.method = body.length == 0 ? HTTP_GET : HTTP_POST,
                             .url = text_builder_cstr(&url),
                             .headers = headers,
                             .headers_count = count,
                             .content_type = body.length == 0 ? NULL : API_JSON,
                             .body = body,
                             .peer_keys = keys.count > 0 ? &keys : NULL,
                             .timeout_ms = timeout_ms,
                             .on_done = on_response,
                             .arg = call_context};
    return http_client_start(req->backend->loop, &call);
}

struct http_client_request *inject_call_within(struct request *req, const struct worker *worker,
                                               const char *pipeline_id, const char *verb, struct text body,
                                               uint32_t timeout_ms, http_done_fn done, void *arg)
{
    return start_call(req, worker, pipeline_id, verb, body, NULL, timeout_ms, done, arg);
}

uint64_t inject_part_hash(const char *pipeline_id, struct text body)
{
    return text_hash(text_hash(BYTES_HASH_SEED, text_of(pipeline_id)), body);
}

void inject_send(struct request *req, const struct worker *worker, const char *pipeline_id, const char *verb,
                 struct text body, uint32_t timeout_ms, http_done_fn done, void *arg)
{
    char injection[API_NUMBERS_BYTES];
    bool has_key = req->key.text[0] != '\0';
    if (has_key)
        (void)snprintf(injection, sizeof injection, "%" PRIu64 " %" PRIu64 " %" PRIu64, caller_of(req), req->key.hash,
                       inject_part_hash(pipeline_id, body));
    (void)start_call(req, worker, pipeline_id, verb, body, has_key ? injection : NULL, timeout_ms, done, arg);
}

struct http_client_request *inject_call(struct request *req, const struct worker *worker, const char *pipeline_id,
                                        const char *verb, struct text body, http_done_fn done, void *arg)
{
    uint64_t left_ms = request_left_ms(req) + 1;
    if (body.length == 0 && left_ms > GET_TIMEOUT_MS_MAX) left_ms = GET_TIMEOUT_MS_MAX;
    return inject_call_within(req, worker, pipeline_id, verb, body, (uint32_t)left_ms, done, arg);
}

struct http_client_request *inject_get(struct request *req, const struct instance *instance, const char *verb,
                                       uint32_t timeout_ms, http_done_fn done)
{
    return inject_call_within(req, inject_runner(instance), instance->pipeline_id, verb, TEXT(""), timeout_ms, done,
                              req);
}
