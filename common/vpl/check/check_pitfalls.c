/* Reports uses of an operator that cannot work (E136) or are probably unintended (W035). The message describes the
 * actual behavior, and the hint shows the likely fix. */
#include "common/vpl/check/check_upstream.h"

static bool is_call(const struct expr *expr, const char *name)
{
    return expr != NULL && expr->kind == EXPR_CALL && text_is(expr->name, name);
}

/* ---- Keys ---- */
static bool is_string_literal(const struct expr *expr)
{
    return expr != NULL && expr->kind == EXPR_LITERAL && expr->literal.kind == CONSTANT_STRING;
}
/* If the fields are unknown, any path counts, except for the usual names of a key that combines all events. */
static bool may_name_field(const struct event_shape *shape, struct text path)
{
    struct text field;
    enum vpl_kind kind;
    if (text_starts_with(path, "topic(")) return true;
    (void)text_cut(path, '.', &field, &path);
    if (shape != NULL) return shape_get(shape, field, &kind);
    return field.length > 0 && check_name_length(field) == field.length && !text_is(field, "all") &&
           !text_is(field, "total") && !text_is(field, "global");
}
/* A lookup can name a constant row, as in `site: "north"`. So can the key of an alarm that expects that row. */
static bool may_name_row(const struct stream_decl *stream, const struct op *op)
{
    bool is_expected = false;
    for (const struct op *at = op; op_is(op, OP_ID_PARTITION_BY) && at < stream->ops.items + stream->ops.count; at++)
        is_expected |= op_is(at, OP_ID_ALARM) && check_find_arg(&at->args, "expect") != NULL;
    return is_expected || op_is(op, OP_ID_LOOKUP);
}
/* A composite key can have a constant tag. */
static void check_key(struct checker *c, const struct stream_state *state, const struct op *op, const struct expr *key)
{
    if (key != NULL && key->kind == EXPR_ARRAY && key->operands.count > 0) {
        for (uint32_t i = 0; i < key->operands.count; i++)
            if (!is_string_literal(key->operands.items[i])) return;
        key = key->operands.items[0];
    }
    if (!is_string_literal(key)) return;
    struct text text = key->literal.string;
    report(c->front, !may_name_row(state->stream, op) && may_name_field(state->input_shape, text) ? E136 : W035,
           key->at,
           front_format(c->front, "remove the quotes to use the field `%.*s`%s", TEXT_ARGS(text),
                        op_is(op, OP_ID_PARTITION_BY) ? ", or use `.partition_by()` to combine all events" : ""),
           "this key is a string literal, so it is the same for every event");
}
static void check_keys(struct checker *c, const struct stream_state *state, const struct op *op)
{
    bool has_keys = op_is(op, OP_ID_PARTITION_BY) || op_is(op, OP_ID_DISTINCT) || op_is(op, OP_ID_CHANGED) ||
                    op_is(op, OP_ID_LOOKUP);
    for (uint32_t i = 0; i < op->args.count; i++) {
        const struct arg *arg = &op->args.items[i];
        bool is_window_key = text_is(arg->name.text, "while") || text_is(arg->name.text, "latest_by");
        if (has_keys || (op_is(op, OP_ID_WINDOW) && is_window_key)) check_key(c, state, op, arg->value);
    }
}

/* ---- Aggregates ---- */
struct event_visit {
    struct checker *c;
    const struct stream_state *state;
    const struct op *op;
};

/* True for a condition, for an item that stores one, and for a call of a function that tests one. */
static bool is_test(const struct checker *c, const struct event_shape *shape, const struct expr *expr)
{
    enum vpl_kind kind;
    if (expr->kind == EXPR_NAME && expr->resolved == RESOLVED_FIELD)
        return shape != NULL && shape->is_exact && shape_get(shape, expr->name, &kind) && kind == KIND_BOOL;
    if (expr->kind != EXPR_CALL || expr->is_given) return expr_is_condition(expr);
    const struct fn_decl *function = map_get(&c->functions, expr->name);
    if (function == NULL) return expr->builtin != BUILTIN_COUNT && kind_of_builtin(expr->builtin) == KIND_BOOL;
    return fn_only_expression(function) != NULL && expr_is_condition(fn_only_expression(function));
}
/* Sets the expression to NULL if a `sum` has it as its argument. */
static bool find_sum(void *self, struct expr *expr)
{
    const struct expr **counted = self;
    if (*counted != NULL && is_call(expr, "sum") && expr->operands.count == 1 &&
        expr_equal(expr->operands.items[0], *counted))
        *counted = NULL;
    return expr->resolved != RESOLVED_EARLIER_ITEM;
}
/* `count` counts the values that are not null, so false and 0 count too. That is meant in `sum(hot) / count(hot)`. */
static bool check_counted_condition(void *self, struct expr *expr)
{
    const struct event_visit *visit = self;
    struct checker *c = visit->c;
    if (!is_call(expr, "count") || !expr->is_given || expr->operands.count != 1)
        return expr->resolved != RESOLVED_EARLIER_ITEM;
    const struct expr *arg = expr->operands.items[0];
    bool is_choice = arg->kind == EXPR_IF;
    for (uint32_t i = 1; is_choice && i < 3; i++)
        is_choice = arg->operands.items[i]->kind == EXPR_LITERAL && !expr_is_null_literal(arg->operands.items[i]);
    if (!is_choice && !is_test(c, visit->state->input_shape, arg)) return true;
    bool is_item = false;
    for (uint32_t i = 0; i < visit->op->args.count; i++) {
        is_item |= visit->op->args.items[i].value == expr;
        expr_visit(visit->op->args.items[i].value, find_sum, &arg);
    }
    if (arg == NULL) return true;
    /* A choice between numbers or bools already says which events count. */
    if (is_choice && arg->operands.items[1]->literal.kind == CONSTANT_STRING) arg = arg->operands.items[0];
    const char *sum =
        front_format(c->front, is_item ? "sum(%s) ?? 0" : "(sum(%s) ?? 0)", check_source_line(c, arg->from, arg->to));
    report(c->front, E136, expr->at,
           front_format(c->front, "to count them, %s", front_corrected(c->front, expr->from, expr->to, sum)),
           "`count` applied to a condition does not count the events that satisfy it");
    return true;
}

/* True for a field that is not known to be a collection, and for arithmetic, which never gives one. */
static bool may_be_number(const struct event_shape *shape, const struct expr *expr)
{
    enum vpl_kind kind = KIND_UNKNOWN;
    if (expr->kind == EXPR_CHAIN) return expr->links.items[0].opcode != OP_COALESCE;
    const struct expr *first = expr->kind == EXPR_ACCESS ? expr->operands.items[0] : expr;
    bool is_qualified = first->resolved == RESOLVED_QUALIFIER;
    if (first->kind != EXPR_NAME || first->is_loop || (first->resolved != RESOLVED_FIELD && !is_qualified))
        return false;
    if (expr != first && expr->suffixes.items[expr->suffixes.count - 1].kind != SUFFIX_MEMBER) return false;
    if (shape != NULL) (void)shape_get(shape, is_qualified ? expr->suffixes.items[0].name.text : first->name, &kind);
    return kind != KIND_ARRAY && kind != KIND_STRING;
}
/* Refuses an array function that was meant as an aggregate. A window without .aggregate releases its events one at a
 * time. */
static bool check_function_of_array(void *self, struct expr *expr)
{
    const struct event_visit *visit = self;
    struct checker *c = visit->c;
    bool is_aggregate = is_call(expr, "sum") || is_call(expr, "avg") || is_call(expr, "first") ||
                        is_call(expr, "last") || is_call(expr, "min") || is_call(expr, "max");
    if (is_aggregate && map_get(&c->functions, expr->name) == NULL && expr->operands.count == 1 &&
        may_be_number(visit->state->input_shape, expr->operands.items[0]))
        report(c->front, E136, expr->at,
               front_format(c->front, "use `.window(...).aggregate(x: %.*s(...))`, or read an array before the window",
                            TEXT_ARGS(expr->name)),
               "outside `.aggregate`, `%.*s` operates on an array in a single event, not on the window",
               TEXT_ARGS(expr->name));
    return expr->resolved != RESOLVED_EARLIER_ITEM;
}
/* An operator that builds events after the window may have computed an array. */
static bool follows_unaggregated_window(const struct checker *c, const struct stream_state *state, const struct op *op)
{
    const struct stream_decl *stream = state->stream;
    if (state->window == NULL) {
        const struct stream_info *input = stream->source == SOURCE_STEP && stream->step.stream != PROGRAM_NONE
                                              ? &c->infos[stream->step.stream]
                                              : NULL;
        if (state->chain.window == NULL || input == NULL || input->roots == NULL) return false;
    }
    for (const struct op *before = state->window != NULL ? state->window : stream->ops.items; before < op; before++)
        if (op_builds_event(before) || op_is(before, OP_ID_PROCESS) || op_is(before, OP_ID_UNNEST)) return false;
    return true;
}
/* On a join, .window limits the age of the joined events. It does not apply to a following .aggregate. */
static void check_aggregate_of_join(struct checker *c, const struct stream_state *state, const struct op *op)
{
    if (state->stream->source != SOURCE_JOIN || state->window != NULL) return;
    for (uint32_t i = 0; i < state->stream->ops.count; i++) {
        if (!op_is(&state->stream->ops.items[i], OP_ID_WINDOW)) continue;
        struct text name = state->stream->name.text;
        report(c->front, E136, op->name.at,
               front_format(c->front,
                            "aggregate in a second stream: `%.*s.window(5m).aggregate(...)`, without the window for a "
                            "running total",
                            TEXT_ARGS(name)),
               "this aggregate is never reset, because `.window` applies only to the join");
        return;
    }
}

/* ---- Pitfalls of topic() ---- */
static bool check_timer_result(void *self, struct expr *expr)
{
    const struct event_visit *visit = self;
    struct checker *c = visit->c;
    const struct timer_origin *timer = &visit->state->timer;
    if (expr->kind == EXPR_CALL && expr->builtin == BUILTIN_TOPIC && !check_key_has_call(c, timer->key, expr))
        report(c->front, timer->has_inputs ? W035 : E136, expr->at,
               "add it to the key, as in `.partition_by(topic(1))`, or copy it into a field first",
               "this `topic()` is always null for the result of %s", timer->name);
    if (expr_reads_metadata(expr) && !check_key_has_call(c, timer->key, expr))
        report(
            c->front, W035, expr->at,
            expr->builtin == BUILTIN_MESSAGE_KEY
                ? "copy it into a field first, or use `.partition_by(message_key())`"
                : "copy it into a field first, or add the header to the key, as in `.partition_by(header(\"site\"))`",
            "this `%.*s()` has no message to read in the result of %s", TEXT_ARGS(expr->name), timer->name);
    /* The arguments of aggregate functions are evaluated for each input event, which has a topic. */
    return !expr->is_given;
}
static void check_topic_after_window(struct checker *c, struct stream_state *state, const struct op *op)
{
    const struct stream_decl *stream = state->stream;
    const struct program_window *window =
        state->window == NULL || state->aggregates == 0 ? NULL : &state->window->window;
    if (window != NULL && !window->is_trailing &&
        (window->kind == PROGRAM_WINDOW_TIME || window->kind == PROGRAM_WINDOW_SESSION))
        state->timer =
            (struct timer_origin){"a time or session window", state->group == NULL ? state->scope.key : NULL, false};
    else if (window != NULL && window->kind == PROGRAM_WINDOW_LATEST)
        state->timer = (struct timer_origin){"a departure from `latest_by`", state->scope.key, true};
    else if (stream->matches.count == 1 && stream->matches.items[0]->absence != NULL)
        state->timer = (struct timer_origin){"an absence", stream->match_key, false};
    if (state->timer.name == NULL || op->configures_source) return;
    struct event_visit visit = {c, state, op};
    for (uint32_t i = 0; i < op->args.count; i++) expr_visit(op->args.items[i].value, check_timer_result, &visit);
    for (uint32_t i = 0; op_is(op, OP_ID_TO) && i < op->sink.pieces.count; i++)
        expr_visit(op->sink.pieces.items[i].expr, check_timer_result, &visit);
}

/* ---- Pitfalls of prev() ---- */
/* Warns about `v: v ?? prev(v)`. It reads the previous input field, so the result is null when two consecutive events
 * lack `v`. */
static void check_last_known(struct checker *c, const struct arg *item)
{
    const struct expr *value = item->value;
    bool is_coalesced = value != NULL && value->kind == EXPR_CHAIN && value->links.items[0].opcode == OP_COALESCE;
    for (uint32_t i = 1; is_coalesced && i < value->operands.count; i++) {
        const struct expr *prev = value->operands.items[i],
                          *of = is_call(prev, "prev") && prev->operands.count > 0 ? prev->operands.items[0] : NULL;
        bool is_field = of != NULL && of->kind == EXPR_NAME && of->resolved != RESOLVED_ITEM &&
                        text_equal(of->name, item->name.text);
        if (is_field)
            report(c->front, W035, prev->at,
                   front_format(c->front, "to keep the last known value, write `last: %.*s ?? prev(last)`",
                                TEXT_ARGS(of->name)),
                   "`prev(%.*s)` reads the field of the previous input event, which may also be null",
                   TEXT_ARGS(of->name));
    }
}

void check_pitfalls(struct checker *c, struct stream_state *state, const struct op *op, bool has_prev)
{
    bool is_built = op_is(op, OP_ID_SELECT) || op_is(op, OP_ID_EMIT);
    check_keys(c, state, op);
    check_topic_after_window(c, state, op);
    if (op_is(op, OP_ID_AGGREGATE)) check_aggregate_of_join(c, state, op);
    struct event_visit visit = {c, state, op};
    bool reads_window = (is_built || upstream_filter(op) != NULL || op_is(op, OP_ID_ALARM) || op_is(op, OP_ID_TO)) &&
                        follows_unaggregated_window(c, state, op);
    for (uint32_t i = 0; i < op->args.count; i++) {
        struct expr *value = op->args.items[i].value;
        if (op_is(op, OP_ID_AGGREGATE)) expr_visit(value, check_counted_condition, &visit);
        if (reads_window) expr_visit(value, check_function_of_array, &visit);
        if (is_built) check_last_known(c, &op->args.items[i]);
    }
    if (is_built && has_prev && state->has_prev_filter)
        report(c->front, W035, op->name.at,
               "compute the value before filtering: `.select(*, up: v - prev(v)).where(up > 5)`",
               "`prev` here refers to the previous event that passed `.where`, not to the previous input");
    if (op_is(op, OP_ID_WHERE) || op_is(op, OP_ID_FILTER)) state->has_prev_filter |= has_prev;
}
