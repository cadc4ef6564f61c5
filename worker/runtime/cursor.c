/* Passes the input backlog to the engine. Each input keeps the time of its arrival, and timers fire in between at their
 * own times. The results are therefore those of a pipeline that never fell behind. Primary only. */
#include <errno.h>

#include "worker/runtime/runtime.h"

#define SLICE_RECORDS 4096u
#define CAUGHT_UP_MS 100u /* From this lag on, the engine runs on the current time again. */

/* To the engine, a gap is downtime. The devices were not silent, but the lookup tables may have missed updates. */
static void cross_gap(struct instance *instance, const struct input_record *next, uint64_t sequence)
{
    struct input_record gap = {.kind = INPUT_GAP, .position.offset = sequence - 1, .number = next->number};
    replication_append(instance->replication, &gap);
    (void)timekeeping_apply(instance, &gap);
    instance->feed->backlog.must_restart = false;
    for (uint32_t i = 0; i < instance->channels_count; i++) instance->channels[i]->data->listening.is_in_gap = true;
    tables_start(instance, TABLES_LOADABLE);
}

/* The record that started the listening may have been in the gap. A message proves that its source was listening. */
static void resume_listening(struct channel *channel, uint64_t time_ms)
{
    struct input_record listening = {.kind = INPUT_LISTENING,
                                     .channel = (uint16_t)channel->index,
                                     .subscription = PIPELINE_LISTENING,
                                     .number = time_ms};
    channel->data->listening.is_in_gap = false;
    replication_append(channel->instance->replication, &listening);
    (void)timekeeping_apply(channel->instance, &listening);
}

/* Fires the next timer before `next`, and returns false if there is none. A single jump would skip timer periods. */
static bool fire_timer(struct instance *instance, const struct input_record *next)
{
    uint64_t *cursor_ms = &instance->feed->backlog.position.cursor_ms;
    if (next->kind == INPUT_RESTART) return false;
    uint64_t until_ms = next->kind == INPUT_CLOCK_STEP ? next->position.offset : next->number;
    if (!pipeline_is_behind(instance->pipeline)) {
        int64_t due_ms = pipeline_due_ms(instance->pipeline);
        uint64_t at_ms = due_ms > (int64_t)*cursor_ms ? (uint64_t)due_ms : *cursor_ms + 1;
        if (at_ms >= until_ms) return false;
        *cursor_ms = at_ms;
    }
    instance_advance(instance, *cursor_ms);
    return true;
}

/* The record is removed last, because it points into the backlog. */
static void process(struct instance *instance, struct input_record *record)
{
    struct channel *channel = instance->channels[record->channel];
    if (record->kind == INPUT_MESSAGE && channel->data->listening.is_in_gap) resume_listening(channel, record->number);
    record->queuing = INPUT_DEQUEUED;
    replication_append(instance->replication, record);
    instance_apply_input(instance, record);
    INVARIANT(backlog_remove_first(instance, record->number));
    if (instance->data->has_dead_letters) instance_send_dead_letters(instance);
}

/* Returns false if the backlog cannot be read now. */
static bool step(struct instance *instance)
{
    struct input_backlog *backlog = &instance->feed->backlog;
    struct input_record record;
    uint64_t sequence;
    int rc = backlog_read(instance, 0, &record, &sequence);
    backlog->read_error = rc == ERR_IO ? errno : 0;
    if (rc == ERR_IO) return false;
    if (rc != 0)
        backlog_discard(instance, queue_rest_of_span(&backlog->records, 0),
                        "a file of the input backlog is missing or damaged", DAMAGED_QUEUE_FIX);
    else if (sequence != backlog->position.cursor + 1 || backlog->must_restart)
        cross_gap(instance, &record, sequence);
    else if (!fire_timer(instance, &record))
        process(instance, &record);
    return true;
}

/* A backlog that fills the buffer must still be processed, because nothing else would free that space. */
bool cursor_can_advance(const struct instance *instance)
{
    struct instance_data *data = instance->data;
    return !instance_is_halted(instance) && !data->is_frozen && !data->loads.is_active &&
           deferred_has_capacity(&instance->feed->deferred) &&
           (instance_queues_have_capacity(instance) || instance_queued_outputs(instance) <= SEND_WINDOW);
}

void cursor_advance(struct instance *instance)
{
    struct instance_data *data = instance->data;
    uint64_t first_step = pipeline_steps(instance->pipeline);
    for (uint32_t i = 0; i < SLICE_RECORDS && instance->feed->backlog.records.count > 0 && cursor_can_advance(instance);
         i++) {
        if (pipeline_steps(instance->pipeline) - first_step >= SLICE_STEPS) return;
        if (data->suspended.channel != NULL)
            instance_advance(instance, data->suspended.now_ms);
        else if (!step(instance))
            return;
        /* A damaged file can end the backlog with a gap. The added record then reveals it. */
        const struct backlog_position *position = &instance->feed->backlog.position;
        bool is_lagging =
            position->cursor != position->last || timekeeping_peek(instance) > position->cursor_ms + CAUGHT_UP_MS;
        if (instance->feed->backlog.records.count > 0 || !is_lagging) continue;
        uint64_t cursor_ms = position->cursor_ms;
        timekeeping_queue_clock(instance);
        instance->feed->backlog.position.cursor_ms = cursor_ms;
    }
}
