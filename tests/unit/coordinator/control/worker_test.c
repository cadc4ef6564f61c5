/* Tests the worker lifecycle: registration, loss, recovery, draining and removal. */
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

static const struct worker *worker(struct world *w, const char *id)
{
    return control_worker(w->control, id);
}

TEST(joined_worker_is_ready_and_recorded_in_the_history)
{
    struct world w;
    world_init(&w);
    CHECK_INT(world_join(&w, "w1", 5), 0);
    CHECK_STR(worker_status_name(worker(&w, "w1")->status), "ready");
    CHECK_INT(worker(&w, "w1")->incarnation, 5);
    CHECK_STR(world_events(&w), "worker_registered");
    world_free(&w);
}

static struct command *minimal_join(struct world *w, const char *id, uint64_t incarnation, uint64_t session)
{
    struct command *cmd = world_command(w, COMMAND_WORKER_JOINED);
    cmd->worker_joined.id = command_text(cmd, text_of(id));
    cmd->worker_joined.incarnation = incarnation;
    cmd->worker_joined.session = session;
    return cmd;
}

TEST(worker_is_registering_until_it_has_an_address)
{
    struct world w;
    world_init(&w);
    CHECK_INT(world_apply(&w, minimal_join(&w, "w1", 0, 9)), 0);
    CHECK_STR(worker_status_name(worker(&w, "w1")->status), "registering");
    CHECK_INT(worker(&w, "w1")->incarnation, w.wall_ms);
    CHECK_INT(worker(&w, "w1")->max_pipelines, 100);
    CHECK_INT(world_join(&w, "w1", w.wall_ms), 0);
    CHECK_STR(worker_status_name(worker(&w, "w1")->status), "ready");
    world_free(&w);
}

TEST(a_join_without_id_or_session_is_refused)
{
    struct world w;
    world_init(&w);
    CHECK_INT(world_apply(&w, minimal_join(&w, "", 1, 9)), ERR_INVALID);
    CHECK_INT(world_apply(&w, minimal_join(&w, "w1", 1, 0)), ERR_INVALID);
    CHECK_INT(w.control->workers.count, 0);
    CHECK_INT(w.control->applied_index, 2);
    world_free(&w);
}

TEST(an_older_incarnation_and_a_replaced_session_are_stale)
{
    struct world w;
    world_init(&w);
    CHECK_INT(world_join(&w, "w1", 5), 0);
    CHECK_INT(world_join(&w, "w1", 4), ERR_STALE);
    CHECK_INT(worker(&w, "w1")->session, 1);
    CHECK_INT(world_join(&w, "w1", 5), 0);
    CHECK_INT(worker(&w, "w1")->session, 3);
    CHECK_INT(world_apply(&w, minimal_join(&w, "w1", 5, 1)), ERR_STALE);
    CHECK_INT(world_apply(&w, minimal_join(&w, "w1", 5, 3)), 0);
    CHECK_INT(worker(&w, "w1")->session, 3);
    world_free(&w);
}

TEST(the_number_of_workers_is_limited)
{
    struct world w;
    world_init(&w);
    for (uint32_t i = 0; i < LIMIT_WORKERS_MAX; i++) {
        char id[16];
        snprintf(id, sizeof id, "w%u", i);
        CHECK_INT(world_join(&w, id, 1), 0);
    }
    CHECK_INT(world_join(&w, "one-more", 1), ERR_FULL);
    CHECK_INT(world_join(&w, "w7", 2), 0);
    world_free(&w);
}

TEST(lost_worker_becomes_unhealthy_after_its_pipelines_fail_over)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_join(&w, "w2", 1) == 0 && world_deploy(&w, 2) == 0);
    world_settle(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    world_close(&w, "w1");
    CHECK_STR(world_plan(&w), "WORKER_LOST w1 closed p0@2>w2 failover\n");
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_events(&w), "worker_lost migration_started");
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    CHECK_STR(worker_status_name(worker(&w, "w1")->status), "draining");
    CHECK_STR(worker_reason_name(worker(&w, "w1")->reason), "lost");
    CHECK_INT(w.control->migrations_open, 1);
    CHECK_INT(world_report(&w, "w2", "g", "p0", 2, RUN_RUNNING), 0);
    CHECK_STR(world_events(&w), "migration_completed worker_unhealthy");
    CHECK_STR(world_show(&w, "p0"), "p0 Running w2@2");
    CHECK_STR(worker_status_name(worker(&w, "w1")->status), "unhealthy");
    CHECK_STR(worker_reason_name(worker(&w, "w1")->reason), "closed");
    CHECK_INT(w.control->migrations_open, 0);
    world_free(&w);
}

TEST(a_loss_of_another_session_or_incarnation_is_stale)
{
    struct world w;
    world_init(&w);
    CHECK_INT(world_join(&w, "w1", 5), 0);
    struct command *cmd = world_command(&w, COMMAND_WORKER_LOST);
    cmd->worker_lost = (struct command_worker_lost){
        .id = command_text(cmd, TEXT("w1")), .incarnation = 5, .session = 99, .cause = WORKER_REASON_CLOSED};
    CHECK_INT(world_apply(&w, cmd), ERR_STALE);
    cmd = world_command(&w, COMMAND_WORKER_LOST);
    cmd->worker_lost = (struct command_worker_lost){
        .id = command_text(cmd, TEXT("w1")), .incarnation = 4, .session = 1, .cause = WORKER_REASON_CLOSED};
    CHECK_INT(world_apply(&w, cmd), ERR_STALE);
    cmd = world_command(&w, COMMAND_WORKER_LOST);
    cmd->worker_lost.id = command_text(cmd, TEXT("w9"));
    CHECK_INT(world_apply(&w, cmd), ERR_NOT_FOUND);
    CHECK_STR(worker_status_name(worker(&w, "w1")->status), "ready");
    CHECK_INT(world_lose(&w, "w1"), 0);
    CHECK_INT(world_lose(&w, "w1"), ERR_STALE);
    CHECK_STR(worker_status_name(worker(&w, "w1")->status), "unhealthy");
    world_free(&w);
}

TEST(the_registration_of_a_lost_session_cannot_revive_the_worker)
{
    struct world w;
    world_init(&w);
    CHECK_INT(world_join(&w, "w1", 5), 0);
    CHECK_INT(world_lose(&w, "w1"), 0);
    CHECK_INT(world_apply(&w, minimal_join(&w, "w1", 5, 1)), ERR_STALE);
    CHECK_INT(world_join(&w, "w1", 5), 0);
    CHECK_STR(worker_status_name(worker(&w, "w1")->status), "ready");
    CHECK_STR(world_events(&w), "worker_recovered");
    world_free(&w);
}

TEST(worker_that_reconnects_before_a_failover_keeps_its_assignments)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_deploy(&w, 1) == 0);
    world_settle(&w);
    CHECK_INT(world_lose(&w, "w1"), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Failed w1@1");
    CHECK_STR(worker_reason_name(worker(&w, "w1")->reason), "lost");
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_RUNNING), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Failed w1@1");
    CHECK_INT(world_join(&w, "w1", 1), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@1");
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_RUNNING), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    world_free(&w);
}

TEST(reconnected_worker_does_not_regain_a_pipeline_that_is_failing_over)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_join(&w, "w2", 1) == 0 && world_deploy(&w, 1) == 0);
    world_settle(&w);
    world_close(&w, "w1");
    world_run(&w);
    CHECK_INT(world_join(&w, "w1", 1), 0);
    CHECK_INT(instance_desired_epoch(world_instance(&w, "p0"), worker(&w, "w1")), 0);
    CHECK_INT(instance_desired_epoch(world_instance(&w, "p0"), worker(&w, "w2")), 2);
    CHECK(!instance_report_changes_state(world_instance(&w, "p0"), worker(&w, "w1"),
                                         (struct report_view){.epoch = 1, .state = RUN_RUNNING}));
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_RUNNING), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    world_free(&w);
}

TEST(restarted_worker_keeps_its_pipelines_at_new_epochs)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_deploy(&w, 2) == 0);
    world_settle(&w);
    CHECK_INT(world_join(&w, "w1", 2), 0);
    CHECK_STR(world_events(&w), "worker_registered placement_assigned placement_assigned");
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@2");
    CHECK_STR(world_show(&w, "p1"), "p1 Deploying w1@2");
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_RUNNING), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@2");
    world_free(&w);
}

TEST(pipelines_of_a_lost_worker_are_unassigned_after_a_timeout)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_deploy(&w, 1) == 0);
    world_settle(&w);
    world_close(&w, "w1");
    CHECK_INT(world_run(&w), 1);
    world_advance(&w, 4999);
    CHECK_STR(world_plan(&w), "");
    world_advance(&w, 1);
    CHECK_STR(world_plan(&w), "WORKER_SETTLED w1\n");
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Failed -@1");
    CHECK_STR(worker_status_name(worker(&w, "w1")->status), "unhealthy");
    world_advance(&w, 3600000 - 5000 - 1);
    CHECK_STR(world_plan(&w), "");
    world_advance(&w, 1);
    CHECK_STR(world_plan(&w), "WORKER_DEAD w1\n");
    world_run(&w);
    CHECK_STR(worker_status_name(worker(&w, "w1")->status), "dead");
    CHECK_INT(world_join(&w, "w2", 1), 0);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@2>w2 retry\n");
    world_free(&w);
}

TEST(lost_worker_is_removed_after_the_configured_time)
{
    struct world w;
    world_init(&w);
    w.policy.remove_after_ms = 600000;
    CHECK(world_join(&w, "w1", 1) == 0 && world_join(&w, "w2", 1) == 0 && world_lose(&w, "w1") == 0);
    world_advance(&w, 600000 - 1);
    CHECK_STR(world_plan(&w), "");
    world_advance(&w, 1);
    CHECK_INT(world_run(&w), 1);
    CHECK(worker(&w, "w1") == NULL && worker(&w, "w2") != NULL);
    world_free(&w);
}

TEST(stale_settled_and_dead_commands_are_rejected)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_deploy(&w, 1) == 0 && world_lose(&w, "w1") == 0);
    struct command *cmd = world_command(&w, COMMAND_WORKER_SETTLED);
    cmd->worker_settled = (struct command_worker_settled){.id = command_text(cmd, TEXT("w1")), .lost_at_ms = 1};
    CHECK_INT(world_apply(&w, cmd), ERR_STALE);
    cmd = world_command(&w, COMMAND_WORKER_DEAD);
    cmd->worker_dead = (struct command_worker_dead){.id = command_text(cmd, TEXT("w1")), .lost_at_ms = w.wall_ms};
    CHECK_INT(world_apply(&w, cmd), ERR_STALE);
    CHECK_STR(worker_reason_name(worker(&w, "w1")->reason), "lost");
    world_free(&w);
}

TEST(drain_moves_all_pipelines_and_records_completion)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_join(&w, "w2", 1) == 0 && world_deploy(&w, 4) == 0);
    world_settle(&w);
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
    CHECK_STR(world_events(&w), "worker_draining");
    CHECK_STR(world_plan(&w), "ASSIGNED p0@2>w2 drain p2@2>w2 drain\n");
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    CHECK_INT(instance_desired_epoch(world_instance(&w, "p0"), worker(&w, "w1")), 1);
    world_settle(&w);
    CHECK_STR(world_events(&w), "migration_completed migration_completed worker_drained");
    CHECK(worker(&w, "w1")->is_drained);
    CHECK_STR(worker_status_name(worker(&w, "w1")->status), "draining");
    CHECK_STR(world_plan(&w), "");
    world_free(&w);
}

TEST(drain_without_a_target_is_canceled_at_its_deadline)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_deploy(&w, 1) == 0);
    world_settle(&w);
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, w.wall_ms + 1000), 0);
    CHECK_INT(world_run(&w), 0);
    world_advance(&w, 999);
    CHECK_STR(world_plan(&w), "");
    world_advance(&w, 1);
    CHECK_STR(world_plan(&w), "WORKER_UNDRAINED w1\n");
    world_run(&w);
    CHECK_STR(worker_status_name(worker(&w, "w1")->status), "ready");
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    world_free(&w);
}

/* The planner first probes w2, because it has no record yet that w2 cannot reach the broker. */
TEST(worker_is_drained_even_if_no_worker_can_reach_the_broker)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_connector(&w, "mq", "b1") == 0);
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p0','source':'s'}]}", "mq"), 0);
    CHECK(world_join(&w, "w2", 1) == 0 && world_report_waiting(&w, "w1", "g", "p0", 1, "gone", 1) == 0);
    world_advance(&w, 60000);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@2>w2 connector_failure\n");
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(world_report_waiting(&w, "w2", "g", "p0", 2, "refused", 1), 0);
    CHECK_INT(world_run(&w), 1);
    world_advance(&w, 1);
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DELETE, 0), 0);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@3>w2 drain\n");
    world_advance(&w, 60000);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@3>w2 drain\n");
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(world_report(&w, "w2", "g", "p0", 3, RUN_PREPARED), 0);
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_STOPPED), 0);
    CHECK_INT(world_report_waiting(&w, "w2", "g", "p0", 3, "refused", 2), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w2@3");
    CHECK_STR(world_plan(&w), "WORKER_REMOVED w1\n");
    world_free(&w);
}

TEST(drain_persists_across_a_reconnect_but_not_a_restart)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_drain(&w, "w1", WORKER_REASON_DRAIN, 0) == 0 &&
          world_lose(&w, "w1") == 0);
    CHECK_STR(worker_status_name(worker(&w, "w1")->status), "unhealthy");
    CHECK_INT(world_join(&w, "w1", 1), 0);
    CHECK_STR(worker_status_name(worker(&w, "w1")->status), "draining");
    CHECK_STR(worker_reason_name(worker(&w, "w1")->reason), "drain");
    CHECK_INT(world_join(&w, "w1", 2), 0);
    CHECK_STR(worker_status_name(worker(&w, "w1")->status), "ready");
    world_free(&w);
}

TEST(deleted_worker_is_removed_when_empty_and_its_incarnation_cannot_rejoin)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 5) == 0 && world_join(&w, "w2", 1) == 0 && world_deploy(&w, 1) == 0);
    world_settle(&w);
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DELETE, 0), 0);
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
    CHECK_STR(worker_reason_name(worker(&w, "w1")->reason), "delete");
    world_run(&w);
    world_settle(&w);
    CHECK_STR(world_plan(&w), "WORKER_REMOVED w1\n");
    world_run(&w);
    CHECK(worker(&w, "w1") == NULL);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w2@2");
    CHECK_INT(world_join(&w, "w1", 5), ERR_REFUSED);
    CHECK_INT(world_join(&w, "w1", 6), 0);
    CHECK(control_removed_worker(w.control, "w1") == NULL);
    world_free(&w);
}

TEST(a_worker_removed_by_force_leaves_its_pipelines_unplaced)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 5) == 0 && world_deploy(&w, 1) == 0);
    world_settle(&w);
    struct command *cmd = world_command(&w, COMMAND_WORKER_REMOVED);
    cmd->worker_removed = (struct command_worker_removed){.id = command_text(cmd, TEXT("w1")), .must_be_empty = true};
    CHECK_INT(world_apply(&w, cmd), ERR_BUSY);
    cmd = world_command(&w, COMMAND_WORKER_REMOVED);
    cmd->worker_removed.id = command_text(cmd, TEXT("w1"));
    CHECK_INT(world_apply(&w, cmd), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Failed -@1");
    CHECK_INT(world_join(&w, "w2", 1), 0);
    world_run(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w2@2");
    world_free(&w);
}

TEST(removed_incarnations_are_retained_up_to_a_limit)
{
    struct world w;
    world_init(&w);
    for (uint32_t i = 0; i <= LIMIT_REMOVED_WORKERS_MAX; i++) {
        char id[16];
        snprintf(id, sizeof id, "w%u", i);
        CHECK_INT(world_join(&w, id, 1), 0);
        struct command *cmd = world_command(&w, COMMAND_WORKER_REMOVED);
        cmd->worker_removed.id = command_text(cmd, text_of(id));
        CHECK_INT(world_apply(&w, cmd), 0);
    }
    CHECK_INT(w.control->removed_workers.count, LIMIT_REMOVED_WORKERS_MAX);
    CHECK_INT(world_join(&w, "w1", 1), ERR_REFUSED);
    CHECK_INT(world_join(&w, "w0", 1), 0);
    world_free(&w);
}

static int report_losses(struct world *w, uint64_t epoch, enum run_state state, uint64_t seq, uint64_t sessions_lost)
{
    struct command *cmd = world_command(w, COMMAND_REPORTED);
    struct command_report *report = command_items(cmd, 1, sizeof *report);
    *report = (struct command_report){.worker_id = command_text(cmd, TEXT("w1")),
                                      .epoch = epoch,
                                      .state = state,
                                      .seq = seq,
                                      .sessions_lost = sessions_lost,
                                      .pipeline_id = command_text(cmd, text_of(world_instance(w, "p0")->pipeline_id))};
    cmd->reported.reports.items = report;
    cmd->reported.reports.count = 1;
    return world_apply(w, cmd);
}

static int report_numbered(struct world *w, enum run_state state, uint64_t seq)
{
    return report_losses(w, 1, state, seq, 0);
}

TEST(each_lost_broker_session_is_recorded_once)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_deploy(&w, 1) == 0);
    CHECK(!world_instance(&w, "p0")->has_run);
    CHECK_INT(report_losses(&w, 1, RUN_RUNNING, 1, 0), 0);
    CHECK_STR(world_events(&w), "placement_running");
    CHECK(world_instance(&w, "p0")->has_run);
    CHECK_INT(report_losses(&w, 1, RUN_RUNNING, 2, 1), 0);
    CHECK_STR(world_events(&w), "session_lost");
    CHECK_INT(report_losses(&w, 1, RUN_RUNNING, 3, 1), 0);
    CHECK_STR(world_events(&w), "");
    /* The restart creates a new epoch, whose count of lost sessions starts at 0. */
    CHECK_INT(world_join(&w, "w1", 2), 0);
    CHECK_INT(report_losses(&w, 1, RUN_RUNNING, 4, 1), 0);
    CHECK_STR(world_events(&w), "");
    CHECK_INT(report_losses(&w, 1, RUN_RUNNING, 4, 2), 0); /* This report was in flight when the epoch changed. */
    CHECK_STR(world_events(&w), "session_lost");
    CHECK_INT(report_losses(&w, 2, RUN_RUNNING, 1, 1), 0);
    CHECK_STR(world_events(&w), "session_lost placement_running");
    world_free(&w);
}

static int report_state(struct world *w, const char *worker, uint64_t epoch, enum run_state state, bool has_state,
                        const char *state_lost)
{
    struct command *cmd = world_command(w, COMMAND_REPORTED);
    struct command_report *report = command_items(cmd, 1, sizeof *report);
    *report = (struct command_report){.worker_id = command_text(cmd, text_of(worker)),
                                      .epoch = epoch,
                                      .state = state,
                                      .has_state = has_state,
                                      .state_lost = command_text(cmd, text_of(state_lost)),
                                      .pipeline_id = command_text(cmd, text_of(world_instance(w, "p0")->pipeline_id))};
    cmd->reported.reports.items = report;
    cmd->reported.reports.count = 1;
    return world_apply(w, cmd);
}

TEST(first_holder_is_tracked_and_each_state_loss_is_recorded_once)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_deploy(&w, 1) == 0);
    const struct instance *instance = world_instance(&w, "p0");
    CHECK_INT(report_state(&w, "w1", 1, RUN_STARTING, false, NULL), 0);
    CHECK(instance->copies.primary.epoch == 0 && !instance->has_state);
    CHECK_INT(report_state(&w, "w1", 1, RUN_RUNNING, false, NULL), 0);
    CHECK(!copies_are_needed(instance));
    CHECK_INT(report_state(&w, "w1", 1, RUN_RUNNING, true, NULL), 0);
    CHECK(instance->has_state && copy_role_is(&instance->copies.primary, "w1"));
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p0','source':'t'}]}", NULL), 0);
    CHECK_INT(report_state(&w, "w1", 2, RUN_STARTING, false, "gone"), 0);
    CHECK(!instance->has_state && instance->states_lost == 1 && instance->copies.primary.epoch == 1);
    CHECK_STR(world_events(&w), "state_lost");
    CHECK_INT(report_state(&w, "w1", 2, RUN_RUNNING, true, "gone"), 0);
    CHECK(instance->has_state && instance->states_lost == 1 && instance->copies.primary.epoch == 2);
    CHECK_STR(world_events(&w), "placement_running");
    world_free(&w);
}

/* No other worker can take over. The same process reconnects and repeats its last report with the same sequence
 * number. */
TEST(last_report_is_accepted_again_after_the_same_process_reconnects)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_deploy(&w, 1) == 0);
    CHECK_INT(report_numbered(&w, RUN_STARTING, 6), 0);
    CHECK_INT(report_numbered(&w, RUN_RUNNING, 7), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    world_close(&w, "w1");
    world_run(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Failed w1@1");
    CHECK_INT(world_join(&w, "w1", 1), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@1");
    CHECK_INT(report_numbered(&w, RUN_FAILED, 6), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@1");
    CHECK_INT(report_numbered(&w, RUN_RUNNING, 7), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    world_free(&w);
}

static const char *detail_of(const struct world *w, enum history_kind kind, const char *from)
{
    uint32_t at = w->control->history_count;
    while (control_history(w->control, --at)->kind != kind) {
    }
    const char *detail = control_history(w->control, at)->detail, *part = strstr(detail, from);
    return part == NULL ? detail : part;
}

TEST(loss_events_include_failover_times_and_waiting_pipelines)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_deploy(&w, 5) == 0);
    world_settle(&w);
    CHECK_INT(world_join_with(&w, "w2", 1, 4, 4, NULL, NULL), 0);
    w.now_ms += 40;
    world_close(&w, "w1");
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(detail_of(&w, HISTORY_WORKER_LOST, "\"silent_ms"), "\"silent_ms\":40}");
    for (char name[] = "p0"; name[1] < '3'; name[1]++) {
        world_advance(&w, 5);
        CHECK_INT(world_report(&w, "w2", "g", name, 2, RUN_RUNNING), 0);
    }
    CHECK_INT(world_report_waiting(&w, "w2", "g", "p3", 2, "refused", 0), 0);
    struct command *settled = world_command(&w, COMMAND_WORKER_SETTLED);
    settled->worker_settled = (struct command_worker_settled){.id = command_text(settled, TEXT("w1")),
                                                              .lost_at_ms = worker(&w, "w1")->lost_at_ms};
    CHECK_INT(world_apply(&w, settled), 0);
    CHECK_STR(detail_of(&w, HISTORY_WORKER_UNHEALTHY, "\"moved"),
              "\"moved\":3,\"first_ms\":45,\"median_ms\":50,\"last_ms\":55,\"waiting_count\":2,\"waiting\":[\"g/"
              "p3\",\"g/p4\"]}");
    world_free(&w);
}
