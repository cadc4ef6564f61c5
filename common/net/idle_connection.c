/* The keep-alive connection pool of the HTTP client. */
#include "common/net/idle_connection.h"

#include "common/base/mem.h"

/* Well below LIMIT_KEEPALIVE_TIMEOUT_MS, so that the client closes an idle connection before the server does. */
#define IDLE_MS 5000u

struct idle {
    struct loop_member member;
    struct net_loop *loop;
    struct net_stream *stream;
    char *origin;
};

static struct net_stream *release(struct idle *idle)
{
    struct net_stream *stream = idle->stream;
    struct map *all = &idle->loop->idle_by_origin;
    map_remove_cstr(all, idle->origin);
    if (all->count == 0) map_free(all);
    loop_member_remove(&idle->member);
    free(idle->origin);
    free(idle);
    return stream;
}

static void drop(void *self)
{
    net_stream_drop(release(self));
}

/* Close the connection, because unsolicited data would be mistaken for the next response. */
static void on_bytes(void *self, struct bytes bytes UNUSED)
{
    drop(self);
}

static void on_end(void *self, const char *reason UNUSED)
{
    drop(self);
}

static void on_loop_stop(struct loop_member *member)
{
    drop(container_of(member, struct idle, member));
}

void idle_connection_put(struct net_loop *loop, struct net_stream *stream, const char *origin)
{
    static const struct net_stream_events events = {.on_bytes = on_bytes, .on_deadline = drop, .on_end = on_end};
    if (loop->is_stopping || map_get_cstr(&loop->idle_by_origin, origin) != NULL) {
        net_stream_drop(stream);
        return;
    }
    struct idle *idle = mem_zalloc(sizeof *idle);
    *idle = (struct idle){.loop = loop, .stream = stream, .origin = mem_strdup(origin)};
    map_put_cstr(&loop->idle_by_origin, origin, idle);
    loop_member_add(loop, &idle->member, on_loop_stop);
    net_stream_set_owner(stream, &events, idle);
    net_stream_set_deadline(stream, IDLE_MS);
}

struct net_stream *idle_connection_take(struct net_loop *loop, const char *origin)
{
    struct idle *idle = map_get_cstr(&loop->idle_by_origin, origin);
    return idle == NULL ? NULL : release(idle);
}
