/* The control loop's part of tracing. It stores a pipeline's most recently traced inputs for clients that poll them.
 * Clients with the same topic filter share one trace. */

#include "common/base/clock.h"
#include "common/model/outcome.h"
#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/json/value.h"
#include "worker/host/host_internal.h"
#include "worker/runtime/inspect/trace.h"
#include "worker/runtime/inspect/trace_delivery.h"

#define RECORDS_MAX 512u
#define IDLE_TIMEOUT_MS 5000u /* Tracing stops after this long without a request. */

struct trace {
    struct trace *next;
    struct trace_selection *selection;
    char *records[RECORDS_MAX]; /* Ring buffer of JSON objects. Unused elements are NULL. */
    enum report_kind kinds[RECORDS_MAX]; /* Whether each element is an input or a delivery. */
    uint64_t count; /* Total number of traced inputs and deliveries. */
    uint64_t stopped; /* Traced inputs that an operator buffered, but whose result was filtered out. */
    uint64_t epoch; /* The counters restart with each epoch. */
    struct host_counts counts; /* The counters at the last request, or when the runner closed. */
};

static bool has_filter(const struct trace *trace)
{
    return trace->selection->filter[0] != '\0';
}
static uint64_t expiry_ms(const struct trace *trace)
{
    return atomic_load_explicit(&trace->selection->until_ms, memory_order_relaxed);
}
static bool is_active(const struct trace *trace)
{
    return expiry_ms(trace) > clock_monotonic_ms();
}
static struct trace *find_trace(struct trace *trace, struct text filter)
{
    while (trace != NULL && !text_equal(text_of(trace->selection->filter), filter)) trace = trace->next;
    return trace;
}

static void remove_trace(struct trace **link)
{
    struct trace *trace = *link;
    *link = trace->next;
    for (uint32_t i = 0; i < RECORDS_MAX; i++) free(trace->records[i]);
    trace_selection_release(trace->selection);
    free(trace);
}
static void remove_expired(struct trace **link)
{
    while (*link != NULL) {
        if (is_active(*link))
            link = &(*link)->next;
        else
            remove_trace(link);
    }
}
void slot_trace_free(struct pipeline_slot *slot)
{
    while (slot->traces != NULL) remove_trace(&slot->traces);
    while (slot->ended_traces != NULL) remove_trace(&slot->ended_traces);
}

/* Deliveries are sampled independently of their inputs, so only the trace without a filter shows them. */
static bool is_for(const struct runner_report *report, const struct trace *trace)
{
    return report->kind == REPORT_TRACED ? report->selection_id == trace->selection->id : !has_filter(trace);
}
void slot_on_traced(struct pipeline_slot *slot, struct runner_report *report)
{
    struct trace *trace = slot->traces;
    while (trace != NULL && !is_for(report, trace)) trace = trace->next;
    if (trace == NULL || report->runner->epoch != trace->epoch) return;
    trace->kinds[trace->count % RECORDS_MAX] = report->kind;
    char **element = &trace->records[trace->count++ % RECORDS_MAX];
    trace->stopped += report->number;
    free(*element);
    *element = text_builder_take(&report->text);
}

static uint32_t count_traced(const struct host *host, uint32_t thread_index)
{
    uint32_t count = 0;
    MAP_EACH (item, &host->slots) {
        const struct pipeline_slot *slot = item->value;
        for (const struct trace *trace = slot->traces; trace != NULL; trace = trace->next)
            count += slot->thread_index == thread_index && is_active(trace);
    }
    return count;
}
static uint32_t count_filters(const struct trace *trace)
{
    uint32_t count = 0;
    for (; trace != NULL; trace = trace->next) count += has_filter(trace);
    return count;
}
/* Starts the trace of `filter` or extends it to until_ms. */
static int keep_tracing(struct pipeline_slot *slot, struct text filter, uint64_t until_ms)
{
    struct runner *runner = slot->runner;
    struct trace *trace = find_trace(slot->traces, filter);
    bool is_new = trace == NULL;
    if (is_new && filter.length > 0 && count_filters(slot->traces) >= LIMIT_TRACE_FILTERS_MAX) return ERR_FULL;
    if (is_new) {
        trace = mem_zalloc(sizeof *trace);
        trace->selection = trace_selection_new(++slot->last_selection_id, filter);
        trace->next = slot->traces;
        slot->traces = trace;
    }
    trace->epoch = runner->epoch;
    atomic_store_explicit(&trace->selection->until_ms, until_ms, memory_order_relaxed);
    atomic_store_explicit(&runner->shared.traced_count, count_traced(slot->host, slot->thread_index),
                          memory_order_relaxed);
    if (!has_filter(trace)) {
        atomic_store_explicit(&runner->shared.traced_until_ms, until_ms, memory_order_relaxed);
        runner_post(runner, trace_delivery_poll);
    }
    /* The data thread may have freed the tracer of an old trace just before its expiry was extended. */
    int rc = trace_selection_is_shared(trace->selection) ? 0 : tracer_start(runner, trace->selection);
    if (rc != 0 && is_new) remove_trace(&slot->traces);
    return rc;
}

void slot_trace_end(struct pipeline_slot *slot, const struct host_counts *counts)
{
    remove_expired(&slot->traces);
    if (slot->traces == NULL) return;
    while (slot->ended_traces != NULL) remove_trace(&slot->ended_traces);
    for (struct trace *trace = slot->traces; trace != NULL; trace = trace->next) trace->counts = *counts;
    slot->ended_traces = slot->traces;
    slot->traces = NULL;
}
void slot_trace_resume(struct pipeline_slot *slot)
{
    for (const struct trace *ended = slot->ended_traces; ended != NULL; ended = ended->next)
        if (is_active(ended) && keep_tracing(slot, text_of(ended->selection->filter), expiry_ms(ended)) != 0) return;
}

static void put_outcomes(const struct trace *trace, struct json_writer *w)
{
    const struct host_counts *c = &trace->counts;
    uint64_t outcomes[OUTCOME_COUNT] = {[OUTCOME_EMITTED] = c->events_matched - c->events_buffered,
                                        [OUTCOME_SKIPPED] = c->events_unrouted,
                                        [OUTCOME_BUFFERED] = c->events_buffered,
                                        [OUTCOME_FILTERED] =
                                            c->events_filtered - c->events_of_others - c->events_unrouted,
                                        [OUTCOME_REJECTED] = c->events_dead_lettered,
                                        [OUTCOME_FAILED] = c->events_failed};
    for (size_t i = 0; i < OUTCOME_COUNT && has_filter(trace); i++)
        outcomes[i] = atomic_load_explicit(&trace->selection->outcomes[i], memory_order_relaxed);
    uint64_t stopped = trace->stopped < outcomes[OUTCOME_BUFFERED] ? trace->stopped : outcomes[OUTCOME_BUFFERED];
    outcomes[OUTCOME_BUFFERED] -= stopped;
    outcomes[OUTCOME_FILTERED] += stopped;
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
    if (slot != NULL) remove_expired(&slot->traces);
    /* An active trace continues while a connection is down, to show the pending deliveries. */
    if (rc == ERR_BUSY && slot->traces != NULL && slot->runner != NULL && !slot->is_runner_closing) rc = 0;
    if (rc == 0) rc = keep_tracing(slot, after.filter, clock_monotonic_ms() + IDLE_TIMEOUT_MS);
    if (rc != 0) return rc;
    struct trace *trace = find_trace(slot->traces, after.filter);
    runner_counts(slot->runner, &trace->counts);
    put_trace(trace, after, w);
    return 0;
}
int host_trace_rest(const struct host *host, const char *pipeline_id, struct host_trace_cursor after,
                    struct json_writer *w)
{
    const struct pipeline_slot *slot = host_slot(host, pipeline_id);
    const struct trace *trace = slot == NULL ? NULL : find_trace(slot->ended_traces, after.filter);
    if (trace == NULL || trace->epoch != after.epoch) return ERR_NOT_FOUND;
    put_trace(trace, after, w);
    return 0;
}
