/* The control loop's part of tracing. It stores a pipeline's most recently traced inputs for clients that poll them. */

#include "common/base/clock.h"
#include "common/model/outcome.h"
#include "common/base/mem.h"
#include "common/json/value.h"
#include "worker/host/host_internal.h"
#include "worker/runtime/inspect/trace.h"
#include "worker/runtime/inspect/trace_delivery.h"

#define RECORDS_MAX 512u
#define IDLE_TIMEOUT_MS 5000u /* Tracing stops after this long without a request. */

struct trace {
    char *records[RECORDS_MAX]; /* Ring buffer of JSON objects. Unused elements are NULL. */
    enum report_kind kinds[RECORDS_MAX]; /* Whether each element is an input or a delivery. */
    uint64_t count; /* Total number of traced inputs and deliveries. */
    uint64_t stopped; /* Traced inputs that an operator buffered, but whose result was filtered out. */
    uint64_t epoch; /* The counters restart with each epoch. */
    uint64_t until_ms; /* Monotonic time at which tracing expires. */
    struct host_counts counts; /* The counters at the last request, or when the runner closed. */
};

static void trace_free(struct trace **trace)
{
    for (uint32_t i = 0; *trace != NULL && i < RECORDS_MAX; i++) free((*trace)->records[i]);
    free(*trace);
    *trace = NULL;
}
void slot_trace_free(struct pipeline_slot *slot)
{
    trace_free(&slot->trace);
    trace_free(&slot->ended_trace);
}
void slot_on_traced(struct pipeline_slot *slot, struct runner_report *report)
{
    struct trace *trace = slot->trace;
    if (trace == NULL || report->runner->epoch != trace->epoch) return;
    trace->kinds[trace->count % RECORDS_MAX] = report->kind;
    char **element = &trace->records[trace->count++ % RECORDS_MAX];
    trace->stopped += report->number;
    free(*element);
    *element = text_builder_take(&report->text);
}

static bool is_active(const struct trace *trace)
{
    return trace != NULL && trace->until_ms > clock_monotonic_ms();
}

static uint32_t count_traced(const struct host *host, uint32_t thread_index)
{
    uint32_t count = 0;
    MAP_EACH (item, &host->slots) {
        const struct pipeline_slot *slot = item->value;
        count += slot->thread_index == thread_index && is_active(slot->trace);
    }
    return count;
}
/* Starts tracing or extends it to until_ms. */
static int keep_tracing(struct pipeline_slot *slot, uint64_t until_ms)
{
    struct runner *runner = slot->runner;
    if (slot->trace == NULL) slot->trace = mem_zalloc(sizeof *slot->trace);
    bool is_running = slot->trace->until_ms > clock_monotonic_ms();
    slot->trace->epoch = runner->epoch;
    slot->trace->until_ms = until_ms;
    atomic_store_explicit(&runner->shared.traced_until_ms, until_ms, memory_order_relaxed);
    atomic_store_explicit(&runner->shared.traced_count, count_traced(slot->host, slot->thread_index),
                          memory_order_relaxed);
    runner_post(runner, trace_delivery_poll);
    return is_running ? 0 : tracer_start(runner);
}

void slot_trace_end(struct pipeline_slot *slot, const struct host_counts *counts)
{
    if (is_active(slot->trace)) {
        trace_free(&slot->ended_trace);
        slot->trace->counts = *counts;
        slot->ended_trace = slot->trace;
        slot->trace = NULL;
    }
    trace_free(&slot->trace);
}
void slot_trace_resume(struct pipeline_slot *slot)
{
    if (is_active(slot->ended_trace) && keep_tracing(slot, slot->ended_trace->until_ms) != 0) trace_free(&slot->trace);
}

static void put_outcomes(const struct trace *trace, struct json_writer *w)
{
    const struct host_counts *c = &trace->counts;
    uint64_t stopped = trace->stopped < c->events_buffered ? trace->stopped : c->events_buffered;
    uint64_t outcomes[OUTCOME_COUNT] = {[OUTCOME_EMITTED] = c->events_matched - c->events_buffered,
                                        [OUTCOME_SKIPPED] = c->events_unrouted,
                                        [OUTCOME_BUFFERED] = c->events_buffered - stopped,
                                        [OUTCOME_FILTERED] =
                                            c->events_filtered - c->events_of_others - c->events_unrouted + stopped,
                                        [OUTCOME_REJECTED] = c->events_dead_lettered,
                                        [OUTCOME_FAILED] = c->events_failed};
    json_field_object(w, "outcomes");
    for (size_t i = 0; i < OUTCOME_COUNT; i++) json_field_u64(w, outcome_names[i], outcomes[i]);
    json_end_object(w);
}

static void put_records(const struct trace *trace, uint64_t first, enum report_kind kind, struct json_writer *w)
{
    json_field_array(w, kind == REPORT_TRACED ? "inputs" : "deliveries");
    for (uint64_t at = first; at < trace->count; at++)
        if (trace->kinds[at % RECORDS_MAX] == kind) json_put_raw(w, text_of(trace->records[at % RECORDS_MAX]));
    json_end_array(w);
}

/* With a partition key, every replica receives every input. Only the replica that processes an input counts it. */
static void put_trace(const struct trace *trace, struct host_trace_cursor after, struct json_writer *w)
{
    const struct host_counts *counts = &trace->counts;
    uint64_t first = trace->count > RECORDS_MAX ? trace->count - RECORDS_MAX : 0;
    if (after.epoch == trace->epoch && after.count > first) first = after.count;
    /* A new client skips the inputs that were traced before its first request. */
    if (after.epoch == 0) first = trace->count;
    json_field_u64(w, "epoch", trace->epoch);
    json_field_u64(w, "count", trace->count);
    json_field_u64(w, "events_in", counts->events_in - counts->events_in_flight - counts->events_of_others);
    json_field_u64(w, "events_passed", counts->events_matched);
    json_field_u64(w, "events_filtered", counts->events_filtered - counts->events_of_others);
    json_field_u64(w, "events_rejected", counts->events_dead_lettered);
    json_field_u64(w, "events_failed", counts->events_failed);
    put_outcomes(trace, w);
    put_records(trace, first, REPORT_TRACED, w);
    put_records(trace, first, REPORT_TRACED_DELIVERY, w);
}
int host_trace(struct host *host, const char *pipeline_id, struct host_trace_cursor after, struct json_writer *w)
{
    struct runner *runner;
    struct pipeline_slot *slot = host_slot(host, pipeline_id);
    int rc = host_find_running(host, pipeline_id, &runner);
    /* An active trace continues while a connection is down, to show the pending deliveries. */
    if (rc == ERR_BUSY && is_active(slot->trace) && slot->runner != NULL && !slot->is_runner_closing) rc = 0;
    if (rc == 0) rc = keep_tracing(slot, clock_monotonic_ms() + IDLE_TIMEOUT_MS);
    if (rc != 0) return rc;
    runner_counts(slot->runner, &slot->trace->counts);
    put_trace(slot->trace, after, w);
    return 0;
}
int host_trace_rest(const struct host *host, const char *pipeline_id, struct host_trace_cursor after,
                    struct json_writer *w)
{
    const struct pipeline_slot *slot = host_slot(host, pipeline_id);
    if (slot == NULL || slot->ended_trace == NULL || slot->ended_trace->epoch != after.epoch) return ERR_NOT_FOUND;
    put_trace(slot->ended_trace, after, w);
    return 0;
}
