/* Tests that the point clock never assigns a time twice. */
#include "common/engine/time/point_clock.h"

#include "common/base/limits.h"
#include "tests/unit/test.h"

TEST(replicas_divide_a_millisecond_without_overlap)
{
    int32_t expected = 0;
    for (uint32_t replica = 0; replica < LIMIT_SHARD_NUMBERS_MAX; replica++) {
        OWNED(point_clock) clock = {0};
        for (int32_t ns; (ns = point_clock_next(&clock, replica, 0, 5)) >= 0; expected++) CHECK_INT(ns, expected);
        CHECK(point_clock_next(&clock, replica, 1, 5) >= 0);
        CHECK(point_clock_next(&clock, replica, 0, 4) >= 0);
        CHECK(point_clock_next(&clock, replica, 0, 6) >= 0);
    }
    CHECK_INT(expected, 1000000);
}

TEST(a_backfill_in_either_direction_uses_one_nanosecond)
{
    OWNED(point_clock) clock = {0};
    CHECK_INT(point_clock_next(&clock, 0, 0, 0), 0);
    CHECK_INT(point_clock_next(&clock, 0, 0, 600000), 0);
    for (int64_t ms = 1; ms <= 500000; ms++) CHECK_INT(point_clock_next(&clock, 0, 0, ms), 1);
    for (int64_t ms = 500000; ms > 0; ms--) CHECK_INT(point_clock_next(&clock, 0, 0, ms), 2);
}

/* The first times converge from both sides, which fills the bounds. The rest are scattered. */
TEST(disordered_times_stay_unique_and_a_restored_clock_agrees)
{
    enum { TIMES = 10000 };
    static int32_t used[TIMES];
    OWNED(point_clock) clock = {0};
    OWNED(point_clock) standby = {0};
    for (uint32_t n = 0; n < 10 * TIMES; n++) {
        uint32_t ms = n >= TIMES ? (n * 2654435761u >> 8) % TIMES : n % 2 == 0 ? n / 2 : TIMES - 1 - n / 2;
        int32_t ns = point_clock_next(&clock, 0, 7, ms);
        CHECK(ns >= used[ms]);
        used[ms] = ns + 1;
        CHECK_INT(point_clock_next(&standby, 0, 7, ms), ns);
        if (n % 1000 != 0) continue;
        OWNED(bytes_buffer) saved = {0};
        point_clock_write(&clock, &saved);
        CHECK(saved.length <= 65536);
        point_clock_free(&standby);
        point_clock_merge(&standby, bytes_buffer_view(&saved));
    }
}
