/* Tests when the losses of a standby count as recurring. */
#include "tests/unit/test.h"
#include "worker/replication/primary.h"

TEST(four_related_dropouts_are_reported_until_they_pause)
{
    static const struct {
        uint64_t period_ms, hold_ms;
    } cases[] = {{1500, 30000}, {60000, 180000}, {500000, 600001}};
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct dropouts dropouts = {0};
        for (uint64_t count = 1; count <= 10; count++) {
            uint64_t now_ms = count * cases[i].period_ms;
            dropouts_add(&dropouts, now_ms);
            CHECK_INT(dropouts_are_recurring(&dropouts, now_ms + cases[i].hold_ms - 1), count >= 4);
            CHECK(!dropouts_are_recurring(&dropouts, now_ms + cases[i].hold_ms));
        }
    }
}

TEST(dropouts_that_are_over_ten_minutes_apart_are_not_reported)
{
    struct dropouts dropouts = {0};
    for (uint64_t count = 1; count <= 10; count++) {
        dropouts_add(&dropouts, count * 600001);
        CHECK(!dropouts_are_recurring(&dropouts, count * 600001));
    }
}
