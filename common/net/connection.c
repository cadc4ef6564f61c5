/* A connection on a raw libwebsockets socket. Three rules avoid known problems of the library:
 * - Output is written directly to the socket. The library stops reading while it has buffered output, which would
 *   deadlock two peers.
 * - Sockets are closed only from a loop task, never inside a library callback.
 * - Deadlines use a libuv timer. The library's timers do not fire if they are set outside its callbacks. */
#include "common/net/connection.h"

#include <errno.h>
#include <linux/sockios.h>
#include <netinet/tcp.h>
#include <sys/ioctl.h>
#include <sys/socket.h>

#include "common/base/mem.h"
#include "common/net/tls.h"

#define DEADLINE_CHECK_MS 100u
#define LINGER_MS 1000u
#define STOP_FLUSH_MS 500u /* Flush timeout while the loop is stopping. */
#define STOP_LINGER_MS 200u
#define OUT_KEEP_BYTES 16384u /* Larger output buffers are freed once they are empty. */
#define USER_TIMEOUT_MS 20000u /* The kernel drops the connection if data stays unacknowledged for this long. */
#define KEEPALIVE_IDLE_S 30
#define KEEPALIVE_INTERVAL_S 10
#define KEEPALIVE_PROBES 3

static void kill_now(void *arg);
static void flush_now(void *arg);
static void flush(struct connection *c);

struct connection *connection_new(struct net_loop *loop, const struct connection_events *events, void *self)
{
    struct connection *c = mem_zalloc(sizeof *c);
    c->loop = loop;
    c->events = events;
    c->self = self;
    c->is_input_wanted = true;
    c->is_input_on = true;
    loop_task_init(&c->kill_task, kill_now, c);
    loop_task_init(&c->flush_task, flush_now, c);
    list_append(&loop->connections, &c->node);
    return c;
}

static void free_connection(struct connection *c)
{
    struct net_loop *loop = c->loop;
    loop_task_cancel(&c->kill_task);
    loop_task_cancel(&c->flush_task);
    list_remove(&c->node);
    if (c->dial != NULL) dial_abort(c->dial);
    connection_release_ip(c);
    if (c->is_accepted) loop->accepted_count--;
    bytes_buffer_free(&c->out);
    tls_free(c->tls);
    free(c);
    loop_connection_closed(loop);
}

void connection_discard(struct connection *connection)
{
    free_connection(connection);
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

/* ---- Deadlines ---- */
static void on_deadline_timer(uv_timer_t *timer)
{
    struct net_loop *loop = container_of(timer, struct net_loop, deadline_timer);
    uint64_t now_ms = uv_now(&loop->uv);
    bool is_needed = false;
    /* Callbacks cannot remove list entries here, because closing is deferred to a task. */
    LIST_EACH (node, &loop->connections) {
        struct connection *c = container_of(node, struct connection, node);
        if (c->finish_by_ms != 0 && c->finish_by_ms <= now_ms)
            connection_abort(c);
        else if (c->deadline_ms != 0 && c->deadline_ms <= now_ms && !c->is_closing) {
            c->deadline_ms = 0;
            if (c->events->on_deadline != NULL) c->events->on_deadline(c->self);
        }
        is_needed = is_needed || c->deadline_ms != 0 || c->finish_by_ms != 0;
    }
    if (!is_needed) uv_timer_stop(timer);
}

static void watch_deadlines(struct net_loop *loop)
{
    if (!uv_is_active((uv_handle_t *)&loop->deadline_timer))
        uv_timer_start(&loop->deadline_timer, on_deadline_timer, DEADLINE_CHECK_MS, DEADLINE_CHECK_MS);
}

void connection_set_deadline(struct connection *c, uint64_t after_ms)
{
    c->deadline_ms = after_ms == 0 ? 0 : uv_now(&c->loop->uv) + after_ms;
    if (after_ms != 0) watch_deadlines(c->loop);
}

/* ---- Closing ---- */
static void kill_now(void *arg)
{
    struct connection *c = arg;
    if (c->wsi != NULL) {
        lws_set_timeout(c->wsi, PENDING_TIMEOUT_USER_OK, LWS_TO_KILL_SYNC); /* Calls on_library_closed. */
        return;
    }
    c->events->on_closed(c->self);
    free_connection(c);
}

void connection_abort(struct connection *c)
{
    c->is_closing = true;
    c->deadline_ms = 0;
    c->finish_by_ms = 0;
    loop_task_post(c->loop, &c->kill_task);
}

static void ignore_data(void *self, struct bytes data)
{
    (void)self;
    (void)data;
}

static void ignore_closed(void *self)
{
    (void)self;
}

void connection_detach(struct connection *c)
{
    static const struct connection_events no_events = {.on_data = ignore_data, .on_closed = ignore_closed};
    c->events = &no_events;
    c->self = NULL;
}

static void on_library_closed(struct connection *c)
{
    c->wsi = NULL;
    c->is_closing = true;
    c->events->on_closed(c->self);
    free_connection(c);
}

static void start_linger(struct connection *c)
{
    if (c->is_lingering) return;
    c->is_lingering = true;
    c->finish_by_ms = uv_now(&c->loop->uv) + (c->loop->is_stopping ? STOP_LINGER_MS : LINGER_MS);
    watch_deadlines(c->loop);
    shutdown(lws_get_socket_fd(c->wsi), SHUT_WR);
}

static void shorten_close_timeout(struct connection *c, uint64_t within_ms)
{
    uint64_t end_ms = uv_now(&c->loop->uv) + within_ms;
    if (c->finish_by_ms > end_ms) c->finish_by_ms = end_ms;
}

void connections_shorten_close_timeouts(struct net_loop *loop)
{
    LIST_EACH (node, &loop->connections) {
        struct connection *c = container_of(node, struct connection, node);
        if (c->is_finishing) shorten_close_timeout(c, c->is_lingering ? STOP_LINGER_MS : STOP_FLUSH_MS);
    }
}

void connection_finish(struct connection *c, uint64_t flush_ms)
{
    if (c->is_closing) return;
    if (c->is_finishing) {
        shorten_close_timeout(c, flush_ms);
        return;
    }
    c->is_finishing = true;
    c->deadline_ms = 0;
    if (c->tls != NULL) tls_shutdown(c->tls, &c->out);
    if (c->wsi == NULL) {
        connection_abort(c);
        return;
    }
    c->finish_by_ms = uv_now(&c->loop->uv) + flush_ms;
    watch_deadlines(c->loop);
    c->is_input_wanted = true;
    flush(c);
}

/* ---- Output ---- */
static void apply_input(struct connection *c)
{
    bool is_on = c->is_input_wanted && (!c->is_blocked || connection_unsent_bytes(c) <= c->duplex_bytes_max);
    if (is_on == c->is_input_on || c->wsi == NULL) return;
    c->is_input_on = is_on;
    lws_rx_flow_control(c->wsi, is_on);
}

static void trim_out(struct connection *c)
{
    if (c->out_at == c->out.length) {
        c->out_at = c->out.length = 0;
        if (c->out.capacity > OUT_KEEP_BYTES) bytes_buffer_free(&c->out);
    } else if (c->out_at > c->out.length / 2) {
        bytes_buffer_consume(&c->out, c->out_at);
        c->out_at = 0;
    }
}

static void flush(struct connection *c)
{
    if (c->wsi == NULL || c->is_closing || c->is_in_data) return;
    while (c->out_at < c->out.length && !c->is_blocked) {
        size_t chunk = c->out.length - c->out_at;
        if (chunk > CONNECTION_WRITE_BYTES_MAX) chunk = CONNECTION_WRITE_BYTES_MAX;
        ssize_t sent = send(lws_get_socket_fd(c->wsi), c->out.data + c->out_at, chunk, MSG_NOSIGNAL | MSG_DONTWAIT);
        if (sent < 0 && errno != EAGAIN && errno != EINTR) {
            connection_abort(c);
            return;
        }
        size_t written = sent < 0 ? 0 : (size_t)sent;
        c->out_at += written;
        c->sent_bytes += written;
        c->is_blocked = written < chunk;
        if (c->is_blocked) lws_callback_on_writable(c->wsi);
    }
    trim_out(c);
    apply_input(c);
    if (c->is_finishing && c->out.length == 0) start_linger(c);
}

static void queue(struct connection *c, const void *data, size_t length)
{
    if (c->is_closing || c->is_finishing) return;
    if (c->tls == NULL)
        bytes_buffer_append(&c->out, data, length);
    else if (tls_write(c->tls, bytes_of(data, length), &c->out) != 0)
        connection_abort(c);
}

void connection_write(struct connection *c, const void *data, size_t length)
{
    queue(c, data, length);
    flush(c);
}

static void flush_now(void *arg)
{
    flush(arg);
}

void connection_write_soon(struct connection *c, const void *data, size_t length)
{
    queue(c, data, length);
    if (c->out.length - c->out_at >= CONNECTION_WRITE_BYTES_MAX)
        flush(c);
    else
        loop_task_post(c->loop, &c->flush_task);
}

void connection_write_text(struct connection *c, struct text data)
{
    connection_write(c, data.data, data.length);
}

size_t connection_unsent_bytes(const struct connection *c)
{
    return c->out.length - c->out_at;
}

size_t connection_unacknowledged_bytes(const struct connection *c)
{
    int bytes = 0;
    return c->wsi != NULL && ioctl(lws_get_socket_fd(c->wsi), SIOCOUTQ, &bytes) == 0 ? (size_t)bytes : 0;
}

void connection_limit_send_buffer(struct connection *c, int bytes_max)
{
    if (c->wsi != NULL) setsockopt(lws_get_socket_fd(c->wsi), SOL_SOCKET, SO_SNDBUF, &bytes_max, sizeof bytes_max);
}

void connection_set_input(struct connection *c, bool is_wanted)
{
    c->is_input_wanted = is_wanted;
    apply_input(c);
}

/* ---- Libwebsockets callbacks ---- */
static void notify_drained(struct connection *c)
{
    if (!c->is_closing && !c->is_finishing && connection_unsent_bytes(c) == 0 && c->events->on_drained != NULL)
        c->events->on_drained(c->self);
}

/* Decrypts received data and passes it to the owner. If this returns false, the caller must flush the pending TLS alert
 * and close the connection. */
static bool receive_tls(struct connection *c, struct bytes data)
{
    OWNED(bytes_buffer) plain = {0};
    bool is_ok = tls_receive(c->tls, data, &plain, &c->out) == 0;
    if (!c->was_open && tls_is_open(c->tls)) {
        c->was_open = true;
        if (c->events->on_open != NULL) c->events->on_open(c->self);
    }
    if (plain.length > 0 && !c->is_closing && !c->is_finishing) c->events->on_data(c->self, bytes_buffer_view(&plain));
    return is_ok;
}

static void on_library_data(struct connection *c, const void *data, size_t length)
{
    if (c->is_closing || c->is_finishing) return;
    bool is_ok = true;
    c->is_in_data = true;
    if (c->tls != NULL)
        is_ok = receive_tls(c, bytes_of(data, length));
    else
        c->events->on_data(c->self, bytes_of(data, length));
    c->is_in_data = false;
    bool has_batched_output = c->out.length > 0;
    flush(c);
    if (!is_ok) connection_abort(c);
    if (has_batched_output) notify_drained(c); /* The owner may have paused because too much output was batched. */
}

void connection_start(struct connection *c)
{
    if (c->tls == NULL) {
        if (c->events->on_open != NULL) c->events->on_open(c->self);
        return;
    }
    bool is_ok = receive_tls(c, bytes_of(NULL, 0)); /* The client sends the first handshake message. */
    flush(c);
    if (!is_ok) connection_abort(c);
}

static void on_library_writeable(struct connection *c)
{
    bool was_blocked = c->is_blocked;
    c->is_blocked = false;
    flush(c);
    apply_input(c);
    if (was_blocked) notify_drained(c);
}

int connection_library_callback(struct lws *wsi, enum lws_callback_reasons reason, void *user, void *in, size_t length)
{
    (void)user;
    if (reason != LWS_CALLBACK_RAW_RX && reason != LWS_CALLBACK_RAW_WRITEABLE && reason != LWS_CALLBACK_RAW_CLOSE)
        return 0;
    struct connection *c = lws_get_opaque_user_data(wsi);
    if (c == NULL || c->wsi != wsi) return 0; /* Ignore a socket that the library failed to adopt. */
    if (reason == LWS_CALLBACK_RAW_RX)
        on_library_data(c, in, length);
    else if (reason == LWS_CALLBACK_RAW_WRITEABLE)
        on_library_writeable(c);
    else
        on_library_closed(c);
    return 0;
}

/* ---- Sockets ---- */
void connection_set_socket_options(int fd)
{
    static const int on = 1, idle_s = KEEPALIVE_IDLE_S, interval_s = KEEPALIVE_INTERVAL_S, probes = KEEPALIVE_PROBES;
    static const unsigned user_timeout_ms = USER_TIMEOUT_MS;
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    setsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, &on, sizeof on);
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPIDLE, &idle_s, sizeof idle_s);
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPINTVL, &interval_s, sizeof interval_s);
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPCNT, &probes, sizeof probes);
    setsockopt(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &user_timeout_ms, sizeof user_timeout_ms);
}

static void address_text(const struct sockaddr_storage *address, char out[CONNECTION_ADDRESS_BYTES])
{
    out[0] = '\0';
    if (address->ss_family == AF_INET)
        uv_ip4_name((const struct sockaddr_in *)address, out, CONNECTION_ADDRESS_BYTES);
    else if (address->ss_family == AF_INET6)
        uv_ip6_name((const struct sockaddr_in6 *)address, out, CONNECTION_ADDRESS_BYTES);
}

static void read_addresses(struct connection *c, int fd)
{
    struct sockaddr_storage address = {0};
    socklen_t length = sizeof address;
    if (getpeername(fd, (struct sockaddr *)&address, &length) == 0) address_text(&address, c->peer);
    length = sizeof address;
    if (getsockname(fd, (struct sockaddr *)&address, &length) == 0) address_text(&address, c->local);
}

int connection_adopt(struct connection *c, int fd)
{
    connection_set_socket_options(fd);
    read_addresses(c, fd);
    lws_adopt_desc_t description = {
        .vh = c->loop->vhost,
        .type = LWS_ADOPT_SOCKET,
        .fd = {.sockfd = fd},
        .vh_prot_name = NET_PROTOCOL_NAME,
        .opaque = c,
    };
    struct lws *wsi = lws_adopt_descriptor_vhost_via_info(&description);
    if (wsi == NULL) return ERR_IO; /* libwebsockets has already closed fd. */
    c->wsi = wsi;
    c->was_open = c->tls == NULL;
    return 0;
}
