/* Tests how worker reports are batched and proposed, using a mock replicated log. */
#include "common/base/clock.h"
#include "common/base/mem.h"
#include "coordinator/sessions/plan_loop.h"
#include "coordinator/sessions/reports.h"
#include "tests/unit/coordinator/sessions/state.h"
#include "tests/unit/test.h"

#define PROPOSALS_MAX 8

struct proposal {
    struct command *command;
    replog_done_fn done;
    void *arg;
};

struct fixture {
    struct state state;
    struct net_loop *loop;
    struct backend backend;
    struct liveness liveness; /* Initialized only by tests that run the planner. */
    struct leader_rpc *leader_rpc;
    struct reports *reports;
    struct proposal proposals[PROPOSALS_MAX];
    uint32_t count;
    uint64_t now_ms;
};

static void status(void *self, struct replog_status *out)
{
    (void)self;
    *out = (struct replog_status){.id = 1, .leader_id = 1, .role = REPLOG_LEADER};
}

static int propose(void *self, const struct command *command, uint32_t timeout_ms, replog_done_fn done, void *arg)
{
    struct fixture *fixture = self;
    struct bytes_buffer encoded = {0};
    (void)timeout_ms;
    INVARIANT(fixture->count < PROPOSALS_MAX);
    struct proposal *proposal = &fixture->proposals[fixture->count++];
    command_encode(command, &encoded);
    INVARIANT(command_decode(&proposal->command, bytes_buffer_view(&encoded)) == 0);
    bytes_buffer_free(&encoded);
    proposal->done = done;
    proposal->arg = arg;
    return 0;
}

static const struct control *control_of(void *self)
{
    return ((struct fixture *)self)->state.control;
}

static void fixture_open(struct fixture *fixture)
{
    *fixture = (struct fixture){.now_ms = clock_monotonic_ms()};
    state_init(&fixture->state);
    state_join(&fixture->state, "w-1", 1);
    INVARIANT(net_loop_open(&fixture->loop, NULL) == 0);
    fixture->backend = (struct backend){.self = fixture,
                                        .loop = fixture->loop,
                                        .node_id = 1,
                                        .status = status,
                                        .propose = propose,
                                        .control = control_of};
    fixture->leader_rpc = leader_rpc_new(&fixture->backend);
    fixture->reports = reports_new(fixture->leader_rpc, &fixture->backend);
}

static void fixture_close(struct fixture *fixture)
{
    reports_free(fixture->reports);
    net_loop_close(fixture->loop);
    leader_rpc_free(fixture->leader_rpc);
    for (uint32_t i = 0; i < fixture->count; i++) command_free(fixture->proposals[i].command);
    state_free(&fixture->state);
}

static void set_true(void *arg)
{
    *(bool *)arg = true;
}

/* Wakes the report queue and runs two loop iterations, which is enough for a proposal to reach the mock log. */
static void wake(struct fixture *fixture)
{
    reports_wake(fixture->reports, fixture->now_ms);
    for (int i = 0; i < 2; i++) {
        bool is_done = false;
        net_loop_defer(fixture->loop, set_true, &is_done);
        INVARIANT(net_loop_run_until(fixture->loop, &is_done, TEST_TIMEOUT_MS) == 0);
    }
}

static void add_report(struct fixture *fixture, const struct run_report *report)
{
    reports_add(fixture->reports, "w-1", control_worker(fixture->state.control, "w-1")->session, report,
                fixture->now_ms);
}

static void running(struct fixture *fixture, const char *pipeline_id)
{
    struct run_report report = {.pipeline_id = pipeline_id, .epoch = 1, .state = RUN_RUNNING};
    add_report(fixture, &report);
}

static void deploy_and_report(struct fixture *fixture, const char *group)
{
    state_deploy(&fixture->state, group);
    running(fixture, group_instance(control_group(fixture->state.control, group), "p")->pipeline_id);
}

/* Applies a proposal and then calls its completion callback, in the same order as the real log. */
static void commit(struct fixture *fixture, uint32_t at)
{
    struct proposal *proposal = &fixture->proposals[at];
    state_apply(&fixture->state, proposal->command);
    proposal->command = NULL;
    proposal->done(proposal->arg, 0, fixture->state.index, 0);
}

static uint32_t reported(const struct fixture *fixture, uint32_t at)
{
    return fixture->proposals[at].command->reported.reports.count;
}

TEST(many_reports_are_batched_into_few_commands)
{
    struct fixture fixture;
    fixture_open(&fixture);
    deploy_and_report(&fixture, "a");
    wake(&fixture);
    CHECK_INT(fixture.count, 1);
    for (const char *name = "bcdef"; *name != '\0'; name++) {
        deploy_and_report(&fixture, (char[]){*name, '\0'});
        wake(&fixture);
    }
    CHECK_INT(fixture.count, 1); /* The later reports wait for the first proposal to complete. */
    CHECK_INT(reported(&fixture, 0), 1);
    commit(&fixture, 0);
    wake(&fixture);
    CHECK_INT(fixture.count, 2);
    CHECK_INT(reported(&fixture, 1), 5);
    commit(&fixture, 1);
    fixture.now_ms += 60000;
    wake(&fixture);
    CHECK_INT(fixture.count, 2); /* All reports have been applied, so none is resent. */
    CHECK_STR(group_status_name(group_status(control_group(fixture.state.control, "f"))), "running");
    fixture_close(&fixture);
}

/* Fails a group over from w-1 to w-2. Returns the id of its pipeline. */
static const char *fail_over_group(struct fixture *fixture, const char *group)
{
    const struct instance *instance = group_instance(control_group(fixture->state.control, group), "p");
    struct command *c = command_new(COMMAND_ASSIGNED, 1000, 1);
    struct command_move *move = command_items(c, 1, sizeof *move);
    *move = (struct command_move){.pipeline_id = command_text(c, text_of(instance->pipeline_id)),
                                  .worker_id = command_text(c, TEXT("w-2")),
                                  .after_epoch = 1,
                                  .reason = MOVE_FAILOVER};
    c->assigned.moves.items = move;
    c->assigned.moves.count = 1;
    state_apply(&fixture->state, c);
    return instance->pipeline_id;
}

static void report_from_target(struct fixture *fixture, const char *pipeline_id, enum run_state state)
{
    struct run_report report = {.pipeline_id = pipeline_id, .epoch = 2, .state = state};
    reports_add(fixture->reports, "w-2", control_worker(fixture->state.control, "w-2")->session, &report,
                fixture->now_ms);
    wake(fixture);
}

TEST(mass_failover_delays_running_reports_but_not_failures)
{
    struct fixture fixture;
    const char *ids[70];
    char names[70][4];
    fixture_open(&fixture);
    for (unsigned i = 0; i < 70; i++) {
        (void)snprintf(names[i], sizeof names[i], "g%u", i);
        state_deploy(&fixture.state, names[i]);
    }
    state_join(&fixture.state, "w-2", 1);
    for (unsigned i = 0; i < 70; i++) ids[i] = fail_over_group(&fixture, names[i]);
    for (unsigned i = 0; i < 10; i++) report_from_target(&fixture, ids[i], RUN_RUNNING);
    CHECK_INT(fixture.count, 0);
    report_from_target(&fixture, ids[10], RUN_FAILED);
    CHECK_INT(fixture.count, 1);
    CHECK_INT(reported(&fixture, 0), 1);
    commit(&fixture, 0);
    fixture.now_ms += 100;
    wake(&fixture);
    CHECK_INT(fixture.count, 2);
    CHECK_INT(reported(&fixture, 1), 10);
    commit(&fixture, 1);
    report_from_target(&fixture, ids[11], RUN_RUNNING); /* Too few moves remain for reports to be delayed. */
    CHECK_INT(fixture.count, 3);
    fixture_close(&fixture);
}

TEST(unanswered_proposal_is_retried_and_does_not_block_new_reports)
{
    struct fixture fixture;
    fixture_open(&fixture);
    deploy_and_report(&fixture, "a");
    wake(&fixture);
    deploy_and_report(&fixture, "b");
    wake(&fixture);
    CHECK_INT(fixture.count, 1);
    fixture.now_ms += 600;
    wake(&fixture);
    CHECK_INT(fixture.count, 2);
    CHECK_INT(reported(&fixture, 1), 2);
    commit(&fixture, 1);
    fixture.proposals[0].done(fixture.proposals[0].arg, ERR_TIMEOUT, 0, 0);
    fixture.now_ms += 600;
    wake(&fixture);
    CHECK_INT(fixture.count, 2);
    fixture_close(&fixture);
}

TEST(rejected_proposal_is_retried_after_a_delay)
{
    struct fixture fixture;
    fixture_open(&fixture);
    deploy_and_report(&fixture, "a");
    wake(&fixture);
    fixture.proposals[0].done(fixture.proposals[0].arg, ERR_NOT_LEADER, 0, 0);
    wake(&fixture);
    CHECK_INT(fixture.count, 1);
    fixture.now_ms = clock_monotonic_ms() + 150;
    wake(&fixture);
    CHECK_INT(fixture.count, 2);
    CHECK_INT(reported(&fixture, 1), 1);
    fixture_close(&fixture);
}

/* The local state may not include the worker's loss and reconnection yet, so the report could wrongly look
 * redundant. */
TEST(report_from_an_unknown_session_waits_until_the_session_is_applied)
{
    struct fixture fixture;
    fixture_open(&fixture);
    state_deploy(&fixture.state, "a");
    const char *id = group_instance(control_group(fixture.state.control, "a"), "p")->pipeline_id;
    struct run_report report = {.pipeline_id = id, .epoch = 1, .state = RUN_RUNNING};
    uint64_t next_session = fixture.state.index + 100;
    reports_add(fixture.reports, "w-1", next_session, &report, fixture.now_ms);
    wake(&fixture);
    CHECK_INT(fixture.count, 0);
    state_join(&fixture.state, "w-1", 1);
    CHECK_INT(control_worker(fixture.state.control, "w-1")->session, next_session);
    wake(&fixture);
    CHECK_INT(fixture.count, 1);
    fixture_close(&fixture);
}

TEST(report_for_an_unknown_pipeline_is_deferred_unless_it_is_a_stop)
{
    struct fixture fixture;
    fixture_open(&fixture);
    running(&fixture, "77ab10c2-0000-4000-8000-000000000001");
    struct run_report stopped = {
        .pipeline_id = "77ab10c2-0000-4000-8000-000000000002", .epoch = 1, .state = RUN_STOPPED};
    add_report(&fixture, &stopped);
    wake(&fixture);
    CHECK_INT(fixture.count, 0);
    deploy_and_report(&fixture, "a");
    wake(&fixture);
    CHECK_INT(fixture.count, 1);
    CHECK_INT(reported(&fixture, 0), 1);
    commit(&fixture, 0);
    reports_end_session(fixture.reports, "w-1", fixture.now_ms);
    fixture_close(&fixture);
}

static struct reports_counts counts_of(const struct fixture *fixture)
{
    struct reports_counts counts;
    reports_count(fixture->reports, &counts);
    return counts;
}

TEST(early_reports_are_queued_up_to_a_limit)
{
    struct fixture fixture;
    char id[32];
    fixture_open(&fixture);
    for (uint32_t i = 1; i <= LIMIT_REPORTS_EARLY_MAX + 1; i++) {
        snprintf(id, sizeof id, "not-known-%u", i);
        running(&fixture, id);
        if (i + 1 < LIMIT_REPORTS_EARLY_MAX) continue;
        wake(&fixture);
        CHECK_INT(counts_of(&fixture).early, i);
        CHECK_INT(counts_of(&fixture).pending, i < LIMIT_REPORTS_EARLY_MAX ? i : LIMIT_REPORTS_EARLY_MAX);
        CHECK_INT(counts_of(&fixture).pending_early, counts_of(&fixture).pending);
    }
    CHECK_INT(fixture.count, 0);
    fixture_close(&fixture);
}

TEST(older_report_does_not_replace_a_newer_one)
{
    struct fixture fixture;
    fixture_open(&fixture);
    state_deploy(&fixture.state, "a");
    const char *id = group_instance(control_group(fixture.state.control, "a"), "p")->pipeline_id;
    struct run_report running = {.pipeline_id = id, .epoch = 1, .state = RUN_RUNNING, .seq = 2};
    struct run_report starting = {.pipeline_id = id, .epoch = 1, .state = RUN_STARTING, .seq = 1};
    add_report(&fixture, &running);
    add_report(&fixture, &starting);
    CHECK_INT(counts_of(&fixture).stale, 1);
    wake(&fixture);
    CHECK_INT(fixture.count, 1);
    CHECK_INT(fixture.proposals[0].command->reported.reports.items[0].state, RUN_RUNNING);
    add_report(&fixture, &running);
    commit(&fixture, 0);
    wake(&fixture);
    CHECK_INT(counts_of(&fixture).repeated > 0, 1);
    CHECK_INT(counts_of(&fixture).pending, 0);
    fixture_close(&fixture);
}

TEST(report_for_the_next_epoch_does_not_discard_a_pending_session_loss)
{
    struct fixture fixture;
    fixture_open(&fixture);
    deploy_and_report(&fixture, "a");
    wake(&fixture);
    commit(&fixture, 0);
    struct instance *instance = group_instance(control_group(fixture.state.control, "a"), "p");
    struct run_report first = {
        .pipeline_id = instance->pipeline_id, .epoch = 1, .state = RUN_RUNNING, .seq = 2, .sessions_lost = 1};
    struct run_report next = {.pipeline_id = instance->pipeline_id, .epoch = 2, .state = RUN_RUNNING, .seq = 3};
    add_report(&fixture, &first);
    add_report(&fixture, &next);
    CHECK_INT(counts_of(&fixture).pending, 2);
    instance->current.epoch = instance->last_epoch = 2;
    wake(&fixture);
    CHECK_INT(fixture.count, 2);
    CHECK_INT(reported(&fixture, 1), 2);
    commit(&fixture, 1);
    CHECK_INT(instance->sessions_lost, 1);
    wake(&fixture);
    CHECK_INT(counts_of(&fixture).pending, 0);
    fixture_close(&fixture);
}

TEST(crash_report_outlives_the_session_of_its_worker)
{
    struct fixture fixture;
    fixture_open(&fixture);
    deploy_and_report(&fixture, "a");
    wake(&fixture);
    const struct instance *instance = group_instance(control_group(fixture.state.control, "a"), "p");
    add_report(&fixture, &(struct run_report){.pipeline_id = instance->pipeline_id, .epoch = 1, .state = RUN_CRASHED});
    wake(&fixture);
    CHECK_INT(fixture.count, 1); /* The crash report waits for the first proposal. */
    reports_end_session(fixture.reports, "w-1", fixture.now_ms);
    CHECK_INT(counts_of(&fixture).pending, 1);
    commit(&fixture, 0);
    wake(&fixture);
    CHECK_INT(fixture.count, 2);
    commit(&fixture, 1);
    wake(&fixture);
    CHECK_INT(instance->crashed_epoch, 1);
    CHECK_INT(counts_of(&fixture).pending, 0);
    fixture_close(&fixture);
}

/* Ends the worker's session while `report` waits for an earlier proposal. Returns the instance of the report. */
static const struct instance *end_session_after(struct fixture *fixture, struct run_report report)
{
    deploy_and_report(fixture, "a");
    wake(fixture);
    const struct instance *instance = group_instance(control_group(fixture->state.control, "a"), "p");
    report.pipeline_id = instance->pipeline_id;
    report.epoch = 1;
    report.seq = 2;
    add_report(fixture, &report);
    deploy_and_report(fixture, "b");
    wake(fixture);
    reports_end_session(fixture->reports, "w-1", fixture->now_ms);
    wake(fixture);
    return instance;
}

TEST(losses_are_proposed_when_the_session_of_their_worker_ends)
{
    const struct run_report losses[] = {{.state = RUN_RUNNING, .sessions_lost = 1},
                                        {.state = RUN_RUNNING, .state_lost = "the journal is unreadable"}};
    for (size_t i = 0; i < ARRAY_COUNT(losses); i++) {
        struct fixture fixture;
        fixture_open(&fixture);
        const struct instance *instance = end_session_after(&fixture, losses[i]);
        CHECK_INT(counts_of(&fixture).pending, 0);
        CHECK_INT(fixture.count, 2);
        CHECK_INT(reported(&fixture, 1), 1);
        commit(&fixture, 0);
        commit(&fixture, 1);
        CHECK_INT(instance->sessions_lost, losses[i].sessions_lost);
        CHECK_INT(instance->states_lost, losses[i].state_lost != NULL);
        fixture_close(&fixture);
    }
}

TEST(session_that_ends_without_a_loss_causes_no_proposal)
{
    struct fixture fixture;
    fixture_open(&fixture);
    (void)end_session_after(&fixture, (struct run_report){.state = RUN_RUNNING});
    CHECK_INT(counts_of(&fixture).pending, 0);
    CHECK_INT(fixture.count, 1);
    fixture_close(&fixture);
}

static struct liveness *liveness_of(void *self)
{
    return &((struct fixture *)self)->liveness;
}

TEST(loss_that_awaits_a_retry_is_proposed_before_a_scheduled_planner_run)
{
    struct fixture fixture;
    fixture_open(&fixture);
    state_deploy(&fixture.state, "a");
    const struct worker *worker = control_worker(fixture.state.control, "w-1");
    const struct instance *instance = group_instance(control_group(fixture.state.control, "a"), "p");
    struct run_report loss = {
        .pipeline_id = instance->pipeline_id, .epoch = 1, .state = RUN_RUNNING, .sessions_lost = 1};
    add_report(&fixture, &loss);
    wake(&fixture); /* This proposal is never committed. */

    liveness_init(&fixture.liveness, &(struct liveness_options){.self = 1, .silence_ms = 1000});
    liveness_sync(&fixture.liveness, fixture.state.control, fixture.now_ms);
    fixture.backend.liveness = liveness_of;
    struct plan_loop *planner = plan_loop_new(&(struct plan_loop_options){
        .backend = &fixture.backend, .leader_rpc = fixture.leader_rpc, .policy = PLAN_POLICY_DEFAULT});
    plan_loop_wake(planner);
    reports_end_session(fixture.reports, "w-1", fixture.now_ms);
    liveness_closed(&fixture.liveness, "w-1", worker->session, 1, WORKER_REASON_CLOSED, fixture.now_ms);
    wake(&fixture);
    plan_loop_stop(planner);
    for (uint32_t i = 1; i < fixture.count; i++) commit(&fixture, i);
    CHECK(worker_is_lost(worker));
    CHECK_INT(instance->sessions_lost, 1);
    fixture_close(&fixture);
    plan_loop_free(planner);
    liveness_free(&fixture.liveness);
}
