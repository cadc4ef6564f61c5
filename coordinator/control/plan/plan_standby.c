/* Chooses a standby worker for each instance with a feed, and limits the number of concurrent initial syncs. */
#include "coordinator/control/plan/planner.h"

/* Timeout for the initial sync, after which another worker is tried. It is enough for 512 MiB at 10 MB/s,
 * and doubles with each failure so that a larger state or a slower network eventually succeeds. */
#define SYNC_TIMEOUT_MS 60000u
#define SYNC_DOUBLINGS_MAX 3u

/* Counts a sync in progress and fails it on timeout. These instances come first in standbys_wanted, so the counts are
 * complete before new standbys are placed. */
static void check_sync(struct planner *p, const struct instance *instance)
{
    const struct standby *standby = &instance->standby;
    placement_find(&p->placement, standby->worker)->syncs_to++;
    placement_find(&p->placement, instance->current.worker)->syncs_from++;
    uint64_t doublings = standby->failures < SYNC_DOUBLINGS_MAX ? standby->failures : SYNC_DOUBLINGS_MAX;
    uint64_t timeout_ms = SYNC_TIMEOUT_MS << doublings;
    if (planner_is_past(p, standby->since_ms + timeout_ms, 2 * timeout_ms))
        planner_report(p, instance, standby->worker, standby->epoch, RUN_FAILED,
                       "the standby did not synchronize in time");
}

static void place_standby(struct planner *p, const struct instance *instance)
{
    struct placement_candidate *source = placement_find(&p->placement, instance->current.worker);
    if (instance->target.worker != NULL || instance->current.program != NULL || worker_is_lost(source->worker)) return;
    bool is_busy =
        source->syncs_from >= PLACEMENT_SYNCS_MAX || source->is_excluded || source->worker->drain != WORKER_REASON_NONE;
    if (is_busy || instance->is_unsubscribed || instance->copies.standby.worker != NULL ||
        !planner_is_past(p, instance->standby.retry_at_ms, 2 * PLANNER_RETRY_MS_MAX))
        return;
    if (planner_standby(p, instance)) source->syncs_from++;
    /* If no worker is available even without a selector, skip the source's other instances too. */
    else if (instance_spec(instance)->worker_selector.count == 0)
        source->syncs_from = PLACEMENT_SYNCS_MAX;
}

static bool has_two_workers(const struct control *c)
{
    uint32_t count = 0;
    MAP_EACH (entry, &c->workers) count += worker_is_ready(entry->value);
    return count > 1;
}

void plan_standbys(struct planner *p)
{
    const struct control *c = p->in->control;
    if (list_is_empty(&c->standbys_wanted) || !has_two_workers(c)) return;
    planner_placement(p);
    LIST_EACH (node, &c->standbys_wanted) {
        const struct instance *instance = container_of(node, struct instance, standby.wanted);
        if (!instance_wants_standby(instance)) continue;
        if (instance->standby.worker != NULL)
            check_sync(p, instance);
        else
            place_standby(p, instance);
    }
}
