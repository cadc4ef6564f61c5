/* What the files of common/net share and nobody else sees: the loop's fields, tasks of the next turn, members closed at stop. */
#pragma once

#include <libwebsockets.h>
#include <uv.h>

#include "common/base/list.h"
#include "common/base/map.h"
#include "common/base/rng.h"
#include "common/net/loop.h"

#define NET_PROTOCOL_NAME "perun"
#define NET_SIGNALS_COUNT 3

/* A call at the next turn of the loop, embedded in its owner. */
struct loop_task {
    struct list node;
    net_timer_fn fn;
    void *arg;
};

/* A server, socket or call that net_loop_stop must end. */
struct loop_member {
    struct list node;
    void (*on_stop)(struct loop_member *member);
};

struct net_loop {
    uv_loop_t uv;
    struct lws_context *lws;             /* NULL once it is destroyed */
    struct lws_vhost *vhost;             /* adopts our sockets */
    struct tls_context *tls_clients;     /* for outgoing connections; NULL before the first */
    uv_idle_t turn;                      /* runs tasks, active while there are any */
    uv_prepare_t before_wait;            /* for net_loop_run_until */
    const bool *is_done;
    bool is_late;
    uv_timer_t deadline_timer;           /* looks for passed deadlines */
    uv_signal_t signals[NET_SIGNALS_COUNT];
    bool has_signals;
    void (*on_signal)(void *arg, int signal_number);
    void *on_signal_arg;
    struct list tasks;
    struct list members;
    struct list connections;
    struct list timers;
    struct map accepted_by_ip;           /* address -> number of plain HTTP connections */
    struct map idle_by_origin;           /* of idle_connection.c */
    uint32_t accepted_count;
    uint32_t accepted_max;
    struct loop_task teardown_task;
    bool is_stopping;
    struct rng rng;                      /* WebSocket masks and keys */
    uint64_t date_s;
    char date[32];
};

void loop_task_init(struct loop_task *task, net_timer_fn fn, void *arg);
void loop_task_post(struct net_loop *loop, struct loop_task *task);      /* no effect if it is queued already */
void loop_task_cancel(struct loop_task *task);
void loop_member_add(struct net_loop *loop, struct loop_member *member, void (*on_stop)(struct loop_member *member));
void loop_member_remove(struct loop_member *member);
/* To be called when a connection is gone: a stopping loop then goes on with its teardown. */
void loop_connection_gone(struct net_loop *loop);
/* "Sun, 06 Nov 1994 08:49:37 GMT", made once a second. */
const char *loop_http_date(struct net_loop *loop);

/* ---- the library below, library.c ---- */
/* Creates loop->lws and loop->vhost. ERR_IO. */
MUST_CHECK int library_open(struct net_loop *loop);
/* Raises the soft limit of open files as far as `connections_max` needs it and says how many connections fit. */
uint32_t library_descriptors_reserve(uint32_t connections_max);
