/* A circuit breaker shared by all of a data thread's connections to one broker, and the detection of session takeovers.
 *
 * While the broker is unreachable, the breaker is open and only one connection, the probe, retries with exponential
 * backoff and jitter. Any response closes the breaker and lets all connections proceed. An outage therefore causes few
 * attempts regardless of the number of pipelines, and recovery takes at most one backoff interval. A failed probe moves
 * to the end of the queue, so one faulty connection cannot block the others.
 *
 * Data thread only. The caller provides the timers. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/list.h"

struct circuit_breaker;
struct breaker_member { /* A connection's membership in a breaker. A zeroed struct belongs to no breaker. */
    struct list node; /* Node in the list of waiting members. */
    struct list all_node;
    struct circuit_breaker *breaker; /* If NULL, the connection is never blocked. */
    bool is_up, is_waiting;
    uint64_t lost; /* Number of established connections that this member has lost. */
    void (*on_allowed)(struct breaker_member *member); /* The breaker closed. The member may connect now. */
    /* The member is now the probe and must retry after a backoff. */
    void (*on_probe)(struct breaker_member *member, uint32_t doublings);
    /* Another member timed out, so this connected member should check that the broker is alive. */
    void (*on_check_liveness)(struct breaker_member *member);
};

/* Adds the member to the breaker for `address` in the thread's list, creating the breaker if needed. Copies the
 * address. Does nothing if the address is NULL. */
void breaker_join(struct list *breakers, struct breaker_member *member, const char *address);
/* Removes the member and chooses a new probe if needed. Safe to call without breaker_join. */
void breaker_leave(struct breaker_member *member);
/* Returns true if the member may connect now. Otherwise it waits for on_allowed or on_probe. */
bool breaker_try_enter(struct breaker_member *member);
/* Records a response from the broker, which closes the breaker. `is_up` means that the broker also accepted the
 * connection. */
void breaker_on_response(struct breaker_member *member, bool is_up);
/* Records the end of an established connection. */
void breaker_on_disconnect(struct breaker_member *member);
/* Records a network failure and calls on_check_liveness for all other connected members. */
void breaker_on_timeout(struct breaker_member *member);
/* Records an attempt that got no response. If other members are connected, returns false and the caller retries on its
 * own. Otherwise opens the breaker, copies `reason` and returns true. The member then waits for on_allowed or
 * on_probe. */
bool breaker_on_unreachable(struct breaker_member *member, const char *reason);
/* These return the number of other members that are connected, and the total number of connections that other members
 * have lost. */
uint32_t breaker_others_up(const struct breaker_member *member);
uint64_t breaker_others_lost(const struct breaker_member *member);
/* Returns the error that opened the breaker, or "" if the breaker is closed. */
const char *breaker_reason(const struct breaker_member *member);

struct peer_drops { /* The messages that the broker has dropped. See drops.c. */
    uint64_t total; /* Since the first reading. */
    uint64_t reading;
    bool has_reading;
    bool is_mosquitto; /* The watch has received the version of a Mosquitto, so its statistics are readable. */
    bool omits_version; /* A watch has failed without a reading. The broker may permit only the counter. */
    bool began_with_change; /* The first reading was not a retained message. */
    uint64_t watch_at_ms; /* Loop time from which a member may start a watch. UINT64_MAX during a watch. */
};
struct peer_drops *breaker_drops(const struct breaker_member *member); /* NULL if the member has no breaker. */

/* ---- Session takeover detection ---- */
/* Detects that another client has taken over a connection's session. Brokers rarely report this. Many just
 * close the socket, which resembles a restart. A takeover is assumed if the broker closed the
 * connection, accepted the next attempt immediately, and one of these conditions holds:
 * - The thread's other connections to the broker stayed up.
 * - The broker soon closed the new connection too, and no other connection was lost.
 *
 * Repeated takeovers increase the reconnect delay, so that two clients do not disconnect each other in a tight loop.
 * All times must come from the same clock. */
struct takeover_watch { /* Per-connection state. Zero-initialize before use. */
    uint64_t up_ms;
    bool is_suspect; /* The broker closed the connection for an unknown reason. */
    uint32_t others; /* Value of takeover_others.up at the disconnect. */
    uint64_t losses; /* Value of takeover_others.losses at the disconnect. */
    uint32_t consecutive; /* Consecutive disconnects after which the first reconnect succeeded. */
};
struct takeover_others { /* Counters for the thread's other connections to the same broker. */
    uint32_t up;
    uint64_t losses; /* Total number of established connections that have ended. */
};
/* Records that the broker closed the connection without a reason or reported a takeover. Returns true if this follows
 * an earlier takeover. */
bool takeover_watch_on_closed(struct takeover_watch *watch, const struct takeover_others *others, uint64_t now_ms);
/* Resets the detection after a disconnect with a known cause or an attempt without a response. */
void takeover_watch_on_explained(struct takeover_watch *watch);
/* Records a successful connect. Returns true for a takeover that takeover_watch_on_closed has not already reported. */
bool takeover_watch_on_up(struct takeover_watch *watch, const struct takeover_others *others, uint64_t now_ms);
/* Returns the delay before the next reconnect. */
uint64_t takeover_watch_pause_ms(const struct takeover_watch *watch);

/* A series of connections that a reachable broker has closed, each within 10 s of the previous close. Unlike
 * takeover_watch, it ignores the other connections, because a copy of the site takes over all of them. */
struct close_streak { /* Zero it when the broker is unavailable. */
    uint64_t closed_ms;
    uint32_t closes; /* Excludes those that are attributed to an output or to the network. */
    uint32_t resumed; /* The connections that were not closed while they resumed exactly-once outputs. */
};
#define CLOSE_STREAK_MIN 4u /* A shorter series is not reported. */
/* Returns the streak, or an empty one if it has ended. */
struct close_streak close_streak_at(struct close_streak streak, uint64_t now_ms);
