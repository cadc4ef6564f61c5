/* The keep-alive connection pool of the HTTP client. */
#include "common/net/idle_connection.h"

#include "common/base/mem.h"

/* Well below LIMIT_KEEPALIVE_TIMEOUT_MS, so that the client closes an idle connection before the server does. */
#define IDLE_MS 5000u

struct idle {
    struct loop_member member;
    struct connection *connection;
    char *origin;
};

static struct connection *release(struct idle *idle)
{
    struct connection *connection = idle->connection;
    struct map *all = &connection->loop->idle_by_origin;
    map_remove_cstr(all, idle->origin);
    if (all->count == 0) map_free(all);
    loop_member_remove(&idle->member);
    free(idle->origin);
    free(idle);
    return connection;
}

static void drop(struct connection *connection)
{
    connection_abort(connection);
    connection_detach(connection);
}

static void on_deadline(void *self)
{
    drop(release(self));
}

/* Close the connection, because unsolicited data would be mistaken for the next response. */
static void on_data(void *self, struct bytes data UNUSED)
{
    drop(release(self));
}

static void on_closed(void *self)
{
    (void)release(self);
}

static void on_loop_stop(struct loop_member *member)
{
    drop(release(container_of(member, struct idle, member)));
}

void idle_connection_put(struct connection *connection, const char *origin)
{
    static const struct connection_events events = {
        .on_data = on_data, .on_deadline = on_deadline, .on_closed = on_closed};
    struct net_loop *loop = connection->loop;
    if (loop->is_stopping || map_get_cstr(&loop->idle_by_origin, origin) != NULL) {
        drop(connection);
        return;
    }
    struct idle *idle = mem_zalloc(sizeof *idle);
    idle->connection = connection;
    idle->origin = mem_strdup(origin);
    map_put_cstr(&loop->idle_by_origin, origin, idle);
    loop_member_add(loop, &idle->member, on_loop_stop);
    connection->events = &events;
    connection->self = idle;
    connection_set_deadline(connection, IDLE_MS);
}

struct connection *idle_connection_take(struct net_loop *loop, const char *origin,
                                        const struct connection_events *events, void *self)
{
    struct idle *idle = map_get_cstr(&loop->idle_by_origin, origin);
    if (idle == NULL || idle->connection->is_closing) return NULL;
    struct connection *connection = release(idle);
    connection->events = events;
    connection->self = self;
    connection_set_deadline(connection, 0);
    return connection;
}
