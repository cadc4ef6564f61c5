/* Backlogs may take all of the disk except a reserve and the space of the journals. Histories count as free space. */
#include "worker/buffer/budget.h"

#include "common/base/limits.h"

/* Backlogs may grow this far into the reserve if the rest of the disk is taken. */
#define EXTRA_BYTES (INT64_C(64) << 20)
#define COPIES_PER_STATE 2 /* A journal, and the snapshot that replaces it. */
#define RESERVE_DIVISOR 8 /* The reserve grows by this fraction of the backlogs. */

static int64_t least(int64_t a, int64_t b)
{
    return a < b ? a : b;
}

static int64_t most(int64_t a, int64_t b)
{
    return a > b ? a : b;
}

/* Returns the most room of the last one to two periods. */
static int64_t remember_room(struct disk_budget *budget, int64_t room, uint64_t now_ms)
{
    if (!budget->may_shrink) {
        budget->period_start_ms = now_ms;
    } else if (now_ms - budget->period_start_ms >= BUDGET_PATIENCE_MS) {
        budget->period_start_ms = now_ms;
        budget->most_room[1] = budget->most_room[0];
        budget->most_room[0] = room;
    }
    budget->most_room[0] = most(budget->most_room[0], room);
    return most(budget->most_room[0], budget->most_room[1]);
}

/* The states are reserved instead of the journals, whose normal cycle would otherwise cut an idle backlog. */
void disk_budget_update(struct disk_budget *budget, struct disk_sample sample, uint64_t now_ms)
{
    int64_t needs = COPIES_PER_STATE * sample.states, spare = sample.free + sample.histories;
    int64_t reserve = (int64_t)LIMIT_BUFFER_FREE_DISK_BYTES + sample.backlogs / RESERVE_DIVISOR;
    int64_t room = spare + sample.backlogs + sample.journals - sample.replayed_journals - reserve;
    /* After a loss of room, the backlogs keep their size and can grow a little. A growing state cuts them at once. */
    int64_t held = least(budget->allowed, sample.backlogs + needs + least(EXTRA_BYTES, spare / 2));
    budget->allowed = most(room, least(held, remember_room(budget, room, now_ms)));
    budget->backlog_bytes = most(budget->allowed - needs, least(EXTRA_BYTES, (spare + sample.backlogs) / 2));
    budget->reserve_bytes = reserve + sample.states;
    budget->may_shrink |= sample.backlogs > 0 && sample.backlogs + needs <= room;
}

void disk_budget_adopt(struct disk_budget *budget, int64_t backlog_bytes, int64_t state_bytes)
{
    int64_t bytes = backlog_bytes + COPIES_PER_STATE * state_bytes;
    budget->backlog_bytes += backlog_bytes;
    budget->allowed += bytes;
    budget->most_room[0] += bytes;
}

static int64_t sum_after_cut(const struct backlog_size *sizes, size_t count, int64_t share)
{
    int64_t sum = 0;
    for (size_t i = 0; i < count; i++) sum += sizes[i].is_fixed ? sizes[i].bytes : least(sizes[i].bytes, share);
    return sum;
}

/* Fixed backlogs cannot take everything from the others, which may then use EXTRA_BYTES of the reserve. */
int64_t budget_share(const struct backlog_size *sizes, size_t count, int64_t budget_bytes)
{
    if (count == 0 || sum_after_cut(sizes, count, BUDGET_UNLIMITED) <= budget_bytes) return BUDGET_UNLIMITED;
    int64_t low = most(BUDGET_SHARE_MIN_BYTES, least(EXTRA_BYTES, budget_bytes) / (int64_t)count);
    for (int64_t high = budget_bytes + 1; low + 1 < high;) {
        int64_t share = (low + high) / 2;
        *(sum_after_cut(sizes, count, share) > budget_bytes ? &high : &low) = share;
    }
    return low;
}
