/* Refuses a time of day without a zone, and a date without one downstream of a window or timer that has one (E135). */
#include "common/base/clock.h"
#include "common/vpl/check/check_intent.h"

#define EXAMPLE_ZONE "Europe/Berlin"

struct zone_search { /* The context of an expression. */
    struct checker *c;
    struct place at;
    const struct zone *zone; /* The zone of the nearest upstream window or timer, or NULL. */
    bool is_key; /* The value only tells events apart. */
    bool is_tested; /* The value is part of a condition. */
};

static bool lacks_zone(const struct checker *c, const struct expr *call)
{
    struct constant pattern;
    if (call->kind != EXPR_CALL || call->is_given) return false;
    if (call->builtin == BUILTIN_HOUR || call->builtin == BUILTIN_WEEKDAY || call->builtin == BUILTIN_DATE)
        return call->operands.count == 1;
    if (call->builtin != BUILTIN_FORMAT_TIME || call->operands.count != 2) return false;
    if (!check_call_constant(c, call, 1, &pattern) || pattern.kind != CONSTANT_STRING) return false;
    /* These patterns state the zone in their result. */
    const char *text = front_format(c->front, "%.*s", TEXT_ARGS(pattern.string));
    return !strstr(text, "Z") && !strstr(text, "%z") && !strstr(text, "%s") && !strstr(text, "UTC");
}

static bool is_window_bound(const struct zone_search *search, struct expr *time)
{
    time = intent_definition(search->c, search->at, time);
    if (time->kind == EXPR_CHAIN && expr_is_constant(time->operands.items[1]))
        time = intent_definition(search->c, search->at, time->operands.items[0]);
    return time->kind == EXPR_CALL && time->is_given && !builtin_has(time->builtin, FN_HISTORY) &&
           aggregate_has(time->index, AGG_BOUND);
}

static bool needs_zone(const struct zone_search *search, const struct expr *call)
{
    struct expr *time = call->operands.items[0];
    if (expr_is_constant(time)) return false;
    if (search->zone != NULL) return !text_is(search->zone->name, "UTC");
    bool is_tested_text =
        call->builtin == BUILTIN_FORMAT_TIME && search->is_tested && check_is_time_of_day(search->c, call);
    return (call->builtin == BUILTIN_HOUR || is_tested_text) && !search->is_key && !is_window_bound(search, time);
}

/* A function or a named pattern is reached once for each of its users. */
static bool is_reported(const struct front *front, uint32_t offset)
{
    for (uint32_t i = 0; i < front->fixes.count && i < 2 * LIMIT_VPL_DIAGNOSTICS_MAX; i++)
        if (front->fixes.items[i].from == offset) return true;
    return false;
}

static void check_call(const struct zone_search *search, const struct expr *call)
{
    struct front *front = search->c->front;
    uint32_t offset = call->operands.items[call->operands.count - 1]->to; /* It is 0 in a topic template. */
    if (!needs_zone(search, call) || (offset > 0 && is_reported(front, offset))) return;
    struct insertion end = offset > 0 ? intent_insertion(front, offset, call->at) : (struct insertion){0, call->at};
    const char *zone = search->zone != NULL ? front_format(front, "%.*s", TEXT_ARGS(search->zone->name)) : EXAMPLE_ZONE;
    const char *name = front_format(front, "%.*s", TEXT_ARGS(call->name));
    const char *fix = offset > 0 ? intent_inserted(front, end, front_format(front, ", \"%s\"", zone))
                                 : front_format(front, "add `\\\"%s\\\"` as the last argument in the topic,", zone);
    report(front, E135, end.at,
           front_format(front,
                        "%s with your zone, or use \"UTC\", which is right for a local time string without an offset",
                        fix),
           "`%s` needs a time zone, because it would mean UTC", name);
    if (offset > 0)
        intent_keep_argument(front, end, name, "\"UTC\"");
    else
        report_keeping(front, 0, 0, NULL, front_format(front, "add `\\\"UTC\\\"` to `%s` in the topic", name));
}

/* The caller cannot tell how a function uses a time, so none counts as a key. */
static void check_function(struct zone_search search, struct fn_decl *function)
{
    bool is_utc = search.zone != NULL && text_is(search.zone->name, "UTC");
    uint32_t kind = search.zone != NULL ? 1u : search.is_tested ? 2u : 4u;
    if (function == NULL || is_utc || (function->zone_searches & kind) != 0) return;
    function->zone_searches |= kind;
    search.is_key = false;
    for (uint32_t i = 0; i < function->zoneless_calls.count; i++)
        check_call(&search, function->zoneless_calls.items[i]);
    for (uint32_t i = 0; i < function->calls.count; i++) check_function(search, function->calls.items[i]);
}

/* True for `hour(a) == hour(b)` and `hour(t) != prev(hour(t))`, which do not depend on the zone. */
static bool compares_hours(const struct expr *expr)
{
    if (expr->kind != EXPR_CHAIN ||
        (expr->links.items[0].opcode != OP_EQUAL && expr->links.items[0].opcode != OP_NOT_EQUAL))
        return false;
    for (uint32_t i = 0; i < 2; i++) {
        const struct expr *side = expr->operands.items[i];
        if (side->kind == EXPR_CALL && side->is_given && side->operands.count > 0) side = side->operands.items[0];
        if (side->kind != EXPR_CALL || side->is_given || side->builtin != BUILTIN_HOUR) return false;
    }
    return true;
}

static bool visit_time(void *self, struct expr *expr)
{
    struct zone_search *search = self, inner = *search;
    if (expr->kind == EXPR_NAME) return false; /* An earlier item has been visited. */
    if (lacks_zone(search->c, expr)) check_call(search, expr);
    if (expr->kind == EXPR_CALL && !expr->is_given && expr->builtin == BUILTIN_COUNT)
        check_function(*search, map_get(&search->c->functions, expr->name));
    bool is_distinct = expr->kind == EXPR_CALL && expr->is_given && text_is(expr->name, "count_distinct");
    if (!is_distinct && !expr_is_condition(expr)) return true;
    inner.is_key = is_distinct || compares_hours(expr);
    inner.is_tested = !is_distinct;
    for (uint32_t i = 0; i < expr->operands.count; i++) expr_visit(expr->operands.items[i], visit_time, &inner);
    return false;
}

void check_local_times(struct checker *c, const struct stream_state *state, const struct op *op)
{
    bool has_keys = op_is(op, OP_ID_PARTITION_BY) || op_is(op, OP_ID_DISTINCT) || op_is(op, OP_ID_CHANGED) ||
                    op_is(op, OP_ID_WINDOW);
    for (uint32_t i = 0; c->front->errors == 0 && i < op->args.count; i++) {
        const struct arg *arg = &op->args.items[i];
        struct zone_search search = {c, place_before(state->stream, op), state->attributes.attributes.zone,
                                     .is_key = has_keys || (op_is(op, OP_ID_AGGREGATE) && arg->is_key),
                                     .is_tested = upstream_filter(op) != NULL || arg->value == op->alarm.when};
        expr_visit(arg->value, visit_time, &search);
    }
    struct zone_search in_topic = {c, place_before(state->stream, op), .zone = state->attributes.attributes.zone};
    for (uint32_t i = 0; c->front->errors == 0 && i < op->sink.pieces.count; i++)
        expr_visit(op->sink.pieces.items[i].expr, visit_time, &in_topic);
}

void check_local_time_in_function(struct checker *c, struct fn_decl *function, struct expr *call)
{
    if (lacks_zone(c, call)) PUSH(c->front, &function->zoneless_calls, call);
}

void check_source_zones(struct checker *c, const struct stream_decl *stream)
{
    struct front *front = c->front;
    for (uint32_t i = 0; i < stream->steps.count; i++) {
        const struct step *step = stream->steps.items[i];
        struct zone_search search = {c, {stream, 0, 0}, .is_tested = true};
        if (upstream_step(c, search.at, i, &search.at)) search.zone = c->infos[step->stream].attributes.attributes.zone;
        expr_visit(step->where, visit_time, &search);
    }
    const struct arg *at = stream->source == SOURCE_TIMER ? check_find_arg(&stream->args, "at") : NULL;
    /* All zones but a few agree on the minutes of an hour. */
    if (at == NULL || stream->timer.zone != NULL || CLOCK_HOUR_MS % stream->timer.length_ms == 0) return;
    struct insertion end = intent_insertion(front, at->value->to, at->name.at);
    report(front, E135, end.at,
           front_format(front, "%s with your zone, or use \"UTC\"",
                        intent_inserted(front, end, ", zone: \"" EXAMPLE_ZONE "\"")),
           "`at` needs a time zone, because it would mean UTC");
    intent_keep_argument(front, end, "timer", "zone: \"UTC\"");
}
