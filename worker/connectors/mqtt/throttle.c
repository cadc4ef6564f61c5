/* Computes the pause and the window after temporary refusals. */
#include "worker/connectors/mqtt/throttle.h"

#define PAUSE_MIN_MS 10u
#define PAUSE_MAX_MS 1000u
/* The pause is this fraction of the time for which the broker has refused outputs. That is an exponential backoff
 * which overshoots the end of the refusals by at most 25%. */
#define PAUSE_DIVISOR 4u
#define GROW_MS 1000u
#define WINDOW_MAX 1024u /* Throttling ends when the window exceeds this size. */

void throttle_on_refused(struct throttle *throttle, uint64_t now_ms)
{
    throttle->refused++;
    if (throttle->refusing_since_ms == 0) {
        throttle->refusing_since_ms = now_ms;
        throttle->window = throttle->window > 1 ? throttle->window / 2 : 1;
    }
    uint64_t pause_ms = (now_ms - throttle->refusing_since_ms) / PAUSE_DIVISOR;
    if (pause_ms < PAUSE_MIN_MS) pause_ms = PAUSE_MIN_MS;
    if (pause_ms > PAUSE_MAX_MS) pause_ms = PAUSE_MAX_MS;
    throttle->resume_ms = now_ms + pause_ms;
    throttle->grow_ms = throttle->resume_ms + GROW_MS;
}

void throttle_on_accepted(struct throttle *throttle, uint64_t now_ms)
{
    throttle->refusing_since_ms = 0;
    if (throttle->window == 0 || now_ms < throttle->grow_ms) return;
    throttle->window = throttle->window < WINDOW_MAX ? throttle->window * 2 : 0;
    throttle->grow_ms = now_ms + GROW_MS;
}

bool throttle_admits(struct throttle *throttle, struct outbox *outbox, uint64_t now_ms)
{
    if (throttle->refused > 0) {
        if (outbox->sent > throttle->refused) return false;
        outbox_rewind(outbox);
        throttle->refused = 0;
    }
    return throttle->window == 0 || (outbox->sent < throttle->window && now_ms >= throttle->resume_ms);
}
