/* A state under test with everything that feeds it: commands in one line, workers that answer, plans as text. */
#pragma once

#include "coordinator/control/apply.h"
#include "coordinator/control/plan.h"
#include "coordinator/control/snapshot.h"

struct world {
    struct control *control;
    struct liveness seen;
    struct plan_policy policy;
    struct rng ids;
    uint64_t index;
    uint64_t wall_ms;         /* 1,000,000 at first */
    uint64_t now_ms;          /* monotonic */
    uint64_t session;         /* the last one given away */
    bool has_disks;           /* who joins keeps what pipelines remember */
    struct text_builder trace;
};

void world_init(struct world *w);
void world_free(struct world *w);
void world_pass(struct world *w, uint64_t ms);

/* Encodes, decodes and applies, as the log would; frees cmd. */
int world_apply(struct world *w, struct command *cmd);
struct command *world_command(struct world *w, enum command_kind kind);

/* A new session of a process with this incarnation (0: 1), 4 cores, room for 100, connected to node 1. */
int world_join(struct world *w, const char *id, uint64_t incarnation);
int world_join_with(struct world *w, const char *id, uint64_t incarnation, uint32_t cores, uint32_t max_pipelines, const char *label,
                    const char *value);
/* Its newest session closes: liveness knows, nothing is applied yet. */
void world_close(struct world *w, const char *id);
int world_lose(struct world *w, const char *id);                       /* WORKER_LOST without moves */
int world_silent(struct world *w, const char *id);
int world_drain(struct world *w, const char *id, enum worker_reason reason, uint64_t deadline_ms);

int world_connector(struct world *w, const char *name, const char *host);
/* A spec from JSON with ' for ". Aborts if it is none. */
struct spec *world_spec(const char *json);
/* Plans and applies; `connector`: used by every pipeline, or NULL. */
int world_put(struct world *w, const char *spec_json, const char *connector);
/* Group `g` with pipelines p0..p<n-1>. */
int world_deploy(struct world *w, uint32_t pipelines);

int world_report(struct world *w, const char *worker, const char *group, const char *instance, uint64_t epoch, enum run_state state);
/* The worker waits for connector `mq` for this reason; `seq` 0: not told. */
int world_waits(struct world *w, const char *worker, const char *group, const char *instance, uint64_t epoch, const char *error, uint64_t seq);
/* The same, and what ran there before goes on meanwhile. */
int world_waits_to_replace(struct world *w, const char *worker, const char *group, const char *instance, uint64_t epoch, const char *error);
/* As an operator asks for it. */
int world_move(struct world *w, const struct instance *instance, const char *target);
/* The target of its move could not get what the source had remembered, and leaves it to the standby. */
int world_lacks_state(struct world *w, const struct instance *instance);
/* `worker` runs the instance and says that it remembers something, and this of its standby (epochs; 0: nothing). */
int world_remembers(struct world *w, const char *worker, const struct instance *instance, uint64_t epoch, uint64_t standby, uint64_t standby_lost);
/* The same of `name` of group g, from its current worker. */
int world_says(struct world *w, const char *name, uint64_t standby, uint64_t standby_lost);
/* Every connected worker reports running for all that it shall run. */
void world_settle(struct world *w);

/* The plan of now, one command per line, not applied: "ASSIGNED p0@1>w2 retry". Borrowed until the next call. */
const char *world_plan(struct world *w);
/* Plans and applies until nothing is planned any more; returns the number of commands. */
uint32_t world_run(struct world *w);

struct instance *world_instance(struct world *w, const char *name);    /* of group g */
/* "p0 Running w1@1", "p0 Migrating w1@1>w2@2", "p0 Running w1@1~w2@2" with a standby, + in place of ~ if that is in sync; "-" for nobody. Borrowed
 * from a ring of 4. */
const char *world_show(struct world *w, const char *name);
/* Restored from its snapshot it is the same. */
bool world_survives_snapshot(const struct world *w);
/* Kinds of the events at the newest index, joined by blanks. */
const char *world_events(struct world *w);
