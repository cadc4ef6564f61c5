/* The event loop with its deferred tasks, timers and signals.
 *
 * On shutdown, the registered members close their streams. uv_run then returns because no active handle is left. */
#include "common/net/loop.h"

#include <signal.h>
#include <sys/resource.h>
#include <time.h>

#include "common/base/clock.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/net/internal.h"
#include "common/net/tls.h"
#include "common/net/websocket_codec.h"

#define DESCRIPTORS_RESERVE 192u /* Reserved for files, brokers and peers. */
#define DIALS_RESERVE 2048u
#define DESCRIPTORS_PER_CONNECTION (1 + WEBSOCKET_CODEC_DESCRIPTORS) /* Any client may upgrade to a WebSocket. */

struct net_timer {
    uv_timer_t uv;
    struct list node;
    net_timer_fn fn;
    void *arg;
};

struct deferred_call {
    struct loop_task task;
    net_timer_fn fn;
    void *arg;
};

/* ---- Tasks ---- */
void loop_task_init(struct loop_task *task, net_timer_fn fn, void *arg)
{
    list_init(&task->node);
    task->fn = fn;
    task->arg = arg;
}

/* Tasks use an idle handle, which runs exactly once per iteration. A 0 ms timer could fire again in the same
 * iteration. */
static void run_tasks(uv_idle_t *idle)
{
    struct net_loop *loop = container_of(idle, struct net_loop, task_runner);
    struct list batch; /* Tasks posted while this batch runs wait for the next iteration. */
    list_init(&batch);
    while (!list_is_empty(&loop->tasks)) {
        struct list *node = loop->tasks.next;
        list_remove(node);
        list_append(&batch, node);
    }
    while (!list_is_empty(&batch)) {
        struct loop_task *task = container_of(batch.next, struct loop_task, node);
        list_remove(&task->node);
        task->fn(task->arg);
    }
    if (list_is_empty(&loop->tasks)) uv_idle_stop(idle);
}

void loop_task_post(struct net_loop *loop, struct loop_task *task)
{
    if (!list_is_empty(&task->node)) return;
    list_append(&loop->tasks, &task->node);
    uv_idle_start(&loop->task_runner, run_tasks); /* Does nothing if the handle is already active. */
}

void loop_task_cancel(struct loop_task *task)
{
    list_remove(&task->node);
}

static void run_deferred(void *arg)
{
    struct deferred_call *call = arg;
    net_timer_fn fn = call->fn;
    void *fn_arg = call->arg;
    free(call);
    fn(fn_arg);
}

void net_loop_defer(struct net_loop *loop, net_timer_fn fn, void *arg)
{
    struct deferred_call *call = mem_zalloc(sizeof *call);
    call->fn = fn;
    call->arg = arg;
    loop_task_init(&call->task, run_deferred, call);
    loop_task_post(loop, &call->task);
}

/* ---- Shutdown ---- */
void loop_member_add(struct net_loop *loop, struct loop_member *member, void (*on_stop)(struct loop_member *member))
{
    member->on_stop = on_stop;
    list_append(&loop->members, &member->node);
}

void loop_member_remove(struct loop_member *member)
{
    list_remove(&member->node);
}

void net_loop_stop(struct net_loop *loop)
{
    if (loop->is_stopping) return;
    loop->is_stopping = true;
    for (int i = 0; loop->has_signals && i < NET_SIGNALS_COUNT; i++) uv_signal_stop(&loop->signals[i]);
    LIST_EACH (node, &loop->timers) uv_unref((uv_handle_t *)&container_of(node, struct net_timer, node)->uv);
    struct list stopping; /* Use a separate list, because on_stop may remove any member, including its own. */
    list_init(&stopping);
    while (!list_is_empty(&loop->members)) {
        struct list *node = loop->members.next;
        list_remove(node);
        list_append(&stopping, node);
    }
    while (!list_is_empty(&stopping)) {
        struct loop_member *member = container_of(stopping.next, struct loop_member, node);
        list_remove(&member->node);
        member->on_stop(member);
    }
}

/* ---- Open, run, close ---- */
/* Tries to raise the soft open file limit to fit `connections_max`. Returns the number of connections that fit. */
static uint32_t reserve_descriptors(uint32_t connections_max)
{
    struct rlimit limit;
    if (getrlimit(RLIMIT_NOFILE, &limit) != 0) return connections_max;
    rlim_t wanted = connections_max * DESCRIPTORS_PER_CONNECTION + DIALS_RESERVE + DESCRIPTORS_RESERVE;
    if (limit.rlim_cur < wanted) {
        limit.rlim_cur = wanted < limit.rlim_max ? wanted : limit.rlim_max;
        (void)setrlimit(RLIMIT_NOFILE, &limit);
    }
    rlim_t usable = limit.rlim_cur > DESCRIPTORS_RESERVE ? limit.rlim_cur - DESCRIPTORS_RESERVE : limit.rlim_cur / 2;
    rlim_t fitting = usable / DESCRIPTORS_PER_CONNECTION;
    return fitting < connections_max ? (uint32_t)fitting : connections_max;
}

int net_loop_open(struct net_loop **out, const struct net_loop_options *options)
{
    static const struct net_loop_options defaults = {0};
    if (options == NULL) options = &defaults;
    struct tls_context *tls_clients = NULL;
    struct tls_files files = {.ca = options->tls_ca_file, .cert = options->tls_cert_file, .key = options->tls_key_file};
    int rc = files.ca == NULL && files.cert == NULL ? 0 : tls_context_open(&tls_clients, TLS_CLIENT, &files);
    if (rc != 0) return rc;
    struct net_loop *loop = mem_zalloc(sizeof *loop);
    list_init(&loop->tasks);
    list_init(&loop->members);
    list_init(&loop->persistent_calls);
    list_init(&loop->timers);
    loop->tls_clients = tls_clients;
    loop->accepted_max =
        reserve_descriptors(options->connections_max == 0 ? LIMIT_CONNECTIONS_MAX : options->connections_max);
    signal(SIGPIPE, SIG_IGN);
    signal(SIGXFSZ, SIG_IGN); /* Report a limit on the file size as a write error. */
    INVARIANT(uv_loop_init(&loop->uv) == 0);
    uv_idle_init(&loop->uv, &loop->task_runner);
    uv_prepare_init(&loop->uv, &loop->before_wait);
    *out = loop;
    return 0;
}

uv_loop_t *net_loop_uv(struct net_loop *loop)
{
    return &loop->uv;
}

void net_loop_run(struct net_loop *loop)
{
    uv_run(&loop->uv, UV_RUN_DEFAULT);
}

static void set_true(void *arg)
{
    *(bool *)arg = true;
}
/* Checks the stop condition just before the loop polls. Timers run earlier in the iteration, so the loop could
 * otherwise block forever after the last timer has fired. */
static void on_before_wait(uv_prepare_t *prepare)
{
    struct net_loop *loop = container_of(prepare, struct net_loop, before_wait);
    if (*loop->is_done || loop->is_timed_out) uv_stop(&loop->uv);
}

int net_loop_run_until(struct net_loop *loop, const bool *is_done, uint64_t timeout_ms)
{
    struct net_timer *timer = net_timer_start(loop, timeout_ms, 0, set_true, &loop->is_timed_out);
    loop->is_done = is_done;
    loop->is_timed_out = false;
    uv_prepare_start(&loop->before_wait, on_before_wait);
    while (!*is_done && !loop->is_timed_out) uv_run(&loop->uv, UV_RUN_ONCE);
    uv_prepare_stop(&loop->before_wait);
    net_timer_stop(&timer);
    return *is_done ? 0 : ERR_TIMEOUT;
}

static void close_own_handles(struct net_loop *loop)
{
    uv_close((uv_handle_t *)&loop->task_runner, NULL);
    uv_close((uv_handle_t *)&loop->before_wait, NULL);
    for (int i = 0; loop->has_signals && i < NET_SIGNALS_COUNT; i++) uv_close((uv_handle_t *)&loop->signals[i], NULL);
    LIST_EACH (node, &loop->timers) {
        struct net_timer *timer = container_of(node, struct net_timer, node);
        net_timer_stop(&timer);
    }
}

void net_loop_close(struct net_loop *loop)
{
    if (loop == NULL) return;
    net_loop_stop(loop);
    uv_run(&loop->uv, UV_RUN_DEFAULT);
    close_own_handles(loop);
    uv_run(&loop->uv, UV_RUN_DEFAULT);
    websocket_library_close(loop->websockets);
    map_free(&loop->accepted_by_ip);
    tls_context_close(loop->tls_clients);
    if (uv_loop_close(&loop->uv) == 0) {
        free(loop);
        return;
    }
    /* An open handle still references the loop. Leak the loop to avoid a use after free. */
    log_event(EVENT_INTERNAL_ERROR, "text=%s", log_quote("a handle was still open when its loop was closed"));
}

/* The default TLS context is created on first use, because the system CA store takes 2 MB and most processes never need
 * it. */
struct net_stream *loop_dial(struct net_loop *loop, const struct url *url, struct tls_context *tls,
                             const struct net_stream_events *events, void *self)
{
    if (url->is_tls && tls == NULL && loop->tls_clients == NULL)
        INVARIANT(tls_context_open(&loop->tls_clients, TLS_CLIENT, &(struct tls_files){0}) == 0);
    struct net_stream_target target = {.host = url->host, .port = url->port, .silence_ms = NET_USER_TIMEOUT_MS};
    if (url->is_tls) target.tls = tls != NULL ? tls : loop->tls_clients;
    return net_stream_open(&loop->uv, &target, events, self);
}

/* ---- Timers, signals, time ---- */
static void on_net_timer(uv_timer_t *uv)
{
    struct net_timer *timer = container_of(uv, struct net_timer, uv);
    timer->fn(timer->arg); /* The callback may free the timer. */
}

struct net_timer *net_timer_start(struct net_loop *loop, uint64_t after_ms, uint64_t repeat_ms, net_timer_fn fn,
                                  void *arg)
{
    struct net_timer *timer = mem_zalloc(sizeof *timer);
    timer->fn = fn;
    timer->arg = arg;
    list_append(&loop->timers, &timer->node);
    uv_timer_init(&loop->uv, &timer->uv);
    uv_update_time(&loop->uv); /* Refresh the cached time, or the timer would fire early after a long callback. */
    uv_timer_start(&timer->uv, on_net_timer, after_ms, repeat_ms);
    if (loop->is_stopping) uv_unref((uv_handle_t *)&timer->uv);
    return timer;
}

static void free_timer(uv_handle_t *handle)
{
    free(container_of((uv_timer_t *)(void *)handle, struct net_timer, uv));
}

void net_timer_stop(struct net_timer **timer)
{
    struct net_timer *stopped = *timer;
    *timer = NULL;
    if (stopped == NULL) return;
    list_remove(&stopped->node);
    uv_close((uv_handle_t *)&stopped->uv, free_timer);
}

static void on_signal(uv_signal_t *handle, int number)
{
    struct net_loop *loop = handle->data;
    loop->on_signal(loop->on_signal_arg, number);
}

void net_loop_on_signal(struct net_loop *loop, void (*fn)(void *arg, int signal_number), void *arg)
{
    static const int numbers[NET_SIGNALS_COUNT] = {SIGTERM, SIGINT, SIGHUP};
    loop->on_signal = fn;
    loop->on_signal_arg = arg;
    if (loop->has_signals) return;
    loop->has_signals = true;
    signal(SIGCHLD, SIG_IGN); /* Let the kernel reap children, including orphans inherited as PID 1 of a container. */
    for (int i = 0; i < NET_SIGNALS_COUNT; i++) {
        uv_signal_init(&loop->uv, &loop->signals[i]);
        loop->signals[i].data = loop;
        uv_signal_start(&loop->signals[i], on_signal, numbers[i]);
        uv_unref((uv_handle_t *)&loop->signals[i]);
    }
}

uint64_t net_loop_now_ms(const struct net_loop *loop)
{
    return uv_now(&loop->uv);
}

const char *loop_http_date(struct net_loop *loop)
{
    uint64_t now_s = clock_wall_ms() / 1000;
    if (now_s == loop->date_s) return loop->date;
    time_t time = (time_t)now_s;
    struct tm parts;
    gmtime_r(&time, &parts);
    /* Day and month names are English because the process always uses the C locale. */
    strftime(loop->date, sizeof loop->date, "%a, %d %b %Y %H:%M:%S GMT", &parts);
    loop->date_s = now_s;
    return loop->date;
}
