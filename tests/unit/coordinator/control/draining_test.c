/* Tests changes to the replicas and shards. An instance is removed only after its broker session is drained. */
#include <stdio.h>
#include <string.h>

#include "coordinator/control/state/health.h"
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

#define REPLICAS(count) "{'name':'g','pipelines':[{'name':'p','source':'a','replicas':" #count "}]}"
#define KEYED(count) "{'name':'g','pipelines':[{'name':'p','source':'a','partition_key':'k','replicas':" #count "}]}"

static void start(struct world *w, const char *spec)
{
    world_init(w);
    CHECK_INT(world_join(w, "w1", 1), 0);
    CHECK_INT(world_join(w, "w2", 1), 0);
    CHECK_INT(world_put(w, spec, NULL), 0);
    world_settle(w);
}

static void check_snapshot(const struct world *w)
{
    struct bytes_buffer bytes = {0};
    struct control *copy = control_new();
    control_snapshot(w->control, &bytes);
    CHECK_INT(control_restore(copy, bytes_buffer_view(&bytes)), 0);
    CHECK(control_hash(copy) == control_hash(w->control));
    control_free(copy);
    bytes_buffer_free(&bytes);
}

static void report(struct world *w, const struct instance *instance, enum run_state state)
{
    CHECK_INT(world_report(w, instance->current.worker->id, "g", instance->pipeline_id, instance->current.epoch, state),
              0);
}

/* Scales a pipeline from three replicas to two, which leaves p#2 draining on w3. */
static void start_draining(struct world *w)
{
    world_init(w);
    CHECK_INT(world_join(w, "w1", 1) + world_join(w, "w2", 1) + world_join(w, "w3", 1), 0);
    CHECK_INT(world_put(w, REPLICAS(3), NULL), 0);
    world_settle(w);
    CHECK_STR(world_show(w, "p#2"), "p#2 Running w3@1");
    CHECK_INT(world_put(w, REPLICAS(2), NULL), 0);
    CHECK(!instance_is_draining(world_instance(w, "p#2"))); /* The remaining replicas subscribe first. */
    for (uint32_t step = 0; step < 2; step++) world_settle(w);
    CHECK(instance_is_draining(world_instance(w, "p#2")));
    CHECK_STR(rollout_state_name(control_group(w->control, "g")->rollout.state), "done");
    check_snapshot(w);
}

TEST(removed_replica_is_deleted_when_its_worker_reports_it_drained)
{
    struct world w;
    start_draining(&w);
    CHECK_INT(world_report(&w, "w3", "g", "p#2", 1, RUN_DRAINED), 0);
    CHECK(world_instance(&w, "p#2") == NULL);
    CHECK_STR(world_show(&w, "p#0"), "p#0 Running w1@2");
    CHECK_STR(group_status_name(group_status(control_group(w.control, "g"))), "running");
    check_snapshot(&w);
    world_free(&w);
}

TEST(draining_replica_is_reassigned_if_it_stops_early)
{
    struct world w;
    start_draining(&w);
    CHECK_INT(world_report(&w, "w3", "g", "p#2", 1, RUN_STOPPED), 0);
    CHECK_STR(world_show(&w, "p#2"), "p#2 Failed w3@1");
    world_advance(&w, 1000);
    CHECK(world_run(&w) > 0);
    CHECK(instance_is_draining(world_instance(&w, "p#2")));
    CHECK_INT(world_instance(&w, "p#2")->last_epoch, 2);
    check_snapshot(&w);
    world_free(&w);
}

TEST(draining_replica_fails_over_when_its_worker_is_lost)
{
    struct world w;
    start_draining(&w);
    world_close(&w, "w3");
    CHECK(world_run(&w) > 0);
    CHECK_STR(world_show(&w, "p#2"), "p#2 Migrating w3@1>w1@2");
    world_settle(&w);
    CHECK_STR(world_show(&w, "p#2"), "p#2 Running w1@2");
    CHECK(instance_is_draining(world_instance(&w, "p#2")));
    /* A report from the previous worker is ignored. */
    CHECK_INT(world_report(&w, "w3", "g", "p#2", 1, RUN_DRAINED), 0);
    CHECK(world_instance(&w, "p#2") != NULL);
    CHECK_INT(world_report(&w, "w1", "g", "p#2", 2, RUN_DRAINED), 0);
    CHECK(world_instance(&w, "p#2") == NULL);
    world_free(&w);
}

TEST(draining_is_abandoned_after_repeated_failures)
{
    struct world w;
    start_draining(&w);
    for (uint32_t i = 0; i < 5; i++) {
        const struct instance *instance = world_instance(&w, "p#2");
        CHECK(instance != NULL);
        CHECK_INT(world_report(&w, instance->current.worker->id, "g", "p#2", instance->current.epoch, RUN_FAILED), 0);
        world_advance(&w, 30000);
        (void)world_run(&w);
    }
    CHECK(world_instance(&w, "p#2") == NULL);
    CHECK_STR(rollout_state_name(control_group(w.control, "g")->rollout.state), "done");
    world_free(&w);
}

TEST(draining_replica_resubscribes_after_scaling_back_up)
{
    struct world w;
    start_draining(&w);
    CHECK_INT(world_put(&w, REPLICAS(3), NULL), 0);
    for (uint32_t step = 0; step < 3; step++) world_settle(&w);
    CHECK_STR(world_show(&w, "p#2"), "p#2 Running w3@2");
    CHECK(!instance_is_draining(world_instance(&w, "p#2")));
    CHECK_INT(world_report(&w, "w3", "g", "p#2", 1, RUN_DRAINED), 0); /* This report has a stale epoch. */
    CHECK_STR(world_show(&w, "p#2"), "p#2 Running w3@2");
    world_free(&w);
}

TEST(draining_continues_during_another_update)
{
    struct world w;
    start_draining(&w);
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p','source':'b','replicas':2}]}", NULL), 0);
    CHECK(instance_is_draining(world_instance(&w, "p#2")));
    report(&w, world_instance(&w, "p#0"), RUN_FAILED);
    CHECK(instance_is_draining(world_instance(&w, "p#2")));
    check_snapshot(&w);
    world_settle(&w);
    CHECK(instance_is_draining(world_instance(&w, "p#2")));
    world_free(&w);
}

/* A single replica uses a non-shared subscription and receives all events, so the other replicas must unsubscribe
 * first. */
TEST(last_unkeyed_replica_resubscribes_after_the_others_unsubscribe)
{
    struct world w;
    start(&w, REPLICAS(3));
    CHECK_INT(world_put(&w, REPLICAS(1), NULL), 0);
    for (uint32_t i = 0; i < 2; i++) {
        const char *name = i == 0 ? "p#2" : "p#1";
        CHECK(instance_is_draining(world_instance(&w, name)));
        CHECK_STR(world_show(&w, "p#0"), "p#0 Running w1@1");
        check_snapshot(&w);
        CHECK_INT(world_report(&w, world_instance(&w, name)->current.worker->id, "g", name, 2,
                               i == 0 ? RUN_RUNNING : RUN_DRAINED),
                  0);
    }
    CHECK(world_instance(&w, "p#1") == NULL);
    CHECK(instance_is_draining(world_instance(&w, "p#2")));
    CHECK_STR(world_show(&w, "p"), "p Deploying w1@2");
    check_snapshot(&w);
    world_settle(&w);
    CHECK(world_instance(&w, "p#1") == NULL && instance_is_draining(world_instance(&w, "p#2")));
    CHECK_STR(rollout_state_name(control_group(w.control, "g")->rollout.state), "done");
    CHECK_INT(control_group(w.control, "g")->rollout.done, control_group(w.control, "g")->rollout.total);
    world_free(&w);
}

TEST(scale_down_does_not_wait_for_a_replica_that_is_not_running)
{
    struct world w;
    start(&w, REPLICAS(2));
    CHECK_INT(world_lose(&w, "w2"), 0);
    CHECK_INT(world_put(&w, REPLICAS(1), NULL), 0);
    CHECK_STR(world_show(&w, "p"), "p Deploying w1@2");
    world_free(&w);
}

/* ---- Changing shards ---- */

TEST(new_shards_start_after_the_old_instance_drains_and_then_remove_it)
{
    struct world w;
    start(&w, KEYED(1));
    CHECK_INT(world_put(&w, KEYED(2), NULL), 0);
    const struct instance *old = world_instance(&w, "p");
    const struct instance *first = world_instance(&w, "p#0"), *second = world_instance(&w, "p#1");
    report(&w, first, RUN_RUNNING);
    CHECK(!instance_is_draining(old));
    report(&w, second, RUN_RUNNING);
    CHECK(instance_is_draining(old) && instance_awaits_predecessors(first, first->current.epoch));
    check_snapshot(&w);
    report(&w, old, RUN_DRAINED);
    CHECK(!instance_awaits_predecessors(first, first->current.epoch));
    report(&w, first, RUN_RUNNING);
    CHECK(world_instance(&w, "p") != NULL);
    check_snapshot(&w);
    report(&w, second, RUN_RUNNING);
    CHECK(world_instance(&w, "p") == NULL);
    CHECK_STR(group_status_name(group_status(control_group(w.control, "g"))), "running");
    world_free(&w);
}

static bool is_abandoned(struct world *w, const char *name)
{
    struct instance_health health;
    health_of_instance(w->control, world_instance(w, name), w->wall_ms, &health);
    return health.conditions[CONDITION_RESHARD_ABANDONED].is_present;
}

TEST(shards_that_do_not_start_restore_only_their_pipeline)
{
    static const char changed[] =
        "{'name':'g','pipelines':[{'name':'p','source':'a2','partition_key':'k','replicas':2},"
        "{'name':'q','source':'b2'}]}";
    struct world w;
    start(&w, "{'name':'g','pipelines':[{'name':'p','source':'a'},{'name':'q','source':'b'}]}");
    CHECK_INT(world_put(&w, changed, NULL), 0);
    const struct group *group = control_group(w.control, "g");
    const struct instance *second = world_instance(&w, "p#1");
    report(&w, world_instance(&w, "p#0"), RUN_RUNNING);
    CHECK_INT(world_report_waiting(&w, second->current.worker->id, "g", "p#1", 1, "refused", 0), 0);
    report(&w, world_instance(&w, "q"), RUN_RUNNING);
    world_advance(&w, w.policy.stuck_ms - 1);
    CHECK(strstr(world_plan(&w), "GROUP_PUT") == NULL);
    world_advance(&w, 1);
    (void)world_run(&w);
    CHECK_INT(group->version, 3);
    CHECK_INT(group->instances.count, 2);
    CHECK_STR(world_show(&w, "p"), "p Running w1@1");
    CHECK_STR(group->spec->pipelines.items[0].source, "a");
    CHECK_STR(group->spec->pipelines.items[1].source, "b2");
    CHECK(is_abandoned(&w, "p") && !is_abandoned(&w, "q"));
    check_snapshot(&w);
    CHECK_INT(world_put(&w, changed, NULL), 0);
    CHECK(!is_abandoned(&w, "p"));
    world_free(&w);
}

/* A program that declares its own connectors has an empty outline. */
TEST(restore_of_shards_accepts_empty_outlines)
{
    static const char *const changes[] = {
        KEYED(2), "{'name':'g','pipelines':[{'name':'p','source':'a2','partition_key':'k','replicas':2}]}"};
    for (size_t i = 0; i < ARRAY_COUNT(changes); i++) {
        struct world w;
        start(&w, KEYED(1));
        CHECK_INT(world_put(&w, changes[i], NULL), 0);
        struct group *group = control_group(w.control, "g");
        text_list_add(&group->versions.items[1].outlines, "");
        report(&w, world_instance(&w, "p#0"), RUN_RUNNING);
        CHECK_INT(world_report_waiting(&w, world_instance(&w, "p#1")->current.worker->id, "g", "p#1", 1, "refused", 0),
                  0);
        world_advance(&w, w.policy.stuck_ms);
        (void)world_run(&w);
        CHECK_INT(group->version, 3);
        CHECK_STR(group->versions.items[2].outlines.items[0], "");
        world_free(&w);
    }
}

TEST(change_of_shards_outlasts_an_outage_of_the_source)
{
    struct world w;
    start(&w, KEYED(1));
    CHECK_INT(world_put(&w, KEYED(2), NULL), 0);
    const struct instance *all[] = {world_instance(&w, "p"), world_instance(&w, "p#0"), world_instance(&w, "p#1")};
    for (size_t i = 0; i < ARRAY_COUNT(all); i++)
        CHECK_INT(world_report_waiting(&w, all[i]->current.worker->id, "g", all[i]->name, 1, "refused", 0), 0);
    world_advance(&w, 3600000);
    report(&w, all[0], RUN_RUNNING);
    CHECK(strstr(world_plan(&w), "GROUP_PUT") == NULL);
    report(&w, all[1], RUN_RUNNING);
    report(&w, all[2], RUN_RUNNING);
    CHECK(instance_is_draining(all[0]));
    world_free(&w);
}

TEST(new_shards_do_not_wait_for_an_old_instance_that_is_quarantined_while_it_drains)
{
    struct world w;
    start(&w, KEYED(1));
    CHECK_INT(world_put(&w, KEYED(2), NULL), 0);
    const struct instance *old = world_instance(&w, "p"), *first = world_instance(&w, "p#0");
    for (uint32_t step = 0; step < 2; step++) world_settle(&w);
    report(&w, old, RUN_CRASHED);
    report(&w, old, RUN_FAILED);
    world_advance(&w, 1000);
    CHECK(world_run(&w) > 0);
    CHECK(instance_is_draining(old) && instance_awaits_predecessors(first, first->current.epoch));
    report(&w, old, RUN_CRASHED);
    CHECK(!instance_awaits_predecessors(first, first->current.epoch));
    check_snapshot(&w);
    world_settle(&w);
    CHECK(world_instance(&w, "p") == NULL);
    world_free(&w);
}

TEST(name_of_a_deleted_pipeline_stays_in_use_until_its_alarms_are_removed)
{
    static const char both[] = "{'name':'g','pipelines':[{'name':'p','source':'a'},{'name':'q','source':'b'}]}";
    struct world w;
    start(&w, both);
    text_list_add(&control_group(w.control, "g")->versions.items[0].alarm_pipelines, "q");
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p','source':'a'}]}", NULL), 0);
    CHECK(instance_is_being_deleted(world_instance(&w, "q")));
    CHECK_INT(world_put(&w, both, NULL), ERR_CONFLICT);
    check_snapshot(&w);
    world_free(&w);
}
