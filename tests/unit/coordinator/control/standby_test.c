/* Tests standby placement and takeover for stateful pipelines. */
#include <stdio.h>

#include "coordinator/control/state/copies.h"
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

/* Sets up the stateful pipeline p0 on w1, and the idle workers w2 and w3. */
static void setup_with(struct world *w, bool has_disks)
{
    world_init(w);
    w->has_disks = has_disks;
    CHECK_INT(world_join(w, "w1", 1), 0);
    CHECK_INT(world_deploy(w, 1), 0);
    CHECK_INT(world_join(w, "w2", 1), 0);
    CHECK_INT(world_join(w, "w3", 1), 0);
    CHECK_INT(world_report_primary(w, "p0", 0, 0), 0);
}

static void setup(struct world *w)
{
    setup_with(w, false);
}

/* Sets up the stateful pipeline p0 on w1, an in-sync standby on w2 at epoch 2, and the idle worker w3. */
static void setup_in_sync_with(struct world *w, bool has_disks)
{
    setup_with(w, has_disks);
    CHECK_INT(world_run(w), 1);
    CHECK_INT(world_report_primary(w, "p0", 2, 0), 0);
    CHECK_STR(world_show(w, "p0"), "p0 Running w1@1+w2@2");
}

static void setup_in_sync(struct world *w)
{
    setup_in_sync_with(w, false);
}

static void teardown(struct world *w)
{
    CHECK(world_survives_snapshot(w));
    world_free(w);
}

TEST(stateful_pipeline_gets_a_standby)
{
    struct world w;
    world_init(&w);
    CHECK_INT(world_join(&w, "w1", 1), 0);
    CHECK_INT(world_join(&w, "w2", 1), 0);
    CHECK_INT(world_deploy(&w, 2), 0);
    world_settle(&w);
    CHECK_STR(world_plan(&w), "");
    CHECK_INT(world_report_primary(&w, "p0", 0, 0), 0);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@2>w2 standby\n");
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1~w2@2");
    CHECK_STR(world_show(&w, "p1"), "p1 Running w2@1");
    CHECK_INT(world_report(&w, "w2", "g", "p0", 2, RUN_PREPARED), 0);
    CHECK_INT(world_report_primary(&w, "p0", 2, 0), 0);
    CHECK_STR(world_events(&w), "standby_in_sync");
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1+w2@2");
    CHECK_INT(world_report_primary(&w, "p0", 2, 0), 0);
    CHECK_STR(world_events(&w), "");
    CHECK_STR(world_plan(&w), "");
    teardown(&w);
}

TEST(failing_standbys_are_tried_in_turn)
{
    static const char *const workers[] = {"w2", "w3", "w4"};
    struct world w;
    setup(&w);
    CHECK_INT(world_join(&w, "w4", 1), 0);
    for (uint32_t i = 0; i < 6; i++) {
        CHECK_INT(world_run(&w), 1);
        CHECK_STR(world_instance(&w, "p0")->standby.worker->id, workers[i % 3]);
        CHECK_INT(world_report(&w, workers[i % 3], "g", "p0", 2 + i, RUN_FAILED), 0);
        w.wall_ms += 30000;
    }
    teardown(&w);
}

TEST(a_standby_in_sync_takes_over_at_its_own_epoch)
{
    struct world w;
    setup_in_sync(&w);
    world_close(&w, "w1");
    CHECK_STR(world_plan(&w), "WORKER_LOST w1 closed p0@3>w2 failover\n");
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_events(&w), "worker_lost migration_started");
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    CHECK(!instance_is_target_paused(world_instance(&w, "p0")));
    CHECK_INT(world_report(&w, "w2", "g", "p0", 2, RUN_RUNNING), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w2@2");
    CHECK_INT(world_instance(&w, "p0")->states_lost, 0);
    CHECK_INT(world_report_primary(&w, "p0", 0, 0), 0);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@3>w3 standby\n");
    teardown(&w);
}

/* Builds a command that marks w1 as lost and moves p0 to `target`, as if planned when p0's last epoch was 2. */
static struct command *loss_command(struct world *w, const char *target)
{
    struct command *cmd = world_command(w, COMMAND_WORKER_LOST);
    struct command_move *move = command_items(cmd, 1, sizeof *move);
    *move = (struct command_move){.pipeline_id = command_text(cmd, text_of(world_instance(w, "p0")->pipeline_id)),
                                  .after_epoch = 2,
                                  .worker_id = command_text(cmd, text_of(target)),
                                  .reason = MOVE_FAILOVER};
    cmd->worker_lost = (struct command_worker_lost){.id = command_text(cmd, TEXT("w1")),
                                                    .incarnation = 1,
                                                    .cause = WORKER_REASON_CLOSED,
                                                    .session = control_worker(w->control, "w1")->session,
                                                    .moves = {move, 1}};
    return cmd;
}

/* The failover plan may predate the in-sync report, or may contain no target at all. */
TEST(in_sync_standby_takes_over_regardless_of_the_planned_target)
{
    struct world w;
    setup(&w);
    CHECK_INT(world_run(&w), 1);
    struct command *cmd = loss_command(&w, "w3");
    CHECK_INT(world_report_primary(&w, "p0", 2, 0), 0);
    CHECK_INT(world_apply(&w, cmd), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    teardown(&w);
    setup_in_sync(&w);
    CHECK_INT(world_lose(&w, "w1"), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    teardown(&w);
}

TEST(standby_that_is_not_in_sync_does_not_take_over)
{
    struct world w;
    setup(&w);
    CHECK_INT(world_run(&w), 1);
    world_close(&w, "w1");
    CHECK_INT(world_run(&w), 2);
    CHECK_STR(world_show(&w, "p0"), "p0 WaitingForState w1@1");
    CHECK_STR(world_events(&w), "placement_waiting");
    teardown(&w);
}

/* The order of the log entries decides whether the standby or the primary failed first. */
TEST(standby_reported_as_lost_does_not_take_over)
{
    struct world w;
    setup_in_sync(&w);
    CHECK_INT(world_report_primary(&w, "p0", 0, 2), 0);
    CHECK_STR(world_events(&w), "standby_failed");
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    /* The primary is notified to continue without a standby. */
    CHECK_INT(control_worker(w.control, "w1")->desired_index, w.index);
    CHECK_INT(world_report_primary(&w, "p0", 2, 0), 0); /* This in-sync report is stale. */
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    CHECK_INT(world_lose(&w, "w1"), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Failed w1@1");
    teardown(&w);
}

TEST(standby_loss_report_after_a_takeover_is_ignored)
{
    struct world w;
    setup_in_sync(&w);
    CHECK_INT(world_lose(&w, "w1"), 0);
    CHECK_INT(world_join(&w, "w1", 1), 0);
    CHECK_INT(world_report_primary(&w, "p0", 0, 2), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    teardown(&w);
}

TEST(standby_takes_over_when_the_primary_fails_or_restarts)
{
    struct world w;
    setup_in_sync(&w);
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_FAILED), 0);
    CHECK_STR(world_events(&w), "placement_failed");
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    teardown(&w);
    setup_in_sync(&w);
    CHECK_INT(world_join(&w, "w1", 2), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    CHECK_INT(instance_desired_epoch(world_instance(&w, "p0"), control_worker(w.control, "w1")), 0);
    teardown(&w);
}

TEST(standby_is_removed_when_its_worker_is_lost_drained_or_restarted)
{
    struct world w;
    setup_in_sync(&w);
    CHECK_INT(world_lose(&w, "w2"), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    CHECK_INT(control_worker(w.control, "w1")->desired_index, w.index);
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1~w3@3");
    CHECK_INT(world_drain(&w, "w3", WORKER_REASON_DRAIN, 0), 0);
    CHECK_STR(world_events(&w), "worker_draining worker_drained");
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    CHECK_STR(instance_standby_obstacle(w.control, world_instance(&w, "p0")), "only one worker");
    teardown(&w);
    setup_in_sync(&w);
    CHECK_INT(world_join(&w, "w2", 2), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    teardown(&w);
}

/* The pipeline waits, regardless of which loss is applied first. */
TEST(losing_primary_and_standby_together_starts_a_wait)
{
    static const char *const ids[][2] = {{"w1", "w2"}, {"w2", "w1"}};
    for (size_t i = 0; i < ARRAY_COUNT(ids); i++) {
        struct world w;
        world_init(&w);
        for (size_t k = 0; k < 2; k++) CHECK_INT(world_join(&w, ids[i][k], 1), 0);
        CHECK_INT(world_deploy(&w, 1), 0);
        CHECK_INT(world_report_primary(&w, "p0", 0, 0), 0);
        CHECK_INT(world_run(&w), 1);
        CHECK_INT(world_report_primary(&w, "p0", 2, 0), 0);
        CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1+w2@2");
        CHECK_INT(world_join(&w, "w3", 1), 0);
        world_close(&w, "w1");
        world_close(&w, "w2");
        CHECK_INT(world_run(&w), 3);
        CHECK_INT(world_instance(&w, "p0")->status, INSTANCE_WAITING_FOR_STATE);
        teardown(&w);
    }
}

TEST(failed_standby_is_retried_on_another_worker_with_backoff)
{
    struct world w;
    setup(&w);
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(world_report(&w, "w2", "g", "p0", 2, RUN_FAILED), 0);
    CHECK_STR(world_events(&w), "standby_failed");
    CHECK_STR(instance_standby_obstacle(w.control, world_instance(&w, "p0")), "broken");
    CHECK_STR(world_plan(&w), "ASSIGNED p0@3>w3 standby\n");
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(world_report(&w, "w3", "g", "p0", 3, RUN_FAILED), 0);
    CHECK_STR(world_events(&w), ""); /* A repeated error adds no history event. */
    CHECK_STR(world_plan(&w), "");
    world_advance(&w, 1000);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@4>w2 standby\n");
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(world_report(&w, "w2", "g", "p0", 4, RUN_FAILED), 0);
    world_advance(&w, 1999);
    CHECK_STR(world_plan(&w), "");
    world_advance(&w, 1);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@5>w3 standby\n");
    teardown(&w);
}

/* A standby needs as much memory as its primary. Replacing it at once could crash more workers and get their pipelines
 * quarantined by mistake (see quarantine.c). */
TEST(standby_replacement_is_delayed_after_an_oom_crash)
{
    struct world w;
    setup_in_sync(&w);
    const struct worker *worker = control_worker(w.control, "w2");
    liveness_closed(&w.liveness, "w2", worker->session, worker->coordinator, WORKER_REASON_OUT_OF_MEMORY, w.now_ms);
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    world_advance(&w, 19999);
    CHECK_STR(world_plan(&w), "");
    world_advance(&w, 1);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@3>w3 standby\n");
    teardown(&w);
}

TEST(lost_in_sync_standby_is_always_replaced_within_a_second)
{
    struct world w;
    setup(&w);
    for (uint64_t epoch = 2; epoch < 12; epoch++) {
        CHECK_INT(world_run(&w), 1);
        CHECK_INT(world_report_primary(&w, "p0", epoch, 0), 0);
        CHECK_INT(world_report_primary(&w, "p0", 0, epoch), 0);
        world_advance(&w, 1000);
    }
    teardown(&w);
}

TEST(standby_that_does_not_sync_in_time_is_replaced)
{
    struct world w;
    setup(&w);
    CHECK_INT(world_run(&w), 1);
    world_advance(&w, 59999);
    CHECK_STR(world_plan(&w), "");
    world_advance(&w, 1);
    CHECK_STR(world_plan(&w), "REPORTED\n");
    CHECK_INT(world_run(&w), 2);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1~w3@3");
    teardown(&w);
}

static void setup_updating(struct world *w)
{
    setup_in_sync(w);
    CHECK_INT(world_put(w, "{'name':'g','pipelines':[{'name':'p0','source':'t'}]}", NULL), 0);
    CHECK_STR(world_show(w, "p0"), "p0 Deploying w1@3+w2@2");
}

TEST(a_stalled_journal_stays_in_sync_at_its_earlier_epoch)
{
    struct world w;
    setup_updating(&w);
    const struct instance *instance = world_instance(&w, "p0");
    CHECK_INT(world_report_stalled(&w, instance), 0);
    CHECK_INT(instance->copies.primary.epoch, 1);
    CHECK_INT(world_report_primary(&w, "p0", 0, 0), 0);
    CHECK_INT(instance->copies.primary.epoch, 3);
    teardown(&w);
}

TEST(standby_takes_over_with_the_stored_program_before_it_is_renewed)
{
    struct world w;
    setup_updating(&w);
    world_close(&w, "w1");
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@3>w2@4");
    CHECK_STR(instance_program_at(world_instance(&w, "p0"), 4).pipeline->source, "t");
    CHECK_INT(world_instance(&w, "p0")->copies.primary.epoch, 2);
    CHECK_INT(world_report_feed(&w, "w2", world_instance(&w, "p0"), 4, 0, 0), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w2@4");
    teardown(&w);
}

TEST(standby_takes_over_with_the_new_program_once_its_primary_may_edit)
{
    struct world w;
    setup_updating(&w);
    CHECK_INT(world_report_edit(&w, world_instance(&w, "p0")), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@3+w2@4");
    world_close(&w, "w1");
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@3>w2@4");
    CHECK_STR(instance_program_at(world_instance(&w, "p0"), 4).pipeline->source, "t");
    CHECK_INT(world_instance(&w, "p0")->copies.primary.epoch, 2);
    teardown(&w);
}

static void begin_shutdown(struct world *w, const char *id)
{
    struct command *cmd = world_command(w, COMMAND_WORKER_DRAINING);
    cmd->worker_draining = (struct command_worker_draining){
        .id = command_text(cmd, text_of(id)), .reason = WORKER_REASON_DRAIN, .is_leaving = true};
    CHECK_INT(world_apply(w, cmd), 0);
}

TEST(standby_takes_over_from_a_worker_that_shuts_down_during_an_update)
{
    for (int variant = 0; variant < 4; variant++) {
        bool is_renewed = variant & 1, reports_stop = variant & 2;
        struct world w;
        setup_updating(&w);
        if (is_renewed) CHECK_INT(world_report_edit(&w, world_instance(&w, "p0")), 0);
        begin_shutdown(&w, "w1");
        CHECK_STR(world_plan(&w), "");
        if (reports_stop)
            CHECK_INT(world_report(&w, "w1", "g", "p0", 3, RUN_STOPPED), 0);
        else
            world_close(&w, "w1");
        (void)world_run(&w);
        CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@3>w2@4");
        CHECK_STR(world_instance(&w, "p0")->copies.primary.worker, "w2");
        teardown(&w);
    }
}

TEST(worker_that_shuts_down_switches_to_the_standby_when_the_update_ends)
{
    struct world w;
    setup_updating(&w);
    CHECK_INT(world_report_edit(&w, world_instance(&w, "p0")), 0);
    begin_shutdown(&w, "w1");
    CHECK_INT(world_report_primary(&w, "p0", 2, 0), 0);
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@3>w2@4");
    CHECK(world_instance(&w, "p0")->target_was_standby);
    teardown(&w);
}

TEST(drain_waits_for_an_edit_and_then_switches_to_the_standby)
{
    struct world w;
    setup_in_sync(&w);
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p0','source':'t'}]}", NULL), 0);
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
    CHECK_STR(world_plan(&w), "");
    CHECK_INT(world_report_edit(&w, world_instance(&w, "p0")), 0);
    CHECK_STR(world_plan(&w), "");
    CHECK_INT(world_report_primary(&w, "p0", 2, 0), 0);
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@3>w2@4");
    CHECK(world_instance(&w, "p0")->target_was_standby);
    teardown(&w);
}

static void setup_disconnected_after_an_edit(struct world *w)
{
    setup_updating(w);
    CHECK_INT(world_report_edit(w, world_instance(w, "p0")), 0);
    CHECK_INT(world_report_waiting(w, "w1", "g", "p0", 3, "away", 0), 0);
    CHECK_STR(world_show(w, "p0"), "p0 Deploying w1@3+w2@4");
}

TEST(drain_switches_to_the_standby_after_an_edit_that_cannot_connect)
{
    struct world w;
    setup_disconnected_after_an_edit(&w);
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@3>w2@4");
    CHECK(world_instance(&w, "p0")->target_was_standby);
    teardown(&w);
}

TEST(disconnected_pipeline_keeps_its_standby_during_a_probe_and_another_edit)
{
    struct world w;
    setup_disconnected_after_an_edit(&w);
    world_advance(&w, w.policy.waiting_ms);
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@3>w3@5+w2@4");
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p0','source':'u'}]}", NULL), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@6+w2@4");
    teardown(&w);
}

TEST(disconnected_pipeline_replaces_a_lost_standby)
{
    struct world w;
    setup_disconnected_after_an_edit(&w);
    CHECK_INT(world_lose(&w, "w2"), 0);
    (void)world_run(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@3~w3@5");
    teardown(&w);
}

TEST(update_waits_for_a_move_that_keeps_the_standby)
{
    for (int is_source_lost = 0; is_source_lost < 2; is_source_lost++) {
        struct world w;
        setup_in_sync(&w);
        const struct instance *instance = world_instance(&w, "p0");
        CHECK_INT(world_move(&w, instance, "w3"), 0);
        CHECK_INT(world_report(&w, "w3", "g", "p0", 3, RUN_PREPARED), 0);
        begin_shutdown(&w, "w1");
        CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p0','source':'t'}]}", NULL), 0);
        CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w3@3+w2@2");
        if (is_source_lost) {
            world_close(&w, "w1");
            CHECK_INT(world_run(&w), 1);
        } else {
            CHECK_INT(world_report_primary(&w, "p0", 3, 0), 0);
            CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_STOPPED), 0);
        }
        CHECK_INT(world_report_feed(&w, instance->target.worker->id, instance, instance->target.epoch, 0, 0), 0);
        CHECK_STR(world_show(&w, "p0"), is_source_lost ? "p0 Deploying w2@4" : "p0 Deploying w3@4");
        CHECK_STR(instance_program_at(instance, 4).pipeline->source, "t");
        teardown(&w);
    }
}

TEST(renewed_standby_stays_through_another_edit_and_is_lost_under_its_first_epoch)
{
    struct world w;
    setup_updating(&w);
    CHECK_INT(world_report_edit(&w, world_instance(&w, "p0")), 0);
    CHECK_INT(world_report_primary(&w, "p0", 2, 0), 0);
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p0','source':'u'}]}", NULL), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@5+w2@4");
    CHECK_INT(world_report_edit(&w, world_instance(&w, "p0")), 0);
    CHECK_INT(world_report_primary(&w, "p0", 2, 0), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@5+w2@6");
    CHECK_INT(world_report_primary(&w, "p0", 0, 2), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@5");
    teardown(&w);
}

TEST(update_that_restarts_the_pipeline_removes_the_old_standby)
{
    struct world w;
    setup_updating(&w);
    CHECK_INT(world_report_primary(&w, "p0", 0, 2), 0);
    CHECK_STR(world_events(&w), "placement_running");
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@3");
    teardown(&w);
}

TEST(updated_pipeline_gets_a_standby_before_the_rollout_ends)
{
    struct world w;
    world_init(&w);
    CHECK_INT(world_join(&w, "w1", 1), 0);
    CHECK_INT(world_deploy(&w, 2), 0);
    world_settle(&w);
    CHECK_INT(world_join(&w, "w2", 1), 0);
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p0','source':'t'},{'name':'p1','source':'t'}]}", NULL),
              0);
    CHECK_INT(world_report_primary(&w, "p0", 0, 0), 0);
    CHECK_STR(world_show(&w, "p1"), "p1 Deploying w1@2");
    CHECK_STR(world_plan(&w), "ASSIGNED p0@3>w2 standby\n");
    teardown(&w);
}

TEST(drain_moves_the_pipeline_to_its_standby)
{
    struct world w;
    setup_in_sync(&w);
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    CHECK(instance_is_target_paused(world_instance(&w, "p0")));
    teardown(&w);
}

/* Both workers have the full state until the source reports that it has stopped. After that, the target is the state
 * holder. */
TEST(planned_move_to_the_standby_is_a_switchover)
{
    struct world w;
    setup_in_sync(&w);
    const struct instance *instance = world_instance(&w, "p0");
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@3>w2 drain\n");
    CHECK_INT(world_run(&w), 1);
    CHECK(instance->target_was_standby && instance_is_target_paused(instance));
    /* The source's assignment is revoked immediately. */
    CHECK_INT(instance_desired_epoch(instance, control_worker(w.control, "w1")), 0);
    CHECK_STR(instance->copies.primary.worker, "w1");
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_STOPPED), 0);
    CHECK(!instance_is_target_paused(instance));
    CHECK_STR(instance->copies.primary.worker, "w2");
    CHECK_INT(instance->copies.primary.epoch, 2);
    CHECK_INT(world_report(&w, "w2", "g", "p0", 2, RUN_RUNNING), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w2@2");
    teardown(&w);
    setup_in_sync(&w); /* If the target fails before the source stops, the source restarts with its own state. */
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(world_lose(&w, "w2"), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@3");
    CHECK_STR(world_instance(&w, "p0")->copies.primary.worker, "w1");
    teardown(&w);
    setup_in_sync(&w); /* The source fails, and its failover was planned before the move started. */
    struct command *cmd = loss_command(&w, "w2");
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(world_apply(&w, cmd), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    CHECK(!instance_is_target_paused(world_instance(&w, "p0")));
    teardown(&w);
    setup_in_sync(&w); /* The source fails, and the loss command contains no moves. */
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(world_lose(&w, "w1"), 0);
    CHECK(!instance_is_target_paused(world_instance(&w, "p0")));
    CHECK_STR(world_instance(&w, "p0")->copies.primary.worker, "w2");
    teardown(&w);
}

/* Sets up a failed takeover. w1 is declared lost, but its standby's copy turns out to be unusable. */
static void setup_stale(struct world *w)
{
    setup_in_sync(w);
    CHECK_INT(world_lose(w, "w1"), 0);
    CHECK_INT(world_claim(w, RUN_CLAIM_NOT_IN_SYNC), 0);
    CHECK(strstr(world_events(w), "standby_failed") != NULL);
    CHECK_STR(world_instance(w, "p0")->copies.primary.worker, "w1");
    CHECK_INT(world_instance(w, "p0")->copies.primary.epoch, 1);
    CHECK(world_survives_snapshot(w));
    (void)world_run(w);
    CHECK_STR(world_show(w, "p0"), "p0 WaitingForState -@1");
}

TEST(pipeline_returns_to_the_previous_primary_if_the_standby_was_stale)
{
    struct world w;
    setup_stale(&w);
    CHECK_INT(world_join(&w, "w1", 1), 0);
    (void)world_run(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@3");
    teardown(&w);
}

/* The move was planned while the primary was alive, but is committed after the primary's loss. */
TEST(late_move_does_not_interrupt_a_takeover)
{
    static const enum move_reason reasons[] = {MOVE_MANUAL, MOVE_DRAIN, MOVE_REBALANCE, MOVE_FAILOVER,
                                               MOVE_CONNECTOR_FAILURE};
    for (size_t i = 0; i < 2 * ARRAY_COUNT(reasons); i++) {
        struct world w;
        setup_in_sync(&w);
        struct command *cmd = world_command(&w, COMMAND_ASSIGNED);
        struct command_move *move = command_items(cmd, 1, sizeof *move);
        *move = (struct command_move){.pipeline_id = command_text(cmd, text_of(world_instance(&w, "p0")->pipeline_id)),
                                      .after_epoch = 2,
                                      .worker_id = command_text(cmd, text_of(i % 2 == 0 ? "w2" : "w3")),
                                      .reason = reasons[i / 2]};
        cmd->assigned.moves.items = move;
        cmd->assigned.moves.count = 1;
        CHECK_INT(world_lose(&w, "w1"), 0);
        CHECK_INT(world_apply(&w, cmd), ERR_STALE);
        CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
        teardown(&w);
    }
}

/* The target has not received the state and there is no standby, so the source's disk has the only copy. */
TEST(move_is_aborted_to_wait_for_the_disk_state_of_a_lost_source)
{
    struct world w;
    setup_with(&w, true);
    CHECK_INT(world_move(&w, world_instance(&w, "p0"), "w3"), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w3@2");
    CHECK_INT(world_lose(&w, "w1"), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Failed w1@1");
    CHECK_STR(world_plan(&w), "STATE_AWAITED\n");
    CHECK_INT(world_join(&w, "w1", 2), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@3");
    teardown(&w);
    setup_in_sync_with(&w, true); /* The source restarts before its loss is detected. */
    CHECK_INT(world_move(&w, world_instance(&w, "p0"), "w3"), 0);
    CHECK_INT(world_join(&w, "w1", 2), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@4");
    teardown(&w);
}

/* Starts moving p0 from w1 to w3 while its standby is on w2. With `is_in_sync`, w3 has caught up and w1 is asked to
 * stop. */
static void setup_move_to_third(struct world *w, bool is_in_sync)
{
    setup_in_sync(w);
    CHECK_INT(world_move(w, world_instance(w, "p0"), "w3"), 0);
    CHECK_STR(world_show(w, "p0"), "p0 Migrating w1@1>w3@3+w2@2");
    CHECK_INT(instance_desired_epoch(world_instance(w, "p0"), control_worker(w->control, "w2")), 2);
    CHECK_INT(world_report(w, "w3", "g", "p0", 3, RUN_PREPARED), 0);
    if (is_in_sync) CHECK_INT(world_report_primary(w, "p0", 3, 0), 0);
    CHECK_STR(world_show(w, "p0"), "p0 Migrating w1@1>w3@3+w2@2");
    CHECK_INT(instance_desired_epoch(world_instance(w, "p0"), control_worker(w->control, "w1")), !is_in_sync);
}

TEST(standby_is_kept_during_a_move_to_a_third_worker)
{
    struct world w;
    setup_move_to_third(&w, true);
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_STOPPED), 0);
    CHECK(!instance_is_target_paused(world_instance(&w, "p0")));
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w3@3");
    CHECK_STR(world_instance(&w, "p0")->copies.primary.worker, "w3");
    CHECK_INT(world_report(&w, "w3", "g", "p0", 3, RUN_RUNNING), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w3@3");
    teardown(&w);
    for (int i = 0; i < 2; i++) { /* If the target is lost or fails, the primary and the standby are unchanged. */
        setup_move_to_third(&w, false);
        if (i == 0)
            CHECK_INT(world_lose(&w, "w3"), 0);
        else
            CHECK_INT(world_report(&w, "w3", "g", "p0", 3, RUN_FAILED), 0);
        CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1+w2@2");
        teardown(&w);
    }
}

TEST(standby_takes_over_if_the_source_of_a_move_is_lost)
{
    struct world w;
    for (int is_in_sync = 0; is_in_sync < 2; is_in_sync++) {
        setup_move_to_third(&w, is_in_sync);
        world_close(&w, "w1");
        CHECK_STR(world_plan(&w), "WORKER_LOST w1 closed\n");
        CHECK_INT(world_run(&w), 1);
        CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
        CHECK(!instance_is_target_paused(world_instance(&w, "p0")));
        CHECK_INT(instance_desired_epoch(world_instance(&w, "p0"), control_worker(w.control, "w3")), 0);
        CHECK_INT(world_report(&w, "w2", "g", "p0", 2, RUN_RUNNING), 0);
        CHECK_STR(world_show(&w, "p0"), "p0 Running w2@2");
        CHECK_INT(world_report_primary(&w, "p0", 0, 0), 0);
        CHECK_STR(world_plan(&w), "ASSIGNED p0@4>w3 standby\n");
        teardown(&w);
    }
}

TEST(move_is_cancelled_if_the_source_cannot_replicate_to_the_target)
{
    struct world w;
    setup_move_to_third(&w, false);
    const struct migration *migration = world_instance(&w, "p0")->migration;
    CHECK_INT(world_report_primary(&w, "p0", 2, 3), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1+w2@2");
    CHECK_STR(migration->error, "the source worker could not replicate the state to the target");
    teardown(&w);
}

TEST(drain_pauses_the_source_if_the_target_cannot_synchronize)
{
    struct world w;
    setup_in_sync(&w);
    const struct instance *instance = world_instance(&w, "p0");
    CHECK_INT(world_lose(&w, "w2"), 0);
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(world_report(&w, "w3", "g", "p0", instance->target.epoch, RUN_PREPARED), 0);
    CHECK(!instance_is_move_urgent(instance));
    CHECK_INT(world_report_primary(&w, "p0", 0, instance->target.epoch), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    w.wall_ms = instance->retry_at_ms;
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(world_report(&w, "w3", "g", "p0", instance->target.epoch, RUN_PREPARED), 0);
    CHECK(instance_is_target_copying(instance) && instance_is_move_urgent(instance));
    teardown(&w);
}

TEST(target_of_a_cancelled_move_releases_its_copy)
{
    struct world w;
    setup_move_to_third(&w, false);
    const struct instance *instance = world_instance(&w, "p0");
    struct run_copy copy = {.pipeline_id = instance->pipeline_id, .held_epoch = 3};
    CHECK(copies_holder(instance, "w3") != NULL);
    CHECK_INT(world_report_primary(&w, "p0", 2, 3), 0);
    CHECK(copies_holder(instance, "w3") == NULL && copy_is_released(w.control, control_worker(w.control, "w3"), &copy));
    copy.held_epoch = 2;
    CHECK(!copy_is_released(w.control, control_worker(w.control, "w2"), &copy));
    teardown(&w);
}

TEST(target_of_a_cancelled_move_keeps_its_copy_if_the_standby_is_lost)
{
    struct world w;
    setup_in_sync_with(&w, true);
    CHECK(world_move(&w, world_instance(&w, "p0"), "w3") == 0 &&
          world_report(&w, "w3", "g", "p0", 3, RUN_PREPARED) == 0);
    CHECK(world_lose(&w, "w2") == 0 && world_lose(&w, "w3") == 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    CHECK(copies_holder(world_instance(&w, "p0"), "w3") != NULL);
    teardown(&w);
}

/* A source that kept the link would defer its outputs for a target that has stopped. */
TEST(source_is_notified_of_a_cancelled_move)
{
    struct world w;
    setup_move_to_third(&w, false);
    CHECK_INT(world_lose(&w, "w3"), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1+w2@2");
    CHECK_INT(control_worker(w.control, "w1")->desired_index, w.index);
    teardown(&w);
}

TEST(target_in_sync_takes_over_from_a_lost_source_without_another_standby)
{
    struct world w;
    setup(&w);
    CHECK_INT(world_move(&w, world_instance(&w, "p0"), "w3"), 0);
    CHECK_INT(world_report(&w, "w3", "g", "p0", 2, RUN_PREPARED), 0);
    CHECK_INT(world_report_primary(&w, "p0", 2, 0), 0);
    CHECK_INT(world_lose(&w, "w1"), 0);
    CHECK_STR(world_instance(&w, "p0")->copies.primary.worker, "w3");
    CHECK(!instance_is_target_paused(world_instance(&w, "p0")));
    teardown(&w);
}

TEST(standby_stays_in_sync_while_it_checks_its_connectors_for_a_move)
{
    struct world w;
    setup_in_sync(&w);
    const struct instance *instance = world_instance(&w, "p0");
    CHECK(world_move(&w, instance, "w2") == 0 && instance_must_reach(instance) && world_survives_snapshot(&w));
    CHECK_INT(world_report_waiting(&w, "w2", "g", "p0", 2, "connection refused", 0), 0);
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1+w2@2");
    CHECK_INT(world_move(&w, instance, "w2"), 0);
    CHECK_INT(world_report(&w, "w2", "g", "p0", 2, RUN_PREPARED), 0);
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_STOPPED), 0);
    CHECK_STR(instance->copies.primary.worker, "w2");
    teardown(&w);
}

TEST(standby_that_was_dropped_during_its_check_does_not_take_over)
{
    struct world w;
    setup_in_sync(&w);
    CHECK_INT(world_move(&w, world_instance(&w, "p0"), "w2"), 0);
    CHECK_INT(world_report_primary(&w, "p0", 0, 2), 0);
    CHECK_INT(world_report(&w, "w2", "g", "p0", 2, RUN_PREPARED), 0);
    CHECK_INT(world_instance(&w, "p0")->handover, HANDOVER_PREPARING);
    (void)world_run(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1~w3@3");
    teardown(&w);
}

TEST(standby_prefers_a_different_zone)
{
    struct world w;
    world_init(&w);
    CHECK_INT(world_join_with(&w, "w1", 1, 4, 100, "zone", "a"), 0);
    CHECK_INT(world_deploy(&w, 1), 0);
    CHECK_INT(world_report_primary(&w, "p0", 0, 0), 0);
    CHECK_STR(world_plan(&w), "");
    CHECK_INT(world_join_with(&w, "w2", 1, 4, 100, "zone", "a"), 0);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@2>w2 standby\n");
    CHECK_INT(world_join_with(&w, "w3", 1, 4, 100, "zone", "b"), 0);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@2>w3 standby\n");
    teardown(&w);
}

TEST(concurrent_standby_syncs_are_limited)
{
    struct world w;
    char name[8];
    world_init(&w);
    CHECK_INT(world_join(&w, "w1", 1), 0);
    CHECK_INT(world_deploy(&w, 20), 0);
    for (unsigned i = 0; i < 20; i++) {
        (void)snprintf(name, sizeof name, "p%u", i);
        CHECK_INT(world_report_primary(&w, name, 0, 0), 0);
    }
    for (uint32_t i = 2; i <= 3; i++) CHECK_INT(world_join(&w, (char[]){'w', (char)('0' + i), '\0'}, 1), 0);
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(control_worker(w.control, "w2")->standbys_count, 8);
    CHECK_INT(control_worker(w.control, "w3")->standbys_count, 8);
    CHECK_INT(world_report_primary(&w, "p0", 2, 0), 0);
    CHECK_STR(world_plan(&w), "ASSIGNED p16@2>w2 standby\n");
    teardown(&w);
}

TEST(missing_standby_is_attributed_to_capacity_only_if_no_worker_has_any)
{
    struct world w;
    world_init(&w);
    CHECK_INT(world_join_with(&w, "w1", 1, 4, 1, NULL, NULL), 0);
    CHECK_INT(world_deploy(&w, 1), 0);
    CHECK_INT(world_join_with(&w, "w2", 1, 4, 1, NULL, NULL), 0);
    CHECK_INT(world_report_primary(&w, "p0", 0, 0), 0);
    CHECK_STR(instance_standby_obstacle(w.control, world_instance(&w, "p0")), "the standby is not assigned yet");
    CHECK_INT(world_put(&w, "{'name':'h','pipelines':[{'name':'q','source':'s'}]}", NULL), 0);
    CHECK_STR(instance_standby_obstacle(w.control, world_instance(&w, "p0")),
              "no other worker has free capacity and matching labels");
    teardown(&w);
}

TEST(standby_is_evicted_to_free_capacity_for_a_pipeline)
{
    struct world w;
    world_init(&w);
    CHECK_INT(world_join_with(&w, "w1", 1, 4, 1, NULL, NULL), 0);
    CHECK_INT(world_deploy(&w, 1), 0);
    CHECK_INT(world_join_with(&w, "w2", 1, 4, 1, NULL, NULL), 0);
    CHECK_INT(world_report_primary(&w, "p0", 0, 0), 0);
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(world_put(&w, "{'name':'h','pipelines':[{'name':'q','source':'s'}]}", NULL), 0);
    CHECK_STR(group_instance(control_group(w.control, "h"), "q")->current.worker->id, "w2");
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    CHECK_STR(world_plan(&w), "");
    CHECK_STR(instance_standby_obstacle(w.control, world_instance(&w, "p0")),
              "the standby was evicted because its worker is full");
    teardown(&w);
}

/* ---- State on disk ---- */

/* Loses the primary w1 and the standby w2 in one plan. w2 was assigned last and may have run, so it is the state
 * holder. */
static void lose_both(struct world *w)
{
    setup_in_sync_with(w, true);
    world_close(w, "w1");
    world_close(w, "w2");
    CHECK_STR(world_plan(w), "WORKER_LOST w1 closed p0@3>w2 failover\nWORKER_LOST w2 closed\n");
    (void)world_run(w);
    CHECK_STR(world_show(w, "p0"), "p0 WaitingForState -@1");
    CHECK_STR(instance_error(world_instance(w, "p0")),
              "waiting for workers that may have the pipeline's state: w1, w2");
    CHECK_STR(world_plan(w), "");
}

TEST(a_pipeline_waits_for_the_worker_that_has_its_state_on_disk)
{
    struct world w;
    lose_both(&w);
    CHECK_INT(world_join(&w, "w1", 2), 0); /* The state on w1's disk is older than the state on w2's. */
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 WaitingForState -@1");
    CHECK_INT(world_join(&w, "w2", 2), 0);
    CHECK_INT(world_run(&w), 2);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w2@3");
    CHECK_STR(world_instance(&w, "p0")->copies.primary.worker, "w2");
    CHECK_INT(world_instance(&w, "p0")->copies.primary.epoch, 2);
    teardown(&w);
}

TEST(flapping_worker_keeps_a_pipeline_whose_state_is_only_on_its_disk)
{
    struct world w;
    setup_with(&w, true);
    CHECK_INT(world_lose(&w, "w2"), 0);
    CHECK_INT(world_lose(&w, "w3"), 0);
    for (uint64_t incarnation = 2; incarnation < 6; incarnation++) {
        CHECK_INT(world_lose(&w, "w1"), 0);
        CHECK_INT(world_join(&w, "w1", incarnation), 0);
        CHECK_INT(world_join(&w, "w2", incarnation), 0);
        CHECK(strcmp(world_instance(&w, "p0")->current.worker->id, "w1") == 0);
        CHECK_INT(world_lose(&w, "w2"), 0);
    }
    CHECK(worker_is_flapping(control_worker(w.control, "w1")));
    teardown(&w);
}

/* The previous primary restarts before the loss of the promoted standby is detected. */
TEST(restarted_primary_does_not_reclaim_the_pipeline_from_a_lost_promoted_standby)
{
    struct world w;
    setup_in_sync_with(&w, true);
    CHECK_INT(world_lose(&w, "w1"), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    CHECK_INT(world_join(&w, "w1", 2), 0);
    world_close(&w, "w2");
    (void)world_run(&w);
    CHECK_STR(world_plan(&w), "");
    CHECK_INT(world_join(&w, "w2", 2), 0);
    (void)world_run(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w2@3");
    teardown(&w);
}

TEST(in_sync_standby_takes_over_from_a_silent_worker)
{
    struct world w;
    setup(&w);
    CHECK_INT(world_run(&w), 1);
    /* The standby is not in sync yet, so a takeover would reset the state. */
    CHECK_INT(world_silent(&w, "w1"), ERR_STALE);
    CHECK_INT(world_report_primary(&w, "p0", 2, 0), 0);
    CHECK_INT(world_silent(&w, "w3"), ERR_STALE);
    CHECK_INT(world_silent(&w, "w1"), 0);
    CHECK_STR(world_events(&w), "worker_silent migration_started");
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    CHECK(worker_is_ready(control_worker(w.control, "w1")));
    CHECK_INT(instance_desired_epoch(world_instance(&w, "p0"), control_worker(w.control, "w1")), 0);
    CHECK_INT(world_report_feed(&w, "w2", world_instance(&w, "p0"), 2, 0, 0), 0);
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w2@2~w3@3");
    teardown(&w);
}

TEST(silent_standby_is_replaced)
{
    struct world w;
    setup_in_sync(&w);
    CHECK_INT(world_silent(&w, "w2"), 0);
    CHECK_STR(world_events(&w), "worker_silent standby_failed");
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1~w3@3");
    teardown(&w);
}

/* The primary's network fails. Its broker connection breaks first, and its coordinator connection later. */
TEST(standby_is_kept_while_a_third_worker_is_probed)
{
    struct world w;
    setup_in_sync(&w);
    CHECK_INT(world_report_waiting(&w, "w1", "g", "p0", 1, "away", 0), 0);
    world_advance(&w, 1000);
    CHECK_INT(world_run(&w), 1);
    CHECK(world_instance(&w, "p0")->target.worker == control_worker(w.control, "w3") &&
          world_instance(&w, "p0")->standby.is_in_sync);
    world_close(&w, "w1");
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    teardown(&w);
}

TEST(probe_of_the_standbys_worker_keeps_the_standby)
{
    struct world w;
    setup_in_sync(&w);
    CHECK_INT(world_lose(&w, "w3"), 0);
    CHECK_INT(world_report_waiting(&w, "w1", "g", "p0", 1, "away", 0), 0);
    world_advance(&w, 4999);
    CHECK_STR(world_plan(&w), ""); /* The broker may only be restarting. */
    world_advance(&w, 1);
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@1>w2@2+w2@2");
    teardown(&w);
}

TEST(update_cancels_the_probe_of_a_sink_and_keeps_the_standby)
{
    struct world w;
    setup_in_sync(&w);
    CHECK_INT(world_report_sink_down(&w, world_instance(&w, "p0")), 0);
    world_advance(&w, 1000);
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@1>w3@3+w2@2");
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p0','source':'t'}]}", NULL), 0);
    CHECK_INT(world_report_waiting(&w, "w3", "g", "p0", 3, "away", 0), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@4+w2@2");
    teardown(&w);
}

/* ---- Missing dependencies ---- */

/* Makes the standby of p0 report that it lacks `missing`, which may be NULL, and lets it catch up. */
static void check_and_sync(struct world *w, const char *missing)
{
    const struct instance *instance = world_instance(w, "p0");
    struct command *cmd = world_command(w, COMMAND_REPORTED);
    struct command_report *report = cmd->reported.reports.items = command_items(cmd, 1, sizeof *report);
    cmd->reported.reports.count = 1;
    *report = (struct command_report){.worker_id = command_text(cmd, text_of(instance->standby.worker->id)),
                                      .pipeline_id = command_text(cmd, text_of(instance->pipeline_id)),
                                      .epoch = instance->standby.epoch,
                                      .state = RUN_PREPARED,
                                      .seq = w->index,
                                      .error = command_text(cmd, text_of(missing))};
    CHECK_INT(world_apply(w, cmd), 0);
    CHECK_INT(world_report_primary(w, "p0", instance->standby.epoch, 0), 0);
    world_advance(w, WORKER_STABLE_MS);
    (void)world_run(w);
}

TEST(blocked_standby_tries_each_worker_process_once)
{
    struct world w;
    setup_in_sync(&w);
    check_and_sync(&w, "no secret");
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1~w3@3");
    check_and_sync(&w, "no secret");
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1+w3@3");
    CHECK(world_survives_snapshot(&w));
    CHECK_INT(world_join(&w, "w2", 2), 0);
    CHECK_STR(world_plan(&w), "");
    check_and_sync(&w, "no secret");
    check_and_sync(&w, NULL);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1+w2@4");
    teardown(&w);
}

TEST(blocked_standby_does_not_give_way_again_to_a_worker_that_fails)
{
    struct world w;
    setup_in_sync(&w);
    check_and_sync(&w, "no secret");
    CHECK_INT(world_report(&w, "w3", "g", "p0", 3, RUN_FAILED), 0);
    (void)world_run(&w);
    check_and_sync(&w, "no secret");
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1+w2@4");
    teardown(&w);
}
