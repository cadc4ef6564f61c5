/* Tests rolling updates. No failure or timeout undoes an accepted change. */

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
    world_free(&w);
}

/* Puts 45 pipelines, of which p4 has two replicas. */
static void put_many(struct world *w, const char *program)
{
    OWNED(text_builder) spec = {0};
    text_append_cstr(&spec, "{'name':'g','pipelines':[");
    for (int i = 0; i < 45; i++)
        text_append_format(&spec, "%s{'name':'p%d','source':'%s','replicas':%d}", i == 0 ? "" : ",", i, program,
                           i == 4 ? 2 : 1);
    text_append_cstr(&spec, "]}");
    CHECK_INT(world_put(w, spec.data, "mq"), 0);
}

/* Updates all pipelines. `expected` has a digit for the number of instances in each step. */
static void roll_many(uint32_t format, const char *expected)
{
    struct world w;
    OWNED(text_builder) widths = {0};
    world_init(&w);
    w.control->raised_format = format;
    CHECK_INT(world_join(&w, "w1", 1), 0);
    CHECK_INT(world_connector(&w, "mq", "b1"), 0);
    put_many(&w, "old");
    world_settle(&w);
    put_many(&w, "new");
    struct instance *const *all = (struct instance *const *)group(&w)->instances.items;
    for (uint32_t first = 0, end = 0; first < 46 && widths.length < 50; first = end) {
        while (end < 46 && all[end]->roll == ROLL_STARTED) end++;
        text_append_format(&widths, "%u", end - first);
        for (uint32_t i = 0; i < 46; i++) CHECK_STR(instance_spec(all[i])->source, i < end ? "new" : "old");
        CHECK(world_survives_snapshot(&w));
        for (uint32_t i = end; i > first; i--) CHECK_INT(report(&w, all[i - 1]->name, RUN_RUNNING), 0);
    }
    CHECK_STR(state_of(&w), "done");
    CHECK_INT(group(&w)->rollout.done, 46);
    CHECK_STR(widths.data, expected);
    world_free(&w);
}

TEST(a_large_rollout_has_wider_steps_except_for_replicas_and_in_format_10)
{
    roll_many(11, "311133333333333331");
    roll_many(0, "1111111111111111111111111111111111111111111111");
}

TEST(failed_pipeline_keeps_its_update_and_blocks_no_other)
{
    struct world w;
    start(&w);
    CHECK_INT(world_put(&w,
                        "{'name':'g','pipelines':[{'name':'p0','source':'a2'},{'name':'new','source':'n'},{'name':'p2',"
                        "'source':'c2'}]}",
                        NULL),
              0);
    CHECK_INT(report(&w, "p0", RUN_FAILED), 0);
    CHECK_INT(world_report_waiting(&w, "w1", "g", "new", 1, "refused", 0), 0);
    /* A removed pipeline keeps running until the rollout completes. */
    CHECK_STR(world_show(&w, "p1"), "p1 Running w1@1");
    CHECK(world_survives_snapshot(&w));
    CHECK_INT(report(&w, "p2", RUN_RUNNING), 0);
    CHECK_STR(state_of(&w), "done");
    CHECK(world_instance(&w, "p1") == NULL);
    for (uint32_t i = 0; i < 3; i++) {
        world_advance(&w, 3600000);
        world_run(&w);
        CHECK_INT(report(&w, "p0", RUN_FAILED), 0);
    }
    CHECK_INT(group(&w)->version, 2);
    CHECK_STR(source(&w, "p0"), "a2");
    CHECK_STR(source(&w, "new"), "n");
    CHECK_STR(source(&w, "p2"), "c2");
    world_free(&w);
}

TEST(rollout_continues_past_a_pipeline_that_loads_its_state)
{
    struct world w;
    start(&w);
    CHECK_INT(world_report_primary(&w, "p0", 0, 0), 0);
    CHECK_INT(world_put(&w, THREE("a2", "b", "c2"), "mq"), 0);
    world_advance(&w, w.policy.stuck_ms - 1);
    CHECK_STR(world_plan(&w), "");
    world_advance(&w, 1);
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@2");
    CHECK_STR(source(&w, "p0"), "a2");
    CHECK_STR(source(&w, "p2"), "c2");
    world_settle(&w);
    CHECK_STR(state_of(&w), "done");
    CHECK_STR(world_plan(&w), "");
    world_free(&w);
}

TEST(update_without_any_worker_is_stored_and_starts_later)
{
    struct world w;
    start(&w);
    CHECK_INT(world_lose(&w, "w1"), 0);
    CHECK_INT(world_put(&w, THREE("a2", "b2", "c"), "mq"), 0);
    CHECK_STR(state_of(&w), "done");
    world_advance(&w, 3600000);
    CHECK_INT(world_join(&w, "w2", 1), 0);
    world_run(&w);
    world_settle(&w);
    CHECK_INT(group_status(group(&w)), GROUP_RUNNING);
    CHECK_STR(source(&w, "p0"), "a2");
    CHECK_STR(source(&w, "p1"), "b2");
    world_free(&w);
}

TEST(update_during_a_rollout_supersedes_it)
{
    struct world w;
    start(&w);
    CHECK_INT(world_put(&w, THREE("a2", "b2", "c"), "mq"), 0);
    CHECK_INT(report(&w, "p0", RUN_RUNNING), 0);
    CHECK_INT(world_put(&w, THREE("a2", "b", "c3"), "mq"), 0); /* p1 was starting program b2 and now reverts to b. */
    CHECK(world_survives_snapshot(&w));
    for (uint32_t i = 0; i < 3; i++) world_settle(&w);
    CHECK_STR(state_of(&w), "done");
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@2");
    CHECK_STR(world_show(&w, "p1"), "p1 Running w1@3");
    CHECK_STR(source(&w, "p1"), "b");
    CHECK_STR(source(&w, "p2"), "c3");
    world_free(&w);
}

TEST(failover_and_restart_start_the_stored_program)
{
    for (uint32_t is_restart = 0; is_restart < 2; is_restart++) {
        struct world w;
        start(&w);
        CHECK_INT(world_join(&w, "w2", 1), 0);
        CHECK_INT(world_put(&w, THREE("a2", "b", "c"), "mq"), 0);
        if (is_restart)
            CHECK_INT(world_join(&w, "w1", 2), 0);
        else
            world_close(&w, "w1");
        world_run(&w);
        CHECK_STR(source(&w, "p0"), "a2");
        world_settle(&w);
        CHECK_STR(world_show(&w, "p0"), is_restart ? "p0 Running w1@3" : "p0 Running w2@3");
        CHECK_STR(state_of(&w), "done");
        CHECK(world_survives_snapshot(&w));
        world_free(&w);
    }
}

TEST(update_waits_for_a_restart_until_it_runs_fails_or_is_overdue)
{
    for (uint32_t outcome = 0; outcome < 4; outcome++) {
        struct world w;
        start(&w);
        CHECK_INT(world_join(&w, "w1", 2), 0);
        CHECK_INT(world_put(&w, THREE("a2", "b", "c"), "mq"), 0);
        CHECK_STR(source(&w, "p0"), "a");
        if (outcome < 2) {
            CHECK_INT(report(&w, "p0", outcome == 0 ? RUN_RUNNING : RUN_FAILED), 0);
        } else if (outcome == 2) {
            CHECK_INT(world_report_waiting(&w, "w1", "g", "p0", 2, "refused", 0), 0);
        } else {
            world_advance(&w, w.policy.stuck_ms);
            world_run(&w);
        }
        CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@3");
        CHECK_STR(source(&w, "p0"), "a2");
        world_free(&w);
    }
}

TEST(connector_change_reaches_every_pipeline_although_one_fails)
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
    CHECK_INT(world_report_waiting(&w, "w1", "g", "p2", 2, "refused", 0), 0);
    CHECK_STR(state_of(&w), "done");
    world_advance(&w, 3600000);
    world_run(&w);
    CHECK_STR(label_get(&control_connector(w.control, "mq")->spec.params, "host"), "b2");
    for (uint32_t i = 0; i < 3; i++) CHECK_STR(host(&w, (const char *[]){"p0", "p1", "p2"}[i]), "b2");
    world_free(&w);
}
