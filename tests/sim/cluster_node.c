/* Runs a real coordinator (coordinator/node.c) inside the simulation. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "common/base/log.h"
#include "common/base/mem.h"
#include "coordinator/node_internal.h"
#include "tests/sim/cluster.h"
#include "tests/sim/sim_wire.h"

#define HASH_EVERY 16u /* Hashing the full state is expensive, so it is done only at every 16th log index. */

struct app {
    struct cluster *cluster;
    struct coordinator_options options;
    struct node node;
    struct plan_policy policy;
    char name[8];
};

/* ---- Tracing and checks ---- */
static void trace_event(struct app *app, const struct history_event *event)
{
    struct sim *sim = app->cluster->sim;
    struct json *detail = NULL;
    struct json_error where;
    int rc = json_parse(&detail, text_of(event->detail), &where);
    INVARIANT(rc == 0);
    const char *kind = history_kind_name(event->kind);
    if (event->subject_type == SUBJECT_MIGRATION)
        sim_trace(sim, app->name, "%s %s %s>%s@%" PRIu64 "%s%s", kind, json_text_or(detail, "pipeline", ""),
                  json_text_or(detail, "source_worker", ""), json_text_or(detail, "target_worker", ""),
                  json_u64_or(detail, "epoch", 0), event->why[0] == '\0' ? "" : " ", event->why);
    else if (event->subject_type == SUBJECT_PIPELINE)
        sim_trace(sim, app->name, "%s %s %s@%" PRIu64, kind, event->subject_id, json_text_or(detail, "worker_id", ""),
                  json_u64_or(detail, "epoch", 0));
    else if (event->kind != HISTORY_LEADER_CHANGED)
        sim_trace(sim, app->name, "%s %s", kind, event->subject_id);
    json_free(detail);
}
static void trace_events(struct app *app, uint64_t index)
{
    const struct control *c = app->node.control;
    uint32_t first = c->history_count;
    while (first > 0 && control_history(c, first - 1)->index == index) first--;
    for (uint32_t i = first; i < c->history_count; i++) trace_event(app, control_history(c, i));
}
static void app_apply(void *self, uint64_t index)
{
    struct app *app = self;
    struct replog_status status;
    MAP_EACH (entry, &app->node.control->instances) {
        const struct instance *instance = entry->value;
        INVARIANT(instance->current.epoch <= instance->last_epoch && instance->target.epoch <= instance->last_epoch);
        cluster_note_epoch(app->cluster, instance->pipeline_id, instance->last_epoch);
    }
    sim_status(app->cluster->sim, app->node.config.id, &status);
    if (status.role == REPLOG_LEADER) trace_events(app, index);
}
static uint64_t app_hash(const void *self)
{
    const struct control *c = ((const struct app *)self)->node.control;
    return c->applied_index % HASH_EVERY == 0 ? control_hash(c) : c->applied_index + 1;
}

/* ---- Lifecycle ---- */
static void read_options(struct app *app, uint32_t id)
{
    struct text_builder peers = {0}, why = {0};
    char number[12], address[24];
    bool is_spare = id > app->cluster->coordinators;
    for (uint32_t i = 1; i <= app->cluster->coordinators; i++)
        text_append_format(&peers, "%shttp://c%u:9100", i == 1 ? "" : ",", i);
    (void)snprintf(number, sizeof number, "%u", id);
    (void)snprintf(address, sizeof address, "http://c%u:9100", id % 10);
    char *argv[] = {"--ephemeral",
                    "--bind",
                    "0.0.0.0",
                    "--raft-node-id",
                    number,
                    is_spare ? "--advertise-address" : "--raft-peers",
                    is_spare ? address : peers.data,
                    is_spare ? "--raft-join" : "--raft"};
    struct option_sources sources = {.argc = ARRAY_COUNT(argv), .argv = argv};
    struct option_rest rest = {0};
    int rc = options_parse(coordinator_option_table, coordinator_option_count, &app->options, &sources, &rest, &why);
    if (rc == 0) rc = node_config_read(&app->node.config, &app->options, &why);
    if (rc != 0) fprintf(stderr, "%s\n", text_builder_cstr(&why));
    INVARIANT(rc == 0);
    option_rest_free(&rest);
    text_builder_free(&peers);
}
static void *app_create(struct sim *sim, uint32_t id, void *arg)
{
    struct app *app = mem_zalloc(sizeof *app);
    struct text_builder why = {0};
    app->cluster = arg;
    app->cluster->sim = sim;
    app->policy = PLAN_POLICY_DEFAULT;
    (void)snprintf(app->name, sizeof app->name, "c%u", id % 10);
    read_options(app, id);
    sim_register_app(sim, id, app);
    int rc = node_open(&app->node, rng_next(sim_rng(sim)), &why);
    INVARIANT(rc == 0);
    return app;
}
static void app_destroy(void *self)
{
    struct app *app = self;
    if (app->node.is_stopping)
        wire_run_until_stopped(wire_loop_of(net_loop_uv(app->node.loop)));
    else
        node_abandon(&app->node);
    node_free(&app->node);
    options_free(coordinator_option_table, coordinator_option_count, &app->options);
    free(app);
}

struct control *cluster_node_control(void *app)
{
    return ((struct app *)app)->node.control;
}
struct plan_input cluster_node_plan_input(void *app)
{
    struct node *node = &((struct app *)app)->node;
    uint64_t now_ms = sim_now_ms(((struct app *)app)->cluster->sim);
    return (struct plan_input){.control = node->control,
                               .liveness = &node->liveness,
                               .policy = &((struct app *)app)->policy,
                               .now_ms = now_ms,
                               .wall_ms = now_ms + SIM_WALL_MS,
                               .node = node->config.id,
                               .ids = sim_rng(((struct app *)app)->cluster->sim)};
}
static void ignore(void *arg, int status, uint64_t index, int result)
{
    (void)arg, (void)status, (void)index, (void)result;
}
int cluster_node_propose(void *app, struct command *cmd)
{
    const struct backend *backend = &((struct app *)app)->node.backend;
    int rc = backend->propose(backend->self, cmd, 1000, ignore, NULL);
    command_free(cmd);
    return rc;
}

const struct sim_app cluster_app = {
    .create = app_create, .destroy = app_destroy, .hash = app_hash, .on_apply = app_apply};
