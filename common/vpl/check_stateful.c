/* Checks stateful operators against the pipeline's partitioning, and checks the arguments of prev(), .changed,
 * .debounce and .throttle.
 *
 * Each replica receives only some of the events. State must be keyed by the pipeline's partition key, or each replica
 * would compute a wrong result from partial input. */
#include "common/vpl/check.h"

/* ==== replicas ======================================================================================================
 */

static bool is_local(const struct expr *expr)
{
    return expr->kind == EXPR_NAME && expr->resolved == RESOLVED_LOCAL;
}

/* True if `expr` reads the field or topic level `field`, directly or from a part such as a join side. */
static bool is_field(const struct checker *c, const struct expr *expr, const char *field)
{
    struct text name = expr_key_name(c->front, expr), part, rest;
    if (expr->kind == EXPR_NAME && expr->key_component == NULL && !is_local(expr) && expr->resolved != RESOLVED_GLOBAL)
        name = expr->name;
    return text_is(name, field) || (text_cut(name, '.', &part, &rest) && text_is(rest, field));
}

/* True if `key` includes `field`. `_partition` also counts, because it is an upstream key that was already checked. */
static bool is_part_of_key(const struct checker *c, const struct expr *key, const char *field)
{
    if (key == NULL) return false;
    for (uint32_t i = 0; key->kind == EXPR_ARRAY && i < key->operands.count; i++)
        if (is_part_of_key(c, key->operands.items[i], field)) return true;
    return key->kind == EXPR_ERROR || is_field(c, key, field) || is_field(c, key, "_partition");
}

static void report_partition_mismatch(struct checker *c, struct position at, const char *what, const char *hint)
{
    const struct vpl_options *options = c->front->options;
    if (options->partition_key == NULL)
        report(c->front, E101, at, "set `partition_key` on the pipeline and use the same field in `.partition_by`",
               "`%s` is stateful, but events are distributed round-robin across %u replicas", what, options->replicas);
    else
        report(c->front, E101, at, hint, "`%s` is stateful, but is not keyed by the pipeline's partition key `%s`",
               what, options->partition_key);
}

/* True if `value` preserves the partition key. Within one partition, `last(key)` and `prev(key)` equal the key. */
static bool preserves_key(const struct checker *c, const struct expr *value, const char *field)
{
    if (value->kind == EXPR_ACCESS && value->operands.items[0]->resolved == RESOLVED_KEY) return true;
    bool is_stateful_call = value->kind == EXPR_CALL && value->is_given && value->operands.count > 0;
    return is_part_of_key(c, is_stateful_call ? value->operands.items[0] : value, field);
}

/* Returns the item that gives the partition key field a different value, or NULL. */
static const struct arg *find_key_override(const struct checker *c, const struct arg_list *items)
{
    const char *field = c->front->options->partition_key;
    /* A nested key is redefined by replacing its top-level field. */
    if (field != NULL) field = front_format(c->front, "%.*s", (int)strcspn(field, "."), field);
    for (uint32_t i = 0; field != NULL && c->front->options->replicas > 1 && i < items->count; i++) {
        const struct arg *arg = &items->items[i];
        if (text_is(arg->name.text, field) && arg->value != NULL && !preserves_key(c, arg->value, field)) return arg;
    }
    return NULL;
}

static void check_key_overrides(struct checker *c, const struct arg_list *items)
{
    const struct arg *other = find_key_override(c, items);
    if (other != NULL && c->key_override == NULL) c->key_override = &other->name;
}

void check_partitioning_emit(const struct checker *c, struct fn_decl *function, const struct stmt *emit)
{
    const struct arg *other = find_key_override(c, &emit->items);
    if (other == NULL) return;
    bool is_param = is_local(other->value) && other->value->index < function->params.count;
    uint32_t param = is_param ? other->value->index : PROGRAM_NONE;
    /* The function's emit statements take the key from different places. */
    if (function->key_override != NULL && function->key_override_param != param) param = PROGRAM_NONE;
    function->key_override = &other->name;
    function->key_override_param = param;
}

void check_partitioning_process(struct checker *c, const struct fn_decl *function, const struct expr *call)
{
    uint32_t param = function->key_override_param;
    if (function->key_override == NULL || c->key_override != NULL) return;
    bool is_given = param < call->operands.count &&
                    is_part_of_key(c, call->operands.items[param], c->front->options->partition_key);
    if (!is_given) c->key_override = function->key_override;
}

void check_partitioning_end(const struct checker *c)
{
    if (!c->is_stateful || c->key_override == NULL) return;
    report(c->front, E101, c->key_override->at, "give the field a different name",
           "this field redefines the pipeline's partition key `%s`", c->front->options->partition_key);
}

/* Events can only be joined on the same instance, so the field must be a join key on all sides. */
static bool is_join_key(const struct checker *c, const struct stream_decl *stream, const char *field)
{
    uint32_t number = PROGRAM_NONE, sides = 0;
    for (uint32_t i = 0; i < stream->join.keys.count && sides < stream->branches.count; i++) {
        const struct join_key *key = &stream->join.keys.items[i];
        if (key->number != number) sides = 0;
        number = key->number;
        sides += key->side == sides && is_field(c, key->field, field);
    }
    return sides == stream->branches.count;
}

bool check_state_has_key(const struct checker *c, const struct keyed_state *state, const char *field)
{
    if (state->join != NULL) return is_join_key(c, state->join, field);
    for (uint32_t i = 0; state->lookup != NULL && i < state->lookup->args.count; i++) {
        const struct arg *arg = &state->lookup->args.items[i];
        if (arg->is_key && is_field(c, arg->value, field)) return true;
    }
    return is_part_of_key(c, state->key, field) || is_part_of_key(c, state->distinct_value, field);
}

static void check_keyed_state(struct checker *c, struct keyed_state state)
{
    const char *field = c->front->options->partition_key;
    c->is_stateful = true;
    PUSH(c->front, &c->keyed_states, state);
    if (c->front->options->replicas <= 1 || (field != NULL && check_state_has_key(c, &state, field))) return;
    report_partition_mismatch(c, state.at, state.what,
                              state.join != NULL ? "add the partition key to the join condition"
                              : field != NULL    ? front_format(c->front, "add `.partition_by(%s)`", field)
                                                 : NULL);
}

void check_partitioning(struct checker *c, const struct expr *key, struct position at, const char *what)
{
    check_keyed_state(c, (struct keyed_state){.what = what, .at = at, .key = key});
}

void check_partitioning_join(struct checker *c, const struct stream_decl *stream)
{
    check_keyed_state(c, (struct keyed_state){.what = "join", .at = stream->source_at, .join = stream});
}

static void check_partitioning_lookup(struct checker *c, const struct op *op)
{
    const char *field = c->front->options->partition_key;
    if (op->table.kind == PROGRAM_TABLE_FILE) return;
    c->is_stateful = true;
    struct keyed_state state = {.what = "lookup", .at = op->name.at, .lookup = op};
    if (op->table.kind == PROGRAM_TABLE_DERIVED) PUSH(c->front, &c->keyed_states, state);
    if (op->table.kind == PROGRAM_TABLE_LOADED && field != NULL) return;
    for (uint32_t i = 0; field != NULL && i < op->args.count; i++)
        if (text_is(op->args.items[i].name.text, field) && is_field(c, op->args.items[i].value, field)) return;
    if (c->front->options->replicas > 1)
        report_partition_mismatch(c, op->name.at, "lookup", "add the partition key to the lookup keys");
}

void check_partitioning_op(struct checker *c, const struct stream_state *state, const struct op *op, bool has_prev)
{
    const char *field = c->front->options->partition_key;
    if (op->info == NULL || op->configures_source) return;
    if (op->info->id == OP_ID_SELECT || op->info->id == OP_ID_EMIT || op->info->id == OP_ID_AGGREGATE)
        check_key_overrides(c, &op->args);
    switch (op->info->id) {
    case OP_ID_DISTINCT: /* The value that .distinct compares is part of its state key. */
        c->is_stateful = true;
        if (field != NULL && op->args.count == 0) return;
        check_keyed_state(c,
                          (struct keyed_state){.what = op->info->name,
                                               .at = op->name.at,
                                               .key = state->key,
                                               .distinct_value = op->args.count == 0 ? NULL : op->args.items[0].value});
        return;
    case OP_ID_LOOKUP: check_partitioning_lookup(c, op); return;
    case OP_ID_AGGREGATE:
        if (state->window != NULL) return;
        break;
    case OP_ID_WINDOW:
    case OP_ID_LIMIT:
    case OP_ID_FIRST:
    case OP_ID_CHANGED:
    case OP_ID_DEBOUNCE:
    case OP_ID_THROTTLE: break;
    default:
        if (has_prev) check_partitioning(c, state->key, op->name.at, "prev");
        return;
    }
    check_partitioning(c, state->key, op->name.at, op->info->name);
}

/* ==== prev, changed, debounce and throttle ==========================================================================
 */

/* ---- Prev ---- */

bool check_allows_prev(const struct op *op)
{
    if (op->info == NULL) return false;
    switch (op->info->id) {
    case OP_ID_WHERE:
    case OP_ID_FILTER:
    case OP_ID_HAVING:
    case OP_ID_SELECT:
    case OP_ID_EMIT:
    case OP_ID_PRINT:
    case OP_ID_TAP:
    case OP_ID_LOG: return true;
    default: return false;
    }
}

void check_prev(struct checker *c, const struct scope *scope, struct expr *call)
{
    struct constant back;
    call->is_given = true;
    c->prev_calls++;
    if (!scope->allows_prev)
        report(c->front, E053, call->at, NULL, "`%.*s` cannot be used here", TEXT_ARGS(call->name));
    if (call->operands.count != 2) return;
    struct expr *count = call->operands.items[1];
    if (!check_fold(c, count, &back) || back.kind != CONSTANT_INT || back.integer <= 0)
        report(c->front, E062, count->at, "for example, `prev(x, 2)`", "expected a positive constant count");
    else if (back.integer > LIMIT_PREV_EVENTS_MAX)
        report(c->front, E094, count->at, front_format(c->front, "the limit is %u", LIMIT_PREV_EVENTS_MAX),
               "`prev` looks back too many events");
}

struct item_names {
    const struct checker *c;
    struct map items; /* name -> index + 1 */
    struct map fields; /* The input fields that the list reads outside prev(). */
    struct map reused; /* The items that later items read outside prev(). */
    uint32_t current; /* Index of the item that is being visited. */
};

static bool is_prev(const struct item_names *names, const struct expr *expr)
{
    return expr->kind == EXPR_CALL && text_is(expr->name, "prev") && map_get(&names->c->functions, expr->name) == NULL;
}

static bool collect_field(void *self, struct expr *expr)
{
    struct item_names *names = self;
    if (expr->kind == EXPR_NAME)
        map_put(map_get(&names->items, expr->name) != NULL ? &names->reused : &names->fields, expr->name, expr);
    return !is_prev(names, expr);
}

static bool resolve_item(void *self, struct expr *expr)
{
    struct item_names *names = self;
    struct expr *of = is_prev(names, expr) && expr->operands.count > 0 ? expr->operands.items[0] : NULL;
    if (of == NULL || of->kind != EXPR_NAME || map_get(&names->fields, of->name) != NULL) return true;
    uintptr_t item = (uintptr_t)map_get(&names->items, of->name);
    /* In `f: t * 2, d: f - prev(f)`, both uses of `f` must resolve in the same way. */
    if (item == 0 || (item <= names->current && map_get(&names->reused, of->name) != NULL)) return true;
    of->resolved = RESOLVED_ITEM;
    of->index = (uint32_t)item - 1;
    return true;
}

/* Detects `v: prev(v)`. This must refer to the input field, because the item's own previous value would always be
 * null. */
static bool is_prev_of_own_name(const struct item_names *names, const struct arg *item)
{
    const struct expr *of = item->value != NULL && is_prev(names, item->value) && item->value->operands.count > 0
                                ? item->value->operands.items[0]
                                : NULL;
    return of != NULL && of->kind == EXPR_NAME && text_equal(of->name, item->name.text);
}

/* In `total: (prev(total) ?? 0) + v`, prev() reads the previous result of the item. In `v: v - prev(v)`, it reads the
 * input field, because the list also reads `v` outside prev(). */
void check_prev_items(struct checker *c, const struct op *op)
{
    struct item_names names = {.c = c};
    for (uint32_t i = 0; i < op->args.count; i++) {
        struct arg *item = &op->args.items[i];
        if (is_prev_of_own_name(&names, item)) map_put(&names.fields, item->name.text, item);
        expr_visit(item->value, collect_field, &names);
        map_put(&names.items, item->name.text, (void *)(uintptr_t)(i + 1));
    }
    for (; names.current < op->args.count; names.current++)
        expr_visit(op->args.items[names.current].value, resolve_item, &names);
    map_free(&names.reused);
    map_free(&names.items);
    map_free(&names.fields);
}

/* ---- Changed, debounce, throttle ---- */

static void check_deadband(struct checker *c, struct op *op, struct expr *by)
{
    struct constant value;
    bool is_known = check_fold(c, by, &value);
    bool is_valid = is_known && ((value.kind == CONSTANT_INT && value.integer > 0) ||
                                 (value.kind == CONSTANT_FLOAT && value.number > 0));
    if (is_valid)
        op->by = by;
    else
        report(c->front, E062, by->at, "for example, `by: 0.5`", "expected a positive constant number");
}

void check_changed(struct checker *c, struct stream_state *state, struct op *op)
{
    for (uint32_t i = 0; i < op->args.count; i++) {
        const struct arg *arg = &op->args.items[i];
        if (arg->name.text.length == 0) {
            check_expr(c, &state->scope, arg->value);
        } else if (text_is(arg->name.text, "by") && op->by == NULL) {
            check_deadband(c, op, arg->value);
        } else if (text_is(arg->name.text, "every") && op->number == 0) {
            check_duration(c, arg->value, &op->number);
        } else if (text_is(arg->name.text, "by") || text_is(arg->name.text, "every")) {
            check_bad_args(c, op, arg->name.at);
        } else {
            struct suggest suggest = suggest_start(c->front, arg->name.text);
            suggest_offer(&suggest, TEXT("by"));
            suggest_offer(&suggest, TEXT("every"));
            check_unknown_param(c, TEXT("changed"), arg->name, &suggest);
        }
    }
}

void check_interval(struct checker *c, struct op *op)
{
    if (op->args.count != 1 || op->args.items[0].name.text.length > 0)
        check_bad_args(c, op, op->name.at);
    else
        check_duration(c, op->args.items[0].value, &op->number);
}
