/* Refuses an operator that treats its events as those of one device, if they come from a wildcard topic and the rule
 * states no key (E115). */
#include "common/catalog/nats_syntax.h"
#include "common/vpl/check/check_intent.h"

#define LEVELS_MAX 32u /* Deeper levels of a topic filter are not examined. */
#define WHOLE_TOPIC UINT64_MAX

/* ---- Expressions that read the topic ---- */

static bool is_builtin(const struct expr *expr, enum builtin builtin)
{
    return expr->kind == EXPR_CALL && !expr->is_given && expr->builtin == builtin;
}

/* Returns the topic() call whose value the expression has, apart from conversions, or NULL. */
static const struct expr *topic_call_of(struct checker *c, struct place at, struct expr *expr)
{
    for (; upstream_charge(c, at.depth); at.depth++) {
        expr = intent_definition(c, at, expr);
        if (is_builtin(expr, BUILTIN_TOPIC)) return expr;
        bool is_converted =
            is_builtin(expr, BUILTIN_LOWER) || is_builtin(expr, BUILTIN_UPPER) || is_builtin(expr, BUILTIN_TO_INT);
        expr = is_converted ? expr->operands.items[0] : intent_function_result(c, expr);
        if (expr == NULL) break;
    }
    return NULL;
}

/* Returns the levels of the topic that a filter sets to a constant. Bit i stands for topic(i), and bit LEVELS_MAX + i
 * for topic(-1 - i). `filter` may be NULL. */
static uint64_t pinned_levels(struct checker *c, struct place at, struct expr *filter)
{
    if (filter == NULL || !upstream_charge(c, at.depth++)) return 0;
    filter = intent_definition(c, at, filter);
    if (filter->kind != EXPR_CHAIN) return pinned_levels(c, at, intent_function_result(c, filter));
    enum opcode opcode = filter->links.items[0].opcode;
    uint64_t levels = 0;
    for (uint32_t i = 0; opcode == OP_AND && i < filter->operands.count; i++)
        levels |= pinned_levels(c, at, filter->operands.items[i]);
    for (uint32_t i = 0; (opcode == OP_EQUAL || opcode == OP_IN) && i < 2; i++) {
        struct expr *value = filter->operands.items[1 - i];
        bool is_single = opcode == OP_EQUAL || (value->kind == EXPR_ARRAY && value->operands.count == 1);
        const struct expr *call =
            is_single && expr_is_constant(value) ? topic_call_of(c, at, filter->operands.items[i]) : NULL;
        struct constant level;
        if (call == NULL) continue;
        if (!check_call_constant(c, call, 0, &level) || level.kind != CONSTANT_INT || level.integer >= LEVELS_MAX ||
            level.integer < -(int64_t)LEVELS_MAX)
            return WHOLE_TOPIC;
        levels |= UINT64_C(1) << (level.integer >= 0 ? level.integer : LEVELS_MAX - 1 - level.integer);
    }
    return levels;
}

/* ---- Wildcards ---- */

/* Returns the call that reads the wildcards which no filter has pinned, or NULL if there are none. */
static const char *open_wildcard(struct checker *c, const struct program_from *from, struct text filter,
                                 uint64_t pinned)
{
    if (from->connector == PROGRAM_NONE || pinned == WHOLE_TOPIC || from->query.length > 0) return NULL;
    struct text kind = c->ast->uses.items[from->connector].kind, rest = filter, level;
    const struct topic_syntax *syntax =
        kind.length == 0 && nats_has_wildcard(filter) ? &nats_subjects : connector_topic_syntax(kind);
    if (syntax->any_levels == 0) return NULL;
    const char *call = NULL;
    uint32_t count = 1;
    for (size_t i = 0; i < filter.length; i++) count += filter.data[i] == syntax->separator;
    for (uint32_t i = 0; i < count && count <= LEVELS_MAX; i++) {
        (void)text_cut(rest, syntax->separator, &level, &rest);
        bool is_pinned = (pinned >> i & 1) != 0 || (pinned >> (LEVELS_MAX + count - 1 - i) & 1) != 0;
        if (is_pinned || level.length != 1) continue;
        bool is_one = level.data[0] == syntax->any_level;
        if (level.data[0] == syntax->any_levels || (is_one && call != NULL)) return "topic()";
        if (is_one) call = front_format(c->front, "topic(%u)", i);
    }
    return call;
}

/* Finds a wildcard whose messages reach the place one by one, without a statement about their key. Returns the key that
 * separates them and sets *filter, or returns NULL. */
static const char *find_wildcard(struct checker *c, struct place at, uint64_t pinned, struct text *filter)
{
    if (at.stream->source == SOURCE_JOIN || at.stream->matches.count > 0) return NULL;
    while (at.op > 0) {
        const struct op *op = &at.stream->ops.items[--at.op];
        if (op_is(op, OP_ID_PARTITION_BY) || op_is(op, OP_ID_AGGREGATE) || op_is(op, OP_ID_ALARM) || op->lacks_key ||
            !upstream_charge(c, at.depth))
            return NULL;
        pinned |= pinned_levels(c, at, upstream_filter(op));
    }
    const char *call = NULL;
    for (uint32_t i = 0; i < at.stream->steps.count && call == NULL && upstream_charge(c, at.depth); i++) {
        const struct step *step = at.stream->steps.items[i];
        struct place input;
        bool is_stream = upstream_step(c, at, i, &input);
        uint64_t levels = pinned | pinned_levels(c, is_stream ? input : at, step->where);
        if (is_stream) call = find_wildcard(c, input, levels, filter);
        for (uint32_t s = 0; !is_stream && call == NULL && s < c->ast->streams.count; s++) {
            const struct program_from *from = &c->ast->streams.items[s]->from;
            if (!intent_reads_source(at.stream, step, c->ast->streams.items[s])) continue;
            *filter = from->unsharded_topic.length > 0 ? from->unsharded_topic : from->topic;
            call = open_wildcard(c, from, *filter, levels);
        }
    }
    return call;
}

/* ---- Operators with the history of one device ---- */

struct history { /* The values that one operator stores from earlier events. */
    struct checker *c;
    struct place at;
    bool is_aggregate;
    const struct expr *total; /* The prev() call through which the current item accumulates, or NULL. */
    const char *name; /* The first construct that ignores the topic, or NULL. */
    bool reads_topic; /* The latest result of find_topic(). */
    bool selects_topic; /* A stored value depends on the topic. */
    bool stores_topic; /* The topic itself is stored, so the operator can distinguish the devices. */
};

static bool find_topic(void *self, struct expr *expr)
{
    struct history *history = self;
    if (history->reads_topic || !upstream_charge(history->c, history->at.depth)) return false;
    struct expr *inner = expr->kind == EXPR_NAME ? intent_definition(history->c, history->at, expr)
                                                 : intent_function_result(history->c, expr);
    history->reads_topic = is_builtin(expr, BUILTIN_TOPIC);
    history->at.depth++;
    if (inner != expr) expr_visit(inner, find_topic, history);
    history->at.depth--;
    return true;
}

static void add_stored_value(struct history *history, const char *name, struct expr *value)
{
    history->reads_topic = false;
    expr_visit(value, find_topic, history);
    history->selects_topic |= history->reads_topic;
    history->stores_topic |= topic_call_of(history->c, history->at, value) != NULL;
    if (!history->reads_topic && history->name == NULL) history->name = name;
}

/* Returns the call in `n: (prev(n) ?? 0) + 1` or `hi: max(prev(hi) ?? t, t)`, where `item` is the index of that item.
 * Such a running aggregate may cover all devices. */
static const struct expr *find_total(const struct expr *expr, uint32_t item)
{
    if (expr->kind == EXPR_CALL && expr->is_given) {
        const struct expr *of = expr->operands.count == 1 ? expr->operands.items[0] : NULL;
        return of != NULL && of->resolved == RESOLVED_ITEM && of->index == item ? expr : NULL;
    }
    enum opcode opcode = expr->kind == EXPR_CHAIN ? expr->links.items[0].opcode : OP_NULL;
    bool is_sum = opcode == OP_ADD || opcode == OP_SUBTRACT;
    bool is_extreme = is_builtin(expr, BUILTIN_MIN) || is_builtin(expr, BUILTIN_MAX);
    bool passes_first = opcode == OP_COALESCE || is_builtin(expr, BUILTIN_COALESCE) ||
                        is_builtin(expr, BUILTIN_IF_NULL) || is_builtin(expr, BUILTIN_ROUND);
    const struct expr *call = NULL;
    for (uint32_t i = 0; call == NULL && i < (is_sum || is_extreme ? expr->operands.count : passes_first); i++)
        if (!is_sum || i == 0 || expr->links.items[i - 1].opcode == OP_ADD)
            call = find_total(expr->operands.items[i], item);
    return call;
}

static bool find_history(void *self, struct expr *expr)
{
    struct history *history = self;
    if (expr->kind == EXPR_NAME) return false; /* An earlier item has been visited. */
    if (expr->kind != EXPR_CALL || !expr->is_given) return true;
    if (expr == history->total || (history->is_aggregate && !aggregate_has(expr->index, AGG_TIME_WEIGHTED)))
        return false;
    add_stored_value(history,
                     history->is_aggregate ? aggregate_infos[expr->index].name : builtin_infos[expr->builtin].name,
                     expr->operands.items[0]);
    return false;
}

/* Returns the name under which the operator treats its events as those of one device, or NULL. */
static const char *history_of(struct checker *c, const struct stream_decl *stream, const struct op *op)
{
    struct history history = {c, place_before(stream, op), .is_aggregate = op_is(op, OP_ID_AGGREGATE)};
    bool is_changed = op_is(op, OP_ID_CHANGED), has_values = false;
    for (uint32_t i = 0; i < op->args.count; i++) {
        const struct arg *arg = &op->args.items[i];
        has_values |= arg->name.text.length == 0;
        if (is_changed && arg->name.text.length == 0 && !expr_is_constant(arg->value))
            add_stored_value(&history, "changed", arg->value);
        if (op_is(op, OP_ID_WINDOW) && text_is(arg->name.text, "while"))
            add_stored_value(&history, "while", arg->value);
        history.total = find_total(arg->value, i);
        if (history.is_aggregate || check_allows_prev(op)) expr_visit(arg->value, find_history, &history);
    }
    if (is_changed && !has_values) return "changed";
    if (history.stores_topic || (history.selects_topic && history.name == NULL)) return NULL;
    return op_is(op, OP_ID_ALARM) && op->alarm.settings.form != PROGRAM_ALARM_OCCURRENCE ? "alarm" : history.name;
}

void check_wildcard_keys(struct checker *c, struct stream_decl *stream)
{
    struct front *front = c->front;
    const struct op *window = NULL; /* A key after a window would only group its events. */
    for (uint32_t i = 0; i < stream->ops.count; i++) {
        struct op *op = &stream->ops.items[i];
        if (op->configures_source || op->lacks_key) continue;
        if (op_is(op, OP_ID_WINDOW)) window = op;
        const char *what = history_of(c, stream, op);
        struct text filter;
        const char *key = what == NULL ? NULL : find_wildcard(c, place_before(stream, op), 0, &filter);
        if (key == NULL) continue;
        const struct op *first = window != NULL ? window : op;
        struct insertion start = {first->from, first->name.at.line == op->name.at.line ? op->name.at : first->name.at};
        report(front, E115, start.at,
               front_format(front, "%s, or use `.partition_by()` to combine all topics",
                            intent_inserted(front, start, front_format(front, ".partition_by(%s)", key))),
               "`%s` needs a `partition_by`, because it would mix the devices of \"%.*s\"", what, TEXT_ARGS(filter));
        report_keeping(front, start.offset, start.offset, ".partition_by()",
                       front_format(front, "add `.partition_by()` before `%s`", first->info->name));
        op->lacks_key = true; /* One fix covers the later operators too. */
    }
}
