/* A takeover from start to end (ADR 13). When a primary and its standby lose each other, either one may be the
 * survivor. The Raft log decides between them.
 *
 * 1. The standby catches up. From then on, the effects of each input wait for its acknowledgement (deferred.c).
 * 2. The primary loses the standby. The effects stay deferred until the coordinators have removed the standby.
 * 3. If the coordinators promote the standby instead, the host stops its acknowledgements. A runner takes over
 *    the feed (edit.c), and sends the queued outputs whose delivery the primary did not report.
 * 4. The runner connects, which takes the sessions from the previous primary. */
#include "worker/runtime/feed/takeover.h"

#include "common/base/mem.h"
#include "worker/replication/primary.h"
#include "worker/runtime/feed/feed_data.h"
#include "worker/runtime/output/deferred.h"
#include "worker/runtime/output/output_queue.h"
#include "worker/runtime/output/send.h"
#include "worker/runtime/report.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/runner_data.h"
#include "worker/runtime/sessions/channel.h"

static void report_standby(struct runner *runner, enum report_kind kind, uint64_t epoch)
{
    struct runner_report *report = mem_zalloc(sizeof *report);
    report->kind = kind;
    report->number = epoch;
    runner_report(runner, report);
}

/* ---- 1. The standby catches up ---- */

void runner_set_standby(struct runner *runner, const struct standby_config *config)
{
    if (!runner_is_closing(runner)) primary_configure(runner->replication, config);
}

void takeover_on_in_sync(struct runner *runner, uint64_t epoch)
{
    report_standby(runner, REPORT_STANDBY_IN_SYNC, epoch);
    EACH_MEMBER (member, runner->feed)
        for (uint32_t i = 0; runner_is_open(member->runner) && i < member->runner->channels_count; i++)
            channel_replicate_hint(member->runner->channels[i]);
}

/* ---- 2. The primary loses its standby ---- */

void takeover_on_lost(struct runner *runner, uint64_t epoch)
{
    report_standby(runner, REPORT_STANDBY_LOST, epoch);
}

/* ---- 3. The promoted standby opens ---- */

void takeover_resume_queue(struct channel *channel)
{
    const struct output_queue *queue = channel_queue(channel);
    channel->data->connection->sink_state = channel->data->sink_state;
    channel_commit(channel, queue->settled_number);
}

/* ---- 4. It takes the sessions ---- */

/* A primary that reconnects is muted until its standby responds. It may have taken the session from a standby that
 * already took over. */
void takeover_on_connected(struct channel *channel)
{
    struct replication *replication = channel->runner->replication;
    channel->data->connections++;
    if (channel->class->source == NULL) return;
    if (!channel->runner->is_member) commit_group_on_connected(&replication->group, &channel->data->window);
    channel->data->connection->is_muted = primary_awaits_standby(replication);
    if (!channel->data->connection->is_muted) return;
    primary_ping(replication);
    defer_unmute(channel);
}
