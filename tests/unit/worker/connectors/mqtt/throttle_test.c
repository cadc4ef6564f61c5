/* Tests the retries after temporary refusals against a simulated broker with a rate limit. */
#include "worker/connectors/mqtt/throttle.h"

#include "tests/unit/test.h"

#define OUTPUTS 6000u
#define RATE 100u /* Per second. */
#define WINDOW 32u

struct outcome {
    uint64_t delivered, elapsed_ms;
    uint32_t refusals, reordered;
};

/* Sends one window per round trip to a broker that accepts RATE outputs in each second. */
static struct outcome deliver_all(uint64_t round_trip_ms)
{
    struct throttle throttle = {0};
    struct outbox outbox = {0};
    struct outcome outcome = {0};
    uint32_t accepted[4 * OUTPUTS / RATE] = {0};
    uint64_t now_ms = 1, last_number = 0;
    for (uint64_t number = 1; number <= OUTPUTS; number++)
        outbox_append(&outbox, &(struct connection_publication){.topic = TEXT("t"), .number = number});
    while (!outbox_is_empty(&outbox) && now_ms / 1000 < ARRAY_COUNT(accepted)) {
        struct outbox_item sent[WINDOW];
        uint32_t count = 0, *in_this_second = &accepted[now_ms / 1000];
        for (; count < WINDOW && throttle_admits(&throttle, &outbox, now_ms) && outbox_peek(&outbox, &sent[count]);
             count++)
            outbox_sent(&outbox);
        now_ms += count > 0 ? round_trip_ms : 1;
        for (uint32_t i = 0; i < count; i++) {
            if (*in_this_second == RATE) {
                throttle_on_refused(&throttle, now_ms);
                outcome.refusals++;
                continue;
            }
            ++*in_this_second;
            outcome.reordered += sent[i].number != last_number + 1;
            last_number = sent[i].number;
            throttle_on_accepted(&throttle, now_ms);
            outbox_done(&outbox, sent[i].position);
        }
    }
    outcome.delivered = outbox.settled;
    outbox_free(&outbox);
    outcome.elapsed_ms = now_ms;
    return outcome;
}

TEST(outputs_arrive_in_order_and_near_the_rate_limit_at_any_distance)
{
    static const uint64_t round_trips_ms[] = {1, 20, 100};
    for (size_t i = 0; i < ARRAY_COUNT(round_trips_ms); i++) {
        struct outcome outcome = deliver_all(round_trips_ms[i]);
        CHECK_INT(outcome.delivered, OUTPUTS);
        CHECK(outcome.elapsed_ms < OUTPUTS / RATE * 1000 * 4 / 3);
        CHECK(outcome.refusals < OUTPUTS / 4);
        CHECK_INT(outcome.reordered, 0);
    }
}
/* Otherwise a direct pipeline whose window is full would have no output with which to confirm a scout. */
TEST(an_acknowledged_preview_can_be_repeated_unless_it_has_qos_2)
{
    for (uint8_t qos = 0; qos <= 2; qos++) {
        struct outbox outbox = {0};
        struct connection_publication publication = {.topic = TEXT("t"), .delivery = qos};
        outbox_append(&outbox, &publication);
        uint64_t position = outbox_end(&outbox);
        outbox_append(&outbox, &publication);
        struct throttle throttle = {.preview = position + 1, .disconnects = true};
        throttle_seek(&throttle, &outbox, position);
        outbox_sent(&outbox);
        CHECK_INT(throttle_on_delivered(&throttle, &outbox, position, 1), qos == 2);
        outbox_free(&outbox);
    }
}
