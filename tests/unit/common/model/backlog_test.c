/* Tests the estimates and descriptions of backlogs. */
#include "common/model/backlog.h"
#include "tests/unit/test.h"

#define MIB (UINT64_C(1) << 20)

/* Samples a queue once per second while it changes by `step` bytes, and estimates its future in a buffer of 100 MiB. */
static struct backlog after(struct backlog_trend *trend, uint64_t bytes, int64_t step, uint32_t seconds)
{
    for (uint32_t i = 0; i <= seconds; i++) backlog_trend_add(trend, bytes + (uint64_t)(step * i), 1000);
    struct backlog backlog = {.connector = "db", .records = trend->bytes / 1024, .bytes = trend->bytes};
    backlog_estimate(&backlog, trend, (struct buffer_usage){trend->bytes, 100 * MIB, trend->bytes_per_ms});
    return backlog;
}

static bool is_described(struct backlog backlog, const char *expected)
{
    OWNED(text_builder) summary = {0};
    backlog_append_summary(&summary, &backlog);
    return text_is(text_builder_view(&summary), expected);
}

TEST(growing_backlog_has_a_time_until_the_buffer_is_full)
{
    struct backlog backlog = after(&(struct backlog_trend){0}, 0, MIB / 4, 80);
    CHECK(backlog.buffer_percent == 20 && backlog.full_in_ms == 320000 && backlog.caught_up_in_ms == 0);
    backlog.age_ms = 80000;
    CHECK(is_described(backlog, "20480 outputs (20 MiB) are queued, the oldest for 80 s; the buffer is 20% full and "
                                "lasts about 5 min"));
}

TEST(shrinking_backlog_has_a_time_until_it_has_caught_up)
{
    struct backlog backlog = after(&(struct backlog_trend){0}, 40 * MIB, -(int64_t)MIB, 10);
    CHECK(backlog.full_in_ms == 0 && backlog.caught_up_in_ms == 30000);
    backlog.peak_records = 40 * 1024;
    backlog.age_ms = 3 * 3600000;
    CHECK(is_described(
        backlog, "30720 outputs (30 MiB) are queued, the oldest for 3 h; catching up, 25% done, about 30 s left"));
}

TEST(estimate_follows_a_change_of_direction)
{
    struct backlog_trend trend = {0};
    CHECK(after(&trend, 0, MIB / 64, 3200).full_in_ms > 0);
    CHECK(after(&trend, 50 * MIB, -(int64_t)MIB / 64, 30).caught_up_in_ms > 0);
}

TEST(estimate_ends_soon_after_a_drain_stalls)
{
    for (int64_t growth = 0; growth <= 1024; growth += 1024) {
        struct backlog_trend trend = {0};
        CHECK(after(&trend, 90 * MIB, -(int64_t)MIB, 60).caught_up_in_ms > 0);
        CHECK(after(&trend, trend.bytes, growth, 3).caught_up_in_ms > 0);
        struct backlog stalled = after(&trend, trend.bytes, growth, 2);
        CHECK(stalled.caught_up_in_ms == 0 && (stalled.full_in_ms > 0) == (growth > 0));
        CHECK(after(&trend, trend.bytes, -(int64_t)MIB, 1).caught_up_in_ms > 0);
    }
}

TEST(constant_or_full_backlog_has_no_estimate)
{
    struct backlog constant = after(&(struct backlog_trend){0}, 1024, 0, 5);
    struct backlog full = after(&(struct backlog_trend){0}, 99 * MIB, MIB, 5);
    CHECK(constant.full_in_ms == 0 && constant.caught_up_in_ms == 0);
    CHECK(full.buffer_percent == 100 && full.full_in_ms == 0 && full.caught_up_in_ms == 0);
    constant.connector = NULL;
    CHECK(is_described(constant, "1 input (1024 bytes) is queued for 0 s; the buffer is 0% full"));
}
