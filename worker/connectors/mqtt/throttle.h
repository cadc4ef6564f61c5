/* Retries the outputs that a broker refuses temporarily, for example at a rate limit. Shared by both MQTT clients.
 *
 * After a refusal, nothing more is sent until the broker has responded to every output in flight. The refused outputs
 * are then resent in order, after a pause that grows with the duration of the refusals.
 *
 * A broker can accept an output after refusing an earlier one, which reorders them. The first refusal therefore reduces
 * the window to one output. The window doubles after each second without a refusal and is halved when refusals resume,
 * so that a distant broker still receives outputs at its limit.
 *
 * This module does no I/O. All times must come from the same clock. */
#pragma once

#include "worker/connectors/api/outbox.h"

struct throttle { /* Per-connection state, which survives reconnects. A zeroed struct limits nothing. */
    uint32_t window; /* Maximum number of outputs in flight, or 0 if there is no limit. */
    uint32_t refused; /* Refused outputs that the outbox still counts as sent. Reset it after outbox_rewind. */
    uint64_t refusing_since_ms; /* Time of the first refusal since the broker last accepted an output, or 0. */
    uint64_t resume_ms; /* End of the pause. */
    uint64_t grow_ms; /* Time from which an accepted output doubles the window. */
};

/* Records a temporary refusal of an output, which must stay in the outbox. */
void throttle_on_refused(struct throttle *throttle, uint64_t now_ms);
void throttle_on_accepted(struct throttle *throttle, uint64_t now_ms);
/* True if another output may be sent now. Rewinds the outbox once only refused outputs remain in flight. */
bool throttle_admits(struct throttle *throttle, struct outbox *outbox, uint64_t now_ms);
