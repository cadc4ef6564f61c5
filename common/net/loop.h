/* An event loop, which wraps a libuv loop. Each coordinator, worker control thread and
 * client command has its own loop. Servers, clients and sockets belong to one loop and may be used only on its
 * thread. */
#pragma once

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "common/base/err.h"

struct net_loop;

struct net_loop_options {
    /* Limit on accepted connections across all servers of the loop. 0 selects LIMIT_CONNECTIONS_MAX. */
    uint32_t connections_max;
    const char *tls_ca_file; /* CA file for outgoing https and wss connections. NULL selects the system CAs. */
    const char *tls_cert_file; /* Client certificate, or NULL. */
    const char *tls_key_file;
};

/* Creates a loop that the caller owns. Pass NULL for the default options. Returns ERR_INVALID and logs the cause if a
 * TLS file cannot be loaded. */
MUST_CHECK int net_loop_open(struct net_loop **out, const struct net_loop_options *options);
uv_loop_t *net_loop_uv(struct net_loop *loop);
/* Runs the loop until net_loop_stop has closed everything, or until no active handle is left. */
void net_loop_run(struct net_loop *loop);
/* Runs the loop until *is_done is true. Returns ERR_TIMEOUT after timeout_ms. Used by client commands and tests. */
MUST_CHECK int net_loop_run_until(struct net_loop *loop, const bool *is_done, uint64_t timeout_ms);
/* Closes all open servers, clients and sockets. net_loop_run returns once their handles are closed. */
void net_loop_stop(struct net_loop *loop);
/* Frees the loop. Call this after net_loop_run has returned. */
void net_loop_close(struct net_loop *loop);

/* A timer that manages its own libuv handle. Free it with net_timer_stop, which is safe to call from the timer's
 * callback. */
struct net_timer;
typedef void (*net_timer_fn)(void *arg);
struct net_timer *net_timer_start(struct net_loop *loop, uint64_t after_ms, uint64_t repeat_ms, net_timer_fn fn,
                                  void *arg);
void net_timer_stop(struct net_timer **timer); /* Frees *timer, if any, and sets it to NULL. */
/* Calls `fn` once, in the next loop iteration. */
void net_loop_defer(struct net_loop *loop, net_timer_fn fn, void *arg);
/* Calls `fn` on the loop's thread for SIGTERM, SIGINT and SIGHUP. Also ignores SIGCHLD, so the exit status of child
 * processes is no longer available. */
void net_loop_on_signal(struct net_loop *loop, void (*fn)(void *arg, int signal_number), void *arg);
uint64_t net_loop_now_ms(const struct net_loop *loop); /* Monotonic time, cached per loop iteration. */
