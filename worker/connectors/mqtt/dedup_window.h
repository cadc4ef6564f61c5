/* The dedup window records recently processed inputs of a broker session, so that a pipeline with a feed does not apply
 * them twice. A broker redelivers unacknowledged messages with the DUP flag and the same packet id (MQTT 5, section
 * 4.4).
 *
 * Only the packet id range bounds the window, because Mosquitto 2.0.11 exceeds the Receive Maximum by thousands when it
 * lags. An input stays in the window until the broker has read its acknowledgement
 * (connection_events.on_acks_confirmed). Not thread-safe. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/bytes.h"
#include "common/base/text.h"

#define DEDUP_WINDOW_INPUTS_MAX 65536u /* The oldest input is evicted at this limit. */

struct dedup_window { /* A zeroed struct is empty. */
    uint64_t *inputs; /* Ring buffer. Each element has a 48-bit hash and a 16-bit packet id. */
    uint32_t size; /* Capacity of the ring, which is 0 or a power of 2. */
    uint32_t count;
    uint32_t next; /* Next write position, modulo `size`. */
    uint32_t expected; /* Position of the next expected duplicate. Redeliveries keep their original order. */
    uint32_t connection_start; /* Position at which the current connection's inputs start. */
    bool has_order; /* A duplicate was matched on this connection, so `expected` is reliable. */
};

/* Returns true if the input is a duplicate. Otherwise adds it to the window and returns false. */
bool dedup_window_check_and_add(struct dedup_window *dedup, uint16_t id, struct text topic, struct bytes payload,
                                bool is_duplicate);
/* True if the window contains the input, and a broker that counts its packet ids upwards cannot have reused its id. */
bool dedup_window_has_recent(const struct dedup_window *dedup, uint16_t id, struct text topic, struct bytes payload);
/* Marks the start of a new connection's inputs. */
void dedup_window_on_connected(struct dedup_window *dedup);
/* Detects a duplicate by its content, for brokers such as RabbitMQ that renumber redeliveries. The input must match the
 * next expected input, or exactly one input, of an earlier connection. An ambiguous match returns false. A new message
 * that was lost in flight cannot be distinguished from an identical input whose acknowledgement is unconfirmed. */
bool dedup_window_match_content(struct dedup_window *dedup, struct text topic, struct bytes payload);
/* Removes all but the newest `kept` inputs. */
void dedup_window_trim(struct dedup_window *dedup, uint64_t kept);
void dedup_window_write(const struct dedup_window *dedup, struct bytes_buffer *out);
bool dedup_window_read(struct dedup_window *dedup, struct bytes *in); /* Returns false if the data is malformed. */
void dedup_window_free(struct dedup_window *dedup);
