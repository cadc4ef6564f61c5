/* Removes the alarms of a snapshot that the next program does not continue. Only the program that raised an alarm can
 * emit its `removed`, so the snapshot contains that program, and a temporary runner runs it. */
#include "worker/runtime/state/saved_alarms.h"

#include "common/base/clock.h"
#include "common/base/log.h"
#include "common/engine/alarms.h"
#include "worker/buffer/queue.h"
#include "worker/connectors/api/activity.h"
#include "worker/replication/standby.h"
#include "worker/runtime/feed/feed.h"
#include "worker/runtime/feed/feed_data.h"
#include "worker/runtime/output/output_queue.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/runner_data.h"
#include "worker/runtime/state/copy_program.h"
#include "worker/runtime/state/reshard.h"
#include "worker/runtime/state/snapshot.h"

static void log_failure(const struct runner *next, const char *cause)
{
    log_event(EVENT_ALARMS_NOT_REMOVED, "pipeline=%s cause=%s fix=%s", log_quote(next->label), log_quote(cause),
              log_quote("end the alarms of the previous version at their sinks"));
}

/* The outputs get a series of their own, which is the same on every worker that loads this state. */
static void start_series(struct runner *before, const struct runner *next, struct bytes state)
{
    uint64_t seed = text_hash(program_fingerprint(next->program), text_of(next->pipeline_id));
    before->data->last_output_id = (struct output_id){.series = bytes_hash(seed, state.data, state.length)};
}

struct runner *saved_alarms_remove(struct runner *next, struct bytes snapshot, enum saved_state use)
{
    OWNED(text_builder) why = {0};
    struct runner *before;
    struct bytes program, state;
    uint64_t fingerprint;
    if (!snapshot_alarm_program(snapshot, &fingerprint, &program) ||
        (use != SAVED_STATE_RESET && fingerprint == program_fingerprint(next->program)) ||
        !snapshot_engine_state(snapshot, &state))
        return NULL;
    struct runner_spec environment = next->feed->environment;
    environment.state_dir = NULL; /* The program may come from another worker, so its pipeline id must name no file. */
    if (copy_program_build(&before, environment, program, &why) != 0) {
        log_failure(next, text_builder_cstr(&why));
        return NULL;
    }
    runner_require_feed(before);
    standby_start(before->replication);
    start_series(before, next, state);
    before->data->logged_ms = clock_wall_ms();
    activity_begin(&next->data->owner);
    int rc = pipeline_read_state(before->pipeline, state, &why);
    if (rc == 0)
        (void)alarms_remove_edited(before->pipeline, use == SAVED_STATE_RESET ? NULL : next->pipeline,
                                   use == SAVED_STATE_IMPORTED);
    activity_end();
    standby_stop(before->replication);
    if (rc == 0) return before;
    runner_free(before); /* The caller fails to read the state too, and reports that. */
    return NULL;
}

static void copy_outputs(struct runner *next, struct output_queue *from)
{
    struct text connector = text_of(from->connector);
    if (output_queue_find(next, connector) == NULL) {
        log_failure(next, "the new version cannot connect to a sink of the previous one");
        return;
    }
    struct queue *to = &output_queue_named(next, connector)->records;
    for (uint64_t i = 0; i < from->records.count; i++) {
        struct queue_record record;
        if (queue_read(&from->records, i, &record) != 0) {
            log_failure(next, "an output cannot be read from the disk");
            return;
        }
        memcpy(queue_append(to, record.time_ms, (uint32_t)record.content.length), record.content.data,
               record.content.length);
    }
}

void saved_alarms_finish(struct runner *next, struct runner *before)
{
    if (before == NULL) return;
    const struct output_queues *queues = &before->data->queues;
    for (uint32_t i = 0; next != NULL && i < queues->count; i++)
        if (queues->items[i].records.count > 0) copy_outputs(next, &queues->items[i]);
    output_queues_clear(before);
    runner_free(before);
}

void feed_import_share(struct runner *runner, struct bytes snapshot)
{
    const struct reshard *reshard = &runner->reshard;
    if (reshard->shares[reshard->imported].is_heir)
        saved_alarms_finish(runner, saved_alarms_remove(runner, snapshot, SAVED_STATE_IMPORTED));
    reshard_import(runner, snapshot);
}
