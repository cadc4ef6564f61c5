/* Starts and joins data threads, and queues their connection attempts. */
#include "worker/connector/data_thread.h"

#include <signal.h>

#include "common/base/mem.h"

void thread_task_run(void *self, struct mailbox_item *item)
{
    (void)self;
    struct thread_task *task = container_of(item, struct thread_task, item);
    task->run(task);
}
static void thread_main(void *arg)
{
    struct data_thread *thread = arg;
    (void)uv_run(&thread->loop, UV_RUN_DEFAULT);
}
/* Creates the thread with all signals blocked, so that only the control loop receives them. */
static int thread_create_without_signals(struct data_thread *thread)
{
    sigset_t all, before;
    (void)sigfillset(&all);
    (void)pthread_sigmask(SIG_BLOCK, &all, &before);
    int rc = uv_thread_create(&thread->id, thread_main, thread);
    (void)pthread_sigmask(SIG_SETMASK, &before, NULL);
    return rc;
}
int data_thread_start(struct data_thread **out)
{
    struct data_thread *thread = mem_zalloc(sizeof *thread);
    list_init(&thread->connect_queue);
    list_init(&thread->gates);
    rng_init(&thread->rng, rng_seed_from_system());
    if (uv_loop_init(&thread->loop) != 0) {
        free(thread);
        return ERR_IO;
    }
    int rc = mailbox_open(&thread->mailbox, &thread->loop, thread_task_run, thread);
    if (rc == 0 && thread_create_without_signals(thread) != 0) {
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
static void turns_give(struct data_thread *thread)
{
    if (thread->is_giving) return;
    thread->is_giving = true;
    while (thread->connects < DATA_THREAD_CONNECTS_MAX && !list_is_empty(&thread->connect_queue)) {
        struct connect_turn *turn = container_of(thread->connect_queue.next, struct connect_turn, node);
        list_remove(&turn->node);
        turn->is_queued = false;
        turn->is_held = true;
        thread->connects++;
        turn->on_turn(turn);
    }
    thread->is_giving = false;
}
void connect_turn_request(struct data_thread *thread, struct connect_turn *turn)
{
    if (turn->is_queued || turn->is_held) return;
    turn->is_queued = true;
    list_append(&thread->connect_queue, &turn->node);
    turns_give(thread);
}
void connect_turn_end(struct data_thread *thread, struct connect_turn *turn)
{
    if (turn->is_queued) list_remove(&turn->node);
    if (turn->is_held) thread->connects--;
    turn->is_queued = turn->is_held = false;
    turns_give(thread);
}
