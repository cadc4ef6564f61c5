/* Queries on the secrets, files and libraries that workers lack (docs/internals/replication.md).
 *
 * A worker checks the dependencies of a pipeline only while it has an assignment for it. A worker without a record may
 * therefore lack them too. A `host` is a carrier or a solo. */
#pragma once

#include "coordinator/control/state/state.h"

/* Returns what the worker's current process lacked when it last checked this instance, or NULL. `worker` may be NULL.
 */
const struct missing_dependency *dependencies_missing(const struct instance *instance, const struct worker *worker);
/* Counts the host's pipelines that are known to be unable to run on the worker. */
uint32_t dependencies_count_blocked(const struct instance *host, const struct worker *worker);
/* Returns why the standby cannot take over this pipeline, or NULL if it can or there is no standby. */
const struct missing_dependency *dependencies_standby_obstacle(const struct instance *instance);
/* Returns why a move to the worker would stop the host or one of its working members, or NULL. */
const struct missing_dependency *dependencies_move_obstacle(const struct instance *host, const struct worker *worker);
/* Counts the instances that their standby cannot run, if that worker has started after the primary's. Such an instance
 * must halt a rolling restart of the workers. If the older process lacks a dependency, the restart may be the fix. */
uint32_t dependencies_count_new_obstacles(const struct control *c);
