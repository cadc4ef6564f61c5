/* Handles the copies of pipeline state and the health conditions that workers list in their heartbeats. */
#pragma once

#include "common/wire/heartbeat.h"
#include "coordinator/control/state/command.h"

/* Returns a COPIES_LISTED command, which the caller owns, or NULL if no instance needs the worker's list. */
struct command *listings_command(const struct control *control, const struct worker *worker,
                                 const struct wire_heartbeat *heartbeat, uint32_t node);
/* Returns the listed copies that the worker must delete. The result points into `arena` and `heartbeat`. The worker's
 * session must be registered in `control`, which proves that this state is newer than the copies. */
struct wire_released listings_released(const struct control *control, const struct worker *worker,
                                       const struct wire_heartbeat *heartbeat, struct arena *arena);
/* Calls `visit` for each connected worker whose list is awaited, possibly several times. */
void listings_each_awaited(const struct control *control, void (*visit)(void *arg, const struct worker *worker),
                           void *arg);
/* Returns a CONDITIONS_REPORTED command, which the caller owns, or NULL if no listed condition must be committed. */
struct command *listings_conditions(const struct control *control, const struct worker *worker,
                                    const struct wire_heartbeat *heartbeat, uint32_t node);
/* Returns a SYNC_WITHDRAWN command, which the caller owns, or NULL if the heartbeat has no new value. */
struct command *listings_withdrawals(const struct control *control, const struct worker *worker,
                                     const struct wire_heartbeat *heartbeat, uint32_t node);
