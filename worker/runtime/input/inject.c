/* Runs injected events. Each logged event carries the idempotency key of its request, so any prefix of the log shows
 * how far the request got. A retry continues from there. Injections run one after another, so a concurrent duplicate
 * finds the result of the first request. */
#include "common/base/clock.h"
#include "worker/runtime/runtime.h"
#include "worker/runtime/inspect/trace.h"

static void run_event(struct instance *instance, const struct input_record *event, struct injection *injection)
{
    struct pipeline_result result;
    struct text_builder *outputs = &injection->outputs;
    size_t outputs_at = outputs->length;
    instance->data->injection = injection;
    instance->data->logged_ms = event->number;
    activity_begin(&instance->data->owner);
    if (instance->data->tracer != NULL) trace_event(instance, event->topic, event->payload, event->number);
    pipeline_inject(instance->pipeline, event->topic, event->payload, event->number, &result);
    activity_end();
    instance->data->injection = NULL;
    struct injection_counts counts = {.failed =
                                          result.outcome == PIPELINE_REJECTED || result.outcome == PIPELINE_FAILED,
                                      .unrouted = result.outcome == PIPELINE_UNROUTED};
    counts.accepted = injection_processed(counts) == 0;
    injection_counts_add(&injection->counts, counts);
    injection_keys_add(&instance->data->injection_keys, event->headers, event->position.offset, event->number, counts,
                       text_slice(text_builder_cstr(outputs) + outputs_at, outputs->length - outputs_at));
}

void instance_replay_event(struct instance *instance, const struct input_record *event)
{
    struct injection injection = {0};
    run_event(instance, event, &injection);
    text_builder_free(&injection.outputs);
}

/* Starts the injection with the result of the earlier attempts. */
static int resume(const struct instance *instance, struct injection *injection, struct text tag)
{
    const struct injection_key *key =
        injection_keys_find(&instance->data->injection_keys, tag, timekeeping_peek(instance));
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

/* An injection normally waits for the input backlog, but not during a pause or a close. */
static uint64_t event_time_ms(struct instance *instance)
{
    const struct cursor *cursor = &instance->member->cursor;
    uint64_t now_ms = cursor->is_behind ? 0 : timekeeping_read(instance);
    return cursor->is_behind ? cursor->time_ms : now_ms; /* Reading the clock can make a member fall behind. */
}

bool instance_inject_slice(struct instance *instance, struct injection *injection)
{
    uint64_t start_ns = clock_monotonic_ns(), first_step = pipeline_steps(instance->pipeline);
    if (injection->removes_alarm) {
        injection->counts.accepted = instance_remove_alarm(instance, injection->alarm_id, event_time_ms(instance));
        return true;
    }
    struct text tag = instance->is_stateful ? text_builder_view(&injection->tag) : TEXT("");
    if (injection_processed(injection->counts) == 0) injection->result = resume(instance, injection, tag);
    uint64_t i = injection_processed(injection->counts);
    if (injection->result != 0 || i >= injection->events_count) {
        /* The standby may have taken over and know more, so the response waits for its acknowledgement. */
        if (primary_awaits_standby(instance->replication)) primary_ping(instance->replication);
        return true;
    }
    for (; i < injection->events_count && pipeline_steps(instance->pipeline) - first_step < SLICE_STEPS; i++) {
        struct text fields = injection->events[i].fields;
        struct input_record event = {.kind = INPUT_EVENT,
                                     .number = event_time_ms(instance),
                                     .position.offset = i,
                                     .topic = injection->events[i].type,
                                     .payload = bytes_of(fields.data, fields.length),
                                     .headers = tag};
        instance_log(instance, event);
        run_event(instance, &event, injection);
    }
    injection->processing_us += (clock_monotonic_ns() - start_ns) / 1000;
    return i == injection->events_count;
}
