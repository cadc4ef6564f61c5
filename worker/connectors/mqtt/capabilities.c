/* Runs the steps of the capability test. Each step sends its packets and waits for their responses. */
#include "worker/connectors/mqtt/capabilities.h"

#include <inttypes.h>
#include <stdio.h>

#include "common/catalog/broker_traits.h"
#include "worker/connectors/mqtt/options.h"
#include "worker/connectors/mqtt/shared_ops.h"

#define SUBSCRIBE_ID 100u
#define FIRST_ID 1024u /* The packet id of message 0. Mochi confuses these ids with those of its own deliveries. */
#define REASON_ID_IN_USE 0x91
#define PAYLOAD_BYTES 96u
#define QUEUE_LENGTH 20 /* A broker that shuffles this many messages does not keep their order by chance. */

/* The test breaks two connections. The first leaves only a few messages unacknowledged, because a full window would
 * keep a newer message from overtaking them. The second leaves a long queue. */
enum message {
    ACKED, /* Frees a packet id that the broker could reuse. */
    UNACKED_1,
    UNACKED_2,
    UNACKED_3,
    RELEASED, /* QoS 2. The second connection only releases it. */
    REPEATED, /* QoS 2. The second connection publishes it again, as after a failover. */
    NEWER, /* Must arrive after the redeliveries. */
    QUEUE_FIRST,
    LAST = QUEUE_FIRST + QUEUE_LENGTH, /* Shows whether packet ids continue on a connection without redeliveries. */
    UNKNOWN, /* Is released without a publication, as after a failover. */
};
_Static_assert(UNKNOWN == CAPABILITIES_MESSAGES && UNKNOWN < 32, "a set of messages has 32 bits");
#define SET_OF(message) (1u << (message))
#define UNACKED (SET_OF(UNACKED_1) | SET_OF(UNACKED_2) | SET_OF(UNACKED_3))
#define QOS_2 (SET_OF(RELEASED) | SET_OF(REPEATED) | SET_OF(UNKNOWN))
#define QUEUE (SET_OF(LAST) - SET_OF(QUEUE_FIRST))

static const struct step {
    enum { CONNECT, SUBSCRIBE, PUBLISH, RELEASE, RECEIVE, RECEIVE_AGAIN, PING, END } kind;
    uint32_t messages; /* The set that the step concerns, if any. The step is skipped if all of them are. */
    uint32_t timeout_trait; /* What a timeout proves, or 0 if it leaves the test incomplete. */
} steps[] = {
    {.kind = CONNECT},
    {.kind = SUBSCRIBE},
    {PUBLISH, .messages = SET_OF(ACKED)},
    {RECEIVE, .messages = SET_OF(ACKED)},
    {PUBLISH, .messages = UNACKED},
    {RECEIVE, .messages = SET_OF(UNACKED_1)}, /* Some brokers send only one message at a time. */
    {PUBLISH, .messages = SET_OF(RELEASED) | SET_OF(REPEATED)},

    {.kind = CONNECT},
    {RELEASE, SET_OF(RELEASED), BROKER_STALLS_QOS_2},
    {PUBLISH, SET_OF(REPEATED), BROKER_STALLS_QOS_2},
    {RELEASE, SET_OF(REPEATED), BROKER_STALLS_QOS_2},
    {PUBLISH, .messages = SET_OF(NEWER)},
    {RECEIVE, .messages = SET_OF(NEWER)},
    {RECEIVE, SET_OF(RELEASED) | SET_OF(REPEATED), BROKER_LOSES_QOS_2},
    {RECEIVE_AGAIN, UNACKED, BROKER_NO_REDELIVERY},
    {PUBLISH, .messages = QUEUE},
    {RECEIVE, .messages = SET_OF(QUEUE_FIRST)},
    {.kind = PING},

    {CONNECT, .messages = QUEUE},
    {RECEIVE_AGAIN, QUEUE, BROKER_NO_REDELIVERY},
    {PING, .messages = SET_OF(LAST)},

    {CONNECT, .messages = SET_OF(LAST)},
    {PUBLISH, .messages = SET_OF(LAST)},
    {RECEIVE, .messages = SET_OF(LAST)},

    {RELEASE, SET_OF(UNKNOWN), BROKER_STALLS_QOS_2}, /* Comes last, because Aedes 0.51 closes the connection. */
    {.kind = END},
};

/* ---- Steps ---- */

static struct bytes payload_of(const struct capabilities *c, uint32_t message, char buffer[PAYLOAD_BYTES])
{
    (void)snprintf(buffer, PAYLOAD_BYTES, MQTT_PROBE_PREFIX "\"run\":\"%016" PRIx64 "\",\"number\":%u}", c->run,
                   message);
    return bytes_of(buffer, strlen(buffer));
}

/* Returns the messages whose deliveries the test leaves unacknowledged on a connection, counted from 1. */
static uint32_t abandoned_on(uint32_t connection)
{
    return connection == 1 ? UNACKED | QOS_2 : connection == 2 ? QUEUE : 0;
}

/* Returns the messages that the broker does not support, or that cannot change the verdict. */
static uint32_t skipped_messages(const struct capabilities *c)
{
    uint32_t skipped = c->omits_dup ? 0 : SET_OF(LAST);
    if (c->announced.receive_max == 1) skipped |= SET_OF(RELEASED); /* Unreleased messages count against it. */
    if (c->traits & (BROKER_NO_QOS_2 | BROKER_STALLS_QOS_2)) skipped |= QOS_2;
    if (c->traits & BROKER_NO_REDELIVERY) skipped |= UNACKED;
    if (c->traits & (BROKER_NO_REDELIVERY | BROKER_REORDERS)) skipped |= QUEUE | SET_OF(LAST);
    return skipped;
}

/* True if the step concerns messages, and has nothing more to wait for. */
static bool is_complete(const struct capabilities *c, const struct step *step)
{
    uint32_t done = step->kind == RECEIVE ? c->received : step->kind == RECEIVE_AGAIN ? c->settled : c->acknowledged;
    return step->messages != 0 && (step->messages & ~skipped_messages(c) & ~done) == 0;
}

/* Publishes or releases as many of the step's messages as the broker's Receive Maximum allows. */
static void write_messages(struct capabilities *c, const struct step *step, struct bytes_buffer *out)
{
    char buffer[PAYLOAD_BYTES];
    for (enum message message = ACKED; message <= UNKNOWN; message++) {
        if (!(SET_OF(message) & step->messages & ~skipped_messages(c) & ~c->sent)) continue;
        if ((uint32_t)__builtin_popcount(c->sent & ~c->acknowledged) >= c->announced.receive_max) return;
        struct mqtt_publish publish = {.topic = text_of(c->topic),
                                       .payload = payload_of(c, message, buffer),
                                       .id = (uint16_t)(FIRST_ID + message),
                                       .qos = SET_OF(message) & QOS_2 ? 2 : 1,
                                       .is_duplicate = message == REPEATED && c->connections == 2};
        if (step->kind == PUBLISH)
            mqtt_publish_write(out, &publish, c->is_v5);
        else
            mqtt_ack_write(out, MQTT_PUBREL, publish.id);
        c->sent |= SET_OF(message);
    }
}

static enum capabilities_action next_step(struct capabilities *c, struct bytes_buffer *out)
{
    if (c->traits & (BROKER_NO_QOS_1 | BROKER_ONE_CONNECTION | BROKER_LOSES_SESSIONS)) return CAPABILITIES_DONE;
    c->progress++;
    c->sent = c->acknowledged = 0;
    c->is_overdue = false;
    while (is_complete(c, &steps[++c->step])) continue;
    const struct step *step = &steps[c->step];
    struct mqtt_filter filter = {.filter = c->topic, .qos = c->announced.qos_max, .has_read_retained = true};
    if (step->kind == SUBSCRIBE)
        mqtt_subscribe_write(out, &(struct mqtt_subscribe){.id = SUBSCRIBE_ID, .filters = &filter, .count = 1},
                             c->is_v5);
    if (step->kind == PUBLISH || step->kind == RELEASE) write_messages(c, step, out);
    if (step->kind == PING) mqtt_pingreq_write(out);
    return step->kind == CONNECT ? CAPABILITIES_RECONNECT : step->kind == END ? CAPABILITIES_DONE : CAPABILITIES_WAIT;
}

static enum capabilities_action give_up(struct capabilities *c, const char *problem)
{
    c->problem = problem;
    return CAPABILITIES_DONE;
}

/* A timeout proves nothing unless the broker still responds to a ping. */
enum capabilities_action capabilities_on_timeout(struct capabilities *c, struct bytes_buffer *out)
{
    const struct step *step = &steps[c->step];
    if (step->timeout_trait == 0 || c->is_overdue)
        return give_up(c, step->kind == RECEIVE ? "a test message did not arrive" : "no response");
    c->is_overdue = true;
    mqtt_pingreq_write(out);
    return CAPABILITIES_WAIT;
}

static void note_timeout(struct capabilities *c)
{
    c->traits |= steps[c->step].timeout_trait;
    /* The redeliveries are overdue too. Moquette would send them during a later step. */
    if (!(c->settled & UNACKED)) c->traits |= BROKER_NO_REDELIVERY;
}

void capabilities_on_close(struct capabilities *c, const char *reason)
{
    if (steps[c->step].messages == SET_OF(UNKNOWN))
        c->traits |= BROKER_STALLS_QOS_2;
    else
        c->problem = reason;
}

/* ---- Packets ---- */

static void observe_delivery(struct capabilities *c, enum message message, const struct mqtt_publish *publish)
{
    uint32_t bit = SET_OF(message), resumed = bit & abandoned_on(c->connections - 1);
    if (resumed & ~QOS_2) {
        if (c->settled & ~QOS_2 & ~(2 * bit - 1)) c->traits |= BROKER_REORDERS;
        if ((c->received & bit) && publish->id != c->ids[message]) c->traits |= BROKER_RENUMBERS;
        c->omits_dup |= (c->received & bit) && !publish->is_duplicate;
    }
    if (resumed & QOS_2 & c->settled) c->traits |= BROKER_REPEATS_QOS_2;
    if (!(bit & abandoned_on(c->connections))) c->settled |= bit;
    c->progress++;
    if (c->received & bit) return;
    for (enum message other = ACKED; other <= LAST; other++) c->reuses_ids |= c->ids[other] == publish->id;
    c->skips_ids |= publish->id != c->counted_id;
    c->ids[message] = publish->id;
    c->received |= bit;
}

/* Other clients may publish to the topic too. */
static void on_publish(struct capabilities *c, const struct mqtt_publish *publish, struct bytes_buffer *out)
{
    char buffer[PAYLOAD_BYTES];
    bool is_abandoned = false;
    if (c->counted_id == 0 || publish->id == c->counted_id % UINT16_MAX + 1) c->counted_id = publish->id;
    for (enum message message = ACKED; message <= LAST; message++) {
        struct bytes own = payload_of(c, message, buffer);
        if (own.length != publish->payload.length || memcmp(own.data, publish->payload.data, own.length) != 0) continue;
        observe_delivery(c, message, publish);
        is_abandoned = (SET_OF(message) & abandoned_on(c->connections)) != 0;
    }
    if (publish->qos > 0 && !is_abandoned)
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

/* Ignores an acknowledgement that the current step does not await. */
static int read_ack(struct capabilities *c, enum mqtt_type type, struct bytes body)
{
    uint16_t id;
    uint8_t code;
    if (mqtt_ack_read(body, c->is_v5, &id, &code) != 0) return -1;
    uint32_t awaited = id - FIRST_ID <= UNKNOWN ? SET_OF(id - FIRST_ID) & c->sent & ~c->acknowledged : 0;
    if (awaited == 0 || (type == MQTT_PUBCOMP) != (steps[c->step].kind == RELEASE)) return 0;
    if (type == MQTT_PUBACK && (awaited & QOS_2)) c->traits |= BROKER_NO_QOS_2;
    c->acknowledged |= awaited;
    c->progress++;
    /* A broker that has forgotten a packet id refuses its release. The deliveries show the consequence. */
    return type == MQTT_PUBCOMP || code < 0x80 || code == REASON_ID_IN_USE ? 0 : code;
}

/* Returns the same as the functions above. Sets *is_done if the packet ends the current step. */
static int read_packet(struct capabilities *c, const struct mqtt_frame *frame, struct bytes body, bool *is_done,
                       struct bytes_buffer *out)
{
    const struct step *step = &steps[c->step];
    struct mqtt_publish publish;
    uint16_t id;
    uint8_t code;
    switch ((int)mqtt_frame_type(frame)) {
    case MQTT_CONNACK: return (*is_done = step->kind == CONNECT) ? read_connack(c, body) : -1;
    case MQTT_SUBACK: return (*is_done = step->kind == SUBSCRIBE) ? read_suback(c, body) : 0;
    case MQTT_PINGRESP:
        if (c->is_overdue) note_timeout(c);
        *is_done = step->kind == PING || c->is_overdue;
        return 0;
    case MQTT_UNSUBACK: return 0;
    case MQTT_PUBACK:
    case MQTT_PUBREC:
    case MQTT_PUBCOMP: return read_ack(c, mqtt_frame_type(frame), body);
    case MQTT_PUBLISH:
        if (mqtt_publish_read(frame->first, body, c->is_v5, &publish) != 0) return -1;
        on_publish(c, &publish, out);
        return 0;
    case MQTT_PUBREL:
        if (mqtt_ack_read(body, c->is_v5, &id, &code) != 0) return -1;
        mqtt_ack_write(out, MQTT_PUBCOMP, id);
        return 0;
    default: return -1;
    }
}

enum capabilities_action capabilities_on_packet(struct capabilities *c, const struct mqtt_frame *frame,
                                                struct bytes body, struct bytes_buffer *out)
{
    const struct step *step = &steps[c->step];
    bool is_done = false;
    uint8_t code;
    if (mqtt_frame_type(frame) == MQTT_DISCONNECT && mqtt_disconnect_read(body, &code) == 0) {
        capabilities_on_close(c, mqtt_reason_text(code));
        return CAPABILITIES_DONE;
    }
    int result = read_packet(c, frame, body, &is_done, out);
    if (result != 0) return give_up(c, result < 0 ? "protocol error" : mqtt_connack_text(result));
    if (is_done || is_complete(c, step)) return next_step(c, out);
    if (step->kind == PUBLISH) write_messages(c, step, out);
    return CAPABILITIES_WAIT;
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
    bool has_stable_ids = !c->skips_ids && !(traits & (BROKER_RENUMBERS | BROKER_REORDERS | BROKER_NO_REDELIVERY));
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
