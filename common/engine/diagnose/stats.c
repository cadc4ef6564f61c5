/* Per-operator statistics, which show users where events are filtered or buffered. Operators that always forward their
 * input are omitted because their counts would equal those of their neighbors, unless they can count mistyped values.
 *
 * The consumer index skips the first condition of a stream for most events. The input count of that condition is
 * therefore derived from the counts of the stream's sources. */
#include "common/base/mem.h"
#include "common/engine/time/ordering.h"

#define EXPIRY_HORIZON_MS 3600000 /* See pipeline_footprint.expiring_bytes. */

struct stats_entry {
    uint32_t stream;
    struct stage *stage; /* NULL if this entry covers all sources, or all merge conditions, of the stream. */
    bool is_merge;
};

/* ---- Selecting the operators to report ---- */
static bool has_source(const struct program_stream *stream)
{
    for (uint32_t i = 0; i < stream->inputs_count; i++)
        if (stream->inputs[i].kind == PROGRAM_INPUT_FROM) return true;
    return false;
}

static bool has_branches(const struct program_stream *stream)
{
    for (uint32_t i = 0; i < stream->inputs_count; i++)
        if (stream->inputs[i].code.count > 0) return true;
    return false;
}

static bool has_stats(const struct stage *stage)
{
    return stage->class != NULL || stage->op->kind == OPERATOR_LOOKUP || stage->op->kind == OPERATOR_WHERE ||
           stage->op->kind == OPERATOR_PROCESS || stage->op->kind == OPERATOR_UNNEST;
}

void stats_open(struct pipeline *p)
{
    const struct program *program = p->program;
    uint32_t capacity = 0;
    for (uint32_t s = 0; s < program->streams_count; s++) capacity += 2 + program->streams[s].operators_count;
    p->stats.merges = mem_zalloc_array(program->streams_count + 1, sizeof *p->stats.merges);
    p->stats.entries = mem_zalloc_array(capacity + 1, sizeof *p->stats.entries);
    for (uint32_t s = 0; s < program->streams_count; s++) {
        if (has_source(&program->streams[s]))
            p->stats.entries[p->stats.entries_count++] = (struct stats_entry){.stream = s};
        if (has_branches(&program->streams[s]))
            p->stats.entries[p->stats.entries_count++] = (struct stats_entry){.stream = s, .is_merge = true};
        for (uint32_t i = 0; i < program->streams[s].operators_count; i++) {
            struct stage *stage = &p->stages.by_stream[s][i];
            stage->counts_passing = !has_stats(stage) && mistyped_is_possible(program, stage->op);
            if (has_stats(stage) || stage->counts_passing)
                p->stats.entries[p->stats.entries_count++] = (struct stats_entry){.stream = s, .stage = stage};
        }
    }
}

void stats_close(struct pipeline *p)
{
    free(p->stats.entries);
    free(p->stats.merges);
}

uint32_t pipeline_operators_count(const struct pipeline *p)
{
    return p->stats.entries_count;
}

/* ---- Functions for the pipeline's thread ---- */
const struct pipeline_counters *pipeline_counters(const struct pipeline *p)
{
    return &p->counters;
}

static struct pipeline_mismatch mismatch_of(const struct pipeline *p, const struct source *source)
{
    return (struct pipeline_mismatch){.stream = p->program->streams[source->stream].name,
                                      .filter = source->from->topic,
                                      .expected = p->routes.types[source->type].type,
                                      .received = {source->mismatch.type, source->mismatch.type_length}};
}

bool pipeline_next_unused_source(const struct pipeline *p, uint32_t *at, struct pipeline_mismatch *out)
{
    while (*at < p->routes.sources_count) {
        const struct source *source = &p->routes.sources[(*at)++];
        if (source->canonical != source || source->events_out > 0 || tables_have_rows_of(p, *at - 1)) continue;
        *out = mismatch_of(p, source);
        if (source->mismatch.is_routed) out->received = (struct text){0};
        return true;
    }
    return false;
}

bool pipeline_next_mismatch(struct pipeline *p, struct pipeline_mismatch *out)
{
    for (uint32_t i = 0; p->input.has_mismatch && i < p->routes.sources_count; i++) {
        struct source *source = &p->routes.sources[i];
        if (source->mismatch.state != MISMATCH_FOUND) continue;
        source->mismatch.state = MISMATCH_DONE;
        if (source->events_out > 0) continue;
        *out = mismatch_of(p, source);
        return true;
    }
    p->input.has_mismatch = false;
    return false;
}

uint64_t pipeline_measure(struct pipeline *p)
{
    uint64_t rejected = 0;
    for (uint32_t i = 0; i < p->stages.stateful_count; i++) {
        struct stage *stage = p->stages.stateful[i];
        uint32_t partitions = stage->class == &lookup_class ? table_rows_count(stage) : stage->store.count;
        atomic_store_explicit(&stage->partitions, partitions, memory_order_relaxed);
        atomic_store_explicit(&stage->bytes, stage->store.pool.logical_bytes, memory_order_relaxed);
        atomic_store_explicit(&stage->rejected, stage->store.rejected, memory_order_relaxed);
        rejected += stage->store.rejected;
    }
    return rejected;
}

uint64_t pipeline_memory_bytes(const struct pipeline *p)
{
    return p->budget.used_bytes;
}

struct pipeline_footprint pipeline_footprint(const struct pipeline *p)
{
    uint64_t other_bytes = pipeline_runtime_bytes(p);
    struct pipeline_footprint sum = {p->budget.used_bytes, other_bytes, other_bytes, 0};
    for (uint32_t i = 0; i < p->stages.stateful_count; i++) {
        const struct store *store = &p->stages.stateful[i]->store;
        sum.state_bytes += store_resident_bytes(store);
        sum.snapshot_bytes += store_snapshot_bytes(store);
        int64_t now_ms = p->stages.stateful[i]->now_ms;
        if (store->timers_count > store->count / 2 &&
            (now_ms > INT64_MAX - EXPIRY_HORIZON_MS || store_may_be_due(store, now_ms + EXPIRY_HORIZON_MS)))
            sum.expiring_bytes += store->pool.logical_bytes;
    }
    if (sum.expiring_bytes > sum.charged_bytes) sum.expiring_bytes = sum.charged_bytes;
    return sum;
}

void pipeline_set_runtime_bytes(struct pipeline *p, uint64_t bytes)
{
    p->budget.used_bytes += bytes - pipeline_runtime_bytes(p);
    atomic_store_explicit(&p->runtime_bytes, bytes, memory_order_relaxed);
}

/* ---- Functions for any thread ---- */
uint64_t pipeline_runtime_bytes(const struct pipeline *p)
{
    return atomic_load_explicit(&p->runtime_bytes, memory_order_relaxed);
}

uint64_t pipeline_budget_bytes(const struct pipeline *p)
{
    return p->budget.limit_bytes;
}

static uint64_t counter_load(const _Atomic uint64_t *number)
{
    return atomic_load_explicit(number, memory_order_relaxed);
}

static const struct source *source_of(const struct pipeline *p, uint32_t stream, uint32_t input)
{
    uint32_t source = p->routes.source_of_input[p->routes.inputs_first[stream] + input];
    return source == PROGRAM_NONE ? NULL : p->routes.sources[source].canonical;
}

static void add_mistyped(const struct mistyped *mistyped, struct pipeline_operator *out)
{
    out->mistyped = mistyped->count;
    out->mistyped_fix = mistyped->fix;
}

static void add_stage(const struct pipeline *p, const struct stage *stage, struct pipeline_operator *out)
{
    const struct program_stream *stream = &p->program->streams[stage->stream];
    /* Read the output count first so that it does not get ahead of the input count. */
    out->events_out = counter_load(&stage->events_out);
    out->events_in = counter_load(&stage->events_in);
    if (stage->counts_passing) out->events_out = out->events_in;
    add_mistyped(&stage->mistyped, out);
    out->partitions = counter_load(&stage->partitions);
    out->bytes = counter_load(&stage->bytes);
    if (stage->ordering != NULL)
        out->bytes += counter_load(&stage->ordering->buffer.bytes) + counter_load(&stage->ordering->clocks.bytes);
    out->unknown = counter_load(&stage->events_unknown);
    out->late = counter_load(&stage->events_late);
    out->counter_drops = counter_load(&stage->counter_drops);
    out->impossible_rises = counter_load(&stage->impossible_rises);
    out->expired = counter_load(&stage->values_expired);
    out->rejected = counter_load(&stage->rejected);
    for (uint32_t i = 0; stage->index == 0 && i < stream->inputs_count; i++) {
        const struct source *source = source_of(p, stage->stream, i);
        if (routes_tests_first_condition(p, stage->stream, i))
            out->events_in +=
                counter_load(source == NULL ? &p->routes.types[stream->inputs[i].type].events : &source->events_out);
    }
}

/* Sums the counters of a stream's sources. */
static void add_sources(const struct pipeline *p, const struct stats_entry *stats_entry, struct pipeline_operator *out)
{
    for (uint32_t i = 0; i < p->program->streams[stats_entry->stream].inputs_count; i++) {
        const struct source *source = source_of(p, stats_entry->stream, i);
        if (source != NULL) out->events_out += counter_load(&source->events_out);
    }
    out->events_in = out->events_out;
}

struct pipeline_operator pipeline_operator(const struct pipeline *p, uint32_t index)
{
    const struct stats_entry *stats_entry = &p->stats.entries[index];
    struct pipeline_operator operator= {.stream = p->program->streams[stats_entry->stream].name, .name = "from"};
    operator.line = p->program->streams[stats_entry->stream].line;
    if (stats_entry->is_merge) {
        operator.name = "merge";
        add_mistyped(&p->stats.merges[stats_entry->stream].mistyped, &operator);
        operator.events_out = counter_load(&p->stats.merges[stats_entry->stream].events_out);
        operator.events_in = counter_load(&p->stats.merges[stats_entry->stream].events_in);
    } else if (stats_entry->stage == NULL) {
        add_sources(p, stats_entry, &operator);
    } else {
        operator.name = stats_entry->stage->op->display_name;
        if (stats_entry->stage->op->line != 0) operator.line = stats_entry->stage->op->line;
        operator.clauses = stats_entry->stage->op->clauses;
        operator.clauses_count = stats_entry->stage->op->clauses_count;
        operator.position = stats_entry->stage->index + 1;
        add_stage(p, stats_entry->stage, &operator);
    }
    return operator;
}

uint32_t pipeline_streams_count(const struct pipeline *p)
{
    return p->program->streams_count;
}

uint64_t pipeline_stream_errors(const struct pipeline *p, uint32_t stream)
{
    return p->vm.work.budgets[stream].faults;
}

uint64_t pipeline_mistyped(const struct pipeline *p)
{
    return p->vm.work.mistyped_total;
}
