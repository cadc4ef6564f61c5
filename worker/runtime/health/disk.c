/* On a full disk, journal_failed names the space that the journal needs, and the discard that would free it. */
#include "worker/runtime/health/disk.h"

#include <errno.h>
#include <inttypes.h>

#include "common/base/shell.h"
#include "worker/buffer/state_dir.h"
#include "worker/replication/journal.h"
#include "worker/runtime/feed/feed_data.h"
#include "worker/runtime/health/conditions.h"
#include "worker/runtime/runner_data.h"

#define MIB (UINT64_C(1) << 20)
#define STEP_MIB 16u /* The margin of a needed size. It is also rounded to this, so that the text rarely changes. */

/* Appends the command that frees `mib` from the largest output queue. Returns false if that is too small. */
static bool append_command(struct text_builder *out, const struct feed *feed, uint64_t mib)
{
    const struct runner *owner = NULL, *named = NULL;
    const struct output_queue *largest = NULL;
    uint64_t largest_bytes = 0;
    EACH_MEMBER (member, feed) {
        const struct runner *runner = member->runner;
        if (runner == NULL) continue;
        if (!runner->is_carrier) named = runner;
        for (uint32_t i = 0; i < runner->data->queues.count; i++) {
            uint64_t bytes = queue_bytes(&runner->data->queues.items[i].records);
            if (bytes <= largest_bytes) continue;
            owner = runner;
            largest = &runner->data->queues.items[i];
            largest_bytes = bytes;
        }
    }
    if (largest == NULL || named == NULL || largest_bytes + STEP_MIB * MIB < mib * MIB || largest_bytes < MIB)
        return false;
    OWNED(text_builder) subject = {0};
    if (!owner->is_carrier) named = owner; /* All members show the queues of their carrier. */
    text_append_format(&subject, "%s/%.*s", named->group, (int)strcspn(named->name, "#"), named->name);
    text_append_cstr(out, ", or to discard the oldest queued outputs, run: perun discard-queue ");
    shell_append_word(out, subject.data);
    text_append_format(out, " %s --oldest %" PRIu64 "MiB --yes", largest->connector, mib);
    return true;
}

static void observe_journal(struct runner *runner)
{
    const struct replication *replication = runner->replication;
    const struct buffer *buffer = &replication->buffer;
    OWNED(text_builder) fix = {0};
    bool has_command = false;
    if (replication->journal_errno == ENOSPC) {
        uint64_t free_bytes = space_measure(state_dir_follow(replication->state_dir));
        uint64_t needed = replication->failed_snapshot_bytes;
        uint64_t mib = ((needed > free_bytes ? needed - free_bytes : 0) / MIB / STEP_MIB + 2) * STEP_MIB;
        text_append_format(&fix, "free %" PRIu64 " MiB of space on the disk of the worker's state directory", mib);
        /* The snapshot of one feed frees enough for the next. */
        has_command =
            buffer->is_writable && space_is_largest(&buffer->claim) && append_command(&fix, runner->feed, mib);
    }
    /* `perun doctor` shows one fix for all pipelines with the same cause. */
    condition_observe(runner, CONDITION_JOURNAL_FAILED, fix.data, "%s (worker %s)%s%s",
                      strerror(replication->journal_errno), runner->worker_id,
                      replication->is_journal_stalled ? "; the pipeline is stalled until the write succeeds" : "",
                      has_command ? "; it has the worker's largest backlog" : "");
}

void disk_check(struct runner *runner)
{
    const struct replication *replication = runner->replication;
    const struct buffer *buffer = &replication->buffer;
    if (replication->journal_errno != 0)
        observe_journal(runner);
    else if (journal_is_sync_hung(replication))
        condition_observe(runner, CONDITION_JOURNAL_FAILED, JOURNAL_SYNC_HUNG_FIX, JOURNAL_SYNC_HUNG " (worker %s)",
                          runner->worker_id);
    if (buffer->error != 0 && buffer->memory_bytes > (3 + buffer->members) * (uint64_t)SEGMENT_BYTES)
        condition_observe(runner, CONDITION_JOURNAL_FAILED,
                          "repair the disk of the worker's state directory, or free space; until then, the backlogs "
                          "of the worker can grow by 64 MiB in memory",
                          "the backlog cannot be written: %s (worker %s)", strerror(buffer->error), runner->worker_id);
}
