/* A queue of name lookups that all loops share. A thread exits when the queue is empty. */
#include "common/net/resolver.h"

#include <pthread.h>

#include "common/base/list.h"
#include "common/base/mem.h"

struct lookup {
    struct list node; /* In `queue` until a thread takes the lookup. */
    uv_async_t finished;
    char *host;
    int family, status;
    struct addrinfo *found;
    lookup_done_fn done;
    void *self;
};

/* Protects the queue, the count of threads, and the result of each lookup. */
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct list queue = {&queue, &queue};
static unsigned threads_count;

/* The caller must hold the lock. */
static void finish(struct lookup *lookup, int status, struct addrinfo *found)
{
    list_remove(&lookup->node);
    lookup->status = status;
    lookup->found = found;
    (void)uv_async_send(&lookup->finished);
}

/* Blocks. Uses libuv instead of getaddrinfo, because libuv also encodes international names. */
static int resolve(const char *host, int family, struct addrinfo **out)
{
    /* An initialized loop would need several descriptors. A synchronous request only updates the loop's request count.
     * libuv does not document that, so resolver_test.c covers it. */
    uv_loop_t unused = {0};
    uv_getaddrinfo_t request;
    struct addrinfo hints = {.ai_family = family, .ai_socktype = SOCK_STREAM};
    int rc = uv_getaddrinfo(&unused, &request, NULL, host, NULL, &hints);
    if (rc == 0) *out = request.addrinfo;
    return rc == UV_EINVAL || rc == UV_E2BIG ? UV_EAI_NONAME : rc; /* A malformed name is unknown. */
}

static void *run_queue(void *arg UNUSED)
{
    (void)pthread_mutex_lock(&lock);
    while (!list_is_empty(&queue)) {
        struct lookup *lookup = container_of(queue.next, struct lookup, node);
        struct addrinfo *found = NULL;
        list_remove(&lookup->node);
        (void)pthread_mutex_unlock(&lock);
        int status = resolve(lookup->host, lookup->family, &found);
        (void)pthread_mutex_lock(&lock);
        finish(lookup, status, found);
    }
    threads_count--;
    (void)pthread_mutex_unlock(&lock);
    return NULL;
}

static void on_closed(uv_handle_t *handle)
{
    struct lookup *lookup = handle->data;
    uv_freeaddrinfo(lookup->found);
    free(lookup->host);
    free(lookup);
}

static void on_finished(uv_async_t *finished)
{
    struct lookup *lookup = finished->data;
    (void)pthread_mutex_lock(&lock); /* Waits until the thread has left finish(). */
    uv_close((uv_handle_t *)finished, on_closed);
    (void)pthread_mutex_unlock(&lock);
    lookup->done(lookup->self, lookup->status, lookup->found);
}

struct lookup *resolver_start(uv_loop_t *loop, const char *host, int family, lookup_done_fn done, void *self)
{
    struct lookup *lookup = mem_alloc(sizeof *lookup);
    *lookup = (struct lookup){.host = mem_strdup(host), .family = family, .done = done, .self = self};
    INVARIANT(uv_async_init(loop, &lookup->finished, on_finished) == 0);
    lookup->finished.data = lookup;
    pthread_t thread;
    (void)pthread_mutex_lock(&lock);
    list_append(&queue, &lookup->node);
    if (threads_count < RESOLVER_THREADS_MAX && pthread_create(&thread, NULL, run_queue, NULL) == 0) {
        threads_count++;
        (void)pthread_detach(thread);
    }
    if (threads_count == 0) finish(lookup, UV_EAGAIN, NULL);
    (void)pthread_mutex_unlock(&lock);
    return lookup;
}

void resolver_cancel(struct lookup *lookup)
{
    (void)pthread_mutex_lock(&lock);
    if (!list_is_empty(&lookup->node)) finish(lookup, UV_ECANCELED, NULL);
    (void)pthread_mutex_unlock(&lock);
}
