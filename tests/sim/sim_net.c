/* Implements the event loop of common/net on virtual time. The simulator links this file instead of loop.c. The real
 * stream, HTTP and WebSocket code runs on top of it and of sim_uv.c. */
#include "tests/sim/sim_wire.h"

#include <stdio.h>
#include <stdlib.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/net/internal.h"
#include "common/net/websocket_codec.h"

struct net_timer {
    struct list node; /* Linked into loop->timers until the timer is stopped. */
    struct virtual_loop *loop;
    uint64_t repeat_ms;
    net_timer_fn fn;
    void *arg;
    struct wire_call *call; /* NULL after a one-shot timer has fired. */
};

static struct virtual_loop *virtual_of(struct net_loop *loop)
{
    return container_of(loop, struct virtual_loop, loop);
}

/* ---- Tasks for the next loop iteration ---- */
static void run_tasks(struct virtual_loop *loop)
{
    struct list batch;
    list_init(&batch);
    while (!list_is_empty(&loop->loop.tasks)) {
        struct list *node = loop->loop.tasks.next;
        list_remove(node);
        list_append(&batch, node);
    }
    while (!list_is_empty(&batch)) {
        struct loop_task *task = container_of(batch.next, struct loop_task, node);
        list_remove(&task->node);
        task->fn(task->arg);
    }
}
static void on_iteration(void *arg);
static void schedule_iteration(struct virtual_loop *loop)
{
    if (loop->is_scheduled || loop->is_dead || list_is_empty(&loop->loop.tasks)) return;
    loop->is_scheduled = true;
    (void)wire_call(loop, 0, false, on_iteration, loop);
}
static void on_iteration(void *arg)
{
    struct virtual_loop *loop = arg;
    loop->is_scheduled = false;
    run_tasks(loop);
    schedule_iteration(loop);
}
void loop_task_init(struct loop_task *task, net_timer_fn fn, void *arg)
{
    list_init(&task->node);
    task->fn = fn;
    task->arg = arg;
}
void loop_task_post(struct net_loop *net_loop, struct loop_task *task)
{
    struct virtual_loop *loop = virtual_of(net_loop);
    if (!list_is_empty(&task->node)) return;
    list_append(&net_loop->tasks, &task->node);
    schedule_iteration(loop);
}
void loop_task_cancel(struct loop_task *task)
{
    list_remove(&task->node);
}
struct deferred {
    struct loop_task task;
    net_timer_fn fn;
    void *arg;
};
static void run_deferred(void *arg)
{
    struct deferred *call = arg;
    net_timer_fn fn = call->fn;
    void *fn_arg = call->arg;
    free(call);
    fn(fn_arg);
}
void net_loop_defer(struct net_loop *loop, net_timer_fn fn, void *arg)
{
    struct deferred *call = mem_zalloc(sizeof *call);
    call->fn = fn;
    call->arg = arg;
    loop_task_init(&call->task, run_deferred, call);
    loop_task_post(loop, &call->task);
}

/* ---- Timers ---- */
static void on_timer(void *arg)
{
    struct net_timer *timer = arg;
    timer->call = timer->repeat_ms == 0 ? NULL : wire_call(timer->loop, timer->repeat_ms, true, on_timer, timer);
    timer->fn(timer->arg);
}
struct net_timer *net_timer_start(struct net_loop *loop, uint64_t after_ms, uint64_t repeat_ms, net_timer_fn fn,
                                  void *arg)
{
    struct net_timer *timer = mem_zalloc(sizeof *timer);
    *timer = (struct net_timer){.loop = virtual_of(loop), .repeat_ms = repeat_ms, .fn = fn, .arg = arg};
    list_append(&loop->timers, &timer->node);
    timer->call = wire_call(timer->loop, after_ms, true, on_timer, timer);
    return timer;
}
void net_timer_stop(struct net_timer **timer)
{
    struct net_timer *stopped = *timer;
    if (stopped == NULL) return;
    *timer = NULL;
    list_remove(&stopped->node);
    wire_cancel_call(&stopped->call);
    free(stopped);
}

/* ---- Event loop ---- */
void loop_member_add(struct net_loop *loop, struct loop_member *member, void (*on_stop)(struct loop_member *member))
{
    member->on_stop = on_stop;
    list_append(&loop->members, &member->node);
}
void loop_member_remove(struct loop_member *member)
{
    list_remove(&member->node);
}
struct net_stream *loop_dial(struct net_loop *loop, const struct url *url, struct tls_context *tls UNUSED,
                             const struct net_stream_events *events, void *self)
{
    INVARIANT(!url->is_tls);
    return net_stream_open(&loop->uv, &(struct net_stream_target){.host = url->host, .port = url->port}, events, self);
}
const char *loop_http_date(struct net_loop *loop)
{
    (void)loop;
    return "Thu, 01 Jan 1970 00:00:00 GMT";
}
int net_loop_open(struct net_loop **out, const struct net_loop_options *options)
{
    struct net_loop *loop = &wire_loop_new()->loop;
    (void)options;
    loop->accepted_max = LIMIT_CONNECTIONS_MAX;
    list_init(&loop->tasks);
    list_init(&loop->members);
    list_init(&loop->persistent_calls);
    list_init(&loop->timers);
    *out = loop;
    return 0;
}
uv_loop_t *net_loop_uv(struct net_loop *loop)
{
    return &loop->uv;
}
uint64_t net_loop_now_ms(const struct net_loop *loop)
{
    (void)loop;
    return wire_sim()->now_ms;
}
void net_loop_on_signal(struct net_loop *loop, void (*fn)(void *arg, int signal_number), void *arg)
{
    virtual_of(loop)->on_signal = fn;
    virtual_of(loop)->signal_arg = arg;
}
void net_loop_stop(struct net_loop *loop)
{
    if (loop->is_stopping) return;
    loop->is_stopping = true;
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
int net_loop_run_until(struct net_loop *loop, const bool *is_done, uint64_t timeout_ms)
{
    (void)loop, (void)is_done, (void)timeout_ms;
    UNREACHABLE(); /* The blocking join procedure is not used in the simulation. */
}

/* Completes pending operations and closes all connections immediately. Called only when a process is torn down. */
void net_loop_run(struct net_loop *net_loop)
{
    struct virtual_loop *loop = virtual_of(net_loop);
    while (wire_flush_one(loop) || !list_is_empty(&net_loop->tasks) || wire_end_one_connection(loop)) run_tasks(loop);
}
void net_loop_close(struct net_loop *loop)
{
    map_free(&loop->accepted_by_ip);
    websocket_library_close(loop->websockets);
    loop->websockets = NULL;
    virtual_of(loop)->is_dead = true;
}
/* Frees the loop and any timers that the killed process left running. */
void wire_loop_free(struct virtual_loop *loop)
{
    LIST_EACH (node, &loop->loop.timers) free(container_of(node, struct net_timer, node));
    free(loop);
}
