/* Tests the assignment of QoS 2 packet ids and the timing of PUBREL. tests/process/exactly_once_test.py verifies
 * exactly-once delivery end to end. */
#include "worker/mqtt/once.h"

#include "tests/unit/test.h"

struct released {
    uint16_t ids[ONCE_SLOTS * (ONCE_ROWS_MAX + 1)];
    uint32_t count;
    struct once *once;
};
static void on_release(void *self, uint16_t id)
{
    struct released *released = self;
    released->ids[released->count++] = id;
    once_on_released(released->once, id);
}
static struct once open_up(uint32_t sinks, bool has_session, uint32_t quota)
{
    struct once once;
    once_open(&once, sinks);
    (void)once_on_up(&once, has_session, quota);
    return once;
}
/* Sends the next output of `input`. Returns its packet id, or 0 if the output must wait. */
static uint16_t send(struct once *once, uint16_t input, uint64_t position)
{
    uint16_t id = once_sendable(once, once_claim(once, input, false));
    if (id != 0) (void)once_on_sent(once, id, input, position);
    return id;
}

TEST(new_owner_derives_the_same_packet_ids)
{
    struct once first = open_up(2, false, 20), next = open_up(2, true, 20);
    for (uint16_t input = 65530; input != 20; input++) {
        uint16_t one = once_claim(&first, input, false), two = once_claim(&first, input, false);
        CHECK(input == 0 ? one + two == 0 : one != two && once_is_id(one) && once_is_id(two));
        CHECK_INT(once_claim(&next, input, true), one);
        CHECK_INT(once_claim(&next, input, true), two);
    }
    once_free(&first);
    once_free(&next);
}

TEST(outputs_are_released_with_their_input_after_all_pubrecs)
{
    struct once once = open_up(2, false, 20);
    struct released released = { .once = &once };
    uint16_t a = send(&once, 7, 100), b = send(&once, 7, 200);
    once_end_input(&once, 7, true);
    CHECK(once_is_awaited(&once, 7) && !once_is_awaited(&once, 8));
    CHECK(!once_on_received(&once, a) && once_is_awaited(&once, 7));
    CHECK(!once_on_received(&once, b) && !once_is_awaited(&once, 7));
    once_end(&once, 7, on_release, &released);
    CHECK(released.count == 2 && released.ids[0] == a && released.ids[1] == b);
    CHECK_INT(once_sendable(&once, a), 0); /* The packet id stays in use until PUBCOMP arrives. */
    CHECK_INT(once_on_complete(&once, a), 100);
    CHECK_INT(once_sendable(&once, a), a);
    CHECK(once_on_complete(&once, b) == 200 && once_on_complete(&once, b) == UINT64_MAX && once.under_way == 0);
    once_free(&once);
}

TEST(refused_output_frees_its_input_and_packet_id)
{
    struct once once = open_up(1, false, 20);
    uint16_t id = send(&once, 7, 100);
    once_on_refused(&once, id);
    CHECK(!once_is_awaited(&once, 7) && once.under_way == 0 && once_sendable(&once, id) == id);
    once_free(&once);
}

TEST(at_least_once_outputs_are_released_immediately)
{
    struct once once = open_up(1, false, 20);
    uint16_t timer = send(&once, 0, 1), one = send(&once, 7, 2), many = send(&once, 7, 3), elsewhere = send(&once, 8, 4);
    once_end_input(&once, 7, true);
    once_end_input(&once, 8, false); /* Input 8 also has outputs on another connection. */
    CHECK(timer != 0 && one != 0 && many != 0 && elsewhere != 0);
    CHECK(!once_is_awaited(&once, 7) && !once_is_awaited(&once, 8));
    CHECK(once_on_received(&once, timer) && once_on_received(&once, one) && once_on_received(&once, many) && once_on_received(&once, elsewhere));
    once_free(&once);
}

TEST(in_flight_outputs_are_limited_by_the_quota)
{
    struct once once = open_up(1, false, 3);
    for (uint16_t input = 1; input <= 3; input++) CHECK(send(&once, input, input) != 0);
    CHECK_INT(send(&once, 4, 4), 0);
    once_on_refused(&once, once_sendable(&once, 0) == 0 ? ONCE_FIRST_ID + ONCE_SLOTS + 1 : 0);
    CHECK(once_sendable(&once, ONCE_FIRST_ID + ONCE_SLOTS + 4) != 0);
    once_free(&once);
}

TEST(recovery_releases_unreserved_ids_before_sending)
{
    struct once once = open_up(1, true, 20);
    struct released released = { .once = &once };
    uint16_t kept = once_claim(&once, 7, true);
    CHECK(once.is_recovering && once_sendable(&once, kept) == 0);
    CHECK(once_keep(&once, kept) == UINT64_MAX);
    once_recover(&once, 1, 0, on_release, &released);
    CHECK_INT(released.count, 2 * ONCE_SLOTS - 1);
    for (uint32_t i = 0; i < released.count; i++) CHECK(released.ids[i] != kept);
    CHECK(once_sendable(&once, kept) == kept && once.under_way == 0 && once.leftovers == released.count);
    /* A released packet id cannot be used until PUBCOMP arrives. */
    CHECK_INT(once_sendable(&once, ONCE_FIRST_ID + ONCE_SLOTS + 8), 0);
    CHECK(once_on_complete(&once, ONCE_FIRST_ID + ONCE_SLOTS + 8) == UINT64_MAX && once_sendable(&once, ONCE_FIRST_ID + ONCE_SLOTS + 8) != 0);
    once_free(&once);
}

TEST(unconfirmed_pubrel_is_resent_after_a_reconnect)
{
    struct once once = open_up(1, false, 20);
    struct released released = { .once = &once };
    uint16_t first = send(&once, 7, 100), second = send(&once, 8, 200);
    for (uint16_t input = 7; input <= 8; input++) {
        (void)once_on_received(&once, input == 7 ? first : second);
        once_end(&once, input, on_release, &released);
    }
    once_on_down(&once);
    CHECK(once_on_up(&once, true, 20) && once.under_way == 2);
    released.count = 0;
    /* Input 8 is redelivered because the broker did not read its acknowledgement. */
    CHECK_INT(once_keep(&once, once_claim(&once, 8, true)), 200);
    once_recover(&once, 1, 0, on_release, &released);
    CHECK_INT(released.count, 2 * ONCE_SLOTS - 1);
    CHECK(once_on_complete(&once, first) == 100 && once.under_way == 0);
    once_on_down(&once);
    /* The broker lost the session, so no recovery is needed. */
    CHECK(!once_on_up(&once, false, 20) && once_sendable(&once, first) == first);
    once_free(&once);
}

/* Sends a numbered output, as a stateful pipeline does. Returns its packet id, or 0 if the output must wait. */
static uint16_t send_number(struct once *once, uint64_t number)
{
    uint16_t id = once_sendable(once, once_claim_number(once, number));
    if (id != 0) (void)once_on_sent(once, id, 0, number);
    return id;
}
TEST(numbered_outputs_are_released_in_order_after_replication)
{
    struct once once = open_up(0, false, 1000);
    struct released released = { .once = &once };
    uint16_t ids[ONCE_SLOTS + 1];
    for (uint64_t number = 50; number < 50 + ONCE_SLOTS; number++) CHECK((ids[number - 50] = send_number(&once, number)) != 0);
    CHECK_INT(send_number(&once, 50 + ONCE_SLOTS), 0); /* All slots are in use. */
    once_on_received_number(&once, ids[1], 51);
    once_on_received_number(&once, ids[0], 50);
    once_on_received_number(&once, ids[2], 52);
    once_release(&once, 51, on_release, &released);
    CHECK(released.count == 2 && released.ids[0] == ids[0] && released.ids[1] == ids[1]);
    CHECK_INT(send_number(&once, 50 + ONCE_SLOTS), 0); /* The slot stays in use until PUBCOMP arrives. */
    (void)once_on_complete(&once, ids[0]);
    CHECK(send_number(&once, 50 + ONCE_SLOTS) != 0);
    once_free(&once);
}

TEST(takeover_releases_earlier_numbers_and_continues_the_sequence)
{
    struct once first = open_up(0, false, 20), next = open_up(0, true, 20);
    struct released released = { .once = &next };
    uint16_t former = send_number(&first, 99), coming = once_claim_number(&first, 100);
    once_recover(&next, 100, 0, on_release, &released);
    CHECK_INT(released.count, 2 * ONCE_SLOTS); /* The ids of unnumbered outputs are released too. */
    CHECK_INT(released.ids[released.count - 1], former);
    /* Output 100 must wait for the PUBCOMP of the previous output in its slot. */
    CHECK_INT(send_number(&next, 100), 0);
    (void)once_on_complete(&next, once_claim_number(&next, 100 - ONCE_SLOTS));
    CHECK(send_number(&next, 100) == coming && coming != former);
    once_free(&first);
    once_free(&next);
}

TEST(recovery_releases_only_the_known_unreleased_range)
{
    static const struct { uint64_t from; uint32_t releases; } cases[] = {
        { 100, 0 }, { 99, 1 }, { 97, 3 }, { 100 - ONCE_SLOTS, ONCE_SLOTS }, { 1, ONCE_SLOTS } };
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct once next = open_up(0, true, 20);
        struct released released = { .once = &next };
        once_recover(&next, 100, cases[i].from, on_release, &released);
        CHECK_INT(released.count, cases[i].releases);
        for (uint32_t k = 0; k < released.count; k++) {
            CHECK_INT(released.ids[k], once_claim_number(&next, 100 - released.count + k));
            CHECK(!once_has_completed(&next));
            (void)once_on_complete(&next, released.ids[k]);
        }
        CHECK(once_has_completed(&next));
        once_free(&next);
    }
}
