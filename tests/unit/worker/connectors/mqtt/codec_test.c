/* Tests that MQTT packets are encoded as the standards specify and that malformed packets are rejected. */
#include "worker/connectors/mqtt/codec.h"

#include "tests/unit/test.h"

static struct bytes body_of(const struct bytes_buffer *packet)
{
    struct mqtt_frame frame;
    if (mqtt_frame_read(bytes_buffer_view(packet), &frame) != 0) return bytes_of(NULL, 0);
    return bytes_of(packet->data + frame.head_bytes, frame.body_bytes);
}

TEST(fixed_header_is_parsed_once_complete)
{
    static const struct {
        uint8_t bytes[6];
        size_t length;
        int rc;
        size_t head, body;
    } cases[] = {
        {{0x30}, 1, ERR_BUSY, 0, 0},
        {{0x30, 0x00}, 2, 0, 2, 0},
        {{0x30, 0x7f}, 2, 0, 2, 127},
        {{0x30, 0x80}, 2, ERR_BUSY, 0, 0},
        {{0x30, 0x80, 0x01}, 3, 0, 3, 128},
        {{0x30, 0xff, 0xff, 0xff, 0x7f}, 5, 0, 5, 268435455},
        {{0x30, 0xff, 0xff, 0xff, 0xff, 0x01}, 6, ERR_PROTOCOL, 0, 0},
        {{0x00, 0x00}, 2, ERR_PROTOCOL, 0, 0},
        {{0xf0, 0x00}, 2, ERR_PROTOCOL, 0, 0},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct mqtt_frame frame = {0};
        CHECK_INT(mqtt_frame_read(bytes_of(cases[i].bytes, cases[i].length), &frame), cases[i].rc);
        CHECK_INT(frame.head_bytes, cases[i].head);
        CHECK_INT(frame.body_bytes, cases[i].body);
    }
}

TEST(v5_connect_has_session_expiry_and_receive_maximum)
{
    struct bytes_buffer out = {0};
    mqtt_connect_write(&out, &(struct mqtt_connect){.client_id = "a",
                                                    .username = "u",
                                                    .password = "p",
                                                    .keepalive_s = 60,
                                                    .is_v5 = true,
                                                    .session_expiry_s = 3600,
                                                    .receive_max = 20});
    static const uint8_t expected[] = {0x10, 28,   0,    4,    'M', 'Q', 'T', 'T', 5,   0xc0, 0, 60,  8, 0x11, 0,
                                       0,    0x0e, 0x10, 0x21, 0,   20,  0,   1,   'a', 0,    1, 'u', 0, 1,    'p'};
    CHECK_INT(out.length, sizeof expected);
    CHECK(memcmp(out.data, expected, sizeof expected) == 0);
    bytes_buffer_free(&out);
}

TEST(connect_of_version_3_1_1_has_no_properties)
{
    struct bytes_buffer out = {0};
    mqtt_connect_write(&out, &(struct mqtt_connect){.client_id = "a", .keepalive_s = 5, .is_clean = true});
    static const uint8_t expected[] = {0x10, 13, 0, 4, 'M', 'Q', 'T', 'T', 4, 0x02, 0, 5, 0, 1, 'a'};
    CHECK_INT(out.length, sizeof expected);
    CHECK(memcmp(out.data, expected, sizeof expected) == 0);
    bytes_buffer_free(&out);
}

TEST(publish_round_trips_in_both_versions)
{
    for (int is_v5 = 0; is_v5 <= 1; is_v5++) {
        for (uint8_t qos = 0; qos <= 2; qos++) {
            struct bytes_buffer out = {0};
            struct mqtt_publish sent = {.topic = TEXT("a/b"),
                                        .payload = bytes_of("hello", 5),
                                        .id = qos ? 7 : 0,
                                        .qos = qos,
                                        .is_duplicate = qos > 0,
                                        .is_retained = true};
            struct mqtt_publish got;
            mqtt_publish_write(&out, &sent, is_v5);
            CHECK_INT(out.length, mqtt_publish_bytes(&sent, is_v5));
            CHECK_INT(mqtt_publish_read(out.data[0], body_of(&out), is_v5, &got), 0);
            CHECK_TEXT(got.topic, "a/b");
            CHECK_INT(got.payload.length, 5);
            CHECK(memcmp(got.payload.data, "hello", 5) == 0);
            CHECK(got.id == sent.id && got.qos == qos && got.is_duplicate == sent.is_duplicate && got.is_retained);
            for (size_t length = 0; length < body_of(&out).length - 5; length++)
                CHECK_INT(mqtt_publish_read(out.data[0], bytes_of(body_of(&out).data, length), is_v5, &got),
                          ERR_PROTOCOL);
            bytes_buffer_free(&out);
        }
    }
}

TEST(publish_reports_the_lowest_subscription_id)
{
    static const uint8_t body[] = {0, 1, 'a', 0, 7, 7, 0x0b, 3, 0x0b, 0x81, 1, 0x0b, 2, '{', '}'},
                         none[] = {0, 1, 'a', 0, 7, 0};
    struct mqtt_publish got;
    CHECK_INT(mqtt_publish_read(0x32, bytes_of(body, sizeof body), true, &got), 0);
    CHECK_INT(got.subscription, 2);
    CHECK_INT(got.payload.length, 2);
    CHECK_INT(mqtt_publish_read(0x32, bytes_of(none, sizeof none), true, &got), 0);
    CHECK_INT(got.subscription, 0);
}

TEST(invalid_publish_packets_are_rejected)
{
    static const struct {
        uint8_t first;
        uint8_t body[8];
        size_t length;
    } cases[] = {
        {0x36, {0, 1, 'a', 0, 1}, 5}, /* QoS 3 does not exist. */
        {0x32, {0, 1, 'a', 0, 0}, 5}, /* Packet id 0 is invalid. */
        {0x34, {0, 1, 'a', 0, 0}, 5}, {0x30, {0, 0}, 2}, /* Empty topic. */
        {0x30, {0, 1, 0xff}, 3}, /* The topic is not valid UTF-8. */
        {0x30, {0, 1, 0}, 3}, /* The topic contains a NUL byte. */
    };
    struct mqtt_publish got;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++)
        CHECK_INT(mqtt_publish_read(cases[i].first, bytes_of(cases[i].body, cases[i].length), false, &got),
                  ERR_PROTOCOL);
}

TEST(connack_properties_are_parsed_or_skipped)
{
    static const uint8_t body[] = {1, 0, 19, 0x21, 0, 10, 0x13, 0,    30, 0x27, 0,
                                   1, 0, 0,  0x12, 0, 1,  'x',  0x24, 1,  0x25, 0};
    struct mqtt_connack got;
    CHECK_INT(mqtt_connack_read(bytes_of(body, sizeof body), true, &got), 0);
    CHECK(got.has_session);
    CHECK_INT(got.receive_max, 10);
    CHECK_INT(got.keepalive_s, 30);
    CHECK_INT(got.packet_bytes_max, 65536);
    CHECK_INT(got.qos_max, 1);
    CHECK(!got.has_retain);
    for (size_t length = 3; length < sizeof body; length++)
        CHECK_INT(mqtt_connack_read(bytes_of(body, length), true, &got), ERR_PROTOCOL);
    static const uint8_t unknown[] = {0, 0, 2, 0x7f, 0}, no_window[] = {0, 0, 3, 0x21, 0, 0}, old[] = {0, 0x01};
    CHECK_INT(mqtt_connack_read(bytes_of(unknown, sizeof unknown), true, &got), ERR_PROTOCOL);
    CHECK_INT(mqtt_connack_read(bytes_of(no_window, sizeof no_window), true, &got), ERR_PROTOCOL);
    CHECK_INT(mqtt_connack_read(bytes_of(old, sizeof old), true, &got), 0);
    CHECK_INT(got.code, 1);
    CHECK_INT(got.receive_max, 65535);
    static const uint8_t all[] = {0, 0, 0}, no_ids[] = {0, 0, 2, 0x29, 0};
    CHECK(mqtt_connack_read(bytes_of(all, sizeof all), true, &got) == 0 && got.has_subscription_ids && got.has_retain);
    CHECK(mqtt_connack_read(bytes_of(no_ids, sizeof no_ids), true, &got) == 0 && !got.has_subscription_ids);
    CHECK(mqtt_connack_read(bytes_of(all, 2), false, &got) == 0 && !got.has_subscription_ids);
}

TEST(acknowledgements_carry_their_reason_in_version_5)
{
    static const uint8_t plain[] = {0, 7}, refused[] = {0, 7, 0x87}, zero[] = {0, 0};
    uint16_t id;
    uint8_t code;
    CHECK_INT(mqtt_ack_read(bytes_of(plain, 2), true, &id, &code), 0);
    CHECK(id == 7 && code == 0);
    CHECK_INT(mqtt_ack_read(bytes_of(refused, 3), true, &id, &code), 0);
    CHECK_INT(code, 0x87);
    CHECK_INT(mqtt_ack_read(bytes_of(zero, 2), true, &id, &code), ERR_PROTOCOL);
    CHECK_INT(mqtt_ack_read(bytes_of(plain, 1), true, &id, &code), ERR_PROTOCOL);
}

TEST(subscribe_is_encoded_and_suback_is_parsed)
{
    struct bytes_buffer out = {0};
    struct mqtt_filter filters[] = {{.filter = "a/+", .qos = 1}, {.filter = "b"}};
    struct mqtt_suback got;
    mqtt_subscribe_write(&out, &(struct mqtt_subscribe){.id = 3, .filters = filters, .count = 2}, true);
    static const uint8_t expected[] = {0x82, 13, 0, 3, 0, 0, 3, 'a', '/', '+', 0x11, 0, 1, 'b', 0x10};
    CHECK_INT(out.length, sizeof expected);
    CHECK(memcmp(out.data, expected, sizeof expected) == 0);
    bytes_buffer_consume(&out, out.length);
    mqtt_subscribe_write(
        &out, &(struct mqtt_subscribe){.id = 3, .subscription = 200, .filters = filters + 1, .count = 1}, true);
    static const uint8_t with_id[] = {0x82, 10, 0, 3, 3, 0x0b, 0xc8, 1, 0, 1, 'b', 0x10};
    CHECK_INT(out.length, sizeof with_id);
    CHECK(memcmp(out.data, with_id, sizeof with_id) == 0);
    static const uint8_t suback[] = {0, 3, 0, 1, 0x80};
    CHECK_INT(mqtt_suback_read(bytes_of(suback, sizeof suback), true, &got), 0);
    CHECK(got.id == 3 && got.codes.length == 2 && got.codes.data[1] == 0x80);
    CHECK_INT(mqtt_suback_read(bytes_of(suback, 3), true, &got), ERR_PROTOCOL);
    bytes_buffer_free(&out);
}

TEST(acks_pings_and_disconnects_use_the_shortest_encoding)
{
    struct bytes_buffer out = {0};
    for (enum mqtt_type type = MQTT_PUBACK; type <= MQTT_PUBCOMP; type++) mqtt_ack_write(&out, type, 0x1234);
    mqtt_pingreq_write(&out);
    mqtt_disconnect_write(&out, false, true);
    mqtt_disconnect_write(&out, true, false);
    mqtt_disconnect_write(&out, true, true);
    static const uint8_t expected[] = {0x40, 2,    0x12, 0x34, 0x50, 2,    0x12, 0x34, 0x62, 2,    0x12,
                                       0x34, 0x70, 2,    0x12, 0x34, 0xc0, 0,    0xe0, 0,    0xe0, 0,
                                       0xe0, 7,    0,    5,    0x11, 0,    0,    0,    0};
    CHECK_INT(out.length, sizeof expected);
    CHECK(memcmp(out.data, expected, sizeof expected) == 0);
    bytes_buffer_free(&out);
}
