/* Injects random broker outages, worker failures, drains and updates, with accurate worker reports. After the faults
 * end, each pipeline must run if a ready worker can reach its broker, and show an error otherwise. The history must
 * also stop growing. */
#include "common/base/rng.h"
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

#define SEEDS 150u
#define FAULTS 12u
#define SETTLE_MS 400000u

static const char *const ids[] = {"w1", "w2", "w3"};

struct net {
    struct world w;
    struct rng rng;
    bool reaches[ARRAY_COUNT(ids)]; /* True for each worker that can reach the broker of connector `mq`. */
    uint64_t incarnation;
};

struct visit {
    struct net *net;
    const struct worker *worker;
    uint32_t at; /* Index of the worker in `ids`. */
};

/* Applies a report if it changes the state, and returns true in that case. Reports are sent one at a time because each
 * may change the worker's desired set. */
static bool send_report(const struct visit *v, const struct instance *instance, uint64_t epoch, enum run_state state,
                        const char *error)
{
    struct report_view view = {.epoch = epoch, .state = state, .error = error};
    if (!instance_report_changes_state(instance, v->worker, view)) return false;
    int rc =
        error == NULL
            ? world_report(&v->net->w, v->worker->id, instance->group->name, instance->name, epoch, state)
            : world_report_waiting(&v->net->w, v->worker->id, instance->group->name, instance->name, epoch, error, 0);
    INVARIANT(rc == 0);
    return true;
}

static bool report_instance(const struct visit *v, const struct instance *instance)
{
    uint64_t epoch = instance_desired_epoch(instance, v->worker);
    bool is_paused = instance->target.worker == v->worker && instance_is_target_paused(instance),
         reaches = v->net->reaches[v->at];
    bool is_stop_requested = instance->current.worker == v->worker && epoch == 0 &&
                             instance->handover == HANDOVER_STOPPING && !instance_is_source_gone(instance);
    if (is_stop_requested) return send_report(v, instance, instance->current.epoch, RUN_STOPPED, NULL);
    if (epoch == 0) return false;
    if (!reaches && (!is_paused || instance_must_reach(instance)))
        return send_report(v, instance, epoch, RUN_STARTING, "refused");
    return send_report(v, instance, epoch, is_paused ? RUN_PREPARED : RUN_RUNNING, NULL);
}

static void report_all(struct net *net)
{
    for (uint32_t i = 0; i < ARRAY_COUNT(ids); i++) {
        struct visit v = {.net = net, .worker = control_worker(net->w.control, ids[i]), .at = i};
        for (bool has_reported = true; has_reported && v.worker->session != 0;) {
            has_reported = false;
            MAP_EACH (entry, &net->w.control->instances)
                if (!has_reported) has_reported = report_instance(&v, entry->value);
        }
    }
}

static void run_for(struct net *net, uint64_t ms, uint64_t step_ms)
{
    for (uint64_t i = 0; i < ms; i += step_ms) {
        world_advance(&net->w, step_ms);
        (void)world_run(&net->w);
        report_all(net);
    }
}

static void put(struct net *net)
{
    const char *sources[] = {
        "{'name':'g','pipelines':[{'name':'p','source':'s'},{'name':'q','source':'s'},{'name':'r','source':'s'}]}",
        "{'name':'g','pipelines':[{'name':'p','source':'t'},{'name':'q','source':'s'},{'name':'r','source':'t'}]}"};
    (void)!world_put(&net->w, sources[rng_below(&net->rng, 2)], "mq");
}

static void fault(struct net *net)
{
    uint32_t at = (uint32_t)rng_below(&net->rng, ARRAY_COUNT(ids));
    const struct worker *worker = control_worker(net->w.control, ids[at]);
    switch (rng_below(&net->rng, 6)) {
    case 0:
    case 1: net->reaches[at] = !net->reaches[at]; return;
    case 2:
        for (uint32_t i = 0; i < ARRAY_COUNT(ids); i++) net->reaches[i] = rng_below(&net->rng, 2) == 0;
        return;
    case 3:
        if (worker->session != 0)
            world_close(&net->w, ids[at]);
        else
            INVARIANT(world_join(&net->w, ids[at], ++net->incarnation) == 0);
        return;
    case 4: put(net); return;
    default:
        if (worker->session != 0) (void)!world_drain(&net->w, ids[at], WORKER_REASON_DRAIN, net->w.wall_ms + 60000);
        return;
    }
}

static void check(struct net *net, uint64_t seed)
{
    bool has_ready_worker = false, can_run = false;
    for (uint32_t i = 0; i < ARRAY_COUNT(ids); i++) {
        bool is_ready = worker_is_ready(control_worker(net->w.control, ids[i]));
        has_ready_worker |= is_ready;
        can_run |= is_ready && net->reaches[i];
    }
    MAP_EACH (entry, &net->w.control->instances) {
        const struct instance *instance = entry->value;
        bool runs = instance->status == INSTANCE_RUNNING,
             is_placed = instance->current.worker != NULL && !worker_is_lost(instance->current.worker);
        bool is_accurate = runs ? is_placed && net->reaches[instance->current.worker->id[1] - '1']
                                : instance_error(instance) != NULL || !has_ready_worker;
        if (is_accurate && (runs || !can_run) && (is_placed || !has_ready_worker)) continue;
        test_fail(__FILE__, __LINE__, "seed %llu: %s: %s, reached from %d%d%d", (unsigned long long)seed,
                  instance->name, world_show(&net->w, instance->name), net->reaches[0], net->reaches[1],
                  net->reaches[2]);
    }
}

TEST(pipelines_run_if_the_broker_is_reachable_and_otherwise_report_one_error)
{
    for (uint64_t seed = 1; seed <= SEEDS; seed++) {
        struct net net = {.reaches = {true, true, true}, .incarnation = 1};
        world_init(&net.w);
        rng_init(&net.rng, seed);
        for (uint32_t i = 0; i < ARRAY_COUNT(ids); i++) INVARIANT(world_join(&net.w, ids[i], 1) == 0);
        INVARIANT(world_connector(&net.w, "mq", "b1") == 0);
        put(&net);
        for (uint32_t i = 0; i < FAULTS; i++) {
            fault(&net);
            run_for(&net, rng_below(&net.rng, 8000), 200);
        }
        run_for(&net, SETTLE_MS, 1000);
        check(&net, seed);
        uint64_t last_event_index = control_history(net.w.control, net.w.control->history_count - 1)->index;
        run_for(&net, SETTLE_MS, 1000);
        CHECK_INT((int64_t)control_history(net.w.control, net.w.control->history_count - 1)->index,
                  (int64_t)last_event_index);
        world_free(&net.w);
    }
}
