/* Weighs the refusals and acceptances of a peer, and schedules the previews. */
#include "worker/connectors/api/refusals.h"

#include "common/base/mem.h"

#define STRIKES_MAX 5u
#define STRIKES_AFTER_PREVIEW 3u /* The output has already been refused for seconds. */
#define STRIKE_MS 1000u /* The pause between strikes. */
#define RETRY_MS 200u /* The pause after a refusal that is no strike. */
/* For this long after a dead letter, one strike suffices and previews start at once. Otherwise, regular malformed
 * outputs would each block their key for seconds, and the queue would grow without end. */
#define SELECTIVE_MS 60000u
/* A single acceptance during an outage must not discard a backlog. A preview that has skipped outputs discards none. */
#define UNCONFIRMED_DEAD_LETTERS_MAX 16u
#define OUTAGE_REFUSALS 16u
#define OUTAGE_MS 1000u
/* The pause between rounds of previews doubles within these bounds. A peer that recovers during a round receives one
 * output out of order, so rounds are short and rare. */
#define ROUND_PAUSE_MIN_MS 2000u
#define ROUND_PAUSE_MAX_MS 30000u
#define ROUND_SCANS 8u
#define NEWEST_AFTER_MS 10000u /* The newest output is the last resort, because it probably overtakes good ones. */

bool refusals_is_singled_out(const struct refusals *all, uint64_t rank)
{
    return rank < all->witness.rank &&
           (all->witness.is_confirmed || all->witness.dead_letters < UNCONFIRMED_DEAD_LETTERS_MAX);
}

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

/* The peer's refusals have turned out to be temporary. Only the keys that were blamed for a dead letter stay marked. */
static void restart(struct refusals *all)
{
    for (struct refusal *refusal = all->by_key; refusal < all->by_key + REFUSALS_KEYS; refusal++)
        *refusal = (struct refusal){.strikes = refusal->strikes >= STRIKES_MAX ? STRIKES_MAX : 0};
    all->witness = (struct refusals_witness){0};
    all->selective_until_ms = 0;
}

static void add_witness(struct refusals *all, struct refusals_output output, uint64_t request)
{
    struct refusals_witness *witness = &all->witness;
    all->streak = (struct refusals_streak){0};
    for (uint32_t i = 0; i < all->previews_count && i < REFUSALS_PREVIEWS_MAX; i++)
        if (all->previews[i].output.key == output.key && all->previews[i].output.rank > output.rank)
            all->previews[i].output.rank = 0;
    if (request < all->suspect_request) return;
    witness->is_confirmed |= witness->rank > 0 && request != witness->request;
    if (output.rank < witness->rank) return;
    witness->rank = output.rank;
    witness->request = request;
}

void refusals_on_accepted(struct refusals *all, struct refusals_output output, uint64_t request)
{
    if (refusals_of(all, output.key).rank == output.rank) restart(all);
    if (output.rank < all->witness.covered_rank) all->witness.covered_rank = output.rank;
    add_witness(all, output, request);
    if (all->by_key != NULL) all->by_key[output.key] = (struct refusal){0};
}

/* ---- Refusals ---- */

static void add_suspect(struct refusals *all, uint64_t request)
{
    if (request > all->suspect_request) all->suspect_request = request;
    if (request > all->witness.request) all->witness = (struct refusals_witness){0};
}

static void extend_streak(struct refusals *all, uint64_t now_ms)
{
    struct refusals_streak *streak = &all->streak;
    bool is_selective = now_ms < all->selective_until_ms;
    if (streak->count == 0)
        *streak = (struct refusals_streak){.scanned_rank = all->witness.covered_rank,
                                           .since_ms = now_ms,
                                           .next_round_ms = now_ms + ROUND_PAUSE_MIN_MS,
                                           .scans = is_selective ? OUTAGE_REFUSALS : 0,
                                           .wants_next = is_selective};
    streak->count++;
    if (now_ms < streak->next_round_ms) return;
    uint64_t age_ms = now_ms - streak->since_ms;
    streak->next_round_ms = now_ms + (age_ms < ROUND_PAUSE_MAX_MS ? age_ms : ROUND_PAUSE_MAX_MS);
    streak->scans = ROUND_SCANS;
    streak->wants_next = true;
    streak->wants_newest = age_ms >= NEWEST_AFTER_MS;
}

bool refusals_on_refused(struct refusals *all, struct refusals_output output, uint64_t request, bool blames_key,
                         uint64_t now_ms)
{
    if (all->by_key == NULL) all->by_key = mem_zalloc_array(REFUSALS_KEYS, sizeof *all->by_key);
    struct refusal *refusal = &all->by_key[output.key];
    bool is_new = output.rank != refusal->rank && output.rank >= refusal->covered_rank &&
                  output.rank >= all->witness.covered_rank;
    if (output.rank != refusal->rank && !(blames_key && refusal->strikes >= STRIKES_MAX)) refusal->strikes = 0;
    refusal->rank = output.rank;
    refusal->request = request;
    if (is_new) add_suspect(all, request);
    if (!refusals_is_singled_out(all, output.rank)) extend_streak(all, now_ms);
    if (!refusals_is_due(all, output, now_ms)) return false;
    bool is_strike = !is_new && refusals_is_singled_out(all, output.rank);
    refusal->retry_at_ms = now_ms + (is_strike ? STRIKE_MS : RETRY_MS);
    if (!is_strike || (++refusal->strikes < STRIKES_MAX && (blames_key || now_ms >= all->selective_until_ms)))
        return false;
    refusal->retry_at_ms = 0;
    refusal->covered_rank = all->witness.rank;
    all->witness.dead_letters++;
    all->streak = (struct refusals_streak){0};
    if (!blames_key) all->selective_until_ms = now_ms + SELECTIVE_MS;
    return true;
}

/* ---- Previews ---- */

uint64_t refusals_choose_preview(struct refusals *all, struct refusals_choices choices)
{
    struct refusals_streak *streak = &all->streak;
    if (streak->wants_next && choices.next != 0) {
        streak->wants_next = false;
        if (choices.next > streak->scanned_rank) streak->scanned_rank = choices.next;
        return choices.next;
    }
    if (streak->scans > 0 && choices.unscanned != 0) {
        streak->scans--;
        return streak->scanned_rank = choices.unscanned;
    }
    if (!streak->wants_newest) return 0;
    streak->wants_newest = false;
    return choices.newest;
}

void refusals_on_preview_accepted(struct refusals *all, struct refusals_preview preview, uint64_t request,
                                  bool is_after_edit)
{
    bool has_skipped = preview.output.rank > all->streak.scanned_rank;
    add_witness(all, preview.output, request);
    if (has_skipped) all->witness.dead_letters = UNCONFIRMED_DEAD_LETTERS_MAX;
    all->witness.covered_rank = all->witness.rank;
    all->witness.is_confirmed |= is_after_edit;
    all->previews[all->previews_count++ % REFUSALS_PREVIEWS_MAX] = preview;
    if (all->by_key == NULL) return;
    struct refusal *refusal = &all->by_key[preview.output.key];
    refusal->retry_at_ms = 0;
    if (refusal->strikes < STRIKES_MAX - STRIKES_AFTER_PREVIEW) refusal->strikes = STRIKES_MAX - STRIKES_AFTER_PREVIEW;
}

void refusals_on_inconclusive(struct refusals *all, uint64_t rank, uint64_t request, uint64_t now_ms)
{
    if (rank > all->witness.rank) add_suspect(all, request);
    extend_streak(all, now_ms);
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
