/* Replicas that come and go: none goes before its broker session is empty, and none lets go of a value before another has it. */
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
    struct bytes_buffer bytes = { 0 };
    struct control *copy = control_new();
    control_snapshot(w->control, &bytes);
    CHECK_INT(control_restore(copy, bytes_buffer_view(&bytes)), 0);
    CHECK(control_hash(copy) == control_hash(w->control));
    control_free(copy);
    bytes_buffer_free(&bytes);
}

/* p#1 drains on w2. */
static void start_draining(struct world *w)
{
    start(w, KEYED(2));
    CHECK_STR(world_show(w, "p#1"), "p#1 Running w2@1");
    CHECK_INT(world_put(w, KEYED(1), NULL), 0);
    CHECK(!instance_is_draining(world_instance(w, "p#1")));         /* it may still be needed */
    world_settle(w);
    CHECK(instance_is_draining(world_instance(w, "p#1")));
    CHECK_STR(rollout_state_name(control_group(w->control, "g")->rollout.state), "done");
    check_snapshot(w);
}

TEST(a_replica_that_leaves_goes_when_its_worker_says_that_nothing_is_left)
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

TEST(a_worker_that_just_stops_leaves_the_session_to_another)
{
    struct world w;
    start_draining(&w);
    CHECK_INT(world_report(&w, "w2", "g", "p#1", 1, RUN_STOPPED), 0);
    CHECK_STR(world_show(&w, "p#1"), "p#1 Failed w2@1");
    world_pass(&w, 1000);
    CHECK(world_run(&w) > 0);
    CHECK(instance_is_draining(world_instance(&w, "p#1")));
    CHECK_INT(world_instance(&w, "p#1")->last_epoch, 2);
    check_snapshot(&w);
    world_free(&w);
}

TEST(a_replica_that_drains_fails_over_with_its_worker)
{
    struct world w;
    start_draining(&w);
    world_close(&w, "w2");
    CHECK(world_run(&w) > 0);
    CHECK_STR(world_show(&w, "p#1"), "p#1 Migrating w2@1>w1@2");
    world_settle(&w);
    CHECK_STR(world_show(&w, "p#1"), "p#1 Running w1@2");
    CHECK(instance_is_draining(world_instance(&w, "p#1")));
    CHECK_INT(world_report(&w, "w2", "g", "p#1", 1, RUN_DRAINED), 0);           /* the old one has no say */
    CHECK(world_instance(&w, "p#1") != NULL);
    CHECK_INT(world_report(&w, "w1", "g", "p#1", 2, RUN_DRAINED), 0);
    CHECK(world_instance(&w, "p#1") == NULL);
    world_free(&w);
}

TEST(a_session_that_nobody_can_open_is_given_up)
{
    struct world w;
    start_draining(&w);
    for (uint32_t i = 0; i < 5; i++) {
        const struct instance *instance = world_instance(&w, "p#1");
        CHECK(instance != NULL);
        CHECK_INT(world_report(&w, instance->current.worker->id, "g", "p#1", instance->current.epoch, RUN_FAILED), 0);
        world_pass(&w, 30000);
        (void)world_run(&w);
    }
    CHECK(world_instance(&w, "p#1") == NULL);
    CHECK_STR(rollout_state_name(control_group(w.control, "g")->rollout.state), "done");
    world_free(&w);
}

TEST(a_replica_that_is_wanted_again_while_it_drains_subscribes_again)
{
    struct world w;
    start_draining(&w);
    CHECK_INT(world_put(&w, KEYED(2), NULL), 0);
    world_settle(&w);
    world_settle(&w);
    CHECK_STR(world_show(&w, "p#1"), "p#1 Running w2@2");
    CHECK(!instance_is_draining(world_instance(&w, "p#1")));
    CHECK_INT(world_report(&w, "w2", "g", "p#1", 1, RUN_DRAINED), 0);           /* of the epoch before */
    CHECK_STR(world_show(&w, "p#1"), "p#1 Running w2@2");
    world_free(&w);
}

TEST(a_replica_that_drains_drains_on_through_another_update)
{
    struct world w;
    start_draining(&w);
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p','source':'b'}]}", NULL), 0);
    CHECK(instance_is_draining(world_instance(&w, "p#1")));
    CHECK_INT(world_report(&w, "w1", "g", "p", world_instance(&w, "p")->current.epoch, RUN_FAILED), 0);   /* and back */
    CHECK(instance_is_draining(world_instance(&w, "p#1")));
    check_snapshot(&w);
    world_settle(&w);
    CHECK(instance_is_draining(world_instance(&w, "p#1")));
    world_free(&w);
}

TEST(a_replica_that_had_started_when_the_update_failed_drains_too)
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

/* By itself it gets all events: nobody may still share them with it. */
TEST(the_last_replica_without_a_key_subscribes_by_itself_when_the_others_have_left)
{
    struct world w;
    start(&w, REPLICAS(3));
    CHECK_INT(world_put(&w, REPLICAS(1), NULL), 0);
    for (uint32_t i = 0; i < 2; i++) {
        const char *name = i == 0 ? "p#2" : "p#1";
        CHECK(instance_is_draining(world_instance(&w, name)));
        CHECK_STR(world_show(&w, "p#0"), "p#0 Running w1@1");
        check_snapshot(&w);
        CHECK_INT(world_report(&w, world_instance(&w, name)->current.worker->id, "g", name, 2, i == 0 ? RUN_RUNNING : RUN_DRAINED), 0);
    }
    CHECK_STR(world_show(&w, "p#1"), "p#1 Stopped -@2");             /* the update may still be taken back */
    CHECK(instance_is_draining(world_instance(&w, "p#2")));
    CHECK_STR(world_show(&w, "p"), "p Deploying w1@2");
    check_snapshot(&w);
    world_settle(&w);
    CHECK(world_instance(&w, "p#1") == NULL && instance_is_draining(world_instance(&w, "p#2")));
    CHECK_STR(rollout_state_name(control_group(w.control, "g")->rollout.state), "done");
    CHECK_INT(control_group(w.control, "g")->rollout.done, control_group(w.control, "g")->rollout.total);
    world_free(&w);
}

TEST(a_replica_that_does_not_run_is_not_waited_for)
{
    struct world w;
    start(&w, REPLICAS(2));
    CHECK_INT(world_lose(&w, "w2"), 0);
    CHECK_INT(world_put(&w, REPLICAS(1), NULL), 0);
    CHECK_STR(world_show(&w, "p"), "p Deploying w1@2");
    world_free(&w);
}

TEST(who_has_left_a_share_returns_when_the_update_fails)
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

TEST(who_is_done_with_its_session_returns_when_the_update_fails)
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

/* It left after an update that was complete: the next one does not bring it back. */
TEST(who_is_done_with_its_session_goes_when_the_next_update_ends)
{
    for (unsigned fails = 0; fails < 2; fails++) {
        struct world w;
        start_draining(&w);
        CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p','source':'b'}]}", NULL), 0);
        CHECK_INT(world_report(&w, "w2", "g", "p#1", 1, RUN_DRAINED), 0);
        CHECK_STR(world_show(&w, "p#1"), "p#1 Stopped -@1");
        CHECK_INT(world_report(&w, "w1", "g", "p", world_instance(&w, "p")->current.epoch, fails ? RUN_FAILED : RUN_RUNNING), 0);
        CHECK(world_instance(&w, "p#1") == NULL);
        CHECK_INT(control_group(w.control, "g")->instances.count, 1);
        check_snapshot(&w);
        world_free(&w);
    }
}

TEST(new_replicas_of_a_keyed_pipeline_run_before_the_others_let_go)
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

/* ---- what broker sessions may remember ---- */

static const char *former(struct world *w, const char *name)
{
    static struct text_builder text;
    const struct program_list *list = &world_instance(w, name)->previous;
    text_builder_clear(&text);
    for (uint32_t i = 0; i < list->count; i++)
        text_append_format(&text, "%s%s/%u", i == 0 ? "" : " ", list->items[i].pipeline.source, list->items[i].pipeline.replicas);
    return text_builder_cstr(&text);
}

TEST(what_ran_before_is_remembered_until_the_new_version_runs)
{
    struct world w;
    start(&w, REPLICAS(1));
    CHECK_STR(former(&w, "p"), "");
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p','source':'b'}]}", NULL), 0);
    CHECK_STR(former(&w, "p"), "a/1");
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p','source':'c'}]}", NULL), 0);
    CHECK_INT(world_lose(&w, "w1"), 0);
    (void)world_run(&w);
    (void)world_run(&w);
    check_snapshot(&w);
    CHECK(strncmp(former(&w, "p"), "a/1", 3) == 0);
    world_settle(&w);
    world_settle(&w);
    CHECK_STR(instance_spec(world_instance(&w, "p"))->source, "c");
    CHECK_STR(former(&w, "p"), "");
    world_free(&w);
}

TEST(what_was_tried_is_remembered_on_the_way_back)
{
    struct world w;
    start(&w, REPLICAS(1));
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p','source':'b'}]}", NULL), 0);
    CHECK_INT(world_report(&w, "w1", "g", "p", 2, RUN_FAILED), 0);
    CHECK_STR(instance_spec(world_instance(&w, "p"))->source, "a");
    CHECK_STR(former(&w, "p"), "a/1 b/1");
    check_snapshot(&w);
    world_settle(&w);
    CHECK_STR(former(&w, "p"), "");
    world_free(&w);
}

TEST(the_list_of_what_was_tried_has_an_end_and_keeps_what_ran_first)
{
    struct world w;
    char spec[128];
    start(&w, REPLICAS(1));
    for (unsigned i = 0; i < 2 * LIMIT_FORMER_PROGRAMS_MAX; i++) {
        (void)snprintf(spec, sizeof spec, "{'name':'g','pipelines':[{'name':'p','source':'b%u'}]}", i);
        CHECK_INT(world_put(&w, spec, NULL), 0);
        CHECK(world_instance(&w, "p")->previous.count <= LIMIT_FORMER_PROGRAMS_MAX);
        CHECK_STR(world_instance(&w, "p")->previous.items[0].pipeline.source, "a");
    }
    world_free(&w);
}

/* ---- replicas that remember: the cut ---- */
static const struct cut_record *start_remembering(struct world *w, const char *spec)
{
    start(w, spec);
    (void)world_says(w, "p#0", 0, 0);
    return &world_instance(w, "p#0")->cut;
}

static void runs(struct world *w, const char *name)
{
    const struct instance *instance = world_instance(w, name);
    CHECK_INT(world_report(w, instance->current.worker->id, "g", name, instance->current.epoch, RUN_RUNNING), 0);
}

TEST(the_cut_is_ordered_when_all_look_out_for_it_and_nobody_leaves_before_it_is_over)
{
    struct world w;
    const struct cut_record *cut = start_remembering(&w, KEYED(3));
    CHECK_INT(world_put(&w, KEYED(2), NULL), 0);
    runs(&w, "p#1");
    runs(&w, "p#0");
    CHECK(cut->phase == RUN_CUT_AHEAD && cut->from == 3);
    check_snapshot(&w);
    runs(&w, "p#2");
    CHECK(cut->phase == RUN_CUT_NOW && cut->to == 2);
    CHECK_STR(world_show(&w, "p#2"), "p#2 Deploying w1@3");
    runs(&w, "p#0");
    runs(&w, "p#1");
    CHECK(!instance_is_draining(world_instance(&w, "p#2")));
    runs(&w, "p#2");
    CHECK(cut->phase == RUN_CUT_OVER && instance_is_draining(world_instance(&w, "p#2")));
    check_snapshot(&w);
    world_free(&w);
}

TEST(an_update_that_is_taken_back_makes_no_cut_and_one_that_is_superseded_makes_one)
{
    struct world w;
    const struct cut_record *cut = start_remembering(&w, KEYED(2));
    CHECK_INT(world_put(&w, KEYED(3), NULL), 0);
    runs(&w, "p#2");
    CHECK_INT(world_report(&w, "w2", "g", "p#1", world_instance(&w, "p#1")->current.epoch, RUN_FAILED), 0);
    world_settle(&w);
    CHECK(cut->phase == RUN_CUT_NONE && instance_is_draining(world_instance(&w, "p#2")));
    CHECK_INT(world_says(&w, "p#0", 0, 0), 0);
    CHECK_INT(world_put(&w, KEYED(5), NULL), 0);
    runs(&w, "p#4");
    CHECK_INT(world_put(&w, KEYED(3), NULL), 0);
    for (uint32_t step = 0; step < 4; step++) world_settle(&w);      /* each that stays, and the cut */
    CHECK(cut->phase == RUN_CUT_OVER && cut->from == 2 && cut->to == 3);
    world_free(&w);
}
