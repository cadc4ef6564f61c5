/* Retries the outputs that a broker refuses temporarily, for example at a rate limit. Shared by both MQTT clients.
 *
 * After a refusal, nothing more is sent until the broker has responded to every output in flight. The refused outputs
 * are then resent in order, after a pause that grows with the duration of the refusals.
 *
 * A broker can accept an output after refusing an earlier one, which reorders them. The first refusal therefore reduces
 * the window to one output. The window doubles after each second without a refusal and is halved when refusals resume,
 * so that a distant broker still receives outputs at its limit.
 *
 * A reason code of the class MQTT_EITHER can also mean that the broker will never accept the output. The rule in
 * refusals.h decides that for the oldest refused output, the suspect. The rank of an output is its position plus one.
 * An accepted preview stays in the outbox unless it has QoS 2, which must not be delivered twice.
 *
 * This module does no I/O. All times must come from the same clock. */
#pragma once

#include "worker/connectors/api/outbox.h"
#include "worker/connectors/api/refusals.h"

struct throttle { /* Per-connection state, which survives reconnects. A zeroed struct limits nothing. */
    uint32_t window; /* Maximum number of outputs in flight, or 0 if there is no limit. */
    uint32_t refused; /* Refused outputs that the outbox still counts as sent. Includes those that a preview skips. */
    uint64_t refusing_since_ms; /* Time of the first refusal since the broker last accepted an output, or 0. */
    uint64_t resume_ms; /* End of the pause. */
    uint64_t grow_ms; /* Time from which an accepted output doubles the window. */
    struct refusals refusals;
    uint64_t last_sent, preview, last_previewed; /* Ranks, or 0. `preview` is due or in flight. */
    /* The broker disconnects on ambiguous refusals. Until throttling ends, QoS 0 outputs are sent with QoS 1, because
     * only a response shows which output was refused. */
    bool disconnects;
    bool has_only_scout; /* The broker has accepted a scout, and then refused all other outputs. */
};

/* Records a temporary refusal of an output, which must stay in the outbox. */
void throttle_on_refused(struct throttle *throttle, uint64_t now_ms);
/* Records a reason code that is not permanent, and updates the connection's last_refusal and not_before_ms. *position
 * is that of the refused output, or UINT64_MAX for a DISCONNECT. Returns true if the caller must discard the output at
 * *position. */
bool throttle_on_code(struct throttle *throttle, struct connection *connection, int code, uint64_t *position);
void throttle_on_accepted(struct throttle *throttle, uint64_t now_ms); /* Also for a permanent refusal or QoS 0. */
/* Call when the broker has acknowledged an output. Returns false for a preview that must stay in the outbox. */
bool throttle_on_delivered(struct throttle *throttle, struct outbox *outbox, uint64_t position, uint64_t now_ms);
void throttle_on_down(struct throttle *throttle); /* Call after outbox_rewind. */
/* True if the outbox must take further outputs although some are waiting, so that there is one to preview. */
bool throttle_needs_outputs(const struct throttle *throttle);

/* True if another output may be sent now. Rewinds the outbox once only refused outputs remain in flight. */
bool throttle_admits(struct throttle *throttle, struct outbox *outbox, uint64_t now_ms);
/* Like outbox_peek, but prefers a preview. That has at least QoS 1, because only a response is evidence. */
bool throttle_peek(const struct throttle *throttle, const struct outbox *outbox, struct outbox_item *out);
/* Call before outbox_sent, with the position from throttle_peek. */
void throttle_seek(struct throttle *throttle, struct outbox *outbox, uint64_t position);
/* True if the output must be settled without being sent. */
static inline bool throttle_was_previewed(const struct throttle *throttle, uint64_t position)
{
    return position < throttle->last_previewed && position + 1 != throttle->preview &&
           refusals_was_previewed(&throttle->refusals, position + 1, 0);
}
