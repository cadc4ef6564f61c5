/* Tests Unicode case mapping. */
#include "common/engine/value/letter_case.h"

#include "common/base/macros.h"
#include "tests/unit/test.h"

TEST(case_mapping_is_one_to_one)
{
    static const struct {
        uint32_t lower, upper;
    } pairs[] = {{'a', 'A'},     {0xe9, 0xc9},   {0xff, 0x178},     {0x3b1, 0x391},
                 {0x43f, 0x41f}, {0x101, 0x100}, {0x10428, 0x10400}};
    for (size_t i = 0; i < ARRAY_COUNT(pairs); i++) {
        CHECK_INT(letter_upper(pairs[i].lower), pairs[i].upper);
        CHECK_INT(letter_lower(pairs[i].upper), pairs[i].lower);
    }
    CHECK_INT(letter_upper(0xdf), 0xdf); /* The German sharp s has no single-character uppercase mapping. */
    CHECK_INT(letter_lower(0x130), 'i');
    CHECK_INT(letter_upper(0x2615), 0x2615);
    CHECK_INT(letter_upper(0xd7), 0xd7);
}
