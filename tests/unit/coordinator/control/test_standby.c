/* A second worker for what remembers something: who it is, when it takes over, and when it does not. */
#include <stdio.h>

#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

/* p0 runs on w1 and remembers something; w2 and w3 are there. */
static void begin_with(struct world *w, bool has_disks)
{
    world_init(w);
    w->has_disks = has_disks;
    CHECK_INT(world_join(w, "w1", 1), 0);
    CHECK_INT(world_deploy(w, 1), 0);
    CHECK_INT(world_join(w, "w2", 1), 0);
    CHECK_INT(world_join(w, "w3", 1), 0);
    CHECK_INT(world_says(w, "p0", 0, 0), 0);
}

static void begin(struct world *w)
{
    begin_with(w, false);
}

/* The same, and w2 follows at epoch 2, with everything. */
static void begin_in_sync_with(struct world *w, bool has_disks)
{
    begin_with(w, has_disks);
    CHECK_INT(world_run(w), 1);
    CHECK_INT(world_says(w, "p0", 2, 0), 0);
    CHECK_STR(world_show(w, "p0"), "p0 Running w1@1+w2@2");
}

static void begin_in_sync(struct world *w)
{
    begin_in_sync_with(w, false);
}

static void end(struct world *w)
{
    CHECK(world_survives_snapshot(w));
    world_free(w);
}

TEST(what_remembers_something_gets_a_second_worker)
{
    struct world w;
    world_init(&w);
    CHECK_INT(world_join(&w, "w1", 1), 0);
    CHECK_INT(world_join(&w, "w2", 1), 0);
    CHECK_INT(world_deploy(&w, 2), 0);
    world_settle(&w);
    CHECK_STR(world_plan(&w), "");
    CHECK_INT(world_says(&w, "p0", 0, 0), 0);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@2>w2 standby\n");
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1~w2@2");
    CHECK_STR(world_show(&w, "p1"), "p1 Running w2@1");
    CHECK_INT(world_report(&w, "w2", "g", "p0", 2, RUN_PREPARED), 0);
    CHECK_INT(world_says(&w, "p0", 2, 0), 0);
    CHECK_STR(world_events(&w), "standby_in_sync");
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1+w2@2");
    CHECK_INT(world_says(&w, "p0", 2, 0), 0);
    CHECK_STR(world_events(&w), "");
    CHECK_STR(world_plan(&w), "");
    end(&w);
}

TEST(a_standby_in_sync_takes_over_at_its_own_epoch)
{
    struct world w;
    begin_in_sync(&w);
    world_close(&w, "w1");
    CHECK_STR(world_plan(&w), "WORKER_LOST w1 closed p0@3>w2 failover\n");
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_events(&w), "worker_lost migration_started");
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    CHECK(!instance_is_target_held(world_instance(&w, "p0")));
    CHECK_INT(world_report(&w, "w2", "g", "p0", 2, RUN_RUNNING), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w2@2");
    CHECK_INT(world_instance(&w, "p0")->states_lost, 0);
    CHECK_INT(world_says(&w, "p0", 0, 0), 0);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@3>w3 standby\n");
    end(&w);
}

/* w1 is lost, and its pipeline, whose last epoch was 2 then, shall go to `target`. */
static struct command *loss(struct world *w, const char *target)
{
    struct command *cmd = world_command(w, COMMAND_WORKER_LOST);
    struct command_move *move = command_items(cmd, 1, sizeof *move);
    *move = (struct command_move){ .pipeline_id = command_text(cmd, text_of(world_instance(w, "p0")->pipeline_id)), .after_epoch = 2,
                                   .worker_id = command_text(cmd, text_of(target)), .reason = MOVE_FAILOVER };
    cmd->worker_lost = (struct command_worker_lost){ .id = command_text(cmd, TEXT("w1")), .incarnation = 1, .cause = WORKER_REASON_CLOSED,
                                                     .session = control_worker(w->control, "w1")->session, .moves = { move, 1 } };
    return cmd;
}

/* The plan was made before the log said that it is in sync, or the worker could name nobody. */
TEST(it_does_so_whatever_the_plan_says)
{
    struct world w;
    begin(&w);
    CHECK_INT(world_run(&w), 1);
    struct command *cmd = loss(&w, "w3");
    CHECK_INT(world_says(&w, "p0", 2, 0), 0);
    CHECK_INT(world_apply(&w, cmd), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    end(&w);
    begin_in_sync(&w);
    CHECK_INT(world_lose(&w, "w1"), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    end(&w);
}

TEST(one_that_has_not_everything_does_not)
{
    struct world w;
    begin(&w);
    CHECK_INT(world_run(&w), 1);
    world_close(&w, "w1");
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w3@3");
    CHECK_STR(world_events(&w), "worker_lost migration_started");
    end(&w);
}

/* Only the log says which came first. */
TEST(after_its_end_was_noted_it_is_none_any_more)
{
    struct world w;
    begin_in_sync(&w);
    CHECK_INT(world_says(&w, "p0", 0, 2), 0);
    CHECK_STR(world_events(&w), "standby_failed");
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    CHECK_INT(control_worker(w.control, "w1")->desired_index, w.index);        /* it goes on alone */
    CHECK_INT(world_says(&w, "p0", 2, 0), 0);                                   /* an old word */
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    CHECK_INT(world_lose(&w, "w1"), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Failed w1@1");
    end(&w);
}

TEST(after_its_promotion_its_end_is_no_news)
{
    struct world w;
    begin_in_sync(&w);
    CHECK_INT(world_lose(&w, "w1"), 0);
    CHECK_INT(world_join(&w, "w1", 1), 0);
    CHECK_INT(world_says(&w, "p0", 0, 2), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    end(&w);
}

TEST(a_pipeline_that_fails_or_whose_worker_restarts_goes_on_at_its_standby)
{
    struct world w;
    begin_in_sync(&w);
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_FAILED), 0);
    CHECK_STR(world_events(&w), "placement_failed");
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    end(&w);
    begin_in_sync(&w);
    CHECK_INT(world_join(&w, "w1", 2), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    CHECK_INT(instance_desired_epoch(world_instance(&w, "p0"), control_worker(w.control, "w1")), 0);
    end(&w);
}

TEST(without_its_worker_it_ends_and_another_one_begins)
{
    struct world w;
    begin_in_sync(&w);
    CHECK_INT(world_lose(&w, "w2"), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    CHECK_INT(control_worker(w.control, "w1")->desired_index, w.index);
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1~w3@3");
    CHECK_INT(world_drain(&w, "w3", WORKER_REASON_DRAIN, 0), 0);
    CHECK_STR(world_events(&w), "worker_draining worker_drained");
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    CHECK_STR(instance_standby_obstacle(w.control, world_instance(&w, "p0")), "only one worker");
    end(&w);
    begin_in_sync(&w);
    CHECK_INT(world_join(&w, "w2", 2), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    end(&w);
}

/* Whoever is told lost first, the pipeline ends up with the third. */
TEST(both_lost_at_once_are_one_failover)
{
    static const char *const ids[][2] = { { "w1", "w2" }, { "w2", "w1" } };
    for (size_t i = 0; i < ARRAY_COUNT(ids); i++) {
        struct world w;
        world_init(&w);
        for (size_t k = 0; k < 2; k++) CHECK_INT(world_join(&w, ids[i][k], 1), 0);
        CHECK_INT(world_deploy(&w, 1), 0);
        CHECK_INT(world_says(&w, "p0", 0, 0), 0);
        CHECK_INT(world_run(&w), 1);
        CHECK_INT(world_says(&w, "p0", 2, 0), 0);
        CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1+w2@2");
        CHECK_INT(world_join(&w, "w3", 1), 0);
        world_close(&w, "w1");
        world_close(&w, "w2");
        CHECK_INT(world_run(&w), 2);
        CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w3@3");
        end(&w);
    }
}

TEST(after_a_failure_another_worker_goes_first_and_pauses_grow)
{
    struct world w;
    begin(&w);
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(world_report(&w, "w2", "g", "p0", 2, RUN_FAILED), 0);
    CHECK_STR(world_events(&w), "standby_failed");
    CHECK_STR(instance_standby_obstacle(w.control, world_instance(&w, "p0")), "broken");
    CHECK_STR(world_plan(&w), "ASSIGNED p0@3>w3 standby\n");
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(world_report(&w, "w3", "g", "p0", 3, RUN_FAILED), 0);
    CHECK_STR(world_events(&w), "");                                            /* the same trouble */
    CHECK_STR(world_plan(&w), "");
    world_pass(&w, 1000);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@4>w2 standby\n");
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(world_report(&w, "w2", "g", "p0", 4, RUN_FAILED), 0);
    world_pass(&w, 1999);
    CHECK_STR(world_plan(&w), "");
    world_pass(&w, 1);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@5>w3 standby\n");
    end(&w);
}

/* It needs as much memory as what it follows: those who run beside it are not to be blamed for that (quarantine.c). */
TEST(after_a_death_out_of_memory_the_next_one_takes_its_time)
{
    struct world w;
    begin_in_sync(&w);
    const struct worker *worker = control_worker(w.control, "w2");
    liveness_closed(&w.seen, "w2", worker->session, worker->coordinator, WORKER_REASON_OUT_OF_MEMORY, w.now_ms);
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    world_pass(&w, 19999);
    CHECK_STR(world_plan(&w), "");
    world_pass(&w, 1);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@3>w3 standby\n");
    end(&w);
}

TEST(workers_that_die_one_after_the_other_leave_it_without_one_for_a_second_at_most)
{
    struct world w;
    begin(&w);
    for (uint64_t epoch = 2; epoch < 12; epoch++) {
        CHECK_INT(world_run(&w), 1);
        CHECK_INT(world_says(&w, "p0", epoch, 0), 0);
        CHECK_INT(world_says(&w, "p0", 0, epoch), 0);
        world_pass(&w, 1000);
    }
    end(&w);
}

TEST(a_copy_that_takes_too_long_is_given_up)
{
    struct world w;
    begin(&w);
    CHECK_INT(world_run(&w), 1);
    world_pass(&w, 59999);
    CHECK_STR(world_plan(&w), "");
    world_pass(&w, 1);
    CHECK_STR(world_plan(&w), "REPORTED\n");
    CHECK_INT(world_run(&w), 2);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1~w3@3");
    end(&w);
}

static void begin_updating(struct world *w)
{
    begin_in_sync(w);
    CHECK_INT(world_put(w, "{'name':'g','pipelines':[{'name':'p0','source':'t'}]}", NULL), 0);
    CHECK_INT(world_waits_to_replace(w, "w1", "g", "p0", 3, "away"), 0);
    CHECK_STR(world_show(w, "p0"), "p0 Deploying w1@3+w2@2");
    CHECK(strcmp(instance_program_at(world_instance(w, "p0"), 2).pipeline->source, "t") != 0);
}

TEST(it_goes_on_with_what_ran_before_an_update_that_waits)
{
    struct world w;
    begin_updating(&w);
    world_close(&w, "w1");
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@3>w2@2");
    CHECK(strcmp(instance_program_at(world_instance(&w, "p0"), 2).pipeline->source, "t") != 0);
    CHECK_INT(world_remembers(&w, "w2", world_instance(&w, "p0"), 2, 0, 0), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w2@4");
    CHECK_STR(instance_program_at(world_instance(&w, "p0"), 4).pipeline->source, "t");
    end(&w);
}

TEST(an_update_that_waits_is_tried_elsewhere_only_towards_the_end_of_its_time)
{
    struct world w;
    begin_updating(&w);
    world_pass(&w, 19999);
    CHECK_STR(world_plan(&w), "");
    world_pass(&w, 1);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@4>w3 connector_failure\n");
    end(&w);
}

TEST(an_update_that_is_ready_ends_it)
{
    struct world w;
    begin_updating(&w);
    CHECK_INT(world_says(&w, "p0", 0, 2), 0);
    CHECK_STR(world_events(&w), "placement_running");
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@3");
    end(&w);
}

TEST(who_has_had_its_turn_in_an_update_gets_one_while_the_others_have_not)
{
    struct world w;
    world_init(&w);
    CHECK_INT(world_join(&w, "w1", 1), 0);
    CHECK_INT(world_deploy(&w, 2), 0);
    world_settle(&w);
    CHECK_INT(world_join(&w, "w2", 1), 0);
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p0','source':'t'},{'name':'p1','source':'t'}]}", NULL), 0);
    CHECK_INT(world_says(&w, "p0", 0, 0), 0);
    CHECK_STR(world_show(&w, "p1"), "p1 Deploying w1@2");
    CHECK_STR(world_plan(&w), "ASSIGNED p0@3>w2 standby\n");
    end(&w);
}

TEST(a_drain_switches_to_it)
{
    struct world w;
    begin_in_sync(&w);
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    CHECK(instance_is_target_held(world_instance(&w, "p0")));
    end(&w);
}

/* Both have everything until the source says that it has stopped, and the target from then on. */
TEST(a_planned_move_to_it_is_a_switch)
{
    struct world w;
    begin_in_sync(&w);
    const struct instance *instance = world_instance(&w, "p0");
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@3>w2 drain\n");
    CHECK_INT(world_run(&w), 1);
    CHECK(instance->target_follows && instance_is_target_held(instance));
    CHECK_INT(instance_desired_epoch(instance, control_worker(w.control, "w1")), 0);        /* it is told to stop at once */
    CHECK_STR(instance->ran_on, "w1");
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_STOPPED), 0);
    CHECK(!instance_is_target_held(instance));
    CHECK_STR(instance->ran_on, "w2");
    CHECK_INT(instance->ran_epoch, 2);
    CHECK_INT(world_report(&w, "w2", "g", "p0", 2, RUN_RUNNING), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w2@2");
    end(&w);
    begin_in_sync(&w);                                      /* the target dies before that: the source goes on from what it knows */
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(world_lose(&w, "w2"), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@3");
    CHECK_STR(world_instance(&w, "p0")->ran_on, "w1");
    end(&w);
    begin_in_sync(&w);                                      /* the source does, and the plan for that is older than the move */
    struct command *cmd = loss(&w, "w2");
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(world_apply(&w, cmd), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    CHECK(!instance_is_target_held(world_instance(&w, "p0")));
    end(&w);
    begin_in_sync(&w);                                      /* the same without a plan */
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(world_lose(&w, "w1"), 0);
    CHECK(!instance_is_target_held(world_instance(&w, "p0")));
    CHECK_STR(world_instance(&w, "p0")->ran_on, "w2");
    end(&w);
}

/* w1 is given up, but had gone on behind its fence. */
static void begin_stale(struct world *w)
{
    begin_in_sync(w);
    CHECK_INT(world_lose(w, "w1"), 0);
    CHECK_INT(world_report(w, "w2", "g", "p0", 2, RUN_STALE), 0);
    CHECK(strstr(world_events(w), "standby_failed") != NULL);
    CHECK_STR(world_instance(w, "p0")->ran_on, "w1");
    CHECK_INT(world_instance(w, "p0")->ran_epoch, 1);
    CHECK(world_survives_snapshot(w));
    (void)world_run(w);
    CHECK_STR(world_show(w, "p0"), "p0 Failed -@1");
}

TEST(from_a_stale_standby_it_returns_to_who_ran_it)
{
    struct world w;
    begin_stale(&w);
    CHECK_INT(world_join(&w, "w1", 1), 0);
    (void)world_run(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@3");
    end(&w);
}

TEST(who_ran_it_before_a_stale_standby_is_waited_for_so_long_and_no_longer)
{
    struct world w;
    begin_stale(&w);
    world_pass(&w, 4999);
    (void)world_run(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Failed -@1");
    world_pass(&w, 1);
    (void)world_run(&w);
    const struct instance *instance = world_instance(&w, "p0");
    CHECK_INT(instance->status, INSTANCE_DEPLOYING);
    CHECK(instance->has_state && instance->ran_epoch == 1);         /* so whoever runs it says that this is lost */
    end(&w);
}

/* It was asked for while the worker still lived, and comes into the log behind its death. */
TEST(a_planned_move_does_not_disturb_a_standby_that_takes_over)
{
    static const enum move_reason reasons[] = { MOVE_MANUAL, MOVE_DRAIN, MOVE_REBALANCE, MOVE_FAILOVER, MOVE_CONNECTOR_FAILURE };
    for (size_t i = 0; i < 2 * ARRAY_COUNT(reasons); i++) {
        struct world w;
        begin_in_sync(&w);
        struct command *cmd = world_command(&w, COMMAND_ASSIGNED);
        struct command_move *move = command_items(cmd, 1, sizeof *move);
        *move = (struct command_move){ .pipeline_id = command_text(cmd, text_of(world_instance(&w, "p0")->pipeline_id)), .after_epoch = 2,
                                       .worker_id = command_text(cmd, text_of(i % 2 == 0 ? "w2" : "w3")), .reason = reasons[i / 2] };
        cmd->assigned.moves.items = move;
        cmd->assigned.moves.count = 1;
        CHECK_INT(world_lose(&w, "w1"), 0);
        CHECK_INT(world_apply(&w, cmd), ERR_STALE);
        CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
        end(&w);
    }
}

/* Its target has nothing of it yet, and there is no standby. */
TEST(a_move_to_another_worker_is_given_up_for_the_disk_of_one_that_died)
{
    struct world w;
    begin_with(&w, true);
    CHECK_INT(world_move(&w, world_instance(&w, "p0"), "w3"), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w3@2");
    CHECK_INT(world_lose(&w, "w1"), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Failed w1@1");
    CHECK_STR(world_plan(&w), "");
    CHECK_INT(world_join(&w, "w1", 2), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@3");
    end(&w);
    begin_in_sync_with(&w, true);                           /* it is back before anybody has noticed */
    CHECK_INT(world_move(&w, world_instance(&w, "p0"), "w3"), 0);
    CHECK_INT(world_join(&w, "w1", 2), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@4");
    end(&w);
}

/* p0 moves to w3; with `is_prepared` w1 is told to stop for that. */
static void begin_moving_past_it(struct world *w, bool is_prepared)
{
    begin_in_sync(w);
    CHECK_INT(world_move(w, world_instance(w, "p0"), "w3"), 0);
    CHECK_STR(world_show(w, "p0"), "p0 Migrating w1@1>w3@3+w2@2");
    CHECK_INT(instance_desired_epoch(world_instance(w, "p0"), control_worker(w->control, "w2")), 2);
    if (is_prepared) CHECK_INT(world_report(w, "w3", "g", "p0", 3, RUN_PREPARED), 0);
    CHECK_INT(instance_desired_epoch(world_instance(w, "p0"), control_worker(w->control, "w1")), !is_prepared);
}

TEST(it_stays_while_the_pipeline_moves_to_a_third_worker)
{
    struct world w;
    begin_moving_past_it(&w, true);
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_STOPPED), 0);
    CHECK(!instance_is_target_held(world_instance(&w, "p0")));
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w3@3+w2@2");
    CHECK_INT(world_report(&w, "w3", "g", "p0", 3, RUN_RUNNING), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w3@3");
    end(&w);
    for (int i = 0; i < 2; i++) {                           /* the target dies, or fails: all is as before */
        begin_moving_past_it(&w, false);
        if (i == 0) CHECK_INT(world_lose(&w, "w3"), 0);
        else CHECK_INT(world_report(&w, "w3", "g", "p0", 3, RUN_FAILED), 0);
        CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1+w2@2");
        end(&w);
    }
}

TEST(it_is_next_if_the_source_of_such_a_move_dies)
{
    struct world w;
    for (int is_prepared = 0; is_prepared < 2; is_prepared++) {
        begin_moving_past_it(&w, is_prepared);
        world_close(&w, "w1");
        CHECK_STR(world_plan(&w), "WORKER_LOST w1 closed\n");
        CHECK_INT(world_run(&w), 1);
        CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
        CHECK(!instance_is_target_held(world_instance(&w, "p0")));
        CHECK_INT(instance_desired_epoch(world_instance(&w, "p0"), control_worker(w.control, "w3")), 0);
        CHECK_INT(world_report(&w, "w2", "g", "p0", 2, RUN_RUNNING), 0);
        CHECK_STR(world_show(&w, "p0"), "p0 Running w2@2");
        CHECK_INT(world_says(&w, "p0", 0, 0), 0);
        CHECK_STR(world_plan(&w), "ASSIGNED p0@4>w3 standby\n");
        end(&w);
    }
}

/* Only the target knows whether it has got everything before the source died. If not, it has published nothing. */
TEST(it_is_next_if_the_target_of_such_a_move_did_not_get_what_the_source_had)
{
    struct world w;
    begin_moving_past_it(&w, true);
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_STOPPED), 0);
    CHECK_INT(world_lose(&w, "w1"), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w3@3+w2@2");
    CHECK_INT(world_lacks_state(&w, world_instance(&w, "p0")), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    CHECK_INT(world_instance(&w, "p0")->states_lost, 0);
    end(&w);
    begin_moving_past_it(&w, true);                         /* it may have run: what the standby knows may be old */
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_STOPPED), 0);
    CHECK_INT(world_lose(&w, "w3"), 0);
    CHECK(world_instance(&w, "p0")->standby.worker == NULL);
    CHECK_INT(world_instance(&w, "p0")->current.epoch, 4);
    end(&w);
}

TEST(it_is_in_another_zone_if_there_is_one)
{
    struct world w;
    world_init(&w);
    CHECK_INT(world_join_with(&w, "w1", 1, 4, 100, "zone", "a"), 0);
    CHECK_INT(world_deploy(&w, 1), 0);
    CHECK_INT(world_says(&w, "p0", 0, 0), 0);
    CHECK_STR(world_plan(&w), "");
    CHECK_INT(world_join_with(&w, "w2", 1, 4, 100, "zone", "a"), 0);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@2>w2 standby\n");
    CHECK_INT(world_join_with(&w, "w3", 1, 4, 100, "zone", "b"), 0);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@2>w3 standby\n");
    end(&w);
}

TEST(few_are_copied_at_a_time)
{
    struct world w;
    char name[8];
    world_init(&w);
    CHECK_INT(world_join(&w, "w1", 1), 0);
    CHECK_INT(world_deploy(&w, 20), 0);
    for (unsigned i = 0; i < 20; i++) {
        (void)snprintf(name, sizeof name, "p%u", i);
        CHECK_INT(world_says(&w, name, 0, 0), 0);
    }
    for (uint32_t i = 2; i <= 3; i++) CHECK_INT(world_join(&w, (char[]){ 'w', (char)('0' + i), '\0' }, 1), 0);
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(control_worker(w.control, "w2")->standbys_count, 8);
    CHECK_INT(control_worker(w.control, "w3")->standbys_count, 8);
    CHECK_INT(world_says(&w, "p0", 2, 0), 0);
    CHECK_STR(world_plan(&w), "ASSIGNED p16@2>w2 standby\n");
    end(&w);
}

TEST(it_makes_room_for_what_is_to_run)
{
    struct world w;
    world_init(&w);
    CHECK_INT(world_join_with(&w, "w1", 1, 4, 1, NULL, NULL), 0);
    CHECK_INT(world_deploy(&w, 1), 0);
    CHECK_INT(world_join_with(&w, "w2", 1, 4, 1, NULL, NULL), 0);
    CHECK_INT(world_says(&w, "p0", 0, 0), 0);
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(world_put(&w, "{'name':'h','pipelines':[{'name':'q','source':'s'}]}", NULL), 0);
    CHECK_STR(group_instance(control_group(w.control, "h"), "q")->current.worker->id, "w2");
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    CHECK_STR(world_plan(&w), "");
    CHECK_STR(instance_standby_obstacle(w.control, world_instance(&w, "p0")), "its worker had no room for it any more");
    end(&w);
}

/* ---- disks ---- */

/* Both are lost in one plan. w2 was to run it last, and may have. */
static void lose_both(struct world *w)
{
    begin_in_sync_with(w, true);
    world_close(w, "w1");
    world_close(w, "w2");
    CHECK_STR(world_plan(w), "WORKER_LOST w1 closed p0@3>w2 failover\nWORKER_LOST w2 closed\n");
    (void)world_run(w);
    CHECK_STR(world_show(w, "p0"), "p0 Failed -@1");
    CHECK_STR(instance_error(world_instance(w, "p0")), "it waits for a lost worker, which has what it remembers on its disk");
    CHECK_STR(world_plan(w), "");
}

TEST(a_pipeline_waits_for_the_worker_that_has_its_state_on_disk)
{
    struct world w;
    lose_both(&w);
    CHECK_INT(world_join(&w, "w1", 2), 0);               /* this one's is older */
    CHECK_STR(world_plan(&w), "");
    CHECK_INT(world_join(&w, "w2", 2), 0);
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w2@3");
    CHECK_STR(world_instance(&w, "p0")->ran_on, "w2");
    CHECK_INT(world_instance(&w, "p0")->ran_epoch, 2);
    end(&w);
}

TEST(it_does_not_wait_for_ever_nor_for_who_has_no_disk)
{
    struct world w;
    lose_both(&w);
    world_pass(&w, w.policy.state_wait_ms - 1);
    CHECK_STR(world_plan(&w), "");
    world_pass(&w, 1);
    (void)world_run(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w3@3");
    end(&w);
    begin_in_sync(&w);
    world_close(&w, "w1");
    world_close(&w, "w2");
    (void)world_run(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w3@3");
    end(&w);
}

TEST(cluster_downtime_does_not_count_as_waiting_for_state)
{
    for (int is_leader_new = 0; is_leader_new < 2; is_leader_new++) {
        struct world w;
        lose_both(&w);
        if (!is_leader_new) CHECK_INT(world_lose(&w, "w3"), 0);
        world_pass(&w, w.policy.state_wait_ms);
        if (is_leader_new) liveness_reset(&w.seen, w.now_ms);
        else CHECK_INT(world_join(&w, "w3", 2), 0);
        world_pass(&w, w.policy.state_wait_ms - 1);
        CHECK_STR(world_plan(&w), "");
        world_pass(&w, 1);
        (void)world_run(&w);
        CHECK_STR(world_show(&w, "p0"), "p0 Deploying w3@3");
        end(&w);
    }
}

TEST(a_declined_pipeline_returns_to_its_keeper_or_starts_empty_after_the_wait)
{
    for (int returns = 0; returns < 2; returns++) {
        struct world w;
        begin_with(&w, true);
        const struct instance *instance = world_instance(&w, "p0");
        CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
        (void)world_run(&w);
        CHECK_INT(world_report(&w, "w2", "g", "p0", 2, RUN_PREPARED), 0);
        CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_STOPPED), 0);
        CHECK(instance_is_on_other_disk(w.control, instance, instance->target.worker));
        struct command *cmd = world_command(&w, COMMAND_REPORTED);
        cmd->reported.reports.count = 1;
        cmd->reported.reports.items = &(struct command_report){
            .worker_id = instance->target.worker->id, .pipeline_id = instance->pipeline_id, .epoch = 2,
            .state = RUN_STALE, .error = command_text(cmd, TEXT("unreachable")) };
        CHECK_INT(world_apply(&w, cmd), 0);
        CHECK_STR(world_plan(&w), "");
        if (returns) CHECK_INT(world_join(&w, "w1", 2), 0);
        else world_pass(&w, w.policy.state_wait_ms);
        (void)world_run(&w);
        CHECK_STR(world_show(&w, "p0"), returns ? "p0 Deploying w1@3" : "p0 Deploying w2@3");
        CHECK(!instance_is_on_other_disk(w.control, instance, instance->current.worker));
        end(&w);
    }
}

TEST(an_unsteady_worker_gets_back_what_only_its_disk_has)
{
    struct world w;
    begin_with(&w, true);
    CHECK_INT(world_lose(&w, "w2"), 0);
    CHECK_INT(world_lose(&w, "w3"), 0);
    for (uint64_t life = 2; life < 6; life++) {
        CHECK_INT(world_lose(&w, "w1"), 0);
        CHECK_INT(world_join(&w, "w1", life), 0);
        CHECK_INT(world_join(&w, "w2", life), 0);
        CHECK(strcmp(world_instance(&w, "p0")->current.worker->id, "w1") == 0);
        CHECK_INT(world_lose(&w, "w2"), 0);
    }
    CHECK(worker_is_flapping(control_worker(w.control, "w1")));
    end(&w);
}

/* The one that ran before is back first, as a new process, while the one that was to take over is not known to be lost yet. */
TEST(who_comes_back_before_the_loss_of_the_next_one_is_noted_does_not_get_it)
{
    struct world w;
    begin_in_sync_with(&w, true);
    CHECK_INT(world_lose(&w, "w1"), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    CHECK_INT(world_join(&w, "w1", 2), 0);
    world_close(&w, "w2");
    (void)world_run(&w);
    CHECK_STR(world_plan(&w), "");
    CHECK_INT(world_join(&w, "w2", 2), 0);
    (void)world_run(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w2@3");
    end(&w);
}

TEST(a_silent_worker_leaves_to_its_standby_what_lives_twice_and_keeps_the_rest)
{
    struct world w;
    begin(&w);
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(world_silent(&w, "w1"), ERR_STALE);                /* the copy is not whole: it would begin anew */
    CHECK_INT(world_says(&w, "p0", 2, 0), 0);
    CHECK_INT(world_silent(&w, "w3"), ERR_STALE);
    CHECK_INT(world_silent(&w, "w1"), 0);
    CHECK_STR(world_events(&w), "worker_silent migration_started");
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    CHECK(worker_takes_work(control_worker(w.control, "w1")));
    CHECK_INT(instance_desired_epoch(world_instance(&w, "p0"), control_worker(w.control, "w1")), 0);
    CHECK_INT(world_remembers(&w, "w2", world_instance(&w, "p0"), 2, 0, 0), 0);
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w2@2~w3@3");
    end(&w);
}

TEST(a_silent_standby_is_none_any_more)
{
    struct world w;
    begin_in_sync(&w);
    CHECK_INT(world_silent(&w, "w2"), 0);
    CHECK_STR(world_events(&w), "worker_silent standby_failed");
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1~w3@3");
    end(&w);
}

/* The network of a worker fails: first its broker connection, later that to its coordinator. */
TEST(it_stays_while_a_third_worker_is_tried_for_a_connector)
{
    struct world w;
    begin_in_sync(&w);
    CHECK_INT(world_waits(&w, "w1", "g", "p0", 1, "away", 0), 0);
    world_pass(&w, 1000);
    CHECK_INT(world_run(&w), 1);
    CHECK(world_instance(&w, "p0")->target.worker == control_worker(w.control, "w3") && world_instance(&w, "p0")->standby.is_in_sync);
    world_close(&w, "w1");
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    end(&w);
}

TEST(its_own_worker_is_tried_for_a_connector_only_after_a_while)
{
    struct world w;
    begin_in_sync(&w);
    CHECK_INT(world_lose(&w, "w3"), 0);
    CHECK_INT(world_waits(&w, "w1", "g", "p0", 1, "away", 0), 0);
    world_pass(&w, 4999);
    CHECK_STR(world_plan(&w), "");
    world_pass(&w, 1);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@3>w2 connector_failure\n");
    end(&w);
}
