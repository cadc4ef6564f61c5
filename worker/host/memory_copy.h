/* What an instance remembers, as who begins to follow it needs it (following_begin), written while the data thread goes on: by a copy of the process
 * (common/base/process_copy.h). Data thread. */
#pragma once

#include "worker/host/instance.h"

#define MEMORY_SMALL_BYTES (1u << 20)    /* written or read in a few milliseconds */

struct memory_copy;
struct memory_copy_events {
    void *self;
    /* `bytes` can be taken. NULL: it failed. What the instance has done since memory_copy_begin is not in them. */
    void (*done)(void *self, struct bytes_buffer *bytes);
    /* Before that, in another thread: puts the bytes somewhere. Both are NULL if nobody wants that. */
    void (*store)(void *place, struct bytes bytes);
    void (*drop)(void *place);           /* at the end, in any case */
    void *place;
};

/* NULL, and `place` is left: there is so little that it is better written at once, or the system has no room for another process. */
struct memory_copy *memory_copy_begin(struct instance *instance, const struct memory_copy_events *events);
void memory_copy_forget(struct memory_copy *copy);       /* done is not called; NULL is ignored */
/* As bytes_buffer_free, but much by another thread: 100 MB take the kernel some milliseconds. */
void memory_free_aside(uv_loop_t *loop, struct bytes_buffer *bytes);
