/* Per-operator statistics, which show users where events are filtered or buffered. Operators that always forward their
 * input are omitted because their counts would equal those of their neighbors.
 *
 * The feed index skips the first condition of a stream for most events. The input count of that condition is therefore
 * derived from the counts of the stream's sources. */
#include "common/base/mem.h"
#include "worker/engine/streams.h"

struct counting {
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

static bool is_counting(const struct stage *stage)
{
    return stage->class != NULL || stage->op->kind == OPERATOR_WHERE || stage->op->kind == OPERATOR_PROCESS;
}

void counts_open(struct pipeline *p)
{
    const struct program *program = p->program;
    uint32_t most = 0;
    for (uint32_t s = 0; s < program->streams_count; s++) most += 2 + program->streams[s].operators_count;
    p->merges = mem_zalloc_array(program->streams_count + 1, sizeof *p->merges);
    p->counting = mem_zalloc_array(most + 1, sizeof *p->counting);
    for (uint32_t s = 0; s < program->streams_count; s++) {
        if (has_source(&program->streams[s])) p->counting[p->counting_count++] = (struct counting){ .stream = s };
        if (has_branches(&program->streams[s])) p->counting[p->counting_count++] = (struct counting){ .stream = s, .is_merge = true };
        for (uint32_t i = 0; i < program->streams[s].operators_count; i++)
            if (is_counting(&p->stages[s][i])) p->counting[p->counting_count++] = (struct counting){ .stream = s, .stage = &p->stages[s][i] };
    }
}

uint32_t pipeline_operators_count(const struct pipeline *p)
{
    return p->counting_count;
}

/* ---- Functions for the pipeline's thread ---- */
const struct pipeline_counters *pipeline_counters(const struct pipeline *p)
{
    return &p->counters;
}

void pipeline_reset_counters(struct pipeline *p)
{
    p->counters = (struct pipeline_counters){ .last_event_ms = p->counters.last_event_ms };
    p->vm.work.faults = 0;
    for (uint32_t i = 0; i < p->counting_count; i++) {
        struct stage *stage = p->counting[i].stage;
        if (stage != NULL) stage->events_in = stage->events_out = stage->store.evicted = 0;
    }
    for (uint32_t i = 0; i < p->sources_count; i++) p->sources[i].events_in = p->sources[i].events_out = p->sources[i].events_late = 0;
    for (uint32_t i = 0; i < p->sources_count; i++) p->sources[i].mismatch = (struct mismatch){ 0 };
    for (uint32_t i = 0; i < p->program->types_count; i++) p->routes[i].events = 0;
    for (uint32_t i = 0; i < p->program->streams_count; i++) p->merges[i].events_in = p->merges[i].events_out = 0;
}

bool pipeline_next_mismatch(struct pipeline *p, struct pipeline_mismatch *out)
{
    for (uint32_t i = 0; p->has_mismatch && i < p->sources_count; i++) {
        struct source *source = &p->sources[i];
        if (source->mismatch.state != MISMATCH_FOUND) continue;
        source->mismatch.state = MISMATCH_DONE;
        if (source->events_in + source->events_out + source->events_late > 0) continue;
        *out = (struct pipeline_mismatch){ .stream = p->program->streams[source->stream].name,
                                           .filter = source->from->topic, .expected = p->routes[source->type].type,
                                           .received = { source->mismatch.type, source->mismatch.type_length } };
        return true;
    }
    p->has_mismatch = false;
    return false;
}

uint64_t pipeline_measure(struct pipeline *p)
{
    uint64_t evicted = 0;
    for (uint32_t i = 0; i < p->keepers_count; i++) {
        struct stage *stage = p->keepers[i];
        atomic_store_explicit(&stage->partitions, stage->store.count, memory_order_relaxed);
        atomic_store_explicit(&stage->bytes, stage->store.pool.used_bytes, memory_order_relaxed);
        atomic_store_explicit(&stage->evicted, stage->store.evicted, memory_order_relaxed);
        evicted += stage->store.evicted;
    }
    return evicted;
}

uint64_t pipeline_memory_bytes(const struct pipeline *p)
{
    uint64_t bytes = 0;
    for (uint32_t i = 0; i < p->keepers_count; i++) bytes += p->keepers[i]->store.pool.used_bytes;
    return bytes;
}

/* ---- Functions for any thread ---- */
static uint64_t shown(const _Atomic uint64_t *number)
{
    return atomic_load_explicit(number, memory_order_relaxed);
}

static const struct source *source_of(const struct pipeline *p, uint32_t stream, uint32_t input)
{
    uint32_t source = p->source_of_input[p->inputs_first[stream] + input];
    return source == PROGRAM_NONE ? NULL : p->sources[source].same;
}

static void add_stage(const struct pipeline *p, const struct stage *stage, struct pipeline_operator *out)
{
    const struct program_stream *stream = &p->program->streams[stage->stream];
    /* Read the output count first so that it does not get ahead of the input count. */
    out->events_out = shown(&stage->events_out);
    out->events_in = shown(&stage->events_in);
    out->partitions = shown(&stage->partitions);
    out->bytes = shown(&stage->bytes);
    out->evicted = shown(&stage->evicted);
    for (uint32_t i = 0; stage->index == 0 && i < stream->inputs_count; i++) {
        const struct source *source = source_of(p, stage->stream, i);
        if (routes_ask_first(p, stage->stream, i)) out->events_in += shown(source == NULL ? &p->routes[stream->inputs[i].type].events : &source->events_out);
    }
}

/* Sums the counters of a stream's sources. All sources share one reorder buffer, whose size is reported with the first
 * source of the program. */
static void add_sources(const struct pipeline *p, const struct counting *counting, struct pipeline_operator *out)
{
    for (uint32_t i = 0; i < p->program->streams[counting->stream].inputs_count; i++) {
        const struct source *source = source_of(p, counting->stream, i);
        if (source == NULL) continue;
        uint64_t left = shown(&source->events_out), came = shown(&source->events_in), late = shown(&source->events_late);
        out->events_out += left;
        out->events_in += (came > left ? came : left) + late;
        out->late += late;
    }
    if (p->event_time == NULL || counting->stream != p->sources->stream) return;
    out->partitions = shown(&p->event_time->room.partitions);
    out->bytes = shown(&p->event_time->room.bytes);
}

struct pipeline_operator pipeline_operator(const struct pipeline *p, uint32_t index)
{
    const struct counting *counting = &p->counting[index];
    struct pipeline_operator operator = { .stream = p->program->streams[counting->stream].name, .name = "from" };
    operator.line = p->program->streams[counting->stream].line;
    if (counting->is_merge) {
        operator.name = "merge";
        operator.events_out = shown(&p->merges[counting->stream].events_out);
        operator.events_in = shown(&p->merges[counting->stream].events_in);
    } else if (counting->stage == NULL) {
        add_sources(p, counting, &operator);
    } else {
        operator.name = counting->stage->op->word;
        if (counting->stage->op->line != 0) operator.line = counting->stage->op->line;
        operator.clauses = counting->stage->op->clauses;
        operator.clauses_count = counting->stage->op->clauses_count;
        operator.position = counting->stage->index + 1;
        add_stage(p, counting->stage, &operator);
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
