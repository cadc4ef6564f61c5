/* Checks .unnest, and finds the sources whose time settings apply to its elements. */
#include "common/vpl/check/check.h"

void check_unnest(struct checker *c, struct stream_state *state, struct op *op)
{
    const struct arg *args = op->args.items;
    bool has_time = op->args.count == 2 && text_is(args[1].name.text, "time");
    if (op->args.count != 1u + has_time || args[0].name.text.length > 0) {
        check_bad_args(c, op, op->name.at);
        return;
    }
    const struct table_decl *table = check_all_rows(c, &state->scope, args[0].value);
    enum vpl_kind kind = table != NULL ? KIND_ARRAY : check_expr(c, &state->scope, args[0].value);
    if (kind != KIND_UNKNOWN && kind != KIND_ARRAY && kind != KIND_MAP)
        report(c->front, E022, args[0].value->at, "name the field without quotes, as in `.unnest(samples)`",
               "`unnest` requires an array or a map");
    if (table != NULL)
        check_add_columns(c, &state->scope, table);
    else
        state->scope.shape = NULL; /* The elements can add any field. */
    if (has_time) check_expr(c, &state->scope, args[1].value);
}

struct upstream {
    bool is_visited[LIMIT_VPL_STREAMS_MAX];
    struct map types; /* The event types that the visited streams read by name. */
};

static void visit(struct checker *c, struct upstream *upstream, uint32_t index)
{
    const struct stream_decl *stream = c->ast->streams.items[index];
    if (upstream->is_visited[index]) return;
    upstream->is_visited[index] = true;
    for (uint32_t i = 0; stream->source != SOURCE_FROM && i < stream->steps.count; i++) {
        const struct step *step = stream->steps.items[i];
        if (step->is_table) continue;
        if (step->stream == PROGRAM_NONE)
            map_put(&upstream->types, step->source.text, c);
        else
            visit(c, upstream, step->stream);
    }
}

static bool find_stateful_call(void *found, struct expr *expr)
{
    *(bool *)found |= expr->kind == EXPR_CALL && expr->is_given;
    return true;
}

/* True if the stream's source or one of its first `count` operators can make an event wait for the watermark. */
static bool can_wait(const struct stream_decl *stream, uint32_t count)
{
    bool found = stream->source == SOURCE_JOIN || stream->matches.count > 0;
    for (uint32_t k = 0; k < count; k++) {
        const struct op *op = &stream->ops.items[k];
        if (op->info == NULL) continue;
        found |= op->info->id == OP_ID_WINDOW || op->info->id == OP_ID_CHANGED || op->info->id == OP_ID_DEBOUNCE ||
                 op->info->id == OP_ID_THROTTLE || op->info->id == OP_ID_ALARM;
        for (uint32_t i = 0; i < op->args.count; i++) expr_visit(op->args.items[i].value, find_stateful_call, &found);
    }
    return found;
}

/* Once a message has waited for the watermark, its older elements are late whatever `allowed_lateness` is. */
static void check_position(struct checker *c, uint32_t index, uint32_t op_index)
{
    struct upstream upstream = {0};
    visit(c, &upstream, index);
    map_free(&upstream.types);
    for (uint32_t i = 0; i < c->ast->streams.count; i++) {
        const struct stream_decl *stream = c->ast->streams.items[i];
        if (!upstream.is_visited[i] || !can_wait(stream, i == index ? op_index : stream->ops.count)) continue;
        report(c->front, E023, c->ast->streams.items[index]->ops.items[op_index].name.at,
               "move `.unnest` before that operator, or use `.distinct` to drop repeated messages",
               "`unnest` with `time:` follows a stateful operator in `%.*s` that can make its elements late",
               TEXT_ARGS(stream->name.text));
        return;
    }
}

/* Returns the source of the stream that has the largest `max_ahead`, or NULL. Reports E036 at `at` unless there are
 * sources with event time that agree on its unit. */
static const struct program_from *find_source(struct checker *c, uint32_t index, struct position at)
{
    struct upstream upstream = {0};
    const struct program_from *found = NULL;
    bool has_mixed_units = false;
    visit(c, &upstream, index);
    for (uint32_t i = 0; i < c->ast->streams.count; i++) {
        const struct stream_decl *stream = c->ast->streams.items[i];
        if (stream->time == NULL) continue;
        if (!upstream.is_visited[i] && map_get(&upstream.types, stream->step.source.text) == NULL) continue;
        has_mixed_units |= found != NULL && program_base_time_unit(found) != program_base_time_unit(&stream->from);
        if (found == NULL || stream->from.ahead_ms_max > found->ahead_ms_max) found = &stream->from;
    }
    map_free(&upstream.types);
    if (found == NULL)
        report(c->front, E036, at, "set `time:` in `.from` to the time of the whole message",
               "`time:` in `unnest` requires a source with event time");
    if (has_mixed_units)
        report(c->front, E036, at, "apply `.unnest` to each source before combining them",
               "the sources of this `unnest` have different time units");
    return found;
}

void check_unnest_sources(struct checker *c)
{
    for (uint32_t i = 0; i < c->ast->streams.count; i++) {
        struct stream_decl *stream = c->ast->streams.items[i];
        for (uint32_t k = 0; !stream->has_syntax_error && k < stream->ops.count; k++) {
            const struct op *op = &stream->ops.items[k];
            if (op->info == NULL || op->info->id != OP_ID_UNNEST || op->args.count != 2 ||
                !text_is(op->args.items[1].name.text, "time"))
                continue;
            if (stream->element_source == NULL) stream->element_source = find_source(c, i, op->args.items[1].name.at);
            check_position(c, i, k);
        }
    }
}
