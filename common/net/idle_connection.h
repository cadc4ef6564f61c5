/* Keep-alive pool of the HTTP client. It keeps one idle connection per origin for a few seconds. Private to
 * common/net. */
#pragma once

#include "common/net/internal.h"

/* Takes ownership of the stream and either pools or drops it. `origin` is copied. */
void idle_connection_put(struct net_loop *loop, struct net_stream *stream, const char *origin);
/* Removes the stream to `origin` from the pool. The caller must become its owner. Returns NULL if there is none. */
struct net_stream *idle_connection_take(struct net_loop *loop, const char *origin);
