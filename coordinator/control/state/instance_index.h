/* Matches the instances that a spec describes to those of a group. A replica is identified by its number and a shard by
 * its name, so a shard keeps its instance when others are added, removed or reordered. An instance also belongs to one
 * shared feed or to none, so a pipeline that changes its feed gets a new instance.
 *
 * A position counts the replicas or shards of one pipeline in spec order. */
#pragma once

#include "coordinator/control/state/state.h"

#define POSITION_NONE UINT32_MAX

/* Returns the name of the shard at `position`, which may point into `scratch`, or NULL for a replica. */
const char *instance_shard_name(const struct spec_pipeline *pipeline, uint32_t position, struct text_builder *scratch);

/* Adds the instances of `group`, which may be NULL, to the empty map `index`. */
void instance_index_build(struct map *index, const struct group *group);
/* These return NULL for a new instance. */
struct instance *instance_index_find(const struct map *index, const struct spec_pipeline *pipeline, uint32_t position);
struct instance *instance_index_take(struct map *index, const struct spec_pipeline *pipeline, uint32_t position);
/* Returns the value for instance.replica. A hash shard has the number of its position. Other new shards get the lowest
 * numbers that no existing shard has. */
uint32_t instance_index_number(const struct map *index, const struct spec_pipeline *pipeline, uint32_t position);

/* Returns the position of the instance in a version of its pipeline, or POSITION_NONE. */
uint32_t instance_position(const struct instance *instance, const struct spec_pipeline *pipeline);
