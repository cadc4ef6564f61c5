/* Read coalescing, similar to interrupt coalescing in network cards. A broker sends small messages one at a time. At
 * high rates, the wake-up, read and write for each message dominate the cost. This module computes how many bytes the
 * kernel should buffer before it wakes the reader.
 *
 * Coalescing starts at PACE_BEGIN_RATE and adds about PACE_GATHER_US of latency. At most half of the broker's in-flight
 * window is buffered, so the broker can keep sending.
 *
 * Timed reads start at a lower rate and add up to PACE_TICK_MS of latency. The owner then reads on every tick. That
 * hides a stalled sender, so timed reads require a window that is known to be large enough.
 *
 * This module does no I/O. All times must come from the same clock. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define PACE_GATHER_US 250u /* Messages that arrive within this time are read together. */
#define PACE_BEGIN_RATE 10000u /* Messages per second. */
#define PACE_END_RATE 8000u
#define PACE_TIMED_BEGIN_RATE 1500u
#define PACE_TIMED_END_RATE 1200u
#define PACE_TIMED_WINDOW_MIN 16u
#define PACE_TICK_MS 1u /* Coalescing stops if no read occurs for a whole tick. */
#define PACE_TIMED_IDLE_TICKS 8u /* Timed reads stop after this many ticks without data instead. */

struct pace { /* Per-connection state. Coalescing is off in a zeroed struct. */
    uint64_t sample_start_ns; /* Start of the current rate sample. */
    uint64_t bytes;
    uint32_t messages, reads;
    uint32_t gather_bytes; /* The computed read threshold, or 0 if coalescing is off. */
    uint64_t began_ns; /* Time at which coalescing started. */
    uint64_t not_before_ns; /* End of the backoff after a stall. */
    uint32_t consecutive_stalls;
    uint32_t idle_ticks; /* Ticks since the last read. */
    bool is_timed; /* Set by the owner to select timed reads. */
};
/* Records one read. `window` is the sender's limit on unacknowledged messages, or UINT32_MAX if there is no limit. */
void pace_on_read(struct pace *pace, uint64_t now_ns, size_t bytes, uint32_t messages, uint32_t window);
/* Call every PACE_TICK_MS while coalescing. Stops coalescing if the connection is idle. */
void pace_on_tick(struct pace *pace, uint64_t now_ns);
/* Stops coalescing and starts a backoff, because the sender may be waiting for acknowledgements. */
void pace_stop(struct pace *pace, uint64_t now_ns);
