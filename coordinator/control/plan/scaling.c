/* Compares the average number of pipelines per ready worker with the scaling thresholds, and considers consumer lag. */
#include "coordinator/control/plan/scaling.h"

#include "coordinator/control/state/health.h"

static uint32_t clamp(uint32_t value, uint32_t min, uint32_t max)
{
    if (value < min) return min;
    return value > max ? max : value;
}

/* Returns the number of workers needed to keep the average load at or below `threshold`. */
static uint32_t workers_for(uint32_t pipelines, double threshold)
{
    double exact = threshold > 0 ? pipelines / threshold : 0;
    uint32_t whole = exact >= UINT32_MAX ? UINT32_MAX : (uint32_t)exact;
    return whole < exact ? whole + 1 : whole;
}

static void advise(struct scaling_advice *out, enum scaling_action action, uint32_t target, const char *reason)
{
    out->action = action;
    out->target_workers = target;
    out->reason = reason;
}

static uint32_t count_lagging(const struct control *c)
{
    uint32_t count = 0;
    MAP_EACH (entry, &c->instances) {
        struct instance_health health;
        if (instance_is_carrier(entry->value)) continue;
        health_of_instance(c, entry->value, 0, &health);
        count += health.conditions[CONDITION_CONSUMER_LAG].is_present;
    }
    return count;
}

/* A shared feed counts once, because it cannot be spread over several workers. */
static uint32_t count_placed(const struct control *c)
{
    uint32_t count = 0;
    MAP_EACH (entry, &c->instances) count += !instance_is_member(entry->value);
    return count;
}

void scaling_advise(const struct control *c, struct scaling_advice *out)
{
    const struct scaling_policy *policy = &c->scaling;
    struct control_counts counts;
    control_count(c, &counts);
    uint32_t ready = counts.workers[WORKER_READY], pipelines = count_placed(c);
    *out = (struct scaling_advice){.current_workers = ready,
                                   .pipelines = pipelines,
                                   .lagging = count_lagging(c),
                                   .pipelines_per_worker = ready == 0 ? 0 : (double)pipelines / ready};
    if (policy->min_workers == 0) {
        advise(out, SCALING_STABLE, ready, "No scaling policy configured");
        return;
    }
    uint32_t wanted = clamp(workers_for(pipelines, policy->up_threshold), policy->min_workers, policy->max_workers);
    if (ready < policy->min_workers)
        advise(out, SCALING_UP, wanted, "fewer workers than the minimum");
    else if (ready > policy->max_workers)
        advise(out, SCALING_DOWN, policy->max_workers, "more workers than the maximum");
    else if (out->pipelines_per_worker > policy->up_threshold && wanted > ready)
        advise(out, SCALING_UP, wanted, "more pipelines per worker than the threshold");
    else if (out->lagging > 0 && ready < pipelines && ready < policy->max_workers)
        advise(out, SCALING_UP, ready + 1, "pipelines are behind the end of their log");
    else if (out->lagging > 0)
        advise(out, SCALING_STABLE, ready,
               "pipelines are behind the end of their log; add shards or raise the maximum");
    else if (out->pipelines_per_worker < policy->down_threshold && ready > policy->min_workers)
        advise(out, SCALING_DOWN, ready - 1, "fewer pipelines per worker than the threshold");
    else
        advise(out, SCALING_STABLE, ready, "within the thresholds");
}
