/* Decides when a node withdraws from the cluster because of its disk, and when it returns. */
#include "raft/stall.h"

/* A longer time between two updates is a pause of the process, which does not count against the disk. */
#define UPDATE_GAP_MS_MAX 1000u

void stall_record_commit(struct stall *stall, uint64_t commit_index)
{
    if (commit_index > stall->commit_index) stall->commit_index = commit_index;
}

void stall_record_write(struct stall *stall, uint64_t now_ms)
{
    stall->phase = stall->phase == STALL_OVERDUE ? STALL_RECOVERING : STALL_NONE;
    stall->is_withdrawn = false;
    stall->writing_ms = stall->behind_ms = 0;
    stall->written_at_ms = stall->updated_at_ms = now_ms;
}

/* Measures how long a majority needs to store an entry. */
static void time_commits(struct stall *stall, uint64_t last_index, uint64_t now_ms)
{
    if (stall->timed_index > last_index) stall->timed_index = 0; /* A new leader has removed the entry. */
    uint64_t elapsed_ms = now_ms - stall->timed_since_ms;
    bool is_pending = stall->timed_index > stall->commit_index;
    if (stall->timed_index != 0 && (!is_pending || elapsed_ms > stall->commit_ms)) stall->commit_ms = elapsed_ms;
    if (is_pending) return;
    stall->timed_index = last_index > stall->commit_index ? last_index : 0;
    stall->timed_since_ms = now_ms;
}

void stall_update(struct stall *stall, struct stall_sample sample, uint64_t now_ms)
{
    uint64_t elapsed_ms = now_ms - stall->updated_at_ms;
    if (elapsed_ms > UPDATE_GAP_MS_MAX) elapsed_ms = UPDATE_GAP_MS_MAX;
    bool is_behind = sample.is_writing && sample.stored_index < stall->commit_index;
    stall->updated_at_ms = now_ms;
    stall->writing_ms = sample.is_writing ? stall->writing_ms + elapsed_ms : 0;
    stall->behind_ms = is_behind ? stall->behind_ms + elapsed_ms : 0;
    time_commits(stall, sample.last_index, now_ms);

    /* If all disks are slow, any node can be a whole write behind the others. */
    if (stall->behind_ms > STALL_MS + 2 * stall->commit_ms) stall->phase = STALL_OVERDUE;
    bool is_idle = !sample.is_writing && now_ms - stall->written_at_ms > STALL_MS;
    if (stall->phase == STALL_RECOVERING && (is_idle || !sample.can_others_commit)) stall->phase = STALL_NONE;
    stall->is_withdrawn = stall->phase == STALL_OVERDUE && sample.can_others_commit;
    if (stall->is_withdrawn) stall->timed_index = 0; /* A withdrawn node receives no commit index. */
}

bool stall_should_report(const struct stall *stall)
{
    return stall->phase != STALL_NONE || stall->writing_ms >= STALL_REPORT_MS;
}
