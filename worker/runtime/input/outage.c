/* The hooks only record what has happened. update() logs it as soon as the engines accept changes. */
#include "worker/runtime/input/outage.h"

#include "common/base/clock.h"
#include "common/base/limits.h"
#include "worker/runtime/feed/members.h"
#include "worker/runtime/input/batch.h"
#include "worker/runtime/sessions/channel.h"

/* A log keeps the inputs of an outage, and a query is repeated. */
static bool is_broker_source(const struct channel *channel)
{
    return channel->runner->has_feed && channel->has_inputs && !channel->is_retired && channel_may_pause(channel);
}

/* A long outage must not outlast the evidence, so its age counts from the start of the outage. */
bool outage_loses_inputs(const struct channel *channel)
{
    if (!is_broker_source(channel)) return false;
    const struct feed *feed = channel->runner->feed;
    uint64_t volatile_ms = channel->data->outage.volatile_ms;
    uint64_t at_ms = feed->outage.since_ms != 0 ? feed->outage.since_ms : feed->time.wall_ms;
    return !channel_upstream(channel)->data->session.is_persistent ||
           (volatile_ms != 0 && at_ms < volatile_ms + LIMIT_VOLATILE_INPUT_MS);
}

static bool is_disconnected(const struct channel *channel)
{
    const struct channel *source = channel_upstream(channel);
    return is_broker_source(channel) && (source->data->outage.connected_ms == 0 || source->data->outage.is_stopped);
}

static bool has_disconnected_source(const struct runner *runner)
{
    for (uint32_t i = 0; i < runner->channels_count; i++)
        if (is_disconnected(runner->channels[i])) return true;
    return false;
}

/* ---- Logging ---- */

/* True if the pipeline needs the record because of this source. */
static bool is_affected(const struct channel *channel, enum pipeline_outage outage)
{
    const struct runner *runner = channel->runner;
    if (outage == PIPELINE_OUTAGE_BEGINS) return is_disconnected(channel) && outage_loses_inputs(channel);
    if (outage == PIPELINE_INPUTS_LOST)
        return runner->feed->outage.is_session_lost ||
               (channel->data->outage.unmarked_ms != 0 && outage_loses_inputs(channel));
    /* An engine can also have missed the end of an earlier outage, for example while it moved to another feed. */
    if (!runner_is_behind(runner)) return !runner->member->is_frozen && pipeline_is_in_outage(runner->pipeline);
    return runner->feed->outage.since_ms != 0 && outage_loses_inputs(channel);
}

/* Returns false if no pipeline needs the record. A loss that shows later still ends at the time of the outage. */
static bool submit(struct feed *feed, enum pipeline_outage outage, uint64_t now_ms)
{
    OWNED(bytes_buffer) members = {0};
    uint64_t time_ms = outage == PIPELINE_OUTAGE_BEGINS ? feed->outage.since_ms : now_ms;
    EACH_READER (member, feed) {
        bool is_listed = false;
        for (uint32_t i = 0; member->runner != NULL && i < member->runner->channels_count; i++) {
            struct channel *channel = member->runner->channels[i];
            if (!is_affected(channel, outage)) continue;
            is_listed = true;
            if (outage != PIPELINE_INPUTS_LOST) continue;
            if (!feed->outage.is_session_lost) time_ms = channel->data->outage.unmarked_ms;
            channel->data->outage.unmarked_ms = 0;
        }
        if (is_listed) bytes_buffer_append(&members, &(uint32_t){member->number}, sizeof(uint32_t));
    }
    if (members.length == 0) return false;
    feed_broadcast(feed, (struct input_record){.kind = INPUT_OUTAGE,
                                               .subscription = (uint16_t)outage,
                                               .position.offset = time_ms,
                                               .number = now_ms,
                                               .payload = bytes_buffer_view(&members)});
    return true;
}

/* A later input that the broker would not queue can still show that the outage has lost inputs. A new rule depends on
 * that, and so does one whose state was saved without `volatile_ms`. */
static void note_unmarked(struct feed *feed, uint64_t now_ms)
{
    if (feed->outage.since_ms == 0 || now_ms <= feed->outage.since_ms + LIMIT_UNMARKED_OUTAGE_MS) return;
    EACH_READER (member, feed)
        for (uint32_t i = 0; member->runner != NULL && i < member->runner->channels_count; i++)
            if (!outage_loses_inputs(member->runner->channels[i]))
                member->runner->channels[i]->data->outage.unmarked_ms = now_ms;
}

/* Returns true if it has logged a record. */
static bool update(struct runner *runner)
{
    struct feed *feed = runner->feed;
    if (!runner->has_feed || runner->is_member || !timekeeping_accepts_changes(runner)) return false;
    uint64_t now_ms = timekeeping_peek(runner);
    bool has_logged =
        feed->outage.since_ms != 0 && !feed->outage.is_logged && submit(feed, PIPELINE_OUTAGE_BEGINS, now_ms);
    has_logged |= submit(feed, PIPELINE_INPUTS_LOST, now_ms);
    feed->outage.is_logged = true;
    feed->outage.is_session_lost = false;
    if (has_disconnected_source(runner)) return has_logged;
    has_logged |= submit(feed, PIPELINE_OUTAGE_ENDS, now_ms);
    note_unmarked(feed, now_ms);
    feed->outage.since_ms = 0;
    return has_logged;
}

static void begin(struct runner *runner, uint64_t since_ms)
{
    struct feed_outage *outage = &runner->feed->outage;
    if (outage->since_ms == 0) outage->since_ms = since_ms;
    outage->is_logged = false;
    if (update(runner)) replication_flush(runner->replication);
}

/* ---- Hooks ---- */

/* The time of a crash is unknown, so the outage begins with the last record that an engine has received. */
void outage_on_start(struct runner *runner)
{
    int64_t last_ms = 0;
    outage_on_converted(runner); /* A pipeline can also get its state from a savepoint of another program. */
    for (uint32_t i = 0; i < runner->channels_count; i++) runner->channels[i]->data->outage.is_stopped = false;
    EACH_READER (member, runner->feed)
        if (member->runner != NULL) last_ms = clock_later(last_ms, pipeline_wall_ms(member->runner->pipeline));
    begin(runner, (uint64_t)last_ms);
}

void outage_on_stop(struct runner *runner)
{
    if (!runner->has_feed) return;
    for (uint32_t i = 0; i < runner->channels_count; i++)
        runner->channels[i]->data->outage.is_stopped = !channel_is_continued(runner->channels[i]);
    if (has_disconnected_source(runner)) begin(runner, timekeeping_peek(runner));
}

void outage_on_connected(struct channel *channel, bool is_session_lost)
{
    if (!is_broker_source(channel)) return;
    channel->data->outage.connected_ms = timekeeping_peek(channel->runner);
    channel->runner->feed->outage.is_session_lost |= is_session_lost;
    if (update(channel->runner)) replication_flush(channel->runner->replication);
}

/* A link can fail long before that is detected. Only the last input shows that it still worked. */
void outage_on_ended(struct channel *channel, enum connection_end end)
{
    struct channel_data *data = channel->data;
    uint64_t alive_ms =
        data->received_wall_ms > data->outage.connected_ms ? data->received_wall_ms : data->outage.connected_ms;
    if (data->outage.connected_ms == 0) return;
    data->outage.connected_ms = 0;
    begin(channel->runner,
          end == CONNECTION_LOST || end == CONNECTION_GONE ? alive_ms : timekeeping_peek(channel->runner));
}

void outage_check(struct runner *runner)
{
    if (update(runner)) runner_batch_end(runner);
}

static void log_at_cursor(struct runner *runner, enum pipeline_outage outage, struct bytes payload)
{
    const struct cursor *cursor = &runner->member->cursor;
    uint64_t now_ms = cursor->is_behind ? cursor->time_ms : clock_wall_ms();
    struct input_record record = {.kind = INPUT_OUTAGE,
                                  .subscription = (uint16_t)outage,
                                  .position.offset = now_ms,
                                  .number = now_ms,
                                  .payload = payload};
    runner_log(runner, record);
    outage_apply(runner, &record);
}

void outage_on_converted(struct runner *runner)
{
    OWNED(bytes_buffer) resets = {0};
    pipeline_take_resets(runner->pipeline, &resets);
    if (resets.length > 0) log_at_cursor(runner, PIPELINE_STATE_RESET, bytes_buffer_view(&resets));
}

void outage_on_discard(struct runner *runner)
{
    log_at_cursor(runner, PIPELINE_INPUTS_LOST, (struct bytes){0});
}

/* ---- Applying and saving ---- */

bool outage_concerns(const struct input_record *record, uint32_t member)
{
    struct bytes members = record->payload;
    for (uint32_t listed; bytes_take(&members, &listed, sizeof listed);)
        if (listed == member) return true;
    return false;
}

void outage_apply(struct runner *runner, const struct input_record *record)
{
    if (record->subscription == PIPELINE_STATE_RESET)
        pipeline_note_reset(runner->pipeline, record->payload, record->number);
    else if (record->payload.length == 0 || outage_concerns(record, runner->member->number))
        pipeline_note_outage(runner->pipeline, record->subscription, record->position.offset, record->number);
}

void outage_write(const struct channel *channel, struct bytes_buffer *out)
{
    bytes_buffer_append(out, &channel->data->outage.volatile_ms, sizeof channel->data->outage.volatile_ms);
    bytes_buffer_append(out, channel->data->session.id, strlen(channel->data->session.id));
}

bool outage_read(const struct runner *runner, struct bytes in)
{
    uint64_t volatile_ms;
    if (!bytes_take(&in, &volatile_ms, sizeof volatile_ms) || volatile_ms > CLOCK_MS_MAX) return false;
    for (uint32_t i = 0; i < runner->channels_count; i++) {
        const struct channel *channel = runner->channels[i];
        if (runner->is_member ? channel->has_inputs
                              : channel_has_session_id(channel, text_slice((const char *)in.data, in.length)))
            channel->data->outage.volatile_ms = volatile_ms;
    }
    return true;
}
