/* Collects the syncs of a loop iteration, runs them, and measures their duration. */
#include "worker/replication/sync_batch.h"

#include <stdatomic.h>

#include "common/base/clock.h"

#define OVERLAP_MS 1u /* Faster syncs run in sequence, because each costs little more than starting a thread. */
#define THREADS_MAX 128u
#define GATHER_MS_MAX 100u
#define GATHER_BYTES_MAX (8u << 20)

struct run {
    struct list *tasks;
    _Atomic(struct list *) next;
};

/* Returns false if all tasks have been taken. */
static bool run_next(struct run *run)
{
    struct list *node = run->next;
    while (node != run->tasks && !atomic_compare_exchange_weak(&run->next, &node, node->next)) continue;
    if (node == run->tasks) return false;
    struct sync_task *task = container_of(node, struct sync_task, node);
    task->run(task);
    return true;
}

static void run_remaining(void *run)
{
    while (run_next(run)) continue;
}

/* If a thread cannot be started, the others take its task. */
static void run_overlapped(struct run *run)
{
    uv_thread_t threads[THREADS_MAX];
    uint32_t count = 0;
    for (const struct list *node = run->next; node != run->tasks && node->next != run->tasks; node = node->next)
        if (count < THREADS_MAX && thread_create_without_signals(&threads[count], run_remaining, run) == 0) count++;
    run_remaining(run);
    while (count > 0) (void)uv_thread_join(&threads[--count]);
}

/* Runs one task per step until a step is slow, and then all remaining tasks in one step. `step_ms` is the duration of
 * the previous step. Returns the duration of the longest step. */
static uint64_t run_tasks(struct list *tasks, uint64_t step_ms)
{
    struct run run = {tasks, tasks->next};
    uint64_t longest_ms = 0;
    while (run.next != tasks) {
        uint64_t started_ns = clock_monotonic_ns();
        if (step_ms < OVERLAP_MS)
            (void)run_next(&run);
        else
            run_overlapped(&run);
        step_ms = (clock_monotonic_ns() - started_ns) / 1000000;
        if (step_ms > longest_ms) longest_ms = step_ms;
    }
    return longest_ms;
}

/* A loop iteration reads only a part of a lagging source's records. While further iterations find records, a batch
 * waits for them, at most as long as the previous batch took. It never waits for a source that has nothing ready. */
static bool should_gather(struct sync_batch *batch, uint64_t now_ms)
{
    size_t before = batch->bytes;
    batch->bytes = 0;
    LIST_EACH (node, &batch->tasks) batch->bytes += container_of(node, struct sync_task, node)->bytes;
    uint64_t waited_ms = now_ms - batch->opened_ms;
    return batch->bytes > before && batch->bytes < GATHER_BYTES_MAX && waited_ms < batch->duration_ms &&
           waited_ms < GATHER_MS_MAX;
}

static void record_duration(struct sync_batch *batch, uint64_t duration_ms, uint64_t now_ms)
{
    batch->duration_ms = duration_ms;
    if (duration_ms < SYNC_SLOW_MS) return;
    if (now_ms - duration_ms >= batch->slow_until_ms || duration_ms > batch->slow_ms) batch->slow_ms = duration_ms;
    batch->slow_until_ms = now_ms + SYNC_SLOW_HOLD_MS;
}

/* An idle handle runs after the timers and before the loop polls again. While it is active, polling does not block. */
static void on_idle(uv_idle_t *idle)
{
    struct sync_batch *batch = container_of(idle, struct sync_batch, idle);
    if (should_gather(batch, uv_now(idle->loop))) return;
    (void)uv_idle_stop(idle);
    struct list tasks; /* Takes the place of the batch's list head. */
    list_insert_before(&batch->tasks, &tasks);
    list_remove(&batch->tasks);
    uint64_t duration_ms = run_tasks(&tasks, batch->duration_ms);
    uv_update_time(idle->loop);
    record_duration(batch, duration_ms, uv_now(idle->loop));
    while (!list_is_empty(&tasks)) {
        struct sync_task *task = container_of(tasks.next, struct sync_task, node);
        list_remove(&task->node);
        task->done(task);
    }
}

void sync_batch_add(struct data_thread *thread, struct sync_task *task)
{
    struct sync_batch *batch = &thread->syncs;
    if (sync_task_is_pending(task)) return;
    if (list_is_empty(&batch->tasks)) {
        batch->opened_ms = uv_now(&thread->loop);
        batch->bytes = 0;
        (void)uv_idle_start(&batch->idle, on_idle);
    }
    list_append(&batch->tasks, &task->node);
}
