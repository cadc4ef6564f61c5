/* Functions of the state layer that are private to coordinator/control. */
#pragma once

#include "coordinator/control/state/command.h"

/* ---- objects.c ---- */
/* Appends a slot for the caller to fill. The slot owns no memory. */
struct history_event *history_append(struct control *c);
void instance_delete(struct instance *instance);
void migration_free(struct migration *migration);
void worker_free(struct worker *worker);
void removed_worker_free(struct removed_worker *removed);
void connector_free(struct connector *connector);
/* Frees per-pipeline connector lists. */
void uses_free(struct text_list *connectors, uint32_t count);
void group_free(struct group *group);
void instance_rename(struct instance *instance); /* Recomputes the name after a spec change. */
/* Updates the instance's membership in control.standbys_wanted. Call after a change to its status, has_feed or
 * standby. */
void standby_update_wanted(struct control *c, struct instance *instance);

/* ---- queries.c ---- */
/* True if `count` has reached the limit that the command carries (0: unlimited). The check runs during apply, so that
 * concurrent writes cannot exceed the limit together. */
bool is_at_limit(size_t count, uint32_t count_max);
/* True if the planner must check instances with this status. */
bool status_needs_attention(enum instance_status status);
/* True if the instance is on a live worker and is not being updated, removed or moved. A move does not count while it
 * is preparing, if it is a probe or its target is becoming a standby. */
bool instance_is_in_place(const struct instance *instance);
/* True if the primary has the state open and could replicate it to the target of a move. It need not be connected. */
bool instance_can_replicate(const struct instance *instance);
/* True if the source's report shows that the target of its move has reached sync or was lost. */
bool instance_target_report_is_new(const struct instance *instance, const struct worker *worker, uint64_t epoch,
                                   uint64_t standby, uint64_t standby_lost);
bool instance_can_fail_over(const struct instance *instance);
struct unreachable_connector *worker_find_unreachable(const struct worker *worker, const struct instance *instance,
                                                      const char *connector);

/* ---- idempotency.c ---- */
/* Returns ERR_REPEATED if the command's key was already used. */
int idempotency_check(struct control *c, const struct command *command);
void idempotency_claim(struct control *c, const struct command *command); /* Call after the command has succeeded. */
/* Applies COMMAND_REQUEST_RECORDED at log index `index`. */
int idempotency_record_response(struct control *c, const struct command *command, uint64_t index);
int idempotency_restore(struct control *c, const struct json *line);
void idempotency_free(struct control *c);
