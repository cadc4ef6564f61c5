/* Handlers for health checks, worker metrics and per-pipeline metrics. */
#include <inttypes.h>
#include <stdio.h>

#include "common/base/clock.h"
#include "common/base/version.h"
#include "common/vpl/program/program.h"
#include "worker/api/call.h"

#define LAG_MS_MAX 5000u /* /livez fails if the event loop lags by more than this. */

static void call_status(const struct call *call, struct worker_status *out)
{
    call->api->backend.status(call->api->backend.self, out);
}

/* ---- Health checks ---- */
static void put_certificate(void *w, const char *connector, uint64_t expires_ms)
{
    json_begin_object(w);
    json_field_cstr(w, "connector", connector);
    json_field_u64(w, "expires_ms", expires_ms);
    json_end_object(w);
}

static void put_aside(void *w, const char *path)
{
    json_put_cstr(w, path);
}

void worker_api_health(struct call *call)
{
    struct worker_status status;
    struct json_writer *w = call_json(call);
    call_status(call, &status);
    json_begin_object(w);
    json_field_cstr(w, "status", "healthy");
    json_field_f64(w, "uptime_seconds", (double)(clock_monotonic_ms() - call->api->opened_ms) / 1e3);
    json_field_cstr(w, "version", version_text());
    json_field_cstr(w, "worker_id", call->api->worker_id);
    json_field_cstr(w, "coordinator", status.coordinator);
    json_field_cstr(w, "transport", status.transport);
    uint64_t expires_ms = call->api->server == NULL ? 0 : http_server_certificate_expires_ms(call->api->server);
    json_field_object(w, "host");
    json_field_u64(w, "time_ms", clock_wall_ms());
    if (expires_ms != 0) json_field_u64(w, "certificate_expires_ms", expires_ms);
    json_field_array(w, "client_certificates");
    host_each_expiring_certificate(call->api->backend.host, put_certificate, w);
    json_end_array(w);
    json_field_array(w, "journals_aside");
    host_each_aside(call->api->backend.host, put_aside, w);
    json_end_array(w);
    json_end_object(w);
    json_end_object(w);
    call_respond_json(call, 200);
}
void worker_api_ready(struct call *call)
{
    struct worker_status status;
    struct json_writer *w = call_json(call);
    call_status(call, &status);
    json_begin_object(w);
    if (status.is_identified) {
        json_field_cstr(w, "status", "ready");
        json_field_bool(w, "engine_loaded", true);
        json_field_u64(w, "streams_count", status.streams_count);
        json_field_u64(w, "events_processed", status.events_processed);
        json_field_u64(w, "output_events_emitted", status.outputs_emitted);
    } else {
        json_field_cstr(w, "status", "not_ready");
        json_field_bool(w, "engine_loaded", false);
        json_field_cstr(w, "reason", "Not connected to a coordinator");
    }
    json_end_object(w);
    call_respond_json(call, status.is_identified ? 200 : 503);
}
static void checks_respond(struct call *call, const char *good, const char *bad, const struct api_check *checks,
                           size_t count)
{
    bool is_ok = api_append_checks(call_json(call)->out, "worker", good, bad, checks, count);
    call_respond_json(call, is_ok ? 200 : 503);
}
void worker_api_livez(struct call *call)
{
    char lag[24];
    (void)snprintf(lag, sizeof lag, "%" PRIu64 " ms", call->api->lag_ms);
    checks_respond(call, "ok", "failed", &(struct api_check){"event_loop", call->api->lag_ms <= LAG_MS_MAX, lag}, 1);
}
void worker_api_readyz(struct call *call)
{
    struct worker_status status;
    call_status(call, &status);
    const struct api_check checks[] = {
        {"coordinator", status.is_identified, status.coordinator},
        {"desired", status.has_desired, status.has_desired ? "received" : "not received"},
        {"stopping", !call->api->is_stopping, call->api->is_stopping ? "stopping" : "running"},
        {"data_threads", !status.is_stuck, status.is_stuck ? "stuck" : "running"},
    };
    checks_respond(call, "ready", "not_ready", checks, ARRAY_COUNT(checks));
}

/* ---- Metrics ---- */
void worker_api_metrics(struct call *call)
{
    struct worker_api *api = call->api;
    OWNED(text_builder) body = {0};
    if (api->metrics != NULL) {
        api->backend.collect_metrics(api->backend.self);
        metrics_collect_process(api->metrics);
        if (api->server != NULL) http_server_update_metrics(api->server, api->metrics);
        metrics_render(api->metrics, &body);
    }
    http_respond(call->http, 200, call->headers.items, call->headers.count, "text/plain; version=0.0.4",
                 text_builder_view(&body));
    call_count(call, 200);
    call_free(call);
}
static void put_condition(struct json_writer *w, const struct pipeline_operator *operator)
{
    OWNED(text_builder) condition = {0};
    for (uint32_t i = 0; i < operator->clauses_count; i++)
        text_append_format(&condition, "%s%.*s", i == 0 ? "" : " and ", TEXT_ARGS(operator->clauses[i].text));
    if (condition.length > 0) json_field_text(w, "condition", text_builder_view(&condition));
}
static void put_operators(struct json_writer *w, const struct host_view *pipeline)
{
    uint32_t count = pipeline->pipeline == NULL ? 0 : pipeline_operators_count(pipeline->pipeline);
    json_field_u64(w, "operators_total", count);
    json_field_array(w, "operators");
    for (uint32_t i = 0; i < count && i < LIMIT_OPERATORS_SHOWN_MAX; i++) {
        struct pipeline_operator operator= pipeline_operator(pipeline->pipeline, i);
        json_begin_object(w);
        json_field_text(w, "stream", operator.stream);
        json_field_cstr(w, "operator", operator.name);
        json_field_u64(w, "position", operator.position);
        json_field_u64(w, "line", operator.line);
        put_condition(w, &operator);
        json_field_u64(w, "events_in", operator.events_in);
        json_field_u64(w, "events_out", operator.events_out);
        json_field_u64(w, "partitions", operator.partitions);
        json_field_u64(w, "state_bytes", operator.bytes);
        json_field_u64(w, "rejected", operator.rejected);
        json_field_u64(w, "late", operator.late);
        json_field_u64(w, "mistyped", operator.mistyped);
        json_field_u64(w, "unknown", operator.unknown);
        json_field_u64(w, "counter_drops", operator.counter_drops);
        json_field_u64(w, "expired", operator.expired);
        json_field_u64(w, "impossible_rises", operator.impossible_rises);
        json_end_object(w);
    }
    json_end_array(w);
}
void worker_api_pipeline_metrics(struct call *call)
{
    struct host_view pipeline;
    struct json_writer *w = call_json(call);
    if (!call_pipeline(call, &pipeline)) return;
    json_begin_object(w);
    json_field_cstr(w, "pipeline_id", pipeline.pipeline_id);
    json_field_u64(w, "events_processed", pipeline.counts.events_in);
    json_field_u64(w, "output_events_emitted", host_outputs(&pipeline.counts));
    json_field_u64(w, "events_filtered", pipeline.counts.events_filtered);
    json_field_u64(w, "events_late", pipeline.counts.events_late);
    json_field_u64(w, "errors", host_errors(&pipeline.counts));
    json_field_u64(w, "dead_lettered", pipeline.counts.events_dead_lettered);
    if (pipeline.client_ids_count > 0) {
        json_field_array(w, "client_ids");
        for (uint32_t i = 0; i < pipeline.client_ids_count; i++) json_put_cstr(w, pipeline.client_ids[i]);
        json_end_array(w);
    }
    put_operators(w, &pipeline);
    json_end_object(w);
    call_respond_json(call, 200);
}
