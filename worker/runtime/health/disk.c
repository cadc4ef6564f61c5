/* On a full disk, journal_failed names the space that the journal needs, and the discard that would free it. */
#include "worker/runtime/health/disk.h"

#include <errno.h>
#include <inttypes.h>

#include "common/base/shell.h"
#include "common/model/state_budget.h"
#include "worker/buffer/state_dir.h"
#include "worker/replication/journal.h"
#include "worker/runtime/feed/feed_data.h"
#include "worker/runtime/health/conditions.h"
#include "worker/runtime/runner_data.h"

#define MIB (UINT64_C(1) << 20)
#define STEP_MIB 16u /* The margin of a needed size. It is also rounded to this, so that the text rarely changes. */

struct backlog_choice {
    const struct runner *runner;
    const char *connector;
    uint64_t bytes;
};

static void choose_larger(struct backlog_choice *choice, const struct runner *runner, const char *connector,
                          const struct queue *queue)
{
    uint64_t bytes = queue_bytes(queue);
    if (bytes > choice->bytes) *choice = (struct backlog_choice){runner, connector, bytes};
}

/* Appends the command that frees `mib` from the largest queue. Returns false if that is too small. */
static bool append_command(struct text_builder *out, const struct feed *feed, uint64_t mib)
{
    struct backlog_choice choice = {0};
    const struct runner *named = NULL;
    EACH_MEMBER (member, feed) {
        const struct runner *runner = member->runner;
        if (runner == NULL) continue;
        if (!runner->is_carrier) named = runner;
        if (!runner->is_carrier && member->cursor.is_behind && member->cursor.index == 0)
            choose_larger(&choice, runner, DISCARD_INPUTS, &feed->input_queue.records);
        for (uint32_t i = 0; i < runner->data->queues.count; i++) {
            const struct output_queue *queue = &runner->data->queues.items[i];
            choose_larger(&choice, runner, queue->connector, &queue->records);
        }
    }
    if (named == NULL || choice.runner == NULL || choice.bytes < MIB || choice.bytes / MIB + STEP_MIB < mib)
        return false;
    OWNED(text_builder) subject = {0};
    if (!choice.runner->is_carrier) named = choice.runner; /* All members show the queues of their carrier. */
    text_append_format(&subject, "%s/%.*s", named->group, (int)strcspn(named->name, "#"), named->name);
    text_append_cstr(out, ", or to discard the oldest part of the backlog, run: perun discard-queue ");
    shell_append_word(out, subject.data);
    text_append_format(out, " %s --oldest %" PRIu64 "MiB --yes", choice.connector, mib);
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
