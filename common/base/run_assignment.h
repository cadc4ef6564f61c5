/* What a worker is told to run, and what it says about it: one type from the coordinator to the pipeline. Whoever fills these structs owns what
 * they point to. Optional texts are NULL when missing. */
#pragma once

#include "common/base/connector_params.h"
#include "common/base/run_state.h"

struct run_former {                      /* what else may have run with the broker sessions of an assignment before it */
    const char *source;
    const struct connector_def *connectors;
    uint32_t connectors_count;
    uint32_t replicas;                   /* 0 is 1 */
    const char *partition_key;           /* optional */
    bool has_run;                        /* so its broker sessions exist */
};

struct run_dead_letter {
    const char *connector;               /* NULL: there is none */
    const char *topic;
};

struct run_origin {                      /* what the assigned epoch goes on from: what the operators remembered at `epoch` */
    uint64_t epoch;                      /* that ran last; 0: none did */
    const char *urls;                    /* of it on the workers that may have it, separated by blanks; NULL: it is the assigned one, or gone */
    bool has_state;                      /* there is something */
    bool is_followed;                    /* a standby of who ran it has all of that: rather that one than to begin anew */
    /* Another worker has the state on disk. A worker that cannot fetch it reports RUN_STALE with an error. */
    bool is_on_other_disk;
};

struct run_standby {                     /* another worker that follows this one: it has all that the pipeline remembers, and runs it if this one dies */
    uint64_t epoch;                      /* at which it would; 0: there is none */
    const char *url;                     /* where it takes what comes in; has the ticket for that */
    bool may_fence;                      /* the primary may fence this standby at the broker */
};

#define RUN_CUT_TOPICS "$perun/cut/"
enum run_cut_phase {
    RUN_CUT_NONE,
    RUN_CUT_AHEAD,                       /* events are shared out among `from`, until the marker comes */
    RUN_CUT_NOW,                         /* among `to`; it begins with its share of what all remembered at the marker */
    RUN_CUT_OVER,                        /* among `to`; broker sessions may still hold what was published before */
};
struct run_cut {                         /* replicas that remember by their partition key change their number (docs/adr/0014) */
    uint32_t phase;                      /* enum run_cut_phase */
    uint64_t id;
    uint32_t from, to;
    const char *topic;                   /* of the marker */
    const char *urls;                    /* now: of each replica's state at the marker, separated by blanks; "-": its worker is gone */
};
static inline uint32_t run_cut_replicas(const struct run_cut *cut) { return cut->phase == RUN_CUT_AHEAD ? cut->from : cut->to; }

struct run_assignment {
    const char *pipeline_id;             /* UUID of the instance */
    const char *group;
    const char *name;                    /* of the instance as shown: "px", or "py#1" */
    uint32_t replica;                    /* 0 .. replicas-1 */
    uint32_t replicas;                   /* 0 is 1 */
    uint64_t epoch;                      /* at least 1 */
    uint64_t version;                    /* of the group; 0: not told */
    const char *source;                  /* VPL */
    const struct connector_def *connectors;
    uint32_t connectors_count;
    const char *partition_key;           /* optional */
    struct run_dead_letter dead_letter;
    const char *state_disk;              /* optional: "lazy", "sync" or "off", instead of what the worker does by itself */
    bool is_held;                        /* prepare it, but connect only when the same epoch comes without this */
    bool is_standby;                     /* held: it follows the worker that runs the pipeline, which comes by itself */
    bool must_reach;                     /* held: prepared only if its brokers can be reached, else starting with the cause */
    bool is_draining;                    /* give up the subscriptions, work off what the broker sessions hold, end them: then drained */
    bool has_run;                        /* with this source and these connectors: so its broker sessions exist */
    struct run_origin origin;
    struct run_standby standby;
    struct run_cut cut;
    const struct run_former *former;     /* their subscriptions are given up too */
    uint32_t former_count;
};

/* The state of one instance. */
struct run_report {
    const char *pipeline_id;
    uint64_t epoch;
    enum run_state state;
    const char *error;                   /* optional; cut to 4 KiB when read */
    const char *connector;               /* optional: the one that `error` is about */
    uint64_t seq;                        /* grows with every change that this process tells of; 0: not told */
    uint64_t sessions_lost;              /* by brokers, of this epoch: what they kept for the instance is lost */
    bool can_remember;                   /* its operators, once they have inputs: who runs it next shall have that */
    bool has_state;                      /* its operators remember something, or did in this epoch */
    const char *state_lost;              /* optional: why it began without what they had remembered before */
    bool is_former_running;              /* starting: what ran here before goes on until this can replace it */
    uint64_t standby;                    /* epoch of the standby that has all of it, and will have whatever is published; 0: none has */
    uint64_t standby_lost;               /* epoch of one that had, and is gone: nothing is published until a coordinator says that it is no standby */
};
