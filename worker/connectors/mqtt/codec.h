/* Encodes and decodes the packets that an MQTT client needs (OASIS MQTT 3.1.1, 2014, and MQTT 5.0, 2019). Decoders
 * check every length, return ERR_PROTOCOL for a malformed packet, and borrow from their input. Their `body` argument is
 * the packet without its fixed header. Encoders append to a buffer. This module has no state and does no I/O. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/bytes.h"
#include "common/base/err.h"
#include "common/base/text.h"

#define MQTT_OUTPUT_ID_PROPERTY "perun-id" /* The MQTT 5 user property with the identity of an output. */
#define MQTT_REASON_PROPERTY "perun-reason" /* The MQTT 5 user property with the reason for a dead letter. */

enum mqtt_type {
    MQTT_CONNECT = 1,
    MQTT_CONNACK = 2,
    MQTT_PUBLISH = 3,
    MQTT_PUBACK = 4,
    MQTT_PUBREC = 5,
    MQTT_PUBREL = 6,
    MQTT_PUBCOMP = 7,
    MQTT_SUBSCRIBE = 8,
    MQTT_SUBACK = 9,
    MQTT_UNSUBSCRIBE = 10,
    MQTT_UNSUBACK = 11,
    MQTT_PINGREQ = 12,
    MQTT_PINGRESP = 13,
    MQTT_DISCONNECT = 14
};

/* ---- Fixed header ---- */
struct mqtt_frame {
    uint8_t first; /* Packet type and flags. */
    size_t head_bytes; /* Size of the fixed header. */
    size_t body_bytes; /* The Remaining Length field. */
};
/* Parses a fixed header. Returns ERR_BUSY if more bytes are needed and ERR_PROTOCOL if the header is invalid. */
MUST_CHECK int mqtt_frame_read(struct bytes in, struct mqtt_frame *out);
static inline enum mqtt_type mqtt_frame_type(const struct mqtt_frame *frame)
{
    return (enum mqtt_type)(frame->first >> 4);
}

/* ---- Decoding ---- */
struct mqtt_connack {
    uint8_t code; /* 0 if the connection was accepted. */
    bool has_session;
    uint16_t receive_max; /* Defaults to 65535. */
    uint32_t packet_bytes_max; /* Defaults to UINT32_MAX. */
    uint16_t keepalive_s; /* Server Keep Alive, or 0 to use the client's value. */
    uint32_t session_expiry_s; /* UINT32_MAX unless the broker overrides the client's value. */
    uint8_t qos_max; /* Defaults to 2. */
    bool has_retain; /* Retained messages are supported. Defaults to true. */
    bool has_subscription_ids, has_shared_subscriptions; /* Both default to true in MQTT 5. */
    bool names_subscription_ids; /* The packet has that property, even if only with its default value. */
};
struct mqtt_publish {
    struct text topic;
    struct bytes payload;
    uint16_t id; /* 0 at QoS 0 */
    uint8_t qos;
    bool is_duplicate;
    bool is_retained;
    uint32_t expiry_s; /* The MQTT 5 message expiry interval, or 0. Never set in a received message. */
    uint32_t subscription; /* Lowest subscription identifier of a received message, or 0. */
    uint32_t subscriptions_count; /* The number of its subscription identifiers. */
    struct bytes properties; /* The encoded MQTT 5 properties of a received message. */
    struct text output_id; /* Sent as MQTT_OUTPUT_ID_PROPERTY unless empty. Never set in a received message. */
    struct text reason; /* Sent as MQTT_REASON_PROPERTY unless empty. Never set in a received message. */
};
struct mqtt_suback {
    uint16_t id;
    struct bytes codes; /* One reason code per filter. Codes from 0x80 are failures. */
};
MUST_CHECK int mqtt_connack_read(struct bytes body, bool is_v5, struct mqtt_connack *out);
/* The payload in `body` may be truncated, but everything before the payload must be present. */
MUST_CHECK int mqtt_publish_read(uint8_t first, struct bytes body, bool is_v5, struct mqtt_publish *out);
/* Consumes *properties up to and including the next user property. Returns false if there is none. */
bool mqtt_user_property_next(struct bytes *properties, struct text *name, struct text *value);
/* Reads the packet id and reason code of a PUBACK, PUBREC, PUBREL or PUBCOMP. A missing code is read as 0. */
MUST_CHECK int mqtt_ack_read(struct bytes body, bool is_v5, uint16_t *id, uint8_t *code);
/* Reads a SUBACK, or an UNSUBACK of MQTT 5. */
MUST_CHECK int mqtt_suback_read(struct bytes body, bool is_v5, struct mqtt_suback *out);
/* Reads the reason code of a DISCONNECT. A missing code is read as 0. */
MUST_CHECK int mqtt_disconnect_read(struct bytes body, uint8_t *code);

/* ---- Encoding ---- */
struct mqtt_connect {
    const char *client_id;
    const char *username; /* May be NULL. */
    const char *password; /* May be NULL. */
    uint16_t keepalive_s;
    bool is_v5;
    bool is_clean;
    uint32_t session_expiry_s; /* MQTT 5 only. */
    uint16_t receive_max; /* Maximum number of unacknowledged messages that the broker may send. MQTT 5 only. */
};
void mqtt_connect_write(struct bytes_buffer *out, const struct mqtt_connect *connect);
/* `id` is 0 at QoS 0. */
void mqtt_publish_write(struct bytes_buffer *out, const struct mqtt_publish *publish, bool is_v5);
void mqtt_ack_write(struct bytes_buffer *out, enum mqtt_type type, uint16_t id); /* PUBACK, PUBREC, PUBREL or PUBCOMP */
struct mqtt_filter {
    const char *filter;
    uint8_t qos;
    /* The options of MQTT 5. Retain Handling is 1 by default. */
    bool has_read_retained; /* Selects Retain Handling 2. */
    bool repeats_retained; /* Selects Retain Handling 0, unless has_read_retained is set. */
    bool keeps_retain_flag; /* Selects Retain As Published. */
};
/* Flags in a subscription identifier. Brokers store them in their sessions. See client_subscribe.c. */
#define MQTT_SUBSCRIPTION_EXCHANGE (1u << 20) /* Overlapping filters are being exchanged. */
#define MQTT_SUBSCRIPTION_STORED (1u << 21) /* The request has asked for the stored messages. */
#define MQTT_SUBSCRIPTION_LOAD (1u << 22) /* The unit of the number that such a request has. */
#define MQTT_SUBSCRIPTION_LOADS 64u
#define MQTT_SUBSCRIPTION_TEST (MQTT_SUBSCRIPTION_EXCHANGE | MQTT_SUBSCRIPTION_STORED) /* Its messages are copies. */
struct mqtt_subscribe {
    uint16_t id;
    uint32_t subscription; /* MQTT 5 subscription identifier, or 0 for none. */
    const struct mqtt_filter *filters;
    size_t count;
};
void mqtt_subscribe_write(struct bytes_buffer *out, const struct mqtt_subscribe *subscribe, bool is_v5);
void mqtt_unsubscribe_write(struct bytes_buffer *out, uint16_t id, const char *const *filters, size_t count,
                            bool is_v5);
void mqtt_pingreq_write(struct bytes_buffer *out);
/* In MQTT 5, `deletes_session` sets the session expiry to 0, so that the broker deletes the session. */
void mqtt_disconnect_write(struct bytes_buffer *out, bool is_v5, bool deletes_session);
/* Returns the encoded size of a PUBLISH packet in bytes. */
size_t mqtt_publish_bytes(const struct mqtt_publish *publish, bool is_v5);
