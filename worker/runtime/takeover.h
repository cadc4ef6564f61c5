/* Identifies the session that stores an instance's fence. The steps of a takeover are declared in runtime.h. */
#pragma once

#include "worker/runtime/instance.h"

/* Returns a hash of the session's id and address, or 0 if the instance cannot use a fence. */
uint64_t takeover_fence_session(const struct instance *instance);
