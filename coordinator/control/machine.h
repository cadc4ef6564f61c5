/* Inside of apply: the few primitive changes that all commands are made of. Nobody but the apply_*.c files includes this. */
#pragma once

#include "coordinator/control/apply.h"

struct change {               /* one apply */
    struct control *c;
    uint64_t index;
    const struct command *cmd;
};

/* ---- apply.c ---- */
/* True if `count` has reached the limit that the command carries (0: unlimited). The check runs during apply, so that
 * concurrent writes cannot exceed the limit together. */
bool is_at_limit(size_t count, uint32_t count_max);

/* ---- history.c ---- */
struct history_event *history_append(struct control *c);          /* a slot behind the newest event; it owns nothing */
/* Copies all. `detail` is the text of a JSON object, NULL: {}. */
void history_add(struct change *change, enum history_kind kind, enum subject_type type, const char *subject_id, const char *why,
                 const char *detail);
void history_add_instance(struct change *change, enum history_kind kind, const struct instance *instance, const char *why);
/* It does not run: told once, until it runs or has another trouble. What is tried again meanwhile (instance.failures) is not told either. */
void history_add_trouble(struct change *change, enum history_kind kind, struct instance *instance, const char *why);
/* What became of the pipelines of a lost worker, into the object that is open. */
void history_put_failover(struct json_writer *w, const struct control *c, const struct worker *lost);

/* ---- migration.c ---- */
void migration_open(struct change *change, struct instance *instance, const char *id, enum move_reason reason);
void migration_retarget(struct change *change, struct instance *instance);
/* `error` NULL: completed. Ends the instance's open record, if there is one. */
void migration_end(struct change *change, struct instance *instance, const char *error);
void migration_prune(struct control *c, uint64_t finished_before_ms);
void migration_free(struct migration *migration);

/* ---- instance.c ---- */
struct instance *instance_new(struct change *change, struct group *group, uint32_t pipeline, uint32_t replica, const char *pipeline_id);
void instance_remove(struct change *change, struct instance *instance, const char *why);      /* not from group->instances */
void instance_delete(struct instance *instance);
void instance_rename(struct instance *instance);                                  /* after its spec changed */
bool status_needs_attention(enum instance_status status);            /* of the planner */
void instance_set_status(struct change *change, struct instance *instance, enum instance_status status, const char *error);
void instance_place(struct change *change, struct instance *instance, struct worker *worker);         /* NULL: unplaced */
void instance_aim(struct change *change, struct instance *instance, struct worker *target, uint64_t epoch);   /* NULL, 0: no move */
void instance_forget_heirs(struct instance *instance, uint64_t until_epoch);
void instance_assign(struct change *change, struct instance *instance, struct worker *target, enum move_reason reason,
                     const char *migration_id);
/* The running move is over without success. `counts`: as a failure, with back-off. */
void instance_give_up(struct change *change, struct instance *instance, const char *error, bool counts);
/* The target of its move is the one that counts from here on; `error`: of the move, as migration_end. The caller places it there. */
void instance_take_over(struct change *change, struct instance *instance, const char *error);
/* Has its move a target that connects when the current worker runs it no more? An update is only tried there before it reaches its brokers. */
bool instance_has_heir(const struct instance *instance);
/* The current worker runs it no more. */
void instance_lose_source(struct change *change, struct instance *instance, const char *why);
void instance_end_move(struct change *change, struct instance *instance, const char *why);       /* it has no target any more */
/* It shall run again what ran before its update: no target gets ready for that any more, and a worker that has run the other all the time goes on. */
void instance_drop_update(struct change *change, struct instance *instance);
/* Nothing runs it any more, and the target of its move waits for a connector: that is where it is now, and the move is over. */
void instance_arrive(struct change *change, struct instance *instance);
/* From its worker and any move, to none. */
void instance_unplace(struct change *change, struct instance *instance, enum instance_status status, const char *why);
/* Its program, settings or connectors changed: a new epoch where it is, or at `preferred`, or wherever its move goes. */
void instance_renew(struct change *change, struct instance *instance, struct worker *preferred);
/* Makes the moves that still fit; returns how many. */
uint32_t moves_apply(struct change *change, const struct command_move *moves, uint32_t count);

uint64_t instance_backoff_ms(uint32_t failures);                                  /* after so many in a row */
/* The current worker runs it no more, and `epoch` of `target` is next: it connects at once. */
void instance_fail_over(struct change *change, struct instance *instance, struct worker *target, uint64_t epoch, const char *migration_id);
/* The same, planned: the current worker settles first. */
void instance_switch(struct change *change, struct instance *instance, struct worker *target, uint64_t epoch, enum move_reason reason,
                     const char *migration_id);

/* ---- standby.c ---- */
/* False: it needs none, or the worker cannot be it. */
bool standby_begin(struct change *change, struct instance *instance, struct worker *worker);
/* There may be none. `why` is shown until another one is in sync; NULL: nobody asks. `counts`: another worker goes first, after a pause. */
void standby_end(struct change *change, struct instance *instance, const char *why, bool counts);
/* All that this worker is, and there are no others for so long. */
void standby_end_all(struct change *change, struct worker *worker, const char *why, uint64_t pause_ms);
/* After a death that it may have caused: longer than QUARANTINE_ACQUITTED_MS, so that not those who run beside it are found guilty in the end. */
#define STANDBY_PAUSE_MS 20000u
/* The worker has more to run than it has room for: some standbys go. */
void standby_make_room(struct change *change, struct worker *worker);
/* From now on who asks for what the pipeline remembers finds it there. */
void standby_was_stale(struct change *change, struct instance *instance);
/* The assigned worker could not fetch the state. Unplaces the pipeline, so the planner returns it to its keeper. */
void instance_return_to_keeper(struct change *change, struct instance *instance);
void standby_has_taken_over(struct instance *instance, const struct worker *worker, uint64_t epoch);
/* The current worker runs the instance no more. True: its standby was in sync, and is the target of a failover from here on. */
bool standby_take_over(struct change *change, struct instance *instance, const char *migration_id);
/* A planned move to the standby. True: it was in sync, and the current worker is told to stop. So no state travels, and the current
 * worker may die meanwhile. */
bool standby_switch(struct change *change, struct instance *instance, struct worker *target, enum move_reason reason, const char *migration_id);
/* A planned move to `target` leaves the standby where it is. */
bool standby_stays(const struct instance *instance, const struct worker *target, enum move_reason reason);
/* The standby, which is in sync, runs the instance from now on. For who knows that nobody else does; all others ask standby_take_over. */
void standby_step_in(struct change *change, struct instance *instance, const char *migration_id);
/* An update ends the standby, as any assignment does. Within the same entry it is put back, if what it follows goes on for the time being. */
struct standby standby_before_update(const struct instance *instance);                  /* without a worker: there is none to keep */
void standby_after_update(struct change *change, struct instance *instance, const struct standby *before, const struct worker *source);
/* Of each pair that the worker is in, the other half goes on. */
void standby_leave_out(struct change *change, struct worker *worker, uint64_t seed);
/* What the standby's worker says, and what the current one says about it. */
void standby_reported(struct change *change, struct instance *instance, const struct command_report *report);
void standby_told(struct change *change, struct instance *instance, const struct worker *worker, const struct command_report *report);
/* Keeps control.standbys_wanted, after any change of what it depends on. */
void standby_look(struct control *c, struct instance *instance);

/* ---- waiting.c ---- */
void waiting_begin(struct change *change, struct instance *instance, struct waiting *waiting, const struct command_report *report);
void waiting_end(struct waiting *waiting);
/* The instance leaves `worker`, or tried it in vain, for the connector that `waiting` names. */
void waiting_blame(struct change *change, const struct instance *instance, struct worker *worker, const struct waiting *waiting);

/* ---- handover.c ---- */
enum handover_event {
    HANDOVER_BEGINS,                   /* the instance has a target */
    HANDOVER_IS_PREPARED,              /* the target says so */
    HANDOVER_SOURCE_GONE,              /* the current worker stopped, failed, was lost, restarted or removed */
    HANDOVER_GIVEN_UP,                 /* there is no target any more */
    HANDOVER_OVER,                     /* another assignment is the current one */
    HANDOVER_EVENTS
};
void handover_step(struct change *change, struct instance *instance, enum handover_event event);

/* ---- apply_worker.c ---- */
/* Nothing waits for it any more: a lost worker becomes unhealthy, a draining one drained. Called whenever it loses an instance. */
void worker_check_empty(struct change *change, struct worker *worker);
void worker_set_status(struct change *change, struct worker *worker, enum worker_status status, enum worker_reason reason);
void worker_free(struct worker *worker);
void removed_worker_free(struct removed_worker *removed);

/* ---- idempotency.c ---- */
int idempotency_check(struct change *change);                /* ERR_REPEATED: the key of the command is known */
void idempotency_claim(struct change *change);               /* its effect is applied */
int idempotency_restore(struct control *c, const struct json *line);
void idempotency_free(struct control *c);

/* ---- quarantine.c ---- */
/* The worker ran out of memory: counts that against what it ran, and takes out who is found responsible. Before its pipelines move. */
void quarantine_blame(struct change *change, struct worker *worker);
void quarantine_forget(struct change *change, struct instance *instance);      /* nothing is held against it any more */

/* ---- rollout.c ---- */
/* Before a group takes a new spec: whose program differs from it keeps its own. Then the old spec goes to the base, or is freed. */
void rollout_keep(struct group *group, const struct spec *spec, const struct text_list *connectors);
void rollout_take_base(struct group *group);
void rollout_begin(struct change *change, struct group *group);                /* instances are in the order of the new spec */
void rollout_connector(struct change *change, struct group *group, const struct connector_spec *old);      /* its content changed */
/* It was put once more as it is stored: who returned to older content tries this again. */
void rollout_connector_again(struct change *change, struct group *group, const char *connector);
void rollout_running(struct change *change, struct instance *instance);
/* Its update has not run, and something else happens to it: it is to run what ran before, and the update follows when that runs, or cannot
 * (rollout_go_on, after each report). Nothing happens if nothing ran before. */
void rollout_put_off(struct change *change, struct instance *instance);
void rollout_go_on(struct change *change, struct instance *instance);
/* True: it was its turn, and its group has returned to the base. The instance may be gone. */
bool rollout_failed(struct change *change, struct instance *instance, const char *error);
void rollout_base_free(struct rollout_base *base);
void uses_free(struct text_list *connectors, uint32_t count);                  /* apply_group.c; connectors per pipeline */

/* ---- cut.c ---- */
void cut_plan(struct change *change, struct group *group);                     /* a rollout begins */
void cut_go_on(struct change *change, const struct group *group);              /* none goes on, and one more instance runs */
bool cut_is_pending(const struct instance *instance);                          /* of its pipeline */

/* ---- draining.c ---- */
void draining_begin(struct change *change, struct instance *instance);         /* it has a program of its own */
/* True: it was draining, and is gone; during an update it stays, stopped, until that is complete. */
bool draining_ended(struct change *change, struct instance *instance);
/* The same for a failure, unless it is to be tried again. */
bool draining_failed(struct change *change, struct instance *instance, const char *error);

/* ---- apply_group.c, apply_connector.c ---- */
void group_free(struct group *group);
void connector_free(struct connector *connector);

int apply_worker_joined(struct change *change, const struct command_worker_joined *cmd);
int apply_worker_lost(struct change *change, const struct command_worker_lost *cmd);
int apply_worker_settled(struct change *change, const struct command_worker_settled *cmd);
int apply_worker_silent(struct change *change, const struct command_worker_silent *cmd);
int apply_worker_stable(struct change *change, const struct command_worker_stable *cmd);
int apply_placement_released(struct change *change, const struct command_placement_released *cmd);
int apply_worker_dead(struct change *change, const struct command_worker_dead *cmd);
int apply_worker_draining(struct change *change, const struct command_worker_draining *cmd);
int apply_worker_undrained(struct change *change, const struct command_worker_undrained *cmd);
int apply_worker_removed(struct change *change, const struct command_worker_removed *cmd);
int apply_connector_put(struct change *change, const struct command_connector_put *cmd);
int apply_connector_deleted(struct change *change, const struct command_connector_deleted *cmd);
int apply_group_put(struct change *change, const struct command_group_put *cmd);
int apply_group_deleted(struct change *change, const struct command_group_deleted *cmd);
int apply_assigned(struct change *change, const struct command_assigned *cmd);
int apply_reported(struct change *change, const struct command_reported *cmd);
int apply_request_kept(struct change *change, const struct command_request_kept *cmd);
int apply_rollout_failed(struct change *change, const struct command_rollout_failed *cmd);
int apply_migration_finished(struct change *change, const struct command_migration_finished *cmd);
