/* Health checks and metrics of this process. These handlers use local data and never wait for another node. */
#include <stdio.h>

#include "common/base/clock.h"
#include "common/base/version.h"
#include "coordinator/api/handler.h"
#include "coordinator/api/views/cluster_metrics.h"
#include "coordinator/control/state/dependencies.h"
#include "coordinator/sessions/ws_hub.h"

#define LOOP_LAG_MS_MAX 2000u

/* Returns the "status" of /health. Worker counts are ignored while there is no leader, because lost workers go
 * undetected then. */
static const char *health_status(const struct control_counts *counts, const struct replog_status *status)
{
    if (!status->is_caught_up || status->is_stalled) return "not_ready";
    if (status->leader_id == 0) return "no_leader";
    if (counts->workers_total == 0) return "no_workers";
    uint32_t ready = counts->workers[WORKER_READY], unhealthy = counts->workers[WORKER_UNHEALTHY];
    if (ready > 0) return unhealthy == 0 ? "healthy" : "degraded";
    return "critical";
}

static void put_workers(struct json_writer *w, const struct control_counts *counts)
{
    json_field_object(w, "workers");
    json_field_u64(w, "total", counts->workers_total);
    json_field_u64(w, "healthy", counts->workers[WORKER_READY]);
    json_field_u64(w, "unhealthy", counts->workers[WORKER_UNHEALTHY]);
    json_field_u64(w, "draining", counts->workers[WORKER_DRAINING]);
    json_field_u64(w, "dead", counts->workers[WORKER_DEAD]);
    json_end_object(w);
}

static void put_reconciliation(struct json_writer *w, const struct api *api)
{
    json_put_key(w, "last_health_sweep");
    if (!api->has_reconciled) {
        json_put_null(w);
        return;
    }
    json_begin_object(w);
    json_field_u64(w, "workers_checked", api->reconciled.workers_checked);
    json_field_u64(w, "workers_marked_unhealthy", api->reconciled.workers_lost);
    json_end_object(w);
}

static void put_leader(struct json_writer *w, const char *key, uint32_t leader_id)
{
    json_put_key(w, key);
    if (leader_id == 0)
        json_put_null(w);
    else
        json_put_u64(w, leader_id);
}

void api_health(struct request *req)
{
    struct json_writer *w = request_json(req);
    struct control_counts counts;
    const struct api *api = req->api;
    struct replog_status status = backend_status(api->backend);
    control_count(backend_control(api->backend), &counts);
    json_begin_object(w);
    json_field_cstr(w, "status", health_status(&counts, &status));
    json_field_cstr(w, "role", "coordinator");
    json_field_cstr(w, "version", version_text());
    json_field_u64(w, "node_id", api->backend->node_id);
    put_leader(w, "leader_id", status.leader_id);
    json_field_cstr(w, "cluster_id", backend_control(api->backend)->cluster_id);
    json_field_f64(w, "uptime_seconds", (double)((clock_monotonic_ms() - api->backend->started_ms) / 100) / 10);
    put_workers(w, &counts);
    json_field_u64(w, "ws_connections", ws_hub_connections(api->hub));
    json_field_u64(w, "pipeline_groups", counts.groups_total);
    json_field_u64(w, "active_migrations", counts.migrations_open);
    json_field_u64(w, "total_events_processed", telemetry_total_events(api->backend->telemetry));
    put_reconciliation(w, api);
    view_host(w, api);
    json_end_object(w);
    request_respond_json(req, 200);
}

void api_ready(struct request *req)
{
    struct replog_status status = backend_status(req->backend);
    if (status.is_stalled)
        request_respond(req, 503,
                        TEXT("{\"status\":\"not_ready\",\"role\":\"coordinator\",\"reason\":\"The disk does not "
                             "complete writes\"}"));
    else if (status.is_caught_up)
        request_respond(req, 200, TEXT("{\"status\":\"ready\",\"role\":\"coordinator\"}"));
    else
        request_respond(
            req, 503,
            TEXT("{\"status\":\"not_ready\",\"role\":\"coordinator\",\"reason\":\"Still catching up after startup\"}"));
}

/* ---- /livez and /readyz ---- */
static void respond_checks(struct request *req, const char *ok_status, const char *failed_status,
                           const struct api_check *checks, size_t count)
{
    bool is_ok = api_append_checks(request_json(req)->out, "coordinator", ok_status, failed_status, checks, count);
    request_respond_json(req, is_ok ? 200 : 503);
}

void api_livez(struct request *req)
{
    uint64_t now = clock_monotonic_ms(), lag_ms = req->api->loop_lag_ms;
    if (now > req->api->tick_due_ms + lag_ms) lag_ms = now - req->api->tick_due_ms; /* The next tick is overdue. */
    char lag[24];
    (void)snprintf(lag, sizeof lag, "%llu ms", (unsigned long long)lag_ms);
    respond_checks(req, "ok", "failed", &(struct api_check){"event_loop", lag_ms < LOOP_LAG_MS_MAX, lag}, 1);
}

void api_readyz(struct request *req)
{
    const struct api *api = req->api;
    struct replog_status status = backend_status(req->backend);
    bool checks_standbys;
    if (!api_query_bool(req, "standbys", &checks_standbys)) return;
    const struct control *control = backend_control(req->backend);
    uint32_t pending =
        checks_standbys ? control_standbys_pending(control) + dependencies_count_new_obstacles(control) : 0;
    char leader[24], applied[32], standbys[32];
    (void)snprintf(standbys, sizeof standbys, "%u not in sync", pending);
    (void)snprintf(leader, sizeof leader, status.leader_id == 0 ? "none known" : "node %u", status.leader_id);
    (void)snprintf(applied, sizeof applied, "index %llu", (unsigned long long)status.applied_index);
    const struct api_check checks[] = {
        {"storage", !api->is_storage_full && !status.is_stalled,
         api->is_storage_full     ? "nearly full"
         : status.is_disk_stalled ? "the disk does not complete writes"
         : status.is_damaged      ? "damaged, awaiting the next snapshot"
                                  : "ok"},
        {"leader", status.leader_id != 0, leader},
        {"applied", status.is_caught_up, applied},
        {"stopping", !api->is_stopping, api->is_stopping ? "stopping" : "no"},
        {"standbys", pending == 0, standbys},
    };
    respond_checks(req, "ready", "not_ready", checks, ARRAY_COUNT(checks) - (checks_standbys ? 0 : 1));
}

/* ---- /raft/metrics ---- */
static const char *role_state_name(const struct request *req, const struct replog_status *status)
{
    if (req->api->is_stopping) return "Shutdown";
    switch (status->role) {
    case REPLOG_LEADER: return "Leader";
    case REPLOG_CANDIDATE: return "Candidate";
    case REPLOG_SPARE: return "Learner";
    case REPLOG_FOLLOWER: return "Follower";
    }
    UNREACHABLE();
}

static void put_applied(struct json_writer *w, const struct replog_status *status)
{
    json_put_key(w, "last_applied");
    if (status->applied_index == 0) {
        json_put_null(w);
        return;
    }
    json_begin_object(w);
    json_field_object(w, "leader_id");
    json_field_u64(w, "term", status->applied_term);
    put_leader(w, "node_id", status->leader_id);
    json_end_object(w);
    json_field_u64(w, "index", status->applied_index);
    json_end_object(w);
}

void api_raft_metrics(struct request *req)
{
    OWNED(text_builder) voters = {0};
    struct json_writer *w = request_json(req);
    struct replog_status status = backend_status(req->backend);
    text_append_cstr(&voters, "voters ");
    for (uint32_t i = 0; i < status.voters_count; i++)
        text_append_format(&voters, "%s%u", i == 0 ? "" : ",", status.voters[i]);
    json_begin_object(w);
    json_field_u64(w, "id", req->backend->node_id);
    json_field_cstr(w, "state", role_state_name(req, &status));
    json_field_u64(w, "current_term", status.term);
    put_leader(w, "current_leader", status.leader_id);
    put_applied(w, &status);
    json_put_key(w, "last_log_index");
    if (status.last_log_index == 0)
        json_put_null(w);
    else
        json_put_u64(w, status.last_log_index);
    json_field_text(w, "membership", text_builder_view(&voters));
    json_field_u64(w, "commit_index", status.commit_index);
    json_field_u64(w, "snapshot_index", status.snapshot_index);
    json_end_object(w);
    request_respond_json(req, 200);
}

/* ---- Prometheus ---- */
void api_metrics_text(struct request *req)
{
    OWNED(text_builder) body = {0};
    cluster_metrics_collect(req->api);
    metrics_collect_process(req->api->metrics);
    metrics_render(req->api->metrics, &body);
    request_respond_as(req, 200, "text/plain; version=0.0.4; charset=utf-8", text_builder_view(&body));
}

void api_prometheus(struct request *req)
{
    api_metrics_text(req);
}
