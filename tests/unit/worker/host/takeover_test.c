/* Tests the heuristic that distinguishes a session takeover by another client from a broker restart. */
#include "tests/unit/test.h"
#include "worker/runtime/sessions/circuit_breaker.h"

static const struct takeover_others alone = {0, 0}, with_others = {3, 7};

TEST(takeover_is_detected_if_other_connections_stay_up)
{
    struct takeover_watch w = {0};
    CHECK(!takeover_watch_on_up(&w, &with_others, 100));
    CHECK(!takeover_watch_on_closed(&w, &with_others, 50000));
    CHECK_INT(takeover_watch_pause_ms(&w), 0); /* The cause is still unknown, so the reconnect is not delayed. */
    CHECK(takeover_watch_on_up(&w, &with_others, 50005));
    CHECK(takeover_watch_on_closed(&w, &with_others,
                                   50900)); /* A second disconnect is detected as a takeover immediately. */
    CHECK(!takeover_watch_on_up(&w, &with_others, 52000)); /* This takeover was already reported. */
}
TEST(single_connection_detects_a_takeover_on_the_second_disconnect)
{
    struct takeover_watch w = {0};
    (void)takeover_watch_on_up(&w, &alone, 100);
    CHECK(!takeover_watch_on_closed(&w, &alone, 50000));
    CHECK(!takeover_watch_on_up(&w, &alone, 50005));
    CHECK(takeover_watch_on_closed(&w, &alone, 51000));
    (void)takeover_watch_on_up(&w, &alone, 52000);
    CHECK(!takeover_watch_on_closed(&w, &alone, 62000)); /* A disconnect ten seconds later is considered unrelated. */
}
TEST(broker_restart_is_not_a_takeover)
{
    static const struct takeover_others before = {3, 7}, after = {0, 10};
    struct takeover_watch w = {0};
    /* Repeated restarts in which the other connections are also lost. */
    for (uint64_t now_ms = 1000; now_ms < 9000; now_ms += 1000) {
        CHECK(!takeover_watch_on_closed(&w, &before, now_ms));
        CHECK(!takeover_watch_on_up(&w, &after, now_ms + 50));
        CHECK_INT(takeover_watch_pause_ms(&w), 0);
    }
    /* Repeated restarts with a single connection that finds the broker unreachable. */
    for (uint64_t now_ms = 1000; now_ms < 9000; now_ms += 1000) {
        CHECK(!takeover_watch_on_closed(&w, &alone, now_ms));
        takeover_watch_on_explained(&w);
        CHECK(!takeover_watch_on_up(&w, &alone, now_ms + 50));
        CHECK_INT(takeover_watch_pause_ms(&w), 0);
    }
}
TEST(repeated_takeovers_increase_the_reconnect_delay)
{
    struct takeover_watch w = {0};
    static const uint64_t pauses_ms[] = {0, 1000, 2000, 4000, 4000, 4000};
    uint64_t now_ms = 50000;
    for (uint32_t i = 0; i < sizeof pauses_ms / sizeof *pauses_ms; i++) {
        CHECK_INT(takeover_watch_on_closed(&w, &alone, now_ms), i > 0);
        CHECK_INT(takeover_watch_pause_ms(&w), pauses_ms[i]);
        now_ms += takeover_watch_pause_ms(&w);
        (void)takeover_watch_on_up(&w, &alone, now_ms);
    }
}
