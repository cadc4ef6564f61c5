/* Tests assignments, worker reports, and the planner's rules for retries, failovers and migrations. */
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

static void two_workers(struct world *w, uint32_t pipelines)
{
    world_init(w);
    INVARIANT(world_join(w, "w1", 1) == 0 && world_join(w, "w2", 1) == 0 && world_deploy(w, pipelines) == 0);
    world_settle(w);
}

static int move(struct world *w, const char *name, uint64_t after_epoch, const char *target, enum move_reason reason,
                const char *id)
{
    struct command *cmd = world_command(w, COMMAND_ASSIGNED);
    cmd->assigned.moves.items = command_items(cmd, 1, sizeof *cmd->assigned.moves.items);
    cmd->assigned.moves.count = 1;
    cmd->assigned.moves.items[0] = (struct command_move){
        .pipeline_id = command_text(cmd, text_of(world_instance(w, name)->pipeline_id)),
        .after_epoch = after_epoch,
        .worker_id = command_text(cmd, text_of(target)),
        .reason = reason,
        .migration_id = command_text(cmd, text_of(id)),
    };
    return world_apply(w, cmd);
}

/* Sets up two workers and starts migration m1, which moves p0 from w1 to w2. */
static void setup_migration(struct world *w)
{
    two_workers(w, 1);
    INVARIANT(move(w, "p0", 1, "w2", MOVE_MANUAL, "m1") == 0);
}

static int finish(struct world *w, const char *id, uint64_t epoch)
{
    struct command *cmd = world_command(w, COMMAND_MIGRATION_FINISHED);
    cmd->migration_finished = (struct command_migration_finished){.id = command_text(cmd, text_of(id)), .epoch = epoch};
    return world_apply(w, cmd);
}

TEST(running_report_must_match_the_assigned_worker_and_epoch)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_join(&w, "w2", 1) == 0 && world_deploy(&w, 1) == 0);
    CHECK_INT(world_report(&w, "w1", "g", "p0", 2, RUN_RUNNING), 0);
    CHECK_INT(world_report(&w, "w2", "g", "p0", 1, RUN_RUNNING), 0);
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_STARTING), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@1");
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_RUNNING), 0);
    CHECK_STR(world_events(&w), "placement_running");
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_RUNNING), 0);
    CHECK_STR(world_events(&w), "");
    world_free(&w);
}

TEST(a_move_that_was_planned_on_an_older_epoch_is_skipped)
{
    struct world w;
    two_workers(&w, 1);
    CHECK_INT(move(&w, "p0", 0, "w2", MOVE_MANUAL, "m1"), ERR_STALE);
    CHECK_INT(move(&w, "p0", 2, "w2", MOVE_MANUAL, "m1"), ERR_STALE);
    CHECK_INT(move(&w, "p0", 1, "w9", MOVE_MANUAL, "m1"), ERR_STALE);
    CHECK_INT(move(&w, "p0", 1, "w1", MOVE_MANUAL, "m1"), ERR_STALE);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    CHECK_INT(move(&w, "p0", 1, "w2", MOVE_MANUAL, "m1"), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    CHECK_INT(move(&w, "p0", 1, "w2", MOVE_MANUAL, "m2"), ERR_STALE);
    world_free(&w);
}

TEST(full_or_draining_worker_is_rejected_as_a_target)
{
    struct world w;
    two_workers(&w, 1);
    CHECK_INT(world_join_with(&w, "w3", 1, 4, 1, NULL, NULL), 0);
    CHECK_INT(world_drain(&w, "w2", WORKER_REASON_DRAIN, 0), 0);
    CHECK_INT(move(&w, "p0", 1, "w2", MOVE_MANUAL, "m1"), ERR_STALE);
    CHECK_INT(move(&w, "p0", 1, "w3", MOVE_MANUAL, "m1"), 0);
    CHECK_INT(world_put(&w, "{'name':'h','pipelines':[{'name':'q','source':'s','worker_affinity':'w3'}]}", NULL), 0);
    CHECK_STR(group_instance(control_group(w.control, "h"), "q")->current.worker->id, "w1");
    world_free(&w);
}

TEST(a_failed_target_returns_the_pipeline_to_its_source)
{
    struct world w;
    setup_migration(&w);
    CHECK_INT(world_report(&w, "w2", "g", "p0", 2, RUN_FAILED), 0);
    CHECK_STR(world_events(&w), "migration_failed");
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    CHECK_STR(control_migration(w.control, "m1")->error, "broken");
    CHECK_INT(control_migration(w.control, "m1")->finished_at_ms, w.wall_ms);
    CHECK_INT(world_instance(&w, "p0")->last_epoch, 2);
    CHECK_STR(world_plan(&w), "");
    world_free(&w);
}

TEST(pipeline_fails_if_its_source_is_fenced_and_its_target_fails)
{
    struct world w;
    setup_migration(&w);
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_FENCED), 0);
    CHECK_INT(instance_desired_epoch(world_instance(&w, "p0"), control_worker(w.control, "w1")), 0);
    CHECK_INT(world_report(&w, "w2", "g", "p0", 2, RUN_FAILED), 0);
    CHECK_STR(world_events(&w), "migration_failed placement_failed");
    CHECK_STR(world_show(&w, "p0"), "p0 Failed w1@1");
    world_advance(&w, 999);
    CHECK_STR(world_plan(&w), "");
    world_advance(&w, 1);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@3>w1 retry\n");
    world_free(&w);
}

TEST(failures_are_retried_with_backoff_in_place_and_then_on_other_workers)
{
    static const uint32_t waits_ms[] = {1000, 2000, 4000, 8000, 16000, 30000, 30000};
    static const char *const workers[] = {"w1", "w1", "w2", "w1", "w2", "w1", "w2"};
    struct world w;
    two_workers(&w, 1);
    for (uint32_t i = 0; i < ARRAY_COUNT(waits_ms); i++) {
        const char *at = world_instance(&w, "p0")->current.worker->id;
        CHECK_INT(world_report(&w, at, "g", "p0", i + 1, RUN_FAILED), 0);
        CHECK_INT(world_instance(&w, "p0")->status, INSTANCE_FAILED);
        CHECK_STR(world_instance(&w, "p0")->error, "broken");
        world_advance(&w, waits_ms[i] - 1);
        CHECK_STR(world_plan(&w), "");
        world_advance(&w, 1);
        CHECK_INT(world_run(&w), 1);
        CHECK_STR(world_instance(&w, "p0")->current.worker->id, workers[i]);
    }
    CHECK_INT(world_report(&w, "w2", "g", "p0", 8, RUN_RUNNING), 0);
    CHECK_INT(world_instance(&w, "p0")->failures, 0);
    CHECK_INT(w.control->migrations.count, 0);
    world_free(&w);
}

TEST(setting_the_wall_clock_back_does_not_delay_a_retry)
{
    struct world w;
    two_workers(&w, 1);
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_FAILED), 0);
    w.wall_ms -= 500000;
    CHECK_STR(world_plan(&w), "ASSIGNED p0@2>w1 retry\n");
    world_free(&w);
}

TEST(losing_the_target_cancels_a_planned_move_but_redirects_a_failover)
{
    struct world w;
    setup_migration(&w);
    CHECK_INT(world_join(&w, "w3", 1), 0);
    world_close(&w, "w2");
    CHECK_STR(world_plan(&w), "WORKER_LOST w2 closed\n");
    world_run(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    CHECK_INT(world_join(&w, "w2", 1), 0);
    world_advance(&w, PLACEMENT_STEADY_MS);
    world_close(&w, "w1");
    world_run(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@3");
    world_close(&w, "w2");
    CHECK_STR(world_plan(&w), "WORKER_LOST w2 closed p0@4>w3 failover\n");
    world_run(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w3@4");
    CHECK_INT(w.control->migrations_open, 1);
    world_settle(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w3@4");
    CHECK_INT(w.control->migrations_open, 0);
    CHECK_INT(w.control->migrations.count, 2);
    world_free(&w);
}

TEST(losing_source_and_target_together_fails_over_to_a_third_worker)
{
    struct world w;
    setup_migration(&w);
    CHECK_INT(world_join(&w, "w3", 1), 0);
    world_close(&w, "w1");
    world_close(&w, "w2");
    CHECK_STR(world_plan(&w), "WORKER_LOST w1 closed\nWORKER_LOST w2 closed p0@3>w3 failover\n");
    world_run(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w3@3");
    world_settle(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w3@3");
    world_free(&w);
}

TEST(first_worker_to_join_after_a_total_outage_gets_all_pipelines)
{
    struct world w;
    two_workers(&w, 3);
    world_close(&w, "w1");
    world_close(&w, "w2");
    CHECK_INT(world_run(&w), 2);
    CHECK_STR(world_show(&w, "p0"), "p0 Failed w1@1");
    CHECK_INT(w.control->migrations_open, 0);
    CHECK_INT(world_join(&w, "w3", 1), 0);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@2>w3 failover p2@2>w3 failover p1@2>w3 failover\n");
    world_run(&w);
    world_settle(&w);
    CHECK_STR(world_show(&w, "p1"), "p1 Running w3@2");
    CHECK_INT(w.control->migrations_open, 0);
    world_free(&w);
}

TEST(unresponsive_target_is_abandoned_after_the_stuck_timeout)
{
    struct world w;
    setup_migration(&w);
    CHECK_INT(world_join(&w, "w3", 1), 0);
    world_advance(&w, 29999);
    CHECK_STR(world_plan(&w), "");
    world_advance(&w, 1);
    CHECK_STR(world_plan(&w), "MIGRATION_FINISHED\n");
    world_run(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    world_close(&w, "w1");
    world_run(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@3");
    world_advance(&w, 30000);
    CHECK_STR(world_plan(&w), "WORKER_SETTLED w1\nASSIGNED p0@4>w3 failover\n");
    world_run(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating -@1>w3@4");
    world_settle(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w3@4");
    CHECK_INT(w.control->migrations_open, 0);
    world_free(&w);
}

TEST(stuck_deployment_is_retried_on_another_worker)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_join(&w, "w2", 1) == 0 && world_deploy(&w, 1) == 0);
    world_advance(&w, 30000);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@2>w2 retry\n");
    world_free(&w);
}

TEST(finishing_an_unknown_or_stale_migration_is_rejected)
{
    struct world w;
    setup_migration(&w);
    CHECK_INT(finish(&w, "m2", 2), ERR_NOT_FOUND);
    CHECK_INT(finish(&w, "m1", 3), ERR_STALE);
    world_settle(&w);
    CHECK_INT(finish(&w, "m1", 2), ERR_STALE);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w2@2");
    world_free(&w);
}

TEST(finished_migrations_are_pruned_after_a_day)
{
    struct world w;
    setup_migration(&w);
    world_settle(&w);
    world_advance(&w, LIMIT_MIGRATION_RETENTION_MS);
    CHECK_STR(world_plan(&w), "");
    world_advance(&w, 1);
    CHECK_STR(world_plan(&w), "PRUNED\n");
    world_run(&w);
    CHECK_INT(w.control->migrations.count, 0);
    world_free(&w);
}

static enum placement_obstacle obstacle;

static int migrate(struct world *w, const char *name, const char *target, struct command **out)
{
    struct plan_input in = {.control = w->control,
                            .policy = &w->policy,
                            .now_ms = w->now_ms,
                            .wall_ms = w->wall_ms,
                            .node = 1,
                            .ids = &w->ids};
    return plan_migrate(&in, world_instance(w, name), control_worker(w->control, target), &obstacle, out);
}

TEST(rejected_manual_migration_reports_the_reason)
{
    struct world w;
    two_workers(&w, 2);
    struct command *cmd = NULL;
    CHECK_INT(migrate(&w, "p0", "w1", &cmd), ERR_EXISTS);
    CHECK_INT(world_drain(&w, "w2", WORKER_REASON_DRAIN, 0), 0);
    CHECK_INT(migrate(&w, "p0", "w2", &cmd), ERR_REFUSED);
    CHECK_INT(obstacle, PLACEMENT_DRAINING);
    CHECK_INT(world_join_with(&w, "w3", 1, 1, 1, NULL, NULL), 0);
    CHECK_INT(migrate(&w, "p0", "w3", &cmd), 0);
    CHECK(cmd->assigned.moves.items[0].migration_id != NULL);
    CHECK_INT(world_apply(&w, cmd), 0);
    CHECK_INT(migrate(&w, "p0", "w3", &cmd), ERR_BUSY);
    CHECK_INT(migrate(&w, "p1", "w3", &cmd), ERR_REFUSED);
    CHECK_INT(obstacle, PLACEMENT_FULL);
    world_free(&w);
}

TEST(manual_rebalancing_uses_the_fewest_moves)
{
    struct world w;
    two_workers(&w, 10);
    CHECK(world_join(&w, "w3", 1) == 0 && world_join(&w, "w4", 1) == 0 && world_join(&w, "w5", 1) == 0);
    struct plan_input in = {.control = w.control, .policy = &w.policy, .wall_ms = w.wall_ms, .node = 1, .ids = &w.ids};
    struct command *cmd = plan_rebalance(&in);
    CHECK(cmd != NULL);
    CHECK_INT(cmd->assigned.moves.count, 6);
    CHECK_INT(world_apply(&w, cmd), 0);
    world_settle(&w);
    MAP_EACH (entry, &w.control->workers) CHECK_INT(((struct worker *)entry->value)->assigned_count, 2);
    CHECK(plan_rebalance(&in) == NULL);
    world_free(&w);
}

TEST(manual_rebalancing_uses_a_worker_that_just_rejoined)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_join(&w, "w2", 1) == 0);
    CHECK_INT(world_lose(&w, "w2"), 0);
    CHECK_INT(world_deploy(&w, 4), 0);
    world_settle(&w);
    CHECK_INT(world_join(&w, "w2", 2), 0);
    struct plan_input in = {.control = w.control, .policy = &w.policy, .wall_ms = w.wall_ms, .node = 1, .ids = &w.ids};
    struct command *cmd = plan_rebalance(&in);
    CHECK(cmd != NULL && cmd->assigned.moves.count == 2);
    command_free(cmd);
    world_free(&w);
}

TEST(worker_with_an_incoming_move_is_not_drained)
{
    struct world w;
    two_workers(&w, 2);
    CHECK_INT(world_join(&w, "w3", 1), 0);
    CHECK_INT(move(&w, "p0", 1, "w3", MOVE_MANUAL, "m1"), 0);
    CHECK_INT(world_drain(&w, "w3", WORKER_REASON_DRAIN, 0), 0);
    CHECK(!control_worker(w.control, "w3")->is_drained);
    world_settle(&w);
    CHECK_STR(world_events(&w), "migration_completed");
    CHECK_STR(world_plan(&w), "ASSIGNED p0@3>w1 drain\n");
    world_run(&w);
    world_settle(&w);
    CHECK(control_worker(w.control, "w3")->is_drained);
    world_free(&w);
}

TEST(a_target_that_restarts_gets_the_move_at_a_new_epoch)
{
    struct world w;
    setup_migration(&w);
    CHECK_INT(world_join(&w, "w2", 2), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@3");
    CHECK_INT(control_migration(w.control, "m1")->epoch, 3);
    CHECK_INT(world_report(&w, "w2", "g", "p0", 2, RUN_RUNNING), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@3");
    world_settle(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w2@3");
    world_free(&w);
}

TEST(source_that_restarts_during_a_move_loses_its_assignment)
{
    struct world w;
    setup_migration(&w);
    CHECK_INT(world_join(&w, "w1", 2), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    CHECK_INT(instance_desired_epoch(world_instance(&w, "p0"), control_worker(w.control, "w1")), 0);
    world_free(&w);
}

TEST(the_number_of_finished_migrations_is_limited)
{
    struct world w;
    two_workers(&w, 1);
    for (uint32_t i = 0; i < LIMIT_MIGRATIONS_MAX + 2000; i++) {
        char id[16];
        snprintf(id, sizeof id, "m%u", i);
        CHECK_INT(move(&w, "p0", i + 1, i % 2 == 0 ? "w2" : "w1", MOVE_MANUAL, id), 0);
        CHECK_INT(world_report(&w, i % 2 == 0 ? "w2" : "w1", "g", "p0", i + 2, RUN_RUNNING), 0);
    }
    CHECK(w.control->migrations.count >= LIMIT_MIGRATIONS_MAX &&
          w.control->migrations.count <= LIMIT_MIGRATIONS_MAX + 1000);
    CHECK(control_migration(w.control, "m0") == NULL);
    CHECK_INT(control_migration(w.control, "m11999")->epoch, 12001);
    world_free(&w);
}

TEST(rebalancing_respects_selectors_and_affinity)
{
    struct world w;
    world_init(&w);
    CHECK_INT(world_join_with(&w, "w1", 1, 4, 100, "zone", "a"), 0);
    CHECK_INT(
        world_put(
            &w,
            "{'name':'g','pipelines':[{'name':'a1','source':'s','worker_selector':{'zone':'a'}},"
            "{'name':'a2','source':'s','worker_affinity':'w1'},{'name':'x','source':'s'},{'name':'y','source':'s'}]}",
            NULL),
        0);
    world_settle(&w);
    CHECK_INT(world_join(&w, "w2", 1), 0);
    struct plan_input in = {.control = w.control, .policy = &w.policy, .wall_ms = w.wall_ms, .node = 1, .ids = &w.ids};
    struct command *cmd = plan_rebalance(&in);
    CHECK_INT(cmd->assigned.moves.count, 2);
    CHECK_INT(world_apply(&w, cmd), 0);
    CHECK_STR(world_show(&w, "a1"), "a1 Running w1@1");
    CHECK_STR(world_show(&w, "a2"), "a2 Running w1@1");
    CHECK_STR(world_show(&w, "x"), "x Migrating w1@1>w2@2");
    world_free(&w);
}
