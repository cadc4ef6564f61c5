/* Keeps the answers of slow name lookups briefly, so that they serve the retry of a caller that has timed out. A new
 * caller never gets an expired answer, even if DNS is unavailable. Times are monotonic. Pure, and not thread-safe. */
#pragma once

#include "common/base/bytes.h"
#include "common/base/map.h"

struct lookup_cache { /* A zeroed struct is an empty cache. */
    struct map answers;
    uint64_t expires_ms; /* The time at which the last answer expires. */
};

struct lookup_timing {
    uint64_t started_ms;
    bool was_queued; /* The lookup may have waited for other lookups, so its duration does not prove that it is slow. */
    bool is_abandoned; /* The lookup was running when its caller stopped waiting. */
};

/* Records a successful lookup, and frees the expired answers. `addresses` is opaque, and is copied. */
void lookup_cache_record(struct lookup_cache *cache, const char *name, struct bytes addresses,
                         struct lookup_timing timing, uint64_t now_ms);
/* Appends the cached addresses of `name` to *out. Returns false if there are none. An answer that arrived after
 * `since_ms`, when the caller started to wait, is used even if it has expired. */
bool lookup_cache_find(const struct lookup_cache *cache, const char *name, uint64_t since_ms, uint64_t now_ms,
                       struct bytes_buffer *out);
