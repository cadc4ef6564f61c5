/* A TCP, TLS or WebSocket connection with name resolution and buffered writes, independent of the application protocol.
 * A link may be used only on the thread of its loop. */
#pragma once

#include <stdbool.h>
#include <uv.h>

#include "common/base/bytes.h"
#include "common/net/http_tunnel.h"
#include "common/net/tls.h"

struct tcp_link;
struct tcp_link_events { /* Must stay valid until tcp_link_drop. */
    void (*on_open)(void *self);
    void (*on_bytes)(void *self, struct bytes bytes); /* `bytes` is valid only during the callback. */
    void (*on_drained)(void *self); /* All buffered output was passed to the kernel. May be NULL. */
    /* The peer closed the link or an error occurred. The owner must call tcp_link_drop. */
    void (*on_end)(void *self, const char *reason);
};

struct tcp_link_target { /* Borrowed only during tcp_link_open. */
    const char *host;
    uint16_t port;
    struct tls_context *tls; /* NULL for plain TCP. The context may be closed before its links. */
    /* If not NULL, the link upgrades to WebSocket at this path before on_open, and carries its bytes in binary frames.
     */
    const char *websocket_path;
    const char *websocket_protocol; /* The subprotocol to request. */
    uint32_t silence_ms; /* The link ends if packets stay unacknowledged for this long. 0 uses the kernel default. */
    bool is_peer_worker; /* The peer is a perun worker, which does not wait for TCP ACKs before sending more. */
};
/* Starts connecting. The result is always reported asynchronously through on_open or on_end. */
struct tcp_link *tcp_link_open(uv_loop_t *loop, const struct tcp_link_target *target,
                               const struct tcp_link_events *events, void *self);
/* Takes ownership of a tunnel from another worker. The first flush sends the tunnel's unsent output. on_open is not
 * called. */
struct tcp_link *tcp_link_adopt(uv_loop_t *loop, struct http_tunnel tunnel, const struct tcp_link_events *events,
                                void *self);
bool tcp_link_was_closed(const struct tcp_link *link); /* True if the peer closed the link. Valid in on_end. */
bool tcp_link_is_open(const struct tcp_link *link); /* True once the TCP handshake has completed. */
/* Returns the output buffer. Append to it, then call tcp_link_flush. */
struct bytes_buffer *tcp_link_out(struct tcp_link *link);
/* Returns the number of bytes not yet passed to the kernel. */
size_t tcp_link_unsent_bytes(const struct tcp_link *link);
void tcp_link_flush(struct tcp_link *link);
void tcp_link_pause(struct tcp_link *link); /* Stops reading until tcp_link_resume, which applies TCP backpressure. */
void tcp_link_resume(struct tcp_link *link);
/* Delays on_bytes until `bytes` bytes have arrived or the receive buffer is full (SO_RCVLOWAT). `bytes` must be
 * positive. 1 restores immediate delivery. */
void tcp_link_set_read_threshold(const struct tcp_link *link, uint32_t bytes);
/* Reads the bytes that wait below the threshold. Calls on_bytes or on_end before it returns, if there are any. */
void tcp_link_poll(struct tcp_link *link);
/* Closes and frees the link without further callbacks. Unsent data is lost. Accepts NULL. */
void tcp_link_drop(struct tcp_link *link);
uint32_t tcp_link_rtt_us(const struct tcp_link *link); /* The network's round-trip time, or 0 if it is unknown. */
