/* Runs injected events. Each logged event carries the idempotency key of its request, so any prefix of the log shows
 * how far the request got. A retry continues from there. Injections run one after another, so a concurrent duplicate
 * finds the result of the first request. */
#include "worker/runtime/input/inject.h"

#include "common/base/clock.h"
#include "worker/connectors/api/activity.h"
#include "worker/replication/primary.h"
#include "worker/runtime/feed/feed_data.h"
#include "worker/runtime/input/batch.h"
#include "worker/runtime/input/cursor.h"
#include "worker/runtime/input/injection_keys.h"
#include "worker/runtime/input/timekeeping.h"
#include "worker/runtime/inspect/trace.h"
#include "worker/runtime/output/deferred.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/runner_data.h"
#include "worker/runtime/state/alarms.h"

static void run_event(struct runner *runner, const struct input_record *event, struct injection *injection)
{
    struct pipeline_result result;
    struct text_builder *outputs = &injection->outputs;
    size_t outputs_at = outputs->length;
    runner->data->injection = injection;
    runner->data->logged_ms = event->number;
    activity_begin(&runner->data->owner);
    if (runner->data->tracers != NULL) trace_event(runner, event->topic, event->payload, event->number);
    pipeline_inject(runner->pipeline, event->topic, event->payload, event->number, &result);
    activity_end();
    runner->data->injection = NULL;
    struct injection_counts counts = {.failed =
                                          result.outcome == PIPELINE_REJECTED || result.outcome == PIPELINE_FAILED,
                                      .unrouted = result.outcome == PIPELINE_UNROUTED};
    counts.accepted = injection_processed(counts) == 0;
    injection_counts_add(&injection->counts, counts);
    injection_keys_add(&runner->data->injection_keys, event->headers, event->position.offset, event->number, counts,
                       text_slice(text_builder_cstr(outputs) + outputs_at, outputs->length - outputs_at));
}

void runner_replay_event(struct runner *runner, const struct input_record *event)
{
    struct injection injection = {0};
    run_event(runner, event, &injection);
    text_builder_free(&injection.outputs);
}

/* Starts the injection with the result of the earlier attempts. */
static int resume(const struct runner *runner, struct injection *injection, struct text tag)
{
    const struct injection_key *key = injection_keys_find(&runner->data->injection_keys, tag, timekeeping_peek(runner));
    struct injection_tag own;
    if (key == NULL) return 0;
    memcpy(&own, tag.data, sizeof own);
    if (key->tag.hash != own.hash) return ERR_CONFLICT;
    uint64_t processed = injection_processed(key->counts);
    injection->is_replayed = injection->events_count == 0 || injection->events_count == processed;
    if (!injection->is_replayed && key->tag.part != own.part) return ERR_STALE;
    injection->part = key->tag.part;
    injection->counts = key->counts;
    text_append(&injection->outputs, text_builder_view(&key->outputs));
    return 0;
}

/* An injection normally waits for the input queue, but not during a pause or a close. */
static uint64_t event_time_ms(struct runner *runner)
{
    const struct cursor *cursor = &runner->member->cursor;
    uint64_t now_ms = cursor->is_behind ? 0 : timekeeping_read(runner);
    return cursor->is_behind ? cursor->time_ms : now_ms; /* Reading the clock can make a member fall behind. */
}

/* Injects the next events for one slice. Returns true if none remain. */
static bool inject_slice(struct runner *runner, struct injection *injection)
{
    uint64_t start_ns = clock_monotonic_ns(), first_step = pipeline_steps(runner->pipeline);
    if (injection->removes_alarm) {
        injection->counts.accepted = runner_remove_alarm(runner, injection->alarm_id, event_time_ms(runner));
        return true;
    }
    struct text tag = runner->has_feed ? text_builder_view(&injection->tag) : TEXT("");
    if (injection_processed(injection->counts) == 0) injection->result = resume(runner, injection, tag);
    uint64_t i = injection_processed(injection->counts);
    if (injection->result != 0 || i >= injection->events_count) {
        /* The standby may have taken over and know more, so the response waits for its acknowledgement. */
        if (primary_awaits_standby(runner->replication)) primary_ping(runner->replication);
        return true;
    }
    for (; i < injection->events_count && pipeline_steps(runner->pipeline) - first_step < SLICE_STEPS; i++) {
        struct text fields = injection->events[i].fields;
        struct input_record event = {.kind = INPUT_EVENT,
                                     .number = event_time_ms(runner),
                                     .position.offset = i,
                                     .topic = injection->events[i].type,
                                     .payload = bytes_of(fields.data, fields.length),
                                     .headers = tag};
        runner_log(runner, event);
        run_event(runner, &event, injection);
    }
    injection->processing_us += (clock_monotonic_ns() - start_ns) / 1000;
    return i == injection->events_count;
}

void runner_continue_injection(struct runner *runner)
{
    struct injection *injection = runner->data->pending_injection;
    if (inject_slice(runner, injection)) runner->data->pending_injection = injection->next;
    runner_batch_end(runner);
    if (runner->data->pending_injection == injection) return;
    injection->task.run = injection->on_done;
    runner_respond(runner, &injection->task, &injection->result);
}

void runner_finish_injection(struct runner *runner)
{
    while (runner->data->pending_injection != NULL) runner_continue_injection(runner);
}

void runner_inject(struct runner *runner, struct injection *injection)
{
    struct injection **last = &runner->data->pending_injection;
    while (*last != NULL) last = &(*last)->next;
    *last = injection;
    /* An injected event waits for the inputs that arrived before it. */
    if (runner->data->pending_injection == injection && (runner->data->loads.is_active || runner_is_behind(runner)))
        runner_advance_soon(runner);
    else if (runner->data->pending_injection == injection)
        runner_continue_injection(runner);
    if (runner_is_closing(runner)) runner_finish_injection(runner);
}
