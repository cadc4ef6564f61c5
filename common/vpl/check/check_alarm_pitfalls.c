/* Warns about alarms that dirty input can clear, that can never clear, that are raised late, or whose outputs lack a
 * field (W035). The searches follow fields from the alarm towards the sources. */
#include "common/vpl/check/check.h"

/* These limits bound the compile time and the stack. A search that reaches one of them finds nothing. */
#define WORK_MAX 200000u /* Operators and expressions visited, for all alarms of a program. */
#define DEPTH_MAX 32u /* Streams and definitions on one path. */
#define DEPTH_PER_CALL 4u

struct place { /* The input of one operator, or the output of a stream if `op` is the number of its operators. */
    const struct stream_decl *stream;
    uint32_t op;
};

static bool charge(struct checker *c)
{
    return c->alarm_work < WORK_MAX && ++c->alarm_work < WORK_MAX;
}

/* Returns the name of the field that the expression reads from the current event, or an empty string. */
static struct text field_of(const struct expr *expr)
{
    if (expr->kind == EXPR_NAME && expr->resolved == RESOLVED_FIELD) return expr->name;
    bool is_qualified = expr->kind == EXPR_ACCESS && expr->operands.items[0]->kind == EXPR_NAME &&
                        expr->operands.items[0]->resolved == RESOLVED_QUALIFIER;
    return is_qualified ? expr->suffixes.items[0].name.text : TEXT("");
}

struct field_search {
    struct checker *c;
    struct text field;
    bool is_found;
};
static bool visit_field(void *self, struct expr *expr)
{
    struct field_search *search = self;
    search->is_found |= text_equal(field_of(expr), search->field);
    return !search->is_found && charge(search->c);
}
static bool reads_field(struct checker *c, struct expr *expr, struct text field)
{
    struct field_search search = {.c = c, .field = field};
    expr_visit(expr, visit_field, &search);
    return search.is_found;
}

/* ---- Walking upstream ---- */

static bool builds_event(const struct op *op)
{
    return op_is(op, OP_ID_SELECT) || op_is(op, OP_ID_EMIT) || op_is(op, OP_ID_AGGREGATE);
}
static struct expr *filter_of(const struct op *op)
{
    bool is_filter = op_is(op, OP_ID_WHERE) || op_is(op, OP_ID_FILTER) || op_is(op, OP_ID_HAVING);
    return is_filter && op->args.count == 1 ? op->args.items[0].value : NULL;
}

struct walk {
    struct checker *c;
    struct text field; /* The walk ends where this field is defined. */
    /* Both return true to end the whole walk, and may be NULL. `at` is the input of the defining operator. */
    bool (*on_filter)(const struct walk *walk, struct expr *condition);
    bool (*on_definition)(const struct walk *walk, struct place at, struct expr *value);
    struct hiding *hiding;
    struct expr *when;
    uint32_t depth;
};

static bool visit_filter(const struct walk *walk, struct expr *condition)
{
    return condition != NULL && walk->on_filter != NULL && walk->on_filter(walk, condition);
}

/* Returns true if a callback did. */
static bool walk_upstream(struct walk walk, struct place at)
{
    if (walk.depth++ > DEPTH_MAX) return false;
    while (at.op > 0 && charge(walk.c)) {
        const struct op *op = &at.stream->ops.items[--at.op];
        if (visit_filter(&walk, filter_of(op))) return true;
        if (op_is(op, OP_ID_PROCESS) || op_is(op, OP_ID_ALARM)) return false;
        if (!builds_event(op)) continue;
        const struct arg *item = op->args.items, *end = op->args.count == 0 ? item : item + op->args.count;
        while (item < end && !text_equal(item->name.text, walk.field)) item++;
        if (item == end && !op->copies_all_fields) return false;
        if (item == end) continue;
        struct text source = item->value->kind == EXPR_NAME ? field_of(item->value) : TEXT("");
        if (source.length == 0) return walk.on_definition != NULL && walk.on_definition(&walk, at, item->value);
        walk.field = source;
    }
    for (uint32_t i = 0; i < at.stream->steps.count && charge(walk.c); i++) {
        const struct step *step = at.stream->steps.items[i];
        if (step->is_table) continue;
        if (visit_filter(&walk, step->where)) return true;
        if (step->stream == PROGRAM_NONE) continue;
        const struct stream_decl *source = walk.c->ast->streams.items[step->stream];
        if (!source->has_syntax_error && walk_upstream(walk, (struct place){source, source->ops.count})) return true;
    }
    return false;
}

/* ---- Upstream expressions that turn null into a value ---- */

struct hiding { /* A search within one expression. */
    struct checker *c;
    struct place at;
    uint32_t depth;
    const struct expr *found;
    const struct expr *nullable; /* The operand of `found` that may be null. Set if `found` is an aggregate. */
};

static bool tests_field(const struct walk *walk, struct expr *condition)
{
    return reads_field(walk->c, condition, walk->field);
}
static bool may_be_null(struct hiding search, struct expr *expr);
static bool is_never_null(const struct walk *walk, struct place at, struct expr *value)
{
    return !may_be_null((struct hiding){.c = walk->c, .at = at, .depth = walk->depth}, value);
}

/* A field counts as present if an upstream filter tests it. */
static bool visit_nullable(void *self, struct expr *expr)
{
    struct hiding *search = self;
    if (search->found != NULL || !charge(search->c)) return false;
    if (expr->kind == EXPR_CHAIN && expr->links.items[0].opcode == OP_COALESCE) {
        expr_visit(expr->operands.items[expr->operands.count - 1], visit_nullable, search);
        return false;
    }
    if (expr->kind == EXPR_CALL && expr->is_given && text_is(expr->name, "count")) return false;
    struct walk walk = {search->c, field_of(expr), tests_field, is_never_null, .depth = search->depth};
    bool is_unchecked = walk.field.length > 0 && !walk_upstream(walk, search->at);
    if (is_unchecked ||
        (expr->kind == EXPR_NAME && (expr->resolved == RESOLVED_LOCAL || expr->resolved == RESOLVED_LOOKED_UP)))
        search->found = expr;
    return walk.field.length == 0;
}
static const struct expr *find_nullable(struct hiding search, struct expr *expr)
{
    search.found = NULL;
    expr_visit(expr, visit_nullable, &search);
    return search.found;
}
static bool may_be_null(struct hiding search, struct expr *expr)
{
    return find_nullable(search, expr) != NULL;
}

static bool is_null_literal(const struct expr *expr)
{
    return expr->kind == EXPR_LITERAL && expr->literal.kind == CONSTANT_NULL;
}
static bool is_null_test(const struct expr *expr)
{
    if (expr->kind == EXPR_IS_NULL) return true;
    return expr->kind == EXPR_CHAIN &&
           (is_null_literal(expr->operands.items[0]) || is_null_literal(expr->operands.items[1]));
}

/* True if the operation has a result although its operand is null. */
static bool hides_null(const struct hiding *search, struct expr *expr)
{
    if (expr->kind == EXPR_CALL) {
        bool is_total =
            text_is(expr->name, "sum") || text_is(expr->name, "increase") || text_is(expr->name, "duration_where");
        return expr->is_given && is_total && may_be_null(*search, expr);
    }
    if (expr->kind == EXPR_IF) return may_be_null(*search, expr->operands.items[0]);
    if (expr->kind == EXPR_UNARY) return expr->opcode == OP_NOT && may_be_null(*search, expr);
    if (expr->kind != EXPR_CHAIN) return false;
    enum opcode opcode = expr->links.items[0].opcode;
    bool is_test = opcode == OP_AND || opcode == OP_OR || (opcode >= OP_EQUAL && opcode <= OP_NOT_IN);
    return is_test && may_be_null(*search, expr);
}

static bool visit_hiding(void *self, struct expr *expr);

static void search_block(struct hiding *search, const struct block *block)
{
    for (uint32_t i = 0; i < block->count && charge(search->c); i++) {
        const struct stmt *stmt = block->items[i];
        expr_visit(stmt->expr, visit_hiding, search);
        for (uint32_t k = 0; k < stmt->branches.count; k++) {
            struct expr *condition = stmt->branches.items[k].condition;
            if (condition != NULL && is_null_test(condition)) return; /* The function handles null itself. */
            if (condition != NULL && search->found == NULL && may_be_null(*search, condition))
                search->found = condition;
            search_block(search, &stmt->branches.items[k].block);
        }
        search_block(search, &stmt->block);
    }
}

static void search_call(struct hiding *search, struct expr *call)
{
    const struct fn_decl *function = map_get(&search->c->functions, call->name);
    if (function == NULL || search->depth > DEPTH_MAX || (function->reads == NULL && !may_be_null(*search, call)))
        return;
    struct hiding inner = {.c = search->c, .at = search->at, .depth = search->depth + DEPTH_PER_CALL};
    search_block(&inner, &function->block);
    search->found = inner.found;
}

static bool search_definition(const struct walk *walk, struct place at, struct expr *value)
{
    struct hiding inner = {.c = walk->c, .at = at, .depth = walk->depth};
    expr_visit(value, visit_hiding, &inner);
    walk->hiding->nullable = inner.nullable;
    return (walk->hiding->found = inner.found) != NULL;
}

static bool visit_hiding(void *self, struct expr *expr)
{
    struct hiding *search = self;
    if (search->found != NULL || !charge(search->c) || is_null_test(expr)) return false;
    /* An `if` that can yield null has been written with unknown input in mind. */
    if (expr->kind == EXPR_IF && (is_null_literal(expr->operands.items[1]) || is_null_literal(expr->operands.items[2])))
        return false;
    if (expr->kind == EXPR_IF && is_null_test(expr->operands.items[0])) return false;
    if (hides_null(search, expr)) {
        search->found = expr;
        if (expr->kind == EXPR_CALL) search->nullable = find_nullable(*search, expr);
    } else if (expr->kind == EXPR_CALL) {
        search_call(search, expr);
    }
    struct walk walk = {search->c, field_of(expr), NULL, search_definition, search, .depth = search->depth};
    if (walk.field.length > 0) (void)walk_upstream(walk, search->at);
    return true;
}

static bool warn_of_hidden_null(void *self, struct expr *expr)
{
    struct hiding *search = self;
    struct front *front = search->c->front;
    struct walk walk = {search->c, field_of(expr), NULL, search_definition, search, .depth = 0};
    if (search->found != NULL || walk.field.length == 0 || !walk_upstream(walk, search->at))
        return search->found == NULL;
    const char *line = front_line(front, search->found->at, expr->at);
    const struct expr *operand = search->nullable;
    if (operand != NULL)
        report(front, W035, expr->at, "drop unusable values before the window, as in `.where(to_float(x) is not null)`",
               "`%.*s` depends on `%.*s` on %s, which is 0 if all values of `%.*s` are missing or mistyped and can "
               "then clear the alarm",
               TEXT_ARGS(walk.field), TEXT_ARGS(search->found->name), line,
               TEXT_ARGS(operand->kind == EXPR_NAME ? operand->name : field_of(operand)));
    else
        report(front, W035, expr->at,
               "move the comparison into `when`, or drop unusable values before it with `.where`",
               "`%.*s` depends on a condition on %s, which is false for a missing or mistyped value and can then clear "
               "the alarm",
               TEXT_ARGS(walk.field), line);
    return false;
}

/* ---- Filters that prevent clearing ---- */

static bool is_and(const struct expr *expr)
{
    return expr->kind == EXPR_CHAIN && expr->links.items[0].opcode == OP_AND;
}
static bool implies(struct checker *c, const struct expr *filter, const struct expr *condition)
{
    if (!charge(c)) return false;
    for (uint32_t i = 0; is_and(condition) && i < condition->operands.count; i++)
        if (!implies(c, filter, condition->operands.items[i])) return false;
    for (uint32_t i = 0; is_and(filter) && i < filter->operands.count; i++)
        if (implies(c, filter->operands.items[i], condition)) return true;
    return is_and(condition) || expr_equal(filter, condition);
}
static bool warn_of_filter(const struct walk *walk, struct expr *filter)
{
    if (!implies(walk->c, filter, walk->when)) return false;
    report(walk->c->front, W035, walk->when->at, "remove the filter, so that normal values reach the alarm",
           "`when` repeats the filter on %s, so the alarm can never clear",
           front_line(walk->c->front, filter->at, walk->when->at));
    return true;
}

/* ---- Windows that hide an absence ---- */

/* Finds an upstream window that holds a value for longer than `absent_ms`. A filter may drop its results, so the search
 * ends there. */
static const struct op *find_holding_window(struct checker *c, struct place at, int64_t absent_ms, uint32_t depth)
{
    while (at.op > 0 && charge(c)) {
        const struct op *op = &at.stream->ops.items[--at.op];
        if (filter_of(op) != NULL || op_is(op, OP_ID_PROCESS) || op_is(op, OP_ID_ALARM)) return NULL;
        if (op_is(op, OP_ID_WINDOW) && op->window.hold > absent_ms) return op;
    }
    const struct op *found = NULL;
    for (uint32_t i = 0; found == NULL && i < at.stream->steps.count && depth < DEPTH_MAX && charge(c); i++) {
        const struct step *step = at.stream->steps.items[i];
        if (step->is_table || step->where != NULL || step->stream == PROGRAM_NONE) continue;
        const struct stream_decl *source = c->ast->streams.items[step->stream];
        if (!source->has_syntax_error)
            found = find_holding_window(c, (struct place){source, source->ops.count}, absent_ms, depth + 1);
    }
    return found;
}

void check_alarm_absence(struct checker *c, const struct stream_decl *stream, const struct op *op)
{
    const struct program_alarm *settings = &op->alarm.settings;
    if (settings->form != PROGRAM_ALARM_ABSENCE) return;
    struct place at = {stream, (uint32_t)(op - stream->ops.items)};
    const struct op *window = find_holding_window(c, at, settings->raise_ms, 0);
    if (window == NULL) return;
    report(
        c->front, W035, op->name.at, "apply `alarm` to the events before the window, or shorten its `keep`",
        "the window on %s holds the last value of a silent key, so this alarm is raised only after `keep` has passed",
        front_line(c->front, window->name.at, op->name.at));
}

/* ---- Labels and outputs ---- */

struct fields { /* The fields that an expression reads. */
    struct checker *c;
    struct expr **items;
    uint32_t count;
};
static bool collect_field(void *self, struct expr *expr)
{
    struct fields *fields = self;
    if (field_of(expr).length > 0) PUSH(fields->c->front, fields, expr);
    return true;
}
static struct fields fields_of(struct checker *c, struct expr *expr)
{
    struct fields fields = {.c = c};
    expr_visit(expr, collect_field, &fields);
    return fields;
}

static bool is_key_field(const struct alarm_decl *alarm, struct text field)
{
    struct text first, rest;
    for (uint32_t i = 0; i < alarm->key_fields.count; i++) {
        (void)text_cut(alarm->key_fields.items[i].path, '.', &first, &rest);
        if (text_equal(first, field)) return true;
    }
    return false;
}

static void warn_of_label(struct checker *c, const struct alarm_decl *alarm, const struct arg *label)
{
    struct fields fields = fields_of(c, label->value);
    for (uint32_t i = 0; i < fields.count; i++) {
        struct text field = field_of(fields.items[i]);
        if (is_key_field(alarm, field) || !reads_field(c, alarm->when, field)) continue;
        report(c->front, W035, fields.items[i]->at, "read the field from the output, or write one alarm per level",
               "label `%.*s` is fixed when the alarm is raised, so it does not follow `%.*s`",
               TEXT_ARGS(label->name.text), TEXT_ARGS(field));
        return;
    }
}

/* An expected key that has never sent an event has no other fields than those of its key. */
static void warn_of_topic(struct checker *c, const struct alarm_decl *alarm, struct expr *piece)
{
    struct text field = piece == NULL ? TEXT("") : field_of(piece);
    if (field.length == 0 || is_key_field(alarm, field) || program_is_alarm_field(field)) return;
    report(c->front, W035, piece->at, "use `key`, a column of the expected table, or a default with `??`",
           "a key that has never sent an event has no field `%.*s`, so its alarm cannot be published",
           TEXT_ARGS(field));
}

void check_alarm_sink(struct checker *c, const struct op *alarm, const struct op *to)
{
    for (const struct op *op = alarm; op < to; op++)
        if (builds_event(op) || op_is(op, OP_ID_PROCESS)) return;
    for (uint32_t i = 0; alarm->alarm.expect != NULL && i < to->sink.pieces.count; i++)
        warn_of_topic(c, &alarm->alarm, to->sink.pieces.items[i].expr);
}

void check_alarm_pitfalls(struct checker *c, const struct stream_decl *stream, const struct op *op)
{
    const struct alarm_decl *alarm = &op->alarm;
    struct hiding search = {.c = c, .at = {stream, (uint32_t)(op - stream->ops.items)}};
    struct fields fields = fields_of(c, alarm->when);
    expr_visit(alarm->when, warn_of_hidden_null, &search);
    expr_visit(alarm->clear, warn_of_hidden_null, &search);
    if (fields.count > 0)
        (void)walk_upstream((struct walk){c, field_of(fields.items[0]), warn_of_filter, .when = alarm->when},
                            search.at);
    for (uint32_t i = 0; i < alarm->labels.count; i++) warn_of_label(c, alarm, &alarm->labels.items[i]);
}
