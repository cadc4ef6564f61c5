/* Passes jobs between an event loop and the thread of a database session. */
#include "worker/connectors/postgres/thread.h"

#include <stdatomic.h>
#include <sys/eventfd.h>
#include <unistd.h>

static void finish_job(struct pg_thread *thread, bool has_succeeded)
{
    if (!has_succeeded) pg_disconnect(&thread->session);
    thread->has_succeeded = has_succeeded;
    atomic_store(&thread->is_done, true);
    (void)uv_async_send(&thread->response);
}

static void thread_main(void *arg)
{
    struct pg_thread *thread = arg;
    for (uv_sem_wait(&thread->request); !atomic_load(&thread->is_closing); uv_sem_wait(&thread->request))
        finish_job(thread, thread->ops->work(thread));
    pg_disconnect(&thread->session);
    atomic_store(&thread->has_exited, true);
    (void)uv_async_send(&thread->response);
}

static void on_handle_closed(uv_handle_t *handle)
{
    struct pg_thread *thread = handle->data;
    if (thread->session.cancel_fd >= 0) (void)close(thread->session.cancel_fd);
    uv_sem_destroy(&thread->request);
    pg_session_free(&thread->session);
    thread->ops->on_closed(thread);
}

static void on_response(uv_async_t *async)
{
    struct pg_thread *thread = async->data;
    if (atomic_load(&thread->has_exited)) {
        (void)uv_thread_join(&thread->id);
        uv_close((uv_handle_t *)async, on_handle_closed);
    } else if (!atomic_load(&thread->is_closing) && atomic_exchange(&thread->is_done, false)) {
        thread->is_busy = false;
        thread->ops->on_done(thread, thread->has_succeeded ? NULL : text_builder_cstr(&thread->session.error));
    }
}

void pg_thread_open(struct pg_thread *thread, uv_loop_t *loop, const struct pg_thread_ops *ops)
{
    thread->ops = ops;
    thread->response.data = thread;
    (void)uv_sem_init(&thread->request, 0);
    (void)uv_async_init(loop, &thread->response, on_response);
}

void pg_thread_run(struct pg_thread *thread)
{
    struct pg_session *session = &thread->session;
    INVARIANT(!thread->is_busy);
    thread->is_busy = true;
    if (session->cancel_fd < 0) session->cancel_fd = eventfd(0, EFD_CLOEXEC);
    if (session->cancel_fd >= 0 && !thread->is_started)
        thread->is_started = thread_create_without_signals(&thread->id, thread_main, thread) == 0;
    if (thread->is_started)
        uv_sem_post(&thread->request);
    else
        finish_job(thread, pg_fail(session, "", "the worker has run out of threads or file descriptors"));
}

void pg_thread_close(struct pg_thread *thread)
{
    atomic_store(&thread->is_closing, true);
    if (!thread->is_started) {
        uv_close((uv_handle_t *)&thread->response, on_handle_closed);
        return;
    }
    (void)eventfd_write(thread->session.cancel_fd, 1);
    uv_sem_post(&thread->request);
}
