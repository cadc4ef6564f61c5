/* Token buckets per client address, with LRU eviction. */
#include "common/net/rate_limit.h"

#include "common/base/limits.h"
#include "common/base/mem.h"

struct bucket {
    struct list node;
    char *address;
    uint64_t tokens; /* In thousandths of a token, so that the refill per millisecond is an integer. */
    uint64_t filled_at_ms;
};

void rate_limit_init(struct rate_limit *limit, uint64_t per_second)
{
    *limit = (struct rate_limit){.per_second = per_second};
    list_init(&limit->by_age);
}

static void bucket_evict(struct rate_limit *limit, struct bucket *bucket)
{
    (void)map_remove_cstr(&limit->buckets, bucket->address);
    list_remove(&bucket->node);
    free(bucket->address);
    free(bucket);
}

void rate_limit_free(struct rate_limit *limit)
{
    while (limit->by_age.next != NULL && !list_is_empty(&limit->by_age))
        bucket_evict(limit, container_of(limit->by_age.next, struct bucket, node));
    map_free(&limit->buckets);
}

static struct bucket *bucket_of(struct rate_limit *limit, const char *address, uint64_t now_ms)
{
    struct bucket *bucket = map_get_cstr(&limit->buckets, address);
    if (bucket != NULL) {
        list_remove(&bucket->node);
    } else {
        if (limit->buckets.count >= LIMIT_RATE_LIMIT_IPS_MAX)
            bucket_evict(limit, container_of(limit->by_age.next, struct bucket, node));
        bucket = mem_zalloc(sizeof *bucket);
        bucket->address = mem_strdup(address);
        bucket->tokens = 2000 * limit->per_second;
        bucket->filled_at_ms = now_ms;
        (void)map_put_cstr(&limit->buckets, address, bucket);
    }
    list_append(&limit->by_age, &bucket->node);
    return bucket;
}

bool rate_limit_admit(struct rate_limit *limit, const char *address, uint64_t now_ms)
{
    if (limit->per_second == 0) return true;
    struct bucket *bucket = bucket_of(limit, address, now_ms);
    uint64_t full = 2000 * limit->per_second;
    bucket->tokens += (now_ms - bucket->filled_at_ms) * limit->per_second;
    if (bucket->tokens > full) bucket->tokens = full;
    bucket->filled_at_ms = now_ms;
    if (bucket->tokens < 1000) return false;
    bucket->tokens -= 1000;
    return true;
}
