/* The state of one moment, written while the loop goes on: fork(2) freezes it, the copy of the process writes it into a pipe, and a
 * thread reads that. The kernel copies only the pages that change meanwhile, so the loop is held for the fork alone: about a
 * millisecond for each 30 MiB of the process. */
#pragma once

#include <sys/types.h>

#include "common/base/bytes.h"
#include "common/base/err.h"

struct process_copy {         /* zeroed: none is under way */
    pid_t process;
    int pipe;                 /* to read from */
};

/* Appends the state to *out, in the copy: of locks it may need those of malloc alone. Returns 0, or an error. */
typedef int (*process_copy_fn)(void *self, struct bytes_buffer *out);

/* On the loop. ERR_FULL: the system has no room for another process. */
MUST_CHECK int process_copy_begin(struct process_copy *copy, process_copy_fn write, void *self);
/* process_copy_begin runs the child at background priority. A child with a deadline needs normal priority. */
enum process_copy_priority { PROCESS_COPY_BACKGROUND, PROCESS_COPY_NORMAL };
MUST_CHECK int process_copy_begin_with(struct process_copy *copy, enum process_copy_priority priority,
                                       process_copy_fn write, void *self);
/* In any thread; waits for all of it and ends the copy. The caller owns *out. ERR_CLOSED: the other process died before it was done. */
MUST_CHECK int process_copy_finish(struct process_copy *copy, struct bytes_buffer *out);
