/* Adapts a state restored from a backup to a new cluster. The old coordinators and workers are removed and must
 * register again. Pipelines keep their ids, and therefore their broker sessions and queued messages. They are
 * reassigned at much higher epochs, which fences any worker that still runs them for the old cluster. */
#pragma once

#include "coordinator/control/state/state.h"

void control_move_to_new_cluster(struct control *c, const char *cluster_id, uint64_t now_ms);
/* Call first if log entries were lost, in which the instances may have started or been updated. A new instance then
 * waits for a copy of its state instead of starting empty, and no instance returns to the version before an update. */
void control_assume_lost_progress(struct control *c);
/* Call before control_move_to_new_cluster if the log is complete. The copy of a last primary then needs no standby's
 * copy to confirm it. */
void control_assume_complete_log(struct control *c);
