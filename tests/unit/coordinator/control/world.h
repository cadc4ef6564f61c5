/* Test fixture for the control state machine. It applies commands, simulates worker reports and formats plans as
 * strings. */
#pragma once

#include "coordinator/control/apply/apply.h"
#include "coordinator/control/state/copies.h"
#include "coordinator/control/plan/plan.h"
#include "coordinator/control/state/snapshot.h"

struct world {
    struct control *control;
    struct liveness liveness;
    struct plan_policy policy;
    struct rng ids;
    uint64_t index;
    uint64_t wall_ms; /* Wall clock time, starting at 1,000,000. */
    uint64_t now_ms; /* Monotonic clock time. */
    uint64_t session; /* Most recently issued session id. */
    bool has_disks; /* If true, joining workers persist pipeline state on disk. */
    const char *version; /* The release of joining workers, or NULL. */
    struct text_builder trace;
};

void world_init(struct world *w);
void world_free(struct world *w);
/* Advances both clocks and records a heartbeat from every worker. */
void world_advance(struct world *w, uint64_t ms);

/* Encodes, decodes and applies a command, as the replicated log would. Frees `cmd`. */
int world_apply(struct world *w, struct command *cmd);
struct command *world_command(struct world *w, enum command_kind kind);

/* Registers a worker on coordinator 1 with a new session, 4 cores and capacity for 100 pipelines. Incarnation 0 is
 * treated as 1. */
int world_join(struct world *w, const char *id, uint64_t incarnation);
int world_join_with(struct world *w, const char *id, uint64_t incarnation, uint32_t cores, uint32_t max_pipelines,
                    const char *label, const char *value);
/* Reports the worker's current session as closed to the failure detector. No command is applied. */
void world_close(struct world *w, const char *id);
int world_lose(struct world *w, const char *id); /* Applies a WORKER_LOST command that contains no moves. */
int world_silent(struct world *w, const char *id);
int world_drain(struct world *w, const char *id, enum worker_reason reason, uint64_t deadline_ms);

int world_connector(struct world *w, const char *name, const char *host);
/* Parses a group specification from JSON written with single quotes. Aborts if the specification is invalid. */
struct spec *world_spec(const char *json);
/* Creates or updates a pipeline group. Every pipeline uses `connector`, unless it is NULL. */
int world_put(struct world *w, const char *spec_json, const char *connector);
int world_put_spec(struct world *w, struct spec *spec, const char *connector); /* Frees `spec`. */
/* Deploys a group named "g" with pipelines named p0, p1 and so on. */
int world_deploy(struct world *w, uint32_t pipelines);

/* `instance` is a name or a pipeline id. While shards change, two instances can have the same name. */
int world_report(struct world *w, const char *worker, const char *group, const char *instance, uint64_t epoch,
                 enum run_state state);
/* Reports that an instance is waiting for the connector `mq` because of `error`. Pass 0 for `seq` to omit the sequence
 * number. */
int world_report_waiting(struct world *w, const char *worker, const char *group, const char *instance, uint64_t epoch,
                         const char *error, uint64_t seq);
/* Starts a manual migration of the instance to the worker `target`. */
int world_move(struct world *w, const struct instance *instance, const char *target);
/* Reports for the worker that serves its stopped copy. RUN_STALE means that it has none. `standby` and `standby_lost`
 * are the epoch of the receiver or 0. The program "s0" is stateless. */
int world_report_server(struct world *w, const struct instance *instance, enum run_state state, uint64_t standby,
                        uint64_t standby_lost);
/* Reports a claim or, for any value other than RUN_CLAIM_READY, a decline from the worker that is starting p0. */
int world_claim(struct world *w, enum run_claim claim);
/* Lists a worker's copy of p0. A zeroed copy means that it has none. */
int world_list(struct world *w, const char *worker, struct command_listing copy);
/* Reports that `worker` is running the instance with a feed. `standby` is the epoch of an in-sync standby and
 * `standby_lost` is the epoch of a lost standby. Use 0 for none. */
int world_report_feed(struct world *w, const char *worker, const struct instance *instance, uint64_t epoch,
                      uint64_t standby, uint64_t standby_lost);
/* Calls world_report_feed() for the instance `name` of group "g", using its current worker and epoch. */
int world_report_primary(struct world *w, const char *name, uint64_t standby, uint64_t standby_lost);
/* Makes every connected worker report all of its assignments as running. */
void world_settle(struct world *w);

/* Runs the planner without applying the result. Returns one command per line, such as "ASSIGNED p0@1>w2 retry". The
 * string is valid until the next call to world_plan() or world_events(). */
const char *world_plan(struct world *w);
/* Plans and applies commands until the plan is empty. Returns the number of commands. */
uint32_t world_run(struct world *w);

struct instance *world_instance(struct world *w, const char *name); /* Looks up an instance of group "g". */
/* Formats an instance as "name status worker@epoch", with "-" if it has no worker. A move target follows ">", a syncing
 * standby follows "~", and an in-sync standby follows "+". Example: "p0 Migrating w1@1>w2@2". The result is in one of
 * four static buffers that are used in rotation. */
const char *world_show(struct world *w, const char *name);
/* Returns true if restoring a snapshot of the state produces an identical state. */
bool world_survives_snapshot(const struct world *w);
/* Returns the types of the history events that the last command added, separated by spaces. */
const char *world_events(struct world *w);
/* Reports that the current worker is ready to edit its feed, and keeps its standby. */
int world_report_edit(struct world *w, const struct instance *instance);
/* Reports that the current worker is running the instance, but cannot write its journal. */
int world_report_stalled(struct world *w, const struct instance *instance);
/* Reports that the current worker processes its inputs, although the sink `db` is down. */
int world_report_sink_down(struct world *w, const struct instance *instance);
