/* Chooses a worker for an instance. A worker is eligible if it is ready, matches the label selector, has capacity and
 * can read the instance's state. Eligible workers are ranked by these preferences, in order:
 * 1. The instance's current worker.
 * 2. The worker named by worker_affinity.
 * 3. Workers that have the pipeline's dependencies, are stable and can reach its connectors. A deployment first prefers
 *    the newest release, because the instance may have to take over the state of any other worker.
 * 4. Fewer replicas of the same pipeline.
 * 5. Fewer primaries per core. For a standby, fewer standbys of the same primary's worker per core, which spreads the
 *    takeovers after that worker is lost.
 * 6. Fewer primaries and standbys per core.
 * 7. The lower worker id.
 *
 * A `struct placement` takes its own earlier decisions into account. It borrows the control state without changing it,
 * and is valid until the next apply. */
#pragma once

#include "coordinator/control/state/state.h"

enum placement_obstacle {
    PLACEMENT_FREE,
    PLACEMENT_REGISTERING,
    PLACEMENT_DRAINING,
    PLACEMENT_UNHEALTHY,
    PLACEMENT_DEAD,
    PLACEMENT_LABELS,
    PLACEMENT_FULL,
    PLACEMENT_FLAPPING,
    PLACEMENT_OLDER /* The worker cannot read the instance's state. placement_obstacle does not check this. */
};
/* Returns a static description such as "draining" or "full". */
const char *placement_obstacle_text(enum placement_obstacle obstacle);

struct plan_use { /* The cluster connectors that a pipeline uses. */
    const char *const *connectors;
    uint32_t count;
};

struct placement_candidate {
    const struct worker *worker;
    uint32_t standby_protocol; /* The STANDBY_PROTOCOL of the worker's release. */
    uint32_t load; /* Current and planned instances, including standbys. */
    uint32_t standbys; /* Standbys included in `load`. They can be evicted for other instances. */
    uint32_t syncs_to, syncs_from; /* Initial standby syncs in progress to and from this worker. */
    bool is_loss_planned; /* The plan already contains WORKER_LOST for this worker. */
    uint32_t siblings; /* Temporary count of the replicas of the pipeline being placed. */
    uint32_t takeovers; /* Temporary count of the standbys whose primary is on placement_request.primary. */
    bool is_excluded;
    /* The worker is flapping and gets no new instances. Not set if all ready workers are flapping. */
    bool is_held_back;
    uint32_t suspects; /* Instances on this worker suspected of exhausting memory. */
    uint32_t prime_suspects; /* Suspects that will be quarantined after one more out-of-memory crash. */
    bool is_unsteady; /* The worker recently recovered from a loss, so others are preferred. */
    /* The oldest wait on this worker for each cluster connector. */
    struct {
        const struct waiting **items;
        uint32_t count;
    } waits;
};

struct placement_pair { /* A standby that this plan has placed. */
    const struct worker *primary;
    struct placement_candidate *standby;
};

struct placement {
    struct placement_candidate *candidates; /* All workers, sorted by id. */
    uint32_t count;
    const struct control *control;
    uint64_t wall_ms;
    /* How long a connection failure counts against a worker. Defaults to PLACEMENT_UNREACHABLE_MS. */
    uint64_t unreachable_ms;
    struct map feeds; /* Maps the id of a shared feed to the candidate that was chosen for its first member. */
    struct map reached; /* Caches, per connector name, whether any running pipeline uses it. */
    struct {
        struct placement_pair *items;
        uint32_t count;
    } pairs;
    bool has_mixed_protocols; /* The candidates differ in standby_protocol. */
    bool is_exhausted; /* No worker has spare capacity. */
};

struct placement_request {
    const struct spec_pipeline *pipeline;
    const struct instance *instance; /* The instance to place, or NULL for a new one. */
    const struct instance *updated; /* If `instance` is NULL, the instance that a deployment updates, or NULL. */
    struct plan_use use; /* Required connectors if `instance` is NULL. */
    /* Existing replicas, possibly including the instance itself. May be NULL. */
    const struct instance *const *siblings;
    uint32_t siblings_count;
    const uint32_t *placed; /* Candidate indexes of replicas already placed by this plan. May be NULL. */
    uint32_t placed_count;
    const struct worker *stay; /* Chosen whenever it is eligible. May be NULL. */
    bool is_suspect; /* Prefer workers with few out-of-memory suspects. */
    bool is_prime_suspect; /* Never share a worker with another prime suspect (see quarantine.c). */
    const struct worker *avoid; /* Chosen only as a last resort. May be NULL. */
    /* The connector that the instance cannot reach, or NULL. Workers that failed to reach it least recently are
     * preferred. */
    const char *failed_connector;
    const bool *allowed; /* Allowed workers by candidate index, or NULL to allow all. */
    /* When placing a standby, the primary's worker. That worker is excluded, and a different `zone` label is
     * preferred. */
    const struct worker *primary;
    struct text_builder *reason; /* Receives an explanation of the choice. May be NULL. */
};

void placement_init(struct placement *p, const struct control *c, uint64_t wall_ms);
/* Excludes a worker from this plan, for example because it is lost. */
void placement_exclude(struct placement *p, const struct worker *worker);
/* A worker is avoided for PLACEMENT_STEADY_MS after it recovers from an unplanned loss, because it may fail again.
 *
 * A worker that cannot reach a connector is avoided for pipelines that use it, until PLACEMENT_UNREACHABLE_MS after the
 * failure. This does not apply if no worker can reach the connector. */
#define PLACEMENT_STEADY_MS 5000u
#define PLACEMENT_UNREACHABLE_MS 30000u
/* Limit on concurrent initial standby syncs to or from one worker. Workers run fewer if the states are large. */
#define PLACEMENT_SYNCS_MAX 16u
bool placement_is_recent(const struct placement *p, uint64_t at_ms, uint64_t span_ms);
/* Returns a connector of the pipeline that other workers can reach but the candidate cannot, or NULL. */
const char *placement_unreachable_connector(struct placement *p, const struct placement_candidate *candidate,
                                            const struct placement_request *request);
bool plan_use_has(const struct plan_use *use, const char *connector);
/* Counts the out-of-memory suspects on each worker, so that they can be kept apart. */
void placement_mark_suspects(struct placement *p, const struct control *c, uint64_t wall_ms);
bool placement_is_excluded(const struct placement *p, const struct worker *worker);
/* Returns NULL if `worker` is NULL or unknown. */
struct placement_candidate *placement_find(const struct placement *p, const struct worker *worker);
/* Returns the value of placement_request.stay for an update, which is normally the current worker. Returns NULL if
 * `existing` is NULL or a changed worker_affinity names another eligible worker. */
const struct worker *placement_stay(const struct placement *p, const struct spec_pipeline *pipeline,
                                    const struct instance *existing);
/* Returns the index of the chosen candidate, or -1 if none is eligible. Increments its load unless the instance is
 * already there. */
int placement_choose(struct placement *p, const struct placement_request *request);
enum placement_obstacle placement_obstacle(const struct placement_candidate *candidate,
                                           const struct spec_pipeline *pipeline);
double placement_score(const struct placement_candidate *candidate); /* Returns primaries per core. Lower is better. */
/* True if another steady worker could run the pipeline and has at least two primaries fewer, relative to its cores. */
bool placement_is_crowded(const struct placement *p, const struct placement_candidate *candidate,
                          const struct spec_pipeline *pipeline);
void placement_free(struct placement *p);
