/* Uses the broker session to arbitrate between a primary and its standby without the coordinators
 * (docs/internals/adr/0013).
 *
 * A primary that loses its standby sets marks in the broker session, and continues once the broker confirms them. A
 * standby that takes over first acquires the session, which prevents further marks, and then checks for marks. If they
 * exist, its state is stale.
 *
 * A mark is a subscription. It is checked by unsubscribing, because UNSUBACK reports whether the subscription existed.
 * A check consumes the mark even if the response is lost, so there are several marks and each attempt uses a different
 * one.
 *
 * Data thread only. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

struct instance;
struct channel;

enum fence_request { FENCE_NONE, FENCE_CLEARING, FENCE_SETTING, FENCE_CHECKING };
struct fence { /* A zeroed struct means that no fence is in use. */
    /* 0 if the state is known to be current. Otherwise the state comes from a standby, and this is the number of
     * remaining check attempts plus 1. Included in snapshots. */
    uint32_t unchecked;
    bool is_stale;
    enum fence_request pending; /* The request that awaits the broker's response. */
    bool is_clear; /* On the current connection, no mark is set and the broker has proved that it supports marks. */
    bool is_refused;
    uint32_t disconnects; /* Consecutive disconnects during a clear request. */
};

/* ---- Primary ---- */
/* Removes old marks and tests whether the broker supports fencing. Calls primary_on_fence_clear on success. Call this
 * only if the standby has responded since the channels connected. Otherwise the standby may have taken over and set its
 * own marks. */
void fence_clear(struct instance *instance);
/* Returns the number for the INPUT_FENCE record that a standby must acknowledge before it can be fenced. */
uint64_t fence_initial_unchecked(void);
/* Sets the marks and calls primary_on_fenced when the broker confirms them. Returns false if they cannot be set now. */
bool fence_set(struct instance *instance);
/* Tries to set the marks when the primary continues regardless of the result, so that the standby can later detect its
 * stale state. */
void fence_set_best_effort(struct instance *instance);

/* ---- Takeover from a standby's state ---- */
/* Restores fence.unchecked. Returns false if `number` is out of range. */
bool fence_restore(struct fence *fence, uint64_t number);
static inline bool fence_needs_check(const struct fence *fence) /* While true, no input or output is allowed. */
{
    return fence->unchecked > 0;
}
void fence_open(struct instance *instance); /* Call after opening the channels. */

/* ---- Connection callbacks ---- */
/* Starts the check if one is needed. Returns false if this connection does not support marks and must be replaced. */
bool fence_on_connected(struct channel *channel);
void fence_on_marked(void *self, const char *refusal, uint32_t found);
void fence_on_ended(struct channel *channel);
