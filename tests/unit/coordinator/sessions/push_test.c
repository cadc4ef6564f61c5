/* Tests the messages that push assignments to workers. */
#include <stdlib.h>

#include "common/base/mem.h"
#include "coordinator/control/plan/plan.h"
#include "coordinator/sessions/push.h"
#include "tests/unit/coordinator/sessions/state.h"
#include "tests/unit/test.h"

struct world {
    struct state state;
    struct push push;
    struct text_builder received; /* One line per message, with its type, pipeline and epoch. */
    struct text_builder urls; /* State transfer and standby URLs of the last assignment. */
};

static void on_message(void *arg, struct text message)
{
    struct world *world = arg;
    struct arena arena = {0};
    struct text_builder why = {0};
    struct ws_frame frame;
    INVARIANT(ws_frame_read(&frame, &arena, message, &why) == 0);
    text_append_cstr(&world->received, ws_frame_kind_name(frame.kind));
    const struct run_assignment *list =
        frame.kind == WS_FRAME_DESIRED ? frame.desired.assignments : &frame.assign.assignment;
    uint32_t count = frame.kind == WS_FRAME_DESIRED ? frame.desired.assignments_count : frame.kind == WS_FRAME_ASSIGN;
    for (uint32_t i = 0; i < count; i++) {
        text_append_format(&world->received, " %s/%s@%u%s%s", list[i].group, list[i].name, (unsigned)list[i].epoch,
                           list[i].is_paused ? " paused" : "", list[i].is_standby ? " standby" : "");
        if (list[i].standby.epoch != 0)
            text_append_format(&world->received, " standby@%u", (unsigned)list[i].standby.epoch);
    }
    text_builder_clear(&world->urls);
    if (count > 0 && list[count - 1].target.url != NULL) text_append_cstr(&world->urls, list[count - 1].target.url);
    if (count > 0 && list[count - 1].standby.url != NULL) text_append_cstr(&world->urls, list[count - 1].standby.url);
    for (uint32_t i = 0; frame.kind == WS_FRAME_DESIRED && i < frame.desired.undeployed_count; i++)
        text_append_format(&world->received, " without %s", frame.desired.undeployed[i]);
    if (frame.kind == WS_FRAME_REVOKE)
        text_append_format(&world->received, " @%u%s", (unsigned)frame.revoke.epoch,
                           frame.revoke.is_undeployed ? " undeployed" : "");
    text_append_char(&world->received, '\n');
    arena_free(&arena);
}

static void on_oversized(void *arg, const struct run_assignment *assignment)
{
    struct world *world = arg;
    text_append_format(&world->received, "oversized: %s/%s@%u\n", assignment->group, assignment->name,
                       (unsigned)assignment->epoch);
}

static const char *step(struct world *world, const char *worker)
{
    struct ws_desired_sink sink = {.arg = world, .send = on_message, .on_oversized = on_oversized};
    text_builder_clear(&world->received);
    push_step(&world->push, world->state.control, control_worker(world->state.control, worker), &sink);
    return text_builder_cstr(&world->received);
}

static void world_init(struct world *world)
{
    *world = (struct world){0};
    state_init(&world->state);
    state_join(&world->state, "w-1", 1);
}

static void world_free(struct world *world)
{
    push_free(&world->push);
    text_builder_free(&world->received);
    text_builder_free(&world->urls);
    state_free(&world->state);
}

TEST(push_sends_the_full_set_first_and_then_only_changes)
{
    struct world world;
    world_init(&world);
    state_deploy(&world.state, "a");
    CHECK_STR(step(&world, "w-1"), "Desired a/p@1\n");
    CHECK_STR(step(&world, "w-1"), "");
    state_deploy(&world.state, "b");
    CHECK_STR(step(&world, "w-1"), "Assign b/p@1\n");
    state_delete(&world.state, "a");
    CHECK_STR(step(&world, "w-1"), "Revoke @1 undeployed\n");
    CHECK_STR(step(&world, "w-1"), "");
    world_free(&world);
}

/* A reconnecting worker lists its pipelines and is notified of those that were deleted. This applies to both WebSocket
 * and REST. */
TEST(reconnected_worker_is_notified_of_deleted_pipelines)
{
    struct world world;
    struct arena arena = {0};
    struct wire_desired response;
    world_init(&world);
    state_deploy(&world.state, "a");
    const char *id = group_instance(control_group(world.state.control, "a"), "p")->pipeline_id;
    const struct run_report running[] = {{.pipeline_id = id, .epoch = 1}, {.pipeline_id = "deleted", .epoch = 4}};
    for (size_t i = 0; i < ARRAY_COUNT(running); i++) push_claim(&world.push, running[i].pipeline_id, running[i].epoch);
    CHECK_STR(step(&world, "w-1"), "Desired a/p@1 without deleted\n");
    push_claim(&world.push, "too late", 1);
    CHECK_STR(step(&world, "w-1"), "");
    push_desired(world.state.control, control_worker(world.state.control, "w-1"), running, ARRAY_COUNT(running), &arena,
                 &response);
    CHECK_INT(response.assignments_count, 1);
    CHECK_INT(response.undeployed_count, 1);
    CHECK_STR(response.undeployed[0], "deleted");
    arena_free(&arena);
    world_free(&world);
}

/* Deletions are also reported when the full desired set is resent on an existing connection. */
TEST(resent_desired_set_lists_deleted_pipelines)
{
    struct world world;
    struct text_builder expected = {0};
    world_init(&world);
    state_deploy(&world.state, "a");
    text_append_format(&expected, "Desired without %s\n",
                       group_instance(control_group(world.state.control, "a"), "p")->pipeline_id);
    (void)step(&world, "w-1");
    push_heartbeat(&world.push, world.push.sent_index);
    push_heartbeat(&world.push, 0);
    state_delete(&world.state, "a");
    CHECK_STR(step(&world, "w-1"), text_builder_cstr(&expected));
    text_builder_free(&expected);
    world_free(&world);
}

static void report_with_state(struct world *world, const char *worker, const char *group, uint64_t epoch,
                              enum run_state state, bool has_state, uint64_t standby)
{
    struct command *c = command_new(COMMAND_REPORTED, 1000, 1);
    c->reported.reports.items = command_items(c, 1, sizeof *c->reported.reports.items);
    c->reported.reports.count = 1;
    c->reported.reports.items[0] = (struct command_report){
        .worker_id = command_text(c, text_of(worker)),
        .epoch = epoch,
        .state = state,
        .has_feed = has_state,
        .has_state = has_state,
        .standby = standby,
        .pipeline_id =
            command_text(c, text_of(group_instance(control_group(world->state.control, group), "p")->pipeline_id))};
    state_apply(&world->state, c);
}

static void report(struct world *world, const char *worker, const char *group, uint64_t epoch, enum run_state state)
{
    report_with_state(world, worker, group, epoch, state, false, 0);
}

static void migrate(struct world *world, const char *group, const char *to)
{
    struct plan_policy policy = PLAN_POLICY_DEFAULT;
    struct plan_input input = {
        .control = world->state.control, .policy = &policy, .wall_ms = 1000, .node = 1, .ids = &world->state.ids};
    struct command *c = NULL;
    enum placement_obstacle obstacle;
    INVARIANT(plan_migrate(&input, group_instance(control_group(world->state.control, group), "p"),
                           control_worker(world->state.control, to), &obstacle, &c) == 0);
    state_apply(&world->state, c);
}

/* A move revokes the source without the undeployed flag, so the broker session is kept for the target. */
TEST(move_pauses_the_target_revokes_the_source_and_starts_the_target)
{
    struct world world;
    struct push target = {0}, source;
    world_init(&world);
    state_deploy(&world.state, "a");
    report(&world, "w-1", "a", 1, RUN_RUNNING);
    CHECK_STR(step(&world, "w-1"), "Desired a/p@1\n");
    state_join(&world.state, "w-2", 1);
    migrate(&world, "a", "w-2");
    CHECK_STR(step(&world, "w-1"), "");
    source = world.push;
    world.push = target;
    CHECK_STR(step(&world, "w-2"), "Desired a/p@2 paused\n");
    report(&world, "w-2", "a", 2, RUN_PREPARED);
    CHECK_STR(step(&world, "w-2"), "");
    target = world.push;
    world.push = source;
    CHECK_STR(step(&world, "w-1"), "Revoke @1\n");
    report(&world, "w-1", "a", 1, RUN_STOPPED);
    CHECK_STR(step(&world, "w-1"), "");
    source = world.push;
    world.push = target;
    CHECK_STR(step(&world, "w-2"), "Assign a/p@2\n");
    report(&world, "w-2", "a", 2, RUN_RUNNING);
    CHECK_STR(step(&world, "w-2"), "");
    push_free(&source);
    world_free(&world);
}

static void assign(struct world *world, const char *group, const char *to, uint64_t after_epoch,
                   enum move_reason reason)
{
    struct command *c = command_new(COMMAND_ASSIGNED, 1000, 1);
    const struct instance *instance = group_instance(control_group(world->state.control, group), "p");
    struct command_move *move = command_items(c, 1, sizeof *move);
    *move = (struct command_move){.pipeline_id = command_text(c, text_of(instance->pipeline_id)),
                                  .worker_id = command_text(c, text_of(to)),
                                  .after_epoch = after_epoch,
                                  .reason = reason};
    c->assigned.moves.items = move;
    c->assigned.moves.count = 1;
    state_apply(&world->state, c);
}

/* Checks the messages that are pushed to w-1 and then to w-2. */
static void check_both(struct world *world, struct push *second, const char *first_expected,
                       const char *second_expected)
{
    CHECK_STR(step(world, "w-1"), first_expected);
    struct push first = world->push;
    world->push = *second;
    CHECK_STR(step(world, "w-2"), second_expected);
    *second = world->push;
    world->push = first;
}

TEST(standby_changes_are_pushed_to_both_workers_without_a_new_primary_epoch)
{
    struct world world;
    struct push second = {0};
    world_init(&world);
    state_join(&world.state, "w-2", 1);
    state_deploy(&world.state, "a");
    report_with_state(&world, "w-1", "a", 1, RUN_RUNNING, true, 0);
    check_both(&world, &second, "Desired a/p@1\n", "Desired\n");
    assign(&world, "a", "w-2", 1, MOVE_STANDBY);
    CHECK_STR(step(&world, "w-1"), "Assign a/p@1 standby@2\n");
    const char *id = group_instance(control_group(world.state.control, "a"), "p")->pipeline_id,
               *ticket = strstr(text_builder_cstr(&world.urls), "&ticket=");
    struct text_builder url = {0};
    text_append_format(&url, "http://w-2/api/v1/pipelines/%s/standby?epoch=1&for=2", id);
    CHECK(strncmp(text_builder_cstr(&world.urls), text_builder_cstr(&url), url.length) == 0 &&
          ticket == text_builder_cstr(&world.urls) + url.length);
    text_builder_free(&url);
    check_both(&world, &second, "", "Assign a/p@2 paused standby\n");
    /* The standby needs no URL, because the primary sends it the state. */
    CHECK_STR(text_builder_cstr(&world.urls), "");
    report_with_state(&world, "w-2", "a", 2, RUN_PREPARED, true, 0);
    report_with_state(&world, "w-1", "a", 1, RUN_RUNNING, true, 2);
    check_both(&world, &second, "", "");
    /* The primary fails, and w-2 takes over with its replicated state. */
    report_with_state(&world, "w-1", "a", 1, RUN_FAILED, true, 2);
    check_both(&world, &second, "Revoke @1\n", "Assign a/p@2\n");
    CHECK_STR(text_builder_cstr(&world.urls), "");
    report_with_state(&world, "w-2", "a", 2, RUN_RUNNING, true, 0);
    assign(&world, "a", "w-1", 2, MOVE_STANDBY);
    check_both(&world, &second, "Assign a/p@3 paused standby\n", "Assign a/p@2 standby@3\n");
    report_with_state(&world, "w-1", "a", 3, RUN_FAILED, false, 0);
    check_both(&world, &second, "Revoke @3\n", "Assign a/p@2\n");
    push_free(&second);
    world_free(&world);
}

static void put_large_connector(struct state *state, const char *name)
{
    struct command *c = command_new(COMMAND_CONNECTOR_PUT, 1000, 1);
    char *value = mem_zalloc(LIMIT_WS_MESSAGE_BYTES_MAX + 1);
    memset(value, 'x', LIMIT_WS_MESSAGE_BYTES_MAX);
    c->connector_put.name = command_text(c, text_of(name));
    c->connector_put.connector_type = command_text(c, TEXT("mqtt"));
    c->connector_put.params.items = command_items(c, 1, sizeof *c->connector_put.params.items);
    c->connector_put.params.items[c->connector_put.params.count++] =
        (struct command_label){.key = command_text(c, TEXT("password")), .value = command_text(c, text_of(value))};
    state_apply(state, c);
    free(value);
}

TEST(oversized_assignment_is_reported_and_omitted)
{
    struct world world;
    world_init(&world);
    put_large_connector(&world.state, "mq");
    state_deploy_using(&world.state, "a", "mq");
    CHECK_STR(step(&world, "w-1"), "oversized: a/p@1\nDesired\n");
    state_deploy_using(&world.state, "b", "mq");
    state_deploy(&world.state, "c");
    CHECK_STR(step(&world, "w-1"), "oversized: b/p@1\nAssign c/p@1\n");
    CHECK_STR(step(&world, "w-1"), "");
    world_free(&world);
}

TEST(empty_desired_set_is_sent_once)
{
    struct world world;
    world_init(&world);
    CHECK_STR(step(&world, "w-1"), "Desired\n");
    CHECK_STR(step(&world, "w-1"), "");
    world_free(&world);
}

TEST(a_new_incarnation_gets_new_epochs)
{
    struct world world;
    world_init(&world);
    state_deploy(&world.state, "a");
    (void)step(&world, "w-1");
    state_join(&world.state, "w-1", 2);
    CHECK_STR(step(&world, "w-1"), "Assign a/p@2\n");
    world_free(&world);
}

TEST(persistently_lagging_heartbeat_triggers_a_full_resend)
{
    struct world world;
    world_init(&world);
    state_deploy(&world.state, "a");
    (void)step(&world, "w-1");
    uint64_t sent = world.push.sent_index;
    push_heartbeat(&world.push, sent - 1); /* This heartbeat may have been sent before the push arrived. */
    CHECK_STR(step(&world, "w-1"), "");
    push_heartbeat(&world.push, sent);
    CHECK_STR(step(&world, "w-1"), "");
    push_heartbeat(&world.push, sent - 1);
    CHECK_STR(step(&world, "w-1"), "Desired a/p@1\n");
    world_free(&world);
}
