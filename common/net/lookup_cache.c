/* Decides which answers of name lookups are cached, and for how long. */
#include "common/net/lookup_cache.h"

#include "common/base/mem.h"

#define SLOW_MS 900u /* Just below the shortest timeout that resolv.conf allows. */
#define LIFETIME_FACTOR 3u /* An answer is cached for this multiple of the time that it took. */
#define LIFETIME_MS_MAX 15000u
#define KEPT_MS_MIN 1000u /* Gives the callers that wait for the same name time to poll. */

struct answer {
    uint64_t received_ms, expires_ms;
    size_t length;
    uint8_t addresses[];
};

static uint64_t lifetime_ms(struct lookup_timing timing, uint64_t now_ms)
{
    uint64_t took_ms = now_ms - timing.started_ms;
    if (took_ms <= SLOW_MS || (timing.was_queued && !timing.is_abandoned)) return 0;
    return LIFETIME_FACTOR * took_ms < LIFETIME_MS_MAX ? LIFETIME_FACTOR * took_ms : LIFETIME_MS_MAX;
}

void lookup_cache_record(struct lookup_cache *cache, const char *name, struct bytes addresses,
                         struct lookup_timing timing, uint64_t now_ms)
{
    struct answer *answer = mem_alloc(sizeof *answer + addresses.length);
    *answer = (struct answer){
        .received_ms = now_ms, .expires_ms = now_ms + lifetime_ms(timing, now_ms), .length = addresses.length};
    memcpy(answer->addresses, addresses.data, addresses.length);
    struct answer *previous = map_put_cstr(&cache->answers, name, answer);
    if (previous != NULL && previous->expires_ms > answer->expires_ms) answer->expires_ms = previous->expires_ms;
    if (answer->expires_ms > cache->expires_ms) cache->expires_ms = answer->expires_ms;
    free(previous);
    MAP_EACH (entry, &cache->answers) {
        const struct answer *kept = entry->value;
        if (kept->expires_ms <= now_ms && kept->received_ms + KEPT_MS_MIN <= now_ms)
            free(map_remove_cstr(&cache->answers, entry->key));
    }
}

bool lookup_cache_find(const struct lookup_cache *cache, const char *name, uint64_t since_ms, uint64_t now_ms,
                       struct bytes_buffer *out)
{
    const struct answer *answer = map_get_cstr(&cache->answers, name);
    if (answer == NULL || (answer->expires_ms <= now_ms && answer->received_ms <= since_ms)) return false;
    bytes_buffer_append(out, answer->addresses, answer->length);
    return true;
}
