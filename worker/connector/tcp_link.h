/* One TCP or TLS connection to a broker or server: resolve, connect, read, gathered writes, close. It knows no protocol above. On one loop. */
#pragma once

#include <stdbool.h>
#include <uv.h>

#include "common/base/bytes.h"
#include "common/net/tls.h"

struct tcp_link;
struct tcp_link_events {                 /* borrowed until tcp_link_drop */
    void (*on_open)(void *self);
    void (*on_bytes)(void *self, struct bytes bytes);        /* borrowed for the call */
    void (*on_drained)(void *self);                          /* everything written has left for the kernel; NULL: nobody asks */
    void (*on_end)(void *self, const char *reason);          /* the peer closed, or an error; tcp_link_drop must follow */
};

struct tcp_link_target {                 /* borrowed for the call */
    const char *host;
    uint16_t port;
    struct tls_context *tls;             /* NULL: plain TCP; may be closed while links made with it are alive */
    uint32_t silence_ms;                 /* packets that the other host leaves unanswered so long end the link; 0: the kernel's patience */
    bool is_ours;                        /* the other end is a worker: it waits for no acknowledgement of TCP before it sends more */
};
/* Never fails at once: on_open or on_end follows, not inside this call. */
struct tcp_link *tcp_link_open(uv_loop_t *loop, const struct tcp_link_target *target, const struct tcp_link_events *events, void *self);
/* Takes a connection that another worker has dialled, and its TLS session, if it has one. It is open: on_open does not come. */
struct tcp_link *tcp_link_adopt(uv_loop_t *loop, int fd, struct tls *tls, const struct tcp_link_events *events, void *self);
bool tcp_link_was_closed(const struct tcp_link *link); /* in on_end: the peer hung up */
bool tcp_link_is_open(const struct tcp_link *link);      /* the TCP connection is up */
/* The bytes that the caller gathers for the next tcp_link_flush. */
struct bytes_buffer *tcp_link_out(struct tcp_link *link);
/* Bytes that are not with the kernel yet. */
size_t tcp_link_unsent_bytes(const struct tcp_link *link);
void tcp_link_flush(struct tcp_link *link);
void tcp_link_pause(struct tcp_link *link);                  /* no on_bytes until tcp_link_resume: TCP slows the broker down */
void tcp_link_resume(struct tcp_link *link);
/* on_bytes waits until so many bytes are there (not 0; 1: for none), or the kernel has no room for more; 1 makes it come at once. */
void tcp_link_gather(const struct tcp_link *link, uint32_t bytes);
/* Closes; no event follows. What is unsent is lost. NULL is ignored. */
void tcp_link_drop(struct tcp_link *link);
