/* A listening socket. It accepts connections in batches, enforces the connection limits and pauses when file
 * descriptors run out. Private to common/net. */
#pragma once

#include "common/base/text.h"
#include "common/net/internal.h"

struct listener;

/* The callback takes ownership of `fd`. `is_reserve` is true if the connection uses a slot reserved for workers and
 * peers. */
typedef void (*listener_fn)(void *self, int fd, const char *peer, bool is_reserve);

MUST_CHECK int listener_open(struct listener **out, struct net_loop *loop, const char *address, uint16_t port,
                             bool is_plain, listener_fn on_accept, void *self, struct text_builder *why);
uint16_t listener_port(const struct listener *listener);
/* Stops accepting immediately and frees the listener asynchronously. Accepts NULL. */
void listener_close(struct listener *listener);
