/* Every reading of the clock first brings the engine up to date. A stalled process therefore pauses its sources before
 * any overdue timer fires. */
#include "worker/runtime/input/timekeeping.h"

#include <inttypes.h>

#include "common/base/clock.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "worker/runtime/runtime.h"

#define PAUSE_LOG_INTERVAL_MS 60000u

/* ---- Records ---- */
static void submit(struct instance *instance, struct input_record record)
{
    instance->feed->time.records++;
    feed_broadcast(instance->feed, record);
}

/* The engine must not change within a message or during a pause, but the input backlog can. */
static bool accepts_changes(const struct instance *instance)
{
    const struct instance_data *data = instance->data;
    if (data->is_frozen || instance_is_closing(instance)) return false;
    return instance->member->cursor.is_behind || (data->suspended.channel == NULL && !instance_is_halted(instance));
}

/* ---- Listening ---- */
static void submit_listening(struct channel *channel)
{
    struct channel_listening *listening = &channel->data->listening;
    if (listening->applied == listening->observed) return;
    listening->applied = listening->observed;
    submit(channel->instance, (struct input_record){.kind = INPUT_LISTENING,
                                                    .channel = (uint16_t)channel->index,
                                                    .subscription = (uint16_t)listening->observed,
                                                    .number = channel->instance->feed->time.wall_ms});
}

static void report_pause(struct channel *channel)
{
    struct timekeeping *time = &channel->instance->feed->time;
    bool is_connected = channel->data->phase == CHANNEL_READY;
    time->pauses++;
    if (time->monotonic_ms < time->next_pause_log_ms) return;
    time->next_pause_log_ms = time->monotonic_ms + PAUSE_LOG_INTERVAL_MS;
    channel->data->listening.logged_pause_ms = time->monotonic_ms;
    log_event(EVENT_LISTENING_PAUSED, "pipeline=%s connector=%s times=%" PRIu64 " cause=%s fix=%s",
              log_quote(channel->instance->label), channel->name, time->pauses,
              log_quote(is_connected ? "no input or ping response for 2 s" : "disconnected"),
              log_quote(is_connected ? "check the broker, the network, the sinks and the worker's load"
                                     : "check the broker and the network"));
}

static void update_listening(struct channel *channel)
{
    struct channel_listening *listening = &channel->data->listening;
    if (listening->applied == listening->observed) return;
    if (listening->observed == PIPELINE_NOT_LISTENING) {
        report_pause(channel);
    } else if (listening->logged_pause_ms != 0) {
        log_event(EVENT_LISTENING_RESUMED, "pipeline=%s connector=%s paused_ms=%" PRIu64,
                  log_quote(channel->instance->label), channel->name,
                  channel->instance->feed->time.monotonic_ms - listening->logged_pause_ms);
        listening->logged_pause_ms = 0;
    }
    submit_listening(channel);
}

/* ---- Clock readings ---- */
/* Reads both clocks again until no stall lies between the two readings, because a stall would look like a step. */
static void read_clocks(uint64_t *monotonic_ms, uint64_t *wall_ms)
{
    do {
        *monotonic_ms = clock_monotonic_ms();
        *wall_ms = clock_wall_ms();
    } while (clock_monotonic_ms() - *monotonic_ms > LIMIT_CLOCK_STEP_MS / 10);
}

uint64_t timekeeping_peek(const struct instance *instance)
{
    return instance->feed->time.wall_ms + (clock_monotonic_ms() - instance->feed->time.monotonic_ms);
}

uint64_t timekeeping_read(struct instance *instance)
{
    struct timekeeping *time = &instance->feed->time;
    uint64_t monotonic_ms, wall_ms;
    instance = instance->feed->instance;
    if (!accepts_changes(instance)) return timekeeping_peek(instance);
    read_clocks(&monotonic_ms, &wall_ms);
    uint64_t expected_ms = time->wall_ms + (monotonic_ms - time->monotonic_ms);
    if (!time->has_restarted)
        submit(instance, (struct input_record){
                             .kind = INPUT_RESTART, .subscription = instance->handoff.has_gap, .number = expected_ms});
    time->has_restarted = true;
    instance->handoff.has_gap = false;
    /* A pause starts at the previous reading, which is the last time that this thread is known to have run. */
    for (uint32_t i = 0; time->tracked_count > 0 && i < instance->channels_count; i++) {
        struct channel_listening *listening = &instance->channels[i]->data->listening;
        if (monotonic_ms > listening->until_ms) listening->observed = PIPELINE_NOT_LISTENING;
        update_listening(instance->channels[i]);
    }
    time->monotonic_ms = monotonic_ms;
    time->wall_ms = wall_ms;
    if (imaxabs((int64_t)(wall_ms - expected_ms)) > LIMIT_CLOCK_STEP_MS)
        submit(instance,
               (struct input_record){.kind = INPUT_CLOCK_STEP, .position.offset = expected_ms, .number = wall_ms});
    return wall_ms;
}

uint64_t timekeeping_observe(struct channel *channel, enum pipeline_listening state)
{
    struct channel_listening *listening = &channel->data->listening;
    const struct timekeeping *time = &channel->instance->feed->time;
    uint64_t wall_ms = timekeeping_read(channel->instance);
    if (!listening->is_tracked) return wall_ms;
    /* A quiet source only lets other sources advance the watermark, so a single source needs no such records. */
    listening->observed = state == PIPELINE_QUIET && time->tracked_count == 1 ? PIPELINE_LISTENING : state;
    listening->until_ms = time->monotonic_ms + (wall_ms - time->wall_ms) + LISTENING_MS;
    if (accepts_changes(channel->instance)) update_listening(channel);
    return wall_ms;
}

/* A pipeline that reads a log takes no inputs while it is behind, so its engine is up to date here. */
void timekeeping_on_partitions(void *self, struct partition_report report)
{
    const struct channel *channel = self;
    struct instance *instance = channel->instance;
    if (!channel->data->listening.is_tracked || !accepts_changes(instance) ||
        !pipeline_needs_report(instance->pipeline, channel->index, report))
        return;
    uint64_t wall_ms = timekeeping_read(instance);
    submit(instance, (struct input_record){.kind = INPUT_PARTITIONS,
                                           .channel = (uint16_t)channel->index,
                                           .position.offset = report.observed_ms,
                                           .number = wall_ms,
                                           .payload = report.partitions});
}

void timekeeping_queue_clock(struct instance *instance)
{
    uint64_t now_ms = timekeeping_peek(instance);
    member_fall_behind(instance->member, now_ms);
    feed_broadcast(instance->feed, (struct input_record){.kind = INPUT_CLOCK, .number = now_ms});
}

/* A source that was not tracked so far starts with `state`. */
static void track_sources(struct instance *instance, enum pipeline_listening state)
{
    struct timekeeping *time = &instance->feed->time;
    bool needs_listening =
        instance->is_carrier || (instance->is_stateful && pipeline_needs_listening(instance->pipeline));
    time->tracked_count = 0;
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        const struct channel *channel = instance->channels[i];
        struct channel_listening *listening = &channel->data->listening;
        bool was_tracked = listening->is_tracked;
        listening->is_tracked = needs_listening && channel->has_inputs && !channel->is_retired;
        time->tracked_count += listening->is_tracked;
        if (was_tracked && listening->is_tracked) continue;
        bool is_up = listening->is_tracked && channel->data->phase == CHANNEL_READY;
        listening->applied = listening->observed = is_up ? state : PIPELINE_NOT_LISTENING;
        listening->until_ms = clock_monotonic_ms() + LISTENING_MS;
    }
}

static bool must_queue_inputs(const struct instance *instance)
{
    return instance_is_halted(instance) && instance_can_queue_inputs(instance) && !instance->data->is_frozen;
}

/* An engine has a default state for each source that is new to it, so every state is repeated. */
static void repeat_listening(struct instance *instance)
{
    (void)timekeeping_read(instance);
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        struct channel_listening *listening = &instance->channels[i]->data->listening;
        if (!listening->is_tracked) continue;
        listening->applied =
            listening->observed == PIPELINE_NOT_LISTENING ? PIPELINE_LISTENING : PIPELINE_NOT_LISTENING;
        if (accepts_changes(instance)) submit_listening(instance->channels[i]);
    }
}

/* The first message proves that the source was listening. */
static void restart_member(struct instance *instance)
{
    member_fall_behind(instance->member, timekeeping_peek(instance));
    struct input_record restart = {.kind = INPUT_RESTART, .number = instance->member->cursor.time_ms};
    instance_log(instance, restart);
    instance_apply_input(instance, &restart);
    instance_source(instance)->data->listening.is_in_gap = true;
    repeat_listening(instance->feed->instance);
}

void timekeeping_start(struct instance *instance)
{
    struct timekeeping *time = &instance->feed->time;
    if (instance->is_member) {
        restart_member(instance);
        return;
    }
    read_clocks(&time->monotonic_ms, &time->wall_ms);
    time->has_restarted = !instance->is_stateful;
    for (uint32_t i = 0; i < instance->channels_count; i++) instance->channels[i]->data->listening.is_tracked = false;
    track_sources(instance, PIPELINE_NOT_LISTENING);
    if (must_queue_inputs(instance)) member_fall_behind(instance->member, time->wall_ms);
    (void)timekeeping_read(instance);
}

void timekeeping_continue(struct instance *instance)
{
    if (!instance->is_member) {
        instance->feed->time.pauses = 0;
        track_sources(instance, PIPELINE_LISTENING);
    }
    if (must_queue_inputs(instance)) timekeeping_queue_clock(instance);
    repeat_listening(instance->feed->instance);
}

void timekeeping_stop(struct instance *instance)
{
    /* The close would wait in vain for a lost standby to acknowledge the records. */
    if (instance->is_member || instance->feed->time.tracked_count == 0 || !accepts_changes(instance) ||
        primary_phase(instance->replication) == REPLICATION_LOST)
        return;
    (void)timekeeping_read(instance);
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        if (channel_is_continued(instance->channels[i])) continue;
        instance->channels[i]->data->listening.observed = PIPELINE_NOT_LISTENING;
        submit_listening(instance->channels[i]);
    }
    replication_end_group(instance->replication);
}
