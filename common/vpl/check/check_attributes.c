/* Follows the key and the time zone of events through the streams, for the defaults of sinks.
 *
 * A stream keeps the key of its input until it sets its own. An aggregate, an alarm or a sequence without
 * .partition_by combines the events of all keys, so its results have no key. */
#include "common/vpl/check/check.h"

static struct text *new_labels(struct checker *c, struct attribute_flow *flow, uint32_t count)
{
    struct text *labels = arena_zalloc(&c->front->arena, (count + 1) * sizeof *labels);
    flow->holders = arena_zalloc(&c->front->arena, (count + 1) * sizeof *flow->holders);
    flow->attributes.labels = labels;
    flow->attributes.labels_count = count;
    return labels;
}

static bool has_label(const struct text *labels, uint32_t count, struct text label)
{
    for (uint32_t i = 0; i < count; i++)
        if (text_equal(labels[i], label)) return true;
    return false;
}

/* ---- New keys ---- */

/* Turns "topic(1)" into "topic_1", and "header(site)" into "site". */
static struct text label_of(struct checker *c, struct text name)
{
    struct text function, argument;
    if (!text_cut(name, '(', &function, &argument)) return name;
    argument.length--;
    if (text_is(function, "header")) return argument;
    if (argument.length == 0) return text_is(function, "topic") ? function : TEXT("");
    return text_of(front_format(c->front, "topic_%.*s", TEXT_ARGS(argument)));
}

static void set_component(struct checker *c, struct attribute_flow *flow, struct text *labels, uint32_t index,
                          const struct expr *expr, struct text name)
{
    struct text label = label_of(c, name);
    if (label.length == 0 || has_label(labels, index, label))
        label = flow->attributes.labels_count == 1 ? TEXT("key") : text_of(front_format(c->front, "key_%u", index + 1));
    labels[index] = label;
    flow->holders[index] = (struct key_holder){expr, expr, name, text_ends_with(name, ")") ? TEXT("") : name};
}

static void set_key(struct checker *c, struct attribute_flow *flow, const struct expr *key)
{
    bool is_array = key->kind == EXPR_ARRAY;
    struct text *labels = new_labels(c, flow, is_array ? key->operands.count : 1);
    for (uint32_t i = 0; i < flow->attributes.labels_count; i++) {
        const struct expr *component = is_array ? key->operands.items[i] : key;
        set_component(c, flow, labels, i, component, expr_key_name(c->front, component));
    }
    flow->attributes.is_array = is_array;
    flow->attributes.key_field = TEXT("");
    flow->has_own_key = true;
}

/* The components are named after the fields of the first side. */
static void set_join_key(struct checker *c, struct attribute_flow *flow, const struct stream_decl *stream)
{
    struct text *labels = new_labels(c, flow, stream->join.keys_count);
    for (uint32_t i = 0; i < stream->join.keys.count; i++) {
        const struct join_key *key = &stream->join.keys.items[i];
        if (i > 0 && key[-1].number == key->number) continue;
        struct text name = expr_key_name(c->front, key->field), side;
        if (key->field->kind != EXPR_CALL) (void)text_cut(name, '.', &side, &name);
        set_component(c, flow, labels, key->number, key->field, name);
    }
    flow->attributes.is_array = stream->join.keys_count > 1;
    flow->attributes.key_field = TEXT("");
    flow->attributes.inherits = true;
}

static void clear_key(struct attribute_flow *flow)
{
    flow->attributes.labels_count = 0;
    flow->attributes.key_field = TEXT("");
}

/* ---- Renamed keys ---- */

static bool is_whole_key(struct checker *c, const struct attribute_flow *flow, const struct expr *expr)
{
    struct text field = flow->attributes.key_field;
    if (expr->kind != EXPR_NAME) return false;
    return expr->resolved == RESOLVED_KEY ||
           (field.length > 0 && (text_equal(expr->name, field) || text_equal(expr_key_name(c->front, expr), field)));
}

static bool is_component(struct checker *c, const struct attribute_flow *flow, uint32_t index, const struct arg *item)
{
    const struct key_holder *holder = &flow->holders[index];
    const struct expr *value = item->value;
    if (!flow->attributes.is_array && (item->is_key || is_whole_key(c, flow, value))) return true;
    if (flow->attributes.is_array && value->kind == EXPR_ACCESS && value->suffixes.count == 1 &&
        value->suffixes.items[0].kind == SUFFIX_INDEX && is_whole_key(c, flow, value->operands.items[0])) {
        const struct expr *at = value->suffixes.items[0].from;
        return at->kind == EXPR_LITERAL && at->literal.kind == CONSTANT_INT && at->literal.integer == index;
    }
    if (holder->expr != NULL && expr_equal(value, holder->expr)) return true;
    struct text name = expr_key_name(c->front, value);
    return name.length > 0 &&
           (text_equal(name, holder->field) || (text_ends_with(name, ")") && text_equal(name, holder->source)));
}

/* Returns the field of the operator's result that holds a component, or an empty string. */
static struct text find_holder(struct checker *c, const struct attribute_flow *flow, uint32_t index,
                               const struct op *op)
{
    struct text before = flow->holders[index].field, copy = TEXT("");
    bool is_kept = op->copies_all_fields && before.length > 0;
    for (const struct arg *item = op->args.items; item != NULL && item < op->args.items + op->args.count; item++) {
        bool is_copy = is_component(c, flow, index, item);
        if (text_equal(item->name.text, before)) is_kept = is_copy;
        if (is_copy && copy.length == 0) copy = item->name.text;
    }
    return is_kept ? before : copy;
}

/* A component takes the name of the field that holds it, and keeps its last name if no field does. */
static void follow_items(struct checker *c, struct attribute_flow *flow, const struct op *op)
{
    const struct attribute_flow before = *flow;
    struct text *labels = new_labels(c, flow, before.attributes.labels_count);
    for (uint32_t i = 0; i < before.attributes.labels_count; i++) labels[i] = before.attributes.labels[i];
    for (uint32_t i = 0; i < before.attributes.labels_count; i++) {
        struct text field = find_holder(c, &before, i, op);
        flow->holders[i] =
            (struct key_holder){.origin = before.holders[i].origin, .source = before.holders[i].source, .field = field};
        if (field.length > 0 && !has_label(labels, before.attributes.labels_count, field)) labels[i] = field;
    }
    struct text *whole = &flow->attributes.key_field;
    if (!op->copies_all_fields) *whole = op->has_partition ? TEXT("_partition") : TEXT("");
    for (uint32_t i = 0; i < op->args.count; i++) {
        const struct arg *item = &op->args.items[i];
        if (item->is_key || is_whole_key(c, &before, item->value))
            *whole = item->name.text;
        else if (text_equal(item->name.text, *whole))
            *whole = TEXT("");
    }
}

void check_attributes_follow_key(struct checker *c, struct attribute_flow *flow, const struct op *op)
{
    switch (op->info->id) {
    case OP_ID_PARTITION_BY:
        flow->has_own_key = false;
        clear_key(flow);
        if (op->args.count > 0) set_key(c, flow, op->args.items[0].value);
        break;
    case OP_ID_SELECT:
    case OP_ID_EMIT:
    case OP_ID_AGGREGATE: follow_items(c, flow, op); break;
    case OP_ID_PROCESS: follow_items(c, flow, &(struct op){0}); break;
    case OP_ID_ALARM:
        if (flow->has_own_key) flow->attributes.key_field = program_alarm_fields[PROGRAM_ALARM_KEY];
        break;
    default: break;
    }
}

/* ---- Streams ---- */

static bool has_same_key(const struct program_attributes *a, const struct program_attributes *b)
{
    bool is_same = a->labels_count == b->labels_count && a->is_array == b->is_array;
    for (uint32_t i = 0; is_same && i < a->labels_count; i++) is_same = text_equal(a->labels[i], b->labels[i]);
    return is_same && text_equal(a->key_field, b->key_field);
}

/* If the inputs differ, each event keeps the attributes of its own input. */
static struct attribute_flow input_of(const struct checker *c, const struct stream_decl *stream)
{
    struct attribute_flow flow = {0};
    for (uint32_t i = 0, count = 0; i < stream->steps.count; i++) {
        const struct step *step = stream->steps.items[i];
        if (step->is_table) continue;
        struct attribute_flow input =
            step->stream == PROGRAM_NONE ? (struct attribute_flow){0} : c->infos[step->stream].attributes;
        if (count++ == 0) flow = input;
        if (!has_same_key(&flow.attributes, &input.attributes)) clear_key(&flow);
        bool prefers_input = stream->source == SOURCE_JOIN && flow.attributes.zone == NULL;
        if (prefers_input) flow.attributes.zone = input.attributes.zone;
        if (stream->source != SOURCE_JOIN && flow.attributes.zone != input.attributes.zone) flow.attributes.zone = NULL;
        if (input.attributes.period_ms > flow.attributes.period_ms)
            flow.attributes.period_ms = input.attributes.period_ms;
    }
    return flow;
}

void check_attributes_begin(struct checker *c, struct stream_state *state)
{
    const struct stream_decl *stream = state->stream;
    struct attribute_flow *flow = &state->attributes;
    *flow = input_of(c, stream);
    flow->has_own_key = flow->is_one_per_window = false;
    flow->attributes.inherits = stream->matches.count == 0 && stream->source != SOURCE_TIMER;
    if (!flow->attributes.inherits) clear_key(flow);
    if (stream->source == SOURCE_TIMER) flow->attributes.zone = stream->timer.zone;
    if (c->front->errors > 0) return;
    if (stream->source == SOURCE_JOIN) set_join_key(c, flow, stream);
    if (stream->match_key != NULL) set_key(c, flow, stream->match_key);
}

/* A stored event keeps the value of its key, but the names must be the same for all events. */
static void follow_state(struct attribute_flow *flow)
{
    if (flow->attributes.labels_count == 0) flow->attributes.inherits = false;
}

static void follow_combination(struct attribute_flow *flow)
{
    flow->attributes.inherits = false;
    if (!flow->has_own_key) clear_key(flow);
}

static void follow_aggregate(struct stream_state *state)
{
    struct attribute_flow *flow = &state->attributes;
    const struct program_window *window = state->window == NULL ? NULL : &state->window->window;
    follow_combination(flow);
    if (window == NULL || window->kind != PROGRAM_WINDOW_TIME) return;
    flow->attributes.period_ms = window->length;
    /* The groups of different partitions can have the same key. */
    flow->is_one_per_window = state->group == NULL || !flow->has_partitioned_window;
}

static void follow_window(struct attribute_flow *flow, const struct program_window *window)
{
    follow_state(flow);
    flow->has_partitioned_window = flow->has_own_key;
    if (window->kind != PROGRAM_WINDOW_TIME) return;
    flow->attributes.zone = window->period.zone;
    flow->attributes.period_ms = 0;
}

void check_attributes_op(struct checker *c, struct stream_state *state, struct op *op, bool has_prev)
{
    struct attribute_flow *flow = &state->attributes;
    if (op->info == NULL || op->configures_source || c->front->errors > 0) return;
    if (has_prev) follow_state(flow);
    switch (op->info->id) {
    case OP_ID_PARTITION_BY:
        flow->attributes.inherits &= op->args.count > 0;
        flow->is_one_per_window = false;
        break;
    case OP_ID_PROCESS:
    case OP_ID_UNNEST: flow->is_one_per_window = false; break;
    case OP_ID_WINDOW: follow_window(flow, &op->window); break;
    case OP_ID_AGGREGATE: follow_aggregate(state); break;
    case OP_ID_ALARM:
        follow_combination(flow);
        flow->is_one_per_window = false;
        break;
    case OP_ID_DISTINCT:
    case OP_ID_FIRST:
    case OP_ID_LIMIT:
    case OP_ID_CHANGED:
    case OP_ID_DELAY:
    case OP_ID_DEBOUNCE:
    case OP_ID_THROTTLE: follow_state(flow); break;
    case OP_ID_TO: op->sink.attributes = flow->attributes; break;
    default: break;
    }
    check_attributes_follow_key(c, flow, op);
}
