/* Runs a job in a forked child with limits on CPU time, elapsed time and memory. The job reads the coordinator's state
 * as it was at the fork. It cannot block the event loop or change the state. */
#pragma once

#include <uv.h>

#include "coordinator/sessions/backend.h"

/* Starts the job and borrows *job until job->done is called. That callback runs once on the event loop, after this
 * function returns. Each running job occupies one thread of the libuv pool, so the caller must limit their number.
 * Returns ERR_FULL if the fork fails, in which case job->done is not called. */
MUST_CHECK int sandbox_run(uv_loop_t *loop, struct backend_job *job);

/* A job with `on_written` reads its standard input, and occupies no thread until it has finished. The following
 * functions are for such a job, and do nothing after it has finished or was canceled. */

/* Sends a copy of `input` to the job. Wait for job->on_written before the next call. */
void sandbox_write(struct backend_job *job, struct bytes input);
void sandbox_cancel(struct backend_job *job); /* Ends the child. job->done is still called. */
