/* Implements TCP, TLS and WebSocket links on libuv, including the detection of dead peers. */
#include "worker/connectors/api/tcp_link.h"

#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <sys/socket.h>
#include <unistd.h>

#include "common/base/mem.h"
#include "common/base/url.h"
#include "common/net/websocket_stream.h"
#include "worker/connectors/api/tcp_silence.h"

#define READ_BYTES 65536u /* Size of the per-thread read buffer. Link owners must copy incomplete packets. */
#define OUT_KEPT_BYTES 65536u /* A larger buffer is freed when it becomes empty. */
#define SILENCE_CHECKS 4u /* Checks per silence_ms while data is in flight. */

struct tcp_link {
    uv_tcp_t tcp;
    uv_connect_t connect;
    uv_getaddrinfo_t resolve;
    uv_write_t write;
    uv_timer_t watch; /* Detects an unresponsive peer. */
    uv_timer_t acknowledge; /* See link_acknowledge. */
    uint64_t acknowledged_ms;
    const struct tcp_link_events *events; /* NULL after tcp_link_drop. */
    void *self;
    uint32_t silence_ms;
    struct tcp_silence silence;
    uint64_t written_ms;
    struct tls *tls; /* NULL for plain TCP. */
    struct websocket_stream *websocket; /* May be NULL. */
    struct bytes_buffer out; /* Output for the next flush. */
    struct bytes_buffer frames; /* Framed output. WebSocket only. */
    struct bytes_buffer wire; /* Encrypted output. TLS only. */
    struct bytes_buffer writing; /* Output owned by the pending uv_write. */
    bool is_writing;
    bool is_resolving;
    bool is_closed;
    bool is_switching_address; /* The handle is being closed in order to try the next address. */
    bool is_reading;
    bool is_open;
    bool is_last_check;
    bool was_closed;
    bool is_peer_worker;
    bool has_written; /* Data was written since the last read. */
    struct addrinfo *found; /* All resolved addresses. Owned. */
    struct addrinfo *next; /* The address to try if the current one fails. */
};

static _Thread_local uint8_t read_buffer[READ_BYTES];

static void link_free_when_done(struct tcp_link *link)
{
    if (!link->is_closed || link->is_resolving) return;
    bytes_buffer_free(&link->out);
    bytes_buffer_free(&link->writing);
    bytes_buffer_free(&link->wire);
    bytes_buffer_free(&link->frames);
    websocket_stream_free(link->websocket);
    tls_free(link->tls);
    if (link->found != NULL) uv_freeaddrinfo(link->found);
    free(link);
}
static void on_timers_closed(uv_handle_t *handle)
{
    struct tcp_link *link = container_of((uv_timer_t *)handle, struct tcp_link, acknowledge);
    link->is_closed = true;
    link_free_when_done(link);
}
static void on_watch_closed(uv_handle_t *handle)
{
    uv_close((uv_handle_t *)&container_of((uv_timer_t *)handle, struct tcp_link, watch)->acknowledge, on_timers_closed);
}
static void on_handle_closed(uv_handle_t *handle)
{
    uv_close((uv_handle_t *)&container_of((uv_tcp_t *)handle, struct tcp_link, tcp)->watch, on_watch_closed);
}
static void link_end(struct tcp_link *link, const char *reason)
{
    if (link->events != NULL) link->events->on_end(link->self, reason);
}
static void on_alloc(uv_handle_t *handle, size_t suggested, uv_buf_t *buffer)
{
    (void)handle;
    (void)suggested;
    *buffer = uv_buf_init((char *)read_buffer, READ_BYTES);
}

/* ---- WebSocket ---- */
/* Call when the TCP and TLS handshakes are complete. */
static void link_transport_opened(struct tcp_link *link)
{
    if (link->websocket == NULL)
        link->events->on_open(link->self);
    else
        tcp_link_flush(link); /* Sends the handshake request. */
}
/* Passes received plaintext to the owner, without its WebSocket framing. */
static void link_deliver(struct tcp_link *link, struct bytes plain)
{
    if (link->websocket == NULL) {
        link->events->on_bytes(link->self, plain);
        return;
    }
    struct bytes data;
    bool was_open = websocket_stream_is_open(link->websocket);
    int rc = websocket_stream_receive(link->websocket, plain, &data);
    if (!was_open && websocket_stream_is_open(link->websocket)) link->events->on_open(link->self);
    if (link->events != NULL && data.length > 0) link->events->on_bytes(link->self, data);
    if (link->events != NULL) tcp_link_flush(link);
    if (rc == 0) return;
    link->was_closed = rc == ERR_CLOSED;
    link_end(link, websocket_stream_error(link->websocket));
}
/* Returns the buffer with the plaintext to send. On a WebSocket link, pending output is framed first. */
static struct bytes_buffer *link_plain(struct tcp_link *link)
{
    if (link->websocket == NULL) return &link->out;
    websocket_stream_write(link->websocket, &link->out, &link->frames);
    return &link->frames;
}
static struct websocket_stream *create_websocket(const struct tcp_link_target *target)
{
    OWNED(text_builder) authority = {0};
    url_append_address(&authority, target->host, target->port);
    /* The Host header omits the default port (RFC 6455, section 4.1). Signed URLs depend on that. */
    if (target->port == (target->tls == NULL ? 80 : 443)) *strrchr(text_builder_cstr(&authority), ':') = '\0';
    return websocket_stream_create(text_builder_cstr(&authority), target->websocket_path, target->websocket_protocol);
}

/* ---- TLS ---- */
static const char *tls_reason(const struct tls *tls, int rc)
{
    if (rc == ERR_CLOSED) return "connection closed by peer";
    return tls_auth_error(tls) != NULL ? tls_auth_error(tls)
                                       : "TLS: the peer refused the connection or does not support TLS";
}
/* Feeds received bytes to TLS. Empty data starts the handshake. Any callback may drop the link, but its memory stays
 * valid until a later loop iteration. */
static void link_take_tls(struct tcp_link *link, struct bytes data)
{
    OWNED(bytes_buffer) plain = {0};
    bool was_open = tls_is_open(link->tls);
    int rc = tls_receive(link->tls, data, &plain, &link->wire);
    bool is_open = tls_is_open(link->tls);
    tcp_link_flush(link);
    if (is_open && !was_open) link_transport_opened(link);
    if (link->events != NULL && plain.length > 0) link_deliver(link, bytes_buffer_view(&plain));
    link->was_closed |= rc == ERR_CLOSED;
    if (link->events != NULL && rc != 0) link_end(link, tls_reason(link->tls, rc));
}
/* Returns the buffer to write to the socket. On a TLS link, pending output is encrypted first. */
static struct bytes_buffer *link_wire(struct tcp_link *link)
{
    struct bytes_buffer *plain = link_plain(link);
    if (link->tls == NULL) return plain;
    if (plain->length > 0 && tls_is_open(link->tls)) {
        int rc = tls_write(link->tls, bytes_buffer_view(plain), &link->wire);
        plain->length = 0;
        (void)rc; /* The next read reports a broken TLS session. */
    }
    return &link->wire;
}

/* ---- TCP ---- */
static void link_broken(struct tcp_link *link, int error)
{
    link->was_closed = error == UV_EOF || error == UV_ECONNRESET;
    if (link->tls != NULL && !tls_is_open(link->tls))
        link_end(link, tls_reason(link->tls, ERR_PROTOCOL));
    else if (link->was_closed && link->websocket != NULL && !websocket_stream_is_open(link->websocket))
        link_end(link,
                 "WebSocket: the peer closed the connection during the handshake; check the scheme, port and path");
    else
        link_end(link, error == UV_EOF ? "connection closed by peer" : uv_strerror(error));
}
static void link_set(const struct tcp_link *link, int level, int option, int value)
{
    uv_os_fd_t fd;
    if (uv_fileno((const uv_handle_t *)&link->tcp, &fd) == 0) (void)setsockopt(fd, level, option, &value, sizeof value);
}
static void link_acknowledge_now(struct tcp_link *link)
{
    link->acknowledged_ms = uv_now(link->tcp.loop);
    link_set(link, IPPROTO_TCP, TCP_QUICKACK, 1);
}
static void on_acknowledge_timer(uv_timer_t *timer)
{
    struct tcp_link *link = container_of(timer, struct tcp_link, acknowledge);
    if (link->events != NULL && !link->has_written) link_acknowledge_now(link);
}
/* Sends a TCP ACK promptly if a read was not followed by a write. A broker that uses Nagle's algorithm (RFC 896, the
 * Mosquitto default) sends its next small packet only after the ACK, which the kernel delays by 40 ms (RFC 1122,
 * section 4.2.3.2). At most one ACK per millisecond is forced. TCP_QUICKACK is not permanent, so it must be set each
 * time. */
static void link_acknowledge(struct tcp_link *link)
{
    if (link->events == NULL || link->has_written || link->is_peer_worker) return;
    if (uv_now(link->tcp.loop) != link->acknowledged_ms)
        link_acknowledge_now(link);
    else if (!uv_is_active((const uv_handle_t *)&link->acknowledge))
        (void)uv_timer_start(&link->acknowledge, on_acknowledge_timer, 1, 0);
}
static void on_read(uv_stream_t *stream, ssize_t count, const uv_buf_t *buffer)
{
    struct tcp_link *link = container_of((uv_tcp_t *)stream, struct tcp_link, tcp);
    if (link->events == NULL || count == 0) return;
    if (count < 0) {
        link_broken(link, (int)count);
        return;
    }
    link->has_written = false;
    if (link->tls != NULL)
        link_take_tls(link, bytes_of(buffer->base, (size_t)count));
    else
        link_deliver(link, bytes_of(buffer->base, (size_t)count));
    link_acknowledge(link);
}
static void link_read(struct tcp_link *link)
{
    if (link->is_reading || !link->is_open) return;
    link->is_reading = uv_read_start((uv_stream_t *)&link->tcp, on_alloc, on_read) == 0;
}
static void on_connected(uv_connect_t *request, int status);

/* Configures the kernel to detect a dead host, which sends no FIN. The user timeout (RFC 5482) covers the handshake,
 * and keepalive probes (RFC 9293, section 3.8.4) cover an idle connection. */
static void link_watch_silence(const struct tcp_link *link)
{
    int timeout_ms = (int)link->silence_ms, probe_s = timeout_ms < 6000 ? 1 : timeout_ms / 3000,
        probes = (timeout_ms - 1) / (probe_s * 1000);
    if (timeout_ms == 0) return;
    link_set(link, SOL_SOCKET, SO_KEEPALIVE, 1);
    link_set(link, IPPROTO_TCP, TCP_KEEPIDLE, probe_s);
    link_set(link, IPPROTO_TCP, TCP_KEEPINTVL, probe_s);
    link_set(link, IPPROTO_TCP, TCP_KEEPCNT, probes > 0 ? probes : 1);
    link_set(link, IPPROTO_TCP, TCP_USER_TIMEOUT, timeout_ms);
}
/* Detects a dead host while data is in flight. TCP_USER_TIMEOUT is unsuitable here. It starts at the first
 * retransmission and is checked only at growing intervals (RFC 6298, section 5). It would also disconnect a live host
 * whose receive window stays closed. */
static void on_watch(uv_timer_t *timer)
{
    struct tcp_link *link = container_of(timer, struct tcp_link, watch);
    uint64_t now_ms = uv_now(timer->loop), wait_ms = link->silence_ms / SILENCE_CHECKS + 1;
    uv_os_fd_t fd;
    if (link->events == NULL || uv_fileno((const uv_handle_t *)&link->tcp, &fd) != 0) return;
    tcp_silence_check(&link->silence, fd, link->is_writing ? now_ms : link->written_ms, now_ms);
    if (!link->silence.is_in_flight) return;
    uint64_t over_ms = link->silence.since_ms + link->silence_ms;
    bool is_over = now_ms >= over_ms && link->silence.was_retransmitted;
    if (is_over && link->is_last_check) {
        link_broken(link, UV_ETIMEDOUT);
        return;
    }
    link->is_last_check = is_over;
    /* Read once more before failing. After a process stall, timers run before pending data is read. */
    if (is_over)
        wait_ms = 1;
    else if (over_ms > now_ms && over_ms - now_ms < wait_ms)
        wait_ms = over_ms - now_ms;
    (void)uv_timer_start(timer, on_watch, wait_ms, 0);
}
static void link_wrote(struct tcp_link *link)
{
    link->has_written = true;
    link->written_ms = uv_now(link->tcp.loop);
    if (link->silence_ms == 0 || uv_is_active((const uv_handle_t *)&link->watch)) return;
    link->is_last_check = false;
    (void)uv_timer_start(&link->watch, on_watch, link->silence_ms / SILENCE_CHECKS + 1, 0);
}
static int link_connect(struct tcp_link *link, const struct sockaddr *address)
{
    int rc = uv_tcp_connect(&link->connect, &link->tcp, address, on_connected);
    if (rc == 0) link_watch_silence(link);
    return rc;
}
/* A handle cannot be reused after a failed connect, so reinitialize it for the next address. */
static void on_closed_for_next(uv_handle_t *handle)
{
    struct tcp_link *link = container_of((uv_tcp_t *)handle, struct tcp_link, tcp);
    INVARIANT(uv_tcp_init(handle->loop, &link->tcp) == 0);
    link->is_switching_address = false;
    if (link->events == NULL) {
        uv_close((uv_handle_t *)&link->tcp, on_handle_closed);
        return;
    }
    struct addrinfo *now = link->next;
    link->next = now->ai_next;
    int rc = link_connect(link, now->ai_addr);
    if (rc != 0) link_end(link, uv_strerror(rc));
}
static void link_connect_failed(struct tcp_link *link, int status)
{
    if (link->next == NULL) {
        link_end(link, uv_strerror(status));
        return;
    }
    link->is_switching_address = true;
    uv_close((uv_handle_t *)&link->tcp, on_closed_for_next);
}
static void on_connected(uv_connect_t *request, int status)
{
    struct tcp_link *link = container_of(request, struct tcp_link, connect);
    if (link->events == NULL) return;
    if (status != 0) {
        link_connect_failed(link, status);
        return;
    }
    link->is_open = true;
    link_set(link, IPPROTO_TCP, TCP_USER_TIMEOUT, 0); /* From here on, on_watch detects timeouts. */
    (void)uv_tcp_nodelay(&link->tcp, 1);
    link_read(link);
    if (link->tls != NULL)
        link_take_tls(link, bytes_of("", 0));
    else
        link_transport_opened(link);
}
static void on_resolved(uv_getaddrinfo_t *request, int status, struct addrinfo *found)
{
    struct tcp_link *link = container_of(request, struct tcp_link, resolve);
    link->is_resolving = false;
    link->found = found;
    if (link->events != NULL && status == 0) {
        link->next = found->ai_next;
        status = link_connect(link, found->ai_addr);
    }
    if (status != 0) link_end(link, uv_strerror(status));
    link_free_when_done(link);
}
/* Connects to a numeric address directly, so that a failover does not wait for the resolver's thread pool. */
static bool link_connect_numeric(struct tcp_link *link, const char *host, uint16_t port)
{
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
    if (uv_ip4_addr(host, port, &v4) == 0) return link_connect(link, (const struct sockaddr *)&v4) == 0;
    if (uv_ip6_addr(host, port, &v6) == 0) return link_connect(link, (const struct sockaddr *)&v6) == 0;
    return false;
}

static struct tcp_link *link_new(uv_loop_t *loop, const struct tcp_link_events *events, void *self)
{
    struct tcp_link *link = mem_zalloc(sizeof *link);
    link->events = events;
    link->self = self;
    (void)uv_timer_init(loop, &link->watch);
    (void)uv_timer_init(loop, &link->acknowledge);
    INVARIANT(uv_tcp_init(loop, &link->tcp) == 0);
    return link;
}
struct tcp_link *tcp_link_adopt(uv_loop_t *loop, struct http_tunnel tunnel, const struct tcp_link_events *events,
                                void *self)
{
    struct tcp_link *link = link_new(loop, events, self);
    link->tls = tunnel.tls;
    *(link->tls == NULL ? &link->out : &link->wire) = tunnel.unsent;
    link->is_open = link->is_peer_worker = true;
    INVARIANT(uv_tcp_open(&link->tcp, tunnel.fd) == 0);
    link_read(link);
    return link;
}
struct tcp_link *tcp_link_open(uv_loop_t *loop, const struct tcp_link_target *target,
                               const struct tcp_link_events *events, void *self)
{
    struct tcp_link *link = link_new(loop, events, self);
    char service[8];
    struct addrinfo hints = {.ai_family = AF_UNSPEC, .ai_socktype = SOCK_STREAM};
    link->silence_ms = target->silence_ms;
    link->is_peer_worker = target->is_peer_worker;
    if (target->tls != NULL) link->tls = tls_connect(target->tls, target->host);
    if (target->websocket_path != NULL) link->websocket = create_websocket(target);
    if (link_connect_numeric(link, target->host, target->port)) return link;
    (void)snprintf(service, sizeof service, "%u", target->port);
    link->is_resolving = uv_getaddrinfo(loop, &link->resolve, on_resolved, target->host, service, &hints) == 0;
    INVARIANT(link->is_resolving); /* uv_getaddrinfo fails only on invalid arguments or when out of memory. */
    return link;
}

bool tcp_link_was_closed(const struct tcp_link *link)
{
    return link->was_closed;
}
bool tcp_link_is_open(const struct tcp_link *link)
{
    return link->is_open;
}
struct bytes_buffer *tcp_link_out(struct tcp_link *link)
{
    return &link->out;
}
size_t tcp_link_unsent_bytes(const struct tcp_link *link)
{
    return link->out.length + link->frames.length + link->wire.length + link->writing.length;
}

static void on_written(uv_write_t *request, int status)
{
    struct tcp_link *link = container_of(request, struct tcp_link, write);
    link->is_writing = false;
    link->writing.length = 0;
    if (link->events == NULL) return;
    link->was_closed = status == UV_EPIPE || status == UV_ECONNRESET;
    /* Let the read side end the link, after it has delivered the broker's last packets. */
    if (link->was_closed && link->is_reading) return;
    if (status != 0) {
        link_end(link, uv_strerror(status));
        return;
    }
    tcp_link_flush(link);
    if (link->events != NULL && link->events->on_drained != NULL && tcp_link_unsent_bytes(link) == 0)
        link->events->on_drained(link->self);
}
/* Tries a direct write first. Any remainder is swapped into `writing` and written asynchronously. */
void tcp_link_flush(struct tcp_link *link)
{
    if (link->is_writing || !link->is_open) return;
    struct bytes_buffer *wire = link_wire(link);
    if (wire->length == 0) return;
    link_wrote(link);
    uv_buf_t piece = uv_buf_init((char *)wire->data, (unsigned)wire->length);
    int taken = uv_try_write((uv_stream_t *)&link->tcp, &piece, 1);
    if (taken > 0) bytes_buffer_consume(wire, (size_t)taken);
    if (wire->length == 0) {
        if (wire->capacity > OUT_KEPT_BYTES) bytes_buffer_free(wire);
        return;
    }
    struct bytes_buffer empty = link->writing;
    link->writing = *wire;
    *wire = empty;
    piece = uv_buf_init((char *)link->writing.data, (unsigned)link->writing.length);
    link->is_writing = uv_write(&link->write, (uv_stream_t *)&link->tcp, &piece, 1, on_written) == 0;
    if (!link->is_writing) link->writing.length = 0; /* The read side reports the broken socket. */
}

void tcp_link_pause(struct tcp_link *link)
{
    if (!link->is_reading) return;
    link->is_reading = false;
    (void)uv_read_stop((uv_stream_t *)&link->tcp);
}
void tcp_link_resume(struct tcp_link *link)
{
    link_read(link);
}
void tcp_link_set_read_threshold(const struct tcp_link *link, uint32_t bytes)
{
    link_set(link, SOL_SOCKET, SO_RCVLOWAT, (int)bytes);
}
void tcp_link_poll(struct tcp_link *link)
{
    uv_os_fd_t fd;
    if (!link->is_reading || uv_fileno((const uv_handle_t *)&link->tcp, &fd) != 0) return;
    ssize_t count = read(fd, read_buffer, READ_BYTES);
    if (count < 0 && (errno == EAGAIN || errno == EINTR)) return;
    if (count <= 0) count = count == 0 ? UV_EOF : uv_translate_sys_error(errno);
    on_read((uv_stream_t *)&link->tcp, count, &(uv_buf_t){.base = (char *)read_buffer, .len = READ_BYTES});
}
void tcp_link_drop(struct tcp_link *link)
{
    if (link == NULL) return;
    link->events = NULL;
    (void)uv_timer_stop(&link->watch);
    if (link->is_resolving) (void)uv_cancel((uv_req_t *)&link->resolve);
    if (!link->is_switching_address) uv_close((uv_handle_t *)&link->tcp, on_handle_closed);
}

uint32_t tcp_link_rtt_us(const struct tcp_link *link)
{
    uv_os_fd_t fd;
    return uv_fileno((const uv_handle_t *)&link->tcp, &fd) == 0 ? tcp_min_rtt_us(fd) : 0;
}
