/* Tests planned moves, including a worker failure in each phase. A planned move prepares the target, stops the source
 * and then starts the target. */
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

static void setup_move(struct world *w)
{
    world_init(w);
    INVARIANT(world_join(w, "w1", 1) == 0 && world_join(w, "w2", 1) == 0 && world_deploy(w, 1) == 0);
    world_settle(w);
    INVARIANT(world_move(w, world_instance(w, "p0"), "w2") == 0);
}

/* Formats the handover phase and the desired epoch of each worker, for example "preparing w1@1 w2@2 paused". */
static const char *show_handover(struct world *w)
{
    static char out[96];
    const struct instance *i = world_instance(w, "p0");
    unsigned w1 = (unsigned)instance_desired_epoch(i, control_worker(w->control, "w1"));
    unsigned w2 = (unsigned)instance_desired_epoch(i, control_worker(w->control, "w2"));
    snprintf(out, sizeof out, "%s w1@%u w2@%u%s", handover_name(i->handover), w1, w2,
             instance_is_target_paused(i) ? " paused" : "");
    return out;
}

static int report(struct world *w, const char *worker, uint64_t epoch, enum run_state state)
{
    return world_report(w, worker, "g", "p0", epoch, state);
}

TEST(the_target_prepares_then_the_source_stops_then_the_target_connects)
{
    struct world w;
    setup_move(&w);
    CHECK_STR(show_handover(&w), "preparing w1@1 w2@2 paused");
    uint64_t w1_index = control_worker(w.control, "w1")->desired_index;
    CHECK_INT(report(&w, "w2", 2, RUN_PREPARED), 0);
    CHECK_STR(show_handover(&w), "stopping w1@0 w2@2 paused");
    CHECK(control_worker(w.control, "w1")->desired_index > w1_index);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    CHECK_INT(world_instance(&w, "p0")->migration->status, MIGRATION_SWITCHING);
    uint64_t w2_index = control_worker(w.control, "w2")->desired_index;
    CHECK_INT(report(&w, "w1", 1, RUN_STOPPED), 0);
    CHECK_STR(show_handover(&w), "released w1@0 w2@2");
    CHECK(control_worker(w.control, "w2")->desired_index > w2_index);
    CHECK_INT(report(&w, "w2", 2, RUN_RUNNING), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w2@2");
    CHECK_STR(show_handover(&w), " w1@0 w2@2");
    world_free(&w);
}

TEST(late_and_duplicate_reports_do_not_affect_a_handover)
{
    struct world w;
    setup_move(&w);
    const struct instance *p0 = world_instance(&w, "p0");
    const struct worker *w1 = control_worker(w.control, "w1"), *w2 = control_worker(w.control, "w2");
    CHECK_INT(report(&w, "w2", 1, RUN_PREPARED), 0);
    CHECK_INT(report(&w, "w1", 1, RUN_PREPARED), 0);
    CHECK_STR(show_handover(&w), "preparing w1@1 w2@2 paused");
    CHECK(!instance_report_changes_state(p0, w1, (struct report_view){.epoch = 1, .state = RUN_PREPARED}));
    CHECK(instance_report_changes_state(p0, w2, (struct report_view){.epoch = 2, .state = RUN_PREPARED}));
    CHECK_INT(report(&w, "w2", 2, RUN_PREPARED), 0);
    CHECK(!instance_report_changes_state(p0, w2, (struct report_view){.epoch = 2, .state = RUN_PREPARED}));
    CHECK_INT(report(&w, "w1", 1, RUN_RUNNING), 0);
    CHECK_STR(show_handover(&w), "stopping w1@0 w2@2 paused");
    CHECK_INT(report(&w, "w1", 1, RUN_STOPPED), 0);
    CHECK_INT(report(&w, "w1", 1, RUN_STOPPED), 0);
    CHECK_INT(report(&w, "w2", 2, RUN_PREPARED), 0);
    CHECK_STR(show_handover(&w), "released w1@0 w2@2");
    world_free(&w);
}

TEST(handover_proceeds_after_a_timeout_if_the_source_does_not_stop)
{
    struct world w;
    setup_move(&w);
    world_advance(&w, 5000);
    CHECK_STR(world_plan(&w), "");
    CHECK_INT(report(&w, "w2", 2, RUN_PREPARED), 0);
    world_advance(&w, w.policy.handover_ms - 1);
    CHECK_STR(world_plan(&w), "");
    world_advance(&w, 1);
    CHECK_STR(world_plan(&w), "REPORTED\n");
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(show_handover(&w), "released w1@0 w2@2");
    CHECK_INT(report(&w, "w2", 2, RUN_RUNNING), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w2@2");
    world_free(&w);
}

TEST(source_keeps_running_if_the_target_is_lost_while_preparing)
{
    struct world w;
    setup_move(&w);
    world_close(&w, "w2");
    world_run(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    CHECK_STR(show_handover(&w), " w1@1 w2@0");
    world_free(&w);
}

TEST(source_restarts_at_a_new_epoch_if_the_target_is_lost_after_the_stop_request)
{
    struct world w;
    setup_move(&w);
    CHECK_INT(report(&w, "w2", 2, RUN_PREPARED), 0);
    world_close(&w, "w2");
    world_run(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@3");
    CHECK_STR(show_handover(&w), " w1@3 w2@0");
    CHECK_INT(report(&w, "w1", 1, RUN_STOPPED), 0); /* This late report is for the revoked epoch. */
    CHECK_INT(report(&w, "w1", 3, RUN_RUNNING), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@3");
    CHECK_INT(w.control->migrations_open, 0);
    world_free(&w);
}

TEST(pipeline_returns_to_the_stopped_source_if_the_target_fails)
{
    struct world w;
    setup_move(&w);
    CHECK_INT(report(&w, "w2", 2, RUN_PREPARED), 0);
    CHECK_INT(report(&w, "w1", 1, RUN_STOPPED), 0);
    CHECK_INT(report(&w, "w2", 2, RUN_FAILED), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@3");
    CHECK_STR(show_handover(&w), " w1@3 w2@0");
    CHECK_INT(w.control->migrations_open, 0);
    world_free(&w);
}

TEST(target_starts_if_the_source_is_lost_during_a_handover)
{
    for (int phase = 0; phase < 3; phase++) {
        struct world w;
        setup_move(&w);
        if (phase >= 1) CHECK_INT(report(&w, "w2", 2, RUN_PREPARED), 0);
        if (phase >= 2) CHECK_INT(report(&w, "w1", 1, RUN_STOPPED), 0);
        world_close(&w, "w1");
        world_run(&w);
        CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
        CHECK(!instance_is_target_paused(world_instance(&w, "p0")));
        CHECK_INT(report(&w, "w2", 2, RUN_RUNNING), 0);
        CHECK_STR(world_show(&w, "p0"), "p0 Running w2@2");
        CHECK_STR(worker_status_name(control_worker(w.control, "w1")->status), "unhealthy");
        world_free(&w);
    }
}

TEST(third_worker_takes_over_if_both_workers_of_a_handover_are_lost)
{
    struct world w;
    setup_move(&w);
    CHECK_INT(world_join(&w, "w3", 1), 0);
    CHECK_INT(report(&w, "w2", 2, RUN_PREPARED), 0);
    world_close(&w, "w1");
    world_close(&w, "w2");
    world_run(&w);
    const struct instance *p0 = world_instance(&w, "p0");
    CHECK_STR((p0->target.worker != NULL ? p0->target.worker : p0->current.worker)->id, "w3");
    CHECK(!instance_is_target_paused(p0));
    world_settle(&w);
    CHECK_STR(p0->current.worker->id, "w3");
    CHECK_INT(p0->status, INSTANCE_RUNNING);
    world_free(&w);
}

TEST(update_waits_for_a_handover_that_is_stopping_the_source)
{
    struct world w;
    setup_move(&w);
    CHECK_INT(report(&w, "w2", 2, RUN_PREPARED), 0);
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p0','source':'s2'}]}", NULL), 0);
    CHECK_STR(show_handover(&w), "stopping w1@0 w2@2 paused"); /* The move completes with the previous program first. */
    CHECK_INT(report(&w, "w1", 1, RUN_STOPPED), 0);
    CHECK_STR(show_handover(&w), "released w1@0 w2@2");
    CHECK_INT(report(&w, "w2", 2, RUN_RUNNING), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w2@3");
    CHECK_INT(report(&w, "w2", 3, RUN_RUNNING), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w2@3");
    world_free(&w);
}

TEST(target_may_report_running_without_reporting_prepared)
{
    struct world w;
    setup_move(&w);
    CHECK_INT(report(&w, "w2", 2, RUN_RUNNING), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w2@2");
    CHECK_STR(show_handover(&w), " w1@0 w2@2");
    world_free(&w);
}

TEST(handover_survives_a_snapshot)
{
    struct world w;
    setup_move(&w);
    CHECK_INT(report(&w, "w2", 2, RUN_PREPARED), 0);
    struct bytes_buffer bytes = {0};
    struct control *copy = control_new();
    control_snapshot(w.control, &bytes);
    CHECK_INT(control_restore(copy, bytes_buffer_view(&bytes)), 0);
    CHECK(control_hash(copy) == control_hash(w.control));
    control_free(w.control);
    w.control = copy;
    CHECK_STR(show_handover(&w), "stopping w1@0 w2@2 paused");
    world_advance(&w, w.policy.handover_ms);
    CHECK_STR(world_plan(&w), "REPORTED\n");
    bytes_buffer_free(&bytes);
    world_free(&w);
}

TEST(failover_starts_the_target_without_a_handover)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_join(&w, "w2", 1) == 0 && world_deploy(&w, 1) == 0);
    world_settle(&w);
    world_close(&w, "w1");
    world_run(&w);
    CHECK_STR(show_handover(&w), "gone w1@0 w2@2");
    world_free(&w);
}
