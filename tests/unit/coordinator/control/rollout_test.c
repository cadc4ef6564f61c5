/* Tests rolling updates and automatic rollback. */
#include <stdio.h>

#include "coordinator/control/state/health.h"
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

#define THREE(a, b, c) \
    "{'name':'g','pipelines':[{'name':'p0','source':'" a "'},{'name':'p1','source':'" b "'},{'name':'p2','source':'" c \
    "'}]}"

static void start(struct world *w)
{
    world_init(w);
    CHECK_INT(world_join(w, "w1", 1), 0);
    CHECK_INT(world_connector(w, "mq", "b1"), 0);
    CHECK_INT(world_put(w, THREE("a", "b", "c"), "mq"), 0);
    world_settle(w);
}

static const struct group *group(const struct world *w)
{
    return control_group(w->control, "g");
}

static const char *source(struct world *w, const char *name)
{
    return instance_spec(world_instance(w, name))->source;
}

static const char *host(struct world *w, const char *name)
{
    const struct connector_spec *used[1];
    if (program_connectors(w->control, instance_program(world_instance(w, name)), used, 1) != 1) return "";
    return label_get(&used[0]->params, "host");
}

static int report(struct world *w, const char *name, enum run_state state)
{
    const struct instance *instance = world_instance(w, name);
    return world_report(w, "w1", "g", name, instance->last_epoch, state);
}

static const char *state_of(const struct world *w)
{
    return rollout_state_name(group(w)->rollout.state);
}

TEST(changed_pipelines_roll_one_by_one_in_spec_order)
{
    struct world w;
    start(&w);
    CHECK_INT(world_put(&w, THREE("a2", "b", "c2"), "mq"), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@2");
    CHECK_STR(world_show(&w, "p2"), "p2 Running w1@1");
    CHECK_STR(source(&w, "p0"), "a2");
    CHECK_STR(source(&w, "p2"), "c");
    CHECK_INT(world_instance(&w, "p2")->version, 1);
    CHECK(world_survives_snapshot(&w));
    CHECK_INT(report(&w, "p0", RUN_RUNNING), 0);
    CHECK_INT(group(&w)->rollout.done, 1);
    CHECK_STR(world_show(&w, "p1"), "p1 Running w1@1");
    CHECK_STR(world_show(&w, "p2"), "p2 Deploying w1@2");
    CHECK_STR(source(&w, "p2"), "c2");
    CHECK_INT(report(&w, "p2", RUN_RUNNING), 0);
    CHECK_STR(state_of(&w), "done");
    CHECK_INT(group(&w)->rollout.done, 2);
    CHECK(group(&w)->base == NULL);
    world_free(&w);
}

TEST(one_failure_rolls_the_group_back_to_its_last_good_version)
{
    struct world w;
    start(&w);
    CHECK_INT(world_put(&w,
                        "{'name':'g','pipelines':[{'name':'p0','source':'a2'},{'name':'new','source':'n'},{'name':'p2',"
                        "'source':'c2'}]}",
                        NULL),
              0);
    CHECK_INT(report(&w, "p0", RUN_RUNNING), 0);
    CHECK_INT(report(&w, "new", RUN_RUNNING), 0);
    /* A removed pipeline keeps running until the rollout completes. */
    CHECK_STR(world_show(&w, "p1"), "p1 Running w1@1");
    CHECK(world_survives_snapshot(&w));
    CHECK_INT(report(&w, "p2", RUN_FAILED), 0);
    CHECK_STR(state_of(&w), "rolled_back");
    CHECK_STR(group(&w)->rollout.failed_pipeline, "p2");
    CHECK_INT(group(&w)->rollout.version, 2);
    CHECK_INT(group(&w)->version, 1);
    CHECK_STR(version_state_name(group(&w)->versions.items[0].state), "active");
    CHECK_STR(version_state_name(group(&w)->versions.items[1].state), "rolled_back");
    CHECK(world_instance(&w, "new") == NULL);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@3");
    CHECK_STR(world_show(&w, "p1"), "p1 Running w1@1");
    CHECK_STR(world_show(&w, "p2"), "p2 Deploying w1@3");
    CHECK_STR(source(&w, "p0"), "a");
    CHECK(strstr(world_events(&w), "group_rolled_back") != NULL);
    CHECK(world_survives_snapshot(&w));
    world_settle(&w);
    CHECK_INT(world_put(&w, THREE("a3", "b", "c"), "mq"), 0);
    CHECK_INT(group(&w)->version, 3); /* The number of the rolled-back version is not reused. */
    world_free(&w);
}

TEST(update_that_does_not_start_in_time_is_rolled_back)
{
    struct world w;
    start(&w);
    CHECK_INT(world_put(&w, THREE("a2", "b", "c"), "mq"), 0);
    world_advance(&w, w.policy.stuck_ms - 1);
    CHECK_STR(world_plan(&w), "");
    world_advance(&w, 1);
    CHECK(strstr(world_plan(&w), "ROLLOUT_FAILED") != NULL);
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(state_of(&w), "rolled_back");
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@3");
    CHECK_STR(source(&w, "p0"), "a");
    world_settle(&w);
    CHECK_STR(world_plan(&w), "");
    world_free(&w);
}

TEST(update_of_a_pipeline_with_state_gets_ten_minutes_to_start)
{
    struct world w;
    start(&w);
    CHECK_INT(world_report_primary(&w, "p0", 0, 0), 0);
    CHECK_INT(world_put(&w, THREE("a2", "b", "c"), "mq"), 0);
    world_advance(&w, 600000 - 1);
    CHECK_STR(world_plan(&w), "");
    world_advance(&w, 1);
    CHECK(strstr(world_plan(&w), "ROLLOUT_FAILED") != NULL);
    world_free(&w);
}

TEST(pipeline_that_was_already_down_does_not_trigger_a_rollback)
{
    struct world w;
    start(&w);
    CHECK_INT(world_report_waiting(&w, "w1", "g", "p1", 1, "gone", 0), 0);
    for (uint32_t version = 2; version < 4; version++) {
        CHECK_INT(world_put(&w, version == 2 ? THREE("a2", "b2", "c2") : THREE("a3", "b3", "c3"), "mq"), 0);
        CHECK_INT(report(&w, "p0", RUN_RUNNING), 0);
        CHECK_STR(world_plan(&w), ""); /* The rollout waits for p1, because its new version might run. */
        CHECK_INT(world_report_waiting(&w, "w1", "g", "p1", version, "gone", 0), 0);
        CHECK(world_survives_snapshot(&w));
        CHECK_INT(world_run(&w), 1);
        CHECK_INT(report(&w, "p2", RUN_RUNNING), 0);
        CHECK_STR(state_of(&w), "done");
        CHECK_INT(group(&w)->version, version);
        CHECK_STR(source(&w, "p1"), version == 2 ? "b2" : "b3");
    }
    CHECK_INT(report(&w, "p1", RUN_RUNNING), 0);
    CHECK_INT(world_put(&w, THREE("a3", "b4", "c3"), "mq"), 0);
    CHECK_INT(report(&w, "p1", RUN_FAILED), 0);
    CHECK_STR(state_of(&w), "rolled_back");
    world_free(&w);
}

TEST(an_update_during_a_rollout_supersedes_it_but_not_its_base)
{
    struct world w;
    start(&w);
    CHECK_INT(world_put(&w, THREE("a2", "b2", "c"), "mq"), 0);
    CHECK_INT(report(&w, "p0", RUN_RUNNING), 0);
    CHECK_INT(world_put(&w, THREE("a2", "b", "c3"), "mq"), 0); /* p1 was starting program b2 and now reverts to b. */
    CHECK_INT(group(&w)->rollout.version, 3);
    CHECK(world_survives_snapshot(&w));
    CHECK_STR(source(&w, "p0"), "a2");
    CHECK_STR(world_show(&w, "p1"), "p1 Deploying w1@3");
    CHECK_STR(source(&w, "p1"), "b");
    CHECK_INT(report(&w, "p1", RUN_RUNNING), 0);
    CHECK_INT(report(&w, "p2", RUN_FAILED), 0);
    CHECK_INT(group(&w)->version, 1);
    CHECK_STR(source(&w, "p0"), "a");
    CHECK_STR(world_show(&w, "p1"), "p1 Running w1@3"); /* p1 already runs the base program, so it is not restarted. */
    CHECK_STR(version_state_name(group(&w)->versions.items[1].state), "superseded");
    world_free(&w);
}

TEST(losing_a_worker_does_not_fail_the_update)
{
    struct world w;
    start(&w);
    CHECK_INT(world_join(&w, "w2", 1), 0);
    CHECK_INT(world_put(&w, THREE("a2", "b", "c"), "mq"), 0);
    world_close(&w, "w1");
    world_run(&w);
    CHECK_STR(source(&w, "p0"), "a");
    world_settle(&w);
    CHECK_STR(source(&w, "p0"), "a2");
    world_settle(&w);
    CHECK_STR(state_of(&w), "done");
    CHECK(world_survives_snapshot(&w));
    world_free(&w);
}

TEST(connector_change_is_rolled_out_and_rolled_back_like_an_update)
{
    struct world w;
    start(&w);
    CHECK_INT(world_connector(&w, "mq", "b2"), 0);
    CHECK_STR(state_of(&w), "rolling");
    CHECK_STR(world_show(&w, "p1"), "p1 Running w1@1");
    CHECK_STR(host(&w, "p0"), "b2");
    CHECK_STR(host(&w, "p1"), "b1");
    CHECK(world_survives_snapshot(&w));
    CHECK_INT(report(&w, "p0", RUN_RUNNING), 0);
    CHECK_INT(report(&w, "p1", RUN_FAILED), 0);
    CHECK_STR(state_of(&w), "rolled_back");
    CHECK_STR(host(&w, "p0"), "b1");
    CHECK_STR(host(&w, "p2"), "b1");
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@3");
    CHECK_STR(world_show(&w, "p2"), "p2 Running w1@1");
    world_settle(&w);
    CHECK(world_survives_snapshot(&w));
    CHECK_INT(world_connector(&w, "mq", "b3"), 0);
    for (uint32_t i = 0; i < 3; i++) world_settle(&w);
    CHECK_STR(state_of(&w), "done");
    CHECK_STR(host(&w, "p0"), "b3");
    CHECK_STR(host(&w, "p2"), "b3");
    CHECK(world_instance(&w, "p0")->program == NULL);
    world_free(&w);
}

static const char *stored_host(const struct world *w)
{
    return label_get(&control_connector(w->control, "mq")->spec.params, "host");
}

static bool is_connector_outdated(struct world *w, const char *name)
{
    struct instance_health health;
    health_of_instance(w->control, world_instance(w, name), w->wall_ms, &health);
    return health.conditions[CONDITION_CONNECTOR_OUTDATED].is_present;
}

/* Starts a connector change for the groups "g" and "h". */
static void change_shared_connector(struct world *w)
{
    start(w);
    CHECK_INT(world_put(w, "{'name':'h','pipelines':[{'name':'q','source':'d'}]}", "mq"), 0);
    world_settle(w);
    CHECK_INT(world_connector(w, "mq", "b2"), 0);
}

TEST(stored_connector_is_restored_when_its_last_group_is_rolled_back)
{
    struct world w;
    change_shared_connector(&w);
    const struct instance *other = control_group(w.control, "h")->instances.items[0];
    CHECK_INT(report(&w, "p0", RUN_FAILED), 0);
    CHECK_STR(stored_host(&w), "b2");
    CHECK_INT(world_report(&w, "w1", "h", "q", other->last_epoch, RUN_FAILED), 0);
    CHECK_STR(stored_host(&w), "b1");
    CHECK(strstr(world_events(&w), "connector_rolled_back") != NULL);
    CHECK(world_survives_snapshot(&w));
    world_settle(&w);
    CHECK_STR(world_show(&w, "p1"), "p1 Running w1@1");
    CHECK(!is_connector_outdated(&w, "p0") && world_instance(&w, "p0")->program == NULL && other->program == NULL);
    CHECK_INT(world_put(&w, THREE("a2", "b", "c"), "mq"), 0);
    CHECK_STR(host(&w, "p0"), "b1");
    CHECK_INT(group(&w)->rollout.total, 1);
    world_free(&w);
}

/* Rolls back group "g", while another group keeps the new settings. */
static void setup_connector_rollback(struct world *w)
{
    change_shared_connector(w);
    CHECK(!is_connector_outdated(w, "p1"));
    CHECK_INT(report(w, "p0", RUN_FAILED), 0);
    CHECK_STR(state_of(w), "rolled_back");
    world_settle(w);
    CHECK_STR(host(w, "p0"), "b1");
    CHECK_STR(stored_host(w), "b2");
    CHECK(is_connector_outdated(w, "p0") && is_connector_outdated(w, "p1"));
}

TEST(later_rollback_restores_the_connector_settings_that_last_ran)
{
    struct world w;
    setup_connector_rollback(&w);
    CHECK_INT(world_put(&w, THREE("a2", "b", "c"), "mq"), 0);
    CHECK_STR(host(&w, "p0"), "b2");
    CHECK(world_survives_snapshot(&w));
    CHECK_INT(report(&w, "p0", RUN_FAILED), 0);
    CHECK_STR(state_of(&w), "rolled_back");
    world_settle(&w);
    CHECK_STR(source(&w, "p0"), "a");
    CHECK_INT(instance_program(world_instance(&w, "p0")).version, 1);
    CHECK_STR(host(&w, "p0"), "b1");
    CHECK_STR(host(&w, "p1"), "b1");
    CHECK_STR(host(&w, "p2"), "b1");
    world_free(&w);
}

TEST(resubmitting_a_rolled_back_connector_retries_the_rollout)
{
    struct world w;
    setup_connector_rollback(&w);
    CHECK_INT(world_connector(&w, "mq", "b2"), 0);
    CHECK_STR(state_of(&w), "rolling");
    CHECK_STR(host(&w, "p0"), "b2");
    CHECK_STR(host(&w, "p1"), "b1");
    CHECK_INT(report(&w, "p0", RUN_FAILED), 0);
    world_settle(&w);
    CHECK_STR(host(&w, "p0"), "b1");
    CHECK_INT(world_connector(&w, "mq", "b2"), 0);
    for (uint32_t i = 0; i < 3; i++) world_settle(&w);
    CHECK_STR(state_of(&w), "done");
    for (uint32_t i = 0; i < 3; i++) CHECK_STR(host(&w, (const char *[]){"p0", "p1", "p2"}[i]), "b2");
    CHECK_INT(world_connector(&w, "mq", "b2"), 0);
    CHECK_STR(state_of(&w), "done");
    CHECK(world_survives_snapshot(&w));
    world_free(&w);
}
