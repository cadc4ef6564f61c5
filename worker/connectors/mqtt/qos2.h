/* Exactly-once delivery of QoS 2 outputs across a worker crash. This module does no I/O.
 *
 * A broker deduplicates a QoS 2 publication by its packet id until the publication is released with PUBREL. A pipeline
 * with QoS 2 outputs always has a feed, so it never processes an input twice. It numbers its outputs and derives the
 * ids from the numbers. A successor therefore resends an output with the same id.
 *
 * An output is released after its delivery has been replicated (sink_ops.commit). At most QOS2_SLOTS
 * consecutive outputs are in flight and there are twice as many ids, so unreleased outputs never share an id with new
 * ones. After a takeover, the new owner releases all old ids, unless connection.recovery_hint narrows the range.
 *
 * Aedes reports a session without subscriptions as absent, but keeps its ids. The old ids are therefore released even
 * if the broker reports no session.
 *
 * If that window stalls a connection whose broker allows more, outputs from the number `wide_from` on use a separate
 * range of ids with a window of QOS2_WIDE_SLOTS. That number is part of the pipeline's state (connection.sink_state),
 * and is replicated before it takes effect. Other pipelines keep the narrow window, which is much cheaper to recover.
 *
 * The broker's limit on unreleased outputs (qos2_unreleased_max) is applied to the range of uncommitted numbers. It
 * therefore also covers the outputs that a previous owner has left in the session.
 *
 * An output is unnumbered if the session is clean, if it was inherited from another connection, or if it is a preview
 * beyond the window. Such an output is delivered at least once, and is released as soon as the broker has it. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define QOS2_SLOTS 32u /* The narrow window, and the number of ids for unnumbered outputs. */
#define QOS2_WIDE_SLOTS 1024u
#define QOS2_FIRST_ID 1024u
#define QOS2_END_ID 4096u /* QoS 1 publications use the ids from this one on. */
/* In-flight limit for MQTT 3.1.1, which has no Receive Maximum. Matches the Mosquitto default. */
#define QOS2_QUOTA_V3 20u
/* EMQX allows 100 unreleased messages by default. With all 100, it refuses even the retransmission of one of them. */
#define QOS2_UNRELEASED_MAX 99u
#define QOS2_REGAIN_MS 10000u /* A lowered limit grows by one output in this time. */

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
    uint8_t phase; /* enum qos2_phase */
};
struct qos2 { /* Per-connection state. Stays zeroed if there are no QoS 2 outputs. */
    struct qos2_output *outputs; /* Indexed by packet id - QOS2_FIRST_ID. Owned. */
    uint32_t ids; /* Length of `outputs`. */
    uint64_t wide_from; /* The first output number that uses the wide window, or 0 if there is none. */
    uint64_t received_from; /* No output with a lower number is in QOS2_RECEIVED. */
    uint32_t next_slot; /* Unnumbered outputs use their ids in turn, so that a repeated PUBREC matches no newer one. */
    uint32_t quota; /* Maximum number of publications in flight, for QoS 1 and QoS 2 together. */
    uint32_t in_flight; /* Ids in use. Each counts against the quota until PUBCOMP. Includes `leftovers`. */
    /* Released ids that await PUBCOMP and have no outbox record, such as those of a previous owner. */
    uint32_t leftovers;
    uint32_t lowered_max; /* The limit on unreleased outputs at `lowered_ms`, or 0 if it was never lowered. */
    uint64_t lowered_ms;
    bool is_recovering; /* The outputs left by the previous connection have not been released yet. */
    bool is_redelivery_done; /* All redelivered inputs have arrived, although some may still be buffered. */
};

void qos2_open(struct qos2 *qos2); /* Allocates the ids, unless they exist. */
void qos2_free(struct qos2 *qos2);
static inline bool qos2_is_id(uint16_t id)
{
    return id >= QOS2_FIRST_ID && id < QOS2_END_ID;
}
/* Call after connecting. Returns true if recovery is needed. In that case, nothing may be published before
 * qos2_recover. */
bool qos2_on_up(struct qos2 *qos2, bool has_session, uint32_t quota);
/* Replaces qos2_on_up if the broker reports no session, but may have kept its ids. Recovery is then needed. */
void qos2_on_up_in_doubt(struct qos2 *qos2, uint32_t quota);
void qos2_on_down(struct qos2 *qos2);
/* To recover, call qos2_reserve for the id of each unnumbered output that will be resent. qos2_recover then calls
 * `release` for the other ids. next_number is the number of the first queued or future output. For unreleased_from, see
 * connection.recovery_hint. */
void qos2_reserve(struct qos2 *qos2, uint16_t id);
void qos2_recover(struct qos2 *qos2, uint64_t next_number, uint64_t unreleased_from,
                  void (*release)(void *self, uint16_t id), void *self);

/* ---- Sending ---- */
/* Returns the packet id for a numbered output. It can change while the output is queued, because the window can
 * widen. */
uint16_t qos2_id_of_number(const struct qos2 *qos2, uint64_t number);
static inline bool qos2_is_numbered(uint16_t id)
{
    return id >= QOS2_FIRST_ID + QOS2_SLOTS;
}
/* Returns the number of consecutive outputs, ending with this one, that may be in flight. */
static inline uint32_t qos2_window(const struct qos2 *qos2, uint64_t number)
{
    return qos2->wide_from != 0 && number >= qos2->wide_from ? QOS2_WIDE_SLOTS : QOS2_SLOTS;
}
/* True if the output that precedes the window of `number` is complete. Outputs of any QoS must wait for this, because
 * they advance the range that qos2_recover releases. */
bool qos2_is_in_window(const struct qos2 *qos2, uint64_t number);
uint32_t qos2_unreleased_max(const struct qos2 *qos2, uint64_t now_ms); /* At least 1. */
/* Halves the limit after the broker has disconnected with "receive maximum exceeded". Call before qos2_on_down. */
void qos2_on_exceeded(struct qos2 *qos2, uint64_t now_ms);
/* Sets `wide_from`. No output from that number on may have been sent with the narrow window. */
void qos2_widen(struct qos2 *qos2, uint64_t from);
/* Releases all ids of the wide window, which a pipeline may have used before it lost its state. */
void qos2_clear_wide_ids(struct qos2 *qos2, void (*release)(void *self, uint16_t id), void *self);
/* Releases the ids of both windows. After the state went back in time, any of them may hold an unreleased output, and
 * the broker would take a new output with that id for a duplicate. */
void qos2_clear_ids(struct qos2 *qos2, void (*release)(void *self, uint16_t id), void *self);
/* Returns the packet id to send with, or 0 if the output must wait. If `id` is 0, a free id is chosen. */
uint16_t qos2_sendable(const struct qos2 *qos2, uint16_t id);
void qos2_on_sent(struct qos2 *qos2, uint16_t id, uint64_t position);

/* ---- Responses ---- */
/* NULL if the id is out of range. */
static inline struct qos2_output *qos2_output(const struct qos2 *qos2, uint16_t id)
{
    uint32_t index = (uint32_t)id - QOS2_FIRST_ID;
    return qos2->outputs != NULL && id >= QOS2_FIRST_ID && index < qos2->ids ? &qos2->outputs[index] : NULL;
}
/* Handles PUBREC for a numbered output, which qos2_release releases later. */
void qos2_on_received_number(struct qos2 *qos2, uint16_t id, uint64_t number);
void qos2_release(struct qos2 *qos2, uint64_t number, void (*release)(void *self, uint16_t id), void *self);
/* True if the broker has confirmed every PUBREL, including those sent during recovery. */
static inline bool qos2_has_completed(const struct qos2 *qos2)
{
    return qos2->outputs != NULL && !qos2->is_recovering && qos2->leftovers == 0;
}
void qos2_on_refused(struct qos2 *qos2, uint16_t id);
void qos2_on_released(struct qos2 *qos2, uint16_t id); /* Records that PUBREL was written. */
/* Handles PUBCOMP. Returns the outbox position of the completed publication, or UINT64_MAX if there is none. */
uint64_t qos2_on_complete(struct qos2 *qos2, uint16_t id);
