/* The formats of stored commands and snapshots that this version can read.
 *
 * control.format is the format of the log from the last FORMAT_RAISED on, or 0 before the first. A leader raises it to
 * CONTROL_FORMAT at once, because coordinators of another format cannot connect. A changed rule for applying a command
 * must depend on control.format, so that replaying an older log gives the same state as before. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/version.h"

/* The oldest supported format, which is that of 0.2.0. */
#define CONTROL_FORMAT_MIN 8u
/* From this format on, a rollback also restores the stored connector. */
#define CONTROL_FORMAT_RESTORES_CONNECTORS 9u
/* From this format on, apply sets standby.lost_at_ms, copies.promoted_epoch and worker.was_loss_planned. */
#define CONTROL_FORMAT_TRACKS_STANDBYS 9u
/* From this format on, a worker gets the state only as a standby. Before, it downloaded and claimed a copy. */
#define CONTROL_FORMAT_MOVES_BY_STANDBY 9u
/* From this format on, keyed replicas are hash shards, and reshard.c changes all shards. */
#define CONTROL_FORMAT_RESHARDS 9u
/* From this format on, instance.sessions is a session list, and instance.previous has at most one program. */
#define CONTROL_FORMAT_RECORDS_SESSIONS 9u
/* From this format on, a pause restarts the pipelines that have no state. */
#define CONTROL_FORMAT_QUEUES_INPUTS 9u
/* From this format on, a quarantine for crashes pauses the instance instead of stopping it. */
#define CONTROL_FORMAT_PAUSES_IN_QUARANTINE 9u
/* From this format on, an in-sync standby stays through an update on the same worker. */
#define CONTROL_FORMAT_EDITS_IN_PLACE 9u
/* From this format on, an acknowledgement covers all causes of a condition, and broker drops in all groups. */
#define CONTROL_FORMAT_MERGES_CONDITIONS 9u

static inline bool control_format_is_obsolete(uint32_t format)
{
    return format != 0 && format < CONTROL_FORMAT_MIN;
}
