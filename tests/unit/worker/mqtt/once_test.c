/* Packet ids of QoS 2 and when an output is released. That all of it together is exactly once: tests/process/exactly_once_test.py. */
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
/* Sends the next output of `input`; returns its id, 0: it has to wait. */
static uint16_t send(struct once *once, uint16_t input, uint64_t position)
{
    uint16_t id = once_sendable(once, once_claim(once, input, false));
    if (id != 0) (void)once_on_sent(once, id, input, position);
    return id;
}

TEST(an_output_has_the_id_that_its_predecessor_gave_it)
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

TEST(outputs_are_released_with_their_input_when_the_broker_has_all_of_them)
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
    CHECK_INT(once_sendable(&once, a), 0);                                       /* until PUBCOMP */
    CHECK_INT(once_on_complete(&once, a), 100);
    CHECK_INT(once_sendable(&once, a), a);
    CHECK(once_on_complete(&once, b) == 200 && once_on_complete(&once, b) == UINT64_MAX && once.under_way == 0);
    once_free(&once);
}

TEST(a_refused_output_holds_nothing_up)
{
    struct once once = open_up(1, false, 20);
    uint16_t id = send(&once, 7, 100);
    once_on_refused(&once, id);
    CHECK(!once_is_awaited(&once, 7) && once.under_way == 0 && once_sendable(&once, id) == id);
    once_free(&once);
}

TEST(what_cannot_be_exact_is_released_at_once)
{
    struct once once = open_up(1, false, 20);
    uint16_t timer = send(&once, 0, 1), one = send(&once, 7, 2), many = send(&once, 7, 3), elsewhere = send(&once, 8, 4);
    once_end_input(&once, 7, true);
    once_end_input(&once, 8, false);                                            /* another connection has outputs of it */
    CHECK(timer != 0 && one != 0 && many != 0 && elsewhere != 0);
    CHECK(!once_is_awaited(&once, 7) && !once_is_awaited(&once, 8));
    CHECK(once_on_received(&once, timer) && once_on_received(&once, one) && once_on_received(&once, many) && once_on_received(&once, elsewhere));
    once_free(&once);
}

TEST(no_more_are_under_way_than_the_broker_takes)
{
    struct once once = open_up(1, false, 3);
    for (uint16_t input = 1; input <= 3; input++) CHECK(send(&once, input, input) != 0);
    CHECK_INT(send(&once, 4, 4), 0);
    once_on_refused(&once, once_sendable(&once, 0) == 0 ? ONCE_FIRST_ID + ONCE_SLOTS + 1 : 0);
    CHECK(once_sendable(&once, ONCE_FIRST_ID + ONCE_SLOTS + 4) != 0);
    once_free(&once);
}

TEST(a_new_owner_releases_what_does_not_come_again_and_sends_nothing_before)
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
    CHECK_INT(once_sendable(&once, ONCE_FIRST_ID + ONCE_SLOTS + 8), 0);                       /* until PUBCOMP */
    CHECK(once_on_complete(&once, ONCE_FIRST_ID + ONCE_SLOTS + 8) == UINT64_MAX && once_sendable(&once, ONCE_FIRST_ID + ONCE_SLOTS + 8) != 0);
    once_free(&once);
}

TEST(a_release_that_was_under_way_when_the_connection_ended_is_told_again)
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
    CHECK_INT(once_keep(&once, once_claim(&once, 8, true)), 200);                /* 8 comes again: the broker has not read of it */
    once_recover(&once, 1, 0, on_release, &released);
    CHECK_INT(released.count, 2 * ONCE_SLOTS - 1);
    CHECK(once_on_complete(&once, first) == 100 && once.under_way == 0);
    once_on_down(&once);
    CHECK(!once_on_up(&once, false, 20) && once_sendable(&once, first) == first);       /* the broker knows nothing any more */
    once_free(&once);
}

/* Of a pipeline that remembers. */
static uint16_t send_number(struct once *once, uint64_t number)
{
    uint16_t id = once_sendable(once, once_claim_number(once, number));
    if (id != 0) (void)once_on_sent(once, id, 0, number);
    return id;
}
TEST(outputs_with_numbers_are_released_in_order_when_somebody_else_knows_of_them)
{
    struct once once = open_up(0, false, 1000);
    struct released released = { .once = &once };
    uint16_t ids[ONCE_SLOTS + 1];
    for (uint64_t number = 50; number < 50 + ONCE_SLOTS; number++) CHECK((ids[number - 50] = send_number(&once, number)) != 0);
    CHECK_INT(send_number(&once, 50 + ONCE_SLOTS), 0);                           /* no more at a time */
    once_on_received_number(&once, ids[1], 51);
    once_on_received_number(&once, ids[0], 50);
    once_on_received_number(&once, ids[2], 52);
    once_release(&once, 51, on_release, &released);
    CHECK(released.count == 2 && released.ids[0] == ids[0] && released.ids[1] == ids[1]);
    CHECK_INT(send_number(&once, 50 + ONCE_SLOTS), 0);                           /* until PUBCOMP */
    (void)once_on_complete(&once, ids[0]);
    CHECK(send_number(&once, 50 + ONCE_SLOTS) != 0);
    once_free(&once);
}

TEST(who_goes_on_sends_the_next_numbers_and_releases_those_before)
{
    struct once first = open_up(0, false, 20), next = open_up(0, true, 20);
    struct released released = { .once = &next };
    uint16_t former = send_number(&first, 99), coming = once_claim_number(&first, 100);
    once_recover(&next, 100, 0, on_release, &released);
    CHECK_INT(released.count, 2 * ONCE_SLOTS);                                   /* those without a number, too */
    CHECK_INT(released.ids[released.count - 1], former);
    CHECK_INT(send_number(&next, 100), 0);                                       /* until PUBCOMP for what has to be done before it */
    (void)once_on_complete(&next, once_claim_number(&next, 100 - ONCE_SLOTS));
    CHECK(send_number(&next, 100) == coming && coming != former);
    once_free(&first);
    once_free(&next);
}

TEST(who_was_told_what_may_be_left_releases_only_that)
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
