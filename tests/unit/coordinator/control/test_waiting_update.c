/* An update waits for a broker: what ran before goes on, and goes along wherever its pipeline goes meanwhile. */
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

#define GROUP(source) "{'name':'g','pipelines':[{'name':'p0','source':'" source "'}]}"
#define IN_ZONE(source, zone) "{'name':'g','pipelines':[{'name':'p0','source':'" source "','worker_selector':{'zone':'" zone "'}}]}"

static const struct instance *p0(struct world *w)
{
    return world_instance(w, "p0");
}
static const char *source(struct world *w)
{
    return instance_spec(p0(w))->source;
}
/* p0 runs "a" on w1, which is to replace it by "b" and does not reach `mq`. */
static void start(struct world *w)
{
    world_init(w);
    CHECK(world_join_with(w, "w1", 1, 4, 100, "zone", "a") == 0 && world_join_with(w, "w2", 1, 4, 100, "zone", "a") == 0);
    CHECK(world_connector(w, "mq", "b1") == 0 && world_put(w, GROUP("a"), NULL) == 0);
    world_settle(w);
    CHECK_INT(world_put(w, GROUP("b"), "mq"), 0);
    CHECK_STR(world_show(w, "p0"), "p0 Deploying w1@2");
    CHECK_INT(world_waits_to_replace(w, "w1", "g", "p0", 2, "refused"), 0);
    CHECK(instance_is_run(p0(w)) && instance_version_there(p0(w)) == 1);
    CHECK_STR(instance_error(p0(w)), "refused");
}
/* "a" runs at `epoch`; then the update goes on. */
static void check_goes_on(struct world *w, const char *worker, uint64_t epoch)
{
    CHECK_STR(source(w), "a");
    CHECK(world_survives_snapshot(w));
    CHECK_INT(world_report(w, worker, "g", "p0", epoch, RUN_RUNNING), 0);
    CHECK_STR(source(w), "b");
    CHECK_INT(p0(w)->status, INSTANCE_DEPLOYING);
    CHECK(world_survives_snapshot(w));
    CHECK_INT(world_report(w, worker, "g", "p0", epoch + 1, RUN_RUNNING), 0);
    CHECK_INT(control_group(w->control, "g")->rollout.state, ROLLOUT_DONE);
    CHECK(p0(w)->previous.count == 0 && instance_version_there(p0(w)) == 2);
}

TEST(the_next_worker_after_a_loss_runs_what_ran_before)
{
    struct world w;
    start(&w);
    world_close(&w, "w1");
    CHECK_STR(world_plan(&w), "WORKER_LOST w1 closed p0@3>w2 failover\n");
    world_run(&w);
    check_goes_on(&w, "w2", 3);
    world_free(&w);
}

TEST(what_ran_before_is_tried_again_when_its_restarted_worker_refuses_it)
{
    struct world w;
    start(&w);
    CHECK_INT(world_join_with(&w, "w1", 2, 4, 100, "zone", "a"), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@3");
    CHECK_INT(world_report(&w, "w1", "g", "p0", 3, RUN_FAILED), 0);
    CHECK_STR(source(&w), "a");
    world_pass(&w, 2000);
    CHECK_STR(world_plan(&w), "");
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@4");
    world_free(&w);
}

TEST(a_restarted_worker_begins_with_what_ran_before)
{
    struct world w;
    start(&w);
    CHECK_INT(world_join_with(&w, "w1", 2, 4, 100, "zone", "a"), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@3");
    check_goes_on(&w, "w1", 3);
    world_free(&w);
}

TEST(a_drain_takes_what_runs_along)
{
    struct world w;
    start(&w);
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
    world_run(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@2>w2@3");
    CHECK(instance_is_run(p0(&w)) && instance_is_target_held(p0(&w)));
    CHECK_INT(world_report(&w, "w2", "g", "p0", 3, RUN_PREPARED), 0);
    CHECK_INT(world_report(&w, "w1", "g", "p0", 2, RUN_STOPPED), 0);
    check_goes_on(&w, "w2", 3);
    world_free(&w);
}

TEST(a_target_that_tries_the_update_gives_way_to_what_ran_before)
{
    for (uint32_t what = 0; what < 3; what++) {
        struct world w;
        start(&w);
        CHECK_INT(world_join_with(&w, "w3", 1, 4, 100, "zone", "b"), 0);
        CHECK_INT(world_put(&w, IN_ZONE("b", "b"), "mq"), 0);
        CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@2>w3@3");
        CHECK(instance_must_reach(p0(&w)));
        if (what == 0) world_close(&w, "w1");
        else if (what == 1) CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
        else CHECK_INT(world_join_with(&w, "w1", 2, 4, 100, "zone", "a"), 0);
        world_run(&w);
        CHECK_STR(source(&w), "a");
        CHECK_STR(world_show(&w, "p0"), what == 0 ? "p0 Migrating w1@2>w3@4" : what == 1 ? "p0 Migrating w1@2>w2@4" : "p0 Deploying w1@4");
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

TEST(where_what_ran_before_cannot_run_the_update_goes_on_at_once)
{
    struct world w;
    start(&w);
    world_close(&w, "w1");
    world_run(&w);
    CHECK_INT(world_waits(&w, "w2", "g", "p0", 3, "its own broker is away", 0), 0);
    CHECK_STR(source(&w), "b");
    CHECK_INT(p0(&w)->last_epoch, 4);
    world_free(&w);
}

TEST(an_update_that_replaced_what_ran_and_does_not_connect_is_soon_taken_back)
{
    struct world w;
    start(&w);
    world_pass(&w, w.policy.outage_ms + 1);
    CHECK(strstr(world_plan(&w), "ROLLOUT_FAILED") == NULL);               /* "a" goes on */
    CHECK_INT(world_waits(&w, "w1", "g", "p0", 2, "refused", 0), 0);         /* it was replaced */
    CHECK(!instance_is_run(p0(&w)) && instance_version_there(p0(&w)) == 2);
    world_pass(&w, w.policy.outage_ms - 1);
    CHECK(strstr(world_plan(&w), "ROLLOUT_FAILED") == NULL);
    world_pass(&w, 1);
    CHECK(strstr(world_plan(&w), "ROLLOUT_FAILED") != NULL);
    world_run(&w);
    CHECK_STR(source(&w), "a");
    CHECK_STR(control_group(w.control, "g")->rollout.error, "refused");
    world_free(&w);
}

TEST(a_broker_that_both_versions_use_has_its_time_to_return)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_connector(&w, "mq", "b1") == 0 && world_put(&w, GROUP("a"), "mq") == 0);
    world_settle(&w);
    CHECK_INT(world_put(&w, GROUP("b"), "mq"), 0);
    CHECK_INT(world_waits(&w, "w1", "g", "p0", 2, "refused", 0), 0);
    world_pass(&w, w.policy.stuck_ms - 1);
    CHECK(strstr(world_plan(&w), "ROLLOUT_FAILED") == NULL);
    world_pass(&w, 1);
    CHECK(strstr(world_plan(&w), "ROLLOUT_FAILED") != NULL);
    world_free(&w);
}
