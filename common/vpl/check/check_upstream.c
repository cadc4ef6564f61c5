/* Follows expressions from an operator towards the sources, to refuse keys that are the same for all messages (E118)
 * and alarms whose inputs become outdated (E119). */
#include "common/vpl/check/check_upstream.h"

#include "common/catalog/topic_syntax.h"

#define WORK_MAX 400000u /* Operators and expressions visited, for the whole program. */
#define STREAM_WORK_MIN 4000u /* The work that each stream gets in each pass, beyond that limit. */
#define DEPTH_MAX 64u /* Streams and items on one path. */
#define CALL_DEPTH_MAX 4u /* Nested function calls whose fields are followed. */
#define EXPANSION_BYTES_MAX 400u /* Limits the text that replaces a field in a hint. */

bool upstream_charge(struct checker *c, uint32_t depth)
{
    return depth < DEPTH_MAX && c->upstream_work < WORK_MAX && ++c->upstream_work < WORK_MAX;
}

void upstream_begin_stream(struct checker *c)
{
    if (c->upstream_work > WORK_MAX - STREAM_WORK_MIN) c->upstream_work = WORK_MAX - STREAM_WORK_MIN;
}

bool upstream_step(const struct checker *c, struct place at, uint32_t index, struct place *out)
{
    const struct step *step = at.stream->steps.items[index];
    if (step->is_table || step->stream == PROGRAM_NONE) return false;
    const struct stream_decl *source = c->ast->streams.items[step->stream];
    *out = (struct place){source, source->ops.count, at.depth + 1};
    return !source->has_syntax_error;
}

struct expr *upstream_filter(const struct op *op)
{
    bool is_filter = op_is(op, OP_ID_WHERE) || op_is(op, OP_ID_FILTER) || op_is(op, OP_ID_HAVING);
    return is_filter && op->args.count == 1 ? op->args.items[0].value : NULL;
}

/* True for a sequence or a join, whose results are new events. */
static bool combines_inputs(const struct stream_decl *stream)
{
    return stream->source == SOURCE_JOIN || stream->matches.count > 0;
}

/* Calls `visit` for each item of an upstream .select or .emit that defines `field`, until it returns true. With
 * `is_only`, visits an item only if the field can have no other origin. */
typedef bool (*item_visitor)(void *self, struct place at, struct expr *value);
static bool visit_items(struct checker *c, struct place at, struct text field, bool is_only, item_visitor visit,
                        void *self)
{
    while (at.op > 0 && upstream_charge(c, at.depth)) {
        const struct op *op = &at.stream->ops.items[--at.op];
        if (op_is(op, OP_ID_AGGREGATE) || op_is(op, OP_ID_PROCESS) || (is_only && op_is(op, OP_ID_UNNEST)))
            return false;
        if (op_is(op, OP_ID_WINDOW) && !op->configures_source) return false;
        if (!op_is(op, OP_ID_SELECT) && !op_is(op, OP_ID_EMIT)) continue;
        for (uint32_t i = 0; i < op->args.count; i++)
            if (text_equal(op->args.items[i].name.text, field))
                return visit(self, (struct place){at.stream, at.op, at.depth + 1}, op->args.items[i].value);
        if (!op->copies_all_fields) return false;
    }
    if (combines_inputs(at.stream) || (is_only && at.stream->source == SOURCE_MERGE)) return false;
    struct place input;
    for (uint32_t i = 0; i < at.stream->steps.count && upstream_charge(c, at.depth); i++)
        if (upstream_step(c, at, i, &input) && visit_items(c, input, field, is_only, visit, self)) return true;
    return false;
}

static void visit_fields(struct checker *c, const struct expr *call, uint32_t depth,
                         bool (*visit)(void *, struct expr *), void *self)
{
    const struct fn_decl *function = call->kind == EXPR_CALL ? map_get(&c->functions, call->name) : NULL;
    if (function == NULL || function->reads == NULL || depth == CALL_DEPTH_MAX) return;
    for (uint32_t i = 0; i < function->input_reads.count && upstream_charge(c, 0); i++) {
        struct expr *read = function->input_reads.items[i];
        if (read->kind == EXPR_NAME) (void)visit(self, read);
        if (!text_equal(read->name, call->name)) visit_fields(c, read, depth + 1, visit, self);
    }
}

void check_visit_function_fields(struct checker *c, const struct expr *expr, bool (*visit)(void *, struct expr *),
                                 void *self)
{
    visit_fields(c, expr, 0, visit, self);
}

/* ==== Keys that are a fixed topic level ==== */

struct level_search {
    struct checker *c;
    const struct expr *call; /* The topic() call that is being examined. */
    const struct stream_decl *source; /* The first source with a wildcard that reaches it. */
    struct text value; /* The level in the filters so far. It is empty if they lack the level. */
    bool has_value;
};

static const struct topic_syntax *syntax_of(const struct checker *c, const struct stream_decl *source)
{
    return connector_topic_syntax(c->ast->uses.items[source->from.connector].kind);
}

static bool is_wildcard(struct text level, char wildcard)
{
    return level.length == 1 && level.data[0] == wildcard;
}

/* True if the level is the same for all topics of the source and of the sources before it. */
static bool is_fixed_in_filter(struct level_search *search, const struct stream_decl *source)
{
    if (source->from.connector == PROGRAM_NONE) return false;
    const struct topic_syntax *syntax = syntax_of(search->c, source);
    int64_t wanted = search->call->operands.items[0]->literal.integer, count = 1;
    struct text rest = source->from.topic, level, value = TEXT("");
    for (size_t i = 0; i < rest.length; i++) count += rest.data[i] == syntax->separator;
    for (int64_t i = 0; i < count; i++) {
        (void)text_cut(rest, syntax->separator, &level, &rest);
        bool is_wanted = i == wanted || i - count == wanted;
        bool is_one = is_wildcard(level, syntax->any_level), is_rest = is_wildcard(level, syntax->any_levels);
        if ((is_one && is_wanted) || (is_rest && (wanted < 0 || wanted >= i))) return false;
        if ((is_one || is_rest) && search->source == NULL) search->source = source;
        if (is_wanted) value = level;
    }
    if (search->has_value && !text_equal(search->value, value)) return false;
    search->value = value;
    return search->has_value = true;
}

static bool is_fixed_in_sources(struct level_search *search, struct place at)
{
    struct checker *c = search->c;
    if (at.stream->source == SOURCE_FROM) return is_fixed_in_filter(search, at.stream);
    for (uint32_t i = 0; i < at.stream->steps.count; i++) {
        const struct step *step = at.stream->steps.items[i];
        for (uint32_t s = 0; !step->is_table && s < c->ast->streams.count; s++) {
            const struct stream_decl *source = c->ast->streams.items[s];
            bool has_type = source->source == SOURCE_FROM && text_equal(source->step.source.text, step->source.text);
            if (step->stream == PROGRAM_NONE ? !has_type : step->stream != s) continue;
            if (!upstream_charge(c, at.depth) || !is_fixed_in_sources(search, (struct place){source, 0, at.depth + 1}))
                return false;
        }
    }
    return true;
}

/* An item_visitor. True if `key` consists only of fixed levels of wildcard filters. */
static bool is_fixed_key(void *self, struct place at, struct expr *key)
{
    struct level_search *search = self;
    if (key->kind == EXPR_NAME && key->resolved == RESOLVED_FIELD)
        return visit_items(search->c, at, key->name, true, is_fixed_key, search);
    if (key->kind == EXPR_ARRAY) {
        for (uint32_t i = 0; i < key->operands.count; i++)
            if (!is_fixed_key(search, at, key->operands.items[i])) return false;
        return key->operands.count > 0;
    }
    if (key->kind != EXPR_CALL || key->operands.count != 1) return false;
    if (key->builtin == BUILTIN_TO_INT || key->builtin == BUILTIN_LOWER || key->builtin == BUILTIN_UPPER)
        return is_fixed_key(search, at, key->operands.items[0]);
    if (key->builtin != BUILTIN_TOPIC) return false;
    const struct expr *level = key->operands.items[0];
    if (level->kind != EXPR_LITERAL || level->literal.kind != CONSTANT_INT) return false;
    *search = (struct level_search){.c = search->c, .call = key};
    return is_fixed_in_sources(search, at) && search->source != NULL;
}

/* Returns the call that reads the only wildcard of the source's filter, or else the whole topic. */
static const char *wildcard_call(struct checker *c, const struct stream_decl *source)
{
    const struct topic_syntax *syntax = syntax_of(c, source);
    struct text rest = source->from.topic, level;
    const char *call = NULL;
    for (uint32_t i = 0; rest.length > 0; i++) {
        (void)text_cut(rest, syntax->separator, &level, &rest);
        bool is_one = is_wildcard(level, syntax->any_level);
        if (is_wildcard(level, syntax->any_levels) || (is_one && call != NULL)) return "topic()";
        if (is_one) call = front_format(c->front, "topic(%u)", i);
    }
    return call;
}

static void check_topic_key(struct checker *c, struct place at, struct expr *key)
{
    struct level_search search = {.c = c};
    if (key == NULL || !is_fixed_key(&search, at, key)) return;
    const struct expr *call = search.call;
    report(c->front, E118, call->at,
           front_format(c->front, "levels count from 0, so %s",
                        front_corrected(c->front, call->from, call->to, wildcard_call(c, search.source))),
           "all messages of \"%.*s\" have the same key, because `%s` is always %s",
           TEXT_ARGS(search.source->from.topic), front_source(c->front, call->from, call->to),
           search.value.length == 0 ? "null" : front_format(c->front, "\"%.*s\"", TEXT_ARGS(search.value)));
}

void check_topic_keys_vary(struct checker *c)
{
    for (uint32_t s = 0; s < c->ast->streams.count && c->front->errors == 0; s++) {
        const struct stream_decl *stream = c->ast->streams.items[s];
        upstream_begin_stream(c);
        for (uint32_t i = 0; i < stream->ops.count; i++) {
            const struct op *op = &stream->ops.items[i];
            bool is_key = op_is(op, OP_ID_PARTITION_BY) || (op_is(op, OP_ID_ON) && stream->join.keys_count == 1);
            if (is_key && op->args.count == 1)
                check_topic_key(c, (struct place){stream, i, 0}, op->args.items[0].value);
            for (uint32_t k = 0; op_is(op, OP_ID_WINDOW) && k < op->args.count; k++)
                if (text_is(op->args.items[k].name.text, "latest_by"))
                    check_topic_key(c, (struct place){stream, i, 0}, op->args.items[k].value);
        }
    }
}

/* ==== Values that an alarm cannot test again ==== */

struct expansion { /* Rewrites an expression so that it computes the items that read a row or the clock itself. */
    struct checker *c;
    struct place at, alarm;
    bool is_retested; /* The expression belongs to the alarm, so only the items that it reads can be outdated. */
    const struct expr *cause; /* The first call of now() or name of a row, or NULL. */
    const struct stream_decl *cause_stream;
    const struct expr *key_clock; /* A call that reads the clock in the lookup key of a row that is read, or NULL. */
    const struct expr *expiring; /* The name of a row that is read and whose table has `keep`, or NULL. */
    const struct expr *stamp; /* The cause, if it is an item that consists of now(). */
    const char *text; /* The rewritten source, which so far ends at the offset `copied`. */
    uint32_t copied;
    const struct expr *reference; /* The field that is being replaced. */
    struct text lost; /* A field that the rewritten source reads, and that does not reach the alarm unchanged. */
    const struct expr *hidden; /* A field that leads to the cause and is read inside a function, or NULL. */
    const struct expr *overwriting; /* The item that replaces that field, as in `t: t * Row.gain`, or NULL. */
};

/* True if `field` is neither dropped nor replaced between `origin` and the downstream place `at`. */
static bool is_kept(struct checker *c, struct place origin, struct place at, struct text field)
{
    bool is_origin = at.stream == origin.stream;
    while (at.op > (is_origin ? origin.op : 0) && upstream_charge(c, at.depth)) {
        const struct op *op = &at.stream->ops.items[--at.op];
        if (op->configures_source) continue;
        bool is_copied = (!op_is(op, OP_ID_SELECT) && !op_is(op, OP_ID_EMIT)) || op->copies_all_fields;
        for (uint32_t i = 0; op->info->args == OP_ARGS_ITEMS && i < op->args.count; i++) {
            const struct arg *item = &op->args.items[i];
            if (text_equal(item->name.text, field))
                is_copied = item->value->kind == EXPR_NAME && text_equal(item->value->name, field);
        }
        if (!is_copied) return false;
    }
    struct place input;
    for (uint32_t i = 0; !is_origin && i < at.stream->steps.count && upstream_charge(c, at.depth); i++)
        if (upstream_step(c, at, i, &input) && is_kept(c, origin, input, field)) return true;
    return is_origin;
}

static bool is_changing(const struct checker *c, const struct expr *expr)
{
    if (expr->kind == EXPR_NAME) return expr->resolved == RESOLVED_LOOKED_UP && map_get(&c->tables, expr->name) == NULL;
    if (expr->kind != EXPR_CALL) return false;
    const struct fn_decl *function = map_get(&c->functions, expr->name);
    return function != NULL ? function->reads_clock : builtin_has(expr->builtin, FN_CLOCK);
}

static bool has_cause(const struct expansion *x)
{
    return x->cause != NULL || x->key_clock != NULL;
}

static bool visit_expanded(void *self, struct expr *expr);

static struct expansion expand(struct checker *c, struct place alarm, struct place at, struct expr *expr,
                               bool is_retested)
{
    struct expansion x = {
        .c = c, .at = at, .alarm = alarm, .is_retested = is_retested, .text = "", .copied = expr->from};
    expr_visit(expr, visit_expanded, &x);
    if (x.cause != NULL || is_retested)
        x.text = front_format(c->front, "%s%s", x.text, front_source(c->front, x.copied, expr->to));
    return x;
}

/* Returns a call that reads the clock in the key of the nearest lookup in `table`, or NULL. */
static const struct expr *find_key_clock(struct checker *c, struct place at, struct text table)
{
    const struct expr *call = NULL;
    while (at.op > 0 && upstream_charge(c, at.depth)) {
        const struct op *op = &at.stream->ops.items[--at.op];
        if (!op_is(op, OP_ID_LOOKUP) || !text_equal(op->step.source.text, table)) continue;
        for (uint32_t i = 0; i < op->args.count && call == NULL; i++) {
            struct expansion key =
                expand(c, at, (struct place){at.stream, at.op, at.depth + 1}, op->args.items[i].value, false);
            call = key.cause != NULL && key.cause->kind == EXPR_CALL ? key.cause : key.key_clock;
        }
        return call;
    }
    if (combines_inputs(at.stream)) return NULL;
    struct place input;
    for (uint32_t i = 0; i < at.stream->steps.count && call == NULL && upstream_charge(c, at.depth); i++)
        if (upstream_step(c, at, i, &input)) call = find_key_clock(c, input, table);
    return call;
}

/* An item_visitor. Replaces x->reference with the expression of its item, if that reads a row or the clock. */
static bool substitute_item(void *self, struct place at, struct expr *value)
{
    struct expansion *x = self, item = expand(x->c, x->alarm, at, value, false);
    if (x->key_clock == NULL) x->key_clock = item.key_clock;
    if (x->expiring == NULL) x->expiring = item.expiring;
    if (item.cause == NULL) return false;
    if (x->cause == NULL) {
        x->cause = item.cause;
        x->cause_stream = item.cause_stream;
        x->hidden = item.hidden;
    }
    if (x->cause == value && value->kind == EXPR_CALL && value->builtin == BUILTIN_NOW) x->stamp = value;
    if (x->lost.length == 0 && item.lost.length > 0) {
        x->lost = item.lost;
        x->overwriting = text_equal(item.lost, x->reference->name) ? value : item.overwriting;
    }
    if (x->reference->from < x->copied || strlen(x->text) + strlen(item.text) > EXPANSION_BYTES_MAX) return true;
    bool is_atom = value->kind == EXPR_NAME || value->kind == EXPR_ACCESS || value->kind == EXPR_CALL;
    x->text = front_format(x->c->front, is_atom ? "%s%s%s" : "%s%s(%s)", x->text,
                           front_source(x->c->front, x->copied, x->reference->from), item.text);
    x->copied = x->reference->to;
    return true;
}

/* A field inside a function cannot be rewritten at the call. */
static bool visit_hidden(void *self, struct expr *field)
{
    struct expansion *x = self, item = expand(x->c, x->alarm, x->at, field, false);
    if (x->expiring == NULL) x->expiring = item.expiring;
    if (x->cause != NULL || item.cause == NULL) return false;
    x->cause = item.cause;
    x->cause_stream = item.cause_stream;
    x->hidden = field;
    return false;
}

static bool visit_expanded(void *self, struct expr *expr)
{
    struct expansion *x = self;
    if (!upstream_charge(x->c, x->at.depth)) return false;
    if (x->cause == NULL && !x->is_retested && is_changing(x->c, expr)) {
        x->cause = expr;
        x->cause_stream = x->at.stream;
    }
    if (x->key_clock == NULL && expr->kind == EXPR_NAME && expr->resolved == RESOLVED_LOOKED_UP)
        x->key_clock = find_key_clock(x->c, x->at, expr->name);
    if (expr->resolved == RESOLVED_LOOKED_UP && map_get(&x->c->expiring_tables, expr->name) != NULL) x->expiring = expr;
    check_visit_function_fields(x->c, expr, visit_hidden, x);
    x->reference = expr;
    bool is_covered = expr->kind != EXPR_NAME || expr->resolved != RESOLVED_FIELD;
    if (expr->kind == EXPR_NAME && expr->resolved == RESOLVED_EARLIER_ITEM && expr->operands.count == 1)
        (void)substitute_item(x, (struct place){x->at.stream, x->at.op, x->at.depth + 1}, expr->operands.items[0]);
    else if (expr->kind == EXPR_NAME && expr->resolved == RESOLVED_FIELD)
        is_covered = visit_items(x->c, x->at, expr->name, false, substitute_item, x);
    else if (expr->kind == EXPR_ACCESS && expr->operands.items[0]->resolved == RESOLVED_QUALIFIER)
        (void)visit_items(x->c, x->at, expr->suffixes.items[0].name.text, false, substitute_item, x);
    if (!is_covered && x->lost.length == 0 && !is_kept(x->c, x->at, x->alarm, expr->name)) x->lost = expr->name;
    return expr->kind != EXPR_NAME;
}

struct filter {
    struct expr *condition;
    const struct op *op; /* NULL for the condition of a source or of a branch of a merge. */
    struct expansion expansion;
};

static bool is_outdated(struct checker *c, struct place alarm, struct place at, struct expr *condition,
                        const struct op *op, struct filter *out)
{
    if (condition == NULL) return false;
    *out = (struct filter){condition, op, expand(c, alarm, at, condition, false)};
    return has_cause(&out->expansion);
}

/* Finds the nearest filter that reads a row or the clock. It is harmless before an operator that combines events. */
static bool find_outdated_filter(struct checker *c, struct place alarm, struct place at, struct filter *out)
{
    while (at.op > 0 && upstream_charge(c, at.depth)) {
        const struct op *op = &at.stream->ops.items[--at.op];
        if (op->configures_source) continue;
        if (op_is(op, OP_ID_WINDOW) || op_is(op, OP_ID_AGGREGATE) || op_is(op, OP_ID_ALARM)) return false;
        if (is_outdated(c, alarm, at, upstream_filter(op), op, out)) return true;
    }
    if (combines_inputs(at.stream)) return false;
    struct place input;
    for (uint32_t i = 0; i < at.stream->steps.count && upstream_charge(c, at.depth); i++) {
        if (is_outdated(c, alarm, at, at.stream->steps.items[i]->where, NULL, out)) return true;
        if (upstream_step(c, at, i, &input) && find_outdated_filter(c, alarm, input, out)) return true;
    }
    return false;
}

/* Returns the text of a condition as an operand of `and`. */
static const char *as_conjunct(struct checker *c, const struct expr *condition, const char *text)
{
    enum opcode opcode = condition->kind == EXPR_CHAIN ? condition->links.items[0].opcode : OP_AND;
    bool binds_weakly = condition->kind == EXPR_IF || opcode == OP_OR || opcode == OP_COALESCE;
    return binds_weakly ? front_format(c->front, "(%s)", text) : text;
}

/* Returns the alarm's line with `condition` replaced. It omits what has moved, and restores a dropped row. */
static const char *corrected_alarm(struct checker *c, const struct stream_state *state, const struct expr *condition,
                                   const char *replacement, const struct filter *filter)
{
    struct front *front = c->front;
    const struct op *alarm = state->alarm;
    const struct expr *cause = filter->expansion.cause;
    bool lacks_row = cause->kind == EXPR_NAME && check_find_part(&state->scope, cause->name) == NULL;
    const char *lookup = lacks_row ? check_lookup_text(c, filter->expansion.cause_stream, cause->name) : "";
    uint32_t from = lacks_row ? alarm->from : condition->from;
    const char *text = front_format(front, "%s%s%s", lookup, front_source(front, from, condition->from), replacement);
    const struct expr *moved = filter->condition != NULL ? filter->condition : filter->expansion.overwriting;
    if (moved == NULL) return front_corrected(front, from, condition->to, text);
    uint32_t moved_from = filter->op != NULL ? filter->op->from : moved->from;
    uint32_t moved_to = filter->op != NULL ? filter->op->to : moved->to;
    const char *between = moved_to <= from ? front_source(front, moved_to, from) : "\n";
    if (strchr(between, '\n') != NULL)
        return front_format(front, "remove the %s, and %s", filter->condition != NULL ? "filter" : "item's expression",
                            front_corrected(front, from, condition->to, text));
    struct text rest = filter->condition == NULL ? filter->expansion.lost : text_of(filter->op != NULL ? "" : "true");
    return front_corrected(front, moved_from, condition->to,
                           front_format(front, "%.*s%s%s", TEXT_ARGS(rest), between, text));
}

/* Returns a field that the corrected alarm or a repeated lookup would miss, or an empty string. */
static struct text find_lost_field(struct checker *c, const struct stream_state *state, const struct expansion *x)
{
    struct text lost = x->lost;
    bool lacks_row = x->cause->kind == EXPR_NAME && check_find_part(&state->scope, x->cause->name) == NULL;
    for (struct place at = {x->cause_stream, 0, 0}; lacks_row && at.op < at.stream->ops.count; at.op++) {
        const struct op *op = &at.stream->ops.items[at.op];
        if (op == state->alarm) break;
        if (!op_is(op, OP_ID_LOOKUP) || !text_equal(op->step.source.text, x->cause->name)) continue;
        for (uint32_t i = 0; i < op->args.count && lost.length == 0; i++)
            lost = expand(c, x->alarm, at, op->args.items[i].value, false).lost;
    }
    return lost;
}

static void report_key_clock(struct front *front, const struct expr *call, const struct expr *condition)
{
    report(
        front, E119, condition->at,
        call->builtin == BUILTIN_NOW
            ? front_format(front, "use the row for the event's time: %s",
                           front_corrected(front, call->from, call->to, "event_time()"))
            : front_format(front, "replace `now()` with `event_time()` in the function `%.*s`", TEXT_ARGS(call->name)),
        "the alarm would miss changes of `now()`, because a lookup key reads it on %s only when an event arrives",
        front_line(front, call->at, condition->at));
}

/* An alarm cannot test rows that expire (E130), so this hint replaces it with a filter and an occurrence alarm. */
static const char *occurrence_hint(struct checker *c, const struct op *op, struct text table)
{
    struct front *front = c->front;
    const struct expr *when = op->alarm.when;
    const struct arg *own = check_find_arg(&op->args, "clear_for");
    struct constant delay;
    bool has_delay = own != NULL && check_constant(c, own->value, &delay) && delay.integer > 0;
    const char *text = front_format(front, ".where(%s).alarm(clear_for: %s", front_source(front, when->from, when->to),
                                    has_delay ? front_source(front, own->value->from, own->value->to) : "10m");
    for (const struct arg *arg = op->args.items; arg < op->args.items + op->args.count; arg++)
        if (text_is(arg->name.text, "labels") || text_is(arg->name.text, "repeat"))
            text = front_format(front, "%s, %.*s: %s", text, TEXT_ARGS(arg->name.text),
                                front_source(front, arg->value->from, arg->value->to));
    return front_format(front,
                        "an alarm cannot test rows with `keep`, so let each matching event raise it: %s, or remove "
                        "`keep` and read `%.*s` only in the alarm",
                        front_corrected(front, op->from, op->to, front_format(front, "%s)", text)), TEXT_ARGS(table));
}

void check_alarm_inputs(struct checker *c, const struct stream_state *state)
{
    const struct alarm_decl *alarm = &state->alarm->alarm;
    if (alarm->when == NULL || c->front->errors > 0) return;
    upstream_begin_stream(c);
    struct place at = place_before(state->stream, state->alarm);
    struct expr *exprs[] = {alarm->when, alarm->clear, alarm->raise_delay, alarm->clear_delay},
                *condition = alarm->when;
    static const char *const names[] = {"when", "clear", "for", "clear_for"};
    const char *name = names[0];
    struct filter found;
    if (!find_outdated_filter(c, at, at, &found)) found = (struct filter){0};
    for (size_t i = 0; i < ARRAY_COUNT(exprs) && !has_cause(&found.expansion); i++) {
        if (exprs[i] != NULL) found.expansion = expand(c, at, at, condition = exprs[i], true);
        name = names[i];
    }
    if (found.expansion.key_clock != NULL) report_key_clock(c->front, found.expansion.key_clock, condition);
    if (found.expansion.key_clock != NULL || found.expansion.cause == NULL) return;
    const char *text = found.expansion.text;
    const struct expr *expiring = found.expansion.expiring;
    if (found.condition != NULL) {
        struct expansion when = expand(c, at, at, condition, true);
        text = front_format(c->front, "%s and %s", as_conjunct(c, found.condition, text),
                            as_conjunct(c, condition, when.text));
        if (expiring == NULL) expiring = when.expiring;
    }
    const struct expr *cause = found.expansion.cause;
    bool is_clock = cause->kind == EXPR_CALL;
    const char *hint =
        front_format(c->front, "move it into `%s`: %s%s", name, corrected_alarm(c, state, condition, text, &found),
                     is_clock ? ", or use `event_time()`" : "");
    struct text lost = find_lost_field(c, state, &found.expansion);
    enum vpl_kind kind;
    if (expiring != NULL)
        hint = occurrence_hint(c, state->alarm, expiring->name);
    else if (found.expansion.hidden != NULL)
        hint = front_format(c->front, "pass `%.*s` to the function as an argument, and move its expression into `%s`",
                            TEXT_ARGS(found.expansion.hidden->name), name);
    else if (found.expansion.stamp != NULL)
        hint = front_format(c->front, "use `event_time()`: %s",
                            front_corrected(c->front, cause->from, cause->to, "event_time()"));
    else if (lost.length > 0 && state->input_shape != NULL && !shape_get(state->input_shape, lost, &kind))
        hint = front_format(c->front, "first pass `%.*s` to the alarm unchanged, then move it into `%s`",
                            TEXT_ARGS(lost), name); /* The corrected line would read a missing field. */
    else if (lost.length > 0)
        hint = front_format(c->front, "first pass `%.*s` to the alarm unchanged, then %s", TEXT_ARGS(lost), hint);
    report(c->front, E119, condition->at, hint,
           "the alarm would miss changes of `%.*s%s`, because %s on %s reads it only when an event arrives",
           TEXT_ARGS(is_clock ? TEXT("now") : cause->name), is_clock ? "()" : "",
           found.condition != NULL ? "a filter" : "an item", front_line(c->front, cause->at, condition->at));
}
