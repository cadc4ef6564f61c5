/* Tests updates that are waiting for a broker. The previous program keeps running, even if the pipeline moves to
 * another worker. */
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

#define GROUP(source) "{'name':'g','pipelines':[{'name':'p0','source':'" source "'}]}"
#define IN_ZONE(source, zone) \
    "{'name':'g','pipelines':[{'name':'p0','source':'" source "','worker_selector':{'zone':'" zone "'}}]}"

static const struct instance *p0(struct world *w)
{
    return world_instance(w, "p0");
}
static const char *source(struct world *w)
{
    return instance_spec(p0(w))->source;
}
/* Sets up p0 running program "a" on w1. The update to program "b" is waiting because w1 cannot reach the connector
 * `mq`. */
static void start(struct world *w)
{
    world_init(w);
    CHECK(world_join_with(w, "w1", 1, 4, 100, "zone", "a") == 0 &&
          world_join_with(w, "w2", 1, 4, 100, "zone", "a") == 0);
    CHECK(world_connector(w, "mq", "b1") == 0 && world_put(w, GROUP("a"), NULL) == 0);
    world_settle(w);
    CHECK_INT(world_put(w, GROUP("b"), "mq"), 0);
    CHECK_STR(world_show(w, "p0"), "p0 Deploying w1@2");
    CHECK_INT(world_report_update_waiting(w, "w1", "g", "p0", 2, "refused"), 0);
    CHECK(instance_is_running(p0(w)) && instance_running_version(p0(w)) == 1);
    CHECK_STR(instance_error(p0(w)), "refused");
}
/* Checks that the worker first runs program "a" at `epoch`, and that the update then resumes and completes. */
static void check_update_resumes(struct world *w, const char *worker, uint64_t epoch)
{
    CHECK_STR(source(w), "a");
    CHECK(world_survives_snapshot(w));
    CHECK_INT(world_report(w, worker, "g", "p0", epoch, RUN_RUNNING), 0);
    CHECK_STR(source(w), "b");
    CHECK_INT(p0(w)->status, INSTANCE_DEPLOYING);
    CHECK(world_survives_snapshot(w));
    CHECK_INT(world_report(w, worker, "g", "p0", epoch + 1, RUN_RUNNING), 0);
    CHECK_INT(control_group(w->control, "g")->rollout.state, ROLLOUT_DONE);
    CHECK(p0(w)->previous.count == 0 && instance_running_version(p0(w)) == 2);
}

TEST(failover_starts_the_previous_program)
{
    struct world w;
    start(&w);
    world_close(&w, "w1");
    CHECK_STR(world_plan(&w), "WORKER_LOST w1 closed p0@3>w2 failover\n");
    world_run(&w);
    check_update_resumes(&w, "w2", 3);
    world_free(&w);
}

TEST(previous_program_is_retried_if_both_programs_fail_on_a_restarted_worker)
{
    struct world w;
    start(&w);
    CHECK_INT(world_join_with(&w, "w1", 2, 4, 100, "zone", "a"), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@3");
    CHECK_INT(world_report(&w, "w1", "g", "p0", 3, RUN_FAILED), 0);
    CHECK_STR(source(&w), "b");
    CHECK_INT(world_report(&w, "w1", "g", "p0", 4, RUN_FAILED), 0);
    CHECK_STR(source(&w), "a");
    world_advance(&w, 2000);
    CHECK_STR(world_plan(&w), "");
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@5");
    world_free(&w);
}

TEST(failure_of_the_previous_program_does_not_roll_back_an_untried_update)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_put(&w, GROUP("a"), NULL) == 0);
    world_settle(&w);
    CHECK_INT(world_join(&w, "w1", 2), 0);
    CHECK_INT(world_put(&w, GROUP("b"), NULL), 0);
    CHECK_STR(source(&w), "a");
    CHECK_INT(world_report(&w, "w1", "g", "p0", 2, RUN_FAILED), 0);
    CHECK_STR(source(&w), "b");
    CHECK(world_survives_snapshot(&w));
    CHECK_INT(world_report(&w, "w1", "g", "p0", 3, RUN_RUNNING), 0);
    CHECK_INT(control_group(w.control, "g")->rollout.state, ROLLOUT_DONE);
    world_free(&w);
}

TEST(restarted_worker_starts_the_previous_program)
{
    struct world w;
    start(&w);
    CHECK_INT(world_join_with(&w, "w1", 2, 4, 100, "zone", "a"), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@3");
    check_update_resumes(&w, "w1", 3);
    world_free(&w);
}

TEST(drain_moves_the_previous_program)
{
    struct world w;
    start(&w);
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
    world_run(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@2>w2@3");
    CHECK(instance_is_running(p0(&w)) && instance_is_target_paused(p0(&w)));
    CHECK_INT(world_report(&w, "w2", "g", "p0", 3, RUN_PREPARED), 0);
    CHECK_INT(world_report(&w, "w1", "g", "p0", 2, RUN_STOPPED), 0);
    check_update_resumes(&w, "w2", 3);
    world_free(&w);
}

TEST(previous_program_takes_priority_over_an_update_being_prepared_elsewhere)
{
    for (uint32_t variant = 0; variant < 3; variant++) {
        struct world w;
        start(&w);
        CHECK_INT(world_join_with(&w, "w3", 1, 4, 100, "zone", "b"), 0);
        CHECK_INT(world_put(&w, IN_ZONE("b", "b"), "mq"), 0);
        CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@2>w3@3");
        CHECK(instance_must_reach(p0(&w)));
        if (variant == 0)
            world_close(&w, "w1");
        else if (variant == 1)
            CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
        else
            CHECK_INT(world_join_with(&w, "w1", 2, 4, 100, "zone", "a"), 0);
        world_run(&w);
        CHECK_STR(source(&w), "a");
        CHECK_STR(world_show(&w, "p0"), variant == 0   ? "p0 Migrating w1@2>w3@4"
                                        : variant == 1 ? "p0 Migrating w1@2>w2@4"
                                                       : "p0 Deploying w1@4");
        CHECK(world_survives_snapshot(&w));
        for (uint32_t i = 0; i < 3; i++) {
            world_settle(&w);
            world_run(&w);
        }
        CHECK_STR(world_show(&w, "p0"), "p0 Running w3@5");
        CHECK_INT(control_group(w.control, "g")->rollout.state, ROLLOUT_DONE);
        world_free(&w);
    }
}

TEST(update_resumes_immediately_if_the_previous_program_cannot_connect)
{
    struct world w;
    start(&w);
    world_close(&w, "w1");
    world_run(&w);
    CHECK_INT(world_report_waiting(&w, "w2", "g", "p0", 3, "broker unreachable", 0), 0);
    CHECK_STR(source(&w), "b");
    CHECK_INT(p0(&w)->last_epoch, 4);
    world_free(&w);
}

TEST(update_that_cannot_connect_after_replacing_the_program_is_rolled_back_early)
{
    struct world w;
    start(&w);
    world_advance(&w, w.policy.outage_ms + 1);
    CHECK(strstr(world_plan(&w), "ROLLOUT_FAILED") == NULL); /* Program "a" is still running. */
    /* The worker no longer runs program "a". */
    CHECK_INT(world_report_waiting(&w, "w1", "g", "p0", 2, "refused", 0), 0);
    CHECK(!instance_is_running(p0(&w)) && instance_running_version(p0(&w)) == 2);
    world_advance(&w, w.policy.outage_ms - 1);
    CHECK(strstr(world_plan(&w), "ROLLOUT_FAILED") == NULL);
    world_advance(&w, 1);
    CHECK(strstr(world_plan(&w), "ROLLOUT_FAILED") != NULL);
    world_run(&w);
    CHECK_STR(source(&w), "a");
    CHECK_STR(control_group(w.control, "g")->rollout.error, "refused");
    world_free(&w);
}

TEST(outage_of_a_broker_used_by_both_versions_gets_the_full_timeout)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_connector(&w, "mq", "b1") == 0 && world_put(&w, GROUP("a"), "mq") == 0);
    world_settle(&w);
    CHECK_INT(world_put(&w, GROUP("b"), "mq"), 0);
    CHECK_INT(world_report_waiting(&w, "w1", "g", "p0", 2, "refused", 0), 0);
    world_advance(&w, w.policy.stuck_ms - 1);
    CHECK(strstr(world_plan(&w), "ROLLOUT_FAILED") == NULL);
    world_advance(&w, 1);
    CHECK(strstr(world_plan(&w), "ROLLOUT_FAILED") != NULL);
    world_free(&w);
}
