/* The state changes from which command handlers are built. Private to coordinator/control. */
#pragma once

#include "coordinator/control/apply/apply.h"
#include "coordinator/control/state/copies.h"
#include "coordinator/control/state/state_internal.h"

struct change { /* Context for applying one command. */
    struct control *c;
    uint64_t index;
    const struct command *cmd;
    struct map feeds; /* The ids of the carriers that change_settle must process. */
    struct map groups; /* The ids of their groups, and of the groups whose rollout may advance. */
};

/* ---- history.c ---- */
/* Adds a history event and copies all strings. `detail` is a serialized JSON object, or NULL for {}. */
void history_add(struct change *change, enum history_kind kind, enum subject_type type, const char *subject_id,
                 const char *why, const char *detail);
void history_add_instance(struct change *change, enum history_kind kind, const struct instance *instance,
                          const char *why);
/* Adds an event that explains why an instance is not running. Repeats of the same error are suppressed until the
 * instance runs again. */
void history_add_error(struct change *change, enum history_kind kind, struct instance *instance, const char *why);
/* Writes the failover statistics of a lost worker into the open JSON object. */
void history_put_failover(struct json_writer *w, const struct control *c, const struct worker *lost);

/* ---- migration.c ---- */
void migration_open(struct change *change, struct instance *instance, const char *id, enum move_reason reason);
void migration_retarget(struct change *change, struct instance *instance);
/* Closes the instance's migration record, if any. A NULL `error` means success. */
void migration_end(struct change *change, struct instance *instance, const char *error);
void migration_prune(struct control *c, uint64_t finished_before_ms);

/* ---- instance.c ---- */
/* Schedules the instance's feed and rollout for change_settle. */
void instance_touch(struct change *change, const struct instance *instance);
void instance_drop_prepared(struct change *change, struct instance *instance); /* See sharing.prepared_worker. */
void instance_clear_source_program(struct instance *instance);
void worker_mark_desired_changed(struct change *change, struct worker *worker);
void group_mark_desired_changed(struct change *change, const struct group *group); /* Applies to all its workers. */
/* Updates the history of each shard, and resends the list of shards. Call it whenever the group's spec has changed. */
void shard_history_update(struct change *change, const struct group *group);
/* Allocates a new epoch. This drops any standby, whose epoch would no longer be the highest. */
uint64_t instance_next_epoch(struct change *change, struct instance *instance);
struct instance *instance_new(struct change *change, struct group *group, uint32_t pipeline, uint32_t replica,
                              const char *pipeline_id);
/* Unlinks and frees an instance. The caller must remove it from group->instances. */
void instance_remove(struct change *change, struct instance *instance, const char *why);
void instance_set_status(struct change *change, struct instance *instance, enum instance_status status,
                         const char *error);
/* Sets the current worker. NULL unassigns the instance. */
void instance_place(struct change *change, struct instance *instance, struct worker *worker);
void instance_note_worker(struct instance *instance, const struct worker *worker); /* Accepts NULL. */
/* Sets the target of a move. Pass NULL and 0 to clear it. */
void instance_set_target(struct change *change, struct instance *instance, struct worker *target, uint64_t epoch);
void instance_assign(struct change *change, struct instance *instance, struct worker *target, enum move_reason reason,
                     const char *migration_id);
/* Makes the target's epoch current and ends the migration with `error` (NULL for success). The caller must then call
 * instance_place. */
void instance_take_over(struct change *change, struct instance *instance, const char *error);
/* True if the instance has a move target that can start once the current worker stops. A target that has yet to become
 * the confirmed standby does not qualify. */
bool instance_has_usable_target(const struct instance *instance);
/* Ends the migration and clears the target. */
void instance_end_move(struct change *change, struct instance *instance, const char *why);
/* Ends a move whose source is gone by placing the instance on the target, which is still waiting for a connector. */
void instance_settle_on_target(struct change *change, struct instance *instance);
/* Aborts any move and unassigns the instance from its worker. */
void instance_unplace(struct change *change, struct instance *instance, enum instance_status status, const char *why);
/* Applies the moves that are still valid and returns their number. */
uint32_t moves_apply(struct change *change, const struct command_move *moves, uint32_t count);

uint64_t instance_backoff_ms(uint32_t failures); /* Returns the retry delay after consecutive failures. */
/* Starts a failover to `target` at `epoch`. The target connects immediately. */
void instance_fail_over(struct change *change, struct instance *instance, struct worker *target, uint64_t epoch,
                        const char *migration_id);
/* Starts a planned move to the former standby `target`. The current worker stops gracefully first. */
void instance_switch(struct change *change, struct instance *instance, struct worker *target, uint64_t epoch,
                     enum move_reason reason, const char *migration_id);
void instance_set_oom_count(struct change *change, struct instance *instance, uint32_t count);
/* Resets the instance's out-of-memory count. */
void quarantine_reset(struct change *change, struct instance *instance);
void quarantine_clear(struct quarantine *quarantine);

/* ---- apply_dependencies.c ---- */
/* Stores or removes the worker's record if the report shows whether it has the instance's dependencies. */
void dependencies_reported(struct change *change, struct instance *instance, const struct worker *worker,
                           const struct command_report *report);
/* Call after a change of the program or its connectors. Keeps only the standby's record, until its next report. */
void dependencies_changed(struct instance *instance);

/* ---- standby.c ---- */
/* Makes the current worker, the target and the standby receive their assignments again. */
void instance_notify_workers(const struct change *change, const struct instance *instance);
/* Drops a standby that lacks dependencies, so that the planner can choose `worker` or an equally good one. Returns
 * false if that is no longer an improvement. */
bool standby_give_way(struct change *change, struct instance *instance, const struct worker *worker);
/* Detaches the standby from its worker, either to drop it or to promote it. */
void standby_release(struct change *change, struct instance *instance);
/* Makes `worker` the standby. Returns false if the instance needs none or the worker is not eligible. */
bool standby_begin(struct change *change, struct instance *instance, struct worker *worker);
/* Drops the standby, if any. `why` may be NULL and is shown until a new standby is in sync. With `is_failure`, the next
 * attempt uses backoff and prefers another worker. */
void standby_end(struct change *change, struct instance *instance, const char *why, bool is_failure);
void standby_avoid_worker(struct standby *standby, const struct worker *worker); /* Adds it to failed_workers. */
/* Drops all standbys hosted by `worker`. They are not replaced for `pause_ms`. */
void standby_end_all(struct change *change, struct worker *worker, const char *why, uint64_t pause_ms);
/* Delay before replacing a standby whose worker ran out of memory. It exceeds QUARANTINE_CLEAR_MS, so that a standby
 * that keeps crashing workers does not get other pipelines quarantined. */
#define STANDBY_PAUSE_MS 20000u
/* Drops the newest standbys of a worker until it is within max_pipelines. */
void standby_evict_excess(struct change *change, struct worker *worker);
/* True if the instance keeps its standby during a planned move whose source stops before it serves `target`. */
bool standby_stays(const struct instance *instance, const struct worker *target, enum move_reason reason);
/* True if the instance keeps its standby because the new assignment is an update on the same worker. */
bool standby_stays_for_edit(const struct instance *instance, const struct worker *target, enum move_reason reason);
/* Gives an in-sync standby an epoch with the desired program and the current sessions. Its replication continues. */
void standby_renew(struct change *change, struct instance *instance);
/* True if the source of this planned move keeps running while it replicates to the target. */
bool standby_moves_state(const struct instance *instance, enum move_reason reason);
/* Handles RUN_PREPARED from a target in TARGET_SYNC_CHECKING. */
void standby_target_prepared(struct change *change, struct instance *instance);
void standby_target_in_sync(struct change *change, struct instance *instance);
/* Makes a target that is in sync the confirmed standby, and drops the previous one. Does nothing for other targets. */
void standby_replace_with_target(struct change *change, struct instance *instance);
/* Makes the worker that has received a stopped copy the primary, which lets its assignment run. */
void standby_promote_served(struct change *change, struct instance *instance);
/* Handles a report from the standby's worker. */
void standby_reported(struct change *change, struct instance *instance, const struct command_report *report);
/* Handles the standby status in a report from the primary. */
void standby_primary_reported(struct change *change, struct instance *instance, const struct worker *worker,
                              const struct command_report *report);

/* ---- worker_status.c ---- */
void worker_set_status(struct change *change, struct worker *worker, enum worker_status status,
                       enum worker_reason reason);
void history_add_worker(struct change *change, enum history_kind kind, const struct worker *worker, const char *why);
/* Marks an empty worker as unhealthy if it was lost, or as drained if it was draining. Call whenever an instance leaves
 * a worker. */
void worker_check_empty(struct change *change, struct worker *worker);

/* ---- takeover.c ---- */
/* Promotes the in-sync standby unconditionally. Use standby_take_over unless it is certain that no move target is
 * running the instance. */
void standby_force_takeover(struct change *change, struct instance *instance, const char *migration_id);
/* Fails over to the standby after the current worker has stopped running the instance. Returns false if there is no
 * usable standby. */
bool standby_take_over(struct change *change, struct instance *instance, const char *migration_id);
/* Stops the source at once if `target` is the in-sync standby and need not check its connectors. Returns false
 * otherwise. */
bool standby_switch(struct change *change, struct instance *instance, struct worker *target, enum move_reason reason,
                    const char *migration_id);
/* Fails over the primaries on an unresponsive worker and drops the standbys that it hosts. */
void standby_exclude_worker(struct change *change, struct worker *worker, uint64_t seed);

/* ---- recovery.c ---- */
/* Aborts the current move or start attempt. The instance falls back to its source or standby if possible, and fails
 * otherwise. With `is_failure`, the next attempt is delayed by backoff. */
void instance_abort(struct change *change, struct instance *instance, const char *error, bool is_failure);
/* Handles an instance that is no longer running on its current worker. */
void instance_lose_source(struct change *change, struct instance *instance, const char *why);
/* Assigns a new epoch after a change of program, settings or connectors. Uses the move target, the current worker or
 * `preferred`. */
void instance_reassign(struct change *change, struct instance *instance, struct worker *preferred);

/* ---- update.c ---- */
/* Copies the instance's program so that changes to the group's spec do not affect it. */
void update_pin_program(struct instance *instance);
/* Saves the current assignment's program before the desired program changes. An assignment must not change within its
 * epoch. */
void update_pin_current_program(struct instance *instance);
void update_unpin_program(struct instance *instance);
void update_assign(struct change *change, struct instance *instance);
void update_start(struct change *change, struct instance *instance);
/* Assigns a postponed update, unless it must still wait. */
void update_resume(struct change *change, struct instance *instance);

/* ---- holders.c ---- */
struct holder *holders_add(struct instance *instance, const struct worker *worker); /* Adds or refreshes a holder. */
void holders_remove(struct change *change, struct instance *instance, struct holder *holder);
/* Makes the worker's copy a spare. */
void holders_add_current(struct instance *instance, const struct worker *worker); /* The worker is writing its copy. */
void holders_demote(struct change *change, struct instance *instance, const char *worker_id);
void holders_forget_listings(struct instance *instance); /* Call when a copy may change. */
/* Records for all instances that a worker's process has ended. With `keeps_disk`, its copies on disk remain. */
void holders_lose_worker(struct change *change, const struct worker *worker, bool keeps_disk);
/* Releases all copies held before an epoch, because the instance no longer has state. */
void holders_release_all(struct change *change, struct instance *instance, uint64_t before_epoch);
/* Names a worker primary and makes all other copies spares. Starts a generation if there is none. */
void holders_name_primary(struct change *change, struct instance *instance, const struct worker *worker,
                          uint64_t epoch);
/* Records that the standby on `worker` is in sync, and releases the spares. */
void holders_confirm_standby(struct change *change, struct instance *instance, const struct worker *worker,
                             uint64_t epoch);
/* Releases the spares that were held before `epoch`. Requires a confirmed standby. */
void holders_release_spares(struct change *change, struct instance *instance, uint64_t epoch);
/* Call when the primary's worker may have to start or stop serving its copy. */
void holders_notify_primary(struct change *change, const struct instance *instance);
/* Exchanges the roles of the primary and of a stopped standby that is reachable, if there is one. */
void holders_prefer_standby(struct change *change, struct instance *instance);
/* Makes the standby's copy a spare, which allows the primary to continue without it. */
void holders_drop_standby(struct change *change, struct instance *instance);
void holders_promote_standby(struct instance *instance); /* Names the confirmed standby primary, if there is one. */
void holders_revert_promotion(struct instance *instance); /* Names the previous primary again, if there is one. */
/* Records that the primary has declined the assignment at `epoch` because it cannot read its copy. */
void holders_note_unreadable(struct instance *instance, const struct worker *worker, uint64_t epoch, const char *why);
/* Names a holder primary, in the generation of the copy that it has listed. */
void holders_continue_from(struct instance *instance, const struct holder *holder);
/* Ends the generation. Returns the holder of the newest reachable copy, which starts the next one, or NULL. */
const struct holder *holders_reset(struct change *change, struct instance *instance);
/* Records that the instance continues from the copy `kept`, or without any if that is NULL. */
void holders_record_loss(struct change *change, const struct instance *instance, const struct holder *kept);
/* Stores the state directory of a worker that has joined before format 11, also for the copies that it is writing. */
void holders_learn_folder(struct change *change, struct worker *worker, uint64_t folder);

/* ---- restored.c ---- */
/* Makes the instance wait until all workers have listed their copies from the cluster `cluster_id`. */
void restored_await_copies(struct change *change, struct instance *instance, const char *cluster_id);
/* Gives the instance the pipeline id of a listed copy. Returns false if that is no longer possible. */
bool restored_adopt_id(struct change *change, struct instance *instance, const char *pipeline_id);
/* Call after a copy was chosen. For replica 0, this can add and remove the other replicas. */
void restored_finish(struct change *change, struct instance *instance);

/* ---- apply_copies.c ---- */
/* Handles a claim in a report for the current or target assignment. A running pipeline claims implicitly. */
void copies_reported(struct change *change, struct instance *instance, const struct worker *worker,
                     const struct command_report *report);
/* Handles a RUN_STALE report. */
void copies_declined(struct change *change, struct instance *instance, const struct worker *worker,
                     const struct command_report *report);
/* Ends the wait for state. If there is still no reachable in-sync copy, resets the state and records the loss. */
void copies_end_wait(struct change *change, struct instance *instance);

/* ---- waiting.c ---- */
void waiting_begin(struct change *change, struct instance *instance, struct waiting *waiting,
                   const struct command_report *report);
void waiting_end(struct waiting *waiting);
/* Records that `worker` could not reach the connector named in `waiting`. */
void waiting_record_unreachable(struct change *change, const struct instance *instance, struct worker *worker,
                                const struct waiting *waiting);

/* ---- handover.c ---- */
enum handover_event {
    HANDOVER_BEGINS, /* A target was assigned. */
    HANDOVER_IS_PREPARED, /* The target reported that it is ready. */
    HANDOVER_SOURCE_GONE, /* The current worker stopped, failed, or was lost, restarted or removed. */
    HANDOVER_ABORTED, /* The move was cancelled. */
    HANDOVER_OVER, /* A new assignment became current. */
    HANDOVER_EVENTS
};
void handover_step(struct change *change, struct instance *instance, enum handover_event event);

/* ---- quarantine.c ---- */
/* Counts an out-of-memory crash against each instance on the worker, and quarantines the cause if it can be identified.
 * Call before the failover. */
void quarantine_record_oom(struct change *change, struct worker *worker);
/* Applies a RUN_CRASHED report. May free the instance. */
void quarantine_record_crash(struct change *change, const struct command_report *report);
/* Resumes a paused instance once the program or the state that crashed has been replaced on its worker. */
void quarantine_end_if_replaced(struct change *change, struct instance *instance);
/* Call when a pipeline is reset or deleted. Gives its feed a new start, because that may have freed enough memory. */
void quarantine_on_state_discarded(struct change *change, struct instance *instance);

/* ---- rollout.c ---- */
/* Pins the current program of each instance that the new spec changes. Call before replacing the group's spec. */
void rollout_pin_changed(struct group *group, const struct spec *spec, const struct text_list *connectors);
/* Starts a rollout. The instances must be in the order of the new spec. */
void rollout_begin(struct change *change, struct group *group);
void rollout_continue(struct change *change, struct group *group); /* Ends and starts the steps that are due. */
/* Rolls out a connector change. `old` holds the previous settings. */
void rollout_connector(struct change *change, struct group *group, const struct connector_spec *old);
/* Call when the instance runs its desired program. The replicas that it replaces may then drain. */
void rollout_running(struct change *change, const struct instance *instance);

/* ---- carriers.c ---- */
/* Adds a new instance to the feed that its spec names. Creates the carrier if there is none. */
void carriers_add_member(struct change *change, struct instance *member);
void carriers_touch(struct change *change, const struct group *group); /* Call when the desired programs change. */
/* Gives each touched carrier the program that its members need. */
void carriers_update(struct change *change, const struct group *group);
void carriers_remove_unused(struct change *change, struct group *group); /* Removes touched carriers without members. */

/* ---- members.c ---- */
/* Advances the touched rollouts and feeds. Call it at the end of a command, and before a worker is freed. It can free
 * instances. */
void change_settle(struct change *change);

/* ---- reshard.c ---- */
void reshard_add(struct instance *instance); /* Call for a new instance, once the removed ones are in its group. */
/* Takes the steps that are due. It can free instances, so call it at the end of a command. */
void reshard_advance(struct change *change, struct group *group);

/* ---- session_records.c ---- */
void session_records_add(struct change *change, struct instance *instance, struct worker *worker,
                         const struct command_report *report);
/* Handles a RUN_RUNNING report with a record, from the current assignment or the target. */
void session_records_running(struct change *change, struct instance *instance, const struct command_report *report);

/* ---- draining.c ---- */
void draining_begin(struct change *change, struct instance *instance); /* Requires instance->program to be set. */
/* Stops a quarantined predecessor, because its successors would otherwise wait forever. Ignores other instances. */
void draining_quarantined(struct change *change, struct instance *instance);
/* Removes a drained instance, or only stops it if its successors need it. Returns false if the
 * instance was not draining. */
bool draining_ended(struct change *change, struct instance *instance);
/* Removes a draining instance that has failed too often, as draining_ended does. Returns false if the failure should be
 * retried. */
bool draining_failed(struct change *change, struct instance *instance, const char *error);

/* ---- deletion.c ---- */
/* Marks the instances that `next` deletes. Call it before `next` replaces the group's spec. */
void deletion_plan(struct group *group, const struct spec *next, bool discards_backlog);
/* Starts a planned deletion. Returns true if the instance must stay until it has removed its alarms. */
bool deletion_start(struct change *change, struct instance *instance);
void deletion_start_group(struct change *change, struct group *group, bool discards_backlog); /* May free the group. */
void deletion_advance(struct change *change, struct group *group); /* Removes what has finished. May free the group. */

/* ---- Command handlers ---- */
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
int apply_connector_probed(struct change *change, const struct command_connector_probed *cmd);
int apply_connector_deleted(struct change *change, const struct command_connector_deleted *cmd);
int apply_group_put(struct change *change, const struct command_group_put *cmd);
int apply_group_deleted(struct change *change, const struct command_group_deleted *cmd);
int apply_group_paused(struct change *change, const struct command_group_paused *cmd);
int apply_state_reset(struct change *change, const struct command_state_reset *cmd);
int apply_assigned(struct change *change, const struct command_assigned *cmd);
int apply_reported(struct change *change, const struct command_reported *cmd);
int apply_sync_withdrawn(struct change *change, const struct command_sync_withdrawn *cmd);
/* Call when a worker joins as a new process. Ends the roles of the copies that a power failure may have outdated. */
void copies_on_restart(struct change *change, struct worker *worker, uint64_t boot);
int apply_copies_listed(struct change *change, const struct command_copies_listed *cmd);
int apply_state_awaited(struct change *change, const struct command_state_awaited *cmd);
int apply_outputs_counted(struct change *change, const struct command_outputs_counted *cmd);
int apply_step_expired(struct change *change, const struct command_step_expired *cmd);
int apply_migration_finished(struct change *change, const struct command_migration_finished *cmd);

/* ---- apply_health.c ---- */
/* Adds occurrences to a condition and replaces its cause. `at_ms` becomes its start if it had no occurrences. */
void health_count(struct instance *instance, enum condition_type type, uint64_t count, const char *cause,
                  uint64_t at_ms);
void health_keep_losses(const struct instance *leaving); /* Moves its losses to a remaining replica or shard. */
/* Call when a new epoch is assigned. Conditions stay visible until the worker has had time to detect them again. */
void health_on_assigned(struct instance *instance, bool is_same_program, uint64_t at_ms);
int apply_conditions_reported(struct change *change, const struct command_conditions_reported *cmd);
int apply_conditions_acknowledged(struct change *change, const struct command_conditions_acknowledged *cmd);
