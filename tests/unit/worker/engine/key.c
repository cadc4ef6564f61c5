/* Keys come from devices. */
#include "worker/engine/key.h"

#include "tests/unit/test.h"

/* A word that makes a factor 0 would give all these keys one hash, whatever the seed; so it was with the hash's own constants. */
TEST(no_word_in_a_key_takes_the_seed_or_the_rest_of_the_key_out_of_its_hash)
{
    static const uint64_t words[] = { 0, UINT64_MAX, UINT64_C(0x9e3779b97f4a7c15), UINT64_C(0xd1b54a32d192ed03), UINT64_C(0x8cb92ba72f3d8dd7) };
    for (size_t w = 0; w < sizeof words / sizeof *words; w++) {
        for (size_t at = 1; at + sizeof *words < 64; at++) {
            char bytes[64] = { VALUE_ARRAY };
            struct key key = { .data = bytes, .length = sizeof bytes };
            memcpy(bytes + at, &words[w], sizeof *words);
            uint64_t hash = key_hash(key, 12345);
            CHECK(key_hash(key, 54321) != hash);
            bytes[at == 1 ? 9 : 1] ^= 1;
            CHECK(key_hash(key, 12345) != hash);
        }
    }
}
