/* Tests changes to the replica count. A replica is removed only after its broker session is drained, and it keeps its
 * partition keys until another replica handles them. */
#include <stdio.h>
#include <string.h>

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

/* Scales a keyed pipeline from two replicas to one, which leaves p#1 draining on w2. */
static void start_draining(struct world *w)
{
    start(w, KEYED(2));
    CHECK_STR(world_show(w, "p#1"), "p#1 Running w2@1");
    CHECK_INT(world_put(w, KEYED(1), NULL), 0);
    CHECK(!instance_is_draining(world_instance(w, "p#1"))); /* A rollback could still need this replica. */
    world_settle(w);
    CHECK(instance_is_draining(world_instance(w, "p#1")));
    CHECK_STR(rollout_state_name(control_group(w->control, "g")->rollout.state), "done");
    check_snapshot(w);
}

TEST(removed_replica_is_deleted_when_its_worker_reports_it_drained)
{
    struct world w;
    start_draining(&w);
    CHECK_INT(world_report(&w, "w2", "g", "p#1", 1, RUN_DRAINED), 0);
    CHECK(world_instance(&w, "p#1") == NULL);
    CHECK_STR(world_show(&w, "p"), "p Running w1@2");
    CHECK_STR(group_status_name(group_status(control_group(w.control, "g"))), "running");
    check_snapshot(&w);
    world_free(&w);
}

TEST(draining_replica_is_reassigned_if_it_stops_early)
{
    struct world w;
    start_draining(&w);
    CHECK_INT(world_report(&w, "w2", "g", "p#1", 1, RUN_STOPPED), 0);
    CHECK_STR(world_show(&w, "p#1"), "p#1 Failed w2@1");
    world_advance(&w, 1000);
    CHECK(world_run(&w) > 0);
    CHECK(instance_is_draining(world_instance(&w, "p#1")));
    CHECK_INT(world_instance(&w, "p#1")->last_epoch, 2);
    check_snapshot(&w);
    world_free(&w);
}

TEST(draining_replica_fails_over_when_its_worker_is_lost)
{
    struct world w;
    start_draining(&w);
    world_close(&w, "w2");
    CHECK(world_run(&w) > 0);
    CHECK_STR(world_show(&w, "p#1"), "p#1 Migrating w2@1>w1@2");
    world_settle(&w);
    CHECK_STR(world_show(&w, "p#1"), "p#1 Running w1@2");
    CHECK(instance_is_draining(world_instance(&w, "p#1")));
    /* A report from the previous worker is ignored. */
    CHECK_INT(world_report(&w, "w2", "g", "p#1", 1, RUN_DRAINED), 0);
    CHECK(world_instance(&w, "p#1") != NULL);
    CHECK_INT(world_report(&w, "w1", "g", "p#1", 2, RUN_DRAINED), 0);
    CHECK(world_instance(&w, "p#1") == NULL);
    world_free(&w);
}

TEST(draining_is_abandoned_after_repeated_failures)
{
    struct world w;
    start_draining(&w);
    for (uint32_t i = 0; i < 5; i++) {
        const struct instance *instance = world_instance(&w, "p#1");
        CHECK(instance != NULL);
        CHECK_INT(world_report(&w, instance->current.worker->id, "g", "p#1", instance->current.epoch, RUN_FAILED), 0);
        world_advance(&w, 30000);
        (void)world_run(&w);
    }
    CHECK(world_instance(&w, "p#1") == NULL);
    CHECK_STR(rollout_state_name(control_group(w.control, "g")->rollout.state), "done");
    world_free(&w);
}

TEST(draining_replica_resubscribes_after_scaling_back_up)
{
    struct world w;
    start_draining(&w);
    CHECK_INT(world_put(&w, KEYED(2), NULL), 0);
    world_settle(&w);
    world_settle(&w);
    CHECK_STR(world_show(&w, "p#1"), "p#1 Running w2@2");
    CHECK(!instance_is_draining(world_instance(&w, "p#1")));
    CHECK_INT(world_report(&w, "w2", "g", "p#1", 1, RUN_DRAINED), 0); /* This report has a stale epoch. */
    CHECK_STR(world_show(&w, "p#1"), "p#1 Running w2@2");
    world_free(&w);
}

TEST(draining_continues_during_another_update)
{
    struct world w;
    start_draining(&w);
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p','source':'b'}]}", NULL), 0);
    CHECK(instance_is_draining(world_instance(&w, "p#1")));
    /* The failure triggers a rollback. */
    CHECK_INT(world_report(&w, "w1", "g", "p", world_instance(&w, "p")->current.epoch, RUN_FAILED), 0);
    CHECK(instance_is_draining(world_instance(&w, "p#1")));
    check_snapshot(&w);
    world_settle(&w);
    CHECK(instance_is_draining(world_instance(&w, "p#1")));
    world_free(&w);
}

TEST(rollback_drains_a_new_replica_that_had_started)
{
    struct world w;
    start(&w, REPLICAS(2));
    CHECK_INT(world_put(&w, KEYED(4), NULL), 0);
    CHECK_INT(world_report(&w, world_instance(&w, "p#3")->current.worker->id, "g", "p#3", 1, RUN_RUNNING), 0);
    CHECK_INT(world_report(&w, world_instance(&w, "p#2")->current.worker->id, "g", "p#2", 1, RUN_FAILED), 0);
    CHECK_STR(rollout_state_name(control_group(w.control, "g")->rollout.state), "rolled_back");
    CHECK(world_instance(&w, "p#2") == NULL);
    CHECK(instance_is_draining(world_instance(&w, "p#3")));
    check_snapshot(&w);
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
    CHECK_STR(world_show(&w, "p#1"), "p#1 Stopped -@2"); /* The replica is kept in case the update is rolled back. */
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

TEST(rollback_restores_a_replica_that_left_the_shared_subscription)
{
    struct world w;
    start(&w, REPLICAS(2));
    CHECK_INT(world_put(&w, REPLICAS(1), NULL), 0);
    CHECK_INT(world_report(&w, "w2", "g", "p#1", 2, RUN_RUNNING), 0);
    CHECK_INT(world_report(&w, "w1", "g", "p", 2, RUN_FAILED), 0);
    CHECK(!instance_is_draining(world_instance(&w, "p#1")));
    CHECK_STR(world_show(&w, "p#1"), "p#1 Deploying w2@3");
    world_free(&w);
}

TEST(rollback_restores_a_drained_replica)
{
    struct world w;
    start(&w, REPLICAS(3));
    CHECK_INT(world_put(&w, REPLICAS(1), NULL), 0);
    CHECK_INT(world_report(&w, world_instance(&w, "p#2")->current.worker->id, "g", "p#2", 2, RUN_RUNNING), 0);
    CHECK_INT(world_report(&w, world_instance(&w, "p#1")->current.worker->id, "g", "p#1", 2, RUN_DRAINED), 0);
    CHECK_INT(world_report(&w, "w1", "g", "p", 2, RUN_FAILED), 0);
    check_snapshot(&w);
    (void)world_run(&w);
    world_settle(&w);
    CHECK_INT(control_group(w.control, "g")->instances.count, 3);
    CHECK_STR(group_status_name(group_status(control_group(w.control, "g"))), "running");
    CHECK(!instance_is_draining(world_instance(&w, "p#1")) && !instance_is_draining(world_instance(&w, "p#2")));
    check_snapshot(&w);
    world_free(&w);
}

/* An earlier, completed update removed the replica, so rolling back the next update must not restore it. */
TEST(drained_replica_is_deleted_when_the_next_update_ends)
{
    for (unsigned fails = 0; fails < 2; fails++) {
        struct world w;
        start_draining(&w);
        CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p','source':'b'}]}", NULL), 0);
        CHECK_INT(world_report(&w, "w2", "g", "p#1", 1, RUN_DRAINED), 0);
        CHECK_STR(world_show(&w, "p#1"), "p#1 Stopped -@1");
        CHECK_INT(
            world_report(&w, "w1", "g", "p", world_instance(&w, "p")->current.epoch, fails ? RUN_FAILED : RUN_RUNNING),
            0);
        CHECK(world_instance(&w, "p#1") == NULL);
        CHECK_INT(control_group(w.control, "g")->instances.count, 1);
        check_snapshot(&w);
        world_free(&w);
    }
}

TEST(new_keyed_replicas_start_before_existing_replicas_release_keys)
{
    struct world w;
    start(&w, KEYED(2));
    CHECK_INT(world_put(&w, KEYED(3), NULL), 0);
    CHECK_STR(world_show(&w, "p#0"), "p#0 Running w1@1");
    CHECK_STR(world_show(&w, "p#2"), "p#2 Deploying w1@1");
    CHECK_INT(world_report(&w, "w1", "g", "p#2", 1, RUN_RUNNING), 0);
    CHECK_STR(world_show(&w, "p#1"), "p#1 Deploying w2@2");
    world_settle(&w);
    world_settle(&w);
    CHECK_STR(world_show(&w, "p#0"), "p#0 Running w1@2");
    world_free(&w);
}

/* ---- Previous programs, whose subscriptions may remain in the broker session ---- */

static const char *previous_programs(struct world *w, const char *name)
{
    static struct text_builder text;
    const struct program_list *list = &world_instance(w, name)->previous;
    text_builder_clear(&text);
    for (uint32_t i = 0; i < list->count; i++)
        text_append_format(&text, "%s%s/%u", i == 0 ? "" : " ", list->items[i].pipeline.source,
                           list->items[i].pipeline.replicas);
    return text_builder_cstr(&text);
}

TEST(previous_program_is_recorded_until_the_new_version_runs)
{
    struct world w;
    start(&w, REPLICAS(1));
    CHECK_STR(previous_programs(&w, "p"), "");
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p','source':'b'}]}", NULL), 0);
    CHECK_STR(previous_programs(&w, "p"), "a/1");
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p','source':'c'}]}", NULL), 0);
    CHECK_INT(world_lose(&w, "w1"), 0);
    (void)world_run(&w);
    (void)world_run(&w);
    check_snapshot(&w);
    CHECK(strncmp(previous_programs(&w, "p"), "a/1", 3) == 0);
    world_settle(&w);
    world_settle(&w);
    CHECK_STR(instance_spec(world_instance(&w, "p"))->source, "c");
    CHECK_STR(previous_programs(&w, "p"), "");
    world_free(&w);
}

TEST(failed_program_is_recorded_during_rollback)
{
    struct world w;
    start(&w, REPLICAS(1));
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p','source':'b'}]}", NULL), 0);
    CHECK_INT(world_report(&w, "w1", "g", "p", 2, RUN_FAILED), 0);
    CHECK_STR(instance_spec(world_instance(&w, "p"))->source, "a");
    CHECK_STR(previous_programs(&w, "p"), "a/1 b/1");
    check_snapshot(&w);
    world_settle(&w);
    CHECK_STR(previous_programs(&w, "p"), "");
    world_free(&w);
}

TEST(previous_program_list_is_bounded_and_keeps_the_oldest_entry)
{
    struct world w;
    char spec[128];
    start(&w, REPLICAS(1));
    for (unsigned i = 0; i < 2 * LIMIT_PREVIOUS_PROGRAMS_MAX; i++) {
        (void)snprintf(spec, sizeof spec, "{'name':'g','pipelines':[{'name':'p','source':'b%u'}]}", i);
        CHECK_INT(world_put(&w, spec, NULL), 0);
        CHECK(world_instance(&w, "p")->previous.count <= LIMIT_PREVIOUS_PROGRAMS_MAX);
        CHECK_STR(world_instance(&w, "p")->previous.items[0].pipeline.source, "a");
    }
    world_free(&w);
}

/* ---- Rescaling stateful pipelines ---- */
static const struct rescale_record *start_stateful(struct world *w, const char *spec)
{
    start(w, spec);
    (void)world_report_primary(w, "p#0", 0, 0);
    return &world_instance(w, "p#0")->rescale;
}

static void report_running(struct world *w, const char *name)
{
    const struct instance *instance = world_instance(w, name);
    CHECK_INT(world_report(w, instance->current.worker->id, "g", name, instance->current.epoch, RUN_RUNNING), 0);
}

TEST(rescale_barrier_waits_for_all_replicas_and_precedes_draining)
{
    struct world w;
    const struct rescale_record *rescale = start_stateful(&w, KEYED(3));
    CHECK_INT(world_put(&w, KEYED(2), NULL), 0);
    report_running(&w, "p#1");
    report_running(&w, "p#0");
    CHECK(rescale->phase == RUN_BARRIER_PENDING && rescale->from == 3);
    check_snapshot(&w);
    report_running(&w, "p#2");
    CHECK(rescale->phase == RUN_BARRIER_REACHED && rescale->to == 2);
    CHECK_STR(world_show(&w, "p#2"), "p#2 Deploying w1@3");
    report_running(&w, "p#0");
    report_running(&w, "p#1");
    CHECK(!instance_is_draining(world_instance(&w, "p#2")));
    report_running(&w, "p#2");
    CHECK(rescale->phase == RUN_BARRIER_PASSED && instance_is_draining(world_instance(&w, "p#2")));
    check_snapshot(&w);
    world_free(&w);
}

TEST(rollback_cancels_the_rescale_barrier_but_a_superseding_update_does_not)
{
    struct world w;
    const struct rescale_record *rescale = start_stateful(&w, KEYED(2));
    CHECK_INT(world_put(&w, KEYED(3), NULL), 0);
    report_running(&w, "p#2");
    CHECK_INT(world_report(&w, "w2", "g", "p#1", world_instance(&w, "p#1")->current.epoch, RUN_FAILED), 0);
    world_settle(&w);
    CHECK(rescale->phase == RUN_BARRIER_NONE && instance_is_draining(world_instance(&w, "p#2")));
    CHECK_INT(world_report_primary(&w, "p#0", 0, 0), 0);
    CHECK_INT(world_put(&w, KEYED(5), NULL), 0);
    report_running(&w, "p#4");
    CHECK_INT(world_put(&w, KEYED(3), NULL), 0);
    /* One step for each of the three replicas, and one for the barrier. */
    for (uint32_t step = 0; step < 4; step++) world_settle(&w);
    CHECK(rescale->phase == RUN_BARRIER_PASSED && rescale->from == 2 && rescale->to == 3);
    world_free(&w);
}

TEST(new_replica_count_waits_until_the_replicas_have_passed_the_barrier)
{
    const char *specs[] = {KEYED(1), KEYED(3), KEYED(4)};
    const uint32_t counts[] = {1, 3, 4};
    for (size_t i = 0; i < ARRAY_COUNT(specs); i++) {
        struct world w;
        const struct rescale_record *rescale = start_stateful(&w, KEYED(3));
        CHECK_INT(world_put(&w, KEYED(2), NULL), 0);
        report_running(&w, "p#1");
        report_running(&w, "p#0");
        report_running(&w, "p#2");
        report_running(&w, "p#2");
        CHECK_INT(world_put(&w, specs[i], NULL), 0);
        CHECK(rescale->phase == RUN_BARRIER_REACHED && rescale->to == 2);
        check_snapshot(&w);
        report_running(&w, "p#0");
        CHECK_INT(world_report_primary(&w, "p#0", 0, 0), 0);
        report_running(&w, "p#1");
        CHECK(rescale->phase == RUN_BARRIER_PENDING && rescale->from == 2);
        CHECK(counts[i] == 4 || world_instance(&w, "p#2")->status == INSTANCE_DEPLOYING);
        for (uint32_t step = 0; step < 6; step++) world_settle(&w);
        CHECK(rescale->phase == RUN_BARRIER_PASSED && rescale->to == counts[i]);
        world_free(&w);
    }
}
