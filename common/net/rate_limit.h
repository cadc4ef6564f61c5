/* Request rate limiter with one token bucket per client address. A bucket holds tokens for two seconds. The caller
 * supplies the time. Not thread-safe. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/list.h"
#include "common/base/map.h"

#define RATE_LIMIT_RETRY_S "1" /* One second is always enough, because the lowest rate is one request per second. */

struct rate_limit {
    uint64_t per_second; /* At most LIMIT_RATE_LIMIT_MAX. 0 disables the limit. */
    struct map buckets; /* Maps an address to its struct bucket. */
    struct list by_age; /* Buckets, least recently used first. */
};

void rate_limit_init(struct rate_limit *limit, uint64_t per_second);
void rate_limit_free(struct rate_limit *limit);
/* Consumes one token for `address`. Returns false if the bucket is empty, in which case a token becomes available
 * within RATE_LIMIT_RETRY_S. To bound memory, the least recently used bucket is evicted beyond LIMIT_RATE_LIMIT_IPS_MAX
 * addresses. */
bool rate_limit_admit(struct rate_limit *limit, const char *address, uint64_t now_ms);
