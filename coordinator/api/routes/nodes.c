/* Reports the clock, the certificates and the disk of every node, so that a client needs to reach only one coordinator.
 * The data is the field "host" of each node's /health. It is fetched on demand, because the round trip bounds the error
 * of the clock offset. */
#include <inttypes.h>

#include "common/base/clock.h"
#include "common/net/stream.h"
#include "coordinator/api/handler.h"

#define CALLS_MAX 32u /* Concurrent calls for one request. */
#define CALL_TIMEOUT_MS 3000u
#define RESPONSE_BYTES_MAX 262144u

struct target {
    struct request *req;
    const char *role, *id, *address; /* In the request's arena. */
    uint64_t sent_ms; /* Wall-clock time. */
};

struct survey {
    struct target *targets;
    uint32_t count, started, finished;
};

static void begin_node(struct json_writer *w, const struct target *target)
{
    json_begin_object(w);
    json_field_cstr(w, "role", target->role);
    json_field_cstr(w, "id", target->id);
    json_field_cstr(w, "address", target->address);
}

/* The node read its clock between sent_ms and now. All three times are truncated to milliseconds. */
static void put_report(struct json_writer *w, const struct target *target, const struct json *host)
{
    uint64_t now_ms = clock_wall_ms(), half_ms = now_ms > target->sent_ms ? (now_ms - target->sent_ms) / 2 : 0;
    json_field_f64(w, "clock_offset_ms", json_f64_or(host, "time_ms", 0) - (double)(target->sent_ms + half_ms));
    json_field_u64(w, "clock_error_ms", half_ms + 2);
    static const char *const numbers[] = {"certificate_expires_ms", "disk_free_bytes"};
    for (size_t i = 0; i < ARRAY_COUNT(numbers); i++)
        if (json_is(json_get(host, numbers[i]), JSON_NUMBER))
            json_field_u64(w, numbers[i], json_u64_or(host, numbers[i], 0));
    if (json_bool_or(host, "log_damaged", false)) json_field_bool(w, "log_damaged", true);
    static const char *const lists[] = {"client_certificates", "journals_aside"};
    for (size_t i = 0; i < ARRAY_COUNT(lists); i++) {
        if (json_count(json_get(host, lists[i])) == 0) continue;
        json_put_key(w, lists[i]);
        json_put_value(w, json_get(host, lists[i]));
    }
}

static void put_node(const struct target *target, const struct http_response *response)
{
    struct json_writer *w = &target->req->writer;
    struct json *health = NULL;
    if (response->error != 0 || response->status != 200 || json_parse(&health, response->body, NULL) != 0)
        health = NULL;
    begin_node(w, target);
    if (json_is(json_get(json_get(health, "host"), "time_ms"), JSON_NUMBER))
        put_report(w, target, json_get(health, "host"));
    else
        json_field_cstr(w, "error",
                        response->error_detail != NULL ? response->error_detail
                        : response->error != 0         ? err_text(response->error)
                                                       : "unexpected response, possibly from another version");
    if (response->cause == ERR_LOOKUP_TIMEOUT) json_field_cstr(w, "error_code", "lookup_timeout");
    json_end_object(w);
    json_free(health);
}

static void put_self(const struct target *target)
{
    OWNED(text_builder) body = {0};
    struct json_writer w = json_writer_of(&body);
    json_begin_object(&w);
    view_host(&w, target->req->api);
    json_end_object(&w);
    put_node(target, &(struct http_response){.status = 200, .body = text_builder_view(&body)});
}

static void advance(struct request *req, bool is_stopping);

static void on_health(void *arg, const struct http_response *response)
{
    struct target *target = arg;
    struct survey *survey = target->req->state;
    put_node(target, response);
    survey->finished++;
    advance(target->req, response->error == ERR_CANCELED);
}

/* Starts further calls, and responds after the last one. */
static void advance(struct request *req, bool is_stopping)
{
    struct survey *survey = req->state;
    while (survey->started < survey->count && survey->started - survey->finished < CALLS_MAX) {
        OWNED(text_builder) url = {0};
        struct target *target = &survey->targets[survey->started++];
        uint64_t left_ms = request_left_ms(req);
        if (is_stopping || left_ms == 0) {
            put_node(target, &(struct http_response){.error = ERR_CANCELED});
            survey->finished++;
            continue;
        }
        text_append_format(&url, "%s%shealth", target->address,
                           text_ends_with(text_of(target->address), "/") ? "" : "/");
        target->sent_ms = clock_wall_ms();
        struct http_call call = {.method = HTTP_GET,
                                 .url = text_builder_cstr(&url),
                                 .timeout_ms = left_ms < CALL_TIMEOUT_MS ? (uint32_t)left_ms : CALL_TIMEOUT_MS,
                                 .response_bytes_max = RESPONSE_BYTES_MAX,
                                 .on_done = on_health,
                                 .arg = target};
        (void)http_client_start(req->backend->loop, &call);
    }
    if (survey->finished < survey->count) return;
    json_end_array(&req->writer);
    json_end_object(&req->writer);
    request_respond_json(req, 200);
}

static struct target target_of(struct request *req, const char *role, const char *id, const char *address)
{
    return (struct target){req, role, request_copy(req, id), request_copy(req, address), clock_wall_ms()};
}

void api_nodes(struct request *req)
{
    const struct control *control = backend_control(req->backend);
    struct survey *survey = request_state(req, sizeof *survey);
    struct json_writer *w = request_json(req);
    survey->targets =
        arena_zalloc(&req->arena, (control->members_count + control->workers.count + 1) * sizeof *survey->targets);
    json_begin_object(w);
    if (net_stream_has_slow_lookups()) json_field_bool(w, "slow_lookups", true);
    json_field_array(w, "nodes");
    for (const struct cluster_member *m = control->members; m < control->members + control->members_count; m++) {
        char id[12];
        (void)snprintf(id, sizeof id, "%" PRIu32, m->node_id);
        struct target target = target_of(req, "coordinator", id, m->address);
        if (m->node_id == req->backend->node_id)
            put_self(&target);
        else if (m->address != NULL)
            survey->targets[survey->count++] = target;
    }
    MAP_EACH (entry, &control->workers) {
        const struct worker *worker = entry->value;
        if (!worker_is_lost(worker) && text_of(worker->address).length > 0)
            survey->targets[survey->count++] = target_of(req, "worker", worker->id, worker->address);
    }
    advance(req, false);
}
