/* Tests how a broker behaves across a broken connection. One scratch session subscribes to a topic, publishes to it,
 * leaves messages unacknowledged and reconnects. This module does no I/O. The caller makes the connections, reports
 * their packets and timeouts, sends the bytes in `out`, and deletes the session afterwards. */
#pragma once

#include "worker/connectors/mqtt/codec.h"

#define CAPABILITIES_MESSAGES 28u

enum capabilities_action {
    CAPABILITIES_WAIT,
    CAPABILITIES_RECONNECT, /* Close the socket without DISCONNECT, and resume the session on a new connection. */
    CAPABILITIES_DONE,
};

struct capabilities { /* Zero the struct, and then set the first group of fields. */
    const char *topic; /* Borrowed. */
    uint64_t run; /* Distinguishes the messages from those of other probes. */
    bool is_v5;
    uint32_t session_expiry_s; /* As requested in the first CONNECT. */
    uint32_t traits; /* See common/catalog/broker_traits.h. */

    struct mqtt_connack announced; /* Of the first connection. Valid if `connections` is not 0. */
    const char *problem; /* Why the test is incomplete, or NULL. Static, or the reason of capabilities_on_close. */
    uint32_t step, connections;
    uint32_t progress; /* Increases with each step, and with each of the test's messages and acknowledgements. */
    bool is_overdue; /* The step has timed out, and waits for the response to a ping. */
    /* The next four are sets of messages. */
    uint32_t sent, acknowledged; /* In the current step. */
    uint32_t received;
    uint32_t settled; /* The test has acknowledged their delivery. */
    uint16_t ids[CAPABILITIES_MESSAGES]; /* The packet ids of first deliveries. */
    uint16_t counted_id; /* The last of the consecutive packet ids that began with the first delivery. */
    bool omits_dup, reuses_ids, skips_ids;
};

enum capabilities_action capabilities_on_packet(struct capabilities *c, const struct mqtt_frame *frame,
                                                struct bytes body, struct bytes_buffer *out);
void capabilities_on_close(struct capabilities *c, const char *reason); /* The broker has ended the test. */
/* Call if `progress` has not changed for a few seconds. */
enum capabilities_action capabilities_on_timeout(struct capabilities *c, struct bytes_buffer *out);
/* Appends the result as a JSON object. Any `problem` leaves the broker unverified. */
void capabilities_write(const struct capabilities *c, const char *problem, struct text_builder *out);
