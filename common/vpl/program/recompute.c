/* Checks the sinks of a connector and every operator upstream of them. An operator that is not listed is refused. */
#include "common/vpl/program/recompute.h"

#include "common/base/limits.h"

struct walk {
    const struct program *program;
    bool is_checked[LIMIT_VPL_STREAMS_MAX];
    struct text_builder *why;
};

/* ---- Operators ---- */

/* These functions return NULL, or the older state on which the results depend. */
static const char *window_dependency(const struct program_window *window)
{
    if (window->is_time_weighted) return "the values that time_avg, integral, duration_where and increase carry over";
    switch (window->kind) {
    case PROGRAM_WINDOW_TIME:
        if (window->is_from_first) return "the first event of each key, because of `align: \"first\"`";
        return window->keep > 0 ? "the keys that it retains for `keep`" : NULL;
    case PROGRAM_WINDOW_SESSION:
    case PROGRAM_WINDOW_TRAILING: return NULL;
    case PROGRAM_WINDOW_ALL: return "a running total";
    case PROGRAM_WINDOW_COUNT: return "the number of earlier events";
    case PROGRAM_WINDOW_WHILE: return "the start of the current state";
    case PROGRAM_WINDOW_LATEST: return "the latest value of each id";
    }
    UNREACHABLE();
}

static const char *operator_dependency(const struct program_operator *op)
{
    switch (op->kind) {
    case OPERATOR_WHERE:
    case OPERATOR_SELECT:
    case OPERATOR_EMIT:
    case OPERATOR_PROCESS:
    case OPERATOR_UNNEST:
    case OPERATOR_TO:
    case OPERATOR_PRINT:
    case OPERATOR_LOG:
    case OPERATOR_TAP:
    case OPERATOR_REORDER:
    case OPERATOR_PARTITION_BY: return NULL;
    case OPERATOR_WINDOW: return window_dependency(op->window);
    case OPERATOR_JOIN: return op->join->pairs_windows ? NULL : "earlier events of its other side";
    case OPERATOR_LOOKUP:
        return op->lookup->kind == PROGRAM_TABLE_DERIVED ? "the computed or injected rows of its table" : NULL;
    case OPERATOR_ALARM: return "the state of each alarm";
    default: return "its state from earlier events";
    }
}

static bool check_operator(struct walk *walk, const struct program_stream *stream, const struct program_operator *op)
{
    const char *dependency = operator_dependency(op);
    bool is_early = op->kind == OPERATOR_WINDOW && op->window->early > 0;
    if (dependency == NULL && !is_early) return true;
    text_append_format(walk->why, "`%s` in stream %.*s (line %u) ", op->display_name, TEXT_ARGS(stream->name),
                       op->span.line);
    if (dependency != NULL)
        text_append_format(walk->why,
                           "depends on %s, which can be older than the history; deliver a copy of the program without "
                           "this operator, or correct its rows in the database",
                           dependency);
    else
        text_append_cstr(walk->why, "has early results, which could replace final ones; deliver a copy of the program "
                                    "without `early`");
    return false;
}

/* An input without a source of its own receives the events of its type from all sources. */
static bool check_formats(struct walk *walk, uint32_t type)
{
    const struct program_type *info = &walk->program->types[type];
    for (const struct program_feed *feed = info->feeds; feed < info->feeds + info->feeds_count; feed++) {
        const struct program_stream *stream = &walk->program->streams[feed->stream];
        const struct program_input *input = &stream->inputs[feed->input];
        if (input->kind != PROGRAM_INPUT_FROM) continue;
        const struct codec_type *format = input->from.format.type;
        if (format == NULL || format->ops == NULL || format->ops->state == NULL) continue;
        text_append_format(
            walk->why,
            "the format %s in stream %.*s (line %u) depends on earlier messages, which can be older than "
            "the history; correct the rows in the database",
            format->name, TEXT_ARGS(stream->name), stream->line);
        return false;
    }
    return true;
}

/* Checks the first `count` operators of a stream and the streams that they read. The compiler limits the depth. */
static bool check_upstream(struct walk *walk, const struct program_stream *stream, uint32_t count)
{
    for (uint32_t i = 0; i < count; i++)
        if (!check_operator(walk, stream, &stream->operators[i])) return false;
    for (uint32_t i = 0; i < stream->inputs_count && !program_is_table_input(stream, i); i++) {
        const struct program_input *input = &stream->inputs[i];
        if (input->type != PROGRAM_NONE && !check_formats(walk, input->type)) return false;
        if (input->kind != PROGRAM_INPUT_STREAM || walk->is_checked[input->stream]) continue;
        walk->is_checked[input->stream] = true;
        const struct program_stream *source = &walk->program->streams[input->stream];
        if (!check_upstream(walk, source, source->operators_count)) return false;
    }
    return true;
}

/* ---- Sinks ---- */

/* Returns NULL if a repeated row replaces the stored one, and otherwise the problem and its fix. */
static const char *sink_problem(const struct program_connector *connector, const struct program_sink *sink)
{
    if (text_is(connector->kind, "postgres")) {
        struct text table = sink->pieces[0].literal;
        return table.data[table.length - 1] == ')'
                   ? NULL
                   : "inserts rows, so they would be stored twice; add `upsert:` with the columns of a unique key";
    }
    if (!text_is(connector->kind, "http") || sink->format != CODEC_INFLUX)
        return "cannot replace earlier results; deliver to a PostgreSQL table with `upsert:`, or to InfluxDB with "
               "`format: \"influx\"`";
    if (sink->time.code.count == 0 && !sink->layout.has_window_time)
        return "gives each point a unique time, so the points would be stored twice; add `time:`";
    return NULL;
}

int recompute_check(const struct program *program, struct text name, uint32_t *connector, struct text_builder *why)
{
    struct walk walk = {.program = program, .why = why};
    uint32_t found = PROGRAM_NONE;
    for (const struct program_stream *stream = program->streams; stream < program->streams + program->streams_count;
         stream++)
        for (uint32_t i = 0; i < stream->operators_count; i++) {
            const struct program_sink *sink = &stream->operators[i].sink;
            if (stream->operators[i].kind != OPERATOR_TO ||
                !text_equal(program->connectors[sink->connector].name, name))
                continue;
            found = sink->connector;
            const char *problem = sink_problem(&program->connectors[found], sink);
            if (problem != NULL)
                text_append_format(why, "`to` in stream %.*s (line %u) %s", TEXT_ARGS(stream->name), sink->line,
                                   problem);
            if (problem != NULL || !check_upstream(&walk, stream, i)) return ERR_INVALID;
        }
    if (found == PROGRAM_NONE) {
        text_append_cstr(why,
                         "no `to` of the program uses this connector; pass the name of a PostgreSQL or InfluxDB sink");
        return ERR_INVALID;
    }
    *connector = found;
    return 0;
}
