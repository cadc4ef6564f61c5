/* Reads parts of the result of instance_write_state. These functions do not verify the checksum. */
#pragma once

#include "worker/runtime/instance.h"

/* Finds the bytes for pipeline_import_share. Returns false if the snapshot is malformed. */
bool snapshot_engine_state(struct bytes snapshot, struct bytes *out);
bool snapshot_has_queued_records(struct bytes snapshot);
bool snapshot_is_unverified(struct bytes snapshot); /* See replication.is_unverified. */
/* Copies everything except the engine's state and the queues from the previous instance of a feed. */
void snapshot_copy_runtime(struct instance *instance, const struct instance *before);
/* Adds the state of a replaced shard that belongs to no partition key. Every successor needs the idempotency keys,
 * but only the heir takes the sink positions. The snapshot must have passed snapshot_engine_state. */
void snapshot_inherit(struct instance *instance, struct bytes snapshot, bool is_heir);
