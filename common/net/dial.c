/* Outgoing connections. The host name is resolved on the libuv thread pool, and each address is tried with a
 * non-blocking connect. The connected socket is then passed to libwebsockets. */
#include <errno.h>
#include <sys/socket.h>
#include <unistd.h>

#include "common/base/mem.h"
#include "common/net/connection.h"
#include "common/net/tls.h"

struct dial {
    struct connection *connection; /* NULL after dial_abort. */
    struct net_loop *loop;
    uv_getaddrinfo_t lookup;
    struct addrinfo *addresses; /* Freed with uv_freeaddrinfo. */
    struct addrinfo *next;
    uv_poll_t *poll; /* Set while a connect is in progress. */
    int fd;
    bool is_looking_up;
    struct loop_task task;
};

static void try_next(struct dial *dial);

static void free_handle(uv_handle_t *handle)
{
    free(handle);
}

static void stop_poll(struct dial *dial)
{
    if (dial->poll == NULL) return;
    uv_close((uv_handle_t *)dial->poll, free_handle);
    dial->poll = NULL;
}

static void free_dial(struct dial *dial)
{
    loop_task_cancel(&dial->task);
    stop_poll(dial);
    if (dial->fd >= 0) close(dial->fd);
    if (dial->addresses != NULL) uv_freeaddrinfo(dial->addresses);
    free(dial);
}

void dial_abort(struct dial *dial)
{
    dial->connection->dial = NULL;
    dial->connection = NULL;
    if (dial->is_looking_up)
        uv_cancel((uv_req_t *)&dial->lookup); /* on_resolved frees the dial. */
    else
        free_dial(dial);
}

static void finish(struct dial *dial, int fd)
{
    struct connection *connection = dial->connection;
    connection->dial = NULL;
    dial->connection = NULL;
    dial->fd = -1;
    free_dial(dial);
    if (fd < 0 || connection_adopt(connection, fd) != 0) {
        connection_abort(connection);
        return;
    }
    connection_start(connection);
}

static void on_connected(uv_poll_t *poll, int status, int events)
{
    struct dial *dial = poll->data;
    (void)events;
    int error = status;
    socklen_t length = sizeof error;
    if (status == 0) getsockopt(dial->fd, SOL_SOCKET, SO_ERROR, &error, &length);
    stop_poll(dial);
    if (error == 0) {
        finish(dial, dial->fd);
        return;
    }
    close(dial->fd);
    dial->fd = -1;
    try_next(dial);
}

/* Starts a non-blocking connect. Returns false if the attempt fails immediately. */
static bool start_connect(struct dial *dial, const struct addrinfo *address)
{
    dial->fd = socket(address->ai_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (dial->fd < 0) return false;
    if (connect(dial->fd, address->ai_addr, address->ai_addrlen) == 0 || errno == EINPROGRESS) {
        dial->poll = mem_zalloc(sizeof *dial->poll);
        if (uv_poll_init(&dial->loop->uv, dial->poll, dial->fd) == 0) {
            dial->poll->data = dial;
            uv_poll_start(dial->poll, UV_WRITABLE, on_connected);
            return true;
        }
        free(dial->poll);
        dial->poll = NULL;
    }
    close(dial->fd);
    dial->fd = -1;
    return false;
}

static void try_next(struct dial *dial)
{
    while (dial->next != NULL) {
        const struct addrinfo *address = dial->next;
        dial->next = address->ai_next;
        if (start_connect(dial, address)) return;
    }
    finish(dial, -1);
}

static void on_resolved(uv_getaddrinfo_t *lookup, int status, struct addrinfo *addresses)
{
    struct dial *dial = container_of(lookup, struct dial, lookup);
    dial->is_looking_up = false;
    dial->addresses = addresses;
    dial->next = status == 0 ? addresses : NULL;
    if (dial->connection == NULL)
        free_dial(dial);
    else
        try_next(dial);
}

static void start_numeric(void *arg)
{
    try_next(arg);
}

/* Parses an IP address without a DNS query, so the call never blocks. Returns NULL for a host name. Free the result
 * with uv_freeaddrinfo. */
static struct addrinfo *numeric_address(const char *host, const char *port)
{
    struct addrinfo hints = {
        .ai_family = AF_UNSPEC, .ai_socktype = SOCK_STREAM, .ai_flags = AI_NUMERICHOST | AI_NUMERICSERV};
    struct addrinfo *addresses = NULL;
    return getaddrinfo(host, port, &hints, &addresses) == 0 ? addresses : NULL;
}

/* The default TLS context is created on first use, because the system CA store takes 2 MB and most processes never need
 * it. */
static struct tls *new_tls(struct net_loop *loop, const char *host)
{
    static const struct tls_files none = {0};
    if (loop->tls_clients == NULL) INVARIANT(tls_context_open(&loop->tls_clients, TLS_CLIENT, &none) == 0);
    return tls_connect(loop->tls_clients, host);
}

void connection_dial(struct connection *connection, const char *host, uint16_t port, bool is_tls)
{
    if (connection->loop->is_stopping) { /* The libwebsockets context may already be destroyed. */
        connection_abort(connection);
        return;
    }
    if (is_tls && connection->tls == NULL) connection->tls = new_tls(connection->loop, host);
    struct dial *dial = mem_zalloc(sizeof *dial);
    dial->connection = connection;
    dial->loop = connection->loop;
    dial->fd = -1;
    connection->dial = dial;
    loop_task_init(&dial->task, start_numeric, dial);
    char port_text[8];
    snprintf(port_text, sizeof port_text, "%u", port);
    dial->addresses = dial->next = numeric_address(host, port_text);
    struct addrinfo hints = {.ai_family = AF_UNSPEC, .ai_socktype = SOCK_STREAM};
    if (dial->addresses != NULL) {
        loop_task_post(dial->loop, &dial->task);
    } else if (uv_getaddrinfo(&dial->loop->uv, &dial->lookup, on_resolved, host, port_text, &hints) == 0) {
        dial->is_looking_up = true;
    } else {
        loop_task_post(dial->loop, &dial->task); /* The task finds no address and reports the failure. */
    }
}
