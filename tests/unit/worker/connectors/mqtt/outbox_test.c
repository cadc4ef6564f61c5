/* Tests the outbox, which stores publications until the broker acknowledges them. */
#include <stdio.h>

#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/base/rng.h"
#include "tests/unit/test.h"
#include "worker/connectors/mqtt/mqtt_outbox.h"

static int add(struct outbox *outbox, const char *topic, const char *payload)
{
    return mqtt_outbox_add(outbox,
                           &(struct connection_publication){
                               .topic = text_of(topic), .payload = bytes_of(payload, strlen(payload)), .delivery = 1},
                           0);
}
static uint64_t send_one(struct outbox *outbox)
{
    struct outbox_item item = {0};
    if (!outbox_peek(outbox, &item)) return UINT64_MAX;
    outbox_sent(outbox);
    return item.position;
}
TEST(unacknowledged_publications_are_resent_in_order)
{
    struct outbox outbox = {0};
    struct outbox_item item;
    CHECK_INT(add(&outbox, "t/1", "a"), 0);
    CHECK_INT(add(&outbox, "t/2", "b"), 0);
    CHECK_INT(add(&outbox, "t/3", "c"), 0);
    (void)send_one(&outbox);
    uint64_t second = send_one(&outbox);
    outbox_done(&outbox, second);
    CHECK_INT(outbox.sent, 1);
    outbox_rewind(&outbox);
    CHECK_INT(outbox.sent, 0);
    CHECK_INT(outbox.waiting, 2);
    CHECK(outbox_peek(&outbox, &item));
    CHECK_STR(item.topic, "t/1");
    CHECK(item.was_sent);
    outbox_sent(&outbox);
    CHECK(outbox_peek(&outbox, &item));
    CHECK_STR(item.topic, "t/3"); /* t/2 is skipped because it was already acknowledged. */
    CHECK(!item.was_sent);
    outbox_free(&outbox);
}
TEST(publication_settles_only_after_all_earlier_ones)
{
    struct outbox outbox = {0};
    uint64_t positions[3];
    for (int i = 0; i < 3; i++) CHECK_INT(add(&outbox, "t", "a"), 0);
    for (int i = 0; i < 3; i++) positions[i] = send_one(&outbox);
    outbox_done(&outbox, positions[1]);
    CHECK_INT(outbox.settled, 0);
    outbox_done(&outbox, positions[0]);
    CHECK_INT(outbox.settled, 2);
    outbox_rewind(&outbox);
    outbox_done(&outbox, send_one(&outbox));
    CHECK_INT(outbox.settled, 3);
    outbox_free(&outbox);
}
TEST(invalid_topics_and_oversized_payloads_are_rejected)
{
    struct outbox outbox = {0};
    struct bytes_buffer large = {0};
    CHECK_INT(add(&outbox, "", "a"), ERR_INVALID);
    CHECK_INT(add(&outbox, "a/+", "a"), ERR_INVALID);
    CHECK_INT(add(&outbox, "a/#", "a"), ERR_INVALID);
    CHECK_INT(add(&outbox, "a\xFF", "a"), ERR_INVALID);
    (void)bytes_buffer_reserve(&large, LIMIT_PAYLOAD_BYTES_MAX + 1);
    CHECK_INT(mqtt_outbox_add(
                  &outbox,
                  &(struct connection_publication){
                      .topic = TEXT("t"), .payload = bytes_of(large.data, LIMIT_PAYLOAD_BYTES_MAX + 1), .delivery = 1},
                  0),
              ERR_TOO_BIG);
    CHECK(outbox_is_empty(&outbox));
    bytes_buffer_free(&large);
    outbox_free(&outbox);
}
/* Adds a publication that was produced by the input with the packet id `input`. */
static int add_for_input(struct outbox *outbox, const char *payload, uint16_t input)
{
    return mqtt_outbox_add(outbox,
                           &(struct connection_publication){
                               .topic = TEXT("t"), .payload = bytes_of(payload, strlen(payload)), .delivery = 1},
                           input);
}
static const char *next_payload(struct outbox *outbox)
{
    static char payload[32];
    struct outbox_item item;
    if (!outbox_peek(outbox, &item)) return "";
    (void)snprintf(payload, sizeof payload, "%.*s", (int)item.payload.length, (const char *)item.payload.data);
    outbox_sent(outbox);
    return payload;
}
TEST(outputs_are_withheld_until_input_redelivery_is_resolved)
{
    struct outbox outbox = {0};
    CHECK_INT(add_for_input(&outbox, "of 7", 7), 0);
    CHECK_INT(add_for_input(&outbox, "of 7 too", 7), 0);
    CHECK_INT(add(&outbox, "t", "injected"), 0);
    CHECK_INT(add_for_input(&outbox, "of 8", 8), 0);
    for (int i = 0; i < 3; i++) (void)send_one(&outbox);
    outbox_rewind(&outbox);
    mqtt_outbox_withhold(&outbox);
    CHECK_INT(outbox.withheld, 3);
    CHECK_STR(next_payload(&outbox), "injected");
    CHECK_STR(next_payload(&outbox), "");
    CHECK_INT(mqtt_outbox_drop_withheld(&outbox, 9), 0);
    CHECK_INT(mqtt_outbox_drop_withheld(&outbox, 7), 2);
    CHECK_INT(add_for_input(&outbox, "of 7 again", 7), 0);
    outbox_rewind(&outbox); /* The connection is lost again while the output of input 8 is still withheld. */
    mqtt_outbox_withhold(&outbox);
    CHECK_INT(outbox.withheld, 2);
    CHECK_INT(mqtt_outbox_requeue_withheld(&outbox), 2);
    CHECK_STR(next_payload(&outbox), "injected");
    CHECK_STR(next_payload(&outbox), "of 8");
    CHECK_STR(next_payload(&outbox), "of 7 again");
    outbox_rewind(&outbox);
    mqtt_outbox_withhold(&outbox);
    /* Requeued outputs are not withheld again, because their inputs will not be redelivered. */
    CHECK_INT(outbox.withheld, 0);
    outbox_free(&outbox);
}
enum model_state { QUEUED, SENT, WITHHELD, DONE };
/* The expected state of each publication. */
struct model {
    uint8_t states[5000];
    uint16_t inputs[5000];
    uint32_t added;
};
static void model_disconnect(struct model *m, bool has_session)
{
    for (uint32_t i = 0; i < m->added; i++) {
        if (m->states[i] == SENT) m->states[i] = QUEUED;
        if (has_session && m->states[i] == QUEUED && m->inputs[i] != 0) m->states[i] = WITHHELD;
    }
}
/* Moves the withheld publications of `input` to a new state and returns their count. An `input` of 0 selects all
 * inputs. */
static uint32_t model_settle(struct model *m, uint16_t input, enum model_state model_state)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < m->added; i++) {
        if (m->states[i] != WITHHELD || (input != 0 && m->inputs[i] != input)) continue;
        m->states[i] = (uint8_t)model_state;
        if (model_state == QUEUED) m->inputs[i] = 0;
        count++;
    }
    return count;
}
TEST(each_publication_completes_exactly_once_under_random_operations)
{
    enum { COUNT = 5000, WINDOW = 16, INPUTS = 40 };
    static struct model m;
    struct outbox outbox = {0};
    struct rng rng;
    uint64_t positions[WINDOW], numbers[WINDOW];
    uint32_t open = 0, finished = 0;
    rng_init(&rng, 7);
    memset(&m, 0, sizeof m);
    while (finished < COUNT) {
        uint64_t choice = rng_below(&rng, 1000);
        struct outbox_item item;
        if (choice < 400 && m.added < COUNT) {
            char payload[32];
            (void)snprintf(payload, sizeof payload, "%u", m.added);
            m.inputs[m.added] = (uint16_t)rng_below(&rng, INPUTS);
            CHECK_INT(add_for_input(&outbox, payload, m.inputs[m.added]), 0);
            m.states[m.added++] = QUEUED;
        } else if (choice < 700 && open < WINDOW && outbox_peek(&outbox, &item)) {
            char number[32] = {0};
            memcpy(number, item.payload.data, item.payload.length);
            positions[open] = item.position;
            CHECK_INT(text_parse_u64(text_of(number), COUNT, &numbers[open]), 0);
            CHECK_INT(m.states[numbers[open]], QUEUED);
            m.states[numbers[open++]] = SENT;
            outbox_sent(&outbox);
        } else if (choice < 980 && open > 0) {
            uint64_t which = rng_below(&rng, open);
            outbox_done(&outbox, positions[which]);
            CHECK_INT(m.states[numbers[which]], SENT);
            m.states[numbers[which]] = DONE;
            finished++;
            positions[which] = positions[--open];
            numbers[which] = numbers[open];
        } else if (choice < 985) {
            outbox_rewind(&outbox);
            open = 0;
            bool has_session = rng_below(&rng, 2) == 0;
            if (has_session) mqtt_outbox_withhold(&outbox);
            model_disconnect(&m, has_session);
        } else if (choice < 990) {
            uint16_t input = (uint16_t)(1 + rng_below(&rng, INPUTS - 1));
            uint32_t dropped = mqtt_outbox_drop_withheld(&outbox, input);
            finished += dropped;
            CHECK_INT(dropped, model_settle(&m, input, DONE));
        } else if (choice < 993 || m.added == COUNT) {
            CHECK_INT(mqtt_outbox_requeue_withheld(&outbox), model_settle(&m, 0, QUEUED));
        }
        CHECK_INT(outbox.sent, open);
    }
    for (uint32_t i = 0; i < COUNT; i++) CHECK_INT(m.states[i], DONE);
    CHECK(outbox_is_empty(&outbox));
    CHECK_INT(outbox.withheld, 0);
    outbox_free(&outbox);
}

TEST(released_qos2_publication_is_resent_only_after_session_loss)
{
    struct outbox outbox = {0};
    struct outbox_item item;
    uint64_t position = 0;
    uint16_t id;
    for (uint16_t i = 1; i <= 3; i++)
        CHECK_INT(mqtt_outbox_add(
                      &outbox,
                      &(struct connection_publication){.topic = TEXT("t"), .payload = bytes_of("x", 1), .delivery = 2},
                      i),
                  0);
    for (uint16_t i = 1; i <= 2; i++) {
        CHECK(outbox_peek(&outbox, &item) && mqtt_tag_id(item.tag) == 0 && mqtt_tag_input(item.tag) == i);
        mqtt_outbox_sent(&outbox, i);
        if (i == 2) mqtt_outbox_released(&outbox, item.position);
    }
    outbox_rewind(&outbox);
    CHECK(outbox.sent == 1 && outbox.waiting == 2);
    CHECK(mqtt_outbox_next_id(&outbox, &position, &id) && id == 1);
    CHECK(!mqtt_outbox_next_id(&outbox, &position, &id));
    mqtt_outbox_requeue_released(&outbox);
    CHECK(outbox.sent == 0 && outbox.waiting == 3);
    for (uint16_t i = 1; i <= 3; i++) {
        CHECK(outbox_peek(&outbox, &item) && mqtt_tag_id(item.tag) == (i < 3 ? i : 0) && item.was_sent == (i < 3));
        mqtt_outbox_sent(&outbox, i);
        outbox_done(&outbox, item.position);
    }
    CHECK(outbox_is_empty(&outbox) && outbox.settled == 3);
    outbox_free(&outbox);
}

static void append_number(void *arg, const struct connection_publication *publication)
{
    text_append_format(arg, "%u ", (unsigned)publication->number);
}
TEST(publication_numbers_settle_in_order)
{
    struct outbox outbox = {0};
    struct outbox_item items[4];
    OWNED(text_builder) remaining = {0};
    static const uint64_t numbers[] = {5, 0, 6, 9}; /* 0 means that the publication has no number. */
    for (size_t i = 0; i < 4; i++) {
        CHECK_INT(
            mqtt_outbox_add(&outbox,
                            &(struct connection_publication){
                                .topic = TEXT("t"), .payload = bytes_of("x", 1), .delivery = 1, .number = numbers[i]},
                            0),
            0);
        CHECK(outbox_peek(&outbox, &items[i]));
        outbox_sent(&outbox);
    }
    outbox_done(&outbox, items[2].position);
    CHECK_INT(outbox.settled_number, 0);
    outbox_each(&outbox, append_number, &remaining);
    CHECK_STR(text_builder_cstr(&remaining), "5 0 9 ");
    outbox_done(&outbox, items[0].position);
    CHECK_INT(outbox.settled_number, 5);
    outbox_done(&outbox, items[1].position);
    CHECK_INT(outbox.settled_number, 6);
    outbox_free(&outbox);
}
