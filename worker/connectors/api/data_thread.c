/* Starts and joins data threads, and queues their connection attempts. */
#include "worker/connectors/api/data_thread.h"

#include <signal.h>

#include "common/base/mem.h"
#include "worker/connectors/api/activity.h"

_Thread_local struct activity thread_activity;

void thread_task_run(void *self, struct mailbox_item *item)
{
    (void)self;
    struct thread_task *task = container_of(item, struct thread_task, item);
    task->run(task);
}
static void thread_main(void *arg)
{
    struct data_thread *thread = arg;
    list_init(&thread->syncs.tasks);
    (void)uv_idle_init(&thread->loop, &thread->syncs.idle);
    (void)uv_run(&thread->loop, UV_RUN_DEFAULT);
}
int thread_create_without_signals(uv_thread_t *id, uv_thread_cb run, void *arg)
{
    sigset_t all, before;
    (void)sigfillset(&all);
    (void)pthread_sigmask(SIG_BLOCK, &all, &before);
    int rc = uv_thread_create(id, run, arg);
    (void)pthread_sigmask(SIG_SETMASK, &before, NULL);
    return rc;
}
int data_thread_start(struct data_thread **out)
{
    struct data_thread *thread = mem_zalloc(sizeof *thread);
    list_init(&thread->connect_queue);
    list_init(&thread->breakers);
    list_init(&thread->syncs.sources);
    list_init(&thread->loaders);
    rng_init(&thread->rng, rng_seed_from_system());
    if (uv_loop_init(&thread->loop) != 0) {
        free(thread);
        return ERR_IO;
    }
    int rc = mailbox_open(&thread->mailbox, &thread->loop, thread_task_run, thread);
    if (rc == 0 && thread_create_without_signals(&thread->id, thread_main, thread) != 0) {
        mailbox_close(thread->mailbox, NULL, NULL);
        (void)uv_run(&thread->loop, UV_RUN_DEFAULT);
        rc = ERR_IO;
    }
    if (rc != 0) {
        (void)uv_loop_close(&thread->loop);
        free(thread);
        return rc;
    }
    thread->is_running = true;
    *out = thread;
    return 0;
}
struct exit_task {
    struct thread_task task;
    struct data_thread *thread;
};
static void on_exit_task(struct thread_task *task)
{
    struct exit_task *exit_task = container_of(task, struct exit_task, task);
    uv_close((uv_handle_t *)&exit_task->thread->syncs.idle, NULL);
    mailbox_close(exit_task->thread->mailbox, NULL, NULL); /* Closing the last handle ends the loop. */
    free(exit_task);
}
void data_thread_join(struct data_thread *thread)
{
    if (thread == NULL) return;
    struct exit_task *task = mem_zalloc(sizeof *task);
    task->task.run = on_exit_task;
    task->thread = thread;
    data_thread_post(thread, &task->task);
    (void)uv_thread_join(&thread->id);
    INVARIANT(uv_loop_close(&thread->loop) == 0);
    free(thread);
}

/* ---- Connect permits ---- */
static void permits_grant(struct data_thread *thread)
{
    if (thread->is_granting) return;
    thread->is_granting = true;
    while (thread->connects < DATA_THREAD_CONNECTS_MAX && !list_is_empty(&thread->connect_queue)) {
        struct connect_permit *permit = container_of(thread->connect_queue.next, struct connect_permit, node);
        list_remove(&permit->node);
        permit->is_queued = false;
        permit->is_granted = true;
        thread->connects++;
        permit->on_granted(permit);
    }
    thread->is_granting = false;
}
void connect_permit_request(struct data_thread *thread, struct connect_permit *permit)
{
    if (permit->is_queued || permit->is_granted) return;
    permit->is_queued = true;
    list_append(&thread->connect_queue, &permit->node);
    permits_grant(thread);
}
void connect_permit_release(struct data_thread *thread, struct connect_permit *permit)
{
    if (permit->is_queued) list_remove(&permit->node);
    if (permit->is_granted) thread->connects--;
    permit->is_queued = permit->is_granted = false;
    permits_grant(thread);
}
