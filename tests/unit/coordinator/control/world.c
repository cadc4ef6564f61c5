/* Implements the test fixture for the control state machine. */
#include "tests/unit/coordinator/control/world.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "common/base/mem.h"

void world_init(struct world *w)
{
    *w = (struct world){.control = control_new(), .policy = PLAN_POLICY_DEFAULT, .wall_ms = 1000000, .now_ms = 5000};
    rng_init(&w->ids, 7);
    liveness_init(
        &w->liveness,
        &(struct liveness_options){
            .self = 1, .silence_ms = 1000, .heartbeat_timeout_ms = 15000, .grace_ms = 3000, .node_silence_ms = 3000});
}

void world_free(struct world *w)
{
    control_free(w->control);
    liveness_free(&w->liveness);
    text_builder_free(&w->trace);
}

void world_advance(struct world *w, uint64_t ms)
{
    w->wall_ms += ms;
    w->now_ms += ms;
    MAP_EACH (entry, &w->control->workers) {
        const struct worker *worker = entry->value;
        liveness_heartbeat(&w->liveness, worker->session, 0, 0, w->now_ms);
    }
}

struct command *world_command(struct world *w, enum command_kind kind)
{
    return command_new(kind, w->wall_ms, 1);
}

int world_apply(struct world *w, struct command *cmd)
{
    struct bytes_buffer encoded = {0};
    command_encode(cmd, &encoded);
    command_free(cmd);
    int rc = control_apply_bytes(w->control, ++w->index, bytes_buffer_view(&encoded));
    bytes_buffer_free(&encoded);
    return rc;
}

/* ---- Workers ---- */

int world_join_with(struct world *w, const char *id, uint64_t incarnation, uint32_t cores, uint32_t max_pipelines,
                    const char *label, const char *value)
{
    struct command *cmd = world_command(w, COMMAND_WORKER_JOINED);
    struct command_worker_joined *joined = &cmd->worker_joined;
    *joined = (struct command_worker_joined){
        .id = command_text(cmd, text_of(id)),
        .address = command_text(cmd, TEXT("http://127.0.0.1:9000")),
        .version = command_text(cmd, text_of(w->version)),
        .has_labels = true,
        .cpu_cores = cores,
        .max_pipelines = max_pipelines,
        .incarnation = incarnation == 0 ? 1 : incarnation,
        .coordinator = 1,
        .transport = TRANSPORT_WS,
        .session = ++w->session,
        .workers_max = LIMIT_WORKERS_MAX,
        .state_disk = w->has_disks ? STATE_DISK_PERSISTENT : STATE_DISK_NONE,
    };
    if (label != NULL) {
        joined->labels.items = command_items(cmd, 1, sizeof *joined->labels.items);
        joined->labels.items[joined->labels.count++] = (struct command_label){
            .key = command_text(cmd, text_of(label)), .value = command_text(cmd, text_of(value))};
    }
    liveness_opened(&w->liveness, id, w->session, 1, TRANSPORT_WS, w->now_ms);
    return world_apply(w, cmd);
}

int world_join(struct world *w, const char *id, uint64_t incarnation)
{
    return world_join_with(w, id, incarnation, 4, 100, NULL, NULL);
}

void world_close(struct world *w, const char *id)
{
    const struct worker *worker = control_worker(w->control, id);
    liveness_closed(&w->liveness, id, worker->session, worker->coordinator, WORKER_REASON_CLOSED, w->now_ms);
}

int world_lose(struct world *w, const char *id)
{
    const struct worker *worker = control_worker(w->control, id);
    struct command *cmd = world_command(w, COMMAND_WORKER_LOST);
    cmd->worker_lost.id = command_text(cmd, text_of(id));
    cmd->worker_lost.incarnation = worker->incarnation;
    cmd->worker_lost.session = worker->session;
    cmd->worker_lost.cause = WORKER_REASON_CLOSED;
    return world_apply(w, cmd);
}

int world_silent(struct world *w, const char *id)
{
    const struct worker *worker = control_worker(w->control, id);
    struct command *cmd = world_command(w, COMMAND_WORKER_SILENT);
    cmd->worker_silent = (struct command_worker_silent){
        .id = command_text(cmd, text_of(id)), .session = worker == NULL ? 0 : worker->session, .seed = w->index};
    return world_apply(w, cmd);
}

int world_drain(struct world *w, const char *id, enum worker_reason reason, uint64_t deadline_ms)
{
    struct command *cmd = world_command(w, COMMAND_WORKER_DRAINING);
    cmd->worker_draining.id = command_text(cmd, text_of(id));
    cmd->worker_draining.reason = reason;
    cmd->worker_draining.deadline_ms = deadline_ms;
    return world_apply(w, cmd);
}

/* ---- Connectors and groups ---- */

int world_connector(struct world *w, const char *name, const char *host)
{
    struct command *cmd = world_command(w, COMMAND_CONNECTOR_PUT);
    struct command_connector_put *put = &cmd->connector_put;
    put->name = command_text(cmd, text_of(name));
    put->connector_type = command_text(cmd, TEXT("mqtt"));
    put->may_exist = control_connector(w->control, name) != NULL;
    put->connectors_max = LIMIT_CONNECTORS_MAX;
    put->params.items = command_items(cmd, 1, sizeof *put->params.items);
    put->params.items[put->params.count++] =
        (struct command_label){.key = command_text(cmd, TEXT("host")), .value = command_text(cmd, text_of(host))};
    return world_apply(w, cmd);
}

struct spec *world_spec(const char *json)
{
    char *text = mem_strdup(json);
    for (char *c = text; *c != '\0'; c++)
        if (*c == '\'') *c = '"';
    struct json *body = NULL;
    struct json_error where;
    struct spec *spec = NULL;
    struct text_builder why = {0};
    int rc = json_parse(&body, text_of(text), &where);
    INVARIANT(rc == 0);
    rc = spec_parse(&spec, body, NULL, &why);
    INVARIANT(rc == 0);
    json_free(body);
    text_builder_free(&why);
    free(text);
    return spec;
}

static struct plan_input input_of(struct world *w)
{
    return (struct plan_input){.control = w->control,
                               .liveness = &w->liveness,
                               .policy = &w->policy,
                               .now_ms = w->now_ms,
                               .wall_ms = w->wall_ms,
                               .node = 1,
                               .ids = &w->ids};
}

int world_put(struct world *w, const char *spec_json, const char *connector)
{
    return world_put_spec(w, world_spec(spec_json), connector);
}

int world_put_spec(struct world *w, struct spec *spec, const char *connector)
{
    const struct group *group = control_group(w->control, spec->name);
    struct plan_use *uses = mem_zalloc_array(spec->pipelines.count, sizeof *uses);
    for (uint32_t i = 0; connector != NULL && i < spec->pipelines.count; i++)
        uses[i] = (struct plan_use){.connectors = &connector, .count = 1};
    struct plan_input in = input_of(w);
    uint32_t unplaced;
    struct command *cmd =
        plan_group_put(&in, spec, uses, NULL, group, group == NULL ? VERSION_CREATE : VERSION_UPDATE, &unplaced);
    free(uses);
    spec_free(spec);
    return world_apply(w, cmd);
}

int world_deploy(struct world *w, uint32_t pipelines)
{
    struct text_builder spec = {0};
    text_append_cstr(&spec, "{'name':'g','pipelines':[");
    for (uint32_t i = 0; i < pipelines; i++)
        text_append_format(&spec, "%s{'name':'p%u','source':'s'}", i == 0 ? "" : ",", i);
    text_append_cstr(&spec, "]}");
    int rc = world_put(w, text_builder_cstr(&spec), NULL);
    text_builder_free(&spec);
    return rc;
}

/* ---- Worker reports ---- */

static void set_report(struct command *cmd, struct command_report *report, const char *worker, const char *pipeline_id,
                       uint64_t epoch, enum run_state state)
{
    *report = (struct command_report){.worker_id = command_text(cmd, text_of(worker)),
                                      .pipeline_id = command_text(cmd, text_of(pipeline_id)),
                                      .epoch = epoch,
                                      .state = state};
    if (state == RUN_FAILED) report->error = command_text(cmd, TEXT("broken"));
}

static struct command_report *one_report(struct command *cmd, const char *worker, const char *pipeline_id,
                                         uint64_t epoch, enum run_state state)
{
    struct command_report *report = command_items(cmd, 1, sizeof *report);
    cmd->reported.reports.items = report;
    cmd->reported.reports.count = 1;
    set_report(cmd, report, worker, pipeline_id, epoch, state);
    return report;
}

static const char *id_of(struct world *w, const char *group, const char *instance)
{
    const struct instance *named = group_instance(control_group(w->control, group), instance);
    return named == NULL ? instance : named->pipeline_id;
}

int world_report(struct world *w, const char *worker, const char *group, const char *instance, uint64_t epoch,
                 enum run_state state)
{
    struct command *cmd = world_command(w, COMMAND_REPORTED);
    (void)one_report(cmd, worker, id_of(w, group, instance), epoch, state);
    return world_apply(w, cmd);
}

int world_report_waiting(struct world *w, const char *worker, const char *group, const char *instance, uint64_t epoch,
                         const char *error, uint64_t seq)
{
    struct command *cmd = world_command(w, COMMAND_REPORTED);
    const char *pipeline_id = id_of(w, group, instance);
    struct command_report *report = one_report(cmd, worker, pipeline_id, epoch, RUN_STARTING);
    report->error = command_text(cmd, text_of(error));
    report->connector = command_text(cmd, TEXT("mq"));
    report->seq = seq;
    return world_apply(w, cmd);
}

int world_report_sink_down(struct world *w, const struct instance *instance)
{
    struct command *cmd = world_command(w, COMMAND_REPORTED);
    struct command_report *report =
        one_report(cmd, instance->current.worker->id, instance->pipeline_id, instance->current.epoch, RUN_STARTING);
    report->error = command_text(cmd, TEXT("away"));
    report->connector = command_text(cmd, TEXT("db"));
    report->claim = RUN_CLAIM_PROCESSING;
    report->has_feed = true;
    return world_apply(w, cmd);
}

int world_report_stalled(struct world *w, const struct instance *instance)
{
    struct command *cmd = world_command(w, COMMAND_REPORTED);
    struct command_report *report =
        one_report(cmd, instance->current.worker->id, instance->pipeline_id, instance->current.epoch, RUN_RUNNING);
    report->claim = RUN_CLAIM_UNSTORED;
    report->has_state = true;
    return world_apply(w, cmd);
}

int world_move(struct world *w, const struct instance *instance, const char *target)
{
    struct plan_input in = input_of(w);
    enum placement_obstacle obstacle;
    struct command *cmd;
    int rc = plan_migrate(&in, instance, control_worker(w->control, target), &obstacle, &cmd);
    return rc != 0 ? rc : world_apply(w, cmd);
}

int world_report_server(struct world *w, const struct instance *instance, enum run_state state, uint64_t standby,
                        uint64_t standby_lost)
{
    struct command *cmd = world_command(w, COMMAND_REPORTED);
    struct command_report *report =
        one_report(cmd, instance->copies.primary.worker, instance->pipeline_id, instance_next(instance)->epoch, state);
    report->has_feed = strcmp(instance_program_at(instance, report->epoch).pipeline->source, "s0") != 0;
    report->claim = state == RUN_STALE ? RUN_CLAIM_NO_COPY : RUN_CLAIM_NONE;
    report->standby = standby;
    report->standby_lost = standby_lost;
    return world_apply(w, cmd);
}

int world_claim(struct world *w, enum run_claim claim)
{
    const struct instance *instance = world_instance(w, "p0");
    const struct assignment *next = instance_next(instance);
    struct command *cmd = world_command(w, COMMAND_REPORTED);
    struct command_report *report = one_report(cmd, next->worker->id, instance->pipeline_id, next->epoch,
                                               claim == RUN_CLAIM_READY ? RUN_STARTING : RUN_STALE);
    report->claim = claim;
    report->has_feed = true;
    return world_apply(w, cmd);
}

int world_list(struct world *w, const char *worker, struct command_listing copy)
{
    const struct worker *holder = control_worker(w->control, worker);
    struct command *cmd = world_command(w, COMMAND_COPIES_LISTED);
    copy.pipeline_id = world_instance(w, "p0")->pipeline_id;
    copy.after_epoch = world_instance(w, "p0")->last_epoch;
    copy.is_on_disk = holder->keeps_state;
    cmd->copies_listed = (struct command_copies_listed){holder->id, holder->session, {&copy, 1}, 0};
    return world_apply(w, cmd);
}

int world_report_feed(struct world *w, const char *worker, const struct instance *instance, uint64_t epoch,
                      uint64_t standby, uint64_t standby_lost)
{
    struct command *cmd = world_command(w, COMMAND_REPORTED);
    struct command_report *report = one_report(cmd, worker, instance->pipeline_id, epoch, RUN_RUNNING);
    report->has_state = true;
    report->standby = standby;
    report->standby_lost = standby_lost;
    return world_apply(w, cmd);
}

int world_report_edit(struct world *w, const struct instance *instance)
{
    struct command *cmd = world_command(w, COMMAND_REPORTED);
    struct command_report *report =
        one_report(cmd, instance->current.worker->id, instance->pipeline_id, instance->current.epoch, RUN_STARTING);
    report->standby = instance_standby_link(instance);
    return world_apply(w, cmd);
}

int world_report_primary(struct world *w, const char *name, uint64_t standby, uint64_t standby_lost)
{
    const struct instance *instance = world_instance(w, name);
    return world_report_feed(w, instance->current.worker->id, instance, instance->current.epoch, standby, standby_lost);
}

struct collector {
    struct command *cmd;
    const struct worker *worker;
};

static void collect(void *arg, const struct instance *instance, uint64_t epoch)
{
    struct collector *c = arg;
    struct command_reported *reported = &c->cmd->reported;
    set_report(c->cmd, &reported->reports.items[reported->reports.count++], c->worker->id, instance->pipeline_id, epoch,
               RUN_RUNNING);
}

void world_settle(struct world *w)
{
    struct command *cmd = world_command(w, COMMAND_REPORTED);
    cmd->reported.reports.items =
        command_items(cmd, 2 * (uint32_t)w->control->instances.count + 1, sizeof *cmd->reported.reports.items);
    MAP_EACH (entry, &w->control->workers) {
        struct collector c = {cmd, entry->value};
        if (!worker_is_lost(c.worker)) control_desired(w->control, c.worker, collect, &c);
    }
    INVARIANT(world_apply(w, cmd) == 0);
}

/* ---- Planning ---- */

static void trace_moves(struct world *w, const struct command_move *moves, uint32_t count)
{
    for (uint32_t i = 0; i < count; i++)
        text_append_format(&w->trace, " %s@%" PRIu64 ">%s %s", control_instance(w->control, moves[i].pipeline_id)->name,
                           moves[i].after_epoch + 1, moves[i].worker_id, move_reason_name(moves[i].reason));
}

static void trace_command(struct world *w, const struct command *cmd)
{
    text_append_cstr(&w->trace, command_kind_name(cmd->kind));
    switch ((int)cmd->kind) {
    case COMMAND_WORKER_LOST:
        text_append_format(&w->trace, " %s %s", cmd->worker_lost.id, worker_reason_name(cmd->worker_lost.cause));
        trace_moves(w, cmd->worker_lost.moves.items, cmd->worker_lost.moves.count);
        break;
    case COMMAND_ASSIGNED: trace_moves(w, cmd->assigned.moves.items, cmd->assigned.moves.count); break;
    case COMMAND_WORKER_SETTLED: text_append_format(&w->trace, " %s", cmd->worker_settled.id); break;
    case COMMAND_WORKER_DEAD: text_append_format(&w->trace, " %s", cmd->worker_dead.id); break;
    case COMMAND_WORKER_REMOVED: text_append_format(&w->trace, " %s", cmd->worker_removed.id); break;
    case COMMAND_WORKER_UNDRAINED: text_append_format(&w->trace, " %s", cmd->worker_undrained.id); break;
    }
    text_append_char(&w->trace, '\n');
}

const char *world_plan(struct world *w)
{
    struct plan_input in = input_of(w);
    struct command_list list = {0};
    control_plan(&in, &list);
    text_builder_clear(&w->trace);
    for (uint32_t i = 0; i < list.count; i++) trace_command(w, list.items[i]);
    command_list_free(&list);
    return text_builder_cstr(&w->trace);
}

uint32_t world_run(struct world *w)
{
    uint32_t commands = 0;
    for (uint32_t round = 0; round < 20; round++) {
        struct plan_input in = input_of(w);
        struct command_list list = {0};
        control_plan(&in, &list);
        for (uint32_t i = 0; i < list.count; i++) (void)!world_apply(w, list.items[i]);
        commands += list.count;
        uint32_t count = list.count;
        free(list.items);
        if (count == 0) break;
    }
    return commands;
}

/* ---- Inspecting the state ---- */

struct instance *world_instance(struct world *w, const char *name)
{
    return group_instance(control_group(w->control, "g"), name);
}

const char *world_show(struct world *w, const char *name)
{
    static char ring[4][128];
    static uint32_t at;
    char *out = ring[at++ % 4];
    const struct instance *i = world_instance(w, name);
    int length = snprintf(out, sizeof ring[0], "%s %s %s@%" PRIu64, i->name, instance_status_name(i->status),
                          i->current.worker == NULL ? "-" : i->current.worker->id, i->current.epoch);
    const struct standby *standby = &i->standby;
    if (i->target.worker != NULL)
        length += snprintf(out + length, sizeof ring[0] - (size_t)length, ">%s@%" PRIu64, i->target.worker->id,
                           i->target.epoch);
    if (standby->worker != NULL)
        snprintf(out + length, sizeof ring[0] - (size_t)length, "%c%s@%" PRIu64, standby->is_in_sync ? '+' : '~',
                 standby->worker->id, standby->epoch);
    return out;
}

const char *world_events(struct world *w)
{
    text_builder_clear(&w->trace);
    for (uint32_t i = 0; i < w->control->history_count; i++) {
        const struct history_event *event = control_history(w->control, i);
        if (event->index == w->index)
            text_append_format(&w->trace, "%s%s", w->trace.length == 0 ? "" : " ", history_kind_name(event->kind));
    }
    return text_builder_cstr(&w->trace);
}

bool world_survives_snapshot(const struct world *w)
{
    struct bytes_buffer bytes = {0};
    struct control *copy = control_new();
    control_snapshot(w->control, &bytes);
    bool is_same =
        control_restore(copy, bytes_buffer_view(&bytes)) == 0 && control_hash(copy) == control_hash(w->control);
    control_free(copy);
    bytes_buffer_free(&bytes);
    return is_same;
}
