/* Runs a job in a forked child with limits on CPU time, elapsed time and memory. The job reads the coordinator's state
 * as it was at the fork. It cannot block the event loop or change the state. */
#pragma once

#include <uv.h>

#include "coordinator/sessions/backend.h"

/* Borrows *job until job->done runs: once, on the loop, after this call. Each running job occupies one thread of the
 * libuv pool, so the caller must limit their number. ERR_FULL: fork failed, and job->done never runs. */
MUST_CHECK int sandbox_run(uv_loop_t *loop, struct backend_job *job);
