/* Computes the read threshold from the message rate, which is sampled every SAMPLE_NS. A gap in the traffic is the only
 * sign that coalescing has stalled the sender. Coalescing is then retried with exponential backoff, starting at
 * PAUSE_NS. */
#include "worker/connectors/mqtt/pace.h"

#define SAMPLE_NS 50000000u
#define SECOND_NS UINT64_C(1000000000)
#define PAUSE_NS UINT64_C(100000000)
#define STALLS_MAX 9u /* Limits the backoff to 51 s. */
#define GATHERED_MESSAGES_MAX 16u
#define MESSAGES_PER_READ_MAX 4u /* Coalescing gains little if reads already return this many messages. */

static void pace_begin_sample(struct pace *pace, uint64_t now_ns)
{
    pace->sample_start_ns = now_ns;
    pace->bytes = 0;
    pace->messages = pace->reads = 0;
}
/* True if the current sample justifies coalescing. */
static bool pace_should_coalesce(const struct pace *pace, uint64_t now_ns)
{
    uint64_t rate = pace->messages * SECOND_NS / (now_ns - pace->sample_start_ns);
    if (pace->gather_bytes > 0) return rate >= (pace->is_timed ? PACE_TIMED_END_RATE : PACE_END_RATE);
    return rate >= (pace->is_timed ? PACE_TIMED_BEGIN_RATE : PACE_BEGIN_RATE) && now_ns >= pace->not_before_ns &&
           pace->messages < pace->reads * MESSAGES_PER_READ_MAX;
}
static uint32_t pace_threshold_bytes(const struct pace *pace, uint64_t now_ns, uint32_t window)
{
    uint32_t messages_max = window / 2 < GATHERED_MESSAGES_MAX ? window / 2 : GATHERED_MESSAGES_MAX;
    uint64_t bytes = pace->bytes * PACE_GATHER_US * 1000u / (now_ns - pace->sample_start_ns),
             limit = messages_max * pace->bytes / pace->messages;
    return (uint32_t)(bytes < limit && !pace->is_timed ? bytes : limit);
}
void pace_on_read(struct pace *pace, uint64_t now_ns, size_t bytes, uint32_t messages, uint32_t window)
{
    pace->idle_ticks = 0;
    pace->bytes += bytes;
    pace->messages += messages;
    pace->reads++;
    if (now_ns - pace->sample_start_ns < SAMPLE_NS) return;
    bool should_coalesce = pace_should_coalesce(pace, now_ns);
    if (should_coalesce && pace->gather_bytes == 0) pace->began_ns = now_ns;
    pace->gather_bytes = should_coalesce ? pace_threshold_bytes(pace, now_ns, window) : 0;
    pace_begin_sample(pace, now_ns);
}
void pace_stop(struct pace *pace, uint64_t now_ns)
{
    /* After a long run without stalls, assume that the burst simply ended. */
    if (now_ns - pace->began_ns >= PAUSE_NS) pace->consecutive_stalls = 0;
    pace->not_before_ns = now_ns + (PAUSE_NS << pace->consecutive_stalls);
    if (pace->consecutive_stalls < STALLS_MAX) pace->consecutive_stalls++;
    pace->gather_bytes = 0;
    pace_begin_sample(pace, now_ns);
}
void pace_on_tick(struct pace *pace, uint64_t now_ns)
{
    if (pace->idle_ticks++ >= (pace->is_timed ? PACE_TIMED_IDLE_TICKS : 1)) pace_stop(pace, now_ns);
}
