/* Decides whether the status 403 concerns one output or all of them. A chat service returns it for a recipient who has
 * blocked the sender, and other servers return it for expired credentials. No I/O.
 *
 * An output is "singled out" if the server has accepted a later output, and has begun to refuse no other key since
 * that request started. Only the refusals of such an output count against it.
 *
 * If the server accepts an output that it has refused, as under a rate limit, no output is singled out until new
 * refusals and acceptances show it. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define REFUSALS_KEYS 4096u /* Keys with equal hashes modulo this number are treated as a single key. */

struct refusal { /* The refusals of one key since its last accepted output. */
    uint64_t retry_at_ms;
    uint64_t request; /* The number of the last refused request, or 0. */
    uint64_t position; /* The output of that request. */
    uint32_t count;
    uint32_t strikes; /* The refusals that count against the key. */
};

struct refusals { /* A zeroed struct is empty. Positions are those of the outbox, and requests are numbered from 1. */
    struct refusal *by_key; /* Owned. NULL before the first refusal. */
    uint64_t requests; /* The number of started requests. The caller increments it. */
    uint64_t suspect_request; /* The value of `requests` when a key was last refused for the first time. */
    uint64_t accepted_position; /* The latest output that was accepted in a request after `suspect_request`. */
};

static inline struct refusal refusals_of(const struct refusals *all, uint16_t key)
{
    return all->by_key == NULL ? (struct refusal){0} : all->by_key[key];
}
static inline bool refusals_is_singled_out(const struct refusals *all, uint64_t position)
{
    return position < all->accepted_position;
}
/* True if the oldest output of `key` may be sent now. */
bool refusals_is_due(const struct refusals *all, uint16_t key, uint64_t position, uint64_t now_ms);
/* True if the key has been refused so often that a later output without a key may overtake it. */
bool refusals_is_persistent(const struct refusals *all, uint16_t key);

/* `has_overtaken` is true if an earlier output of the key is still refused. */
void refusals_on_accepted(struct refusals *all, uint16_t key, uint64_t position, uint64_t request, bool has_overtaken);
/* Records the refusal of a key's oldest output. Returns true if that output must become a dead letter. */
bool refusals_on_refused(struct refusals *all, uint16_t key, uint64_t position, uint64_t request, uint64_t now_ms);
void refusals_clear(struct refusals *all, uint16_t key);
void refusals_free(struct refusals *all);
