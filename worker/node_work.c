/* Adapters that connect the agent and the API to the pipeline host. */
#include "common/base/clock.h"
#include "worker/node_internal.h"

/* ---- Coordinator commands ---- */
static int on_run(void *self, const struct run_assignment *assignment)
{
    const struct worker_node *node = self;
    return host_start(node->host, assignment);
}

static void on_confirm(void *self, const struct run_assignment *assignment)
{
    const struct worker_node *node = self;
    host_replace_placeholders(node->host, assignment);
    host_set_brokers(node->host, assignment);
    if (assignment->is_paused) {
        host_update_standby(node->host, assignment);
        return;
    }
    host_set_paused(node->host, assignment);
    host_set_members(node->host, assignment);
    host_set_output_readers(node->host, assignment);
    host_set_sessions(node->host, assignment);
    host_set_coverage(node->host, assignment->pipeline_id, assignment->epoch, assignment->history);
    host_set_origin(node->host, assignment->pipeline_id, assignment->epoch, &assignment->origin);
    host_set_standby(node->host, assignment->pipeline_id, assignment->epoch, &assignment->standby);
    host_set_target(node->host, assignment->pipeline_id, assignment->epoch, &assignment->target);
    host_confirm(node->host, assignment->pipeline_id, assignment->epoch);
}

static void on_drain(void *self, const char *pipeline_id, uint64_t epoch)
{
    struct worker_node *node = self;
    host_drain(node->host, pipeline_id, epoch);
}

static bool on_stop(void *self, const char *pipeline_id, uint64_t epoch, bool is_undeployed)
{
    struct worker_node *node = self;
    return host_stop(node->host, pipeline_id, epoch, is_undeployed);
}

static void on_release_copy(void *self, const struct run_copy *copy)
{
    const struct worker_node *node = self;
    host_release_copy(node->host, copy);
}

static void on_withdrawals_recorded(void *self UNUSED, uint64_t withdrawals)
{
    host_on_withdrawals_recorded(withdrawals);
}

static void on_link(void *self, bool is_up)
{
    struct worker_node *node = self;
    host_set_link(node->host, is_up ? HOST_LINK_UP : HOST_LINK_DOWN);
}

static bool on_has_primary(void *self, const char *pipeline_id)
{
    struct worker_node *node = self;
    return host_has_primary(node->host, pipeline_id);
}

static uint64_t on_pending_state_bytes(void *self)
{
    const struct worker_node *node = self;
    return host_pending_state_bytes(node->host);
}

static void on_reset_epochs(void *self)
{
    struct worker_node *node = self;
    host_reset_epochs(node->host);
}

static void on_session_end(void *self, int exit_code)
{
    node_close(self, exit_code);
}

/* ---- Heartbeat counters ---- */
struct heartbeat_builder {
    struct arena *arena;
    struct wire_pipeline_metrics *pipelines;
    uint32_t count;
    uint32_t capacity;
    uint64_t now_wall_ms;
};

static void count_pipeline(void *arg, const struct host_view *view)
{
    uint32_t *count = arg;
    *count += view->state != RUN_STOPPED;
}

static const char *copy(struct arena *arena, const char *source)
{
    return source == NULL ? NULL : arena_strndup(arena, source, strlen(source));
}

static struct wire_connector_health health_of(const struct heartbeat_builder *f,
                                              const struct host_connection_view *connection, uint64_t started_wall_ms)
{
    uint64_t last_ms = connection->last_message_wall_ms > 0 ? connection->last_message_wall_ms : started_wall_ms;
    return (struct wire_connector_health){
        .connector_name = copy(f->arena, connection->connector_name),
        .connector_type = copy(f->arena, connection->connector_type),
        .is_connected = connection->is_connected,
        .is_source = connection->is_source,
        .has_live_message = connection->last_message_wall_ms > 0,
        .last_error = copy(f->arena, connection->last_error),
        .messages_received = connection->messages_received,
        .seconds_since_last_message = f->now_wall_ms > last_ms ? (f->now_wall_ms - last_ms) / 1000 : 0,
    };
}

static void add_pipeline_metrics(void *arg, const struct host_view *view)
{
    struct heartbeat_builder *f = arg;
    if (view->state == RUN_STOPPED || f->count == f->capacity) return;
    struct wire_connector_health *health = arena_zalloc(f->arena, (view->connections_count + 1) * sizeof *health);
    for (size_t i = 0; i < view->connections_count; i++)
        health[i] = health_of(f, &view->connections[i], view->started_wall_ms);
    struct backlog *backlogs = arena_zalloc(f->arena, (view->backlogs_count + 1) * sizeof *backlogs);
    for (uint32_t i = 0; i < view->backlogs_count; i++) {
        backlogs[i] = view->backlogs[i];
        backlogs[i].connector = copy(f->arena, backlogs[i].connector);
    }
    f->pipelines[f->count++] = (struct wire_pipeline_metrics){
        .pipeline_name = copy(f->arena, view->name),
        .group = view->group == NULL || *view->group == '\0' ? NULL : copy(f->arena, view->group),
        .events_in = view->counts.events_in,
        .events_out = host_outputs(&view->counts),
        .events_filtered = view->counts.events_filtered,
        .errors = host_errors(&view->counts),
        .rejected = view->counts.events_dead_lettered,
        .missing = view->counts.input_gaps,
        .unaccounted = host_unaccounted(&view->counts),
        .repeated = view->counts.input_repeats,
        .lost = view->counts.lost,
        .state_rejected = view->counts.state_rejected,
        .sessions_lost = view->sessions_lost,
        .health = health,
        .health_count = (uint32_t)view->connections_count,
        .backlogs = backlogs,
        .backlogs_count = view->backlogs_count,
    };
}

static uint64_t on_memory_limit(void *self, uint64_t limit_bytes)
{
    const struct worker_node *node = self;
    return host_set_memory_limit(node->host, limit_bytes);
}

static void on_fill_heartbeat(void *self, struct arena *arena, struct wire_heartbeat *heartbeat)
{
    struct worker_node *node = self;
    struct heartbeat_builder f = {.arena = arena, .now_wall_ms = clock_wall_ms()};
    host_each(node->host, count_pipeline, &f.capacity);
    f.pipelines = arena_zalloc(arena, (f.capacity + 1) * sizeof *f.pipelines);
    host_each(node->host, add_pipeline_metrics, &f);
    heartbeat->events_processed = host_totals(node->host).events_in;
    heartbeat->pipelines_running = host_running_count(node->host);
    heartbeat->withdrawals = host_withdrawals();
    heartbeat->pipelines = f.pipelines;
    heartbeat->pipelines_count = f.count;
    heartbeat->folder = node->folder;
    heartbeat->conditions_count = host_list_conditions(node->host, arena, &heartbeat->conditions);
    uint32_t copies = host_list_copies(node->host, arena, &heartbeat->copies);
    heartbeat->copies_count = copies < WIRE_COPIES_MAX ? copies : WIRE_COPIES_MAX;
}

struct agent_work node_work(struct worker_node *node)
{
    return (struct agent_work){.self = node,
                               .run = on_run,
                               .confirm = on_confirm,
                               .drain = on_drain,
                               .stop = on_stop,
                               .release_copy = on_release_copy,
                               .on_withdrawals_recorded = on_withdrawals_recorded,
                               .set_link = on_link,
                               .set_memory_limit = on_memory_limit,
                               .reset_epochs = on_reset_epochs,
                               .has_primary = on_has_primary,
                               .fill_heartbeat = on_fill_heartbeat,
                               .pending_state_bytes = on_pending_state_bytes,
                               .on_exit = on_session_end};
}

/* ---- API backend ---- */
static void add_streams(void *arg, const struct host_view *view)
{
    uint32_t *streams = arg;
    if (view->state != RUN_STOPPED) *streams += view->streams_count;
}

static void on_status(void *self, struct worker_status *out)
{
    static const char *const transports[] = {
        [SESSION_TRANSPORT_NONE] = "none", [SESSION_TRANSPORT_WS] = "ws", [SESSION_TRANSPORT_REST] = "rest"};
    struct worker_node *node = self;
    struct host_counts counts = host_totals(node->host);
    struct session_view session = {0};
    if (node->agent != NULL) session = agent_get_view(node->agent);
    *out = (struct worker_status){.coordinator = session.coordinator,
                                  .cluster_id = session.cluster_id,
                                  .transport = transports[session.transport],
                                  .is_identified = session.transport != SESSION_TRANSPORT_NONE,
                                  .has_desired = session.has_desired,
                                  .is_stuck = watchdog_is_stuck(node->watchdog),
                                  .events_processed = counts.events_in,
                                  .outputs_emitted = host_outputs(&counts)};
    host_each(node->host, add_streams, &out->streams_count);
}

static void on_collect_metrics(void *self)
{
    struct worker_node *node = self;
    host_collect_metrics(node->host);
    if (node->agent != NULL) agent_collect_metrics(node->agent);
    metrics_collect_process(node->metrics);
}

struct worker_backend node_backend(struct worker_node *node)
{
    return (struct worker_backend){
        .self = node, .host = node->host, .status = on_status, .collect_metrics = on_collect_metrics};
}

/* ---- Pipeline status changes ---- */
void node_on_withdrawal(void *self)
{
    struct worker_node *node = self;
    if (node->agent != NULL) agent_send_heartbeat(node->agent);
}

void node_on_state(void *self, const struct run_report *report, bool needs_confirm)
{
    struct worker_node *node = self;
    if (node->agent != NULL) agent_report(node->agent, report, needs_confirm);
}
