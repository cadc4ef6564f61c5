/* Adds a database session and its cancellation to a job thread. */
#include "worker/connectors/postgres/thread.h"

#include <sys/eventfd.h>
#include <unistd.h>

static struct pg_thread *thread_of(struct job_thread *jobs)
{
    return container_of(jobs, struct pg_thread, jobs);
}

static const char *work(struct job_thread *jobs)
{
    struct pg_thread *thread = thread_of(jobs);
    if (thread->session.cancel_fd < 0) return "the worker has run out of file descriptors";
    if (thread->ops->work(thread)) return NULL;
    pg_disconnect(&thread->session);
    return text_builder_cstr(&thread->session.error);
}

static void disconnect(struct job_thread *jobs)
{
    pg_disconnect(&thread_of(jobs)->session);
}

static void on_done(struct job_thread *jobs, const char *error)
{
    thread_of(jobs)->ops->on_done(thread_of(jobs), error);
}

static void on_closed(struct job_thread *jobs)
{
    struct pg_thread *thread = thread_of(jobs);
    if (thread->session.cancel_fd >= 0) (void)close(thread->session.cancel_fd);
    pg_session_free(&thread->session);
    thread->ops->on_closed(thread);
}

void pg_thread_open(struct pg_thread *thread, uv_loop_t *loop, const struct pg_thread_ops *ops)
{
    static const struct job_thread_ops job_ops = {work, disconnect, on_done, on_closed};
    thread->ops = ops;
    job_thread_open(&thread->jobs, loop, &job_ops);
}

void pg_thread_run(struct pg_thread *thread)
{
    if (thread->session.cancel_fd < 0) thread->session.cancel_fd = eventfd(0, EFD_CLOEXEC);
    job_thread_run(&thread->jobs);
}

void pg_thread_close(struct pg_thread *thread)
{
    job_thread_close(&thread->jobs);
    if (thread->session.cancel_fd >= 0) (void)eventfd_write(thread->session.cancel_fd, 1);
}
