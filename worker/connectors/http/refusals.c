/* Counts the refusals of each key. A key keeps its strikes after a dead letter, so that its next outputs do not each
 * wait for several retries. */
#include "worker/connectors/http/refusals.h"

#include "common/base/mem.h"

#define RETRY_MS 1000u
#define STRIKES_MAX 5u
#define PERSISTENT_COUNT 7u /* The backoff between this many connection attempts adds up to about 5 s. */

bool refusals_is_due(const struct refusals *all, uint16_t key, uint64_t position, uint64_t now_ms)
{
    struct refusal refusal = refusals_of(all, key);
    return now_ms >= refusal.retry_at_ms || (refusal.strikes == 0 && refusals_is_singled_out(all, position));
}

bool refusals_is_persistent(const struct refusals *all, uint16_t key)
{
    return refusals_of(all, key).count >= PERSISTENT_COUNT;
}

/* The next refusal of each key counts as its first. */
static void restart(struct refusals *all)
{
    for (uint32_t key = 0; key < REFUSALS_KEYS; key++)
        all->by_key[key] = (struct refusal){.strikes = all->by_key[key].strikes};
}

void refusals_on_accepted(struct refusals *all, uint16_t key, uint64_t position, uint64_t request, bool has_overtaken)
{
    if (all->by_key == NULL) return;
    if (all->by_key[key].count > 0 && all->by_key[key].position == position) restart(all);
    if (request > all->suspect_request && position > all->accepted_position) all->accepted_position = position;
    if (!has_overtaken) {
        refusals_clear(all, key);
        return;
    }
    /* The overtaken output gets one more attempt, in case the server has only just recovered. */
    all->by_key[key].strikes = STRIKES_MAX - 1;
    all->by_key[key].retry_at_ms = 0;
}

bool refusals_on_refused(struct refusals *all, uint16_t key, uint64_t position, uint64_t request, uint64_t now_ms)
{
    if (all->by_key == NULL) all->by_key = mem_zalloc_array(REFUSALS_KEYS, sizeof *all->by_key);
    struct refusal *refusal = &all->by_key[key];
    refusal->request = request;
    refusal->position = position;
    if (refusal->count++ == 0) {
        all->suspect_request = all->requests;
        all->accepted_position = 0;
    }
    if (!refusals_is_due(all, key, position, now_ms)) return false;
    bool is_final = refusals_is_singled_out(all, position) && ++refusal->strikes >= STRIKES_MAX;
    refusal->retry_at_ms = is_final ? 0 : now_ms + RETRY_MS;
    return is_final;
}

void refusals_clear(struct refusals *all, uint16_t key)
{
    all->by_key[key] = (struct refusal){0};
}

void refusals_free(struct refusals *all)
{
    free(all->by_key);
}
