/* Computes the cluster's Prometheus metrics and logs history events. */
#include "coordinator/api/views/cluster_metrics.h"

#include <fts.h>
#include <stdio.h>

#include "common/base/log.h"
#include "common/base/version.h"
#include "coordinator/api/file_conditions.h"
#include "coordinator/api/views/view.h"
#include "coordinator/control/plan/liveness.h"
#include "coordinator/sessions/ws_hub.h"
#include "common/base/clock.h"
#include "coordinator/control/state/health.h"

#define RECENT_LOSS_MS 60000u
#define NAME(suffix) "perun_cluster_" suffix

static const char *const lost_causes[] = {"closed",           "pong_timeout",  "heartbeat_timeout",
                                          "coordinator_gone", "out_of_memory", "low_memory"};

/* ---- Helpers and registration ---- */
static void gauge(struct api *api, const char *name, const char *help, double value)
{
    metric_set(metrics_gauge(api->metrics, name, help, ""), value);
}

static void labelled_gauge(struct api *api, const char *name, const char *help, const char *key, const char *label,
                           double value)
{
    OWNED(text_builder) labels = {0};
    metric_labels(&labels, key, label);
    metric_set(metrics_gauge(api->metrics, name, help, text_builder_cstr(&labels)), value);
}

static struct metric *lost_counter(struct api *api, const char *cause)
{
    OWNED(text_builder) labels = {0};
    metric_labels(&labels, "cause", cause);
    struct metric *metric =
        metrics_counter(api->metrics, NAME("workers_lost_total"), "Workers lost, by cause", text_builder_cstr(&labels));
    return metric;
}

static struct metric *sessions_counter(struct api *api)
{
    return metrics_counter(api->metrics, NAME("sessions_lost_total"),
                           "Broker sessions that were lost together with their queued events", "");
}

static struct metric *states_counter(struct api *api)
{
    return metrics_counter(api->metrics, NAME("states_lost_total"),
                           "Times a pipeline started without its previous state", "");
}

static struct metric *histogram(struct api *api, const char *name, const char *help, enum metric_buckets buckets)
{
    return metrics_histogram(api->metrics, name, help, "", buckets);
}

static struct metric *failover_histogram(struct api *api)
{
    return histogram(api, NAME("failover_duration_seconds"),
                     "Time from a lost worker's last sign of life until its failover is complete", METRIC_BUCKETS_LONG);
}

static struct metric *reconcile_histogram(struct api *api)
{
    return histogram(api, NAME("health_sweep_duration_seconds"), "Duration of one planner run", METRIC_BUCKETS_SHORT);
}

static struct metric *log_histogram(struct api *api, const char *name, const char *help)
{
    return histogram(api, name, help, METRIC_BUCKETS_SHORT);
}

void cluster_metrics_open(struct api *api)
{
    OWNED(text_builder) labels = {0};
    metric_labels(&labels, "version", version_text());
    metric_labels(&labels, "commit", version_commit());
    metric_labels(&labels, "role", "coordinator");
    metric_set(metrics_gauge(api->metrics, "perun_build_info", "Version, commit and role of this process",
                             text_builder_cstr(&labels)),
               1);
    for (size_t i = 0; i < ARRAY_COUNT(lost_causes); i++) (void)lost_counter(api, lost_causes[i]);
    (void)sessions_counter(api);
    (void)states_counter(api);
    (void)failover_histogram(api);
    (void)reconcile_histogram(api);
    cluster_metrics_fsync(api, -1);
    cluster_metrics_commit(api, -1);
    cluster_metrics_apply(api, -1);
    static const char *const proposal_results[] = {"result=\"applied\"", "result=\"refused\"", "result=\"unknown\""};
    for (size_t i = 0; i < ARRAY_COUNT(proposal_results); i++)
        (void)metrics_counter(api->metrics, NAME("proposals_total"), "Commands proposed by this node",
                              proposal_results[i]);
    static const char *const forward_results[] = {"result=\"ok\"", "result=\"no_leader\"", "result=\"unreachable\"",
                                                  "result=\"timeout\""};
    for (size_t i = 0; i < ARRAY_COUNT(forward_results); i++)
        (void)metrics_counter(api->metrics, NAME("forwarded_requests_total"), "Requests forwarded to the leader",
                              forward_results[i]);
}

/* ---- Metrics computed at each scrape ---- */
#define CONDITION_SERIES_MAX 200u /* Per cause. perun_cluster_pipelines still counts every instance. */

static void export_problem(struct api *api, const char *kind, const struct worker *worker)
{
    OWNED(text_builder) labels = {0};
    metric_labels(&labels, "kind", kind);
    metric_labels(&labels, "worker", worker->id);
    metric_set(metrics_gauge(api->metrics, NAME("problem"), "1 for each worker that currently has a problem",
                             text_builder_cstr(&labels)),
               1);
}

static void collect_problems(struct api *api)
{
    metrics_remove_named(api->metrics, NAME("problem"));
    MAP_EACH (entry, &backend_control(api->backend)->workers) {
        const struct worker *worker = entry->value;
        if (worker->status == WORKER_UNHEALTHY) export_problem(api, "worker_unhealthy", worker);
        if (worker_is_flapping(worker)) export_problem(api, "worker_flapping", worker);
    }
}

/* `subject` has the labels of a pipeline, a connector or a file. */
static void export_condition(struct api *api, enum condition_type type, enum severity severity,
                             const struct text_builder *subject)
{
    OWNED(text_builder) labels = {0};
    metric_labels(&labels, "type", condition_def(type).name);
    metric_labels(&labels, "severity", severity_name(severity));
    text_append_format(&labels, ",%s", subject->data);
    metric_set(metrics_gauge(api->metrics, NAME("condition"), "1 for each health condition of a pipeline or connector",
                             text_builder_cstr(&labels)),
               1);
}

static void export_pipeline_condition(struct api *api, enum condition_type type, enum severity severity,
                                      const struct instance *instance)
{
    OWNED(text_builder) subject = {0};
    metric_labels(&subject, "group", instance->group->name);
    metric_labels(&subject, "pipeline", instance->name);
    export_condition(api, type, severity, &subject);
}

static void export_connector_conditions(struct api *api)
{
    OWNED(connector_health) health = health_of_connectors(backend_control(api->backend), clock_wall_ms());
    for (uint32_t i = 0; i < health.count && i < CONDITION_SERIES_MAX; i++) {
        OWNED(text_builder) name = {0}, subject = {0};
        text_append(&name, health.items[i].connector);
        metric_labels(&subject, "connector", text_builder_cstr(&name));
        export_condition(api, health.items[i].type, condition_def(health.items[i].type).severity, &subject);
    }
}

static void export_file_conditions(struct api *api)
{
    OWNED(file_conditions) files = file_conditions_read(api);
    for (uint32_t i = 0; i < files.count && i < CONDITION_SERIES_MAX; i++) {
        OWNED(text_builder) subject = {0};
        metric_labels(&subject, "file", files.items[i].file);
        export_condition(api, files.items[i].type, condition_def(files.items[i].type).severity, &subject);
    }
}

static void collect_health(struct api *api)
{
    const struct control *control = backend_control(api->backend);
    uint32_t series[CONDITION_TYPES] = {0}, pipelines[SEVERITIES] = {0};
    metrics_remove_named(api->metrics, NAME("condition"));
    MAP_EACH (entry, &control->instances) {
        struct instance_health health;
        if (instance_is_carrier(entry->value)) continue;
        health_of_instance(control, entry->value, clock_wall_ms(), &health);
        pipelines[health.worst]++;
        for (enum condition_type type = 0; type < CONDITION_TYPES; type++)
            if (health.conditions[type].is_present && series[type]++ < CONDITION_SERIES_MAX)
                export_pipeline_condition(api, type, health_severity(type, &health.conditions[type]), entry->value);
    }
    export_connector_conditions(api);
    export_file_conditions(api);
    for (enum severity i = 0; i < SEVERITIES; i++)
        labelled_gauge(api, NAME("pipelines"), "Instances, by health", "health", severity_health(i), pipelines[i]);
}

static void collect_objects(struct api *api)
{
    struct control_counts counts;
    control_count(backend_control(api->backend), &counts);
    for (int i = 0; i <= WORKER_DEAD; i++)
        labelled_gauge(api, NAME("workers"), "Workers, by status", "status", worker_status_name((enum worker_status)i),
                       counts.workers[i]);
    for (int i = 0; i < GROUP_TORN_DOWN; i++)
        labelled_gauge(api, NAME("pipeline_groups"), "Pipeline groups, by status", "status",
                       group_status_name((enum group_status)i), counts.groups[i]);
    for (int i = 0; i <= INSTANCE_QUARANTINED; i++)
        labelled_gauge(api, NAME("placements"), "Instances, by status", "status",
                       instance_status_name((enum instance_status)i), counts.placements[i]);
    gauge(api, NAME("workers_flapping"), "Workers that get no new pipelines until they are stable",
          counts.workers_flapping);
    gauge(api, NAME("standbys_missing"), "Running stateful pipelines without an in-sync standby",
          counts.standbys_wanted);
    gauge(api, NAME("connectors"), "Connectors", counts.connectors);
    gauge(api, NAME("ws_connections"), "Identified worker WebSocket connections on this coordinator",
          ws_hub_connections(api->hub));
    gauge(api, NAME("worker_sessions"), "WebSocket and REST worker sessions on this coordinator",
          liveness_held(api->backend->liveness(api->backend->self)));
    http_server_update_metrics(api->server, api->metrics);
}

static void collect_reports(struct api *api)
{
    struct reports_counts counts;
    ws_hub_count_reports(api->hub, &counts);
    struct {
        const char *labels;
        uint64_t value;
    } rows[] = {{"outcome=\"stale\"", counts.stale},
                {"outcome=\"early\"", counts.early},
                {"outcome=\"repeated\"", counts.repeated}};
    for (size_t i = 0; i < ARRAY_COUNT(rows); i++)
        metric_set(metrics_counter(api->metrics, NAME("reports_total"),
                                   "Worker reports that were stale, early or duplicated", rows[i].labels),
                   (double)rows[i].value);
    gauge(api, NAME("reports_pending"), "Worker reports that are not yet reflected in the replicated state",
          counts.pending);
}

static void collect_members(struct api *api, const struct replog_status *status)
{
    struct replog_peer_status peers[LIMIT_RAFT_NODES_MAX];
    size_t count = api->backend->peers(api->backend->self, peers, ARRAY_COUNT(peers));
    double healthy = 1, behind = 0, unreachable = 0;
    metrics_remove_named(api->metrics, NAME("raft_peer_lag_entries"));
    for (size_t i = 0; i < count; i++) {
        uint64_t lag =
            status->last_log_index > peers[i].match_index ? status->last_log_index - peers[i].match_index : 0;
        char id[12];
        (void)snprintf(id, sizeof id, "%u", peers[i].id);
        if (!peers[i].is_reachable)
            unreachable++;
        else if (!peers[i].is_voter || (status->role == REPLOG_LEADER && lag > 1000))
            behind++;
        else
            healthy++;
        if (status->role == REPLOG_LEADER)
            labelled_gauge(api, NAME("raft_peer_lag_entries"), "Log entries not yet replicated to the member", "peer",
                           id, (double)lag);
    }
    labelled_gauge(api, NAME("members"), "Members, by status", "status", "HEALTHY", healthy);
    labelled_gauge(api, NAME("members"), "Members, by status", "status", "CATCHING_UP", behind);
    labelled_gauge(api, NAME("members"), "Members, by status", "status", "UNREACHABLE", unreachable);
}

static double role_number(enum replog_role role)
{
    switch (role) {
    case REPLOG_FOLLOWER: return 0;
    case REPLOG_CANDIDATE: return 1;
    case REPLOG_LEADER: return 2;
    case REPLOG_SPARE: return 3;
    }
    UNREACHABLE();
}

static void collect_raft(struct api *api, const struct replog_status *status)
{
    gauge(api, NAME("raft_role"), "Raft role: 0 follower, 1 candidate, 2 leader, 3 spare", role_number(status->role));
    gauge(api, NAME("raft_term"), "Current term", (double)status->term);
    gauge(api, NAME("raft_commit_index"), "Index of the last committed log entry", (double)status->commit_index);
    gauge(api, NAME("raft_applied_index"), "Index of the last applied log entry", (double)status->applied_index);
    gauge(api, NAME("raft_last_log_index"), "Index of the last log entry", (double)status->last_log_index);
    gauge(api, NAME("raft_snapshot_index"), "Index of the newest snapshot", (double)status->snapshot_index);
    gauge(api, NAME("raft_is_damaged"), "1 if a Raft log file is damaged. The next snapshot replaces the file",
          status->is_damaged);
    gauge(api, NAME("raft_has_leader"), "1 if this node has a known leader", status->leader_id != 0);
    metric_set(
        metrics_counter(api->metrics, NAME("raft_leader_changes_total"), "Leader changes observed by this node", ""),
        (double)status->leader_changes);
}

static void collect_storage(struct api *api)
{
    double log_bytes = 0, snapshot_bytes = 0;
    /* The cast is safe because fts_open does not modify the path. */
    char *directories[] = {(char *)(uintptr_t)api->data_dir, NULL};
    FTS *tree = api->data_dir == NULL ? NULL : fts_open(directories, FTS_PHYSICAL | FTS_NOCHDIR, NULL);
    if (tree == NULL) return;
    for (FTSENT *entry = fts_read(tree); entry != NULL; entry = fts_read(tree)) {
        if (entry->fts_info != FTS_F) continue;
        bool is_snapshot = text_starts_with(text_of(entry->fts_name), "snap-");
        *(is_snapshot ? &snapshot_bytes : &log_bytes) += (double)entry->fts_statp->st_size;
    }
    (void)fts_close(tree);
    labelled_gauge(api, NAME("storage_bytes"), "Disk space used by the Raft log and snapshots, and free disk space",
                   "kind", "log", log_bytes);
    labelled_gauge(api, NAME("storage_bytes"), "Disk space used by the Raft log and snapshots, and free disk space",
                   "kind", "snapshot", snapshot_bytes);
    labelled_gauge(api, NAME("storage_bytes"), "Disk space used by the Raft log and snapshots, and free disk space",
                   "kind", "free", (double)api_storage_free_bytes(api));
}

void cluster_metrics_collect(struct api *api)
{
    struct replog_status status = backend_status(api->backend);
    collect_objects(api);
    collect_problems(api);
    collect_health(api);
    collect_reports(api);
    collect_members(api, &status);
    collect_raft(api, &status);
    collect_storage(api);
}

/* ---- Metrics updated by events ---- */
void cluster_metrics_reconciled(struct api *api, double seconds)
{
    metric_observe(reconcile_histogram(api), seconds);
}

void cluster_metrics_fsync(struct api *api, double seconds)
{
    struct metric *metric =
        log_histogram(api, NAME("raft_fsync_duration_seconds"), "Time to write and sync log entries to disk");
    if (seconds >= 0) metric_observe(metric, seconds);
}

void cluster_metrics_commit(struct api *api, double seconds)
{
    struct metric *metric = log_histogram(api, NAME("raft_commit_duration_seconds"),
                                          "Time from proposing a command to applying it on the leader");
    if (seconds >= 0) metric_observe(metric, seconds);
}

void cluster_metrics_apply(struct api *api, double seconds)
{
    struct metric *metric =
        log_histogram(api, NAME("raft_apply_duration_seconds"), "Time to apply one command to the replicated state");
    if (seconds >= 0) metric_observe(metric, seconds);
}

void cluster_metrics_deployed(struct api *api, double seconds, bool is_running)
{
    metric_observe(metrics_histogram(api->metrics, NAME("deploy_duration_seconds"),
                                     "Time from committing a pipeline group until its deployment completes",
                                     is_running ? "result=\"success\"" : "result=\"failure\"", METRIC_BUCKETS_LONG),
                   seconds);
}

static void count_migration(struct api *api, const struct history_event *event, bool is_success)
{
    const struct migration *migration = control_migration(backend_control(api->backend), event->subject_id);
    OWNED(text_builder) labels = {0};
    if (migration == NULL) return;
    metric_labels(&labels, "reason", move_reason_name(migration->reason));
    metric_labels(&labels, "result", is_success ? "success" : "failure");
    metric_add(metrics_counter(api->metrics, NAME("migrations_total"), "Finished migrations, by reason and result",
                               text_builder_cstr(&labels)),
               1);
    metric_observe(metrics_histogram(api->metrics, NAME("migration_duration_seconds"),
                                     "Time from the start of a migration until it completes or fails",
                                     text_builder_cstr(&labels), METRIC_BUCKETS_LONG),
                   (double)(event->at_ms - migration->created_at_ms) / 1000);
}

static void count_lost(struct api *api, const struct history_event *event)
{
    const struct worker *worker = control_worker(backend_control(api->backend), event->subject_id);
    const char *cause = worker == NULL ? "closed" : worker_reason_name(worker->lost_cause);
    bool has_pipelines = event->detail == NULL || strstr(event->detail, "\"pipelines\":0") == NULL;
    bool is_stop = view_is_graceful_stop(event);
    if (!is_stop) metric_add(lost_counter(api, cause), 1);
    log_event_at(is_stop ? LOG_INFO : LOG_WARN, has_pipelines ? EVENT_WORKER_LOST : EVENT_WORKER_LOST_IDLE,
                 "worker=%s cause=%s index=%llu", log_quote(event->subject_id), is_stop ? "stopped" : cause,
                 (unsigned long long)event->index);
}

static void count_settled(struct api *api, const struct history_event *event)
{
    const struct worker *worker = control_worker(backend_control(api->backend), event->subject_id);
    uint64_t start_ms = worker == NULL ? 0 : worker_outage_start_ms(worker);
    if (start_ms != 0 && event->at_ms >= start_ms)
        metric_observe(failover_histogram(api), (double)(event->at_ms - start_ms) / 1000);
}

static enum event log_event_of(enum subject_type subject, enum history_kind kind)
{
    if (kind == HISTORY_MIGRATION_STARTED) return EVENT_MIGRATION_STARTED;
    switch (subject) {
    case SUBJECT_WORKER:
        if (kind == HISTORY_WORKER_FLAPPING) return EVENT_WORKER_FLAPPING;
        return kind == HISTORY_WORKER_UNHEALTHY ? EVENT_FAILOVER_FINISHED : EVENT_WORKER_STATUS;
    case SUBJECT_GROUP: return EVENT_GROUP_CHANGED;
    case SUBJECT_PIPELINE: return EVENT_PLACEMENT_CHANGED;
    case SUBJECT_MIGRATION: return EVENT_MIGRATION_FINISHED;
    case SUBJECT_CONNECTOR: return EVENT_CONNECTOR_CHANGED;
    default: return EVENT_LEADER_CHANGED;
    }
}

static void process_event(struct api *api, const struct history_event *event)
{
    switch (event->kind) {
    case HISTORY_WORKER_LOST: count_lost(api, event); return;
    case HISTORY_WORKER_UNHEALTHY: count_settled(api, event); break;
    case HISTORY_MIGRATION_COMPLETED: count_migration(api, event, true); break;
    case HISTORY_MIGRATION_FAILED: count_migration(api, event, false); break;
    case HISTORY_SESSION_LOST: metric_add(sessions_counter(api), 1); break;
    case HISTORY_STATE_LOST: metric_add(states_counter(api), 1); return;
    case HISTORY_PLACEMENT_QUARANTINED: return;
    default: break;
    }
    if (event->subject_type == SUBJECT_CLUSTER || event->subject_type == SUBJECT_MEMBER ||
        event->subject_type == SUBJECT_SCALING)
        return;
    /* Per-pipeline events are logged at debug level. Otherwise they would bury the important lines after a failover. */
    bool is_per_pipeline = event->subject_type == SUBJECT_PIPELINE || event->subject_type == SUBJECT_MIGRATION;
    enum log_level level = is_per_pipeline ? LOG_DEBUG : LOG_INFO;
    log_event_at(level, log_event_of(event->subject_type, event->kind), "kind=%s id=%s why=%s index=%llu",
                 history_kind_name(event->kind), log_quote(event->subject_id), log_quote(event->why),
                 (unsigned long long)event->index);
}

#define PIPELINES_LOGGED_MAX 3u /* Per line. */

static bool is_same_problem(const struct history_event *a, const struct history_event *b)
{
    return a->index == b->index && a->kind == b->kind && strcmp(a->why, b->why) == 0;
}

static void log_pipeline_problem(const struct history_event *event, const char *pipelines)
{
    struct text why = text_of(event->why);
    if (event->kind == HISTORY_PLACEMENT_QUARANTINED)
        log_event(EVENT_PIPELINE_QUARANTINED, "kind=%s id=%s why=%s index=%llu", history_kind_name(event->kind),
                  log_quote(pipelines), log_quote(event->why), (unsigned long long)event->index);
    else
        log_event_at(text_starts_with(why, CONDITION_RESTORE_PREFIX) || text_starts_with(why, CONDITION_UPDATE_PREFIX)
                         ? LOG_INFO
                         : LOG_WARN,
                     text_starts_with(why, CONDITION_RESTORE_PREFIX) ? EVENT_STATE_RESTORED : EVENT_STATE_LOST,
                     "pipeline=%s cause=%s", log_quote(pipelines), log_quote(event->why));
}

/* Logs the state resets and quarantines since history position `at`. Pipelines with one cause share a line. */
static void log_pipeline_problems(const struct control *control, uint32_t at)
{
    while (at < control->history_count) {
        const struct history_event *first = control_history(control, at++);
        if (first->kind != HISTORY_STATE_LOST && first->kind != HISTORY_PLACEMENT_QUARANTINED) continue;
        OWNED(text_builder) names = {0};
        uint32_t count = 1;
        text_append_cstr(&names, first->subject_id);
        for (; at < control->history_count && is_same_problem(first, control_history(control, at)); at++)
            if (count++ < PIPELINES_LOGGED_MAX)
                text_append_format(&names, ", %s", control_history(control, at)->subject_id);
        if (count > PIPELINES_LOGGED_MAX) text_append_format(&names, " and %u more", count - PIPELINES_LOGGED_MAX);
        log_pipeline_problem(first, text_builder_cstr(&names));
    }
}

static bool is_any_waiting(const struct control *control)
{
    MAP_EACH (entry, &control->instances) {
        const struct instance *instance = entry->value;
        if (instance->status == INSTANCE_WAITING_FOR_STATE || instance_next(instance)->waiting.error != NULL)
            return true;
    }
    return false;
}

/* Logs one line for each reason why pipelines started waiting since history position `at`, because a broker outage
 * affects many pipelines. The line has no count, because their reports arrive one by one. Logs another line once no
 * pipeline waits. */
static void log_waiting(struct api *api, uint32_t at)
{
    const struct control *control = backend_control(api->backend);
    bool has_started = false;
    for (uint32_t i = at; i < control->history_count; i++) {
        enum history_kind kind = control_history(control, i)->kind;
        has_started |= kind == HISTORY_PLACEMENT_RUNNING || kind == HISTORY_MIGRATION_COMPLETED;
    }
    if (has_started && api->has_logged_waiting) {
        log_once_reset(EVENT_PLACEMENTS_WAITING, NULL);
        api->has_logged_waiting = is_any_waiting(control);
        if (!api->has_logged_waiting) log_event(EVENT_PLACEMENTS_RESUMED, "%s", "");
    }
    for (; at < control->history_count; at++) {
        const struct history_event *event = control_history(control, at);
        if (event->kind != HISTORY_PLACEMENT_WAITING) continue;
        bool is_restore = text_starts_with(text_of(event->why), CONDITION_RESTORE_PREFIX);
        api->has_logged_waiting = true;
        log_once(is_restore ? EVENT_RESTORE_WAITING : EVENT_PLACEMENTS_WAITING, "first=%s why=%s index=%llu",
                 log_quote(event->subject_id), log_quote(event->why), (unsigned long long)event->index);
    }
}

/* Followers log this too, because the operator looks at the machine of the worker. A start replays old events. */
static void log_out_of_memory(const struct history_event *event)
{
    if (event->kind == HISTORY_WORKER_LOST && event->why != NULL && strstr(event->why, "out of memory") != NULL &&
        clock_wall_ms() < event->at_ms + RECENT_LOSS_MS)
        log_event(EVENT_WORKER_OUT_OF_MEMORY, "worker=%s fix=%s", log_quote(event->subject_id),
                  log_quote("give the worker or its machine more memory; for further steps, run: perun doctor"));
}

void cluster_metrics_process_history(struct api *api)
{
    const struct control *control = backend_control(api->backend);
    bool is_leader = backend_is_leader(api->backend);
    uint32_t at = control->history_count;
    while (at > 0 && control_history(control, at - 1)->index > api->history_seen) at--;
    for (uint32_t i = at; is_leader && i < control->history_count; i++) process_event(api, control_history(control, i));
    for (uint32_t i = at; i < control->history_count; i++) log_out_of_memory(control_history(control, i));
    if (is_leader) log_pipeline_problems(control, at);
    if (is_leader) log_waiting(api, at);
    if (!is_leader && api->has_logged_waiting) { /* The next leader logs the end of this wait. */
        log_once_reset(EVENT_PLACEMENTS_WAITING, NULL);
        api->has_logged_waiting = false;
    }
    if (control->history_count > 0) api->history_seen = control_history(control, control->history_count - 1)->index;
}
