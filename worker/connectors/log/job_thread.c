/* Passes jobs between an event loop and a thread, which starts with the first job. */
#include "worker/connectors/log/job_thread.h"

#include <fcntl.h>
#include <stdatomic.h>
#include <sys/socket.h>
#include <unistd.h>

static void finish_job(struct job_thread *thread, const char *error)
{
    thread->error = error;
    atomic_store(&thread->is_done, true);
    (void)uv_async_send(&thread->response);
}

static void thread_main(void *arg)
{
    struct job_thread *thread = arg;
    for (uv_sem_wait(&thread->request); !atomic_load(&thread->is_closing); uv_sem_wait(&thread->request))
        finish_job(thread, thread->ops->work(thread));
    thread->ops->on_exit(thread);
    atomic_store(&thread->has_exited, true);
    (void)uv_async_send(&thread->response);
}

static void on_handle_closed(uv_handle_t *handle)
{
    struct job_thread *thread = handle->data;
    uv_sem_destroy(&thread->request);
    thread->ops->on_closed(thread);
}

static void on_response(uv_async_t *async)
{
    struct job_thread *thread = async->data;
    if (atomic_load(&thread->has_exited)) {
        (void)uv_thread_join(&thread->id);
        uv_close((uv_handle_t *)async, on_handle_closed);
    } else if (!atomic_load(&thread->is_closing) && atomic_exchange(&thread->is_done, false)) {
        thread->is_busy = false;
        thread->ops->on_done(thread, thread->error);
    }
}

void job_thread_open(struct job_thread *thread, uv_loop_t *loop, const struct job_thread_ops *ops)
{
    thread->ops = ops;
    thread->response.data = thread;
    (void)uv_sem_init(&thread->request, 0);
    (void)uv_async_init(loop, &thread->response, on_response);
}

void job_thread_run(struct job_thread *thread)
{
    INVARIANT(!thread->is_busy);
    thread->is_busy = true;
    if (!thread->is_started) thread->is_started = thread_create_without_signals(&thread->id, thread_main, thread) == 0;
    if (thread->is_started)
        uv_sem_post(&thread->request);
    else
        finish_job(thread, "the worker has run out of threads");
}

bool job_thread_is_closing(const struct job_thread *thread)
{
    return atomic_load(&thread->is_closing);
}

bool job_thread_watch_socket(struct job_thread *thread, int fd)
{
    int previous = atomic_exchange(&thread->socket, fd < 0 ? 0 : fcntl(fd, F_DUPFD_CLOEXEC, 1));
    if (previous > 0) (void)close(previous);
    return !job_thread_is_closing(thread);
}

void job_thread_close(struct job_thread *thread)
{
    atomic_store(&thread->is_closing, true);
    int watched = atomic_exchange(&thread->socket, 0);
    if (watched > 0) {
        (void)shutdown(watched, SHUT_RDWR);
        (void)close(watched);
    }
    if (thread->is_started)
        uv_sem_post(&thread->request);
    else
        uv_close((uv_handle_t *)&thread->response, on_handle_closed);
}
