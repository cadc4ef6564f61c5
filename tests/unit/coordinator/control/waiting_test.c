/* Tests pipelines that cannot reach their broker. They stay in place during a broker outage, and move if the broker is
 * unreachable only from their worker. */
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

#define FOUR \
    "{'name':'g','pipelines':[{'name':'p0','source':'s'},{'name':'p1','source':'s'},{'name':'p2','source':'s'},{'" \
    "name':'p3','source':'s'}]}"

/* Sets up p0 and p2 on w1, and p1 and p3 on w2. All four pipelines use the connector mq. */
static void setup_four_pipelines(struct world *w)
{
    world_init(w);
    INVARIANT(world_join(w, "w1", 1) == 0 && world_join(w, "w2", 1) == 0 && world_connector(w, "mq", "b1") == 0);
    INVARIANT(world_put(w, FOUR, "mq") == 0);
    world_settle(w);
    world_advance(w, 60000);
}

static const char *error_of(struct world *w, const char *name)
{
    const char *error = instance_error(world_instance(w, name));
    return error == NULL ? "none" : error;
}

TEST(pipeline_waiting_for_its_broker_is_deploying_with_an_error)
{
    struct world w;
    setup_four_pipelines(&w);
    const struct group *group = control_group(w.control, "g");
    CHECK_INT(world_report_waiting(&w, "w1", "g", "p0", 1, "gone", 7), 0);
    CHECK_STR(world_events(&w), "placement_waiting");
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@1");
    CHECK_STR(error_of(&w, "p0"), "gone");
    CHECK_INT(world_instance(&w, "p0")->since_ms, w.wall_ms);
    CHECK_INT(group_status(group), GROUP_DEPLOYING);
    world_advance(&w, 10);
    CHECK_INT(world_report_waiting(&w, "w1", "g", "p0", 1, "refused", 8), 0);
    CHECK_STR(world_events(&w), "");
    CHECK_STR(error_of(&w, "p0"), "refused");
    CHECK_INT(world_instance(&w, "p0")->current.waiting.since_ms, w.wall_ms - 10);
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_RUNNING), 0);
    CHECK_STR(world_events(&w), "placement_running");
    CHECK_STR(error_of(&w, "p0"), "none");
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    CHECK_INT(group_status(group), GROUP_RUNNING);
    world_free(&w);
}

TEST(connection_error_is_shown_during_the_first_deployment)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_deploy(&w, 1) == 0);
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_STARTING), 0);
    CHECK_STR(error_of(&w, "p0"), "none");
    CHECK_INT(world_report_waiting(&w, "w1", "g", "p0", 1, "refused", 0), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@1");
    CHECK_STR(error_of(&w, "p0"), "refused");
    world_free(&w);
}

TEST(late_reports_of_one_process_do_not_undo_newer_ones)
{
    struct world w;
    setup_four_pipelines(&w);
    const struct instance *p0 = world_instance(&w, "p0");
    const struct worker *w1 = control_worker(w.control, "w1");
    CHECK_INT(world_report_waiting(&w, "w1", "g", "p0", 1, "gone", 7), 0);
    CHECK(!instance_report_changes_state(p0, w1, (struct report_view){.epoch = 1, .state = RUN_RUNNING, .seq = 6}));
    CHECK(!instance_report_changes_state(
        p0, w1, (struct report_view){.epoch = 1, .state = RUN_STARTING, .error = "gone", .seq = 8}));
    CHECK(instance_report_changes_state(
        p0, w1, (struct report_view){.epoch = 1, .state = RUN_STARTING, .error = "other", .seq = 8}));
    CHECK(instance_report_changes_state(p0, w1, (struct report_view){.epoch = 1, .state = RUN_RUNNING, .seq = 9}));
    CHECK_INT(world_report_waiting(&w, "w1", "g", "p0", 1, "older", 5), 0);
    CHECK_STR(error_of(&w, "p0"), "gone");
    CHECK_INT(*instance_seq(p0, w1, 1), 7);
    CHECK(instance_seq(p0, w1, 2) == NULL);
    world_free(&w);
}

TEST(waiting_state_survives_a_snapshot)
{
    struct world w;
    setup_four_pipelines(&w);
    CHECK_INT(world_report_waiting(&w, "w1", "g", "p0", 1, "gone", 7), 0);
    struct bytes_buffer bytes = {0};
    control_snapshot(w.control, &bytes);
    struct control *copy = control_new();
    CHECK_INT(control_restore(copy, bytes_buffer_view(&bytes)), 0);
    CHECK_INT((int64_t)control_hash(copy), (int64_t)control_hash(w.control));
    const struct instance *p0 = group_instance(control_group(copy, "g"), "p0");
    CHECK_STR(instance_error(p0), "gone");
    CHECK_STR(p0->current.waiting.connector, "mq");
    CHECK_INT(p0->current.seq, 7);
    control_free(copy);
    bytes_buffer_free(&bytes);
    world_free(&w);
}

/* ---- The broker is unreachable from all workers ---- */

static void report_all_waiting(struct world *w, uint64_t seq)
{
    static const char *const names[] = {"p0", "p1", "p2", "p3"};
    for (uint32_t i = 0; i < ARRAY_COUNT(names); i++)
        INVARIANT(world_report_waiting(w, world_instance(w, names[i])->current.worker->id, "g", names[i], 1, "gone",
                                       seq) == 0);
}

TEST(broker_outage_and_recovery_move_no_pipelines)
{
    struct world w;
    setup_four_pipelines(&w);
    report_all_waiting(&w, 1);
    for (uint32_t i = 0; i < 100; i++) {
        CHECK_STR(world_plan(&w), "");
        world_advance(&w, 1000);
    }
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_RUNNING), 0); /* p0 is the first pipeline to reconnect. */
    for (uint32_t ms = 0; ms < 2000; ms += 500) {
        CHECK_STR(world_plan(&w), "");
        world_advance(&w, 500);
    }
    CHECK_STR(world_plan(&w), "ASSIGNED p1@2>w1 connector_failure\n"); /* w2 has not reconnected within 2 seconds. */
    CHECK_INT(world_report(&w, "w2", "g", "p1", 1, RUN_RUNNING), 0);
    world_advance(&w, 60000);
    /* Both workers reach the broker, so moving the remaining pipelines would not help. */
    CHECK_STR(world_plan(&w), "");
    world_free(&w);
}

TEST(pipelines_deployed_during_a_broker_outage_are_not_moved)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_join(&w, "w2", 1) == 0 && world_connector(&w, "mq", "b1") == 0);
    CHECK_INT(world_put(&w, FOUR, "mq"), 0);
    report_all_waiting(&w, 1);
    world_advance(&w, 3600000);
    CHECK_STR(world_plan(&w), "");
    world_free(&w);
}

/* ---- The broker is unreachable from one worker ---- */

/* Disconnects w1 from the broker and advances time to 1 ms before the planner starts a probe. */
static void setup_w1_disconnected(struct world *w)
{
    setup_four_pipelines(w);
    INVARIANT(world_report_waiting(w, "w1", "g", "p0", 1, "gone", 1) == 0);
    INVARIANT(world_report_waiting(w, "w1", "g", "p2", 1, "gone", 2) == 0);
    world_advance(w, 299);
}

static void hand_over(struct world *w, const char *name, const char *from, const char *to, uint64_t epoch)
{
    INVARIANT(world_report(w, to, "g", name, epoch, RUN_PREPARED) == 0);
    INVARIANT(world_report(w, from, "g", name, epoch - 1, RUN_STOPPED) == 0);
    INVARIANT(world_report(w, to, "g", name, epoch, RUN_RUNNING) == 0);
}

TEST(one_pipeline_probes_another_worker_before_the_rest_move)
{
    struct world w;
    setup_w1_disconnected(&w);
    CHECK_STR(world_plan(&w), "");
    world_advance(&w, 1);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@2>w2 connector_failure\n");
    CHECK_INT(world_run(&w), 1);
    /* The move completes only if w2 can reach the broker. */
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@1>w2@2");
    CHECK_STR(world_events(&w), "");
    CHECK(instance_is_target_paused(world_instance(&w, "p0")) && instance_must_reach(world_instance(&w, "p0")));
    CHECK_STR(error_of(&w, "p0"), "gone");
    CHECK_STR(world_plan(&w), "");
    world_advance(&w, 50);
    hand_over(&w, "p0", "w1", "w2", 2);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w2@2");
    CHECK_STR(world_events(&w), "migration_started migration_completed");
    CHECK_STR(error_of(&w, "p0"), "none");
    CHECK_STR(world_plan(&w), "ASSIGNED p2@2>w2 connector_failure\n");
    world_free(&w);
}

/* p2 detects the disconnection half a second after p0. */
TEST(remaining_pipelines_move_immediately_after_a_successful_probe)
{
    struct world w;
    setup_four_pipelines(&w);
    CHECK_INT(world_report_waiting(&w, "w1", "g", "p0", 1, "gone", 1), 0);
    world_advance(&w, 500);
    CHECK_STR(world_plan(&w), ""); /* p2 still appears to be connected from w1. */
    CHECK_INT(world_report_waiting(&w, "w1", "g", "p2", 1, "gone", 2), 0);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@2>w2 connector_failure\n");
    CHECK_INT(world_run(&w), 1);
    world_advance(&w, 50);
    CHECK_STR(world_plan(&w), "");
    hand_over(&w, "p0", "w1", "w2", 2);
    CHECK_STR(world_plan(&w), "ASSIGNED p2@2>w2 connector_failure\n");
    world_free(&w);
}

TEST(longest_waiting_pipeline_is_the_probe)
{
    struct world w;
    setup_four_pipelines(&w);
    CHECK_INT(world_report_waiting(&w, "w1", "g", "p2", 1, "gone", 1), 0);
    world_advance(&w, 500);
    CHECK_INT(world_report_waiting(&w, "w1", "g", "p0", 1, "gone", 2), 0);
    CHECK_STR(world_plan(&w), "ASSIGNED p2@2>w2 connector_failure\n");
    world_free(&w);
}

TEST(unrelated_start_on_another_worker_does_not_skip_the_move_delay)
{
    struct world w;
    setup_four_pipelines(&w);
    CHECK_INT(world_report_waiting(&w, "w1", "g", "p0", 1, "gone", 1), 0);
    CHECK_INT(world_report_waiting(&w, "w1", "g", "p2", 1, "gone", 2), 0);
    CHECK_INT(world_join(&w, "w2", 2), 0); /* w2 restarts, and its pipelines p1 and p3 connect immediately. */
    CHECK_INT(world_report(&w, "w2", "g", "p1", 2, RUN_RUNNING), 0);
    CHECK_INT(world_report(&w, "w2", "g", "p3", 2, RUN_RUNNING), 0);
    world_advance(&w, 50);
    CHECK_STR(world_plan(&w), "");
    world_advance(&w, 250);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@2>w2 connector_failure p2@2>w2 connector_failure\n");
    world_free(&w);
}

TEST(failed_probe_leaves_the_source_assigned_and_is_retried_with_backoff)
{
    static const uint64_t pauses_ms[] = {1000, 2000, 4000, 8000, 16000, 30000, 30000};
    struct world w;
    setup_w1_disconnected(&w);
    world_advance(&w, 1);
    for (uint32_t i = 0; i < ARRAY_COUNT(pauses_ms); i++) {
        CHECK_INT(world_run(&w), 1);
        CHECK_INT(instance_desired_epoch(world_instance(&w, "p0"), control_worker(w.control, "w1")), 1);
        CHECK_INT(world_report_waiting(&w, "w2", "g", "p0", i + 2, "refused", i + 1), 0);
        CHECK_STR(world_events(&w), "");
        CHECK_STR(world_plan(&w), "MIGRATION_FINISHED\n");
        CHECK_INT(world_run(&w), 1);
        CHECK_STR(world_events(&w), ""); /* An outage adds one history event, regardless of the number of probes. */
        CHECK_INT((int64_t)w.control->migrations.count, 0);
        CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@1");
        CHECK_STR(error_of(&w, "p0"), "gone");
        world_advance(&w, pauses_ms[i] - 1);
        CHECK_STR(world_plan(&w), "");
        world_advance(&w, 1);
        CHECK(strncmp(world_plan(&w), "ASSIGNED p0@", 12) == 0);
    }
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_RUNNING), 0);
    CHECK_STR(world_plan(&w), "");
    world_free(&w);
}

TEST(probe_does_not_undo_the_confirmation_of_a_pause)
{
    struct world w;
    setup_w1_disconnected(&w);
    world_instance(&w, "p0")->is_paused = true;
    world_advance(&w, 1);
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(world_report_waiting(&w, "w2", "g", "p0", 2, "refused", 1), 0);
    CHECK(world_instance(&w, "p0")->is_paused);
    world_free(&w);
}

/* The target reports that it is prepared once TCP connects. The TLS handshake or the MQTT connection can still fail
 * after that. */
TEST(probe_that_fails_after_tcp_connect_returns_to_the_source)
{
    struct world w;
    setup_w1_disconnected(&w);
    world_advance(&w, 1);
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(world_report(&w, "w2", "g", "p0", 2, RUN_PREPARED), 0);
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_STOPPED), 0);
    CHECK_INT(world_report_waiting(&w, "w2", "g", "p0", 2, "the TLS handshake failed", 1), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@1>w2@2");
    CHECK_STR(world_plan(&w), "");
    world_advance(&w, 300);
    CHECK_STR(world_plan(&w), "MIGRATION_FINISHED\n");
    CHECK_INT(world_run(&w), 1);
    /* This probe stopped the pipeline, so the history records it (once per outage). */
    CHECK_STR(world_events(&w), "migration_started migration_failed");
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@3");
    CHECK_INT(w.control->migrations_open, 0);
    CHECK_STR(error_of(&w, "p0"), "gone");
    world_advance(&w, 999);
    CHECK_STR(world_plan(&w), ""); /* The backoff applies to all waiting pipelines. */
    world_advance(&w, 1);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@4>w2 connector_failure\n");
    CHECK_INT(world_report(&w, "w1", "g", "p0", 3, RUN_RUNNING), 0);
    CHECK_STR(error_of(&w, "p0"), "none");
    world_free(&w);
}

TEST(idle_worker_is_also_probed)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_connector(&w, "mq", "b1") == 0 && world_put(&w, FOUR, "mq") == 0);
    world_settle(&w);
    CHECK_INT(world_join(&w, "w2", 1), 0);
    world_advance(&w, 60000);
    report_all_waiting(&w, 1);
    world_advance(&w, 300);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@2>w2 connector_failure\n");
    CHECK_INT(world_run(&w), 1);
    hand_over(&w, "p0", "w1", "w2", 2);
    CHECK_STR(world_plan(&w),
              "ASSIGNED p1@2>w2 connector_failure p2@2>w2 connector_failure p3@2>w2 connector_failure\n");
    world_free(&w);
}

TEST(slow_probe_does_not_prove_that_the_broker_is_reachable)
{
    struct world w;
    setup_w1_disconnected(&w);
    world_advance(&w, 1);
    CHECK_INT(world_run(&w), 1);
    world_advance(&w, 1001);
    hand_over(&w, "p0", "w1", "w2", 2);
    CHECK_INT(world_report_waiting(&w, "w2", "g", "p1", 1, "gone", 9), 0);
    CHECK_STR(world_plan(&w), "");
    world_free(&w);
}

TEST(placement_temporarily_avoids_a_worker_that_could_not_reach_the_connector)
{
    struct world w;
    setup_w1_disconnected(&w);
    world_advance(&w, 1);
    CHECK_INT(world_run(&w), 1);
    hand_over(&w, "p0", "w1", "w2", 2);
    world_run(&w);
    hand_over(&w, "p2", "w1", "w2", 2);
    CHECK_INT(world_put(&w, "{'name':'h','pipelines':[{'name':'q','source':'s'}]}", "mq"), 0);
    CHECK_STR(group_instance(control_group(w.control, "h"), "q")->current.worker->id, "w2");
    CHECK_INT(world_put(&w, "{'name':'i','pipelines':[{'name':'q','source':'s'}]}", NULL), 0);
    CHECK_STR(group_instance(control_group(w.control, "i"), "q")->current.worker->id, "w1");
    world_advance(&w, PLACEMENT_UNREACHABLE_MS);
    CHECK_INT(world_put(&w, "{'name':'j','pipelines':[{'name':'q','source':'s'}]}", "mq"), 0);
    CHECK_STR(group_instance(control_group(w.control, "j"), "q")->current.worker->id, "w1");
    world_free(&w);
}

static void check_reason(struct world *w, const char *connector, const char *worker, const char *reason)
{
    struct spec *spec = world_spec("{'name':'x','pipelines':[{'name':'x','source':'s'}]}");
    struct text_builder actual = {0};
    struct placement p;
    placement_init(&p, w->control, w->wall_ms);
    int at = placement_choose(&p, &(struct placement_request){.pipeline = &spec->pipelines.items[0],
                                                              .use = {.connectors = &connector, .count = 1},
                                                              .reason = &actual});
    CHECK_STR(at < 0 ? "-" : p.candidates[at].worker->id, worker);
    CHECK_STR(text_builder_cstr(&actual), reason);
    text_builder_free(&actual);
    placement_free(&p);
    spec_free(spec);
}

TEST(placement_reason_names_the_deciding_rule)
{
    struct world w;
    setup_w1_disconnected(&w);
    world_advance(&w, 1);
    CHECK_INT(world_run(&w), 1);
    hand_over(&w, "p0", "w1", "w2", 2);
    check_reason(&w, "mq", "w2", "w1 is less loaded, but recently failed to reach connector mq");
    check_reason(&w, "another", "w1", "least loaded of 2 eligible");
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
    check_reason(&w, "mq", "w2", "least loaded of 1 eligible");
    CHECK_INT(world_drain(&w, "w2", WORKER_REASON_DRAIN, 0), 0);
    check_reason(&w, "mq", "-", "no worker is eligible");
    world_free(&w);
}

static const char *const four_workers[] = {"w1", "w2", "w3", "w4"};

/* Sets up pipeline b, whose broker (connector mq) is down and has been probed from every worker. */
static void setup_broker_down(struct world *w)
{
    world_init(w);
    for (uint32_t i = 0; i < ARRAY_COUNT(four_workers); i++) INVARIANT(world_join(w, four_workers[i], 1) == 0);
    INVARIANT(world_connector(w, "mq", "b1") == 0 && world_connector(w, "plant", "b2") == 0);
    world_advance(w, 60000);
    INVARIANT(world_put(w, "{'name':'g','pipelines':[{'name':'b','source':'s'}]}", "mq") == 0);
    INVARIANT(world_report_waiting(w, "w1", "g", "b", 1, "refused", 1) == 0);
    for (uint32_t i = 0; i < 100; i++) {
        const struct instance *b = world_instance(w, "b");
        world_advance(w, 100);
        world_run(w);
        if (b->target.worker != NULL)
            INVARIANT(world_report_waiting(w, b->target.worker->id, "g", "b", b->target.epoch, "refused", 1) == 0);
    }
}

TEST(outage_of_one_broker_does_not_unbalance_placement)
{
    struct world w;
    setup_broker_down(&w);
    for (uint32_t i = 1; i < ARRAY_COUNT(four_workers); i++)
        CHECK_INT(control_worker(w.control, four_workers[i])->unreachable_connectors.count, 1);
    CHECK_INT(world_put(&w, "{'name':'h','pipelines':[{'name':'p','source':'s','replicas':7}]}", "plant"), 0);
    /* No worker can reach mq, so placement prefers none of them. */
    CHECK_INT(world_put(&w, "{'name':'i','pipelines':[{'name':'p','source':'s','replicas':4}]}", "mq"), 0);
    for (uint32_t i = 0; i < ARRAY_COUNT(four_workers); i++)
        CHECK_INT(control_worker(w.control, four_workers[i])->assigned_count, 3);
    world_free(&w);
}

TEST(manual_rebalancing_ignores_an_outage_that_has_ended)
{
    struct world w;
    setup_broker_down(&w);
    const struct instance *b = world_instance(&w, "b");
    world_settle(&w);
    CHECK(b->status == INSTANCE_RUNNING);
    CHECK_INT(world_put(&w, "{'name':'h','pipelines':[{'name':'p','source':'s'},{'name':'q','source':'s'}]}", "mq"), 0);
    world_settle(&w);
    CHECK_INT(b->current.worker->assigned_count, 3);
    struct plan_input in = {.control = w.control, .policy = &w.policy, .wall_ms = w.wall_ms, .node = 1, .ids = &w.ids};
    struct command *cmd = plan_rebalance(&in);
    CHECK(cmd != NULL && cmd->assigned.moves.count == 2);
    command_free(cmd);
    world_free(&w);
}

TEST(long_outage_with_a_failover_records_one_waiting_event)
{
    struct world w;
    uint32_t event_count = 0;
    setup_broker_down(&w);
    const struct instance *b = world_instance(&w, "b");
    world_close(&w, "w1");
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(world_report_waiting(&w, b->target.worker->id, "g", "b", b->target.epoch, "refused", 1), 0);
    CHECK(b->status == INSTANCE_DEPLOYING && b->current.worker != NULL && b->target.worker == NULL);
    CHECK_STR(error_of(&w, "b"), "refused");
    CHECK_INT(control_worker(w.control, "w1")->status, WORKER_UNHEALTHY);
    for (uint32_t i = 0; i < 1000; i++) {
        world_advance(&w, 1000);
        world_run(&w);
        if (b->target.worker != NULL)
            CHECK_INT(world_report_waiting(&w, b->target.worker->id, "g", "b", b->target.epoch, "refused", 1), 0);
        CHECK_INT(b->status, INSTANCE_DEPLOYING);
        CHECK_STR(error_of(&w, "b"), "refused");
    }
    for (uint32_t i = 0; i < w.control->history_count; i++) {
        const struct history_event *event = control_history(w.control, i);
        event_count += event->subject_type == SUBJECT_PIPELINE || event->subject_type == SUBJECT_MIGRATION;
    }
    /* The events are the assignment, the wait, and the start and completion of the failover. */
    CHECK_INT(event_count, 4);
    world_free(&w);
}

TEST(repeated_identical_failures_record_one_event)
{
    struct world w;
    uint32_t failed = 0;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_deploy(&w, 1) == 0);
    for (uint32_t i = 0; i < 20; i++) {
        CHECK_INT(world_report(&w, "w1", "g", "p0", world_instance(&w, "p0")->current.epoch, RUN_FAILED), 0);
        failed += strstr(world_events(&w), "placement_failed") != NULL;
        world_advance(&w, 30000);
        CHECK_INT(world_run(&w), 1);
        CHECK_STR(world_events(&w), "");
    }
    CHECK_INT(failed, 1);
    CHECK_INT(world_report(&w, "w1", "g", "p0", world_instance(&w, "p0")->current.epoch, RUN_RUNNING), 0);
    CHECK_STR(world_events(&w), "placement_running");
    CHECK_INT(world_report(&w, "w1", "g", "p0", world_instance(&w, "p0")->current.epoch, RUN_FAILED), 0);
    CHECK_STR(world_events(&w), "placement_failed");
    world_free(&w);
}

/* The source reconnects before the probe has a result. */
TEST(a_pipeline_that_reaches_its_connector_again_is_not_moved)
{
    struct world w;
    setup_w1_disconnected(&w);
    world_advance(&w, 1);
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_RUNNING), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    CHECK_STR(world_events(&w), "placement_running");
    CHECK_INT(world_report(&w, "w2", "g", "p0", 2, RUN_PREPARED), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@1");
    world_free(&w);
}

TEST(pipeline_stays_if_its_worker_reaches_the_broker_or_no_target_is_eligible)
{
    struct world w;
    setup_four_pipelines(&w);
    CHECK_INT(world_report_waiting(&w, "w1", "g", "p0", 1, "gone", 1), 0);
    world_advance(&w, 5000);
    CHECK_STR(world_plan(&w), ""); /* p2 is still running on w1, so w1 can reach the broker. */
    CHECK_INT(world_report_waiting(&w, "w1", "g", "p2", 1, "gone", 2), 0);
    CHECK_INT(world_drain(&w, "w2", WORKER_REASON_DRAIN, 0), 0);
    world_advance(&w, 5000);
    CHECK(strstr(world_plan(&w), "connector_failure") == NULL);
    world_free(&w);
}

TEST(only_pipelines_with_the_same_connector_affect_probing)
{
    struct world w;
    setup_w1_disconnected(&w);
    CHECK_INT(world_put(&w, "{'name':'h','pipelines':[{'name':'q','source':'s','worker_affinity':'w2'}]}", NULL), 0);
    CHECK_INT(world_report_waiting(&w, "w2", "h", "q", 1, "a broker of its own", 1), 0);
    world_advance(&w, 1);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@2>w2 connector_failure\n");
    CHECK_INT(world_report_waiting(&w, "w2", "g", "p1", 1, "gone", 2), 0);
    /* p3 is still running on w2, so w2 can reach the broker. */
    CHECK_STR(world_plan(&w), "ASSIGNED p0@2>w2 connector_failure\n");
    CHECK_INT(world_report_waiting(&w, "w2", "g", "p3", 1, "gone", 3), 0);
    CHECK_STR(world_plan(&w), "");
    world_free(&w);
}

TEST(reachability_of_an_inline_connector_is_compared_only_between_replicas)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_join(&w, "w2", 1) == 0);
    CHECK_INT(world_put(&w,
                        "{'name':'g','pipelines':[{'name':'p','source':'s','replicas':2},{'name':'q','source':'s'}]}",
                        NULL),
              0);
    world_settle(&w);
    world_advance(&w, 60000);
    CHECK_STR(world_instance(&w, "p#0")->current.worker->id, "w1");
    CHECK_STR(world_instance(&w, "q")->current.worker->id, "w1");
    CHECK_INT(world_report_waiting(&w, "w1", "g", "p#0", 1, "gone", 1), 0);
    world_advance(&w, 300);
    CHECK_STR(world_plan(&w), "ASSIGNED p#0@2>w2 connector_failure\n");
    CHECK_INT(world_report_waiting(&w, "w2", "g", "p#1", 1, "gone", 2), 0);
    CHECK_STR(world_plan(&w), "");
    world_free(&w);
}

/* ---- Moves whose target cannot reach the broker ---- */

TEST(move_of_a_running_pipeline_is_aborted_if_the_target_cannot_reach_the_broker)
{
    struct world w;
    setup_four_pipelines(&w);
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    CHECK(!instance_must_reach(world_instance(&w, "p0")));
    CHECK_INT(world_report(&w, "w2", "g", "p0", 2, RUN_PREPARED), 0);
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_STOPPED), 0);
    CHECK_INT(world_report_waiting(&w, "w2", "g", "p0", 2, "refused", 1), 0);
    CHECK_STR(world_events(&w), "placement_waiting");
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@2");
    CHECK_STR(error_of(&w, "p0"), "refused");
    CHECK_STR(world_plan(&w), "");
    world_advance(&w, 300);
    CHECK_STR(world_plan(&w), "MIGRATION_FINISHED\n");
    world_free(&w);
}

TEST(failover_is_redirected_once_if_the_target_cannot_reach_the_broker)
{
    struct world w;
    setup_four_pipelines(&w);
    CHECK_INT(world_join(&w, "w3", 1), 0);
    world_close(&w, "w1");
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w3@2");
    CHECK_INT(world_report_waiting(&w, "w3", "g", "p0", 2, "refused", 1), 0);
    world_advance(&w, 300);
    CHECK_STR(world_plan(&w), "ASSIGNED p0@3>w2 connector_failure\n");
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_show(&w, "p0"), "p0 Migrating w1@1>w2@3");
    CHECK(!instance_is_target_paused(world_instance(&w, "p0")));
    CHECK_STR(error_of(&w, "p0"), "none");
    CHECK_INT(world_report_waiting(&w, "w2", "g", "p0", 3, "refused", 1), 0);
    world_advance(&w, 5000);
    /* w3 is not tried again, because it recently failed to reach the broker. */
    CHECK(strstr(world_plan(&w), "connector_failure") == NULL);
    CHECK_INT(world_report(&w, "w2", "g", "p0", 3, RUN_RUNNING), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w2@3");
    world_free(&w);
}

TEST(worker_can_be_drained_during_a_broker_outage)
{
    struct world w;
    setup_four_pipelines(&w);
    report_all_waiting(&w, 1);
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
    CHECK_INT(world_run(&w), 1);
    for (uint32_t i = 0; i < 2; i++) {
        const char *name = i == 0 ? "p0" : "p2";
        CHECK_INT(world_report(&w, "w2", "g", name, 2, RUN_PREPARED), 0);
        CHECK_INT(world_report(&w, "w1", "g", name, 1, RUN_STOPPED), 0);
        CHECK_INT(world_report_waiting(&w, "w2", "g", name, 2, "refused", 1), 0);
    }
    CHECK_STR(world_events(&w), "migration_completed worker_drained");
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w2@2");
    CHECK_STR(error_of(&w, "p0"), "refused");
    CHECK(control_worker(w.control, "w1")->is_drained);
    world_free(&w);
}

TEST(source_keeps_its_assignment_if_it_loses_its_broker_during_a_move)
{
    struct world w;
    setup_four_pipelines(&w);
    CHECK_INT(world_drain(&w, "w1", WORKER_REASON_DRAIN, 0), 0);
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(world_report_waiting(&w, "w1", "g", "p0", 1, "gone", 1), 0);
    CHECK_STR(error_of(&w, "p0"), "gone");
    CHECK(!instance_is_running(world_instance(&w, "p0")));
    CHECK_INT(world_report(&w, "w2", "g", "p0", 2, RUN_FAILED), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@1");
    CHECK_STR(error_of(&w, "p0"), "gone");
    world_free(&w);
}
