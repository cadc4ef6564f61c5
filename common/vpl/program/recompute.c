/* Checks the sinks of a connector. */
#include "common/vpl/program/recompute.h"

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
            if (problem == NULL) continue;
            text_append_format(why, "`to` in stream %.*s (line %u) %s", TEXT_ARGS(stream->name), sink->line, problem);
            return ERR_INVALID;
        }
    if (found == PROGRAM_NONE) {
        text_append_cstr(why,
                         "no `to` of the program uses this connector; pass the name of a PostgreSQL or InfluxDB sink");
        return ERR_INVALID;
    }
    *connector = found;
    return 0;
}
