/* An incoming or outgoing TCP connection, with or without TLS. Private to common/net.
 * Writes are queued and never block. on_closed runs exactly once, and never from within a function declared here. */
#pragma once

#include <libwebsockets.h>

#include "common/base/bytes.h"
#include "common/base/text.h"
#include "common/net/internal.h"

#define CONNECTION_WRITE_BYTES_MAX 65536u /* Maximum size of one send() call. */
#define CONNECTION_ADDRESS_BYTES 46 /* INET6_ADDRSTRLEN */

/* Callbacks of a connection. The struct is borrowed until on_closed. Only on_data and on_closed are required. */
struct connection_events {
    void (*on_open)(void *self); /* An outgoing connection has been established. */
    void (*on_data)(void *self, struct bytes data);
    void (*on_drained)(void *self); /* All queued output has been written to the socket. */
    void (*on_deadline)(void *self);
    void (*on_closed)(void *self); /* The connection is freed when this callback returns. */
};

struct connection {
    struct net_loop *loop;
    struct list node; /* Link in loop->connections. */
    struct lws *wsi; /* NULL unless the socket is open. */
    struct dial *dial; /* Set while an outgoing connection is being established. */
    struct tls *tls; /* NULL without TLS. */
    const struct connection_events *events;
    void *self;
    struct bytes_buffer out;
    size_t out_at; /* Number of bytes of `out` already written to the socket. */
    uint64_t sent_bytes; /* Total bytes written to the socket. */
    /* While output is blocked, reading continues as long as at most this many bytes are unsent. */
    size_t duplex_bytes_max;
    uint64_t deadline_ms; /* 0 if no deadline is set. */
    uint64_t finish_by_ms; /* Time at which an incomplete connection_finish is aborted. */
    struct loop_task kill_task;
    struct loop_task flush_task; /* Posted by connection_write_soon. */
    bool is_accepted; /* Counted in loop->accepted_count. */
    bool counts_for_ip;
    bool was_open; /* The connection was established, including any TLS handshake. */
    bool is_in_data; /* Set during on_data. Writes are batched until the callback returns. */
    bool is_blocked; /* The send buffer is full. Writing resumes in on_library_writeable. */
    bool is_input_wanted;
    bool is_input_on;
    bool is_finishing; /* The remaining output is being flushed, and input is discarded. */
    bool is_lingering; /* All output is written and the sending side is shut down. */
    bool is_closing; /* The connection will close in the next loop iteration. */
    char peer[CONNECTION_ADDRESS_BYTES];
    char local[CONNECTION_ADDRESS_BYTES];
};

struct connection *connection_new(struct net_loop *loop, const struct connection_events *events, void *self);
/* Attaches a connected socket. Takes ownership of `fd` even on failure. On ERR_IO the connection stays unopened. */
MUST_CHECK int connection_adopt(struct connection *connection, int fd);
/* Frees a connection that was never opened, without calling on_closed. */
void connection_discard(struct connection *connection);
void connection_write(struct connection *connection, const void *data, size_t length);
void connection_write_text(struct connection *connection, struct text data);
/* Like connection_write, but batches all writes of this loop iteration into one system call. */
void connection_write_soon(struct connection *connection, const void *data, size_t length);
size_t connection_unsent_bytes(const struct connection *connection);
/* Returns the number of bytes in the kernel's send buffer that the peer has not acknowledged. */
size_t connection_unacknowledged_bytes(const struct connection *connection);
/* Limits the kernel's send buffer, which could otherwise grow to megabytes. The connection must be open. */
void connection_limit_send_buffer(struct connection *connection, int bytes_max);
/* Schedules one call of on_deadline, which may be up to 100 ms late. Pass 0 to clear the deadline. */
void connection_set_deadline(struct connection *connection, uint64_t after_ms);
void connection_set_input(struct connection *connection, bool is_wanted);
/* Closes the connection gracefully. Flushes queued output for at most flush_ms, shuts down the sending side, and waits
 * up to 1 s for the peer to close. The wait lets a peer that is still sending read the response. on_data is no longer
 * called. */
void connection_finish(struct connection *connection, uint64_t flush_ms);
/* Limits the remaining flush time of all closing connections to 500 ms. Called when the loop stops. */
void connections_shorten_close_timeouts(struct net_loop *loop);
/* Closes the connection in the next loop iteration, without flushing, and then calls on_closed. */
void connection_abort(struct connection *connection);
/* Disables all callbacks, including on_closed. Call this after connection_finish or connection_abort. */
void connection_detach(struct connection *connection);
/* Excludes the connection from the per-address limit. Used when a connection is upgraded. */
void connection_release_ip(struct connection *connection);

/* Connects to a host name or IP address. Success calls on_open. Failure calls on_closed with was_open set to false. */
void connection_dial(struct connection *connection, const char *host, uint16_t port, bool is_tls);
void dial_abort(struct dial *dial); /* Cancels a connection attempt without any callback. */
/* Called once the socket is connected. Starts the TLS handshake, or calls on_open if TLS is not used. */
void connection_start(struct connection *connection);
void connection_set_socket_options(int fd);

int connection_library_callback(struct lws *wsi, enum lws_callback_reasons reason, void *user, void *in, size_t length);
