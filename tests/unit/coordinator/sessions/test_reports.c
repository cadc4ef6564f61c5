/* Tests how worker reports are batched and proposed, using a mock replicated log. */
#include "common/base/clock.h"
#include "common/base/mem.h"
#include "coordinator/sessions/reports.h"
#include "tests/unit/coordinator/sessions/state.h"
#include "tests/unit/test.h"

#define PROPOSALS_MAX 8

struct proposal {
    struct command *command;
    replog_done_fn done;
    void *arg;
};

struct desk {
    struct state state;
    struct net_loop *loop;
    struct backend backend;
    struct leader_rpc *leader_rpc;
    struct reports *reports;
    struct proposal proposals[PROPOSALS_MAX];
    uint32_t count;
    uint64_t now_ms;
};

static void status(void *self, struct replog_status *out)
{
    (void)self;
    *out = (struct replog_status){ .id = 1, .leader_id = 1, .role = REPLOG_LEADER };
}

static int propose(void *self, const struct command *command, uint32_t timeout_ms, replog_done_fn done, void *arg)
{
    struct desk *desk = self;
    struct bytes_buffer encoded = { 0 };
    (void)timeout_ms;
    INVARIANT(desk->count < PROPOSALS_MAX);
    struct proposal *proposal = &desk->proposals[desk->count++];
    command_encode(command, &encoded);
    INVARIANT(command_decode(&proposal->command, bytes_buffer_view(&encoded)) == 0);
    bytes_buffer_free(&encoded);
    proposal->done = done;
    proposal->arg = arg;
    return 0;
}

static const struct control *control_of(void *self)
{
    return ((struct desk *)self)->state.control;
}

static void desk_open(struct desk *desk)
{
    *desk = (struct desk){ .now_ms = clock_monotonic_ms() };
    state_init(&desk->state);
    state_join(&desk->state, "w-1", 1);
    INVARIANT(net_loop_open(&desk->loop, NULL) == 0);
    desk->backend = (struct backend){ .self = desk, .loop = desk->loop, .node_id = 1, .status = status, .propose = propose, .control = control_of };
    desk->leader_rpc = leader_rpc_new(&desk->backend);
    desk->reports = reports_new(desk->leader_rpc, &desk->backend);
}

static void desk_close(struct desk *desk)
{
    reports_free(desk->reports);
    net_loop_close(desk->loop);
    leader_rpc_free(desk->leader_rpc);
    for (uint32_t i = 0; i < desk->count; i++) command_free(desk->proposals[i].command);
    state_free(&desk->state);
}

static void set_true(void *arg)
{
    *(bool *)arg = true;
}

/* Wakes the report queue and runs two loop iterations, which is enough for a proposal to reach the mock log. */
static void wake(struct desk *desk)
{
    reports_wake(desk->reports, desk->now_ms);
    for (int i = 0; i < 2; i++) {
        bool is_done = false;
        net_loop_defer(desk->loop, set_true, &is_done);
        INVARIANT(net_loop_run_until(desk->loop, &is_done, TEST_PATIENCE_MS) == 0);
    }
}

static void take(struct desk *desk, const struct run_report *report)
{
    reports_take(desk->reports, "w-1", control_worker(desk->state.control, "w-1")->session, report, desk->now_ms);
}

static void running(struct desk *desk, const char *pipeline_id)
{
    struct run_report report = { .pipeline_id = pipeline_id, .epoch = 1, .state = RUN_RUNNING };
    take(desk, &report);
}

static void group_runs(struct desk *desk, const char *group)
{
    state_deploy(&desk->state, group);
    running(desk, group_instance(control_group(desk->state.control, group), "p")->pipeline_id);
}

/* Applies a proposal and then calls its completion callback, in the same order as the real log. */
static void commit(struct desk *desk, uint32_t at)
{
    struct proposal *proposal = &desk->proposals[at];
    state_apply(&desk->state, proposal->command);
    proposal->command = NULL;
    proposal->done(proposal->arg, 0, desk->state.index, 0);
}

static uint32_t reported(const struct desk *desk, uint32_t at)
{
    return desk->proposals[at].command->reported.reports.count;
}

TEST(many_reports_are_batched_into_few_commands)
{
    struct desk desk;
    desk_open(&desk);
    group_runs(&desk, "a");
    wake(&desk);
    CHECK_INT(desk.count, 1);
    for (const char *name = "bcdef"; *name != '\0'; name++) {
        group_runs(&desk, (char[]){ *name, '\0' });
        wake(&desk);
    }
    CHECK_INT(desk.count, 1); /* The later reports wait for the first proposal to complete. */
    CHECK_INT(reported(&desk, 0), 1);
    commit(&desk, 0);
    wake(&desk);
    CHECK_INT(desk.count, 2);
    CHECK_INT(reported(&desk, 1), 5);
    commit(&desk, 1);
    desk.now_ms += 60000;
    wake(&desk);
    CHECK_INT(desk.count, 2); /* All reports have been applied, so none is resent. */
    CHECK_STR(group_status_name(group_status(control_group(desk.state.control, "f"))), "running");
    desk_close(&desk);
}

/* Fails a group over from w-1 to w-2. Returns the id of its pipeline. */
static const char *group_fails_over(struct desk *desk, const char *group)
{
    const struct instance *instance = group_instance(control_group(desk->state.control, group), "p");
    struct command *c = command_new(COMMAND_ASSIGNED, 1000, 1);
    struct command_move *move = command_items(c, 1, sizeof *move);
    *move = (struct command_move){ .pipeline_id = command_text(c, text_of(instance->pipeline_id)), .worker_id = command_text(c, TEXT("w-2")),
                                   .after_epoch = 1, .reason = MOVE_FAILOVER };
    c->assigned.moves.items = move;
    c->assigned.moves.count = 1;
    state_apply(&desk->state, c);
    return instance->pipeline_id;
}

static void says(struct desk *desk, const char *pipeline_id, enum run_state state)
{
    struct run_report report = { .pipeline_id = pipeline_id, .epoch = 2, .state = state };
    reports_take(desk->reports, "w-2", control_worker(desk->state.control, "w-2")->session, &report, desk->now_ms);
    wake(desk);
}

TEST(mass_failover_delays_running_reports_but_not_failures)
{
    struct desk desk;
    const char *ids[70];
    char names[70][4];
    desk_open(&desk);
    for (unsigned i = 0; i < 70; i++) {
        (void)snprintf(names[i], sizeof names[i], "g%u", i);
        state_deploy(&desk.state, names[i]);
    }
    state_join(&desk.state, "w-2", 1);
    for (unsigned i = 0; i < 70; i++) ids[i] = group_fails_over(&desk, names[i]);
    for (unsigned i = 0; i < 10; i++) says(&desk, ids[i], RUN_RUNNING);
    CHECK_INT(desk.count, 0);
    says(&desk, ids[10], RUN_FAILED);
    CHECK_INT(desk.count, 1);
    CHECK_INT(reported(&desk, 0), 1);
    commit(&desk, 0);
    desk.now_ms += 100;
    wake(&desk);
    CHECK_INT(desk.count, 2);
    CHECK_INT(reported(&desk, 1), 10);
    commit(&desk, 1);
    says(&desk, ids[11], RUN_RUNNING); /* Too few moves remain for reports to be delayed. */
    CHECK_INT(desk.count, 3);
    desk_close(&desk);
}

TEST(unanswered_proposal_is_retried_and_does_not_block_new_reports)
{
    struct desk desk;
    desk_open(&desk);
    group_runs(&desk, "a");
    wake(&desk);
    group_runs(&desk, "b");
    wake(&desk);
    CHECK_INT(desk.count, 1);
    desk.now_ms += 600;
    wake(&desk);
    CHECK_INT(desk.count, 2);
    CHECK_INT(reported(&desk, 1), 2);
    commit(&desk, 1);
    desk.proposals[0].done(desk.proposals[0].arg, ERR_TIMEOUT, 0, 0);
    desk.now_ms += 600;
    wake(&desk);
    CHECK_INT(desk.count, 2);
    desk_close(&desk);
}

TEST(rejected_proposal_is_retried_after_a_delay)
{
    struct desk desk;
    desk_open(&desk);
    group_runs(&desk, "a");
    wake(&desk);
    desk.proposals[0].done(desk.proposals[0].arg, ERR_NOT_LEADER, 0, 0);
    wake(&desk);
    CHECK_INT(desk.count, 1);
    desk.now_ms = clock_monotonic_ms() + 150;
    wake(&desk);
    CHECK_INT(desk.count, 2);
    CHECK_INT(reported(&desk, 1), 1);
    desk_close(&desk);
}

/* The local state may not include the worker's loss and reconnection yet, so the report could wrongly look
 * redundant. */
TEST(report_from_an_unknown_session_waits_until_the_session_is_applied)
{
    struct desk desk;
    desk_open(&desk);
    state_deploy(&desk.state, "a");
    const char *id = group_instance(control_group(desk.state.control, "a"), "p")->pipeline_id;
    struct run_report report = { .pipeline_id = id, .epoch = 1, .state = RUN_RUNNING };
    uint64_t next_session = desk.state.index + 100;
    reports_take(desk.reports, "w-1", next_session, &report, desk.now_ms);
    wake(&desk);
    CHECK_INT(desk.count, 0);
    state_join(&desk.state, "w-1", 1);
    CHECK_INT(control_worker(desk.state.control, "w-1")->session, next_session);
    wake(&desk);
    CHECK_INT(desk.count, 1);
    desk_close(&desk);
}

TEST(report_for_an_unknown_pipeline_is_deferred_unless_it_is_a_stop)
{
    struct desk desk;
    desk_open(&desk);
    running(&desk, "77ab10c2-0000-4000-8000-000000000001");
    struct run_report stopped = { .pipeline_id = "77ab10c2-0000-4000-8000-000000000002", .epoch = 1, .state = RUN_STOPPED };
    take(&desk, &stopped);
    wake(&desk);
    CHECK_INT(desk.count, 0);
    group_runs(&desk, "a");
    wake(&desk);
    CHECK_INT(desk.count, 1);
    CHECK_INT(reported(&desk, 0), 1);
    commit(&desk, 0);
    reports_forget_worker(desk.reports, "w-1");
    desk_close(&desk);
}

static struct reports_counts counts_of(const struct desk *desk)
{
    struct reports_counts counts;
    reports_count(desk->reports, &counts);
    return counts;
}

TEST(early_reports_are_queued_up_to_a_limit)
{
    struct desk desk;
    char id[32];
    desk_open(&desk);
    for (uint32_t i = 1; i <= LIMIT_REPORTS_EARLY_MAX + 1; i++) {
        snprintf(id, sizeof id, "not-known-%u", i);
        running(&desk, id);
        if (i + 1 < LIMIT_REPORTS_EARLY_MAX) continue;
        wake(&desk);
        CHECK_INT(counts_of(&desk).early, i);
        CHECK_INT(counts_of(&desk).held, i < LIMIT_REPORTS_EARLY_MAX ? i : LIMIT_REPORTS_EARLY_MAX);
        CHECK_INT(counts_of(&desk).held_early, counts_of(&desk).held);
    }
    CHECK_INT(desk.count, 0);
    desk_close(&desk);
}

TEST(older_report_does_not_replace_a_newer_one)
{
    struct desk desk;
    desk_open(&desk);
    state_deploy(&desk.state, "a");
    const char *id = group_instance(control_group(desk.state.control, "a"), "p")->pipeline_id;
    struct run_report running = { .pipeline_id = id, .epoch = 1, .state = RUN_RUNNING, .seq = 2 };
    struct run_report starting = { .pipeline_id = id, .epoch = 1, .state = RUN_STARTING, .seq = 1 };
    take(&desk, &running);
    take(&desk, &starting);
    CHECK_INT(counts_of(&desk).stale, 1);
    wake(&desk);
    CHECK_INT(desk.count, 1);
    CHECK_INT(desk.proposals[0].command->reported.reports.items[0].state, RUN_RUNNING);
    take(&desk, &running);
    commit(&desk, 0);
    wake(&desk);
    CHECK_INT(counts_of(&desk).repeated > 0, 1);
    CHECK_INT(counts_of(&desk).held, 0);
    desk_close(&desk);
}

TEST(report_for_the_next_epoch_does_not_discard_a_pending_session_loss)
{
    struct desk desk;
    desk_open(&desk);
    group_runs(&desk, "a");
    wake(&desk);
    commit(&desk, 0);
    struct instance *instance = group_instance(control_group(desk.state.control, "a"), "p");
    struct run_report first = { .pipeline_id = instance->pipeline_id, .epoch = 1, .state = RUN_RUNNING, .seq = 2, .sessions_lost = 1 };
    struct run_report next = { .pipeline_id = instance->pipeline_id, .epoch = 2, .state = RUN_RUNNING, .seq = 3 };
    take(&desk, &first);
    take(&desk, &next);
    CHECK_INT(counts_of(&desk).held, 2);
    instance->current.epoch = instance->last_epoch = 2;
    wake(&desk);
    CHECK_INT(desk.count, 2);
    CHECK_INT(reported(&desk, 1), 2);
    commit(&desk, 1);
    CHECK_INT(instance->sessions_lost, 1);
    wake(&desk);
    CHECK_INT(counts_of(&desk).held, 0);
    desk_close(&desk);
}
