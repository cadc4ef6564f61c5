/* Checks that a compiled program states how its time passes: the progress of event time (E131), the window of a join
 * (E134), and the time of replayed records (W035). */
#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/vpl/check/check_intent.h"
#include "common/vpl/program/program_time.h"

/* ---- Origins ---- */

struct origins { /* The sources that reach a join or a sequence. */
    const struct stream_decl *source;
    bool has_messages; /* A side has plain messages, and not results. */
    bool has_several;
    bool is_seen[2][LIMIT_VPL_STREAMS_MAX];
};

static void add_origin(struct origins *found, const struct stream_decl *source, bool is_result)
{
    found->has_messages |= !is_result;
    found->has_several |= found->source != NULL && found->source != source;
    found->source = source;
}

/* `is_result` is true if an aggregate lies between the inputs of the stream and the join. */
static void find_origins(const struct ast *ast, const struct stream_decl *stream, bool is_result, struct origins *found)
{
    for (uint32_t i = 0; i < stream->steps.count; i++) {
        const struct step *step = stream->steps.items[i];
        for (uint32_t s = 0; step->stream == PROGRAM_NONE && s < ast->streams.count; s++)
            if (intent_reads_source(stream, step, ast->streams.items[s]))
                add_origin(found, ast->streams.items[s], is_result);
        if (step->is_table || step->stream == PROGRAM_NONE || found->is_seen[is_result][step->stream]) continue;
        found->is_seen[is_result][step->stream] = true;
        const struct stream_decl *input = ast->streams.items[step->stream];
        bool has_aggregate = false;
        for (uint32_t k = 0; k < input->ops.count; k++) has_aggregate |= op_is(&input->ops.items[k], OP_ID_AGGREGATE);
        find_origins(ast, input, is_result || has_aggregate, found);
    }
}

/* ---- Event time ---- */

static bool can_time_out(const struct program_operator *op)
{
    const struct program_alarm *alarm = op->alarm;
    if (op->kind == OPERATOR_DELAY) return true;
    return alarm == NULL ? program_measures_silence(op)
                         : alarm->raise_ms + alarm->clear_ms + alarm->repeat_ms > 0 || alarm->reads_clock ||
                               alarm->raise_held != PROGRAM_NONE || alarm->clear_held != PROGRAM_NONE;
}

static bool is_time_window(const struct program_operator *op)
{
    return op->kind == OPERATOR_WINDOW && op->window->kind == PROGRAM_WINDOW_TIME;
}

/* True if a result or the removal of a row is due at a time at which no event may arrive. */
static bool waits_for_time(const struct program_operator *op)
{
    return can_time_out(op) || is_time_window(op) || op->kind == OPERATOR_TIMER || op->kind == OPERATOR_THROTTLE ||
           (op->kind == OPERATOR_WINDOW && op->window->feeds_alarm) || (op->kind == OPERATOR_LOOKUP && op->number > 0);
}

static bool states_lateness(const struct stream_decl *source)
{
    return check_find_arg(&source->args, "allowed_lateness") != NULL ||
           (source->ops.count > 0 &&
            (op_is(source->ops.items, OP_ID_WATERMARK) || op_is(source->ops.items, OP_ID_ALLOWED_LATENESS)));
}

static void report_progress(struct front *front, const struct stream_decl *source, bool needs_idle, bool needs_lateness)
{
    struct insertion end = intent_new_argument(front, &source->args, source->source_at);
    const char *lateness = needs_lateness ? ", allowed_lateness: 10s" : "";
    const char *live =
        intent_inserted(front, end, front_format(front, "%s%s", lateness, needs_idle ? ", idle: 1m" : ""));
    const char *batched = intent_inserted(front, end, front_format(front, "%s, idle: null", lateness));
    report(front, E131, end.at,
           needs_idle ? front_format(front, "for live devices, %s; for batches and replays, %s", live, batched)
                      : front_format(front, "%s, or use `0s` for a single clock", live),
           "`time:` needs %s%s%s", needs_idle ? "`idle`, because results would wait for the next event" : "",
           needs_idle && needs_lateness ? ", and " : "",
           needs_lateness ? "`allowed_lateness`, because the readings of a slower clock would be dropped" : "");
    intent_keep_argument(front, end, "from",
                         !needs_lateness ? "idle: null"
                         : needs_idle    ? "allowed_lateness: 0s, idle: null"
                                         : "allowed_lateness: 0s");
}

/* The sources of a program share one watermark, for which the longest `idle` counts. */
static void check_idle_mix(struct front *front, const struct ast *ast, int64_t idle_ms)
{
    for (uint32_t s = 0; idle_ms > 0 && s < ast->streams.count; s++) {
        const struct stream_decl *stream = ast->streams.items[s];
        const struct arg *idle = stream->time == NULL ? NULL : check_find_arg(&stream->args, "idle");
        if (idle == NULL || stream->from.idle_ms > 0 || stream->from.is_table_only) continue;
        const char *duration = intent_duration(front, idle_ms);
        report(front, E131, idle->value->at,
               front_format(front, "%s, or use `idle: null` on all sources, or move this source to another file",
                            front_corrected(front, idle->value->from, idle->value->to, duration)),
               "`idle: null` has no effect, because the `idle: %s` of another source applies to the whole file",
               duration);
        report_keeping(front, idle->value->from, idle->value->to, duration,
                       front_format(front, "replace `idle: null` with `idle: %s`", duration));
    }
}

/* With event time, only events move the watermark unless a source sets `idle:`. If no operator waits for a time, the
 * engine can release the waiting events by itself. */
static void check_progress(struct front *front, const struct ast *ast, struct program *program)
{
    const struct stream_decl *source = NULL;
    int64_t idle_ms = 0;
    bool has_idle = false, has_lateness = false, needs_idle = false, needs_lateness = false;
    for (uint32_t s = 0; s < ast->streams.count; s++) {
        const struct stream_decl *stream = ast->streams.items[s];
        if (stream->time == NULL || stream->from.is_table_only) continue;
        source = source == NULL ? stream : source;
        has_idle |= check_find_arg(&stream->args, "idle") != NULL;
        has_lateness |= states_lateness(stream);
        idle_ms = clock_later(idle_ms, stream->from.idle_ms);
    }
    check_idle_mix(front, ast, idle_ms);
    for (uint32_t s = 0; source != NULL && !has_lateness && !needs_lateness && s < ast->streams.count; s++) {
        const struct stream_decl *stream = ast->streams.items[s];
        struct origins origins = {0};
        if (stream->source == SOURCE_JOIN || stream->matches.count > 0) find_origins(ast, stream, false, &origins);
        needs_lateness = origins.has_several;
    }
    for (uint32_t s = 0; source != NULL && s < program->streams_count; s++)
        for (uint32_t i = 0; i < program->streams[s].operators_count; i++) {
            const struct program_operator *op = &program->streams[s].operators[i];
            needs_idle |= !has_idle && waits_for_time(op);
            needs_lateness |= !has_lateness && is_time_window(op);
        }
    program->settles = source != NULL && !has_idle && !needs_idle;
    if (needs_idle || needs_lateness) report_progress(front, source, needs_idle, needs_lateness);
}

/* ---- Joins ---- */

/* Aggregates of one source are triggered by the same messages, so the default pairs them. */
static void check_join_window(struct front *front, const struct ast *ast, const struct stream_decl *stream)
{
    struct origins origins = {0};
    find_origins(ast, stream, false, &origins);
    if (!origins.has_messages && !origins.has_several) return;
    for (uint32_t i = 0; i < stream->ops.count; i++) {
        if (!op_is(&stream->ops.items[i], OP_ID_WINDOW)) continue;
        const struct expr *count = stream->ops.items[i].args.items[0].value;
        report(front, E134, count->at, front_corrected(front, count->from, count->to, "5m"),
               "this join needs a `.window(...)` with a duration");
        report_keeping(front, count->from, count->to, "1m", "use `.window(1m)` for the join");
        return;
    }
    struct insertion end = intent_insertion(front, stream->source_to, stream->source_at);
    const struct op *on = stream->ops.count > 0 && op_is(stream->ops.items, OP_ID_ON) ? stream->ops.items : NULL;
    if (on != NULL && intent_is_one_line(front, end.offset, on->to)) end.offset = on->to;
    report(front, E134, end.at,
           front_format(front, "%s with the longest time between two events that belong together",
                        intent_inserted(front, end, ".window(5m)")),
           "this join needs a `.window(...)`");
    report_keeping(front, end.offset, end.offset, ".window(1m)", "add `.window(1m)` to the join");
}

/* ---- Replays ---- */

static bool measures_time(const struct program_operator *op)
{
    for (uint32_t i = 0; op->kind == OPERATOR_MATCH && i < op->match->steps_count; i++)
        if (op->match->steps[i].within_ms > 0) return true;
    if (op->kind == OPERATOR_WINDOW && (program_window_has_bounds(op->window) || op->window->is_time_weighted))
        return true;
    return op->kind == OPERATOR_JOIN || op->kind == OPERATOR_THROTTLE || can_time_out(op);
}

/* Returns a stream at or downstream of the consumers that measures time, or NULL. `seen` is indexed by stream. */
static const struct program_stream *find_timed(const struct program *program, const struct program_consumer *consumers,
                                               uint32_t count, bool *seen)
{
    for (uint32_t f = 0; f < count; f++) {
        const struct program_stream *stream = &program->streams[consumers[f].stream];
        if (seen[consumers[f].stream] || program_is_table_input(stream, consumers[f].input)) continue;
        seen[consumers[f].stream] = true;
        for (uint32_t i = 0; i < stream->operators_count; i++)
            if (measures_time(&stream->operators[i])) return stream;
        stream = find_timed(program, stream->consumers, stream->consumers_count, seen);
        if (stream != NULL) return stream;
    }
    return NULL;
}

/* A source feeds its own stream, and the streams that read its event type by name. */
static void warn_of_replay(struct front *front, const struct ast *ast, const struct program *program)
{
    for (uint32_t s = 0; s < ast->streams.count; s++) {
        const struct stream_decl *source = ast->streams.items[s];
        if (source->from.start_ms == 0 || source->time != NULL) continue;
        bool *seen = mem_zalloc_array(program->streams_count, sizeof *seen);
        for (uint32_t other = 0; other < ast->streams.count; other++)
            seen[other] = other != s && ast->streams.items[other]->source == SOURCE_FROM;
        const struct program_type *type = &program->types[program->streams[s].inputs[0].type];
        const struct program_stream *timed = find_timed(program, type->consumers, type->consumers_count, seen);
        free(seen);
        if (timed != NULL)
            report(front, W035, source->name.at,
                   "name the field that holds the event time, as in `.from(..., time: ts)`",
                   "`start` replays stored records without `time:`, so stream `%.*s` treats them all as happening now",
                   TEXT_ARGS(timed->name));
    }
}

void check_timing(struct front *front, const struct ast *ast, struct program *program)
{
    check_progress(front, ast, program);
    for (uint32_t s = 0; s < program->streams_count; s++)
        if (ast->streams.items[s]->join.lacks_window && !program->streams[s].operators[0].join->pairs_windows)
            check_join_window(front, ast, ast->streams.items[s]);
    warn_of_replay(front, ast, program);
}
