/* Frees operator state by evicting stored events, largest first, before the budget rejects keys or forces the
 * watermark.
 *
 * The past versions of table rows go first.
 *
 * An alarm can lose a stored event of any size, because its state does not depend on it. Other operators lose only
 * large events or values. Where possible, these are first reduced to the fields that the program names.
 *
 * An eviction scans all state, so the next one waits until the operators have grown by a part of the budget. That wait
 * is in the snapshot, and ties are broken by age, so a standby evicts the same events. */
#pragma once

#include "common/engine/streams.h"

/* Evicts events unless the previous eviction for this purpose is too recent. No operator may be running. */
void eviction_run(struct pipeline *p, enum eviction_purpose purpose);
/* Call this after each input and timer. */
static inline void eviction_check(struct pipeline *p)
{
    if (UNLIKELY(!budget_has_room(&p->budget))) eviction_run(p, EVICTION_FOR_KEYS);
}
/* Records that an event has changed the size of a store, which was `bytes_before`. */
static inline void eviction_count_growth(struct pipeline *p, const struct store *store, size_t bytes_before)
{
    if (LIKELY((p->budget.waits.bytes[EVICTION_FOR_KEYS] | p->budget.waits.bytes[EVICTION_FOR_WATERMARK]) == 0)) return;
    size_t growth = store->pool.logical_bytes > bytes_before ? store->pool.logical_bytes - bytes_before : 0;
    for (uint64_t *wait = p->budget.waits.bytes; wait < p->budget.waits.bytes + EVICTION_PURPOSES; wait++)
        *wait -= growth < *wait ? growth : *wait;
}
/* Restores the waits from a snapshot, which may have had another budget. */
void eviction_restore(struct pipeline *p, struct eviction_waits waits);
