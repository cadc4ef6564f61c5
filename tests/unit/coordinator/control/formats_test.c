/* Tests when the format is raised, and where state may go while the workers run two releases. */
#include "common/base/mem.h"
#include "coordinator/control/apply/new_cluster.h"
#include "coordinator/control/state/formats.h"
#include "coordinator/control/state/health.h"
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

#define OLD "0.6.0"
#define NEW "0.7.0"

static int join(struct world *w, const char *id, uint64_t incarnation, const char *version)
{
    w->version = version;
    return world_join(w, id, incarnation);
}

static int put_member(struct world *w, uint32_t id, const char *version)
{
    struct command *cmd = world_command(w, COMMAND_MEMBER_PUT);
    cmd->member_put = (struct command_member_put){.node_id = id,
                                                  .address = command_text(cmd, TEXT("http://127.0.0.1:9100")),
                                                  .version = command_text(cmd, text_of(version))};
    return world_apply(w, cmd);
}

static int raise_format(struct world *w, uint32_t format)
{
    struct command *cmd = world_command(w, COMMAND_FORMAT_RAISED);
    cmd->format_raised.format = format;
    return world_apply(w, cmd);
}

static void check_held_back_by(struct world *w, const char *name)
{
    OWNED(text_list) names = {0};
    CHECK_INT(control_older_nodes(w->control, CONTROL_FORMAT, &names), 1);
    CHECK_STR(names.items[0], name);
    CHECK(!control_may_raise_format(w->control));
    CHECK_INT(raise_format(w, CONTROL_FORMAT), ERR_STALE);
    CHECK_INT(control_format(w->control), 10);
}

TEST(releases_are_ordered_by_their_numbers)
{
    CHECK_INT(version_formats("0.5.1").control, 10);
    CHECK_INT(version_formats("0.6.10").standby, 10);
    CHECK_INT(version_formats("0.10.0").control, CONTROL_FORMAT);
    CHECK_INT(version_formats(version_text()).control, CONTROL_FORMAT);
    CHECK_INT(version_formats(version_text()).standby, STANDBY_PROTOCOL);
}

TEST(format_is_raised_only_when_every_member_and_worker_has_it)
{
    struct world w;
    world_init(&w);
    CHECK(!control_may_raise_format(w.control));
    CHECK(put_member(&w, 1, NEW) == 0 && put_member(&w, 2, NULL) == 0);
    check_held_back_by(&w, "coordinator 2");
    CHECK_INT(put_member(&w, 2, OLD), 0);
    check_held_back_by(&w, "coordinator 2");
    CHECK(join(&w, "w1", 1, OLD) == 0 && put_member(&w, 2, NEW) == 0);
    check_held_back_by(&w, "worker w1");
    CHECK_INT(join(&w, "w1", 2, NEW), 0);
    CHECK(control_may_raise_format(w.control));
    CHECK_INT(raise_format(&w, CONTROL_FORMAT), 0);
    CHECK_INT(control_format(w.control), CONTROL_FORMAT);
    CHECK(!control_may_raise_format(w.control) && world_survives_snapshot(&w));
    CHECK_INT(raise_format(&w, CONTROL_FORMAT), ERR_STALE);
    CHECK_INT(raise_format(&w, CONTROL_FORMAT + 1), ERR_UNSUPPORTED);
    world_free(&w);
}

TEST(lost_worker_holds_the_format_back_until_it_is_dead_and_cannot_rejoin_afterwards)
{
    struct world w;
    world_init(&w);
    CHECK(put_member(&w, 1, NEW) == 0 && join(&w, "w1", 1, OLD) == 0 && world_lose(&w, "w1") == 0);
    world_advance(&w, w.policy.forget_after_ms - 1);
    (void)world_run(&w);
    check_held_back_by(&w, "worker w1");
    world_advance(&w, 1);
    (void)world_run(&w);
    CHECK(control_may_raise_format(w.control));
    CHECK_INT(raise_format(&w, CONTROL_FORMAT), 0);
    CHECK_INT(join(&w, "w1", 2, OLD), ERR_STALE);
    CHECK_INT(join(&w, "w1", 2, NEW), 0);
    world_free(&w);
}

TEST(snapshot_names_no_format_before_the_switch_and_a_later_format_is_refused)
{
    struct world w;
    OWNED(bytes_buffer) before = {0}, later = {0};
    world_init(&w);
    control_snapshot(w.control, &before);
    CHECK(memmem(before.data, before.length, "format", strlen("format")) == NULL);
    w.control->raised_format = CONTROL_FORMAT + 1;
    control_snapshot(w.control, &later);
    CHECK_INT(control_restore(w.control, bytes_buffer_view(&later)), ERR_CORRUPT);
    world_free(&w);
}

/* p0 has its state on w1, and w2 runs the previous release. */
static const struct instance *start_on(struct world *w, const char *version)
{
    world_init(w);
    INVARIANT(join(w, "w1", 1, version) == 0 && world_deploy(w, 1) == 0);
    INVARIANT(join(w, "w2", 1, OLD) == 0 && world_report_primary(w, "p0", 0, 0) == 0);
    return world_instance(w, "p0");
}

TEST(restored_cluster_keeps_its_format_while_it_waits_for_the_workers)
{
    struct world w;
    (void)start_on(&w, OLD);
    w.control->cluster_id = mem_strdup("original");
    control_move_to_new_cluster(w.control, "restored", w.wall_ms);
    w.index = w.control->applied_index;
    CHECK_INT(put_member(&w, 1, NEW), 0);
    CHECK_INT(join(&w, "w3", 1, NEW), 0);
    CHECK(!control_may_raise_format(w.control));
    world_free(&w);
}

TEST(cluster_with_pipelines_keeps_its_format_until_a_worker_is_connected)
{
    struct world w;
    world_init(&w);
    CHECK(put_member(&w, 1, NEW) == 0 && world_deploy(&w, 1) == 0);
    CHECK(!control_may_raise_format(w.control));
    CHECK_INT(join(&w, "w1", 1, NEW), 0);
    CHECK(control_may_raise_format(w.control));
    world_free(&w);
}

TEST(new_primary_gets_only_a_new_standby_and_readiness_does_not_wait_for_an_old_one)
{
    struct world w;
    const struct instance *instance = start_on(&w, NEW);
    CHECK_STR(world_plan(&w), "");
    CHECK_INT(control_standbys_pending(w.control), 0);
    CHECK_STR(instance_standby_obstacle(w.control, instance), "the other workers run an older version of perun");
    CHECK_INT(join(&w, "w3", 1, NEW), 0);
    CHECK_INT(control_standbys_pending(w.control), 1);
    (void)world_run(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1~w3@2");
    world_free(&w);
}

TEST(old_primary_gets_a_new_standby)
{
    struct world w;
    (void)start_on(&w, OLD);
    CHECK_INT(join(&w, "w2", 2, NEW), 0);
    (void)world_run(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1~w2@2");
    world_free(&w);
}

TEST(state_of_a_new_worker_is_never_moved_to_an_old_one)
{
    struct world w;
    const struct instance *instance = start_on(&w, NEW);
    struct plan_input in = {.control = w.control, .policy = &w.policy, .wall_ms = w.wall_ms, .ids = &w.ids};
    enum placement_obstacle obstacle;
    struct command *cmd;
    CHECK_INT(plan_migrate(&in, instance, control_worker(w.control, "w2"), &obstacle, &cmd), ERR_REFUSED);
    CHECK_INT(obstacle, PLACEMENT_OLDER);
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
    CHECK_STR(world_plan(&w), "");
    CHECK_INT(join(&w, "w2", 2, NEW), 0);
    (void)world_run(&w);
    CHECK_STR(instance->target.worker->id, "w2");
    world_free(&w);
}

TEST(edit_that_names_an_old_worker_leaves_the_state_on_the_new_one)
{
    struct world w;
    const struct instance *instance = start_on(&w, NEW);
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p0','source':'s1','worker_affinity':'w2'}]}", NULL), 0);
    (void)world_run(&w);
    CHECK_STR(instance_next(instance)->worker->id, "w1");
    world_free(&w);
}

TEST(deployment_prefers_new_workers_and_rebalancing_stays_within_a_release)
{
    struct world w;
    world_init(&w);
    CHECK(join(&w, "w1", 1, OLD) == 0 && join(&w, "w2", 1, NEW) == 0 && world_deploy(&w, 4) == 0);
    CHECK_INT(control_worker(w.control, "w2")->assigned_count, 4);
    world_settle(&w);
    struct plan_input in = {.control = w.control, .policy = &w.policy, .wall_ms = w.wall_ms, .ids = &w.ids};
    CHECK(plan_rebalance(&in) == NULL);
    CHECK_INT(join(&w, "w1", 2, NEW), 0);
    struct command *cmd = plan_rebalance(&in);
    CHECK(cmd != NULL && cmd->assigned.moves.count == 2);
    command_free(cmd);
    world_free(&w);
}

TEST(memory_conditions_and_losses_wait_for_format_11)
{
    for (uint32_t format = 10; format <= 11; format++) {
        struct world w;
        world_init(&w);
        CHECK(put_member(&w, 1, NEW) == 0 && join(&w, "w1", 1, NEW) == 0 && world_deploy(&w, 1) == 0);
        world_settle(&w);
        w.control->raised_format = format;
        const struct worker *worker = control_worker(w.control, "w1");
        struct condition_report report = {
            .pipeline_id = world_instance(&w, "p0")->pipeline_id, .epoch = 1, .seq = 1, .is_active = true};
        report.type = "memory_low";
        CHECK_INT(health_report_is_due(w.control, worker, &report, w.wall_ms), format == 11);
        report.type = "memory_hold";
        CHECK_INT(health_report_is_due(w.control, worker, &report, w.wall_ms), format == 11);
        liveness_closed(&w.liveness, "w1", worker->session, 1, WORKER_REASON_LOW_MEMORY, w.now_ms);
        world_run(&w);
        CHECK_STR(worker_reason_name(worker->lost_cause), format == 11 ? "low_memory" : "closed");
        world_free(&w);
    }
}
