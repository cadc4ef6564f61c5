/* Fuzzes the MQTT decoder with data from a malicious broker. Decoded packets must lie within the input, and a PUBLISH
 * must survive an encoding round trip. */
#include "worker/connectors/mqtt/codec.h"

#include "common/base/macros.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void check_publish(uint8_t first, struct bytes body, bool is_v5)
{
    struct mqtt_publish decoded, round_trip;
    if (mqtt_publish_read(first, body, is_v5, &decoded) != 0) return;
    INVARIANT(decoded.topic.length + decoded.payload.length <= body.length);
    struct text name, value;
    for (struct bytes rest = decoded.properties; mqtt_user_property_next(&rest, &name, &value);)
        INVARIANT(name.length + value.length + rest.length < decoded.properties.length);
    struct bytes_buffer out = {0};
    struct mqtt_frame frame;
    mqtt_publish_write(&out, &decoded, is_v5);
    INVARIANT(mqtt_frame_read(bytes_buffer_view(&out), &frame) == 0 &&
              frame.head_bytes + frame.body_bytes == out.length);
    INVARIANT(mqtt_publish_read(out.data[0], bytes_of(out.data + frame.head_bytes, frame.body_bytes), is_v5,
                                &round_trip) == 0);
    INVARIANT(text_equal(decoded.topic, round_trip.topic) && decoded.payload.length == round_trip.payload.length &&
              decoded.id == round_trip.id && decoded.qos == round_trip.qos);
    bytes_buffer_free(&out);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct mqtt_frame frame;
    if (size == 0 || mqtt_frame_read(bytes_of(data + 1, size - 1), &frame) != 0) return 0;
    bool is_v5 = (data[0] & 1) != 0;
    if (size - 1 < frame.head_bytes + frame.body_bytes) return 0;
    struct bytes body = bytes_of(data + 1 + frame.head_bytes, frame.body_bytes);
    struct mqtt_connack connack;
    struct mqtt_suback suback;
    uint16_t id;
    uint8_t code;
    if (mqtt_connack_read(body, is_v5, &connack) == 0) INVARIANT(connack.receive_max > 0);
    if (mqtt_suback_read(body, is_v5, &suback) == 0)
        INVARIANT(suback.codes.length > 0 && suback.codes.length < body.length);
    if (mqtt_ack_read(body, is_v5, &id, &code) == 0) INVARIANT(id > 0);
    if (mqtt_disconnect_read(body, &code) != 0) return 0;
    check_publish(frame.first, body, is_v5);
    return 0;
}
