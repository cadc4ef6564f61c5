/* A byte stream on a socket, plain or TLS: accepted by a listener or dialled. Writes are queued and never block; the end is
 * always told by on_closed, exactly once and never inside a call to this file. Private to common/net. */
#pragma once

#include <libwebsockets.h>

#include "common/base/bytes.h"
#include "common/base/text.h"
#include "common/net/internal.h"

#define CONNECTION_WRITE_BYTES_MAX 65536u        /* one write to the socket */
#define CONNECTION_ADDRESS_BYTES 46              /* INET6_ADDRSTRLEN */

struct connection_events {                       /* borrowed until on_closed; any but on_data and on_closed may be NULL */
    void (*on_open)(void *self);                 /* dialled ones */
    void (*on_data)(void *self, struct bytes data);
    void (*on_drained)(void *self);              /* what had to wait in the queue has left */
    void (*on_deadline)(void *self);
    void (*on_closed)(void *self);               /* the connection is freed after it */
};

struct connection {
    struct net_loop *loop;
    struct list node;                            /* in loop->connections */
    struct lws *wsi;                             /* NULL before it is open and after it is closed */
    struct dial *dial;                           /* while it is being dialled */
    struct tls *tls;                             /* NULL: plain */
    const struct connection_events *events;
    void *self;
    struct bytes_buffer out;
    size_t out_at;                               /* bytes of `out` that the kernel has */
    uint64_t sent_bytes;                         /* since the start */
    size_t duplex_bytes_max;                     /* it is read though its output waits, as long as no more than this does */
    uint64_t deadline_ms;                        /* 0: none */
    uint64_t finish_by_ms;                       /* bound on connection_finish */
    struct loop_task kill_task;
    struct loop_task flush_task;                 /* of connection_write_soon */
    bool is_accepted;                            /* counts in loop->accepted_count */
    bool counts_for_ip;
    bool was_open;                               /* the TLS handshake included */
    bool is_in_data;                             /* inside on_data: writes are gathered */
    bool is_blocked;                             /* the kernel takes no more: on_library_writeable follows */
    bool is_input_wanted;
    bool is_input_on;
    bool is_finishing;                           /* input is thrown away, the rest of the output leaves */
    bool is_lingering;                           /* everything left, our direction is shut */
    bool is_closing;                              /* ends with the next turn */
    char peer[CONNECTION_ADDRESS_BYTES];
    char local[CONNECTION_ADDRESS_BYTES];
};

struct connection *connection_new(struct net_loop *loop, const struct connection_events *events, void *self);
/* Takes fd in every case. On ERR_IO the connection is untouched. */
MUST_CHECK int connection_adopt(struct connection *connection, int fd);
/* Before it was ever open: takes it apart without on_closed. */
void connection_discard(struct connection *connection);
void connection_write(struct connection *connection, const void *data, size_t length);
void connection_write_text(struct connection *connection, struct text data);
/* The same, but leaves with whatever else is written in this turn of the loop: a mass of small messages costs one system call. */
void connection_write_soon(struct connection *connection, const void *data, size_t length);
size_t connection_unsent_bytes(const struct connection *connection);
/* In the kernel: sent or not, without an acknowledgement of the peer. */
size_t connection_unacknowledged_bytes(const struct connection *connection);
/* Bounds what the kernel holds for the peer, instead of letting it grow to megabytes. Once the connection is open. */
void connection_bound_output(struct connection *connection, int bytes_max);
/* on_deadline runs once, up to 100 ms late. 0 takes the deadline away. */
void connection_set_deadline(struct connection *connection, uint64_t after_ms);
void connection_set_input(struct connection *connection, bool is_wanted);
/* Sends what is queued for at most flush_ms, then shuts our direction and waits up to 1 s for the peer's end, so that a
 * peer that is still sending can read the answer. on_data is not called any more. */
void connection_finish(struct connection *connection, uint64_t flush_ms);
/* The loop stops: what is finishing has half a second more. */
void connections_hurry(struct net_loop *loop);
/* Ends at the next turn; on_closed follows. */
void connection_abort(struct connection *connection);
/* The owner hears nothing more, on_closed included; after connection_finish or connection_abort. */
void connection_detach(struct connection *connection);
/* A WebSocket does not count in the cap per address. */
void connection_release_ip(struct connection *connection);

/* host is a name or a numeric address. Ends in on_open or in on_closed with was_open false. */
void connection_dial(struct connection *connection, const char *host, uint16_t port, bool is_tls);
void dial_abort(struct dial *dial);              /* nothing is reported any more */
/* The socket is connected: starts TLS if there is tls, else on_open. */
void connection_start(struct connection *connection);
void connection_set_socket_options(int fd);

int connection_library_callback(struct lws *wsi, enum lws_callback_reasons reason, void *user, void *in, size_t length);
