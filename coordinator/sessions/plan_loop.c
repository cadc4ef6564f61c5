/* Runs the planner on the leader and proposes its commands. */
#include "coordinator/sessions/plan_loop.h"

#include "common/base/clock.h"
#include "common/base/mem.h"

#define PROPOSE_TIMEOUT_MS 3000u
#define BACKOFF_MS_MIN 20u
#define BACKOFF_MS_MAX 1000u

struct plan_loop {
    const struct backend *backend;
    struct leader_rpc *leader_rpc;
    struct plan_policy policy;
    struct rng rng;
    void *self;
    void (*on_reconciled)(void *self, const struct plan_stats *done);
    uint32_t in_flight; /* Number of proposals that have not completed. */
    uint32_t refused; /* Number of commands in the current batch that failed. */
    uint64_t backoff_ms;
    struct net_timer *backoff;
    bool is_due; /* A planner run is scheduled. */
    bool is_stopped;
};

struct plan_loop *plan_loop_new(const struct plan_loop_options *options)
{
    struct plan_loop *planner = mem_zalloc(sizeof *planner);
    planner->backend = options->backend;
    planner->leader_rpc = options->leader_rpc;
    planner->policy = options->policy;
    planner->self = options->self;
    planner->on_reconciled = options->on_reconciled;
    rng_init(&planner->rng, options->seed);
    return planner;
}

static void on_backoff(void *arg)
{
    struct plan_loop *planner = arg;
    net_timer_stop(&planner->backoff);
    plan_loop_wake(planner);
}

/* Plans again after a batch, with exponential backoff if a command was rejected. Rejections come from outdated state or
 * a planner bug, and must not cause a busy loop. */
static void batch_end(struct plan_loop *planner)
{
    if (planner->is_stopped) return;
    if (planner->refused == 0) {
        planner->backoff_ms = 0;
        plan_loop_wake(planner);
        return;
    }
    planner->backoff_ms = planner->backoff_ms == 0 ? BACKOFF_MS_MIN : planner->backoff_ms * 2;
    if (planner->backoff_ms > BACKOFF_MS_MAX) planner->backoff_ms = BACKOFF_MS_MAX;
    planner->backoff = net_timer_start(planner->backend->loop, planner->backoff_ms, 0, on_backoff, planner);
}

static void on_done(void *arg, int status, uint64_t index, int result)
{
    struct plan_loop *planner = arg;
    (void)index;
    if (status != 0 || result != 0) planner->refused++;
    if (--planner->in_flight == 0) batch_end(planner);
}

static void propose_all(struct plan_loop *planner, const struct command_list *commands)
{
    const struct backend *backend = planner->backend;
    planner->refused = 0;
    for (uint32_t i = 0; i < commands->count; i++) {
        if (backend->propose(backend->self, commands->items[i], PROPOSE_TIMEOUT_MS, on_done, planner) == 0)
            planner->in_flight++;
        else
            planner->refused++;
    }
    if (planner->in_flight == 0 && planner->refused > 0) batch_end(planner);
}

static void notify_reconciled(const struct plan_loop *planner, const struct command_list *commands, uint64_t started_ns)
{
    struct plan_stats done = {.seconds = (double)(clock_monotonic_ns() - started_ns) / 1e9};
    done.workers_checked = (uint32_t)backend_control(planner->backend)->workers.count;
    for (uint32_t i = 0; i < commands->count; i++)
        if (commands->items[i]->kind == COMMAND_WORKER_LOST) done.workers_lost++;
    if (planner->on_reconciled != NULL) planner->on_reconciled(planner->self, &done);
}

static void on_due(void *arg)
{
    struct plan_loop *planner = arg;
    planner->is_due = false;
    const struct backend *backend = planner->backend;
    if (planner->is_stopped || planner->in_flight > 0 || planner->backoff != NULL || !backend_is_leader(backend))
        return;
    /* A worker's final reports must precede its loss in the log, or they would be ignored. */
    leader_rpc_flush(planner->leader_rpc);
    OWNED(command_list) commands = {0};
    uint64_t started_ns = clock_monotonic_ns();
    control_plan(&(struct plan_input){.control = backend_control(backend),
                                      .liveness = backend->liveness(backend->self),
                                      .policy = &planner->policy,
                                      .now_ms = clock_monotonic_ms(),
                                      .wall_ms = clock_wall_ms(),
                                      .node = backend->node_id,
                                      .ids = &planner->rng},
                 &commands);
    notify_reconciled(planner, &commands, started_ns);
    propose_all(planner, &commands);
}

void plan_loop_wake(struct plan_loop *planner)
{
    if (planner->is_due || planner->is_stopped || planner->in_flight > 0 || planner->backoff != NULL ||
        !backend_is_leader(planner->backend))
        return;
    planner->is_due = true;
    net_loop_defer(planner->backend->loop, on_due, planner);
}

void plan_loop_stop(struct plan_loop *planner)
{
    planner->is_stopped = true;
    net_timer_stop(&planner->backoff);
}

void plan_loop_free(struct plan_loop *planner)
{
    free(planner);
}
