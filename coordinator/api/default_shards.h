/* A new pipeline that reads a partitioned log gets one shard per partition if its program allows it. The count is
 * stored in the spec, and stays until a client sets `shards`. */
#pragma once

#include "common/vpl/program/program.h"
#include "coordinator/control/state/state.h"

/* Copies the stored count to each pipeline of `spec` that leaves its division open. `group` may be NULL. */
void default_shards_inherit(struct spec *spec, const struct group *group);
/* Returns the body of the worker request that counts the partitions for a new pipeline, or "" if the default does not
 * apply. `program` was compiled from it with `options`. Call it only in a job (job.h). */
const char *default_shards_probe(struct arena *arena, const struct spec_pipeline *pipeline,
                                 const struct program *program, struct vpl_options options);
