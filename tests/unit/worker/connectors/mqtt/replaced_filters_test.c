/* Tests that an exchange of filters keeps exactly one copy of each message. */
#include "worker/connectors/mqtt/replaced_filters.h"

#include "tests/unit/test.h"

struct exchange {
    struct replaced_filters replaced;
    uint64_t position;
};

/* Returns how many of the equal copies with QoS 0 are kept. */
static uint32_t receive(struct exchange *e, const char *topic, uint32_t copies)
{
    struct mqtt_publish publish = {.topic = text_of(topic),
                                   .payload = bytes_of("1", 1),
                                   .subscription = MQTT_SUBSCRIPTION_EXCHANGE,
                                   .subscriptions_count = 1};
    uint32_t kept = 0;
    while (copies-- > 0) kept += !replaced_filters_inspect(&e->replaced, &publish, ++e->position);
    return kept;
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
