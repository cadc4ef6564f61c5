/* The standby's end of the replication connection (docs/internals/replication.md). It applies incoming records (see
 * standby.h) and responds with the number applied. It runs on the data thread, so an acknowledgement costs one wake-up,
 * one read and one write. A snapshot is loaded on the thread pool if it is large, or in sync mode. */
#pragma once

#include "common/net/stream.h"
#include "worker/replication/replication.h"

struct standby_link;

/* Creates a link that the caller owns. Borrows `replication` until standby_link_close completes. May be called on any
 * thread. */
struct standby_link *standby_link_new(struct replication *replication);
/* Takes ownership of the tunnel and replaces the previous one. Replication restarts with a snapshot.
 * `protocol` is the Upgrade token of the response. */
void standby_link_accept(struct standby_link *link, struct net_detached_stream tunnel, const char *protocol);
/* May be called on any thread, until standby_link_close is called. */
bool standby_link_is_connected(const struct standby_link *link);
/* Stops acknowledging records and releases the link. `done` runs, possibly before this function returns, when the
 * feed is no longer in use. */
void standby_link_close(struct standby_link *link, void (*done)(void *arg), void *arg);
/* Call when the journal has synced the applied records. Does nothing without a connection. */
void standby_link_acknowledge(const struct replication *replication);
/* Call when a conversion has ended. Applies the records that waited for it, or completes standby_link_close. */
void standby_link_continue(struct replication *replication);
