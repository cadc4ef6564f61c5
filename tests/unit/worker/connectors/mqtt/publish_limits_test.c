/* Tests that the client identifies an output that makes the broker disconnect and discards only that output. */
#include <stdio.h>

#include "common/base/rng.h"
#include "tests/unit/test.h"
#include "worker/connectors/mqtt/publish_limits.h"

static const struct broker_limits none = {UINT32_MAX, 2, true, false};

/* Simulates a client whose broker disconnects when it receives certain outputs. */
struct simulation {
    struct publish_limits publish_limits;
    uint64_t now_ms;
    uint32_t connections;
    uint64_t position;
};
static struct outbox_item item_of(const char *topic, uint64_t position)
{
    return (struct outbox_item){.topic = topic, .position = position, .delivery = 1};
}
static void reconnect(struct simulation *s)
{
    s->now_ms += 100;
    s->connections++;
    publish_limits_on_up(&s->publish_limits, &none, s->now_ms);
}
/* Sends an output, waiting and reconnecting as needed, until the broker accepts it or the client discards it. Unless
 * `is_accepted` is set, the broker disconnects each time with `broker_reason`, which may be NULL. */
static enum publish_limits_verdict deliver(struct simulation *s, const char *topic, size_t bytes, bool is_accepted,
                                           const char *broker_reason)
{
    struct outbox_item item = item_of(topic, ++s->position);
    for (;;) {
        enum publish_limits_verdict verdict = publish_limits_check(&s->publish_limits, &item, bytes, 0, s->now_ms);
        if (verdict == PUBLISH_LIMITS_DISCARD) return verdict;
        if (verdict == PUBLISH_LIMITS_WAIT) {
            s->now_ms = publish_limits_wake_ms(&s->publish_limits, s->now_ms);
            continue;
        }
        publish_limits_on_sent(&s->publish_limits, &item, bytes, verdict == PUBLISH_LIMITS_SEND_ALONE, s->now_ms);
        if (is_accepted) {
            publish_limits_on_pingresp(&s->publish_limits);
            return verdict;
        }
        if (!publish_limits_on_disconnect(&s->publish_limits, broker_reason, ++s->now_ms)) return PUBLISH_LIMITS_WAIT;
        reconnect(s);
    }
}
TEST(only_the_output_that_repeatedly_causes_disconnects_is_discarded)
{
    struct simulation s = {0};
    reconnect(&s);
    CHECK_INT(deliver(&s, "bad", 100, false, NULL), PUBLISH_LIMITS_DISCARD);
    CHECK_INT(s.connections, 3 + PUBLISH_LIMITS_DISCONNECTS);
    CHECK(deliver(&s, "good", 100, true, NULL) != PUBLISH_LIMITS_DISCARD &&
          deliver(&s, "good", 100000, true, NULL) != PUBLISH_LIMITS_DISCARD);
    /* A smaller output is still tried, because the size may have been the cause. */
    CHECK(deliver(&s, "bad", 99, true, NULL) != PUBLISH_LIMITS_DISCARD);
    /* The same size is also tried, because the cause may have been temporary. */
    CHECK(deliver(&s, "bad", 100, true, NULL) != PUBLISH_LIMITS_DISCARD);
    CHECK_INT(s.publish_limits.suspects_count, 0);
}
TEST(blocked_topic_is_retried_once_a_minute)
{
    struct simulation s = {0};
    reconnect(&s);
    for (unsigned i = 0; i < PUBLISH_LIMITS_BLOCKED_AFTER; i++) {
        CHECK_INT(deliver(&s, "bad", 100, false, NULL), PUBLISH_LIMITS_DISCARD);
        CHECK(deliver(&s, "good", 100, true, NULL) != PUBLISH_LIMITS_DISCARD);
    }
    CHECK_INT(s.connections, 1 + PUBLISH_LIMITS_DISCONNECTS + 2 * PUBLISH_LIMITS_BLOCKED_AFTER);
    uint32_t connections = s.connections;
    for (int i = 0; i < 1000; i++) CHECK_INT(deliver(&s, "bad", 100, false, NULL), PUBLISH_LIMITS_DISCARD);
    CHECK_INT(s.connections, connections);
    s.now_ms += PUBLISH_LIMITS_BLOCKED_MS;
    CHECK_INT(deliver(&s, "bad", 100, false, NULL), PUBLISH_LIMITS_DISCARD);
    CHECK_INT(s.connections, connections + 1);
    s.now_ms += PUBLISH_LIMITS_BLOCKED_MS;
    CHECK(deliver(&s, "bad", 100, true, NULL) != PUBLISH_LIMITS_DISCARD);
    CHECK(deliver(&s, "bad", 100, true, NULL) == PUBLISH_LIMITS_SEND || s.publish_limits.search_remaining > 0);
}
TEST(output_is_discarded_sooner_if_the_broker_gives_a_reason)
{
    struct simulation s = {0};
    reconnect(&s);
    CHECK_INT(deliver(&s, "bad", 100, false, "not authorized"), PUBLISH_LIMITS_DISCARD);
    /* The output is sent normally on the first connection, sent alone on the second, and discarded on the third. */
    CHECK_INT(s.connections, 3);
    for (int i = 0; i < 10; i++) CHECK_INT(deliver(&s, "bad", 100, false, "not authorized"), PUBLISH_LIMITS_DISCARD);
    CHECK(s.now_ms < 2000);
    CHECK_STR(s.publish_limits.reason, "not authorized");
}
static enum publish_limits_verdict check_output(struct simulation *s, const char *topic)
{
    struct outbox_item item = item_of(topic, ++s->position);
    return publish_limits_check(&s->publish_limits, &item, 100, 0, s->now_ms);
}
static void send_one(struct simulation *s, const char *topic)
{
    struct outbox_item item = item_of(topic, ++s->position);
    publish_limits_on_sent(&s->publish_limits, &item, 100, false, s->now_ms);
}
TEST(disconnect_is_attributed_to_the_output_that_was_just_rejected)
{
    struct simulation s = {0};
    struct outbox_item bad = item_of("bad", 1);
    reconnect(&s);
    send_one(&s, "bad");
    send_one(&s, "good");
    publish_limits_on_refused(&s.publish_limits, &bad, "not authorized");
    CHECK(publish_limits_on_disconnect(&s.publish_limits, NULL, s.now_ms));
    reconnect(&s);
    CHECK_INT(check_output(&s, "good"), PUBLISH_LIMITS_SEND);
    CHECK_INT(check_output(&s, "bad"), PUBLISH_LIMITS_DISCARD);
    CHECK_STR(s.publish_limits.reason, "not authorized");
    publish_limits_on_refused(&s.publish_limits, &bad, "not authorized");
    publish_limits_on_survived(&s.publish_limits);
    CHECK(!publish_limits_on_disconnect(&s.publish_limits, NULL, s.now_ms));
}
/* An MQTT 5 broker would have rejected a QoS 1 output with a reason code. A disconnect without one is more likely a
 * session takeover. */
TEST(unexplained_disconnect_blames_outputs_only_without_reason_codes)
{
    for (int i = 0; i < 2; i++) {
        struct simulation s = {0};
        publish_limits_on_up(&s.publish_limits, &(struct broker_limits){UINT32_MAX, 2, true, i == 0}, 100);
        s.now_ms = 1000;
        CHECK(!publish_limits_needs_ping(&s.publish_limits, s.now_ms));
        send_one(&s, "good");
        CHECK_INT(publish_limits_on_disconnect(&s.publish_limits, NULL, s.now_ms), i);
        reconnect(&s);
        CHECK(publish_limits_needs_ping(&s.publish_limits, s.now_ms));
    }
}
/* Inputs are redelivered on each reconnect, so many harmless outputs precede the offending output every time. */
TEST(offending_output_is_found_after_many_harmless_ones)
{
    struct simulation s = {0};
    for (unsigned round = 0; round < 20; round++) {
        reconnect(&s);
        for (unsigned i = 0; i < 200; i++) {
            struct outbox_item item = item_of("good", ++s.position);
            enum publish_limits_verdict verdict = publish_limits_check(&s.publish_limits, &item, 100, 0, s.now_ms);
            publish_limits_on_sent(&s.publish_limits, &item, 100, verdict == PUBLISH_LIMITS_SEND_ALONE, s.now_ms);
            publish_limits_on_pingresp(&s.publish_limits);
        }
        struct outbox_item bad = item_of("bad", ++s.position);
        enum publish_limits_verdict verdict =
            publish_limits_check(&s.publish_limits, &bad, 100, 0, s.now_ms += PUBLISH_LIMITS_STABLE_MS);
        if (verdict == PUBLISH_LIMITS_WAIT) {
            s.now_ms = publish_limits_wake_ms(&s.publish_limits, s.now_ms);
            verdict = publish_limits_check(&s.publish_limits, &bad, 100, 0, s.now_ms);
        }
        CHECK(verdict != PUBLISH_LIMITS_WAIT);
        if (verdict == PUBLISH_LIMITS_DISCARD) return;
        publish_limits_on_sent(&s.publish_limits, &bad, 100, verdict == PUBLISH_LIMITS_SEND_ALONE, s.now_ms);
        CHECK(publish_limits_on_disconnect(&s.publish_limits, NULL, ++s.now_ms));
    }
    test_fail(__FILE__, __LINE__, "the offending output was never discarded");
}
TEST(disconnect_is_not_attributed_to_confirmed_or_old_outputs)
{
    struct simulation s = {0};
    struct outbox_item item = item_of("t", 1);
    reconnect(&s);
    CHECK(!publish_limits_on_disconnect(&s.publish_limits, NULL, s.now_ms)); /* No output was sent. */
    reconnect(&s);
    publish_limits_on_sent(&s.publish_limits, &item, 100, false, s.now_ms);
    /* The disconnect occurs 5 s after the last output. */
    CHECK(!publish_limits_on_disconnect(&s.publish_limits, NULL, s.now_ms + 5000));
    reconnect(&s);
    struct outbox_item last = item_of("t", 2);
    last.delivery = 0;
    publish_limits_on_sent(&s.publish_limits, &last, 100, false, s.now_ms);
    /* A QoS 0 output is not acknowledged, so it remains a suspect. */
    CHECK(publish_limits_on_disconnect(&s.publish_limits, NULL, s.now_ms));
    reconnect(&s);
    publish_limits_on_sent(&s.publish_limits, &last, 100, false, s.now_ms);
    publish_limits_on_pingresp(&s.publish_limits);
    CHECK(!publish_limits_on_disconnect(&s.publish_limits, NULL, s.now_ms));
}
TEST(restarts_and_takeovers_do_not_start_a_search)
{
    struct simulation s = {0};
    for (int i = 0; i < 5; i++) {
        reconnect(&s);
        s.now_ms += 1000;
        struct outbox_item item = item_of("t", ++s.position);
        CHECK_INT(publish_limits_check(&s.publish_limits, &item, 100, 5, s.now_ms), PUBLISH_LIMITS_SEND);
        publish_limits_on_sent(&s.publish_limits, &item, 100, false, s.now_ms);
        CHECK(publish_limits_on_disconnect(&s.publish_limits, NULL, s.now_ms));
    }
}
TEST(immediate_disconnects_do_not_discard_outputs)
{
    struct simulation s = {0};
    for (int i = 0; i < 100; i++) { /* Simulate another client that takes over the session right after each connect. */
        reconnect(&s);
        struct outbox_item item = item_of("t", ++s.position);
        enum publish_limits_verdict verdict = publish_limits_check(&s.publish_limits, &item, 100, 0, s.now_ms);
        CHECK(verdict != PUBLISH_LIMITS_DISCARD);
        if (verdict != PUBLISH_LIMITS_WAIT)
            publish_limits_on_sent(&s.publish_limits, &item, 100, verdict == PUBLISH_LIMITS_SEND_ALONE, s.now_ms);
        (void)publish_limits_on_disconnect(&s.publish_limits, NULL, s.now_ms + 1);
    }
}
/* Sends harmless outputs of various sizes for an hour, with a round trip of 400 ms. Each connection is reset at an age
 * between 700 ms and `lifetime_ms_max`. No output may be discarded, and none may wait for good. */
static void check_bad_link(struct simulation *s, uint64_t lifetime_ms_max)
{
    struct publish_limits *limits = &s->publish_limits;
    struct rng rng;
    uint64_t delivered = 0, delivered_ms = s->now_ms;
    rng_init(&rng, lifetime_ms_max);
    (void)publish_limits_on_disconnect(limits, NULL, s->now_ms);
    for (uint64_t end_ms = s->now_ms + 3600000; s->now_ms < end_ms;) {
        reconnect(s);
        uint64_t reset_ms = s->now_ms + 700 + rng_below(&rng, lifetime_ms_max - 700);
        while (s->now_ms < reset_ms) {
            struct outbox_item item = item_of(delivered % 3 == 2 ? "other" : "t", delivered);
            size_t bytes = 100 + delivered % 7;
            enum publish_limits_verdict verdict = publish_limits_check(limits, &item, bytes, 0, s->now_ms);
            CHECK(verdict != PUBLISH_LIMITS_DISCARD);
            if (verdict == PUBLISH_LIMITS_WAIT) {
                s->now_ms = publish_limits_wake_ms(limits, s->now_ms);
                continue;
            }
            publish_limits_on_sent(limits, &item, bytes, verdict == PUBLISH_LIMITS_SEND_ALONE, s->now_ms);
            s->now_ms += 400;
            if (s->now_ms >= reset_ms) break;
            publish_limits_on_pingresp(limits);
            delivered++;
            delivered_ms = s->now_ms;
        }
        s->now_ms = reset_ms;
        (void)publish_limits_on_disconnect(limits, NULL, s->now_ms);
        CHECK(s->now_ms - delivered_ms < 300000);
    }
}
TEST(bad_link_neither_discards_nor_stalls_outputs)
{
    for (unsigned refusals = 0; refusals <= PUBLISH_LIMITS_BLOCKED_AFTER; refusals++) {
        for (uint64_t lifetime_ms_max = 1000; lifetime_ms_max <= PUBLISH_LIMITS_PROVEN_MS; lifetime_ms_max += 250) {
            struct simulation s = {0};
            reconnect(&s);
            for (unsigned i = 0; i < refusals; i++)
                CHECK_INT(deliver(&s, "t", 100, false, NULL), PUBLISH_LIMITS_DISCARD);
            s.now_ms += PUBLISH_LIMITS_BLOCKED_MS;
            check_bad_link(&s, lifetime_ms_max);
        }
    }
}
TEST(discard_without_a_reason_needs_an_old_connection_and_names_the_link)
{
    struct simulation s = {0};
    reconnect(&s);
    for (unsigned i = 0; i < PUBLISH_LIMITS_BLOCKED_AFTER; i++) {
        uint64_t start_ms = s.now_ms;
        CHECK_INT(deliver(&s, "bad", 100, false, NULL), PUBLISH_LIMITS_DISCARD);
        CHECK(s.now_ms - start_ms > PUBLISH_LIMITS_PROVEN_MS && s.now_ms - start_ms < 7000);
        CHECK(strstr(s.publish_limits.reason, "or the link is unstable") != NULL);
    }
}
TEST(unsent_outputs_survive_a_link_that_passes_no_output)
{
    struct simulation s = {0};
    reconnect(&s);
    for (unsigned i = 0; i < 2 * PUBLISH_LIMITS_BLOCKED_AFTER; i++)
        CHECK_INT(deliver(&s, "t", 100, false, NULL), PUBLISH_LIMITS_DISCARD);
    CHECK(deliver(&s, "t", 100, true, NULL) != PUBLISH_LIMITS_DISCARD);
}
TEST(long_run_of_refused_outputs_blocks_its_topic_without_a_witness)
{
    struct simulation s = {0};
    reconnect(&s);
    for (int i = 0; i < 10000; i++) CHECK_INT(deliver(&s, "t", 100, false, NULL), PUBLISH_LIMITS_DISCARD);
    CHECK(s.now_ms > PUBLISH_LIMITS_UNWITNESSED_MS && s.now_ms < PUBLISH_LIMITS_UNWITNESSED_MS + 20000);
}
TEST(reset_during_the_test_on_an_old_connection_discards_nothing)
{
    struct simulation s = {0};
    struct outbox_item item = item_of("t", 1);
    for (bool was_late = false; !was_late;) {
        reconnect(&s);
        while (check_output(&s, "t") == PUBLISH_LIMITS_WAIT)
            s.now_ms = publish_limits_wake_ms(&s.publish_limits, s.now_ms);
        was_late = s.now_ms - s.publish_limits.up_ms >= PUBLISH_LIMITS_PROVEN_MS;
        publish_limits_on_sent(&s.publish_limits, &item, 100, s.connections > 1, s.now_ms);
        (void)publish_limits_on_disconnect(&s.publish_limits, NULL, ++s.now_ms);
    }
    reconnect(&s);
    CHECK(deliver(&s, "t", 100, true, NULL) != PUBLISH_LIMITS_DISCARD);
}
TEST(client_keeps_up_with_many_refused_topics)
{
    struct simulation s = {0};
    uint64_t due_ms = 0;
    reconnect(&s);
    for (; due_ms < 3600000; due_ms += 1000) {
        char topic[16];
        (void)snprintf(topic, sizeof topic, "bad/%u", (unsigned)(s.position % 20));
        if (s.now_ms < due_ms) s.now_ms = due_ms;
        CHECK_INT(deliver(&s, topic, 100, false, NULL), PUBLISH_LIMITS_DISCARD);
        CHECK(deliver(&s, "good", 100, true, NULL) != PUBLISH_LIMITS_DISCARD);
    }
    CHECK(s.now_ms < due_ms + 20000);
}
TEST(announced_broker_limits_are_applied)
{
    struct publish_limits publish_limits = {0};
    struct outbox_item item = item_of("t", 1);
    item.retain = true;
    publish_limits_on_up(&publish_limits, &(struct broker_limits){2000, 0, false, true}, 1);
    CHECK_INT(publish_limits_check(&publish_limits, &item, 2000, 5, 1), PUBLISH_LIMITS_SEND);
    CHECK_INT(publish_limits_check(&publish_limits, &item, 2001, 5, 1), PUBLISH_LIMITS_DISCARD);
    CHECK_STR(publish_limits_downgrade(&publish_limits, &item), "QoS 1");
    CHECK(item.delivery == 0 && !item.retain);
    for (int i = 0; i < 2; i++) {
        item = item_of("t", 2);
        item.retain = true;
        const char *feature = publish_limits_downgrade(&publish_limits, &item);
        CHECK_STR(feature == NULL ? "already reported" : feature, i == 0 ? "retained messages" : "already reported");
        CHECK(item.delivery == 0 && !item.retain);
    }
}
