/* Implements the event loop and connections of common/net on virtual time. The simulator links this file instead of
 * loop.c and connection.c. The real HTTP and WebSocket code runs on top of it. */
#include "tests/sim/sim_wire.h"

#include <stdio.h>
#include <stdlib.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/net/connection.h"
#include "common/net/internal.h"
#include "common/net/listener.h"

struct listener {
    struct wire_port port;
    listener_fn on_accept;
    void *self;
};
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

/* ---- Connections ---- */
static struct wire_stream *stream_of(const struct connection *c)
{
    return (struct wire_stream *)(void *)c->wsi;
}
/* Closes and frees the connection. on_closed is the last callback that the owner receives. */
static void connection_destroy(struct connection *c)
{
    struct net_loop *loop = c->loop;
    if (stream_of(c) != NULL) wire_close(stream_of(c));
    if (c->dial != NULL) dial_abort(c->dial);
    c->dial = NULL;
    c->wsi = NULL;
    c->is_closing = true;
    c->events->on_closed(c->self);
    loop_task_cancel(&c->kill_task);
    list_remove(&c->node);
    if (c->is_accepted) loop->accepted_count--;
    connection_release_ip(c);
    free(c);
}
static void on_data(void *self, struct bytes data)
{
    struct connection *c = self;
    wire_enter(virtual_of(c->loop));
    if (!c->is_finishing && !c->is_closing) c->events->on_data(c->self, data);
}
static void on_end(void *self)
{
    struct connection *c = self;
    wire_enter(virtual_of(c->loop));
    connection_destroy(c);
}
static bool is_reading(const void *self)
{
    return ((const struct connection *)self)->is_input_wanted;
}
static void kill_now(void *arg)
{
    connection_destroy(arg);
}
struct connection *connection_new(struct net_loop *loop, const struct connection_events *events, void *self)
{
    struct connection *c = mem_zalloc(sizeof *c);
    *c = (struct connection){.loop = loop, .events = events, .self = self, .is_input_wanted = true};
    loop_task_init(&c->kill_task, kill_now, c);
    list_append(&loop->connections, &c->node);
    return c;
}
void connection_discard(struct connection *c)
{
    list_remove(&c->node);
    connection_release_ip(c);
    free(c);
}
static void attach(struct connection *c, struct wire_stream *s)
{
    static const struct wire_events events = {.on_data = on_data, .on_end = on_end, .is_reading = is_reading};
    c->wsi = (struct lws *)(void *)s;
    c->was_open = true;
    wire_attach(s, &events, c);
    (void)snprintf(c->local, sizeof c->local, "%s", s->actor->name);
    (void)snprintf(c->peer, sizeof c->peer, "%s", s->peer->actor->name);
}
int connection_adopt(struct connection *c, int fd)
{
    attach(c, wire_stream_at(fd));
    return 0;
}
void connection_abort(struct connection *c)
{
    c->is_closing = true;
    c->deadline_ms = 0;
    loop_task_post(c->loop, &c->kill_task);
}
static void ignore_data(void *self, struct bytes data)
{
    (void)self, (void)data;
}
static void ignore_closed(void *self)
{
    (void)self;
}
void connection_detach(struct connection *c)
{
    static const struct connection_events ignore_events = {.on_data = ignore_data, .on_closed = ignore_closed};
    c->events = &ignore_events;
    c->self = NULL;
}
/* Ends the output and waits for the peer to close. The deadline closes the connection if the peer never does. */
void connection_finish(struct connection *c, uint64_t flush_ms)
{
    c->is_finishing = true;
    if (stream_of(c) == NULL)
        connection_abort(c);
    else
        wire_send(stream_of(c), NULL, 0, true);
    connection_set_deadline(c, flush_ms + 1000);
}
void connections_shorten_close_timeouts(struct net_loop *loop)
{
    (void)loop;
}
void connection_write(struct connection *c, const void *data, size_t length)
{
    if (stream_of(c) != NULL && !c->is_closing) wire_send(stream_of(c), data, length, false);
}
void connection_write_text(struct connection *c, struct text data)
{
    connection_write(c, data.data, data.length);
}
void connection_write_soon(struct connection *c, const void *data, size_t length)
{
    connection_write(c, data, length);
}
size_t connection_unsent_bytes(const struct connection *c)
{
    (void)c;
    return 0; /* The simulated kernel has an unlimited send buffer. */
}
size_t connection_unacknowledged_bytes(const struct connection *c)
{
    /* Data remains unacknowledged only during a network partition. */
    return stream_of(c) != NULL && wire_is_stuck(stream_of(c));
}
void connection_limit_send_buffer(struct connection *c, int bytes_max)
{
    (void)c, (void)bytes_max;
}
void connection_set_input(struct connection *c, bool is_wanted)
{
    c->is_input_wanted = is_wanted;
}
void connection_set_socket_options(int fd)
{
    (void)fd;
}
void connection_release_ip(struct connection *c)
{
    if (!c->counts_for_ip) return;
    c->counts_for_ip = false;
    uintptr_t count = (uintptr_t)map_get_cstr(&c->loop->accepted_by_ip, c->peer);
    if (count > 1)
        map_put_cstr(&c->loop->accepted_by_ip, c->peer, (void *)(count - 1));
    else
        map_remove_cstr(&c->loop->accepted_by_ip, c->peer);
}

/* ---- Deadlines (checked at the same interval as in the real loop) ---- */
static void on_sweep(void *arg)
{
    struct net_loop *loop = arg;
    LIST_EACH (node, &loop->connections) {
        struct connection *c = container_of(node, struct connection, node);
        if (c->deadline_ms == 0 || c->deadline_ms > wire_sim()->now_ms || c->is_closing) continue;
        c->deadline_ms = 0;
        if (c->is_finishing)
            connection_abort(c);
        else if (c->events->on_deadline != NULL)
            c->events->on_deadline(c->self);
    }
}
void connection_set_deadline(struct connection *c, uint64_t after_ms)
{
    c->deadline_ms = after_ms == 0 ? 0 : wire_sim()->now_ms + after_ms;
}

/* ---- Connecting and listening ---- */
struct dial {
    struct wire_dial *wire;
    struct connection *connection;
};
static void on_dialled(void *self, struct wire_stream *s)
{
    struct dial *dial = self;
    struct connection *c = dial->connection;
    free(dial);
    c->dial = NULL;
    if (s == NULL) {
        connection_destroy(c);
        return;
    }
    attach(c, s);
    if (c->events->on_open != NULL) c->events->on_open(c->self);
}
void connection_dial(struct connection *c, const char *host, uint16_t port, bool is_tls)
{
    INVARIANT(!is_tls);
    c->dial = mem_zalloc(sizeof *c->dial);
    c->dial->connection = c;
    c->dial->wire = wire_dial(virtual_of(c->loop), wire_actor(host), port, on_dialled, c->dial);
}
void dial_abort(struct dial *dial)
{
    wire_cancel_dial(dial->wire);
    free(dial);
}
static void on_accept(void *self, struct wire_stream *s)
{
    struct listener *l = self;
    l->on_accept(l->self, (int)s->index, s->peer->actor->name, false);
}
int listener_open(struct listener **out, struct net_loop *loop, const char *address, uint16_t port, bool is_plain,
                  listener_fn accept, void *self, struct text_builder *why)
{
    struct listener *l = mem_zalloc(sizeof *l);
    (void)address, (void)is_plain, (void)why;
    l->on_accept = accept;
    l->self = self;
    wire_listen(&l->port, virtual_of(loop), port, on_accept, l);
    *out = l;
    return 0;
}
uint16_t listener_port(const struct listener *listener)
{
    return listener->port.port;
}
void listener_close(struct listener *listener)
{
    if (listener == NULL) return;
    list_remove(&listener->port.node);
    free(listener);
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
void loop_connection_closed(struct net_loop *loop)
{
    (void)loop;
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
    list_init(&loop->connections);
    list_init(&loop->timers);
    rng_init(&loop->rng, rng_next(sim_rng(wire_sim())));
    (void)net_timer_start(loop, 100, 100, on_sweep, loop);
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
    while (wire_flush_one(loop) || !list_is_empty(&net_loop->tasks) || !list_is_empty(&net_loop->connections)) {
        run_tasks(loop);
        if (list_is_empty(&net_loop->tasks) && !list_is_empty(&net_loop->connections))
            connection_destroy(container_of(net_loop->connections.next, struct connection, node));
    }
}
void net_loop_close(struct net_loop *loop)
{
    map_free(&loop->accepted_by_ip);
    virtual_of(loop)->is_dead = true;
}
/* Frees the loop and any timers that the killed process left running. */
void wire_loop_free(struct virtual_loop *loop)
{
    LIST_EACH (node, &loop->loop.timers) free(container_of(node, struct net_timer, node));
    free(loop);
}
