/* Assignments, which instruct a worker to run a pipeline instance, and the worker's status reports. Coordinators, the
 * wire format and workers share these types. The code that fills a struct owns the memory that it points to. Optional
 * strings are NULL when absent. */
#pragma once

#include "common/base/connector_params.h"
#include "common/base/run_state.h"

struct run_previous { /* An earlier version of the pipeline that may have used the same broker sessions. */
    const char *source;
    const struct connector_def *connectors;
    uint32_t connectors_count;
    uint32_t replicas; /* 0 is treated as 1. */
    const char *partition_key; /* Optional. */
    bool has_run; /* This version has run, so its broker sessions exist. */
};

struct run_dead_letter {
    const char *connector; /* NULL if no dead letter topic is configured. */
    const char *topic;
};

struct run_origin { /* Describes where to get the operator state that the assigned epoch resumes from. */
    uint64_t epoch; /* The last epoch that ran, or 0. */
    /* Space-separated download URLs on the workers that may have the state. NULL if the state is on the assigned worker
     * or its worker is gone. */
    const char *urls;
    bool has_state; /* There is state to restore. */
    /* The previous primary has a fully synchronized standby, which is preferred over a state reset. */
    bool has_synced_standby;
    /* Another worker has the state on disk. A worker that cannot fetch it reports RUN_STALE with an error. */
    bool is_on_other_disk;
};

/* The standby, a second worker that replicates the pipeline's state and takes over if the primary fails. */
struct run_standby {
    uint64_t epoch; /* The epoch that the standby would use after a takeover. 0 if there is no standby. */
    const char *url; /* The standby's replication endpoint, including the ticket. */
    bool may_fence; /* the primary may fence this standby at the broker */
};

#define RUN_BARRIER_TOPICS "$perun/cut/"
enum run_barrier_phase {
    RUN_BARRIER_NONE,
    RUN_BARRIER_PENDING, /* Events are partitioned among `from` replicas until the barrier message arrives. */
    /* Events are partitioned among `to` replicas. Each starts with its share of the state captured at the barrier. */
    RUN_BARRIER_REACHED,
    /* Events are partitioned among `to` replicas. Broker sessions may still hold messages from before the barrier. */
    RUN_BARRIER_PASSED,
};
/* A rescale barrier, which changes the replica count of a stateful, partitioned pipeline (ADR 0014). */
struct run_barrier {
    uint32_t phase; /* enum run_barrier_phase */
    uint64_t id;
    uint32_t from, to;
    const char *topic; /* Topic of the barrier message. */
    /* In RUN_BARRIER_REACHED, the space-separated URLs of each replica's state at the barrier. "-" marks a replica
     * whose worker is gone. */
    const char *urls;
};
static inline uint32_t run_barrier_replicas(const struct run_barrier *barrier)
{
    return barrier->phase == RUN_BARRIER_PENDING ? barrier->from : barrier->to;
}

struct run_assignment {
    const char *pipeline_id; /* UUID of the instance. */
    const char *group;
    const char *name; /* Display name of the instance, such as "px", or "py#1" for a replica. */
    uint32_t replica; /* From 0 to replicas - 1. */
    uint32_t replicas; /* 0 is treated as 1. */
    uint64_t epoch; /* At least 1. */
    uint64_t version; /* Version of the pipeline group, or 0 if unknown. */
    const char *source; /* The VPL program. */
    const struct connector_def *connectors;
    uint32_t connectors_count;
    const char *partition_key; /* Optional. */
    struct run_dead_letter dead_letter;
    const char *state_disk; /* Overrides the worker's disk mode with "lazy", "sync" or "off". Optional. */
    bool is_paused; /* Prepare the instance, but do not connect until the same epoch is assigned without this flag. */
    bool is_standby; /* With is_paused, act as the standby and wait for the primary to connect. */
    /* With is_paused, report RUN_PREPARED only if the brokers are reachable. Otherwise report RUN_STARTING with the
     * error. */
    bool must_reach_brokers;
    /* Unsubscribe, process the queued messages, delete the broker sessions and report RUN_DRAINED. */
    bool is_draining;
    bool has_run; /* The instance has run with this source and these connectors, so its broker sessions exist. */
    struct run_origin origin;
    struct run_standby standby;
    struct run_barrier barrier;
    const struct run_previous *previous; /* Earlier versions, whose subscriptions must also be removed. */
    uint32_t previous_count;
};

/* A worker's status report for one instance. */
struct run_report {
    const char *pipeline_id;
    uint64_t epoch;
    enum run_state state;
    const char *error; /* Optional. Truncated to 4 KiB when decoded. */
    const char *connector; /* The connector that `error` refers to. Optional. */
    uint64_t seq; /* Increases with every change that the worker process reports. 0 if unknown. */
    uint64_t sessions_lost; /* Broker sessions lost during this epoch, together with their queued messages. */
    bool is_stateful; /* The pipeline has stateful operators, so its state must be passed to the next worker. */
    bool has_state; /* The operators have held state at some point in this epoch. */
    const char *state_lost; /* The reason for a state reset. Optional. */
    bool is_previous_running; /* The previous version keeps running on this worker while this version is starting. */
    /* Epoch of the fully synchronized standby, or 0. That standby has the state behind every published output. */
    uint64_t standby;
    /* Epoch of a synchronized standby that was lost. Outputs are paused until a coordinator removes that standby. */
    uint64_t standby_lost;
};
