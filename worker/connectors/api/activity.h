/* Records which pipeline each thread is executing, so that a crash or a hang can be attributed to that pipeline. */
#pragma once

#include <stdatomic.h>
#include <stdint.h>

struct activity_owner { /* Immutable. The strings are borrowed from the runner. */
    const char *pipeline_id, *label;
    uint64_t epoch;
};
struct activity { /* Written by its own thread and read by the watchdog. */
    _Atomic(const struct activity_owner *) owner; /* NULL outside pipeline code. */
    _Atomic uint64_t progress;
    /* Set while the thread serializes or stores a whole state. The watchdog then counts CPU time as progress. */
    atomic_bool is_writing_snapshot;
};
extern _Thread_local struct activity thread_activity;

/* Call before each bounded unit of a pipeline's work. Calls do not nest. Exclude disk writes and other work whose
 * failure is not the pipeline's fault. */
static inline void activity_begin(const struct activity_owner *owner)
{
    uint64_t progress = atomic_load_explicit(&thread_activity.progress, memory_order_relaxed);
    atomic_store_explicit(&thread_activity.progress, progress + 1, memory_order_relaxed);
    atomic_store_explicit(&thread_activity.owner, owner, memory_order_release);
}
static inline void activity_end(void)
{
    atomic_store_explicit(&thread_activity.owner, (const struct activity_owner *)0, memory_order_relaxed);
}
