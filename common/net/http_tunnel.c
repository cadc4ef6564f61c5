/* Detaches an upgraded HTTP connection from the event loop. */
#include "common/net/http_tunnel.h"

#include <fcntl.h>
#include <unistd.h>

#include "common/base/mem.h"
#include "common/net/http_internal.h"

struct opening {
    struct http_tunnel tunnel;
    void (*done)(void *self, struct http_tunnel tunnel);
    void *self;
};

static void on_data(void *self UNUSED, struct bytes data UNUSED)
{
}

/* Hand over the tunnel only after libwebsockets has closed its descriptor. Otherwise the library could consume the
 * client's first bytes. */
static void on_closed(void *self)
{
    struct opening *opening = self;
    opening->done(opening->self, opening->tunnel);
    free(opening);
}
static const struct connection_events opening_events = {.on_data = on_data, .on_closed = on_closed};

bool http_tunnel_is_requested(const struct http_request *request, const char *protocol)
{
    return http_head_has_token(&request->head, "upgrade", protocol) &&
           http_head_has_token(&request->head, "connection", "upgrade");
}
/* libwebsockets closes raw sockets without shutdown(2), so a duplicated descriptor keeps the connection open. */
void http_tunnel_open(struct http_request *request, void (*done)(void *self, struct http_tunnel tunnel), void *self)
{
    struct http_connection *hc = request->connection;
    struct opening *opening = mem_zalloc(sizeof *opening);
    OWNED(bytes_buffer) early = {0};
    INVARIANT(hc->state == HTTP_RESPONDING && hc->request == request);
    /* `early` stays empty, because the client waits for the response before sending. */
    struct connection *c = http_connection_release(hc, &opening_events, opening, &early);
    int fd = c->wsi == NULL ? -1 : fcntl(lws_get_socket_fd(c->wsi), F_DUPFD_CLOEXEC, 0);
    *opening = (struct opening){.tunnel = {.fd = fd, .tls = c->tls}, .done = done, .self = self};
    bytes_buffer_consume(&c->out, c->out_at);
    opening->tunnel.unsent = c->out;
    c->out = (struct bytes_buffer){0};
    c->out_at = 0;
    c->tls = NULL;
    connection_abort(c);
}
void http_tunnel_close(struct http_tunnel tunnel)
{
    if (tunnel.fd >= 0) (void)close(tunnel.fd);
    tls_free(tunnel.tls);
    bytes_buffer_free(&tunnel.unsent);
}
