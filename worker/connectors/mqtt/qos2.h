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
 * With connection.awaits_responses, the PUBREC of a QoS 2 input also waits until the broker has the outputs. The dead
 * letter of a refused output must precede the acknowledgement, but unreleased outputs count against the broker's quota.
 * The client therefore processes a further input only if its outputs cannot fill the quota.
 *
 * A crash between PUBACK and PUBREL leaves unreleased outputs whose input is not redelivered. The next owner of the
 * session first waits for all redeliveries without acknowledging them. It then releases every id except those of the
 * outputs that it is about to send. The ids cannot collide, because brokers number inputs consecutively and at most
 * QOS2_INPUTS_MAX inputs are processed but unacknowledged.
 *
 * A stateful pipeline never processes an input twice, so it numbers its outputs and derives the ids from the numbers.
 * An output is released after its delivery has been replicated (sink_ops.commit). At most QOS2_SLOTS
 * consecutive outputs are in flight and there are twice as many ids, so unreleased outputs never share an id with new
 * ones. After a takeover, the new owner releases all old ids, unless connection.recovery_hint narrows the range.
 *
 * If that window stalls a connection whose broker allows more, outputs from the number `wide_from` on use a separate
 * range of ids with a window of QOS2_WIDE_SLOTS. That number is part of the pipeline's state (connection.sink_state),
 * and is replicated before it takes effect. Other pipelines keep the narrow window, which is much cheaper to recover.
 *
 * The following unnumbered outputs are delivered at least once and are released as soon as the broker has them:
 * - Outputs without an input, such as those of timers and injected events.
 * - Outputs of an input that has more outputs than the program has `.to` operators.
 * - Outputs of an input that fills the broker's quota by itself and has further outputs of any QoS.
 * - Outputs of an input that also publishes on another connection. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "common/catalog/connector_type.h"

/* Packet ids form rows of this length, with one column per input. Row 0 is for outputs without an input, and row n is
 * for the nth output of each input. */
#define QOS2_SLOTS 32u
/* Limit on unacknowledged inputs. One slot is reserved for unreleased outputs of the preceding input. */
#define QOS2_INPUTS_MAX (QOS2_SLOTS - 1)
#define QOS2_ROWS_MAX CONNECTOR_EXACT_OUTPUTS_MAX /* Maximum number of exactly-once outputs per input. */
#define QOS2_WIDE_SLOTS 1024u
#define QOS2_FIRST_ID 1024u /* QoS 1 publications use lower ids. */
/* In-flight limit for MQTT 3.1.1, which has no Receive Maximum. Matches the Mosquitto default. */
#define QOS2_QUOTA_V3 20u

enum qos2_phase {
    QOS2_FREE,
    QOS2_PUBLISHED, /* Waiting for PUBREC. */
    QOS2_RECEIVED, /* PUBREC has arrived, and PUBREL is deferred. */
    QOS2_RELEASED, /* Waiting for PUBCOMP. */
    QOS2_RESERVED, /* Reserved during recovery for an output that is about to be sent. */
};
struct qos2_output { /* The state of one packet id. */
    /* Outbox position, or UINT64_MAX if the output is not in the outbox. For a numbered output in QOS2_RECEIVED, this
     * is the output number instead. */
    uint64_t position;
    uint16_t input;
    uint8_t phase; /* enum qos2_phase */
};
struct qos2_input { /* An unfinished input that has QoS 2 outputs. */
    uint16_t id; /* 0 if the slot is free. */
    uint8_t outputs;
    uint8_t awaited; /* Number of outputs that are waiting for PUBREC. */
    bool is_at_least_once; /* The input and its outputs are acknowledged independently. */
    bool is_redelivered; /* The input was redelivered, so its outputs may have been sent before. */
};
struct qos2 { /* Per-connection state. Stays zeroed if there are no QoS 2 outputs. */
    struct qos2_output *outputs; /* Indexed by packet id - QOS2_FIRST_ID. Owned. */
    uint32_t rows; /* Number of rows for outputs that derive their id from an input. */
    uint32_t ids; /* Length of `outputs`. Covers row 0 and either the input rows or the ids of numbered outputs. */
    uint64_t wide_from; /* The first output number that uses the wide window, or 0 if there is none. */
    uint64_t received_from; /* No output with a lower number is in QOS2_RECEIVED. */
    struct qos2_input inputs[QOS2_SLOTS];
    uint32_t quota; /* Maximum number of QoS 2 publications in flight. */
    uint32_t in_flight;
    uint32_t claimed; /* The sum of `outputs` over `inputs`. */
    uint32_t deferred; /* Unnumbered outputs in QOS2_RECEIVED. They stay in the outbox until their input completes. */
    /* Released ids that await PUBCOMP and have no outbox record, such as those of a previous owner. */
    uint32_t leftovers;
    bool is_recovering; /* The outputs left by the previous connection have not been released yet. */
    bool is_redelivery_done; /* All redelivered inputs have arrived, although some may still be buffered. */
};

/* `outputs` is the maximum number of outputs per input. Pass 0 if outputs are numbered or cannot be delivered exactly
 * once. */
void qos2_open(struct qos2 *qos2, uint32_t outputs);
void qos2_free(struct qos2 *qos2);
static inline bool qos2_is_id(uint16_t id)
{
    return id >= QOS2_FIRST_ID;
}
/* Call after connecting. Returns true if recovery is needed. In that case, nothing may be published or acknowledged
 * before qos2_recover. */
bool qos2_on_up(struct qos2 *qos2, bool has_session, uint32_t quota);
void qos2_on_down(struct qos2 *qos2);
/* Recovery runs after the redelivered inputs are processed. Call qos2_reserve for the id of each queued output, then
 * qos2_recover, which calls `release` for the other ids. next_number is the number of the first queued or future
 * output. For unreleased_from, see struct connection.
 *
 * qos2_reserve returns the outbox position of a superseded copy of the output, which the caller must settle, or
 * UINT64_MAX. Such a copy exists if the broker missed its PUBREL and redelivered the input. */
uint64_t qos2_reserve(struct qos2 *qos2, uint16_t id);
void qos2_recover(struct qos2 *qos2, uint64_t next_number, uint64_t unreleased_from,
                  void (*release)(void *self, uint16_t id), void *self);

/* ---- Sending ---- */
/* Returns the packet id for the next output of `input`, or 0 if any free id can be assigned when sending. */
uint16_t qos2_claim(struct qos2 *qos2, uint16_t input, bool is_redelivered);
/* Call after processing an input. `outputs` counts its outputs of any QoS on this connection. `is_acknowledged` means
 * that it has no outputs on other connections. */
void qos2_on_input_processed(struct qos2 *qos2, uint16_t input, uint64_t outputs, bool is_acknowledged);
/* Returns the packet id for a numbered output. */
uint16_t qos2_claim_number(struct qos2 *qos2, uint64_t number);
static inline bool qos2_is_numbered(const struct qos2 *qos2, uint16_t id)
{
    return (uint32_t)id - QOS2_FIRST_ID >= (qos2->rows + 1) * QOS2_SLOTS;
}
/* Returns the number of consecutive outputs, ending with this one, that may be in flight. */
static inline uint32_t qos2_window(const struct qos2 *qos2, uint64_t number)
{
    return qos2->wide_from != 0 && number >= qos2->wide_from ? QOS2_WIDE_SLOTS : QOS2_SLOTS;
}
/* True if the output that precedes the window of `number` is complete. Outputs of any QoS must wait for this, because
 * they advance the range that qos2_recover releases. */
bool qos2_is_in_window(const struct qos2 *qos2, uint64_t number);
/* Sets `wide_from`. No output from that number on may have been sent with the narrow window. */
void qos2_widen(struct qos2 *qos2, uint64_t from);
/* Releases all ids of the wide window, which a pipeline may have used before it lost its state. */
void qos2_clear_wide_ids(struct qos2 *qos2, void (*release)(void *self, uint16_t id), void *self);
/* Releases the ids of both windows. After the state went back in time, any of them may hold an unreleased output, and
 * the broker would take a new output with that id for a duplicate. */
void qos2_clear_ids(struct qos2 *qos2, void (*release)(void *self, uint16_t id), void *self);
/* Returns the packet id to send with, or 0 if the output must wait. If `id` is 0, a free id is chosen. */
uint16_t qos2_sendable(const struct qos2 *qos2, uint16_t id);
/* Records a sent output. Returns true if it may have been sent before. */
bool qos2_on_sent(struct qos2 *qos2, uint16_t id, uint16_t input, uint64_t position);

/* ---- Responses ---- */
/* NULL if the id is out of range. */
static inline struct qos2_output *qos2_output(const struct qos2 *qos2, uint16_t id)
{
    uint32_t index = (uint32_t)id - QOS2_FIRST_ID;
    return qos2->outputs != NULL && id >= QOS2_FIRST_ID && index < qos2->ids ? &qos2->outputs[index] : NULL;
}
/* Handles PUBREC. Returns true if the output must be released now, and false if it is released together with its
 * input. */
bool qos2_on_received(struct qos2 *qos2, uint16_t id);
/* Handles PUBREC for a numbered output, which qos2_release releases later. */
void qos2_on_received_number(struct qos2 *qos2, uint16_t id, uint64_t number);
void qos2_release(struct qos2 *qos2, uint64_t number, void (*release)(void *self, uint16_t id), void *self);
/* True if outputs are numbered and the broker has confirmed every PUBREL, including those sent during recovery. */
static inline bool qos2_has_completed(const struct qos2 *qos2)
{
    return qos2->outputs != NULL && qos2->rows == 0 && !qos2->is_recovering && qos2->leftovers == 0;
}
void qos2_on_refused(struct qos2 *qos2, uint16_t id);
void qos2_on_released(struct qos2 *qos2, uint16_t id); /* Records that PUBREL was written. */
/* Handles PUBCOMP. Returns the outbox position of the completed publication, or UINT64_MAX if there is none. */
uint64_t qos2_on_complete(struct qos2 *qos2, uint16_t id);

/* ---- Inputs ---- */
/* True if outputs of the input still await PUBREC, so its final acknowledgement must be deferred. */
bool qos2_is_awaited(const struct qos2 *qos2, uint16_t input);
/* Call with the final acknowledgement of an input. Calls `release` for each of its outputs that the broker has
 * received. */
void qos2_complete_input(struct qos2 *qos2, uint16_t input, void (*release)(void *self, uint16_t id), void *self);
/* Releases all possible outputs of an input that a previous connection acknowledged. */
void qos2_complete_previous_input(struct qos2 *qos2, uint16_t input, void (*release)(void *self, uint16_t id),
                                  void *self);
