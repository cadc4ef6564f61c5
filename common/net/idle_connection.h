/* Keep-alive pool of the HTTP client. It keeps one idle connection per origin for a few seconds. Private to
 * common/net. */
#pragma once

#include "common/net/connection.h"

/* Takes ownership of the connection and either pools or closes it. The previous owner gets no further callbacks.
 * `origin` is copied. */
void idle_connection_put(struct connection *connection, const char *origin);
/* Removes the connection to `origin` from the pool, installs the callbacks and clears its deadline. Returns NULL if the
 * pool has no such connection. */
struct connection *idle_connection_take(struct net_loop *loop, const char *origin,
                                        const struct connection_events *events, void *self);
