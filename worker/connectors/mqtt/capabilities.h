/* Tests how a broker behaves across a broken connection. One scratch session subscribes to a topic, publishes to it,
 * leaves messages unacknowledged and reconnects. This module does no I/O. The caller makes the connections, reports
 * their packets and timeouts, sends the bytes in `out`, and deletes the session afterwards. */
#pragma once

#include "worker/connectors/mqtt/codec.h"

#define CAPABILITIES_MESSAGES 8u

enum capabilities_action {
    CAPABILITIES_WAIT,
    CAPABILITIES_RECONNECT, /* Close the socket without DISCONNECT, and resume the session on a new connection. */
    CAPABILITIES_DONE,
};

struct capabilities { /* Zero the struct, and then set the first group of fields. */
    const char *topic, *client_id; /* Borrowed. */
    bool is_v5;
    uint32_t session_expiry_s; /* As requested in the first CONNECT. */
    uint32_t traits; /* See common/catalog/broker_traits.h. */

    struct mqtt_connack announced; /* Of the first connection. Valid if `connections` is not 0. */
    const char *problem; /* Why the test is incomplete, or NULL. Static. */
    uint32_t step, connections;
    uint32_t received, redelivered; /* Sets of messages that arrived on any connection, and on the second one. */
    uint16_t ids[CAPABILITIES_MESSAGES], newest_id; /* The packet ids of first deliveries. */
    bool omits_dup, reuses_ids;
};

enum capabilities_action capabilities_on_packet(struct capabilities *c, const struct mqtt_frame *frame,
                                                struct bytes body, struct bytes_buffer *out);
/* Call if `step` has not changed for a few seconds. */
enum capabilities_action capabilities_on_timeout(struct capabilities *c, struct bytes_buffer *out);
/* Appends the result as a JSON object. Any `problem` leaves the broker unverified. */
void capabilities_write(const struct capabilities *c, const char *problem, struct text_builder *out);
