/* Runs the blocking writes of a data thread's journals together, at the end of the loop iteration. One sync then covers
 * the records of all callbacks. If the disk is slow, temporary threads let the syncs of different journals overlap.
 *
 * The data thread waits for the whole batch, so a write needs no lock. Data thread only. */
#pragma once

#include "worker/connectors/api/data_thread.h"

struct sync_task {
    struct list node; /* The owner calls list_init. It cancels the task with list_remove. */
    size_t bytes; /* The size of the records that the task will write. The owner updates it. */
    void (*run)(struct sync_task *task); /* May run on another thread, beside other tasks. */
    void (*done)(struct sync_task *task); /* Runs on the data thread after the batch. May add the task again. */
};

static inline bool sync_task_is_pending(const struct sync_task *task) /* True from sync_batch_add until `done`. */
{
    return !list_is_empty(&task->node);
}

void sync_batch_add(struct data_thread *thread, struct sync_task *task); /* Does nothing if the task is pending. */
