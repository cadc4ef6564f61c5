/* Tests which answers of name lookups are cached, and for how long. */
#include "common/net/lookup_cache.h"

#include <stdio.h>
#include <stdlib.h>

#include "tests/unit/test.h"

static void record(struct lookup_cache *cache, const char *name, const char *addresses, uint64_t from_ms,
                   uint64_t to_ms)
{
    struct lookup_timing timing = {.started_ms = from_ms};
    lookup_cache_record(cache, name, bytes_of(addresses, strlen(addresses) + 1), timing, to_ms);
}

static bool has(const struct lookup_cache *cache, const char *name, const char *addresses, uint64_t now_ms)
{
    OWNED(bytes_buffer) found = {0};
    return lookup_cache_find(cache, name, now_ms, now_ms, &found) && strcmp((const char *)found.data, addresses) == 0;
}

/* A lookup after all answers have expired leaves only its own answer in the cache. */
static void lookup_cache_free(struct lookup_cache *cache)
{
    record(cache, "other", "", UINT32_MAX, UINT32_MAX);
    INVARIANT(cache->answers.count == 1);
    free(map_remove_cstr(&cache->answers, "other"));
    map_free(&cache->answers);
}

static uint64_t cached_ms(uint64_t took_ms, struct lookup_timing timing)
{
    OWNED(lookup_cache) cache = {0};
    uint64_t ms = 0;
    lookup_cache_record(&cache, "broker", bytes_of("a", 2), timing, took_ms);
    while (has(&cache, "broker", "a", took_ms + ms)) ms++;
    return ms;
}

TEST(only_a_slow_answer_is_cached_and_for_at_most_15_s)
{
    const uint64_t cases[][2] = {{0, 0}, {900, 0}, {901, 2703}, {5000, 15000}, {20000, 15000}};
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++)
        CHECK_INT(cached_ms(cases[i][0], (struct lookup_timing){0}), cases[i][1]);
}

TEST(a_queued_lookup_is_cached_only_if_it_outlasted_its_caller)
{
    CHECK_INT(cached_ms(4000, (struct lookup_timing){.was_queued = true}), 0);
    CHECK_INT(cached_ms(4000, (struct lookup_timing){.was_queued = true, .is_abandoned = true}), 12000);
    CHECK_INT(cached_ms(300, (struct lookup_timing){.is_abandoned = true}), 0);
}

TEST(a_fast_answer_replaces_the_cached_addresses_and_keeps_their_expiry)
{
    OWNED(lookup_cache) cache = {0};
    record(&cache, "broker", "old", 0, 1000);
    record(&cache, "broker", "new", 990, 1010);
    CHECK(has(&cache, "broker", "new", 3999));
    CHECK(!has(&cache, "broker", "new", 4000));
}

TEST(a_fast_answer_serves_only_the_callers_that_were_already_waiting)
{
    OWNED(lookup_cache) cache = {0};
    OWNED(bytes_buffer) found = {0};
    record(&cache, "broker", "a", 0, 60);
    record(&cache, "database", "b", 0, 200);
    CHECK(!lookup_cache_find(&cache, "broker", 60, 250, &found));
    CHECK(lookup_cache_find(&cache, "broker", 1, 250, &found));
    CHECK_STR((const char *)found.data, "a");
}

TEST(many_names_are_cached_with_all_their_addresses)
{
    OWNED(lookup_cache) cache = {0};
    static char names[100][8], addresses[100][4000];
    for (unsigned i = 0; i < ARRAY_COUNT(names); i++) {
        (void)snprintf(names[i], sizeof names[i], "m%u", i);
        (void)snprintf(addresses[i], sizeof addresses[i], "%3000u", i);
        record(&cache, names[i], addresses[i], 0, 5000);
    }
    for (unsigned i = 0; i < ARRAY_COUNT(names); i++) CHECK(has(&cache, names[i], addresses[i], 5000));
    CHECK(!has(&cache, "m", addresses[0], 5000));
}
