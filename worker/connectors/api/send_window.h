/* The send window that a worker's connections to one broker share for outputs with a reader in their group.
 *
 * A broker limits the messages in flight of each connection, and drops what exceeds a subscriber's queue. Several
 * writers would therefore overrun one reader. Together, they may send only about as fast as one connection receives.
 *
 * A connection sends in turns, which are ordered as in a ticket lock (Mellor-Crummey and Scott, 1991). A window of size
 * N admits the first N tickets, and is divided equally among all tickets. A turn ends when its outputs are complete,
 * and after SEND_TURN_MS at the latest. A blocked connection thus occupies one ticket for a limited time. A new ticket
 * does not wait for the other connections to adapt, so the window can be exceeded for one round trip.
 *
 * A turn costs two atomic increments. A connection that waits for its turn polls, so no thread wakes another. */
#pragma once

#include "worker/connectors/api/outbox.h"

#define SEND_TURN_MS 1000u

struct send_windows; /* One window per broker address. Thread-safe. */
struct send_windows *send_windows_create(void);
void send_windows_free(struct send_windows *windows); /* Call after all shares are closed. Accepts NULL. */

/* One connection's part of the window in data_thread.send_windows. Data thread only. A zeroed struct is idle.
 *
 * `in_flight` always counts the connection's incomplete outputs, with or without a reader. They are assumed to complete
 * in order. */
struct send_share {
    struct connection *connection;
    uint32_t size; /* The size of the whole window, in outputs. */
    uint32_t sent; /* The calls of send_share_on_sent. Wraps around. */
    struct send_turn *turn; /* NULL until the first output with a reader. Owned. */
};

/* Call on each connect. `window` is the connection's own limit, and `receive_max` is that of the broker. */
void send_share_on_up(struct send_share *share, struct connection *connection, uint32_t window, uint32_t receive_max);
/* False for an output that the window ignores. Without acknowledgements, there is nothing to count. */
static inline bool send_share_applies(const struct outbox_item *item)
{
    return item->has_reader && item->delivery != DELIVERY_AT_MOST_ONCE;
}
/* True if an output for which the window applies may be sent now. Otherwise the connection must try again after each
 * response of the broker, and when its source_ops.resume is called. */
bool send_share_admits(struct send_share *share, uint32_t in_flight);
/* Call for each output that `in_flight` counts, with or without a reader. */
void send_share_on_sent(struct send_share *share, const struct outbox_item *item);
/* Call after each attempt to send the waiting outputs, and with an `in_flight` of 0 after a disconnect. Returns the
 * ticket, unless outputs are in flight or the attempt stopped at send_share_admits. */
void send_share_update(struct send_share *share, uint32_t in_flight);
void send_share_close(struct send_share *share); /* The memory is freed in a later loop iteration. */
