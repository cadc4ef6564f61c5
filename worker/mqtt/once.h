/* Exactly-once delivery of QoS 2 outputs across a worker crash. This module does no I/O.
 *
 * A broker deduplicates a QoS 2 publication by its packet id until the publication is released with PUBREL. A stateless
 * pipeline therefore derives the id of an output from the id of its input. A worker that receives the input again after
 * a crash produces the same publication with the same id. Only the broker session holds state.
 *
 * After a crash, the broker resumes a QoS 2 input with PUBLISH, or with PUBREL if the input was acknowledged. PUBREL
 * implies that the broker has the outputs, so they only need to be released.
 *
 *     broker  PUBLISH 7                           PUBREC out(7)  PUBREL 7                          PUBCOMP out(7)
 *     worker             PUBLISH out(7)  PUBREC 7                         PUBREL out(7)  PUBCOMP 7
 *
 * The broker deletes a QoS 1 input on PUBACK. The PUBACK is therefore deferred until the broker has the outputs, which
 * are released in the same write.
 *
 *     broker  PUBLISH 7                  PUBREC out(7)                          PUBCOMP out(7)
 *     worker             PUBLISH out(7)                 PUBACK 7  PUBREL out(7)
 *
 * A crash between PUBACK and PUBREL leaves unreleased outputs whose input is not redelivered. The next owner of the
 * session first waits for all redeliveries without acknowledging them. It then releases every id except those of the
 * outputs that it is about to send. The ids cannot collide, because brokers number inputs consecutively and at most
 * QOS2_INPUTS_MAX inputs are processed but unacknowledged.
 *
 * A stateful pipeline never processes an input twice, so it numbers its outputs and derives the ids from the numbers.
 * An output is released after its delivery has been replicated (connection_class.release). At most QOS2_SLOTS
 * consecutive outputs are in flight and there are twice as many ids, so unreleased outputs never share an id with new
 * ones. After a takeover, the new owner releases all old ids, unless connection.unreleased_from narrows the range.
 *
 * The following unnumbered outputs are delivered at least once and are released as soon as the broker has them:
 * - Outputs without an input, such as those of timers and injected events.
 * - Outputs of an input that has more outputs than the program has `.to` operators.
 * - Outputs of an input that also publishes on another connection. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* Packet ids form rows of this length, with one column per input. Row 0 is for outputs without an input, and row n is
 * for the nth output of each input. */
#define ONCE_SLOTS 32u
/* Limit on unacknowledged inputs. One slot is reserved for unreleased outputs of the preceding input. */
#define ONCE_INPUTS_MAX (ONCE_SLOTS - 1)
#define ONCE_ROWS_MAX 8u /* Maximum number of exactly-once outputs per input. */
#define ONCE_FIRST_ID 1024u /* QoS 1 publications use lower ids. */
/* In-flight limit for MQTT 3.1.1, which has no Receive Maximum. Matches the Mosquitto default. */
#define ONCE_QUOTA_V3 20u

enum once_phase {
    ONCE_FREE,
    ONCE_PUBLISHED, /* Waiting for PUBREC. */
    ONCE_RECEIVED, /* PUBREC has arrived, and PUBREL is deferred. */
    ONCE_RELEASED, /* Waiting for PUBCOMP. */
    ONCE_KEPT, /* Reserved during recovery for an output that is about to be sent. */
};
struct once_output { /* The state of one packet id. */
    /* Outbox position, or UINT64_MAX if the output is not in the outbox. For a numbered output in QOS2_RECEIVED, this
     * is the output number instead. */
    uint64_t position;
    uint16_t input;
    uint8_t phase;                       /* enum once_phase */
};
struct once_input { /* An unfinished input that has QoS 2 outputs. */
    uint16_t id; /* 0 if the slot is free. */
    uint8_t outputs;
    uint8_t awaited; /* Number of outputs that are waiting for PUBREC. */
    bool is_loose; /* The input and its outputs are acknowledged independently. */
    bool is_repeated; /* The input was redelivered, so its outputs may have been sent before. */
};
struct once { /* Per-connection state. Stays zeroed if there are no QoS 2 outputs. */
    struct once_output *outputs; /* Indexed by packet id - QOS2_FIRST_ID. Owned. */
    uint32_t rows; /* Number of rows for outputs that derive their id from an input. */
    uint32_t ids; /* Length of `outputs`. Covers row 0 and either the input rows or two rows for numbered outputs. */
    struct once_input inputs[ONCE_SLOTS];
    uint32_t quota; /* Maximum number of QoS 2 publications in flight. */
    uint32_t under_way;
    /* Released ids that await PUBCOMP and have no outbox record, such as those of a previous owner. */
    uint32_t leftovers;
    bool is_recovering; /* The outputs left by the previous connection have not been released yet. */
    bool has_all_come; /* All redelivered inputs have arrived, although some may still be buffered. */
};

/* `outputs` is the maximum number of outputs per input. Pass 0 if outputs are numbered or cannot be delivered exactly
 * once. */
void once_open(struct once *once, uint32_t outputs);
void once_free(struct once *once);
static inline bool once_is_id(uint16_t id)
{
    return id >= ONCE_FIRST_ID;
}
/* Call after connecting. Returns true if recovery is needed. In that case, nothing may be published or acknowledged
 * before qos2_recover. */
bool once_on_up(struct once *once, bool has_session, uint32_t quota);
void once_on_down(struct once *once);
/* Recovery runs after the redelivered inputs are processed. Call qos2_reserve for the id of each queued output, then
 * qos2_recover, which calls `release` for the other ids. next_number is the number of the first queued or future
 * output. For unreleased_from, see struct connection.
 *
 * qos2_reserve returns the outbox position of a superseded copy of the output, which the caller must settle, or
 * UINT64_MAX. Such a copy exists if the broker missed its PUBREL and redelivered the input. */
uint64_t once_keep(struct once *once, uint16_t id);
void once_recover(struct once *once, uint64_t next_number, uint64_t unreleased_from, void (*release)(void *self, uint16_t id), void *self);

/* ---- Sending ---- */
/* Returns the packet id for the next output of `input`, or 0 if any free id can be assigned when sending. */
uint16_t once_claim(struct once *once, uint16_t input, bool is_repeated);
/* Call after processing an input. `is_acknowledged` means that all of its outputs use this connection. */
void once_end_input(struct once *once, uint16_t input, bool is_acknowledged);
/* Returns the packet id for a numbered output. */
uint16_t once_claim_number(struct once *once, uint64_t number);
static inline bool once_is_numbered(const struct once *once, uint16_t id)
{
    return (uint32_t)id - ONCE_FIRST_ID >= (once->rows + 1) * ONCE_SLOTS;
}
/* Returns the packet id to send with, or 0 if the output must wait. If `id` is 0, a free id is chosen. */
uint16_t once_sendable(const struct once *once, uint16_t id);
/* Records a sent output. Returns true if it may have been sent before. */
bool once_on_sent(struct once *once, uint16_t id, uint16_t input, uint64_t position);

/* ---- Responses ---- */
/* NULL if the id is out of range. */
static inline struct once_output *once_output(const struct once *once, uint16_t id)
{
    uint32_t index = (uint32_t)id - ONCE_FIRST_ID;
    return once->outputs != NULL && id >= ONCE_FIRST_ID && index < once->ids ? &once->outputs[index] : NULL;
}
/* Handles PUBREC. Returns true if the output must be released now, and false if it is released together with its
 * input. */
bool once_on_received(struct once *once, uint16_t id);
/* Handles PUBREC for a numbered output, which qos2_release releases later. */
void once_on_received_number(struct once *once, uint16_t id, uint64_t number);
void once_release(struct once *once, uint64_t number, void (*release)(void *self, uint16_t id), void *self);
/* True if outputs are numbered and the broker has confirmed every PUBREL, including those sent during recovery. */
static inline bool once_has_completed(const struct once *once)
{
    return once->outputs != NULL && once->rows == 0 && !once->is_recovering && once->leftovers == 0;
}
void once_on_refused(struct once *once, uint16_t id);
void once_on_released(struct once *once, uint16_t id); /* Records that PUBREL was written. */
/* Handles PUBCOMP. Returns the outbox position of the completed publication, or UINT64_MAX if there is none. */
uint64_t once_on_complete(struct once *once, uint16_t id);

/* ---- Inputs ---- */
/* True if outputs of the input still await PUBREC, so its final acknowledgement must be deferred. */
bool once_is_awaited(const struct once *once, uint16_t input);
/* Call with the final acknowledgement of an input. Calls `release` for each of its outputs that the broker has
 * received. */
void once_end(struct once *once, uint16_t input, void (*release)(void *self, uint16_t id), void *self);
/* Releases all possible outputs of an input that a previous connection acknowledged. */
void once_end_former(struct once *once, uint16_t input, void (*release)(void *self, uint16_t id), void *self);
