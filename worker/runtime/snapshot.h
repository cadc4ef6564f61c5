/* Inspects the result of instance_write_state without loading it. These functions do not verify the checksum. */
#pragma once

#include "worker/runtime/instance.h"

bool snapshot_has_pending_outputs(struct bytes snapshot);
bool snapshot_is_unverified(struct bytes snapshot); /* See replication.is_unverified. */
