/* Inspects the result of instance_write_state without loading it. These functions do not verify the checksum. */
#pragma once

#include "worker/runtime/instance.h"

/* Finds the bytes for pipeline_import_share. Returns false if the snapshot is malformed. */
bool snapshot_engine_state(struct bytes snapshot, struct bytes *out);
bool snapshot_has_pending_outputs(struct bytes snapshot);
bool snapshot_is_unverified(struct bytes snapshot); /* See replication.is_unverified. */
