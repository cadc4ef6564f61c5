/* Loop internals that are private to common/net: the loop struct, deferred tasks and shutdown registration. */
#pragma once

#include <uv.h>

#include "common/base/list.h"
#include "common/base/map.h"
#include "common/base/url.h"
#include "common/net/loop.h"
#include "common/net/stream.h"

#define NET_SIGNALS_COUNT 3
#define NET_USER_TIMEOUT_MS 20000u /* Detects a dead host at the other end of an HTTP connection. */

/* A callback that runs in the next loop iteration. The struct is embedded in its owner. */
struct loop_task {
    struct list node;
    net_timer_fn fn;
    void *arg;
};

/* A server, socket or HTTP call that net_loop_stop must close. */
struct loop_member {
    struct list node;
    void (*on_stop)(struct loop_member *member);
};

struct net_loop {
    uv_loop_t uv;
    struct websocket_library *websockets; /* NULL until the first WebSocket is opened. */
    struct tls_context *tls_clients; /* TLS context for outgoing connections. May be NULL until first use. */
    uv_idle_t task_runner; /* Runs the queued tasks. Active only while tasks are queued. */
    uv_prepare_t before_wait; /* Checks the stop condition of net_loop_run_until. */
    const bool *is_done;
    bool is_timed_out;
    uv_signal_t signals[NET_SIGNALS_COUNT];
    bool has_signals;
    void (*on_signal)(void *arg, int signal_number);
    void *on_signal_arg;
    struct audit *audit; /* NULL unless audit.c is counting repeated events. */
    struct list tasks;
    struct list members;
    struct list timers;
    struct map accepted_by_ip; /* Maps a client address to its number of HTTP connections, excluding upgraded ones. */
    struct map idle_by_origin; /* The keep-alive pool (idle_connection.c). */
    struct list persistent_calls; /* The HTTP calls in flight that can use a pooled connection. */
    uint32_t accepted_count;
    uint32_t accepted_max;
    bool is_stopping;
    uint64_t date_s;
    char date[32];
};

void loop_task_init(struct loop_task *task, net_timer_fn fn, void *arg);
void loop_task_post(struct net_loop *loop, struct loop_task *task); /* Does nothing if the task is already queued. */
void loop_task_cancel(struct loop_task *task);
void loop_member_add(struct net_loop *loop, struct loop_member *member, void (*on_stop)(struct loop_member *member));
void loop_member_remove(struct loop_member *member);
/* Connects to the host of `url`. If the URL requires TLS and `tls` is NULL, the loop's context is used. */
struct net_stream *loop_dial(struct net_loop *loop, const struct url *url, struct tls_context *tls,
                             const struct net_stream_events *events, void *self);
/* Returns the current time for the Date header, such as "Sun, 06 Nov 1994 08:49:37 GMT". Cached for one second. */
const char *loop_http_date(struct net_loop *loop);
