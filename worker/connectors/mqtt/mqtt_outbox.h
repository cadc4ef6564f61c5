/* Adds topic validation, packet ids and MQTT's rules for resending to the outbox. */
#pragma once

#include "worker/connectors/api/outbox.h"

/* Returns the packet id of the input that caused a publication, or 0 if there is no unacknowledged input. */
static inline uint16_t mqtt_tag_input(uint32_t tag)
{
    return (uint16_t)(tag >> 16);
}
/* Returns the packet id of an unnumbered QoS 2 publication, or 0 if it has none yet. */
static inline uint16_t mqtt_tag_id(uint32_t tag)
{
    return (uint16_t)tag;
}

/* Appends a copy of the publication. `input` is the packet id of the unacknowledged input that caused it, or 0.
 *
 * Returns ERR_TOO_BIG for an oversized payload. Returns ERR_INVALID if the topic is empty, exceeds 65,535 bytes, is not
 * UTF-8, or contains NUL or a wildcard. */
MUST_CHECK int mqtt_outbox_add(struct outbox *outbox, const struct connection_publication *publication, uint16_t input);
/* Marks the publication from outbox_peek as sent. A nonzero `id` is reused as its packet id after a reconnect. */
void mqtt_outbox_sent(struct outbox *outbox, uint16_t id);
/* Settles a numbered QoS 2 publication on PUBREC. */
void mqtt_outbox_received(struct outbox *outbox, uint64_t position);
/* Records that PUBREL was sent for a QoS 2 publication. The publication is not resent unless the broker loses the
 * session. */
void mqtt_outbox_released(struct outbox *outbox, uint64_t position);
/* Requeues released publications after the session was lost. Call directly after outbox_rewind. */
void mqtt_outbox_requeue_released(struct outbox *outbox);
/* Iterates over the packet ids of publications that are neither settled nor released. Gets the first id at or after
 * *position and advances *position. Returns false at the end. */
bool mqtt_outbox_next_id(const struct outbox *outbox, uint64_t *position, uint16_t *id);
/* Returns the position of the first publication at or after `from` that needs a PUBACK or PUBREC, or else the end of
 * the outbox. Skips withheld publications. */
uint64_t mqtt_outbox_first_awaited(const struct outbox *outbox, uint64_t from);
/* True if an unsettled publication before `end` may stem from this input. That includes all dead letters. */
bool mqtt_outbox_delays_input(const struct outbox *outbox, uint16_t input, uint64_t end);
/* Withholds the outputs of unacknowledged inputs. Call directly after outbox_rewind if the session was resumed. The
 * broker normally redelivers those inputs, so resending their outputs would create duplicates. A broker that crashed
 * may have lost the inputs, however, so the outputs cannot be dropped yet. */
void mqtt_outbox_withhold(struct outbox *outbox);
/* Drops the withheld outputs of a redelivered input and returns their count. */
uint32_t mqtt_outbox_drop_withheld(struct outbox *outbox, uint16_t input);
/* Makes the withheld outputs of a redelivered input sendable again in their place. Nothing may be in flight. */
void mqtt_outbox_restore_withheld(struct outbox *outbox, uint16_t input);
/* Call when an output has overtaken others. If it is retained, they must no longer replace it on its topic. */
void mqtt_outbox_supersede(struct outbox *outbox, uint64_t position);
/* Moves all withheld outputs to the end of the queue and returns their count. Call when redelivery has finished. */
uint32_t mqtt_outbox_requeue_withheld(struct outbox *outbox);
