/* Inspects the result of instance_write_state without loading it. These functions do not verify the checksum. */
#pragma once

#include "worker/runtime/instance.h"

bool snapshot_has_pending_outputs(struct bytes snapshot);
/* True if the snapshot needs a fence check, but `instance` would not check the session that stores the fence. */
bool snapshot_is_fence_unreachable(struct bytes snapshot, const struct instance *instance);
