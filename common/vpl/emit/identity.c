/* Follows each stream from its sources and builds the state manifest. */
#include "common/vpl/emit/identity.h"

#include "common/vpl/emit/lineage.h"

#define LABEL_BYTES_MAX 80u

struct flow { /* Describes the events at one point of a stream. */
    struct lineage_scope scope;
    uint64_t key; /* Identifies the partition key. */
    uint64_t inputs; /* See state_identity.inputs_id. */
    bool is_known;
};
struct builder {
    struct lineage lineage;
    struct arena *arena;
    struct flow *outputs; /* Indexed by stream. */
    const struct stream_decl *stream;
    uint32_t stream_index;
    LIST_OF(struct state_identity *) tables;
    LIST_OF(const struct state_identity *) operators;
    struct lineage_fields clocks; /* The definition of time for each source with `time:`. */
};

/* ---- Identities ---- */
static struct text copy_text(const struct builder *b, struct text text)
{
    return text_slice(arena_strndup(b->arena, text.data, text.length), text.length);
}
static void set_members(const struct builder *b, struct state_identity *identity, struct lineage_fields members)
{
    lineage_sort(&members);
    struct state_member *copies = arena_alloc(b->arena, (members.count + 1) * sizeof *copies);
    for (uint32_t i = 0; i < members.count; i++) {
        copies[i] = members.items[i];
        copies[i].label = copy_text(b, copies[i].label);
    }
    identity->members = copies;
    identity->members_count = members.count;
}
static uint64_t hash_events(struct builder *b, const struct flow *flow)
{
    uint64_t fields = b->lineage.work_left > 0 ? lineage_of_event(&flow->scope.fields) : b->lineage.source_id;
    return lineage_mix(lineage_mix(fields, flow->scope.time), flow->key);
}
/* `name` must be a static string. `definition` covers the operator's kind, key and parameters. */
static struct state_identity *add_identity(struct builder *b, const struct flow *flow, const char *name,
                                           struct position at, uint64_t definition, struct lineage_fields members)
{
    struct state_identity *identity = arena_alloc(b->arena, sizeof *identity);
    uint64_t id = lineage_mix(lineage_name(b->stream->name.text), definition);
    *identity = (struct state_identity){.id = b->lineage.work_left > 0 ? id : lineage_mix(id, b->lineage.source_id),
                                        .inputs_id = flow->inputs,
                                        .events_id = hash_events(b, flow),
                                        .holds_times = true,
                                        .stream = copy_text(b, b->stream->name.text),
                                        .name = text_of(name),
                                        .index = b->operators.count,
                                        .stream_index = b->stream_index,
                                        .line = at.line,
                                        .column = at.column};
    set_members(b, identity, members);
    PUSH(b->lineage.front, &b->operators, identity);
    return identity;
}
/* Adds the fields of the events that an operator stores for its step or side `part`. */
static void add_stored_fields(struct builder *b, struct lineage_fields *members, uint32_t part,
                              const struct lineage_fields *fields)
{
    if (fields->rest != 0)
        lineage_add(&b->lineage, members, (struct state_member){part, fields->rest, STATE_OVERRIDE, TEXT("*")});
    for (uint32_t i = 0; i < fields->count && b->lineage.work_left > 0; i++) {
        struct state_member field = fields->items[i];
        field.key = lineage_mix(part, field.key);
        lineage_add(&b->lineage, members, field);
    }
}

/* ---- Arguments ---- */
/* Returns true if a new value of the argument applies to the existing state, so it is not part of the identity. */
static bool is_adjustable(const struct op *op, struct text name)
{
    switch (op->info->id) {
    case OP_ID_WINDOW: return text_is(name, "session") || text_is(name, "keep") || text_is(name, "early");
    case OP_ID_CHANGED: return text_is(name, "by") || text_is(name, "every");
    case OP_ID_DELAY:
    case OP_ID_LIMIT:
    case OP_ID_DEBOUNCE:
    case OP_ID_THROTTLE: return name.length == 0;
    default: return false;
    }
}
/* Hashes an operator's name and arguments. The order of named arguments does not matter. */
static uint64_t hash_operator(struct builder *b, const struct lineage_scope *scope, const struct op *op)
{
    uint64_t id = lineage_name(text_of(op->info->id == OP_ID_FIRST ? "limit" : op->info->name)), position = 0;
    for (uint32_t i = 0; i < op->args.count; i++) {
        const struct arg *arg = &op->args.items[i];
        if (is_adjustable(op, arg->name.text)) continue;
        uint64_t name = arg->name.text.length == 0 ? position++ : lineage_name(arg->name.text);
        id += lineage_mix(name, lineage_of(&b->lineage, scope, arg->value));
    }
    return id;
}

/* ---- Stateful calls ---- */
struct calls {
    struct builder *b;
    const struct op *op;
    struct lineage_fields members;
    bool has_fixed_bounds; /* window_start() and window_end() need no state. */
    bool has_any;
};
static struct text label_of(const struct builder *b, const struct expr *call)
{
    struct text source = text_slice(b->lineage.front->source.data + call->from, call->to - call->from);
    bool is_short = source.length > 0 && source.length <= LABEL_BYTES_MAX;
    return is_short && memchr(source.data, '\n', source.length) == NULL ? source : call->name;
}
static bool collect_call(void *self, struct expr *expr)
{
    struct calls *calls = self;
    if (expr->kind != EXPR_CALL || !expr->is_given) return true;
    if (calls->has_fixed_bounds && aggregate_has(expr->index, AGG_BOUND)) return true;
    uint64_t key = expr->id;
    /* All prev() calls with the same argument share one history, regardless of how far they look back. */
    if (calls->op->info->id != OP_ID_AGGREGATE) {
        const struct expr *of = expr->operands.items[0];
        bool is_item = of->kind == EXPR_NAME && of->resolved == RESOLVED_ITEM;
        key = lineage_mix(is_item ? calls->op->args.items[of->index].value->id : of->id, is_item);
    }
    calls->has_any = true;
    lineage_add(&calls->b->lineage, &calls->members,
                (struct state_member){key, 0, STATE_CALL, label_of(calls->b, expr)});
    return true;
}
static struct calls find_calls(struct builder *b, const struct op *op, bool has_fixed_bounds)
{
    struct calls calls = {.b = b, .op = op, .has_fixed_bounds = has_fixed_bounds};
    for (uint32_t i = 0; i < op->args.count; i++)
        if (!op->args.items[i].is_key) expr_visit(op->args.items[i].value, collect_call, &calls);
    return calls;
}
/* Sets the ids of a stateless operator's arguments, and identifies the state of its prev() calls. The second pass
 * substitutes the items that prev() refers to. */
static uint64_t identify_arguments(struct builder *b, const struct flow *flow, struct op *op)
{
    struct lineage_scope scope = flow->scope;
    scope.state = lineage_mix(lineage_name(TEXT("prev")), flow->key);
    uint64_t id = hash_operator(b, &scope, op);
    if (!find_calls(b, op, false).has_any) return id;
    uint64_t *items = arena_alloc(&b->lineage.front->arena, op->args.count * sizeof *items);
    for (uint32_t i = 0; i < op->args.count; i++) items[i] = op->args.items[i].value->id;
    scope.items = items;
    id = hash_operator(b, &scope, op);
    op->identity = add_identity(b, flow, "prev", op->name.at, scope.state, find_calls(b, op, false).members);
    op->identity->holds_times = false;
    return id;
}

/* ---- Operators ---- */
struct id_search {
    uint64_t id;
    bool is_found;
};
static bool find_id(void *self, struct expr *expr)
{
    struct id_search *search = self;
    search->is_found |= expr->id == search->id;
    return !search->is_found;
}
/* Returns the fields of the events that an operator builds. The ids of its items must be set. */
static struct lineage_fields built_fields(struct builder *b, const struct flow *flow, const struct op *op)
{
    struct lineage_fields fields = {0};
    bool copies_all = op->copies_all_fields || op->args.count == 0;
    if (op->has_partition)
        lineage_add(
            &b->lineage, &fields,
            (struct state_member){lineage_name(TEXT("_partition")), flow->key, STATE_FIELD, TEXT("_partition")});
    for (uint32_t i = 0; i < op->args.count; i++) {
        const struct arg *item = &op->args.items[i];
        struct state_member field = {lineage_name(item->name.text), item->value->id, STATE_FIELD, item->name.text};
        struct id_search input = {.id = lineage_of_field(&flow->scope.fields, field.key)};
        if (field.id != lineage_mix(flow->scope.fields.rest, field.key)) expr_visit(item->value, find_id, &input);
        if (input.is_found && field.id != input.id) field.kind = STATE_OVERRIDE;
        lineage_add(&b->lineage, &fields, field);
    }
    return lineage_overlay(&b->lineage, fields,
                           copies_all ? &flow->scope.fields : &(struct lineage_fields){.is_closed = true});
}
/* `op` is a .window, or the .aggregate itself if there is no window. */
static void identify_aggregate(struct builder *b, struct flow *flow, struct op *op, const struct op *aggregate)
{
    struct lineage_scope scope = flow->scope;
    uint64_t shape = op == aggregate ? 0 : hash_operator(b, &scope, op),
             group = lineage_of(&b->lineage, &scope, aggregate->group);
    scope.state = lineage_mix(lineage_mix(shape, flow->key), group);
    uint64_t events_id = hash_events(b, flow);
    if (aggregate->group != NULL) flow->key = group;
    scope.key = flow->key;
    (void)hash_operator(b, &scope, aggregate);
    op->identity = add_identity(b, flow, op->info->name, op->name.at, scope.state,
                                find_calls(b, aggregate, program_window_has_bounds(&op->window)).members);
    op->identity->events_id = events_id;
    op->identity->is_windowed = op != aggregate && op->window.kind != PROGRAM_WINDOW_LATEST;
    op->identity->holds_times =
        op != aggregate && op->window.kind != PROGRAM_WINDOW_COUNT && op->window.kind != PROGRAM_WINDOW_WHILE;
    flow->scope.fields = built_fields(b, flow, aggregate);
}
static bool has_positional_argument(const struct op *op)
{
    for (uint32_t i = 0; i < op->args.count; i++)
        if (op->args.items[i].name.text.length == 0) return true;
    return false;
}
static void identify_stateful(struct builder *b, struct flow *flow, struct op *op)
{
    enum op_id kind = op->info->id;
    bool compares = kind == OP_ID_CHANGED || kind == OP_ID_DISTINCT,
         counts = kind == OP_ID_LIMIT || kind == OP_ID_FIRST;
    struct lineage_fields members = {0};
    uint64_t id = lineage_mix(hash_operator(b, &flow->scope, op), flow->key);
    if (compares && !has_positional_argument(op)) id = lineage_mix(id, lineage_of_event(&flow->scope.fields));
    if (!compares && !counts) add_stored_fields(b, &members, 0, &flow->scope.fields);
    op->identity = add_identity(b, flow, op->info->name, op->name.at, id, members);
    op->identity->holds_times = compares ? op->number > 0 : !counts;
    flow->inputs = lineage_mix(flow->inputs, id);
}

/* Each field comes from either the element or the parent event, so it depends on both. */
static void identify_unnest(struct builder *b, struct flow *flow, const struct op *op)
{
    uint64_t array = lineage_of(&b->lineage, &flow->scope, op->args.items[0].value);
    struct lineage_fields parent = flow->scope.fields, fields = {.rest = lineage_mix(parent.rest, array)};
    for (uint32_t i = 0; i < parent.count; i++) {
        struct state_member field = parent.items[i];
        bool is_copy = field.id == lineage_mix(parent.rest, field.key);
        field.id = is_copy ? lineage_mix(fields.rest, field.key) : lineage_mix(field.id, array);
        lineage_add(&b->lineage, &fields, field);
    }
    lineage_sort(&fields);
    flow->scope.fields = fields;
    flow->inputs = lineage_mix(flow->inputs, array);
    if (op->args.count == 2)
        flow->scope.time =
            lineage_mix(flow->scope.time, lineage_of(&b->lineage, &flow->scope, op->args.items[1].value));
}

/* Only another form or key removes an alarm. The stored events are kept even if their fields are redefined. */
static void identify_alarm(struct builder *b, struct flow *flow, struct op *op)
{
    struct lineage_fields added = {0};
    (void)identify_arguments(b, flow, op);
    uint64_t id = lineage_mix(lineage_mix(lineage_name(TEXT("alarm")), op->alarm.settings.form), flow->key);
    struct state_identity *identity = add_identity(b, flow, "alarm", op->name.at, id, (struct lineage_fields){0});
    identity->holds_times = false; /* Another clock only restarts the timers. */
    op->alarm.identity = identity;
    for (uint32_t i = 0; i < PROGRAM_ALARM_FIELDS; i++) {
        uint64_t name = lineage_name(program_alarm_fields[i]);
        lineage_add(&b->lineage, &added,
                    (struct state_member){name, i == PROGRAM_ALARM_KEY ? flow->key : name, STATE_FIELD,
                                          program_alarm_fields[i]});
    }
    flow->scope.fields = lineage_overlay(&b->lineage, added, &flow->scope.fields);
    flow->inputs = lineage_mix(flow->inputs, id);
}

static struct flow flow_of(const struct builder *b, const struct step *step)
{
    if (step->stream == PROGRAM_NONE)
        return (struct flow){.scope.time = b->clocks.rest, .inputs = lineage_name(step->source.text)};
    return (struct flow){.scope = b->outputs[step->stream].scope, .inputs = b->outputs[step->stream].inputs};
}
/* A table belongs to its source and its key fields, so all readers share one identity. */
static struct state_identity *identify_table(struct builder *b, const struct flow *rows, const struct op *op)
{
    struct lineage_fields members = {0};
    for (uint32_t i = 0; i < b->tables.count; i++)
        if (b->tables.items[i]->id == op->table.id) return b->tables.items[i];
    add_stored_fields(b, &members, 0, &rows->scope.fields);
    struct state_identity *table = add_identity(b, rows, "table", op->name.at, 0, members);
    table->id = op->table.id;
    table->stream = copy_text(b, op->step.source.text);
    table->is_loaded_table = op->table.kind == PROGRAM_TABLE_LOADED;
    table->has_message_rows = table->is_loaded_table && !op->table.has_query;
    if (table->is_loaded_table) table->inputs_id = op->table.lineage;
    table->holds_times = false;
    table->is_rebuilt = op->table.kind != PROGRAM_TABLE_DERIVED;
    PUSH(b->lineage.front, &b->tables, table);
    return table;
}
static void identify_lookup(struct builder *b, struct flow *flow, struct op *op)
{
    struct flow table = flow_of(b, &op->step);
    struct lineage_fields row = {0};
    uint64_t origin = lineage_mix(lineage_name(op->step.source.text), hash_operator(b, &flow->scope, op));
    if (op->table.is_expected) origin = lineage_mix(origin, flow->key);
    /* The rows of a loaded table must not wait, because a load does not move the watermark. */
    if (op->table.is_by_time && b->clocks.count > 0 && !b->stream->role.feeds_table) {
        op->table.reorder =
            add_identity(b, flow, "reorder", op->name.at, lineage_mix(lineage_name(TEXT("reorder")), flow->key), row);
        op->table.reorder->holds_times = false;
    }
    op->identity = identify_table(b, &table, op);
    lineage_add_part(&b->lineage, &row, op->step.source.text, origin, &table.scope.fields);
    flow->scope.fields = lineage_overlay(&b->lineage, row, &flow->scope.fields);
}
/* Identifies the operator at index `at` and applies it to `flow`. Returns the index of the next operator. */
static uint32_t identify_operator(struct builder *b, struct flow *flow, uint32_t at)
{
    struct op *ops = b->stream->ops.items, *op = &ops[at];
    if (op->configures_source) return at + 1;
    switch (op->info->id) {
    case OP_ID_WHERE:
    case OP_ID_FILTER:
    case OP_ID_HAVING: flow->inputs = lineage_mix(flow->inputs, identify_arguments(b, flow, op)); break;
    case OP_ID_SELECT:
    case OP_ID_EMIT:
        (void)identify_arguments(b, flow, op);
        flow->scope.fields = built_fields(b, flow, op);
        break;
    case OP_ID_PRINT:
    case OP_ID_TAP:
    case OP_ID_LOG: (void)identify_arguments(b, flow, op); break;
    case OP_ID_ALARM: identify_alarm(b, flow, op); break;
    case OP_ID_UNNEST: identify_unnest(b, flow, op); break;
    case OP_ID_PROCESS: flow->scope.fields = (struct lineage_fields){.rest = hash_operator(b, &flow->scope, op)}; break;
    case OP_ID_PARTITION_BY:
        flow->key = op->args.count == 0 ? 0 : lineage_of(&b->lineage, &flow->scope, op->args.items[0].value);
        break;
    case OP_ID_LOOKUP: identify_lookup(b, flow, op); break;
    case OP_ID_TO:
    case OP_ID_CONTEXT:
    case OP_ID_ALLOWED_LATENESS:
    case OP_ID_WATERMARK: break;
    case OP_ID_WINDOW:
    case OP_ID_AGGREGATE:
        for (uint32_t i = at; i < b->stream->ops.count; i++) {
            if (!op_is(&ops[i], OP_ID_AGGREGATE)) continue;
            identify_aggregate(b, flow, op, &ops[i]);
            return i + 1;
        }
        identify_stateful(b, flow, op);
        break;
    default: identify_stateful(b, flow, op);
    }
    return at + 1;
}

/* ---- Sequences and joins ---- */
/* Hashes the operators that configure a sequence or join, except for its steps, keys and time limits. */
static uint64_t hash_modifiers(struct builder *b, const struct flow *flow)
{
    uint64_t id = 0;
    for (uint32_t i = 0; i < b->stream->ops.count; i++) {
        const struct op *op = &b->stream->ops.items[i];
        if (!op->configures_source || op->kind == OP_KIND_ARROW) continue;
        enum op_id kind = op->info->id;
        if (kind != OP_ID_WITHIN && kind != OP_ID_WINDOW && kind != OP_ID_NOT && kind != OP_ID_ON &&
            kind != OP_ID_PARTITION_BY)
            id += hash_operator(b, &flow->scope, op);
    }
    return id;
}
/* A buffered event stores the index of its input, so the order of the inputs matters. */
static uint64_t hash_step_events(struct builder *b)
{
    uint64_t id = 0;
    for (uint32_t i = 0; i < b->stream->steps.count; i++) {
        const struct step *step = b->stream->steps.items[i];
        struct flow input = flow_of(b, step);
        if (!step->is_table) id = lineage_mix(lineage_mix(id, lineage_name(step->source.text)), hash_events(b, &input));
    }
    return id;
}
struct parts {
    struct lineage_fields named; /* The fields of the steps or sides as expressions read them, such as `a.x`. */
    struct lineage_fields stored; /* The same fields as members of the identity, keyed by position. */
};
static void add_part(struct builder *b, struct parts *parts, const struct step *step, uint32_t position)
{
    struct flow input = flow_of(b, step);
    lineage_add_part(&b->lineage, &parts->named, step->alias.text.length > 0 ? step->alias.text : step->source.text,
                     lineage_mix(lineage_name(step->source.text), position), &input.scope.fields);
    add_stored_fields(b, &parts->stored, position, &input.scope.fields);
}
static uint64_t hash_step(struct builder *b, const struct parts *parts, const struct step *step)
{
    struct lineage_scope scope = flow_of(b, step).scope;
    uint64_t id = lineage_mix(lineage_name(step->source.text), step->loop);
    id = lineage_mix(lineage_mix(id, step->count_min), step->count_max);
    if (step->where == NULL) return id;
    scope.fields = lineage_overlay(&b->lineage, lineage_overlay(&b->lineage, (struct lineage_fields){0}, &parts->named),
                                   &scope.fields);
    return lineage_mix(id, lineage_of(&b->lineage, &scope, step->where));
}
/* A repeated first step stores the times of its events only if the sequence has a time limit. */
static bool has_sliding_start(const struct match_pattern *match)
{
    const struct step *first = &match->steps.items[0].step;
    for (uint32_t i = 0; program_loop_repeats(first->loop) && first->count_max == 0 && i < match->steps.count; i++)
        if (match->steps.items[i].within > 0) return true;
    return false;
}
/* Identifies one alternative of a sequence and returns the scope of its matches. */
static struct lineage_scope identify_match(struct builder *b, const struct flow *flow,
                                           const struct match_pattern *match)
{
    struct parts parts = {0};
    uint64_t id = lineage_mix(lineage_mix(hash_modifiers(b, flow), flow->key), match->absence != NULL);
    for (uint32_t i = 0; i < match->steps.count; i++) add_part(b, &parts, &match->steps.items[i].step, i);
    for (uint32_t i = 0; i < match->steps.count; i++)
        id = lineage_mix(id, hash_step(b, &parts, &match->steps.items[i].step));
    id = lineage_mix(lineage_mix(id, match->key.count), has_sliding_start(match));
    id = lineage_mix(id, match->has_step_keys);
    for (uint32_t i = 0; i < match->groups.count; i++) id = lineage_mix(id, match->groups.items[i]);
    for (uint32_t i = 0; i < match->negations.count; i++) {
        const struct match_negation *negation = &match->negations.items[i];
        id = lineage_mix(lineage_mix(id, negation->active), hash_step(b, &parts, &negation->step));
    }
    add_identity(b, flow, "sequence", b->stream->source_at, id, parts.stored)->events_id = hash_step_events(b);
    return (struct lineage_scope){.fields = lineage_overlay(&b->lineage, parts.named, &flow->scope.fields),
                                  .time = flow->scope.time};
}
static void identify_sequence(struct builder *b, struct flow *flow)
{
    const struct match_list *matches = &b->stream->matches;
    struct lineage_scope alternatives[PROGRAM_ALTERNATIVES_MAX];
    flow->key = lineage_of(&b->lineage, &flow->scope, b->stream->match_key);
    for (uint32_t i = 0; i < matches->count; i++) alternatives[i] = identify_match(b, flow, matches->items[i]);
    flow->scope = lineage_merge(&b->lineage, alternatives, matches->count);
}
static void identify_join(struct builder *b, struct flow *flow)
{
    const struct stream_decl *stream = b->stream;
    struct parts parts = {0};
    uint64_t id = hash_modifiers(b, flow);
    for (uint32_t i = 0; i < stream->branches.count; i++) {
        add_part(b, &parts, &stream->branches.items[i], i);
        id = lineage_mix(id, hash_step(b, &parts, &stream->branches.items[i]));
    }
    flow->scope.fields = lineage_overlay(&b->lineage, parts.named, &flow->scope.fields);
    for (uint32_t i = 0; i < stream->join.keys.count; i++) {
        struct expr field = *stream->join.keys.items[i].field;
        id += lineage_mix(stream->join.keys.items[i].number, lineage_of(&b->lineage, &flow->scope, &field));
    }
    add_identity(b, flow, "join", stream->source_at, id, parts.stored)->events_id = hash_step_events(b);
}

/* ---- Sources ---- */
static uint64_t hash_time(struct builder *b, const struct stream_decl *stream)
{
    if (stream->time == NULL) return 0;
    /* A source without `time_unit` has the identity of one that reads milliseconds. Saved states rely on that. */
    enum program_time_unit unit = program_base_time_unit(&stream->from);
    return lineage_mix(lineage_of(&b->lineage, &(struct lineage_scope){0}, stream->time), unit);
}
/* Returns the flow of the events from all of the stream's inputs. */
static struct flow merge_inputs(struct builder *b)
{
    const struct stream_decl *stream = b->stream;
    LIST_OF(struct lineage_scope) scopes = {0};
    struct flow flow = {0};
    for (uint32_t i = 0; i < stream->steps.count; i++) {
        const struct step *step = stream->steps.items[i];
        if (step->is_table) continue;
        struct flow input = flow_of(b, step);
        bool is_filtered = step->where != NULL && stream->matches.count == 0;
        flow.inputs += input.inputs + (is_filtered ? lineage_of(&b->lineage, &input.scope, step->where) : 0);
        PUSH(b->lineage.front, &scopes, input.scope);
    }
    flow.scope = lineage_merge(&b->lineage, scopes.items, scopes.count);
    return flow;
}
/* A timer without a zone follows UTC, so an edit that states this zone keeps the timer. */
static void identify_timer(struct builder *b, struct flow *flow)
{
    const struct stream_decl *stream = b->stream;
    bool is_utc = stream->timer.zone != NULL && text_is(stream->timer.zone->name, "UTC");
    uint64_t without_zone = flow->inputs;
    for (const struct arg *arg = stream->args.items; arg < stream->args.items + stream->args.count; arg++) {
        uint64_t value = lineage_of(&b->lineage, &flow->scope, arg->value);
        flow->inputs = lineage_mix(flow->inputs, value);
        if (!text_is(arg->name.text, "zone")) without_zone = lineage_mix(without_zone, value);
    }
    struct state_identity *timer =
        add_identity(b, flow, "timer", stream->source_at, flow->inputs, (struct lineage_fields){0});
    timer->is_rebuilt = true;
    if (is_utc) timer->equivalent_id = lineage_mix(lineage_name(stream->name.text), without_zone);
}
static struct flow identify_source(struct builder *b)
{
    const struct stream_decl *stream = b->stream;
    struct flow flow = merge_inputs(b);
    if (stream->source == SOURCE_FROM) {
        flow.scope.time = hash_time(b, stream);
        flow.inputs = lineage_mix(flow.inputs, lineage_name(stream->from.topic));
    } else if (stream->source == SOURCE_TIMER) {
        identify_timer(b, &flow);
    } else if (stream->source == SOURCE_JOIN) {
        identify_join(b, &flow);
    } else if (stream->matches.count > 0) {
        identify_sequence(b, &flow);
    }
    return flow;
}

/* ---- Streams ---- */
/* Upstream streams are identified first. The stream graph has no cycles. */
static void identify_stream(struct builder *b, uint32_t index)
{
    if (index == PROGRAM_NONE || b->outputs[index].is_known) return;
    struct stream_decl *stream = b->lineage.ast->streams.items[index];
    for (uint32_t i = 0; i < stream->steps.count; i++) identify_stream(b, stream->steps.items[i]->stream);
    b->stream = stream;
    b->stream_index = index;
    stream->first_identity = b->operators.count;
    struct flow flow = identify_source(b);
    for (uint32_t i = 0; i < stream->ops.count;) i = identify_operator(b, &flow, i);
    flow.is_known = true;
    b->outputs[index] = flow;
}
static void identify_clock(struct builder *b, struct state_identity *clock)
{
    for (uint32_t i = 0; i < b->lineage.ast->streams.count; i++) {
        const struct stream_decl *stream = b->lineage.ast->streams.items[i];
        if (stream->time == NULL || stream->from.is_table_only) continue;
        uint64_t id = hash_time(b, stream);
        if (b->clocks.count == 0) b->clocks.rest = id;
        lineage_add(&b->lineage, &b->clocks,
                    (struct state_member){lineage_name(stream->name.text), id, STATE_FIELD, stream->name.text});
    }
    *clock = (struct state_identity){.id = b->clocks.count > 0, .stream = TEXT(""), .name = TEXT("")};
    set_members(b, clock, b->clocks);
}

struct state_manifest identity_run(struct front *front, const struct ast *ast, struct arena *arena)
{
    struct builder b = {.arena = arena,
                        .outputs = arena_zalloc(&front->arena, (ast->streams.count + 1) * sizeof *b.outputs)};
    struct state_manifest manifest = {0};
    lineage_init(&b.lineage, front, ast);
    identify_clock(&b, &manifest.clock);
    for (uint32_t i = 0; i < ast->streams.count; i++) identify_stream(&b, i);
    const struct state_identity **operators = arena_alloc(arena, (b.operators.count + 1) * sizeof *operators);
    for (uint32_t i = 0; i < b.operators.count; i++) operators[i] = b.operators.items[i];
    manifest.operators = operators;
    manifest.count = b.operators.count;
    return manifest;
}
