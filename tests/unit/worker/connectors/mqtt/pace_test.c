/* Tests read coalescing, which reduces wake-ups at high message rates. */
#include "tests/unit/test.h"
#include "worker/connectors/mqtt/pace.h"

#define SECOND_NS UINT64_C(1000000000)
#define MESSAGE_BYTES 160u

/* Simulates `rate` messages per second for `for_ns`, with `messages` messages per read. Returns the end time. */
static uint64_t flow_of_window(struct pace *pace, uint64_t now_ns, uint32_t rate, uint32_t messages, uint64_t for_ns,
                               uint32_t window)
{
    uint64_t end_ns = now_ns + for_ns;
    for (; now_ns < end_ns; now_ns += SECOND_NS * messages / rate)
        pace_on_read(pace, now_ns, (size_t)messages * MESSAGE_BYTES, messages, window);
    return now_ns;
}
static uint64_t flow(struct pace *pace, uint64_t now_ns, uint32_t rate, uint32_t messages, uint64_t for_ns)
{
    return flow_of_window(pace, now_ns, rate, messages, for_ns, UINT32_MAX);
}
TEST(no_coalescing_below_ten_thousand_messages_per_second)
{
    struct pace pace = {0};
    for (uint32_t rate = 1; rate < PACE_BEGIN_RATE; rate = rate * 2 + 7) {
        (void)flow(&pace, SECOND_NS * rate, rate, 1, SECOND_NS);
        CHECK_INT(pace.gather_bytes, 0);
    }
}
TEST(read_threshold_covers_250_microseconds_of_traffic)
{
    struct pace pace = {0};
    uint64_t now_ns = flow(&pace, SECOND_NS, 20000, 1, SECOND_NS / 10);
    CHECK_INT(pace.gather_bytes, 5 * MESSAGE_BYTES);
    /* The larger reads that result from coalescing must not turn it off. */
    now_ns = flow(&pace, now_ns, 20000, 5, SECOND_NS / 10);
    CHECK_INT(pace.gather_bytes, 5 * MESSAGE_BYTES);
    now_ns = flow(&pace, now_ns, 400000, 20, SECOND_NS / 10);
    CHECK_INT(pace.gather_bytes, 16 * MESSAGE_BYTES); /* The threshold is capped at 16 messages. */
    now_ns = flow(&pace, now_ns, 9000, 2, SECOND_NS / 10);
    /* Coalescing has hysteresis, so it continues slightly below the starting rate. */
    CHECK_INT(pace.gather_bytes, 360);
    (void)flow(&pace, now_ns, 7500, 2, SECOND_NS / 10);
    CHECK_INT(pace.gather_bytes, 0);
}
TEST(no_coalescing_if_reads_are_already_batched)
{
    struct pace pace = {0};
    (void)flow(&pace, SECOND_NS, 100000, 4, SECOND_NS);
    CHECK_INT(pace.gather_bytes, 0);
}
TEST(read_threshold_is_at_most_half_the_in_flight_window)
{
    static const struct {
        uint32_t window, messages;
    } cases[] = {{1, 0}, {2, 1}, {20, 10}, {65535, 12}};
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct pace pace = {0};
        (void)flow_of_window(&pace, SECOND_NS, 50000, 1, SECOND_NS / 10, cases[i].window);
        CHECK_INT(pace.gather_bytes / MESSAGE_BYTES, cases[i].messages);
    }
}
TEST(partial_messages_do_not_start_coalescing)
{
    struct pace pace = {0};
    for (uint64_t i = 0; i < 50000; i++) pace_on_read(&pace, SECOND_NS + i * 20000, MESSAGE_BYTES, 0, UINT32_MAX);
    CHECK_INT(pace.gather_bytes, 0);
}
TEST(coalescing_stops_after_an_idle_tick)
{
    struct pace pace = {0};
    uint64_t now_ns = flow(&pace, SECOND_NS, 20000, 1, SECOND_NS / 10);
    pace_on_tick(&pace, now_ns);
    CHECK_INT(pace.gather_bytes, 5 * MESSAGE_BYTES);
    pace_on_tick(&pace, now_ns + 1000000);
    CHECK_INT(pace.gather_bytes, 0);
}
TEST(timed_reads_start_at_a_lower_rate_and_outlast_short_gaps)
{
    struct pace pace = {.is_timed = true};
    uint64_t now_ns = flow_of_window(&pace, SECOND_NS, 1400, 1, SECOND_NS / 5, 20);
    CHECK_INT(pace.gather_bytes, 0);
    now_ns = flow_of_window(&pace, now_ns, 2000, 1, SECOND_NS / 5, 20);
    for (uint32_t i = 0; i < PACE_TIMED_IDLE_TICKS; i++) pace_on_tick(&pace, now_ns);
    CHECK_INT(pace.gather_bytes, 10 * MESSAGE_BYTES);
    pace_on_tick(&pace, now_ns);
    CHECK_INT(pace.gather_bytes, 0);
}
/* Returns the time from `from_ns` until coalescing resumes, in tenths of a second. */
static uint32_t pause_of(struct pace *pace, uint64_t from_ns, uint64_t *now_ns)
{
    for (*now_ns = from_ns; pace->gather_bytes == 0 && *now_ns < from_ns + 1000 * SECOND_NS;)
        *now_ns = flow(pace, *now_ns, 20000, 1, 10000000);
    return (uint32_t)((*now_ns - from_ns) / (SECOND_NS / 10));
}
TEST(backoff_doubles_after_each_stall_and_resets_after_success)
{
    static const uint32_t expected[] = {1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 512};
    struct pace pace = {0};
    uint64_t now_ns = flow(&pace, SECOND_NS, 20000, 1, SECOND_NS / 10);
    for (size_t i = 0; i < ARRAY_COUNT(expected); i++) {
        uint64_t stopped_ns = now_ns;
        pace_stop(&pace, stopped_ns);
        CHECK_INT(pause_of(&pace, stopped_ns, &now_ns), expected[i]);
    }
    now_ns = flow(&pace, now_ns, 20000, 5, 2 * SECOND_NS);
    pace_stop(&pace, now_ns);
    CHECK_INT(pause_of(&pace, now_ns, &now_ns), 1);
}
