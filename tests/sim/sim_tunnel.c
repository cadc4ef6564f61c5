/* Implements common/net/http_tunnel.h on simulated streams. A tunnel's file descriptor is WIRE_FIRST_FD plus the index
 * of its stream. */
#include "common/base/mem.h"
#include "common/net/http_internal.h"
#include "common/net/http_tunnel.h"
#include "tests/sim/sim_wire.h"

void __wrap_http_tunnel_open(struct http_request *request, void (*done)(void *self, struct http_tunnel tunnel),
                             void *self);
void __wrap_http_tunnel_close(struct http_tunnel tunnel);

struct tunnel {
    struct http_tunnel tunnel;
    void (*done)(void *self, struct http_tunnel tunnel);
    void *self;
};
static void on_tunnel_data(void *self UNUSED, struct bytes data UNUSED)
{
}
static void on_tunnel_free(void *self)
{
    struct tunnel *t = self;
    t->done(t->self, t->tunnel);
    free(t);
}
void __wrap_http_tunnel_open(struct http_request *request, void (*done)(void *self, struct http_tunnel tunnel),
                             void *self)
{
    static const struct connection_events events = {.on_data = on_tunnel_data, .on_closed = on_tunnel_free};
    OWNED(bytes_buffer) early = {0};
    struct tunnel *t = mem_zalloc(sizeof *t);
    struct connection *c = http_connection_release(request->connection, &events, t, &early);
    struct wire_stream *stream = (struct wire_stream *)(void *)c->wsi;
    *t = (struct tunnel){.tunnel.fd = WIRE_FIRST_FD + (int)stream->index, .done = done, .self = self};
    stream->events = NULL;
    c->wsi = NULL;
    connection_abort(c);
}
void __wrap_http_tunnel_close(struct http_tunnel tunnel)
{
    wire_close(wire_stream_at(tunnel.fd - WIRE_FIRST_FD));
}
