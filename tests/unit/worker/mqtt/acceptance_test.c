/* Tests that the client identifies an output that makes the broker disconnect and discards only that output. */
#include "tests/unit/test.h"
#include "worker/mqtt/acceptance.h"

static const struct acceptance_limits none = { UINT32_MAX, 2, true, false };

/* Simulates a client whose broker disconnects when it receives certain outputs. */
struct story {
    struct acceptance acceptance;
    uint64_t now_ms;
    uint32_t connections;
    uint64_t position;
};
static struct outbox_item item_of(const char *topic, uint64_t position)
{
    return (struct outbox_item){ .topic = topic, .position = position, .qos = 1 };
}
static void connect_again(struct story *s)
{
    s->now_ms += 100;
    s->connections++;
    acceptance_on_up(&s->acceptance, &none, s->now_ms);
}
/* Sends an output, waiting and reconnecting as needed, until the broker accepts it or the client discards it. Unless
 * `is_accepted` is set, the broker disconnects each time with `broker_reason`, which may be NULL. */
static enum acceptance_verdict deliver(struct story *s, const char *topic, size_t bytes, bool is_liked, const char *told)
{
    struct outbox_item item = item_of(topic, ++s->position);
    for (;;) {
        enum acceptance_verdict verdict = acceptance_ask(&s->acceptance, &item, bytes, 0, s->now_ms);
        if (verdict == ACCEPTANCE_GIVE_UP) return verdict;
        if (verdict == ACCEPTANCE_WAIT) {
            s->now_ms = acceptance_wake_ms(&s->acceptance);
            continue;
        }
        acceptance_on_sent(&s->acceptance, &item, bytes, verdict == ACCEPTANCE_SEND_ALONE, s->now_ms);
        if (is_liked) {
            acceptance_on_answer(&s->acceptance);
            return verdict;
        }
        if (!acceptance_on_cut(&s->acceptance, told, ++s->now_ms)) return ACCEPTANCE_WAIT;
        connect_again(s);
    }
}
TEST(only_the_output_that_repeatedly_causes_disconnects_is_discarded)
{
    struct story s = { 0 };
    connect_again(&s);
    CHECK_INT(deliver(&s, "bad", 100, false, NULL), ACCEPTANCE_GIVE_UP);
    CHECK_INT(s.connections, 2 + ACCEPTANCE_CUTS);
    CHECK(deliver(&s, "good", 100, true, NULL) != ACCEPTANCE_GIVE_UP && deliver(&s, "good", 100000, true, NULL) != ACCEPTANCE_GIVE_UP);
    /* A smaller output is still tried, because the size may have been the cause. */
    CHECK(deliver(&s, "bad", 99, true, NULL) != ACCEPTANCE_GIVE_UP);
    /* The same size is also tried, because the cause may have been temporary. */
    CHECK(deliver(&s, "bad", 100, true, NULL) != ACCEPTANCE_GIVE_UP);
    CHECK_INT(s.acceptance.suspects_count, 0);
}
TEST(blocked_topic_is_retried_once_a_minute)
{
    struct story s = { 0 };
    connect_again(&s);
    for (unsigned i = 0; i < ACCEPTANCE_BARRED_AFTER; i++) CHECK_INT(deliver(&s, "bad", 100, false, NULL), ACCEPTANCE_GIVE_UP);
    CHECK_INT(s.connections, 2 + ACCEPTANCE_CUTS + ACCEPTANCE_BARRED_AFTER - 1);
    uint32_t connections = s.connections;
    for (int i = 0; i < 1000; i++) CHECK_INT(deliver(&s, "bad", 100, false, NULL), ACCEPTANCE_GIVE_UP);
    CHECK_INT(s.connections, connections);
    s.now_ms += ACCEPTANCE_BARRED_MS;
    CHECK_INT(deliver(&s, "bad", 100, false, NULL), ACCEPTANCE_GIVE_UP);
    CHECK_INT(s.connections, connections + 1);
    s.now_ms += ACCEPTANCE_BARRED_MS;
    CHECK(deliver(&s, "bad", 100, true, NULL) != ACCEPTANCE_GIVE_UP);
    CHECK(deliver(&s, "bad", 100, true, NULL) == ACCEPTANCE_SEND || s.acceptance.alone > 0);
}
TEST(output_is_discarded_sooner_if_the_broker_gives_a_reason)
{
    struct story s = { 0 };
    connect_again(&s);
    CHECK_INT(deliver(&s, "bad", 100, false, "not authorized"), ACCEPTANCE_GIVE_UP);
    /* The output is sent normally on the first connection, sent alone on the second, and discarded on the third. */
    CHECK_INT(s.connections, 3);
    CHECK_STR(s.acceptance.reason, "not authorized");
}
static enum acceptance_verdict ask(struct story *s, const char *topic)
{
    struct outbox_item item = item_of(topic, ++s->position);
    return acceptance_ask(&s->acceptance, &item, 100, 0, s->now_ms);
}
static void send_one(struct story *s, const char *topic)
{
    struct outbox_item item = item_of(topic, ++s->position);
    acceptance_on_sent(&s->acceptance, &item, 100, false, s->now_ms);
}
TEST(disconnect_is_attributed_to_the_output_that_was_just_rejected)
{
    struct story s = { 0 };
    struct outbox_item bad = item_of("bad", 1);
    connect_again(&s);
    send_one(&s, "bad");
    send_one(&s, "good");
    acceptance_on_refused(&s.acceptance, &bad, "not authorized");
    CHECK(acceptance_on_cut(&s.acceptance, NULL, s.now_ms));
    connect_again(&s);
    CHECK_INT(ask(&s, "good"), ACCEPTANCE_SEND);
    CHECK_INT(ask(&s, "bad"), ACCEPTANCE_GIVE_UP);
    CHECK_STR(s.acceptance.reason, "not authorized");
    acceptance_on_refused(&s.acceptance, &bad, "not authorized");
    acceptance_on_survived(&s.acceptance);
    CHECK(!acceptance_on_cut(&s.acceptance, NULL, s.now_ms));
}
/* An MQTT 5 broker would have rejected a QoS 1 output with a reason code. A disconnect without one is more likely a
 * session takeover. */
TEST(unexplained_disconnect_blames_outputs_only_without_reason_codes)
{
    for (int i = 0; i < 2; i++) {
        struct story s = { 0 };
        acceptance_on_up(&s.acceptance, &(struct acceptance_limits){ UINT32_MAX, 2, true, i == 0 }, 100);
        s.now_ms = 1000;
        CHECK(!acceptance_is_wary(&s.acceptance, s.now_ms));
        send_one(&s, "good");
        CHECK_INT(acceptance_on_cut(&s.acceptance, NULL, s.now_ms), i);
        connect_again(&s);
        CHECK(acceptance_is_wary(&s.acceptance, s.now_ms));
    }
}
/* Inputs are redelivered on each reconnect, so many harmless outputs precede the offending output every time. */
TEST(offending_output_is_found_after_many_harmless_ones)
{
    struct story s = { 0 };
    for (unsigned round = 0; round < 20; round++) {
        connect_again(&s);
        for (unsigned i = 0; i < 200; i++) {
            struct outbox_item item = item_of("good", ++s.position);
            enum acceptance_verdict verdict = acceptance_ask(&s.acceptance, &item, 100, 0, s.now_ms);
            acceptance_on_sent(&s.acceptance, &item, 100, verdict == ACCEPTANCE_SEND_ALONE, s.now_ms);
            acceptance_on_answer(&s.acceptance);
        }
        struct outbox_item bad = item_of("bad", ++s.position);
        enum acceptance_verdict verdict = acceptance_ask(&s.acceptance, &bad, 100, 0, s.now_ms += ACCEPTANCE_STOOD_MS);
        if (verdict == ACCEPTANCE_GIVE_UP) return;
        acceptance_on_sent(&s.acceptance, &bad, 100, verdict == ACCEPTANCE_SEND_ALONE, s.now_ms);
        CHECK(acceptance_on_cut(&s.acceptance, NULL, ++s.now_ms));
    }
    test_fail(__FILE__, __LINE__, "the offending output was never discarded");
}
TEST(disconnect_is_not_attributed_to_confirmed_or_old_outputs)
{
    struct story s = { 0 };
    struct outbox_item item = item_of("t", 1);
    connect_again(&s);
    CHECK(!acceptance_on_cut(&s.acceptance, NULL, s.now_ms)); /* No output was sent. */
    connect_again(&s);
    acceptance_on_sent(&s.acceptance, &item, 100, false, s.now_ms);
    /* The disconnect occurs 5 s after the last output. */
    CHECK(!acceptance_on_cut(&s.acceptance, NULL, s.now_ms + 5000));
    connect_again(&s);
    struct outbox_item last = item_of("t", 2);
    last.qos = 0;
    acceptance_on_sent(&s.acceptance, &last, 100, false, s.now_ms);
    /* A QoS 0 output is not acknowledged, so it remains a suspect. */
    CHECK(acceptance_on_cut(&s.acceptance, NULL, s.now_ms));
    connect_again(&s);
    acceptance_on_sent(&s.acceptance, &last, 100, false, s.now_ms);
    acceptance_on_answer(&s.acceptance);
    CHECK(!acceptance_on_cut(&s.acceptance, NULL, s.now_ms));
}
TEST(restarts_and_takeovers_do_not_start_a_search)
{
    struct story s = { 0 };
    for (int i = 0; i < 5; i++) {
        connect_again(&s);
        s.now_ms += 1000;
        struct outbox_item item = item_of("t", ++s.position);
        CHECK_INT(acceptance_ask(&s.acceptance, &item, 100, 5, s.now_ms), ACCEPTANCE_SEND);
        acceptance_on_sent(&s.acceptance, &item, 100, false, s.now_ms);
        CHECK(acceptance_on_cut(&s.acceptance, NULL, s.now_ms));
    }
}
TEST(immediate_disconnects_do_not_discard_outputs)
{
    struct story s = { 0 };
    for (int i = 0; i < 100; i++) { /* Simulate another client that takes over the session right after each connect. */
        connect_again(&s);
        struct outbox_item item = item_of("t", ++s.position);
        enum acceptance_verdict verdict = acceptance_ask(&s.acceptance, &item, 100, 0, s.now_ms);
        CHECK(verdict != ACCEPTANCE_GIVE_UP);
        if (verdict != ACCEPTANCE_WAIT) acceptance_on_sent(&s.acceptance, &item, 100, verdict == ACCEPTANCE_SEND_ALONE, s.now_ms);
        (void)acceptance_on_cut(&s.acceptance, NULL, s.now_ms + 1);
    }
}
TEST(announced_broker_limits_are_applied)
{
    struct acceptance acceptance = { 0 };
    struct outbox_item item = item_of("t", 1);
    item.retain = true;
    acceptance_on_up(&acceptance, &(struct acceptance_limits){ 2000, 0, false, true }, 1);
    CHECK_INT(acceptance_ask(&acceptance, &item, 2000, 5, 1), ACCEPTANCE_SEND);
    CHECK_INT(acceptance_ask(&acceptance, &item, 2001, 5, 1), ACCEPTANCE_GIVE_UP);
    CHECK_STR(acceptance_fit(&acceptance, &item), "QoS 1");
    CHECK(item.qos == 0 && !item.retain);
    for (int i = 0; i < 2; i++) {
        item = item_of("t", 2);
        item.retain = true;
        const char *lack = acceptance_fit(&acceptance, &item);
        CHECK_STR(lack == NULL ? "already reported" : lack, i == 0 ? "retained messages" : "already reported");
        CHECK(item.qos == 0 && !item.retain);
    }
}
