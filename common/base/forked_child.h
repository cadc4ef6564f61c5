/* Serializes a point-in-time snapshot without blocking the event loop. A forked child writes its copy-on-write view of
 * the state to a pipe, and a thread of the parent reads the pipe. The loop pauses only for fork(2), which takes about 1
 * ms per 30 MiB of process memory. */
#pragma once

#include <sys/types.h>

#include "common/base/bytes.h"
#include "common/base/err.h"

struct forked_child { /* Zeroed when no child is running. */
    pid_t process;
    int pipe; /* Read end of the pipe. */
};

/* Runs in the child and appends the result to *out. It may call malloc but must not take any other lock. Returns 0 or
 * an error code. */
typedef int (*forked_child_fn)(void *self, struct bytes_buffer *out);

/* Forks the child. Call this on the loop thread. Returns ERR_FULL if the process or its pipe cannot be created. */
MUST_CHECK int forked_child_start(struct forked_child *child, forked_child_fn write, void *self);
/* forked_child_start runs the child at background priority. A child with a deadline needs normal priority. The
 * descriptor `input` becomes the standard input of the child, unless it is -1. */
enum forked_child_priority { FORKED_CHILD_BACKGROUND, FORKED_CHILD_NORMAL };
MUST_CHECK int forked_child_start_with(struct forked_child *child, enum forked_child_priority priority, int input,
                                       forked_child_fn write, void *self);
/* Blocks until the whole result is read, and reaps the child. May run on any thread. The caller owns *out. Returns
 * ERR_CLOSED if the child exited without a complete result. */
MUST_CHECK int forked_child_finish(struct forked_child *child, struct bytes_buffer *out);
