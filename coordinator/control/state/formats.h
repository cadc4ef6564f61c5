/* Queries on a cluster whose nodes run different releases (docs/internals/saved-state.md). */
#pragma once

#include "common/base/version.h"
#include "coordinator/control/state/state.h"

/* Returns the active format. Commands, fields and enum values of a later format must not be proposed or stored. */
uint32_t control_format(const struct control *c);
/* True if the worker's release has `format`. A worker that reports no release is assumed to have it. */
bool worker_supports_format(const struct worker *worker, uint32_t format);
/* Counts the members and workers that keep the cluster from raising its format to `format`. Dead workers do not count.
 * Unless `names` is NULL, adds a name such as "coordinator 2" or "worker w1" for each. */
uint32_t control_older_nodes(const struct control *c, uint32_t format, struct text_list *names);
/* True if the leader should raise the format to CONTROL_FORMAT. */
bool control_may_raise_format(const struct control *c);
/* True if `to` can read the state that `from` sends. Returns true if `from` is NULL. */
static inline bool worker_reads_state_of(const struct worker *to, const struct worker *from)
{
    return from == NULL || version_formats(to->version).standby >= version_formats(from->version).standby;
}
/* Returns the worker of the newest release among those that have a part of the pipeline's state, or NULL. The
 * successors of a change of shards or feeds must be able to read that state. */
const struct worker *group_newest_source(const struct control *c, const struct group *group, const char *pipeline);
