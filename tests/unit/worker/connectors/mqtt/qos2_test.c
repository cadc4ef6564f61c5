/* Tests the assignment of QoS 2 packet ids and the timing of PUBREL. tests/process/mqtt/exactly_once_test.py verifies
 * exactly-once delivery end to end. */
#include "worker/connectors/mqtt/qos2.h"

#include "tests/unit/test.h"

struct released {
    uint16_t ids[2 * QOS2_WIDE_SLOTS];
    uint32_t count;
    struct qos2 *qos2;
};
static void on_release(void *self, uint16_t id)
{
    struct released *released = self;
    released->ids[released->count++] = id;
    qos2_on_released(released->qos2, id);
}
static struct qos2 open_connected(bool has_session, uint32_t quota)
{
    struct qos2 qos2 = {0};
    qos2_open(&qos2);
    (void)qos2_on_up(&qos2, has_session, quota);
    return qos2;
}
/* Sends an unnumbered output. Returns its packet id, or 0 if the output must wait. */
static uint16_t send(struct qos2 *qos2, uint64_t position)
{
    uint16_t id = qos2_sendable(qos2, 0);
    if (id != 0) qos2_on_sent(qos2, id, position);
    return id;
}

TEST(refused_output_frees_its_packet_id)
{
    struct qos2 qos2 = open_connected(false, 20);
    uint16_t id = send(&qos2, 100);
    CHECK_INT(qos2_sendable(&qos2, id), 0);
    qos2_on_refused(&qos2, id);
    CHECK(qos2.in_flight == 0 && qos2_sendable(&qos2, id) == id);
    qos2_free(&qos2);
}

TEST(reconnect_repeats_an_unconfirmed_pubrel_and_keeps_a_reserved_id)
{
    struct qos2 qos2 = open_connected(false, 20);
    struct released released = {.qos2 = &qos2};
    uint16_t first = send(&qos2, 100), second = send(&qos2, 200);
    qos2_on_released(&qos2, first);
    qos2_on_down(&qos2);
    CHECK(qos2_on_up(&qos2, true, 20) && qos2.in_flight == 1 && qos2_sendable(&qos2, second) == 0);
    qos2_reserve(&qos2, second);
    qos2_recover(&qos2, 1, 0, on_release, &released);
    CHECK_INT(released.count, 2 * QOS2_SLOTS - 1);
    for (uint32_t i = 0; i < released.count; i++) CHECK(released.ids[i] != second);
    CHECK(qos2_sendable(&qos2, second) == second && qos2_on_complete(&qos2, first) == 100);
    qos2_on_down(&qos2);
    /* The broker lost the session, so no recovery is needed. */
    CHECK(!qos2_on_up(&qos2, false, 20) && qos2_sendable(&qos2, first) == first);
    qos2_free(&qos2);
}

/* Sends a numbered output. Returns its packet id, or 0 if the output must wait. */
static uint16_t send_number(struct qos2 *qos2, uint64_t number)
{
    if (!qos2_is_in_window(qos2, number)) return 0;
    uint16_t id = qos2_sendable(qos2, qos2_id_of_number(qos2, number));
    if (id != 0) qos2_on_sent(qos2, id, number);
    return id;
}
TEST(absent_session_releases_the_previous_window_but_no_uncommitted_output)
{
    struct qos2 qos2 = open_connected(false, 20);
    struct released released = {.qos2 = &qos2};
    uint16_t uncommitted = send_number(&qos2, 100), unanswered = send_number(&qos2, 101);
    qos2_on_received_number(&qos2, uncommitted, 100);
    qos2_on_down(&qos2);
    qos2_on_up_in_doubt(&qos2, 20);
    CHECK(qos2.in_flight == 1 && qos2_sendable(&qos2, unanswered) == 0);
    qos2_recover(&qos2, 101, 0, on_release, &released);
    CHECK_INT(released.count, 2 * QOS2_SLOTS - 1);
    for (uint32_t i = 0; i < released.count; i++)
        CHECK(released.ids[i] != uncommitted && released.ids[i] != unanswered);
    CHECK_INT(released.ids[released.count - 1], qos2_id_of_number(&qos2, 99));
    qos2_release(&qos2, 100, on_release, &released);
    CHECK_INT(released.ids[released.count - 1], uncommitted);
    qos2_free(&qos2);
}
TEST(numbered_outputs_are_released_in_order_after_replication)
{
    struct qos2 qos2 = open_connected(false, 1000);
    struct released released = {.qos2 = &qos2};
    uint16_t ids[QOS2_SLOTS + 1];
    for (uint64_t number = 50; number < 50 + QOS2_SLOTS; number++)
        CHECK((ids[number - 50] = send_number(&qos2, number)) != 0);
    CHECK_INT(send_number(&qos2, 50 + QOS2_SLOTS), 0); /* All slots are in use. */
    qos2_on_received_number(&qos2, ids[1], 51);
    qos2_on_received_number(&qos2, ids[0], 50);
    qos2_on_received_number(&qos2, ids[2], 52);
    qos2_release(&qos2, 51, on_release, &released);
    CHECK(released.count == 2 && released.ids[0] == ids[0] && released.ids[1] == ids[1]);
    CHECK_INT(send_number(&qos2, 50 + QOS2_SLOTS), 0); /* The slot stays in use until PUBCOMP arrives. */
    (void)qos2_on_complete(&qos2, ids[0]);
    CHECK(send_number(&qos2, 50 + QOS2_SLOTS) != 0);
    qos2_free(&qos2);
}

TEST(takeover_releases_earlier_numbers_and_continues_the_sequence)
{
    struct qos2 first = open_connected(false, 20), next = open_connected(true, 20);
    struct released released = {.qos2 = &next};
    uint16_t previous = send_number(&first, 99), upcoming = qos2_id_of_number(&first, 100);
    qos2_recover(&next, 100, 0, on_release, &released);
    CHECK_INT(released.count, 2 * QOS2_SLOTS); /* The ids of unnumbered outputs are released too. */
    CHECK_INT(released.ids[released.count - 1], previous);
    /* Output 100 must wait for the PUBCOMP of the previous output in its slot. */
    CHECK_INT(send_number(&next, 100), 0);
    (void)qos2_on_complete(&next, qos2_id_of_number(&next, 100 - QOS2_SLOTS));
    CHECK(send_number(&next, 100) == upcoming && upcoming != previous);
    qos2_free(&first);
    qos2_free(&next);
}

TEST(recovery_releases_only_the_known_unreleased_range)
{
    static const struct {
        uint64_t from;
        uint32_t releases;
    } cases[] = {{100, 0}, {99, 1}, {97, 3}, {100 - QOS2_SLOTS, QOS2_SLOTS}, {1, QOS2_SLOTS}};
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct qos2 next = open_connected(true, 20);
        struct released released = {.qos2 = &next};
        qos2_recover(&next, 100, cases[i].from, on_release, &released);
        CHECK_INT(released.count, cases[i].releases);
        for (uint32_t k = 0; k < released.count; k++) {
            CHECK_INT(released.ids[k], qos2_id_of_number(&next, 100 - released.count + k));
            CHECK(!qos2_has_completed(&next));
            (void)qos2_on_complete(&next, released.ids[k]);
        }
        CHECK(qos2_has_completed(&next));
        qos2_free(&next);
    }
}

TEST(wide_window_is_released_and_recovered_in_order_after_the_narrow_one)
{
    enum { WIDE_FROM = 20, END = WIDE_FROM + QOS2_WIDE_SLOTS, NEXT = 500 };
    struct qos2 first = open_connected(false, 5000), next = open_connected(true, 5000);
    struct released released = {.qos2 = &first}, recovered = {.qos2 = &next};
    uint16_t ids[END];
    qos2_widen(&first, WIDE_FROM);
    for (uint64_t number = 1; number < END; number++) {
        CHECK((ids[number] = send_number(&first, number)) != 0);
        qos2_on_received_number(&first, ids[number], number);
    }
    CHECK_INT(send_number(&first, END), 0);
    qos2_release(&first, NEXT - 1, on_release, &released);
    CHECK(released.count == NEXT - 1 && memcmp(released.ids, ids + 1, released.count * sizeof *ids) == 0);
    qos2_widen(&next, WIDE_FROM);
    qos2_recover(&next, NEXT, 0, on_release, &recovered);
    for (uint64_t number = 1; number < END; number++)
        CHECK_INT(qos2_output(&next, ids[number])->phase, number < NEXT ? QOS2_RELEASED : QOS2_FREE);
    qos2_free(&first);
    qos2_free(&next);
}
TEST(limit_on_unreleased_outputs_is_halved_and_recovers_slowly)
{
    struct qos2 qos2 = {.quota = 32};
    CHECK_INT(qos2_unreleased_max(&qos2, 5), QOS2_UNRELEASED_MAX);
    qos2_on_exceeded(&qos2, 5);
    CHECK_INT(qos2_unreleased_max(&qos2, 5), 16);
    for (int i = 0; i < 8; i++) qos2_on_exceeded(&qos2, 5);
    CHECK_INT(qos2_unreleased_max(&qos2, 5), 1);
    CHECK_INT(qos2_unreleased_max(&qos2, 5 + 3 * QOS2_REGAIN_MS), 4);
    CHECK_INT(qos2_unreleased_max(&qos2, 1000 * QOS2_REGAIN_MS), QOS2_UNRELEASED_MAX);
}
