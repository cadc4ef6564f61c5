/* Applies backpressure, runs time-driven work and finishes each batch of inputs. An instance that has used up its slice
 * yields: it pauses its inputs and continues from a timer, after the other pipelines of the thread have run. If it
 * keeps yielding, its engine falls behind and the inputs go to the input backlog. */
#include "common/base/clock.h"
#include "worker/runtime/inspect/trace.h"
#include "worker/runtime/runtime.h"

#define DUE_RETRY_MS 10u /* Retry interval for time-driven work under backpressure. */
#define OVERLOAD_YIELDS 10u /* Consecutive yields after which the inputs no longer wait at the broker. */
/* Publishing counters costs about as much as evaluating an event. If a batch has inputs for more members than this,
 * those without outputs publish their counters after COUNTS_DELAY_MS. */
#define PROMPT_MEMBERS_MAX 8u
#define COUNTS_DELAY_MS 100u

static void on_due(uv_timer_t *timer);

/* A channel that failed to open has no capacity. Otherwise inputs would be acknowledged and their outputs lost. */
static bool channel_has_capacity(const struct channel *channel)
{
    if (channel->is_retired) return true; /* A retired channel receives no new outputs. */
    if (channel->data->connection == NULL) return instance_is_closing(channel->instance);
    return !channel->class->sink->is_full(channel->data->connection);
}

static bool instance_has_capacity(const struct instance *instance)
{
    if (instance->data->is_frozen || instance->data->loads.is_active || instance->member->is_converting) return false;
    if (instance_is_settling(instance) || !deferred_has_capacity(&instance->feed->deferred)) return false;
    if (instance_has_queues(instance)) return instance_queues_have_capacity(instance);
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (!channel_has_capacity(instance->channels[i])) return false;
    return true;
}

static bool engine_can_take(const struct channel *channel)
{
    const struct instance *instance = channel->instance;
    /* An update that precedes a pause finishes draining its retired sessions. */
    bool is_paused = instance->data->is_paused && !channel->is_retired;
    /* A closing source delivers only inputs that it has already acknowledged, which would otherwise be lost. */
    if ((is_paused || instance_must_yield(instance)) && !instance_is_closing(instance)) return false;
    return !pipeline_is_behind(instance->pipeline) && instance_has_capacity(instance);
}

/* Inputs are acknowledged in order, so none may pass a suspended input. */
static bool backlog_can_take(const struct instance *instance)
{
    struct instance_data *data = instance->data;
    if (data->is_frozen || instance_is_settling(instance) || !instance->reads_ahead) return false;
    if (instance_is_closing(instance)) return true;
    return !data->slice.is_yielding && !data->suspended.needs_ack && deferred_has_capacity(&instance->feed->deferred) &&
           instance_queues_have_capacity(instance);
}

bool channel_can_take(void *self)
{
    const struct channel *channel = self;
    struct instance *instance = channel->instance;
    if (UNLIKELY(instance_is_closing(instance)) && channel_is_continued(channel)) return false;
    if (UNLIKELY(instance_is_behind(instance)) ? !backlog_can_take(instance) : !engine_can_take(channel)) return false;
    /* The input may precede the subscription's acknowledgement, so the claim cannot wait for the running state. */
    if (instance->handoff.input_gate == GATE_CLOSED) {
        instance->handoff.input_gate = GATE_REPORTED;
        instance_report_kind(instance, REPORT_INPUT_WAITING);
    }
    return instance->handoff.input_gate == GATE_OPEN;
}

void instance_open_gate(struct instance *instance)
{
    if (instance->handoff.input_gate == GATE_OPEN || instance_is_closing(instance)) return;
    instance->handoff.input_gate = GATE_OPEN;
    if (instance->is_member) instance_batch_end(instance);
    instance_resume_inputs(instance);
}

/* Rearms the timer only if the deadline changed, which most batches do not cause. */
static void instance_set_due(struct instance *instance, uint64_t due_ms)
{
    if (due_ms == instance->data->due_ms || instance_is_closing(instance)) return;
    uint64_t now_ms = timekeeping_peek(instance);
    instance->data->due_ms = due_ms;
    if (due_ms == UINT64_MAX)
        (void)uv_timer_stop(&instance->data->due);
    else
        (void)uv_timer_start(&instance->data->due, on_due, timer_wait_ms(due_ms, now_ms), 0);
}

void instance_advance_soon(struct instance *instance)
{
    instance_set_due(instance, 0);
}

static void start_slice(struct instance *instance)
{
    struct slice *slice = &instance->data->slice;
    *slice = (struct slice){.first_step = instance_steps(instance),
                            .loop_ms = uv_now(&instance->thread->loop),
                            .previous_records = instance->replication->records,
                            .yields = slice->is_yielding ? slice->yields + 1 : 0};
}

static void schedule_catch_up(struct instance *instance)
{
    struct instance_data *data = instance->data;
    /* Only the timer may end a yield, because it also resumes the inputs. */
    data->slice.is_yielding |= primary_is_ahead(instance->replication, 0);
    if (data->slice.is_yielding ||
        (data->is_paused ? data->pending_injection != NULL
                         : cursor_can_advance(instance) && instance->member->read_error == 0))
        instance_set_due(instance, 0);
    else
        instance_set_due(instance, instance_is_halted(instance) || data->is_frozen
                                       ? UINT64_MAX
                                       : timekeeping_peek(instance) + DUE_RETRY_MS);
}

static void instance_schedule_due(struct instance *instance)
{
    struct slice *slice = &instance->data->slice;
    if (UNLIKELY(instance_is_behind(instance))) {
        schedule_catch_up(instance);
        return;
    }
    slice->is_yielding = instance_must_yield(instance) || pipeline_is_behind(instance->pipeline) ||
                         instance->data->pending_injection != NULL || primary_is_ahead(instance->replication, 0);
    if (!slice->is_yielding && slice->loop_ms != uv_now(&instance->thread->loop)) start_slice(instance);
    int64_t due_ms = slice->is_yielding ? 0 : pipeline_due_ms(instance->pipeline);
    instance_set_due(instance, due_ms == INT64_MAX ? UINT64_MAX : (uint64_t)due_ms);
}

void instance_resume_inputs(struct instance *instance)
{
    instance = instance->feed->instance;
    /* The timer finishes the pending work first and then resumes the inputs. */
    if (instance->data->slice.is_yielding && !instance_is_closing(instance)) {
        instance_set_due(instance, 0);
        return;
    }
    /* Resume the sources round-robin, because the first one may use up all the capacity. */
    for (uint32_t i = 0, first = instance->data->last_source + 1; i < instance->channels_count; i++) {
        const struct channel *channel = instance->channels[(first + i) % instance->channels_count];
        if (channel->data->connection != NULL && channel->class->source != NULL)
            channel->class->source->resume(channel->data->connection);
    }
}

static void continue_injection(struct instance *instance)
{
    struct injection *injection = instance->data->pending_injection;
    if (instance_inject_slice(instance, injection)) instance->data->pending_injection = injection->next;
    instance_batch_end(instance);
    if (instance->data->pending_injection == injection) return;
    injection->task.run = injection->on_done;
    instance_respond(instance, &injection->task, &injection->result);
}

void instance_finish_injection(struct instance *instance)
{
    while (instance->data->pending_injection != NULL) continue_injection(instance);
}

void instance_inject(struct instance *instance, struct injection *injection)
{
    struct injection **last = &instance->data->pending_injection;
    while (*last != NULL) last = &(*last)->next;
    *last = injection;
    /* An injected event waits for the inputs that arrived before it. */
    if (instance->data->pending_injection == injection &&
        (instance->data->loads.is_active || instance_is_behind(instance)))
        instance_set_due(instance, 0);
    else if (instance->data->pending_injection == injection)
        continue_injection(instance);
    if (instance_is_closing(instance)) instance_finish_injection(instance);
}

static bool has_retired_connection(const struct instance *instance)
{
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (instance->channels[i]->is_retired && instance->channels[i]->data->connection != NULL) return true;
    return false;
}

static void catch_up(struct instance *instance)
{
    struct instance_data *data = instance->data;
    primary_flush(instance->replication);
    if (primary_is_ahead(instance->replication, data->slice.previous_records)) {
        instance_set_due(instance, 0);
        return;
    }
    start_slice(instance);
    if (data->is_paused && data->pending_injection != NULL) continue_injection(instance);
    cursor_advance(instance);
    instance_batch_end(instance);
    instance_resume_inputs(instance);
    if (!instance_is_behind(instance)) data->on_caught_up(instance);
}

static bool is_overloaded(const struct instance *instance)
{
    const struct instance_data *data = instance->data;
    return data->slice.yields >= OVERLOAD_YIELDS && data->phase == INSTANCE_RUNNING && !data->is_paused &&
           instance_can_queue_inputs(instance);
}

/* Moves the inputs from the broker's queue to the input backlog. */
static void fall_behind(struct instance *instance)
{
    EACH_READER (member, instance->feed)
        if (!member->is_frozen) member_fall_behind(member, timekeeping_peek(instance));
}

/* Reading the clock can make a member fall behind. */
static void run_timers(struct instance *instance)
{
    uint64_t now_ms = timekeeping_read(instance);
    if (!instance_is_behind(instance) && !instance->is_carrier) instance_advance(instance, now_ms);
    if (is_overloaded(instance) && !instance->is_member) fall_behind(instance);
    instance_batch_end(instance);
}

static void on_due(uv_timer_t *timer)
{
    struct instance *instance = timer->data;
    instance->data->due_ms = UINT64_MAX;
    if (instance_is_closing(instance)) return;
    if (instance_is_behind(instance)) {
        catch_up(instance);
        return;
    }
    bool was_yielding = instance->data->slice.is_yielding, is_injecting = instance->data->pending_injection != NULL;
    if (instance->data->is_paused && !is_injecting && !(was_yielding && has_retired_connection(instance))) return;
    /* Stay at most two slices ahead of the standby, which applies each group of records without yielding. */
    if (was_yielding) primary_flush(instance->replication);
    if (was_yielding && primary_is_ahead(instance->replication, instance->data->slice.previous_records)) {
        instance_set_due(instance, 0);
        return;
    }
    if (is_injecting ? instance->data->loads.is_active : !instance_has_capacity(instance)) {
        instance_set_due(instance, timekeeping_peek(instance) + DUE_RETRY_MS);
        return;
    }
    start_slice(instance);
    if (is_injecting)
        continue_injection(instance);
    else
        run_timers(instance);
    if (was_yielding) instance_resume_inputs(instance);
}

static void report_has_state(struct instance *instance)
{
    if (instance->reshard.phase == RUN_RESHARD_WAITING) return; /* Its empty tables must not count as a copy. */
    instance->handoff.has_reported_state = true;
    instance_report_kind(instance, REPORT_HAS_STATE);
}

/* `delays_counts` leaves the counters to the carrier's timer. The batch must then have produced no outputs. */
static void finish_batch(struct instance *instance, bool delays_counts)
{
    if (!delays_counts) {
        instance_flush(instance);
        instance_publish_counts(instance);
        instance_log_counts(instance);
    }
    if (instance->data->tracer != NULL) trace_flush(instance);
    instance_schedule_due(instance);
    if (!instance->handoff.has_reported_state && pipeline_has_state(instance->pipeline)) report_has_state(instance);
}

static void on_counts_timer(uv_timer_t *timer)
{
    const struct instance *carrier = timer->data;
    feed_publish_counts(carrier->feed);
}

/* Finishes the batch for the members that it has changed. `readers` counts the members that have received messages. */
static void finish_members(struct feed *feed, uint32_t readers)
{
    struct instance *carrier = feed->instance;
    bool may_delay = readers > PROMPT_MEMBERS_MAX && instance_is_open(carrier);
    if (may_delay && !uv_is_active((uv_handle_t *)&carrier->data->counts_timer))
        (void)uv_timer_start(&carrier->data->counts_timer, on_counts_timer, COUNTS_DELAY_MS, 0);
    /* The time is 0 if the messages came from a retired channel. */
    uint64_t received_ns = readers == 0 ? 0 : instance_source(carrier)->data->received_ns;
    double seconds = received_ns == 0 ? 0 : (double)(clock_monotonic_ns() - received_ns) / 1e9;
    EACH_MEMBER (member, feed) {
        bool is_touched = member->is_touched;
        uint32_t inputs = member->batch_inputs;
        member->is_touched = false;
        member->batch_inputs = 0;
        if ((!is_touched && inputs == 0) || !instance_is_open(member->instance)) continue;
        if (inputs > 0 && received_ns != 0 && member->instance->processing_seconds != NULL)
            metric_observe_many(member->instance->processing_seconds, seconds, inputs);
        finish_batch(member->instance, may_delay && !is_touched);
    }
}

/* A batch of one instance can also change the other members, for example through a reading of the clock. */
void instance_batch_end(struct instance *instance)
{
    struct feed *feed = instance->feed;
    uint32_t readers = 0;
    pipeline_batch_end(instance->pipeline);
    EACH_MEMBER (member, feed) {
        readers += member->batch_inputs > 0;
        if ((member->is_touched || member->batch_inputs > 0) && member->instance != instance &&
            instance_is_open(member->instance))
            pipeline_batch_end(member->instance->pipeline);
    }
    (void)feed_limit_queues(feed);
    if (instance->replication->primary != NULL) primary_replicate_hash(instance->replication);
    replication_flush(instance->replication);
    instance->member->is_touched = false;
    finish_batch(instance, false);
    finish_members(feed, readers);
    if (instance_queues_regained_capacity(instance)) instance_resume_inputs(instance);
}

void channel_on_batch_end(void *self)
{
    const struct channel *channel = self;
    channel->instance->data->last_source = channel->index;
    if (channel->instance->is_stateful && !channel->instance->is_carrier)
        channel->data->connection->lookahead =
            pipeline_should_prefetch(channel->instance->pipeline) ? PIPELINE_PREFETCH_DISTANCE : 0;
    instance_batch_end(channel->instance);
}
