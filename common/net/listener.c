/* Accepts TCP connections and enforces the connection limits. */
#include "common/net/listener.h"

#include <errno.h>
#include <sys/socket.h>
#include <unistd.h>

#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/net/connection.h"

#define LISTEN_BACKLOG 1024
#define ACCEPTS_PER_ITERATION 64 /* Prevents a flood of connections from starving the loop. */
#define PAUSE_MS 100u /* How long to stop accepting when file descriptors run out. */

struct listener {
    uv_poll_t poll;
    struct net_loop *loop;
    int fd;
    bool is_plain;
    struct net_timer *pause_timer;
    listener_fn on_accept;
    void *self;
};

static void on_readable(uv_poll_t *poll, int status, int events);

/* Sends a best-effort 503 without reading the request. If the client has already sent data, the kernel resets the
 * connection and the response may be lost. */
static void refuse(struct listener *l, int fd, const char *peer, const char *text)
{
    char response[384], body[160];
    int length = snprintf(body, sizeof body, "{\"error\":\"%s\",\"code\":\"overloaded\",\"request_id\":\"-\"}", text);
    length = snprintf(response, sizeof response,
                      "HTTP/1.1 503 Service Unavailable\r\ncontent-type: application/json\r\n"
                      "content-length: %d\r\nretry-after: 1\r\nconnection: close\r\n\r\n%s",
                      length, body);
    if (l->is_plain) (void)!send(fd, response, (size_t)length, MSG_NOSIGNAL | MSG_DONTWAIT);
    shutdown(fd, SHUT_WR);
    close(fd);
    log_event(EVENT_HTTP_REFUSED, "peer=%s status=503 code=overloaded", peer);
}

static void accept_one(struct listener *l, int fd, const struct sockaddr_storage *address)
{
    char peer[CONNECTION_ADDRESS_BYTES] = "";
    if (address->ss_family == AF_INET6)
        uv_ip6_name((const struct sockaddr_in6 *)address, peer, sizeof peer);
    else
        uv_ip4_name((const struct sockaddr_in *)address, peer, sizeof peer);
    struct net_loop *loop = l->loop;
    if (loop->accepted_count >= loop->accepted_max) {
        refuse(l, fd, peer, "too many connections");
        return;
    }
    if ((uintptr_t)map_get_cstr(&loop->accepted_by_ip, peer) >= LIMIT_CONNECTIONS_PER_IP_MAX) {
        refuse(l, fd, peer, "too many connections from this address");
        return;
    }
    uint32_t reserved =
        loop->accepted_max >= 4 * LIMIT_CONNECTIONS_RESERVED ? LIMIT_CONNECTIONS_RESERVED : loop->accepted_max / 4;
    l->on_accept(l->self, fd, peer, loop->accepted_count >= loop->accepted_max - reserved);
}

static void on_pause_over(void *arg)
{
    struct listener *l = arg;
    net_timer_stop(&l->pause_timer);
    uv_poll_start(&l->poll, UV_READABLE, on_readable);
}

/* Stop polling for a while. The socket stays readable while accept fails, which would cause a busy loop. */
static void pause_accepting(struct listener *l)
{
    uv_poll_stop(&l->poll);
    l->pause_timer = net_timer_start(l->loop, PAUSE_MS, 0, on_pause_over, l);
    log_event_at(LOG_WARN, EVENT_HTTP_REFUSED, "reason=%s", log_quote("no file descriptors left"));
}

static void on_readable(uv_poll_t *poll, int status, int events)
{
    struct listener *l = container_of(poll, struct listener, poll);
    (void)events;
    if (status != 0) return;
    for (int i = 0; i < ACCEPTS_PER_ITERATION && !uv_is_closing((uv_handle_t *)poll); i++) {
        struct sockaddr_storage address = {0};
        socklen_t length = sizeof address;
        int fd = accept4(l->fd, (struct sockaddr *)&address, &length, SOCK_NONBLOCK | SOCK_CLOEXEC);
        if (fd >= 0) {
            accept_one(l, fd, &address);
            continue;
        }
        if (errno == EMFILE || errno == ENFILE || errno == ENOBUFS || errno == ENOMEM) pause_accepting(l);
        if (errno != ECONNABORTED && errno != EINTR) return;
    }
}

static int fail(int fd, const char *address, uint16_t port, const char *operation, struct text_builder *why)
{
    int error = errno;
    if (fd >= 0) close(fd);
    if (why != NULL)
        text_append_format(why, "cannot listen on %s:%u: %s: %s", address, port, operation, strerror(error));
    return ERR_IO;
}

static int open_socket(const char *address, uint16_t port, struct text_builder *why, int *out)
{
    union {
        struct sockaddr any;
        struct sockaddr_in v4;
        struct sockaddr_in6 v6;
    } name;
    memset(&name, 0, sizeof name);
    if (uv_ip4_addr(address, port, &name.v4) != 0 && uv_ip6_addr(address, port, &name.v6) != 0) {
        if (why != NULL) text_append_format(why, "cannot listen on %s:%u: not a numeric address", address, port);
        return ERR_IO;
    }
    static const int on = 1;
    int fd = socket(name.any.sa_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd < 0) return fail(fd, address, port, "socket", why);
    setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
    socklen_t length = name.any.sa_family == AF_INET ? sizeof name.v4 : sizeof name.v6;
    if (bind(fd, &name.any, length) != 0) return fail(fd, address, port, "bind", why);
    if (listen(fd, LISTEN_BACKLOG) != 0) return fail(fd, address, port, "listen", why);
    *out = fd;
    return 0;
}

int listener_open(struct listener **out, struct net_loop *loop, const char *address, uint16_t port, bool is_plain,
                  listener_fn on_accept, void *self, struct text_builder *why)
{
    int fd = -1;
    int rc = open_socket(address, port, why, &fd);
    if (rc != 0) return rc;
    struct listener *l = mem_zalloc(sizeof *l);
    *l = (struct listener){.loop = loop, .fd = fd, .is_plain = is_plain, .on_accept = on_accept, .self = self};
    INVARIANT(uv_poll_init(&loop->uv, &l->poll, fd) == 0);
    uv_poll_start(&l->poll, UV_READABLE, on_readable);
    *out = l;
    return 0;
}

uint16_t listener_port(const struct listener *l)
{
    struct sockaddr_storage name = {0};
    socklen_t length = sizeof name;
    if (getsockname(l->fd, (struct sockaddr *)&name, &length) != 0) return 0;
    return ntohs(name.ss_family == AF_INET6 ? ((struct sockaddr_in6 *)&name)->sin6_port
                                            : ((struct sockaddr_in *)&name)->sin_port);
}

static void free_listener(uv_handle_t *handle)
{
    struct listener *l = container_of((uv_poll_t *)(void *)handle, struct listener, poll);
    close(l->fd);
    free(l);
}

void listener_close(struct listener *l)
{
    if (l == NULL) return;
    net_timer_stop(&l->pause_timer);
    /* Release the address now, because another listener may bind it before the descriptor is closed. */
    shutdown(l->fd, SHUT_RDWR);
    uv_close((uv_handle_t *)&l->poll, free_listener);
}
