/* Compares the blind keys with exact counts of the consecutive unknown events of each key. */
#include "common/engine/diagnose/blind_keys.h"

#include "common/base/limits.h"
#include "common/base/rng.h"
#include "tests/unit/test.h"

static void note(struct blind_keys *keys, uint8_t *unknown, uint32_t id, bool is_judged)
{
    blind_keys_note(keys, (struct key){.data = (const char *)&id, .length = sizeof id}, 12345, is_judged);
    unknown[id] = (uint8_t)(is_judged ? 0 : unknown[id] + (unknown[id] < LIMIT_BLIND_EVENTS));
}

static bool are_all_blind(const struct blind_keys *keys, const uint8_t *unknown)
{
    for (uint32_t i = 0, id; i < keys->count; i++) {
        struct key key;
        if (!blind_key_get(&keys->items[i], &key) || key.length != sizeof id) return false;
        memcpy(&id, key.data, sizeof id);
        if (unknown[id] != LIMIT_BLIND_EVENTS) return false;
    }
    return true;
}

TEST(blind_keys_are_exact_up_to_the_limit)
{
    OWNED(blind_keys) keys = {0};
    uint8_t unknown[LIMIT_BLIND_KEYS_MAX] = {0};
    struct rng rng;
    uint32_t blind = 0;
    rng_init(&rng, 1);
    for (uint32_t n = 0; n < 100000; n++) {
        uint32_t id = (uint32_t)(rng_next(&rng) % LIMIT_BLIND_KEYS_MAX);
        blind -= unknown[id] == LIMIT_BLIND_EVENTS;
        note(&keys, unknown, id, rng_next(&rng) % 12 == 0);
        blind += unknown[id] == LIMIT_BLIND_EVENTS;
        CHECK_INT(keys.count, blind);
    }
    CHECK(blind > 100 && are_all_blind(&keys, unknown));
}

TEST(blind_keys_fill_the_list_although_they_outnumber_the_slots)
{
    enum { KEYS = 100000 };
    OWNED(blind_keys) keys = {0};
    static uint8_t unknown[KEYS];
    for (uint32_t n = 0; n < LIMIT_BLIND_EVENTS * KEYS; n++) note(&keys, unknown, n % KEYS, false);
    CHECK(keys.count == LIMIT_BLIND_KEYS_MAX && are_all_blind(&keys, unknown));
    for (uint32_t id = 0; id < KEYS; id++) note(&keys, unknown, id, true);
    CHECK_INT(keys.count, 0);
}
