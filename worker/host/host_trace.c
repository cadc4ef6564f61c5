/* The control loop's part of tracing. It stores a pipeline's most recently traced inputs for clients that poll them. */

#include "common/base/clock.h"
#include "common/base/fate.h"
#include "common/base/mem.h"
#include "common/json/value.h"
#include "worker/host/host_internal.h"
#include "worker/host/trace.h"

#define KEPT 256u
#define ASKED_MS 5000u /* Tracing stops after this long without a request. */

struct trace {
    char *inputs[KEPT]; /* Ring buffer of JSON objects. Unused elements are NULL. */
    uint64_t count; /* Total number of traced inputs. */
    uint64_t stopped; /* Traced inputs that an operator buffered, but whose result was filtered out. */
    uint64_t epoch; /* The counters restart with each epoch. */
    uint64_t until_ms; /* Monotonic time at which tracing expires. */
    struct host_counts counts; /* The counters at the last request, or when the instance closed. */
};

static void trace_free(struct trace **trace)
{
    for (uint32_t i = 0; *trace != NULL && i < KEPT; i++) free((*trace)->inputs[i]);
    free(*trace);
    *trace = NULL;
}
void entry_trace_free(struct entry *entry)
{
    trace_free(&entry->trace);
    trace_free(&entry->ended_trace);
}
void entry_on_traced(struct entry *entry, struct instance_report *report)
{
    struct trace *trace = entry->trace;
    if (trace == NULL || report->instance->epoch != trace->epoch) return;
    char **place = &trace->inputs[trace->count++ % KEPT];
    trace->stopped += report->number;
    free(*place);
    *place = text_builder_take(&report->text);
}

static bool is_looked_at(const struct trace *trace) { return trace != NULL && trace->until_ms > clock_monotonic_ms(); }

static uint32_t count_traced(const struct host *host, uint32_t thread_index)
{
    uint32_t count = 0;
    MAP_EACH(item, &host->entries) {
        const struct entry *entry = item->value;
        count += entry->thread_index == thread_index && is_looked_at(entry->trace);
    }
    return count;
}
/* Starts tracing or extends it to until_ms. */
static int keep_tracing(struct entry *entry, uint64_t until_ms)
{
    struct instance *instance = entry->instance;
    if (entry->trace == NULL) entry->trace = mem_zalloc(sizeof *entry->trace);
    bool is_running = entry->trace->until_ms > clock_monotonic_ms();
    entry->trace->epoch = instance->epoch;
    entry->trace->until_ms = until_ms;
    atomic_store_explicit(&instance->traced_until_ms, until_ms, memory_order_relaxed);
    atomic_store_explicit(&instance->traced_count, count_traced(entry->host, entry->thread_index), memory_order_relaxed);
    return is_running ? 0 : tracer_start(instance);
}

void entry_trace_end(struct entry *entry, const struct host_counts *counts)
{
    if (is_looked_at(entry->trace)) {
        trace_free(&entry->ended_trace);
        entry->trace->counts = *counts;
        entry->ended_trace = entry->trace;
        entry->trace = NULL;
    }
    trace_free(&entry->trace);
}
void entry_trace_go_on(struct entry *entry)
{
    if (is_looked_at(entry->ended_trace) && keep_tracing(entry, entry->ended_trace->until_ms) != 0) trace_free(&entry->trace);
}

static void put_fates(const struct trace *trace, struct json_writer *w)
{
    const struct host_counts *c = &trace->counts;
    uint64_t stopped = trace->stopped < c->events_held ? trace->stopped : c->events_held;
    uint64_t fates[FATES] = { [FATE_OUT] = c->events_matched - c->events_held, [FATE_SKIP] = c->events_unrouted, [FATE_HELD] = c->events_held - stopped,
                              [FATE_NO] = c->events_filtered - c->events_of_others - c->events_unrouted + stopped,
                              [FATE_REJECTED] = c->events_dead_lettered, [FATE_FAILED] = c->events_failed };
    json_field_object(w, "fates");
    for (size_t i = 0; i < FATES; i++) json_field_u64(w, fate_names[i], fates[i]);
    json_end_object(w);
}

/* With a partition key, every replica receives every input. Only the replica that processes an input counts it. */
static void put_trace(const struct trace *trace, struct host_trace_place after, struct json_writer *w)
{
    const struct host_counts *counts = &trace->counts;
    uint64_t first = trace->count > KEPT ? trace->count - KEPT : 0;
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
    put_fates(trace, w);
    json_field_array(w, "inputs");
    for (uint64_t at = first; at < trace->count; at++) json_put_raw(w, text_of(trace->inputs[at % KEPT]));
    json_end_array(w);
}
int host_trace(struct host *host, const char *pipeline_id, struct host_trace_place after, struct json_writer *w)
{
    struct instance *instance;
    struct entry *entry = host_entry(host, pipeline_id);
    int rc = host_find_running(host, pipeline_id, &instance);
    if (rc == 0) rc = keep_tracing(entry, clock_monotonic_ms() + ASKED_MS);
    if (rc != 0) return rc;
    instance_counts(instance, &entry->trace->counts);
    put_trace(entry->trace, after, w);
    return 0;
}
int host_trace_rest(const struct host *host, const char *pipeline_id, struct host_trace_place after, struct json_writer *w)
{
    const struct entry *entry = host_entry(host, pipeline_id);
    if (entry == NULL || entry->ended_trace == NULL || entry->ended_trace->epoch != after.epoch) return ERR_NOT_FOUND;
    put_trace(entry->ended_trace, after, w);
    return 0;
}
