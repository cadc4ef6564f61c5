/* Runs the steps of the capability test. Each step sends at most one packet and waits for its response. */
#include "worker/connectors/mqtt/capabilities.h"

#include <stdio.h>

#include "common/catalog/broker_traits.h"
#include "worker/connectors/mqtt/options.h"
#include "worker/connectors/mqtt/shared_ops.h"

#define SUBSCRIBE_ID 100u
#define REASON_ID_IN_USE 0x91
#define PAYLOAD_BYTES 400u

/* A message is published with its number plus 1 as the packet id. */
enum message {
    ACKED, /* Frees a packet id that the broker could reuse. */
    UNACKED_1,
    UNACKED_2,
    UNACKED_3,
    RELEASED, /* QoS 2. The second connection only releases it. */
    REPEATED, /* QoS 2. The second connection publishes it again, as after a failover. */
    NEWER, /* Must arrive after the redeliveries. */
    LAST, /* Shows whether packet ids start again on a connection without redeliveries. */
};
#define SET_OF(message) (1u << (message))
#define UNACKED (SET_OF(UNACKED_1) | SET_OF(UNACKED_2) | SET_OF(UNACKED_3))
#define QOS_2 (SET_OF(RELEASED) | SET_OF(REPEATED))

static const struct step {
    enum { CONNECT, SUBSCRIBE, PUBLISH, RELEASE, RECEIVE, RECEIVE_AGAIN, PING, END } kind;
    enum message message; /* For PUBLISH and RELEASE. */
    uint32_t awaited; /* The set of messages for RECEIVE and RECEIVE_AGAIN. */
    uint32_t timeout_trait; /* What a timeout proves, or 0 if it leaves the test incomplete. */
} steps[] = {
    {.kind = CONNECT},
    {.kind = SUBSCRIBE},
    {PUBLISH, .message = ACKED},
    {RECEIVE, .awaited = SET_OF(ACKED)},
    {PUBLISH, .message = UNACKED_1},
    {PUBLISH, .message = UNACKED_2},
    {PUBLISH, .message = UNACKED_3},
    {RECEIVE, .awaited = SET_OF(UNACKED_1)}, /* Some brokers send only one message at a time. */
    {PUBLISH, .message = RELEASED},
    {PUBLISH, .message = REPEATED},
    {.kind = CONNECT},
    {RELEASE, .message = RELEASED},
    {PUBLISH, .message = REPEATED},
    {RELEASE, .message = REPEATED},
    {PUBLISH, .message = NEWER},
    {RECEIVE, .awaited = SET_OF(NEWER)},
    {RECEIVE, .awaited = QOS_2, .timeout_trait = BROKER_LOSES_QOS_2},
    {RECEIVE_AGAIN, .awaited = UNACKED, .timeout_trait = BROKER_NO_REDELIVERY},
    {.kind = PING},
    {.kind = CONNECT},
    {PUBLISH, .message = LAST},
    {RECEIVE, .awaited = SET_OF(LAST)},
    {.kind = END},
};

/* ---- Steps ---- */

static struct bytes payload_of(const struct capabilities *c, uint32_t message, char buffer[PAYLOAD_BYTES])
{
    (void)snprintf(buffer, PAYLOAD_BYTES, MQTT_PROBE_PREFIX "\"client_id\":\"%s\",\"number\":%u}", c->client_id,
                   message);
    return bytes_of(buffer, strlen(buffer));
}

/* Unreleased messages count against the broker's Receive Maximum. */
static uint32_t skipped_messages(const struct capabilities *c)
{
    if (c->traits & BROKER_NO_QOS_2) return QOS_2;
    return c->announced.receive_max == 1 ? SET_OF(RELEASED) : 0;
}

static bool is_complete(const struct capabilities *c, const struct step *step)
{
    if (step->kind == PUBLISH || step->kind == RELEASE) return (SET_OF(step->message) & skipped_messages(c)) != 0;
    if (step->kind != RECEIVE && step->kind != RECEIVE_AGAIN) return false;
    return (step->awaited & ~skipped_messages(c) & ~(step->kind == RECEIVE ? c->received : c->redelivered)) == 0;
}

static void write_request(const struct capabilities *c, const struct step *step, struct bytes_buffer *out)
{
    char buffer[PAYLOAD_BYTES];
    struct mqtt_filter filter = {.filter = c->topic, .qos = c->announced.qos_max, .has_read_retained = true};
    struct mqtt_publish publish = {.topic = text_of(c->topic),
                                   .payload = payload_of(c, step->message, buffer),
                                   .id = (uint16_t)(step->message + 1),
                                   .qos = SET_OF(step->message) & QOS_2 ? 2 : 1,
                                   .is_duplicate = step->message == REPEATED && c->connections == 2};
    if (step->kind == SUBSCRIBE)
        mqtt_subscribe_write(out, &(struct mqtt_subscribe){.id = SUBSCRIBE_ID, .filters = &filter, .count = 1},
                             c->is_v5);
    if (step->kind == PUBLISH) mqtt_publish_write(out, &publish, c->is_v5);
    if (step->kind == RELEASE) mqtt_ack_write(out, MQTT_PUBREL, publish.id);
    if (step->kind == PING) mqtt_pingreq_write(out);
}

static enum capabilities_action next_step(struct capabilities *c, struct bytes_buffer *out)
{
    if (c->traits & (BROKER_NO_QOS_1 | BROKER_LOSES_SESSIONS)) return CAPABILITIES_DONE;
    while (is_complete(c, &steps[++c->step])) continue;
    const struct step *step = &steps[c->step];
    if (step->kind == CONNECT) return c->connections == 1 || c->omits_dup ? CAPABILITIES_RECONNECT : CAPABILITIES_DONE;
    write_request(c, step, out);
    return step->kind == END ? CAPABILITIES_DONE : CAPABILITIES_WAIT;
}

static enum capabilities_action give_up(struct capabilities *c, const char *problem)
{
    c->problem = problem;
    return CAPABILITIES_DONE;
}

enum capabilities_action capabilities_on_timeout(struct capabilities *c, struct bytes_buffer *out)
{
    const struct step *step = &steps[c->step];
    if (step->timeout_trait == 0)
        return give_up(c, step->kind == RECEIVE ? "a test message did not arrive" : "no response");
    c->traits |= step->timeout_trait;
    return next_step(c, out);
}

/* ---- Packets ---- */

static void observe_delivery(struct capabilities *c, enum message message, const struct mqtt_publish *publish)
{
    uint32_t bit = SET_OF(message);
    if (c->connections == 2 && (bit & UNACKED)) {
        if (c->redelivered & ~QOS_2 & ~(2 * bit - 1)) c->traits |= BROKER_REORDERS;
        if ((c->received & bit) && publish->id != c->ids[message]) c->traits |= BROKER_RENUMBERS;
        c->omits_dup |= (c->received & bit) && !publish->is_duplicate;
    }
    if (c->connections == 2 && (c->redelivered & bit & QOS_2)) c->traits |= BROKER_REPEATS_QOS_2;
    if (c->connections == 2) c->redelivered |= bit;
    if (c->received & bit) return;
    c->reuses_ids |= c->received != 0 && publish->id <= c->newest_id;
    c->ids[message] = c->newest_id = publish->id;
    c->received |= bit;
}

/* Other clients may publish to the topic too. */
static void on_publish(struct capabilities *c, const struct mqtt_publish *publish, struct bytes_buffer *out)
{
    char buffer[PAYLOAD_BYTES];
    bool is_left_unacked = false;
    for (enum message message = ACKED; message <= LAST; message++) {
        struct bytes own = payload_of(c, message, buffer);
        if (own.length != publish->payload.length || memcmp(own.data, publish->payload.data, own.length) != 0) continue;
        observe_delivery(c, message, publish);
        is_left_unacked = c->connections == 1 && message != ACKED;
    }
    if (publish->qos > 0 && !is_left_unacked)
        mqtt_ack_write(out, publish->qos == 1 ? MQTT_PUBACK : MQTT_PUBREC, publish->id);
}

/* These three return the reason code of a response, or -1 if the packet is malformed. */
static int read_connack(struct capabilities *c, struct bytes body)
{
    struct mqtt_connack connack;
    if (mqtt_connack_read(body, c->is_v5, &connack) != 0) return -1;
    if (connack.code != 0) return connack.code;
    if (c->connections++ == 0)
        c->announced = connack;
    else if (!connack.has_session)
        c->traits |= BROKER_LOSES_SESSIONS;
    c->traits |= broker_traits_of_qos(connack.qos_max);
    c->traits |= broker_traits_of_expiry(c->announced.session_expiry_s, c->session_expiry_s) & BROKER_LOSES_SESSIONS;
    return 0;
}

static int read_suback(struct capabilities *c, struct bytes body)
{
    struct mqtt_suback suback;
    if (mqtt_suback_read(body, c->is_v5, &suback) != 0) return -1;
    if (suback.codes.data[0] >= 0x80) return suback.codes.data[0];
    c->traits |= broker_traits_of_qos(suback.codes.data[0]);
    return 0;
}

static int read_ack(struct capabilities *c, enum mqtt_type type, struct bytes body)
{
    uint16_t id;
    uint8_t code;
    if (mqtt_ack_read(body, c->is_v5, &id, &code) != 0) return -1;
    if (type == MQTT_PUBACK && (SET_OF(steps[c->step].message) & QOS_2)) c->traits |= BROKER_NO_QOS_2;
    /* A broker that has forgotten a packet id refuses its release. The deliveries show the consequence. */
    return type == MQTT_PUBCOMP || code < 0x80 || code == REASON_ID_IN_USE ? 0 : code;
}

static int read_response(struct capabilities *c, enum mqtt_type type, struct bytes body)
{
    switch (steps[c->step].kind) {
    case CONNECT: return type == MQTT_CONNACK ? read_connack(c, body) : -1;
    case SUBSCRIBE: return type == MQTT_SUBACK ? read_suback(c, body) : -1;
    case PUBLISH: return type == MQTT_PUBACK || type == MQTT_PUBREC ? read_ack(c, type, body) : -1;
    case RELEASE: return type == MQTT_PUBCOMP ? read_ack(c, type, body) : -1;
    case PING: return type == MQTT_PINGRESP ? 0 : -1;
    default: return -1;
    }
}

enum capabilities_action capabilities_on_packet(struct capabilities *c, const struct mqtt_frame *frame,
                                                struct bytes body, struct bytes_buffer *out)
{
    enum mqtt_type type = mqtt_frame_type(frame);
    struct mqtt_publish publish;
    uint16_t id;
    uint8_t code;
    if (type == MQTT_PUBLISH && mqtt_publish_read(frame->first, body, c->is_v5, &publish) == 0) {
        on_publish(c, &publish, out);
        return is_complete(c, &steps[c->step]) ? next_step(c, out) : CAPABILITIES_WAIT;
    }
    if (type == MQTT_PUBREL && mqtt_ack_read(body, c->is_v5, &id, &code) == 0) {
        mqtt_ack_write(out, MQTT_PUBCOMP, id);
        return CAPABILITIES_WAIT;
    }
    if (type == MQTT_PUBREC && steps[c->step].kind == RELEASE) return CAPABILITIES_WAIT; /* Mosquitto resends these. */
    if (type == MQTT_DISCONNECT && mqtt_disconnect_read(body, &code) == 0) return give_up(c, mqtt_reason_text(code));
    int result = read_response(c, type, body);
    if (result != 0) return give_up(c, result < 0 ? "protocol error" : mqtt_reason_text(result));
    return next_step(c, out);
}

/* ---- The result ---- */

static void put_limit(struct json_writer *w, const char *name, uint32_t value, uint32_t unlimited)
{
    if (value != unlimited) json_field_u64(w, name, value);
}

void capabilities_write(const struct capabilities *c, const char *problem, struct text_builder *out)
{
    struct json_writer w = json_writer_of(out);
    uint32_t traits = c->traits | (problem == NULL ? BROKER_VERIFIED : 0);
    bool has_stable_ids = !c->reuses_ids && !(traits & (BROKER_RENUMBERS | BROKER_REORDERS | BROKER_NO_REDELIVERY));
    if (c->omits_dup && !has_stable_ids) traits |= BROKER_HIDES_REDELIVERY;
    if (c->reuses_ids && !c->omits_dup && !(traits & BROKER_RENUMBERS)) traits |= BROKER_REUSES_IDS;
    if (c->omits_dup && has_stable_ids && (c->received & SET_OF(LAST))) traits |= BROKER_OMITS_DUP;
    json_begin_object(&w);
    broker_traits_write(&w, traits);
    json_field_cstr(&w, "problem", problem);
    json_field_cstr(&w, "topic", c->topic);
    json_field_cstr(&w, "version", c->is_v5 ? "5" : "3.1.1");
    json_field_object(&w, "limits");
    if (c->connections > 0) {
        put_limit(&w, "receive_maximum", c->announced.receive_max, UINT16_MAX);
        put_limit(&w, "packet_bytes", c->announced.packet_bytes_max, UINT32_MAX);
        put_limit(&w, "session_expiry", c->announced.session_expiry_s, UINT32_MAX);
        put_limit(&w, "keepalive", c->announced.keepalive_s, 0);
        put_limit(&w, "qos", c->announced.qos_max, 2);
        if (!c->announced.has_retain) json_field_bool(&w, "retain", false);
    }
    json_end_object(&w);
    json_end_object(&w);
}
