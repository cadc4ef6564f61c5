/* Tests the hashing of partition keys, which come from untrusted devices. */
#include "common/engine/store/key.h"

#include "tests/unit/test.h"

/* If a word in the key could zero a factor in the hash function, all keys containing that word would collide for every
 * seed. An earlier version had this flaw for words equal to the function's own constants. */
TEST(key_hash_always_depends_on_the_seed_and_the_whole_key)
{
    static const uint64_t words[] = {0, UINT64_MAX, UINT64_C(0x9e3779b97f4a7c15), UINT64_C(0xd1b54a32d192ed03),
                                     UINT64_C(0x8cb92ba72f3d8dd7)};
    for (size_t w = 0; w < sizeof words / sizeof *words; w++) {
        for (size_t at = 1; at + sizeof *words < 64; at++) {
            char bytes[64] = {VALUE_ARRAY};
            struct key key = {.data = bytes, .length = sizeof bytes};
            memcpy(bytes + at, &words[w], sizeof *words);
            uint64_t hash = key_hash(key, 12345);
            CHECK(key_hash(key, 54321) != hash);
            bytes[at == 1 ? 9 : 1] ^= 1;
            CHECK(key_hash(key, 12345) != hash);
        }
    }
}
