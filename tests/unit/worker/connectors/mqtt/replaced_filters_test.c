/* Tests that an exchange of filters keeps exactly one copy of each message. */
#include "worker/connectors/mqtt/replaced_filters.h"

#include "tests/unit/test.h"

struct exchange {
    struct replaced_filters replaced;
    uint64_t position;
};

/* Returns how many of the equal copies are kept. */
static uint32_t receive_with(struct exchange *e, const char *topic, uint32_t copies, uint8_t qos)
{
    struct mqtt_publish publish = {.topic = text_of(topic),
                                   .qos = qos,
                                   .payload = bytes_of("1", 1),
                                   .subscription = MQTT_SUBSCRIPTION_EXCHANGE,
                                   .subscriptions_count = 1};
    uint32_t kept = 0;
    while (copies-- > 0) kept += !replaced_filters_inspect(&e->replaced, &publish, ++e->position);
    return kept;
}

static uint32_t receive(struct exchange *e, const char *topic, uint32_t copies)
{
    return receive_with(e, topic, copies, 0);
}

TEST(copies_that_overtake_a_full_window_add_no_message)
{
    struct exchange e = {0};
    replaced_filters_add(&e.replaced, "in/#", 0);
    replaced_filters_on_suback(&e.replaced, 0);
    uint32_t a = receive(&e, "in/a", 7), b = receive(&e, "in/b", 4);
    replaced_filters_on_unsuback(&e.replaced, e.position);
    CHECK_INT(receive_with(&e, "in/c", 2, 1), 2);
    CHECK_INT(a + receive_with(&e, "in/a", 7, 1), 7);
    CHECK_INT(b + receive_with(&e, "in/b", 4, 1), 4);
    CHECK_INT(receive_with(&e, "in/a", 3, 1), 3);
    replaced_filters_free(&e.replaced);
}

TEST(equal_messages_each_keep_one_copy)
{
    struct exchange e = {0};
    replaced_filters_add(&e.replaced, "in/a", 0);
    replaced_filters_on_suback(&e.replaced, 0);
    CHECK_INT(receive(&e, "in/a", 6), 3);
    CHECK_INT(receive(&e, "in/b", 3), 3);
    replaced_filters_free(&e.replaced);
}

TEST(responses_overtake_the_buffered_messages)
{
    struct exchange e = {0};
    replaced_filters_add(&e.replaced, "in/a", 0);
    replaced_filters_on_suback(&e.replaced, 2);
    replaced_filters_on_unsuback(&e.replaced, 6);
    CHECK_INT(receive(&e, "in/a", 2), 2);
    CHECK_INT(receive(&e, "in/a", 4), 2);
    CHECK_INT(receive(&e, "in/a", 2), 2);
    replaced_filters_free(&e.replaced);
}

TEST(each_old_filter_causes_a_copy)
{
    struct exchange e = {0};
    replaced_filters_add(&e.replaced, "in/a", 0);
    replaced_filters_add(&e.replaced, "in/+", 0);
    replaced_filters_on_suback(&e.replaced, 0);
    CHECK_INT(receive(&e, "in/a", 6), 2);
    CHECK_INT(receive(&e, "in/b", 6), 3);
    replaced_filters_free(&e.replaced);
}
