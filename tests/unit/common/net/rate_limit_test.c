/* Tests the per-address token bucket rate limiter. */
#include "common/base/limits.h"
#include "common/net/rate_limit.h"
#include "tests/unit/test.h"

TEST(rate_limit_allows_a_two_second_burst)
{
    struct rate_limit limit;
    rate_limit_init(&limit, 5);
    for (int i = 0; i < 10; i++) CHECK(rate_limit_admit(&limit, "10.0.0.1", 1000));
    CHECK(!rate_limit_admit(&limit, "10.0.0.1", 1000));
    CHECK(rate_limit_admit(&limit, "10.0.0.2", 1000));
    CHECK(!rate_limit_admit(&limit, "10.0.0.1", 1199));
    CHECK(rate_limit_admit(&limit, "10.0.0.1", 1200));
    CHECK(!rate_limit_admit(&limit, "10.0.0.1", 1200));
    int admitted = 0;
    for (int i = 0; i < 20; i++) admitted += rate_limit_admit(&limit, "10.0.0.1", 100000);
    CHECK_INT(admitted, 10);
    rate_limit_free(&limit);
}

TEST(rejected_requests_do_not_consume_tokens)
{
    struct rate_limit limit;
    rate_limit_init(&limit, 1);
    for (int i = 0; i < 2; i++) CHECK(rate_limit_admit(&limit, "10.0.0.1", 1000));
    for (uint64_t now_ms = 1000; now_ms < 2000; now_ms += 100) CHECK(!rate_limit_admit(&limit, "10.0.0.1", now_ms));
    CHECK(rate_limit_admit(&limit, "10.0.0.1", 2000));
    rate_limit_free(&limit);
}

TEST(maximum_rate_does_not_overflow_after_a_century)
{
    struct rate_limit limit;
    const uint64_t century_ms = 36525ull * 86400 * 1000;
    rate_limit_init(&limit, LIMIT_RATE_LIMIT_MAX);
    CHECK(rate_limit_admit(&limit, "10.0.0.1", 0));
    uint64_t admitted = 0;
    while (rate_limit_admit(&limit, "10.0.0.1", century_ms)) admitted++;
    CHECK_INT(admitted, 2 * LIMIT_RATE_LIMIT_MAX);
    rate_limit_free(&limit);
}

TEST(disabled_limit_admits_everything_and_allocates_no_buckets)
{
    struct rate_limit limit;
    rate_limit_init(&limit, 0);
    for (int i = 0; i < 1000; i++) CHECK(rate_limit_admit(&limit, "10.0.0.1", 0));
    CHECK_INT(limit.buckets.count, 0);
    rate_limit_free(&limit);
}

TEST(number_of_tracked_addresses_is_bounded)
{
    struct rate_limit limit;
    char address[16];
    rate_limit_init(&limit, 1);
    for (unsigned i = 0; i < LIMIT_RATE_LIMIT_IPS_MAX + 100; i++) {
        (void)snprintf(address, sizeof address, "10.%u.%u.%u", i >> 16, i >> 8 & 255, i & 255);
        CHECK(rate_limit_admit(&limit, address, 0));
    }
    CHECK_INT(limit.buckets.count, LIMIT_RATE_LIMIT_IPS_MAX);
    rate_limit_free(&limit);
}
