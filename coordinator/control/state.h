/* The replicated state of the cluster: plain structs, changed by control_apply alone, equal on every coordinator at equal index.
 * Everybody else reads it, on the loop thread, between two applies; pointers into it are good until the next apply.
 *
 * What it keeps beyond the obvious, and why:
 *  - A running move whose source no longer owns the instance (lost, restarted, fenced) says so (instance_is_gone). Only then is
 *    the source left out of its own desired set: a zombie that returns must not be told to run what is starting elsewhere.
 *  - A move away from a source that runs is a hand-over (handover.c): while the source stops it is left out of the source's set too.
 *  - An update counts once it has run. Until then what ran before is the first of `previous`, and goes along wherever something else than the
 *    update itself takes the instance (instance_former); then its turn begins anew.
 *  - `drain` (what was asked) lives apart from `status` and `reason` (what is shown): a drained worker that is lost and comes
 *    back with the same incarnation is still drained.
 *  - A new incarnation of a worker raises the epochs of what is placed there, in place: two processes never share an epoch.
 *  - The session replaced or lost last is remembered, so that a late repetition of its registration cannot win again. Who still
 *    holds such a session closes it; the worker then identifies anew.
 *  - The word "unhealthy" is part of the apply that ends the last wait for a lost worker; WORKER_SETTLED is only for its time limit.
 *  - Each worker lists its instances in order of assignment, and the snapshot keeps that order: apply walks those lists.
 *  - A standby (standby.c) has an epoch of its own, as the target of a move has: the highest of its instance, but for that of a planned move to
 *    somebody else. There it stays until the target has what it needs: the source may die before that. And for that of an update on the same
 *    worker, which replaces nothing before the log has ended the standby (instance_is_former_followed). */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/bytes.h"
#include "common/base/limits.h"
#include "common/base/list.h"
#include "common/base/map.h"
#include "common/base/run_assignment.h"
#include "common/base/run_state.h"
#include "coordinator/control/connector_spec.h"
#include "coordinator/control/fields.h"
#include "coordinator/control/program_copy.h"
#include "coordinator/control/format.h"
#include "coordinator/control/spec.h"

/* ---- enumerations: enum worker_status, ...; worker_status_name(v) is the text ("" for none), worker_status_names the table ---- */
#define ENUM(type) enum type {
#define VALUE(constant, text) constant,
#define END(type) };
#include "coordinator/control/state.def"
#define ENUM(type) extern const struct names type##_names; const char *type##_name(enum type value);
#include "coordinator/control/state.def"
extern const struct names run_state_names;                            /* of common/base/run_state.h */

struct group;
struct instance;
struct migration;

struct unreached {                     /* a pipeline left a worker, or tried it in vain, because it did not reach this connector there */
    char *connector;
    char *declared_by;                 /* "group/pipeline" whose program declares the connector itself; NULL: it is one of the cluster */
    uint64_t at_ms;
};

struct heir {                          /* got an instance after its last run: it may have fetched what that remembered */
    char *worker;
    uint64_t epoch;
};

struct worker {
    char *id;
    char *address;                     /* NULL while registering */
    char *api_key;                     /* never shown; NULL: none */
    char *version;                     /* NULL: not said */
    struct label_list labels;
    uint32_t cpu_cores;                /* at least 1 */
    uint32_t max_pipelines;
    bool keeps_state;                  /* on its disk: worth waiting for (instance_keeper) */
    enum worker_status status;
    enum worker_reason reason;         /* status_reason of the API */
    uint64_t status_since_ms;
    uint64_t registered_at_ms;
    uint64_t incarnation;
    uint32_t coordinator;              /* node that holds its newest session; 0: none */
    enum worker_transport transport;
    uint64_t session;                  /* its newest; 0: none */
    uint64_t superseded_session;       /* the one before, or the one that was lost */
    uint64_t desired_index;            /* Raft index of the last change to its desired set */
    uint64_t lost_at_ms;               /* of the last loss; 0: never */
    enum worker_reason lost_cause;
    uint64_t joined_at_ms;             /* its life began: registered, came back, or is a new process; 0: not known */
    uint32_t short_lives;              /* in a row that ended before WORKER_STABLE_MS; WORKER_FLAPS: it is flapping */
    struct { struct unreached *items; uint32_t count; } unreached;     /* oldest first */
    enum worker_reason drain;          /* what was asked: NONE, DRAIN or DELETE */
    uint64_t drain_deadline_ms;        /* 0: none */
    bool is_drained;                   /* a drain has ended and was told */
    uint32_t assigned_count;
    uint32_t incoming_count;
    uint32_t standbys_count;
    struct list assigned;              /* by instance.current.node, in order of assignment */
    struct list incoming;              /* by instance.target.node */
    struct list standbys;              /* by instance.standby.node */
};

/* Lost again and again: it gets no new work until it has been connected for WORKER_STABLE_MS (placement.h has the exception). */
#define WORKER_STABLE_MS 5000u
#define WORKER_FLAPS 3u
bool worker_is_flapping(const struct worker *worker);
/* The connection is gone (being failed over, unhealthy or dead). */
bool worker_is_lost(const struct worker *worker);
/* May it be given pipelines at all (room aside)? */
bool worker_takes_work(const struct worker *worker);
/* Fewer than max_pipelines: standbys make room. */
bool worker_has_room(const struct worker *worker);
uint32_t worker_pipelines(const struct worker *worker);  /* that it runs, or is to run */
uint32_t worker_load(const struct worker *worker);       /* these, and those that it follows */

struct connector {
    struct connector_spec spec;
    uint64_t created_at_ms;
    uint64_t updated_at_ms;
    uint64_t changed_index;            /* Raft index of the last change of its content */
};

/* When a pipeline left `worker` for this connector of `instance` last, or tried it in vain; 0: never, as far as is known (waiting.c). */
uint64_t worker_unreached_at_ms(const struct worker *worker, const struct instance *instance, const char *connector);

/* Its worker says that it cannot connect; it goes on trying by itself (waiting.c). */
struct waiting {
    char *error;                       /* why; NULL: it does not wait */
    char *connector;                   /* for which; NULL: not told */
    uint64_t since_ms;
    bool is_trial_told;                /* that it was stopped for a move which did not help: once an outage */
};

/* What one worker was told to run of an instance. It never changes: another program, other contents of connectors or another worker make a new
 * assignment with a higher epoch. */
struct assignment {
    struct worker *worker;             /* NULL: there is none */
    uint64_t epoch;
    uint64_t seq;                      /* of the newest report about it; 0: none told one */
    bool is_running;                   /* of the current one: its worker runs this, or what ran there before until it can replace that, as it said last */
    struct waiting waiting;            /* why it does not run; a worker that cannot connect goes on trying */
    struct program_copy *program;      /* if that is not what the instance shall run by now; NULL: it is */
    struct list node;                  /* in worker.assigned or worker.incoming */
};

/* A second worker, which follows the current one and takes over with all that is remembered when that is gone. Any other assignment ends it. */
struct standby {
    struct worker *worker;             /* NULL: there is none */
    uint64_t epoch;                    /* at which it is to run the instance */
    uint64_t seq;                      /* of the newest report about it */
    bool is_in_sync;                   /* it has all: nothing is published that it does not know */
    uint64_t since_ms;                 /* it was chosen, or is in sync */
    struct list node;                  /* in worker.standbys */
    char *error;                       /* why the last one ended; NULL: it did not, or another one was in sync since */
    char *failed_worker;               /* that was it, and is to be the last choice; NULL: none */
    uint32_t failures;                 /* in a row */
    uint64_t retry_at_ms;              /* no other one before this */
    struct list wanted;                /* in control.standbys_wanted */
};

/* One replica of one pipeline. */
struct cut_record {                    /* the last change of the number of a pipeline's replicas that keeps what they remember (cut.c) */
    uint32_t phase;                    /* enum run_cut_phase */
    uint32_t from, to;                 /* `to` is known when it is made */
    uint64_t id;                       /* index of the entry that planned it */
};

struct instance {
    char *pipeline_id;                 /* UUID, constant over moves and versions */
    char *name;                        /* `px`, `py#1` */
    struct group *group;
    uint32_t pipeline;                 /* index in group->spec->pipelines; UINT32_MAX: leaving, `program` knows */
    uint32_t replica;
    enum instance_status status;
    struct assignment current;         /* the one that counts; without a worker: unplaced */
    struct assignment target;          /* of the running move; without a worker: none runs. It always has the program that the instance shall run */
    bool target_follows;               /* it was the standby: it knows what the source does, and goes on from there */
    struct standby standby;
    uint64_t last_epoch;               /* the highest ever assigned */
    uint64_t sessions_lost;            /* by brokers, as told last, */
    uint64_t sessions_lost_epoch;      /* and of which epoch */
    char *ran_on;                      /* worker that ran it last, or said that it remembers something; NULL: none */
    uint64_t ran_epoch;                /* at this epoch */
    char *ran_before_on;               /* what these two were when a standby last took over; NULL: none has */
    uint64_t ran_before_epoch;         /* ran_epoch again: that standby was stale */
    uint64_t declined_epoch;           /* ran_epoch when a worker last declined to start without the state */
    struct { struct heir *items; uint32_t count; } heirs;    /* of later epochs, the oldest first */
    bool can_remember;                 /* its operators, once they have inputs: no coordinator may be there to hear of the first one */
    bool has_state;                    /* its operators remember something */
    uint64_t states_lost;              /* how often it began without what they had remembered, */
    uint64_t state_lost_epoch;         /* and when last */
    enum handover handover;
    uint64_t handover_at_ms;           /* its phase began; 0: none */
    struct migration *migration;       /* the open record of the running move; NULL: none */
    uint32_t version;                  /* group version it was assigned with last */
    uint64_t since_ms;                 /* of status */
    uint64_t assigned_at_ms;           /* of last_epoch */
    char *error;                       /* why it is Failed; NULL: none */
    char *told;                        /* the trouble that the history was told of since it last ran; NULL: none */
    uint32_t failures;                 /* in a row */
    uint64_t retry_at_ms;              /* not before this; 0: at once */
    uint32_t deaths;                   /* workers in a row that ran out of memory with it on board (quarantine.c) */
    struct cut_record cut;             /* only of the first replica */
    enum roll roll;
    bool has_left;                     /* it was told to give up its subscriptions, and its turn to subscribe again has not come */
    bool was_down;                     /* it was in trouble before its last update already, and has not run since */
    uint64_t rolled_at_ms;             /* its step began */
    char *preferred_worker;            /* while it waits for its turn: where its update was planned to run; NULL: no idea */
    struct program_copy *program;      /* what it shall run, if that is not what the active version says; NULL: it is */
    struct program_list previous;      /* assigned since it last ran and before: its broker session may hold their subscriptions */
    bool has_run;                      /* the oldest of `previous`, or its program if there is none: so its broker sessions exist */
    struct list attention;             /* in control.attention while the planner may have to act on it */
};

struct group_version {
    uint32_t version;
    enum version_action action;
    enum version_state state;
    char *actor;
    char *request_id;
    uint64_t at_ms;
    char *spec;                        /* normal form; the active version's text is here too */
};

struct rollout {
    uint32_t version;
    enum rollout_state state;          /* ROLLOUT_NONE: there was no update yet */
    uint32_t done;
    uint32_t total;
    char *failed_pipeline;
    char *error;
};

struct rollout_base {                  /* what a rollout that fails returns to */
    uint32_t version;
    struct spec *spec;                 /* NULL: the active one, only connectors changed */
    struct text_list *connectors;      /* of spec */
    struct connector_list contents;    /* of connectors that changed since */
};

struct group {
    char *id;                          /* UUID */
    char *name;
    struct spec *spec;                 /* of the active version */
    struct text_list *connectors;      /* per pipeline of spec: cluster connectors its program uses */
    uint32_t version;                  /* of spec */
    uint32_t last_version;             /* ever used: that of a rollout that was taken back stays used */
    struct { struct group_version *items; uint32_t count; } versions;       /* oldest first, at most retention.versions */
    struct rollout rollout;
    struct rollout_base *base;         /* while it rolls; else NULL */
    char *diagnostics;                 /* text of a JSON array; NULL: none */
    uint64_t created_at_ms;
    uint64_t updated_at_ms;
    struct { struct instance **items; uint32_t count; } instances;          /* in spec order, replicas ascending; the leaving last */
    uint32_t status_counts[INSTANCE_QUARANTINED + 1];        /* instances by enum instance_status */
};

struct migration {
    char *id;
    char *pipeline_name;               /* instance name */
    char *group_id;
    char *group_name;
    char *pipeline_id;
    char *source_worker;
    char *target_worker;
    enum migration_status status;
    enum move_reason reason;
    uint64_t epoch;
    char *error;                       /* of a failed one */
    uint64_t created_at_ms;
    uint64_t finished_at_ms;           /* 0: open */
};

struct history_event {
    uint64_t index;
    uint64_t at_ms;
    enum history_kind kind;
    enum subject_type subject_type;
    char *subject_id;                  /* pipelines: "group/instance" */
    char *why;
    char *detail;                      /* text of a JSON object */
    char *actor;
    uint32_t node;
    char *request_id;                  /* NULL: none */
};

struct member {
    uint32_t node_id;
    uint32_t format;                   /* the newest that it knows; 0: it has not said */
    char *address;                     /* "http://c1:9100" */
    char *raft_address;                /* NULL: no Raft port */
    char *version;
    bool is_spare;                     /* it does not vote, until it is promoted */
};

struct scaling_policy {
    uint32_t min_workers;              /* 0: off */
    uint32_t max_workers;
    double up_threshold;
    double down_threshold;
    uint32_t cooldown_s;
    char *webhook_url;                 /* NULL: none */
};

struct retention {
#define KEPT(name, limit, first, least) uint32_t name;
#include "coordinator/control/retention.def"
};
extern const struct retention retention_first;
bool retention_is_sound(const struct retention *retention);

/* Equal commands must give equal states: the last mark at which they are hashed (coordinator/node_state_check.c). Not part of the state. */
struct state_check {
    uint64_t index;                    /* 0: none since the start */
    uint64_t index_before, at_ms_before;           /* applied_index and applied_at_ms, which the mark itself has changed */
    uint64_t leader_hash;
    bool has_leader_hash;
};

struct control {
    char *cluster_id;                  /* NULL before CLUSTER_CREATED */
    uint32_t format;                   /* negotiated by the members (format.h); 0: not yet */
    uint64_t applied_index;            /* of the last command, refused ones included */
    uint64_t applied_at_ms;            /* its at_ms */
    uint32_t leader_node;              /* by the last LEADER_CHANGED */
    uint64_t leader_term;
    struct map workers;                /* id -> struct worker */
    struct map connectors;             /* name -> struct connector */
    struct map groups;                 /* id -> struct group */
    struct map groups_by_name;         /* name -> struct group */
    struct map instances;              /* pipeline_id -> struct instance */
    struct map migrations;             /* id -> struct migration, oldest first */
    uint32_t migrations_open;
    struct map removed_workers;        /* id -> struct removed_worker: incarnations that may not return */
    struct member members[LIMIT_RAFT_NODES_MAX];       /* sorted by node_id */
    uint32_t members_count;
    uint32_t members_removed;          /* bit n: number n, until it is added again */
    struct scaling_policy scaling;
    struct retention retention;
    struct history_event *history;     /* a ring, oldest at history_first */
    uint32_t history_capacity;
    uint32_t history_first;
    uint32_t history_count;
    struct map requests;               /* actor and key -> struct idempotency_record (idempotency.h) */
    struct list requests_by_age;
    struct list requests_with_body;
    uint64_t requests_bytes;           /* of their bodies */
    struct list attention;             /* instances that are not simply running, by instance.attention */
    struct list standbys_wanted;       /* instances that run, remember something and have no standby in sync; those with one that copies come first */
    uint32_t suspects;                 /* instances with deaths */
    struct state_check check;
};

struct removed_worker {
    char *id;
    uint64_t incarnation;
};

struct control *control_new(void);
void control_free(struct control *c);                                          /* NULL allowed */

/* ---- look-ups; NULL if missing ---- */
struct worker *control_worker(const struct control *c, const char *id);
struct connector *control_connector(const struct control *c, const char *name);
struct group *control_group(const struct control *c, const char *id_or_name);  /* a UUID is an id, all else a name */
struct instance *control_instance(const struct control *c, const char *pipeline_id);
struct instance *group_instance(const struct group *group, const char *name);  /* by instance name */
struct migration *control_migration(const struct control *c, const char *id);
const struct member *control_member(const struct control *c, uint32_t node_id);
const struct member *control_member_at(const struct control *c, const char *address);
const struct removed_worker *control_removed_worker(const struct control *c, const char *id);
/* The i-th event, oldest first. */
const struct history_event *control_history(const struct control *c, uint32_t at);

/* ---- derived views ---- */
enum group_status group_status(const struct group *group);
const struct spec_pipeline *instance_spec(const struct instance *instance);
/* quarantine.c: a worker ran out of memory with it on board; by `now_ms` (wall time) it has not run for long enough since. */
#define QUARANTINE_DEATHS 3u
#define QUARANTINE_ACQUITTED_MS 10000u
bool instance_is_suspect(const struct instance *instance, uint64_t now_ms);
/* So often, after `more` deaths, that the next one settles it: it must be alone with that. */
bool instance_is_on_trial(const struct instance *instance, uint32_t more, uint64_t now_ms);
/* Who is to run it: the target of its move, else the current one. */
const struct assignment *instance_next(const struct instance *instance);
/* What it shall run. */
struct program_view instance_program(const struct instance *instance);
/* Its update has not run yet, and what ran before goes on until then: whatever else happens to it, that is what the next worker gets. NULL: none. */
const struct program_copy *instance_former(const struct instance *instance);
/* What its worker runs, or was told to run if nothing goes on there; and the version of the group that this is of. */
struct program_view instance_program_there(const struct instance *instance);
uint32_t instance_version_there(const struct instance *instance);
/* Does a new version of its group, which has `next` for it, start it anew? */
bool instance_must_update(const struct instance *instance, struct program_view next);
/* Its target is to run an update and has not reached the brokers for it: the current worker goes on with what ran before, and whoever that is. */
bool instance_is_target_tried(const struct instance *instance);
/* Of the two, what it gets when it is placed for another reason than its update. */
const struct spec_pipeline *instance_spec_elsewhere(const struct instance *instance);
/* What its worker, or the target of its move, was told to run at this epoch. */
struct program_view instance_program_at(const struct instance *instance, uint64_t epoch);
/* An update found no place yet, and the worker that it left runs what was before: nothing that this one says is said of the update. */
bool instance_awaits_target(const struct instance *instance);
/* What `worker` shall run, each with its epoch, in a stable order. */
typedef void (*control_desired_fn)(void *arg, const struct instance *instance, uint64_t epoch);
void control_desired(const struct control *c, const struct worker *worker, control_desired_fn visit, void *arg);
/* The epoch at which `worker` shall run the instance; 0: not at all. */
uint64_t instance_desired_epoch(const struct instance *instance, const struct worker *worker);
/* Its replica was removed: it gives up its subscriptions and works off what its broker session still holds. */
struct instance *instance_sibling(const struct instance *instance, uint32_t replica);      /* of the same pipeline; NULL: there is none */
/* `first`, a replica 0, and its siblings would keep what they remember if their pipeline became `next`, with another number of replicas. */
bool cut_can_lead_to(const struct instance *first, const struct spec_pipeline *next);
bool instance_is_draining(const struct instance *instance);
/* Connectors of the cluster that a program uses, and its dead letter connector last, each once, with the contents that it knows. `out` may be
 * NULL. At most out_max are stored; returns how many there are. */
uint32_t program_connectors(const struct control *c, struct program_view program, const struct connector_spec **out, uint32_t out_max);
/* Shall the target of the running move get ready, but not connect yet? */
bool instance_is_target_held(const struct instance *instance);
/* Shall it say that it is ready only once it reaches its connectors? The source does not, or has something that runs, and this is for the balance
 * alone or for an update. */
bool instance_must_reach(const struct instance *instance);
/* It moves because it does not reach a connector, and only if that helps. NULL: no. */
bool migration_is_trial(const struct migration *migration);
/* What a worker says about an instance. */
struct report_view {
    uint64_t epoch;
    enum run_state state;
    const char *error;                 /* NULL: none */
    uint64_t seq;                      /* 0: not told */
    bool is_former_running;
};
/* Would a report of `worker` change the state? For senders that repeat reports until they are known. */
bool instance_report_matters(const struct instance *instance, const struct worker *worker, struct report_view report);
/* The worker of a standby says this about it: it follows nothing any more. */
bool standby_has_ended(enum run_state state);
/* The target of its move says that it could not get what the source had remembered, and leaves it to the standby. */
bool instance_target_lacks_state(const struct instance *instance, enum run_state state, const char *error);
/* The same for what the worker that runs the instance says about its standby. */
bool instance_lacks_standby_news(const struct instance *instance, const struct worker *worker, uint64_t epoch, uint64_t standby, uint64_t standby_lost);
/* It runs what has a standby in sync, or is a standby itself, of something that does not move or change: COMMAND_WORKER_SILENT would do something. */
bool worker_is_half_of_a_pair(const struct worker *worker);
/* Its standby follows what ran before the update that its worker was told to run: the first of `previous`. */
bool instance_is_former_followed(const struct instance *instance);
/* So it gets a standby. */
bool instance_can_remember(const struct instance *instance);
/* The worker that has what it remembers on its disk, there or not; NULL: none has. Who else runs it begins anew, unless a standby is in sync. */
const struct worker *instance_keeper(const struct control *c, const struct instance *instance);
/* True if `worker` must decline the pipeline instead of starting it empty. This happens at most once per ran_epoch,
 * so that a pipeline whose keeper cannot run it still starts. */
bool instance_is_on_other_disk(const struct control *c, const struct instance *instance, const struct worker *worker);
bool instance_is_on_disk_of(const struct instance *instance, const struct worker *worker);      /* if that runs or follows it */
/* Why it has no standby in sync; NULL: it has, or remembers nothing, or the copy is under way. */
const char *instance_standby_obstacle(const struct control *c, const struct instance *instance);
/* Is it unknown that brokers lost so many of its sessions in this epoch? An epoch counts from 0. */
bool instance_lacks_loss(const struct instance *instance, uint64_t epoch, uint64_t sessions_lost);
/* The highest `seq` of reports of `worker` about `epoch` so far. NULL: it is neither the placement's nor its running move's nor its standby's. */
const uint64_t *instance_seq(const struct instance *instance, const struct worker *worker, uint64_t epoch);
/* Why it does not run: what its placement failed of, or what it waits for, where it shall run. NULL: nothing is known. */
const char *instance_error(const struct instance *instance);
/* The current worker runs it no more: it is left out of that one's desired set. */
bool instance_is_gone(const struct instance *instance);
/* What it is when its move is given up. */
enum instance_status instance_source_status(const struct instance *instance);
/* The current worker was told to stop it, for a target that is ready. */
bool handover_is_told_to_stop(const struct instance *instance);
/* Its running move cannot go on, and its source was told to stop for it: that worker is the nearest one to run it again. */
bool handover_can_reverse(const struct instance *instance);
/* Does `worker` run it, as far as is known? */
bool instance_is_run(const struct instance *instance);
/* Names of the groups that use a connector, for connector_in_use. The caller frees the items' array only. */
uint32_t control_connector_users(const struct control *c, const char *name, const struct group ***out);
/* Does it run with older content of this connector than the stored one, because that did not work? */
bool instance_lags(const struct instance *instance, const char *connector);
/* Does what it runs, or its dead letter, use the connector? */
bool instance_uses(const struct instance *instance, const char *connector);

struct control_counts {       /* for /health, /summary and the gauges; O(workers + groups) */
    uint32_t workers_total;
    uint32_t workers[5];      /* by enum worker_status */
    uint32_t workers_flapping;
    uint32_t groups_total;
    uint32_t groups[5];       /* by enum group_status */
    uint32_t placements[INSTANCE_QUARANTINED + 1];        /* by enum instance_status */
    uint32_t connectors;
    uint32_t migrations_open;
    uint32_t standbys_wanted;
};
void control_count(const struct control *c, struct control_counts *out);

/* FNV-1a over the snapshot: equal at equal applied_index on every coordinator. O(state): for checks, not for each apply. */
uint64_t control_hash(const struct control *c);
