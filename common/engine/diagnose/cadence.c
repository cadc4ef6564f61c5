/* Learns the usual gaps between arrivals. */
#include "common/engine/diagnose/cadence.h"

#define OVERDUE_MS 45000u /* For a series without long pauses. */
#define SHORT_GAP_MS (OVERDUE_MS / 4)
#define STEADY 14u /* More regular arrivals than a burst of 10 s has. */
#define STEADINESS_MAX 64u /* A series at this level stays steady after one irregular gap. */
#define MEMORY_FACTOR 30u /* A pause stays usual for this many times its length. */
#define RECURRENCE_MS (25u * 3600000u) /* Pauses within this period form a pattern, such as a daily break. */

static uint64_t larger(uint64_t a, uint64_t b)
{
    return a > b ? a : b;
}

static bool is_similar(uint64_t a_ms, uint64_t b_ms)
{
    return 4 * a_ms < 5 * b_ms && 4 * b_ms < 5 * a_ms;
}

static void update_steadiness(struct cadence *cadence, uint64_t gap_ms, uint32_t weight)
{
    uint64_t *earlier = cadence->long_gaps_ms;
    bool is_regular = gap_ms <= SHORT_GAP_MS || is_similar(gap_ms, earlier[0]) || is_similar(gap_ms, earlier[1]);
    cadence->steadiness = is_regular ? cadence->steadiness + weight : cadence->steadiness / 4;
    if (cadence->steadiness > STEADINESS_MAX) cadence->steadiness = STEADINESS_MAX;
    if (gap_ms <= SHORT_GAP_MS) return;
    earlier[1] = earlier[0];
    earlier[0] = gap_ms;
}

/* A single outage does not become usual, so that the next one is detected as quickly. */
static void learn_pause(struct cadence_pause *pause, uint64_t length_ms, uint64_t now_ms, bool is_outage)
{
    uint64_t memory_ms = MEMORY_FACTOR * length_ms, interval_ms = now_ms - pause->ended_ms;
    bool is_recurring = pause->ended_ms != 0 && interval_ms <= larger(RECURRENCE_MS, memory_ms);
    pause->ended_ms = now_ms;
    if (is_recurring) memory_ms = larger(memory_ms, 3 * interval_ms);
    if (is_recurring || !is_outage) pause->usual_until_ms = larger(pause->usual_until_ms, now_ms + memory_ms);
}

void cadence_arrive(struct cadence *cadence, uint64_t now_ms, uint32_t weight)
{
    uint64_t gap_ms = now_ms - cadence->last_ms;
    bool is_outage = cadence_is_overdue(cadence, now_ms);
    update_steadiness(cadence, gap_ms, weight);
    cadence->last_ms = now_ms;
    cadence->usual_classes = 0;
    for (uint32_t i = 0; i < CADENCE_PAUSE_CLASSES; i++) {
        uint64_t length_ms = (uint64_t)SHORT_GAP_MS << i;
        if (gap_ms > length_ms) learn_pause(&cadence->pauses[i], 2 * length_ms, now_ms, is_outage);
        if (now_ms < cadence->pauses[i].usual_until_ms) cadence->usual_classes = i + 1;
    }
}

void cadence_excuse(struct cadence *cadence, uint64_t now_ms)
{
    cadence->last_ms = now_ms;
}

bool cadence_is_steady(const struct cadence *cadence)
{
    return cadence->steadiness >= STEADY;
}

bool cadence_is_overdue(const struct cadence *cadence, uint64_t now_ms)
{
    return cadence_is_steady(cadence) && now_ms - cadence->last_ms >= (uint64_t)OVERDUE_MS << cadence->usual_classes;
}
