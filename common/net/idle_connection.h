/* Dialled connections between two calls: one for each origin, for a few seconds. Private to common/net. */
#pragma once

#include "common/net/connection.h"

/* Takes the connection in every case: its owner hears nothing more. `origin` is copied. */
void idle_connection_put(struct connection *connection, const char *origin);
/* An open connection that has these events from now on, and no deadline; NULL: there is none. */
struct connection *idle_connection_take(struct net_loop *loop, const char *origin, const struct connection_events *events, void *self);
