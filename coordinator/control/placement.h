/* Which worker gets an instance. Hard: takes work, labels, room. Soft, in this order: stay where it is, affinity, steady and reaches its
 * connectors, few replicas of the same pipeline, few pipelines per core, then the lower id. Pure; one `placement` sees its own decisions. */
#pragma once

#include "coordinator/control/state.h"

enum placement_obstacle { PLACEMENT_FREE, PLACEMENT_REGISTERING, PLACEMENT_DRAINING, PLACEMENT_UNHEALTHY, PLACEMENT_DEAD, PLACEMENT_LABELS,
                          PLACEMENT_FULL, PLACEMENT_FLAPPING };
const char *placement_obstacle_text(enum placement_obstacle obstacle);        /* "draining", "labels do not match", "full", "flapping" */

struct plan_use {                      /* cluster connectors used by the program of a pipeline */
    const char *const *connectors;
    uint32_t count;
};

struct placement_candidate {
    const struct worker *worker;
    uint32_t load;                     /* pipelines now and planned here, */
    uint32_t standbys;                 /* of these: they make room for others */
    uint32_t copies_to, copies_from;   /* standbys that are not in sync yet, here and of what runs here (plan_standby.c) */
    bool is_told_lost;                 /* this plan says so already */
    uint32_t siblings;                 /* scratch: replicas of the pipeline being placed */
    bool is_excluded;
    bool is_held_back;                 /* flapping: gets nothing new; unless all ready workers are, then somebody has to do the work */
    uint32_t suspects;                 /* instances here that a worker ran out of memory with */
    uint32_t trials;                   /* of these: so often that the next time settles it */
    bool is_unsteady;                  /* came back from a loss a moment ago: taken only if there is no steady one */
    struct { const struct waiting **items; uint32_t count; } waits;      /* of pipelines here for connectors of the cluster, the oldest of each */
};

struct placement {
    struct placement_candidate *candidates;    /* all workers, by id */
    uint32_t count;
    const struct control *control;
    uint64_t wall_ms;
    uint64_t remembers_ms;             /* how long it counts that a connector was not reached: PLACEMENT_REACHED_MS, unless the caller says more */
    struct map reached;                /* connector -> whether a pipeline that uses it runs anywhere; filled when asked */
    bool is_exhausted;                 /* nobody has room for anything */
};

struct placement_request {
    const struct spec_pipeline *pipeline;
    const struct instance *instance;           /* that looks for a place; NULL: a new one, */
    struct plan_use use;                       /* which uses these */
    const struct instance *const *siblings;    /* existing replicas (itself may be among them); may be NULL */
    uint32_t siblings_count;
    const uint32_t *placed;                    /* candidate indexes of replicas placed in this plan; may be NULL */
    uint32_t placed_count;
    const struct worker *stay;                 /* taken if it can be; NULL: no preference */
    bool is_suspect;                           /* goes to few other suspects */
    bool is_on_trial;                          /* shares no worker with another one on trial */
    const struct worker *avoid;                /* taken only if there is nobody else; NULL: none */
    const char *leaves_for;                    /* connector that it does not reach: who was tried longest ago is next; NULL: none */
    const bool *may_go;                        /* by candidate index: nobody else is taken; NULL: anybody */
    const struct worker *follows;              /* it is to be a standby of what runs there: never the same worker, and another `zone` if there is one */
    struct text_builder *reason;               /* gets a sentence on the choice; NULL: nobody asks */
};

void placement_init(struct placement *p, const struct control *c, uint64_t wall_ms);
/* The worker is lost (or whatever): it gets nothing in this plan. */
void placement_exclude(struct placement *p, const struct worker *worker);
/* Who came back from a loss less than PLACEMENT_STEADY_MS ago is the last choice of all: it may be lost again. Who did not reach a
 * connector less than PLACEMENT_REACHED_MS ago, or has somebody waiting for it, is that for the pipelines that use this connector,
 * unless nobody reaches it: then it is no trouble of the worker. */
#define PLACEMENT_STEADY_MS 5000u
#define PLACEMENT_REACHED_MS 30000u
#define PLACEMENT_COPIES_MAX 16u       /* at a time, of standbys of one worker and to one worker; of large states a worker copies fewer */
bool placement_is_recent(const struct placement *p, uint64_t at_ms, uint64_t span_ms);
/* The connector of the pipeline that is not reached there, as far as is known, though it is elsewhere; NULL: none. */
const char *placement_unreached(struct placement *p, const struct placement_candidate *candidate, const struct placement_request *request);
bool plan_use_has(const struct plan_use *use, const char *connector);
/* Counts suspects of running out of memory where they are, so that they are kept apart. */
void placement_mark_suspects(struct placement *p, const struct control *c, uint64_t wall_ms);
bool placement_is_excluded(const struct placement *p, const struct worker *worker);
struct placement_candidate *placement_find(const struct placement *p, const struct worker *worker);      /* NULL allowed, and if missing */
/* `stay` of an update of `existing` (NULL: it is new): where it is, unless it names another worker than before, which can take it. */
const struct worker *placement_stay(const struct placement *p, const struct spec_pipeline *pipeline, const struct instance *existing);
/* Index of the chosen candidate, whose load it raises by one unless the instance stays there; -1 if nobody can take it. */
int placement_choose(struct placement *p, const struct placement_request *request);
enum placement_obstacle placement_obstacle(const struct placement_candidate *candidate, const struct spec_pipeline *pipeline);
double placement_score(const struct placement_candidate *candidate);          /* pipelines per core; lower is better */
void placement_free(struct placement *p);
