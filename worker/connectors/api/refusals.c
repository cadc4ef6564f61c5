/* Weighs the refusals and acceptances of a peer, and schedules the previews. */
#include "worker/connectors/api/refusals.h"

#include "common/base/mem.h"

#define STRIKES_MAX 5u
#define STRIKES_AFTER_SCAN 3u /* The output has already been refused for seconds. */
#define STRIKE_MS 1000u /* The pause between strikes. */
#define RETRY_MS 200u /* The pause after a refusal that is no strike. */
/* For this long after a dead letter, one strike suffices and a scan starts at once. Otherwise, regular malformed
 * outputs would each block their key for seconds, and the queue would grow without end. */
#define SELECTIVE_MS 60000u
#define SELECTIVE_SCANS 128u
#define ERRATIC_MS 10000u /* For this long after the peer has accepted a refused output, it is never selective. */
#define OUTAGE_REFUSALS 16u
#define OUTAGE_MS 1000u
/* The pause between rounds of previews doubles within these bounds. Each round scans from the oldest output. */
#define ROUND_PAUSE_MIN_MS 2000u
#define ROUND_PAUSE_MAX_MS 30000u
#define PAUSE_PER_SCAN_MS 125u /* Limits the average rate of previews during an outage. */
/* A peer that recovers during a scan receives one output out of order. A scan beyond SCANS_MIN outputs therefore takes
 * only this fraction of the pause. */
#define SCAN_TIME_DIVISOR 20u
#define SCANS_MIN 4u
#define NEWEST_AFTER_MS 15000u /* The newest output is the last resort, because it probably overtakes good ones. */

bool refusals_is_due(const struct refusals *all, struct refusals_output output, uint64_t now_ms)
{
    struct refusal refusal = refusals_of(all, output.key);
    return now_ms >= refusal.retry_at_ms || (refusal.strikes == 0 && refusals_is_singled_out(all, output.rank));
}

bool refusals_is_outage(const struct refusals *all, uint64_t now_ms)
{
    return all->streak.count >= OUTAGE_REFUSALS ||
           (all->streak.count > 0 && now_ms - all->streak.since_ms >= OUTAGE_MS);
}

/* ---- Acceptances ---- */

/* A key that was blamed stays so, but needs new evidence. */
static void void_evidence(struct refusals *all, uint64_t now_ms)
{
    for (struct refusal *refusal = all->by_key; refusal < all->by_key + REFUSALS_KEYS; refusal++)
        *refusal = (struct refusal){.blamed_rank = refusal->blamed_rank != 0};
    all->accepted_rank = all->accused_rank = all->streak.scanned_rank = all->selective_until_ms = 0;
    all->erratic_until_ms = now_ms + ERRATIC_MS;
}

static void forget_later_previews(struct refusals *all, struct refusals_output output)
{
    for (uint32_t i = 0; i < all->previews_count && i < REFUSALS_PREVIEWS_MAX; i++)
        if (all->previews[i].output.key == output.key && all->previews[i].output.rank > output.rank)
            all->previews[i].output.rank = 0;
}

static void single_out_before(struct refusals *all, uint64_t rank, uint64_t request)
{
    uint64_t scanned_rank = all->streak.scanned_rank < rank ? all->streak.scanned_rank : rank - 1;
    all->streak = (struct refusals_streak){0};
    if (request < all->suspect_request) return;
    if (rank > all->accepted_rank) all->accepted_rank = rank;
    if (scanned_rank > all->accused_rank) all->accused_rank = scanned_rank;
}

void refusals_on_accepted(struct refusals *all, struct refusals_output output, uint64_t request, uint64_t now_ms)
{
    if (all->by_key == NULL) {
        all->streak = (struct refusals_streak){0};
        return;
    }
    if (all->by_key[output.key].rank == output.rank || output.rank <= all->accused_rank) void_evidence(all, now_ms);
    all->by_key[output.key] = (struct refusal){0};
    forget_later_previews(all, output);
    single_out_before(all, output.rank, request);
}

/* ---- Refusals ---- */

/* A first refusal may be the start of an outage, so earlier acceptances prove nothing about it. */
static void on_first_refusal(struct refusals *all, uint64_t request)
{
    if (request > all->suspect_request) all->suspect_request = request;
    all->accepted_rank = 0;
}

static void extend_streak(struct refusals *all, bool is_selective, uint64_t now_ms)
{
    struct refusals_streak *streak = &all->streak;
    if (streak->count++ == 0) {
        streak->since_ms = streak->round_ms = now_ms;
        streak->scans_max = is_selective ? SELECTIVE_SCANS : 0;
        streak->scan_until_ms = UINT64_MAX;
    }
    uint64_t pause_ms = now_ms - streak->round_ms;
    if (pause_ms > ROUND_PAUSE_MAX_MS) pause_ms = ROUND_PAUSE_MAX_MS;
    if (pause_ms < ROUND_PAUSE_MIN_MS ||
        (pause_ms < ROUND_PAUSE_MAX_MS && pause_ms < streak->round_ms - streak->since_ms))
        return;
    streak->round_ms = now_ms;
    streak->scans = 0;
    streak->scans_max = (uint32_t)(pause_ms / PAUSE_PER_SCAN_MS);
    streak->scan_until_ms = now_ms + pause_ms / SCAN_TIME_DIVISOR;
    streak->wants_scout = true;
    if (!streak->has_scouted) streak->scanned_rank = 0;
}

bool refusals_on_refused(struct refusals *all, struct refusals_output output, uint64_t request, enum refusal_kind kind,
                         uint64_t now_ms)
{
    if (all->by_key == NULL) all->by_key = mem_zalloc_array(REFUSALS_KEYS, sizeof *all->by_key);
    struct refusal *refusal = &all->by_key[output.key];
    if (kind != REFUSAL_OF_KEY) refusal->blamed_rank = 0;
    bool is_selective = kind == REFUSAL_OF_KEY ? refusal->blamed_rank != 0
                                               : kind == REFUSAL_OF_EXPIRING || now_ms < all->selective_until_ms;
    if (output.rank != refusal->rank) {
        if (output.rank > all->accused_rank && output.rank >= refusal->blamed_rank) on_first_refusal(all, request);
        *refusal = (struct refusal){.rank = output.rank, .blamed_rank = refusal->blamed_rank};
    }
    refusal->request = request;
    bool is_strike = refusals_is_singled_out(all, output.rank);
    if (!is_strike) extend_streak(all, is_selective, now_ms);
    if (!refusals_is_due(all, output, now_ms)) return false;
    refusal->retry_at_ms = now_ms + (is_strike ? STRIKE_MS : RETRY_MS);
    refusal->strikes += is_strike;
    uint32_t strikes_max = is_selective ? 1 : output.rank <= all->accused_rank ? STRIKES_AFTER_SCAN : STRIKES_MAX;
    if (!is_strike || refusal->strikes < strikes_max) return false;
    refusal->retry_at_ms = 0;
    all->streak = (struct refusals_streak){0};
    if (kind == REFUSAL_OF_KEY)
        refusal->blamed_rank = all->accepted_rank;
    else if (now_ms >= all->erratic_until_ms)
        all->selective_until_ms = now_ms + SELECTIVE_MS;
    return true;
}

void refusals_on_batch_refused(struct refusals *all, uint64_t now_ms)
{
    extend_streak(all, now_ms < all->selective_until_ms, now_ms);
}

/* ---- Previews ---- */

uint64_t refusals_choose_preview(struct refusals *all, struct refusals_choices choices, uint64_t now_ms)
{
    struct refusals_streak *streak = &all->streak;
    bool may_scan = streak->scans < streak->scans_max && (streak->scans < SCANS_MIN || now_ms < streak->scan_until_ms);
    if (choices.unscanned == 0) {
        streak->scans = 0; /* The scan has caught up, so it continues with new outputs. */
    } else if (may_scan || streak->has_scouted) {
        streak->scans++;
        streak->scout_rank = 0;
        return choices.unscanned;
    }
    uint64_t rank = choices.corrected;
    if (rank == 0 && (streak->has_scouted || now_ms - streak->since_ms >= NEWEST_AFTER_MS)) rank = choices.newest;
    if (!streak->wants_scout || rank <= streak->scanned_rank) return 0;
    streak->wants_scout = false;
    streak->scout_rank = rank == choices.unscanned ? 0 : rank;
    return rank;
}

void refusals_on_preview_accepted(struct refusals *all, struct refusals_preview preview, uint64_t request)
{
    forget_later_previews(all, preview.output);
    all->previews[all->previews_count++ % REFUSALS_PREVIEWS_MAX] = preview;
    if (preview.output.rank == all->streak.scout_rank && !all->streak.has_scouted) {
        all->streak.has_scouted = true;
        return;
    }
    if (preview.output.rank != all->streak.scout_rank) all->streak.scanned_rank = preview.output.rank - 1;
    single_out_before(all, preview.output.rank, request);
}

void refusals_on_preview_refused(struct refusals *all, uint64_t rank, uint64_t request)
{
    if (rank > all->accused_rank) on_first_refusal(all, request);
    if (rank != all->streak.scout_rank && rank > all->streak.scanned_rank) all->streak.scanned_rank = rank;
}

bool refusals_was_previewed(const struct refusals *all, uint64_t rank, uint64_t identity)
{
    for (uint32_t i = 0; i < all->previews_count && i < REFUSALS_PREVIEWS_MAX; i++)
        if (all->previews[i].output.rank == rank && all->previews[i].identity == identity) return true;
    return false;
}

void refusals_free(struct refusals *all)
{
    free(all->by_key);
}
