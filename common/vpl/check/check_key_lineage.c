/* Follows the key that divides the input among replicas or shards through the streams of a program.
 *
 * An instance receives only the messages of its own keys. State is therefore correct only if its key contains an
 * unchanged copy of that key, whatever the name of the copy is. This is a forward dataflow analysis (Kildall, 1973). It
 * describes each value by the paths at which the value is certain to hold the key. */
#include "common/model/partition.h"
#include "common/vpl/check/check.h"

/* These limits bound the compile time. A copy of the key that lies beyond them is not recognized. */
#define WORK_MAX 1000000u /* In path segments, expressions and statements, for all passes over a program. */
#define PATHS_MAX 64u
#define CALL_DEPTH_MAX 16u

struct path { /* NULL is the empty path, which means that the value is the key itself. */
    struct text name; /* A field name, or an array index such as "[1]". */
    const struct path *rest;
    bool is_unqualified; /* The field belongs to a side or step, and can only be read directly from the event. */
};
struct paths {
    const struct path **items;
    uint32_t count;
};

struct flow { /* Describes the events at one point of a stream. */
    struct paths fields;
    bool has_message; /* The key is part of the topic or the record key, and that part is still readable. */
    struct position lost_at; /* The operator after which the events no longer have the key. */
    struct paths key; /* The value of .partition_by. */
    bool restores_message; /* That value lets a timer read the part of the message. See common/engine/store/key_topic.h.
                            */
};

struct tracer {
    struct checker *c;
    const char *key;
    bool is_topic;
    struct flow input; /* Describes an input message. */
    struct flow *outputs; /* Indexed by stream. */
};

struct context { /* The values that an expression can read. */
    const struct flow *event;
    const struct flow *aggregated; /* The inputs of aggregate functions, or NULL if there may be none. */
    const struct paths *locals; /* Indexed by slot. NULL outside a function. */
};

/* ---- Sets of paths ---- */

static bool charge(struct tracer *t, uint32_t work)
{
    t->c->lineage_work += t->c->lineage_work < WORK_MAX ? work : 0;
    return t->c->lineage_work < WORK_MAX;
}

static void add(struct tracer *t, struct paths *paths, const struct path *path)
{
    if (paths->count < PATHS_MAX && charge(t, 1)) PUSH(t->c->front, paths, path);
}

static const struct path *new_path(struct tracer *t, struct path path)
{
    return memcpy(arena_alloc(&t->c->front->arena, sizeof path), &path, sizeof path);
}

static bool contains(struct tracer *t, struct paths paths, const struct path *wanted)
{
    for (uint32_t i = 0; i < paths.count; i++) {
        const struct path *a = paths.items[i], *b = wanted;
        for (; charge(t, 1) && a != NULL && b != NULL && text_equal(a->name, b->name); b = b->rest) a = a->rest;
        if (a == NULL && b == NULL) return true;
    }
    return false;
}

static struct paths intersect(struct tracer *t, struct paths a, struct paths b)
{
    struct paths both = {0};
    for (uint32_t i = 0; i < a.count; i++)
        if (contains(t, b, a.items[i])) add(t, &both, a.items[i]);
    return both;
}

static struct paths member_of(struct tracer *t, struct paths value, struct text name)
{
    struct paths member = {0};
    for (uint32_t i = 0; i < value.count; i++)
        if (value.items[i] != NULL && text_equal(value.items[i]->name, name)) add(t, &member, value.items[i]->rest);
    return member;
}

/* Returns `value` with its member `name` replaced. */
static struct paths with_member(struct tracer *t, struct paths value, struct text name, struct paths member)
{
    struct paths out = {0};
    for (uint32_t i = 0; i < value.count; i++)
        if (!text_equal(value.items[i]->name, name)) add(t, &out, value.items[i]);
    for (uint32_t i = 0; i < member.count; i++)
        if (member.items[i] == NULL || !member.items[i]->is_unqualified)
            add(t, &out, new_path(t, (struct path){.name = name, .rest = member.items[i]}));
    return out;
}

static struct text index_name(struct tracer *t, int64_t index)
{
    return text_of(front_format(t->c->front, "[%lld]", (long long)index));
}

static struct paths the_key(struct tracer *t)
{
    struct paths paths = {0};
    add(t, &paths, NULL);
    return paths;
}

/* Returns the paths of a value that has the key at the dotted path `name`. */
static struct paths paths_of_name(struct tracer *t, struct text name)
{
    struct text first, rest;
    bool is_nested = text_cut(name, '.', &first, &rest);
    return with_member(t, (struct paths){0}, first, is_nested ? paths_of_name(t, rest) : the_key(t));
}

static struct text name_of_path(struct tracer *t, const struct path *path)
{
    OWNED(text_builder) name = {0};
    for (; path != NULL && charge(t, 1); path = path->rest) {
        if (name.length > 0 && !text_starts_with(path->name, "[")) text_append_char(&name, '.');
        text_append(&name, path->name);
    }
    return arena_text(&t->c->front->arena, text_builder_view(&name));
}

/* ---- Expressions ---- */

static struct paths trace(struct tracer *t, const struct context *in, const struct expr *expr);

/* Returns the paths of a call such as topic(1), by its key name. The whole topic contains each of its levels. */
static struct paths trace_message_call(struct tracer *t, struct text name)
{
    if (t->input.has_message && text_is(name, t->key)) return the_key(t);
    return t->is_topic && text_is(name, "topic()") ? paths_of_name(t, text_of(t->key)) : (struct paths){0};
}

static struct paths trace_call(struct tracer *t, const struct context *in, const struct expr *call)
{
    if (!call->is_given)
        return in->event->has_message ? trace_message_call(t, expr_key_name(t->c->front, call)) : (struct paths){0};
    if (in->aggregated == NULL) return (struct paths){0};
    bool is_extreme = call->index == AGGREGATE_MIN || call->index == AGGREGATE_MAX;
    if (!is_extreme && !aggregate_has(call->index, AGG_PICKS)) return (struct paths){0};
    return trace(t, &(struct context){.event = in->aggregated}, call->operands.items[0]);
}

static struct paths trace_name(struct tracer *t, const struct context *in, const struct expr *name)
{
    switch (name->resolved) {
    case RESOLVED_LOCAL: return in->locals[name->index];
    case RESOLVED_KEY: return in->event->key;
    case RESOLVED_EVENT:
    case RESOLVED_QUALIFIER: return in->event->fields;
    case RESOLVED_EARLIER_ITEM:
        if (!name->is_field) return trace(t, in, name->operands.items[0]);
        return intersect(t, member_of(t, in->event->fields, name->name), trace(t, in, name->operands.items[0]));
    case RESOLVED_FIELD:
    case RESOLVED_EVENT_TYPE:
    case RESOLVED_TIMESTAMP: return member_of(t, in->event->fields, name->name);
    case RESOLVED_GLOBAL:
    case RESOLVED_ITEM:
    case RESOLVED_PART:
    case RESOLVED_LOOKED_UP: return (struct paths){0};
    }
    UNREACHABLE();
}

static struct paths trace_suffix(struct tracer *t, struct paths value, const struct suffix *suffix)
{
    if (suffix->kind == SUFFIX_MEMBER) return member_of(t, value, suffix->name.text);
    if (value.count == 0 || suffix->kind == SUFFIX_SLICE || suffix->from->kind != EXPR_LITERAL)
        return (struct paths){0};
    const struct constant *index = &suffix->from->literal;
    if (index->kind == CONSTANT_STRING) return member_of(t, value, index->string);
    return index->kind == CONSTANT_INT ? member_of(t, value, index_name(t, index->integer)) : (struct paths){0};
}

static struct paths trace(struct tracer *t, const struct context *in, const struct expr *expr)
{
    struct paths value = {0};
    if (expr == NULL || !charge(t, 1)) return value;
    switch (expr->kind) {
    case EXPR_NAME: return trace_name(t, in, expr);
    case EXPR_CALL: return trace_call(t, in, expr);
    case EXPR_ACCESS:
        value = trace(t, in, expr->operands.items[0]);
        for (uint32_t i = 0; i < expr->suffixes.count; i++) value = trace_suffix(t, value, &expr->suffixes.items[i]);
        return value;
    case EXPR_ARRAY:
        for (uint32_t i = 0; i < expr->operands.count; i++)
            value = with_member(t, value, index_name(t, i), trace(t, in, expr->operands.items[i]));
        return value;
    case EXPR_MAP:
        for (uint32_t i = 0; i < expr->entries.count; i++)
            value = with_member(t, value, expr->entries.items[i].key.text, trace(t, in, expr->entries.items[i].value));
        return value;
    default: return value;
    }
}

static struct paths trace_on(struct tracer *t, const struct flow *event, const struct expr *expr)
{
    return trace(t, &(struct context){.event = event}, expr);
}

static struct paths with_items(struct tracer *t, const struct context *in, struct paths fields,
                               const struct arg_list *items)
{
    for (const struct arg *item = items->items; item != NULL && item < items->items + items->count; item++)
        fields = with_member(t, fields, item->name.text, item->is_key ? in->event->key : trace(t, in, item->value));
    return fields;
}

/* ---- Functions that emit events ---- */

struct emitted { /* The fields that all `emit` statements have in common. */
    struct paths fields;
    bool has_any;
};
struct frame {
    struct tracer *t;
    struct emitted *emitted;
    const struct frame *caller;
    const struct fn_decl *function;
    const struct flow *event;
    struct paths *locals; /* A `var` has no paths, and neither has a parameter that the function assigns. */
};

static void add_emitted(const struct frame *frame, struct paths fields)
{
    struct emitted *all = frame->emitted;
    *all = (struct emitted){all->has_any ? intersect(frame->t, all->fields, fields) : fields, true};
}

static void clear_assigned(struct paths *locals, const struct block *block)
{
    for (uint32_t i = 0; i < block->count; i++) {
        const struct stmt *stmt = block->items[i];
        if (stmt->kind == STMT_ASSIGN) locals[stmt->slot] = (struct paths){0};
        for (uint32_t k = 0; k < stmt->branches.count; k++) clear_assigned(locals, &stmt->branches.items[k].block);
        clear_assigned(locals, &stmt->block);
    }
}

static bool follow_call(void *self, struct expr *call);

static void follow_block(struct frame *frame, const struct block *block)
{
    struct context in = {.event = frame->event, .locals = frame->locals};
    for (uint32_t i = 0; i < block->count; i++) {
        const struct stmt *stmt = block->items[i];
        (void)charge(frame->t, 1);
        expr_visit(stmt->expr, follow_call, frame);
        for (uint32_t k = 0; k < stmt->items.count; k++) expr_visit(stmt->items.items[k].value, follow_call, frame);
        if (stmt->kind == STMT_LET && !stmt->is_var) frame->locals[stmt->slot] = trace(frame->t, &in, stmt->expr);
        if (stmt->kind == STMT_EMIT) add_emitted(frame, with_items(frame->t, &in, (struct paths){0}, &stmt->items));
        for (uint32_t k = 0; k < stmt->branches.count; k++) {
            expr_visit(stmt->branches.items[k].condition, follow_call, frame);
            follow_block(frame, &stmt->branches.items[k].block);
        }
        follow_block(frame, &stmt->block);
    }
}

/* A recursive call is followed once without its arguments, which covers all deeper calls. */
static bool follow_call(void *self, struct expr *call)
{
    const struct frame *caller = self;
    struct tracer *t = caller->t;
    struct frame frame = {.t = t, .emitted = caller->emitted, .caller = caller, .event = caller->event};
    frame.function = call->kind == EXPR_CALL ? map_get(&t->c->functions, call->name) : NULL;
    (void)charge(t, 1);
    if (frame.function == NULL || !frame.function->has_emit) return true;
    uint32_t depth = 0, recursions = 0;
    for (const struct frame *at = caller; at != NULL; at = at->caller, depth++)
        recursions += at->function == frame.function;
    if (recursions > 1) return true;
    if (depth > CALL_DEPTH_MAX || !charge(t, frame.function->locals_count + 1)) {
        add_emitted(caller, (struct paths){0});
        return false;
    }
    frame.locals = arena_zalloc(&t->c->front->arena, (frame.function->locals_count + 1) * sizeof *frame.locals);
    for (uint32_t i = 0; recursions == 0 && i < call->operands.count; i++)
        frame.locals[i] =
            trace(t, &(struct context){.event = caller->event, .locals = caller->locals}, call->operands.items[i]);
    clear_assigned(frame.locals, &frame.function->block);
    follow_block(&frame, &frame.function->block);
    return true;
}

/* ---- Keys of operators ---- */

static struct flow flow_of(const struct tracer *t, const struct step *step)
{
    return step->stream == PROGRAM_NONE ? t->input : t->outputs[step->stream];
}

/* Describes the key of an operator that receives `events`. The key has no components yet. */
static struct key_use new_use(struct tracer *t, const struct flow *events, const struct key_use *before)
{
    struct key_use use = {.index = PROGRAM_NONE,
                          .lost_at = events->lost_at,
                          .topic_parts = before->topic_parts,
                          .has_nested_topic_part = before->has_nested_topic_part};
    if (events->has_message) PUSH(t->c->front, &use.holders, text_of(t->key));
    for (uint32_t i = 0; i < events->fields.count; i++)
        PUSH(t->c->front, &use.holders, name_of_path(t, events->fields.items[i]));
    return use;
}

static void add_topic_part(struct tracer *t, struct key_use *use, uint32_t index, struct paths component)
{
    struct program_topic_part part = {.index = index};
    if (component.count == 0 || !partition_parse_topic(text_of(t->key), &part.level)) return;
    if (part.level < 0) part.level += (int32_t)t->c->topic_levels_count;
    if (part.level >= 0 && contains(t, component, NULL))
        PUSH(t->c->front, &use->topic_parts, part);
    else
        use->has_nested_topic_part = true;
}

static void add_component(struct tracer *t, struct key_use *use, uint32_t index, struct paths component)
{
    add_topic_part(t, use, index, component);
    use->is_keyed |= component.count > 0;
    if (use->index == PROGRAM_NONE && contains(t, component, NULL)) use->index = index;
}

/* Adds the components of `key`, whose value has the paths `value`. Returns flow.restores_message for this key. */
static bool add_components(struct tracer *t, struct key_use *use, const struct expr *key, struct paths value)
{
    bool is_array = key->kind == EXPR_ARRAY, restores_message = false;
    for (uint32_t i = 0; i < (is_array ? key->operands.count : 1); i++) {
        struct text name = expr_key_name(t->c->front, is_array ? key->operands.items[i] : key);
        struct paths component = is_array ? member_of(t, value, index_name(t, i)) : value;
        add_component(t, use, i, component);
        restores_message |= component.count > 0 && trace_message_call(t, name).count > 0;
    }
    return restores_message;
}

/* Returns the paths of the value that an event supplies for one key field of a lookup. */
static struct paths trace_lookup_value(struct tracer *t, const struct flow *flow, const struct op *op,
                                       const struct arg *arg)
{
    if (!op->table.is_expected) return trace_on(t, flow, arg->value);
    bool is_composite = op[1].alarm.key->kind == EXPR_ARRAY;
    return is_composite ? member_of(t, flow->key, index_name(t, arg->value->literal.integer)) : flow->key;
}

/* A row is stored on the instance that produced it, so both the row and the event must supply the key. */
static void use_lookup(struct tracer *t, const struct flow *flow, struct op *op)
{
    struct flow rows = flow_of(t, &op->step);
    op->key.is_keyed = false;
    for (uint32_t i = 0; op->table.kind == PROGRAM_TABLE_DERIVED && i < op->args.count; i++) {
        const struct arg *arg = &op->args.items[i];
        struct paths of_row = arg->is_key ? trace_on(t, &rows, arg->value) : member_of(t, rows.fields, arg->name.text);
        add_component(t, &op->key, i, intersect(t, of_row, trace_lookup_value(t, flow, op, arg)));
    }
}

/* ---- Operators ---- */

static void follow_aggregate(struct tracer *t, struct flow *flow, const struct op *op, const struct op *window)
{
    struct flow inputs = *flow;
    enum program_window_kind kind = window == NULL ? PROGRAM_WINDOW_ALL : window->window.kind;
    /* A timer can produce the result. */
    if (kind == PROGRAM_WINDOW_TIME || kind == PROGRAM_WINDOW_SESSION || kind == PROGRAM_WINDOW_LATEST)
        flow->has_message = flow->restores_message && op->group == NULL;
    bool can_be_empty = window != NULL && (window->window.keep > 0 || window->window.hold > 0);
    struct context in = {.event = flow, .aggregated = can_be_empty ? NULL : &inputs};
    struct paths fields = {0};
    if (op->has_partition) fields = with_member(t, fields, TEXT("_partition"), flow->key);
    flow->fields = with_items(t, &in, fields, &op->args);
}

/* The fields of an element replace those of the message. The engine reports the cases that depend on the input. */
static void follow_unnest(struct tracer *t, struct flow *flow, const struct expr *array)
{
    const struct paths none = {0};
    flow->fields = with_member(t, flow->fields, TEXT("value"), none);
    if (array->kind == EXPR_MAP) flow->fields = with_member(t, flow->fields, TEXT("key"), none);
    for (uint32_t i = 0; array->kind == EXPR_ARRAY && i < array->operands.count; i++) {
        const struct expr *element = array->operands.items[i];
        for (uint32_t k = 0; element->kind == EXPR_MAP && k < element->entries.count; k++)
            flow->fields = with_member(t, flow->fields, element->entries.items[k].key.text, none);
    }
    if (array->kind == EXPR_NAME) flow->fields = with_member(t, flow->fields, array->name, none);
}

static void follow_built(struct tracer *t, struct flow *flow, const struct op *op)
{
    struct paths copied = op->copies_all_fields ? flow->fields : (struct paths){0};
    if (op->info->id == OP_ID_EMIT) copied = with_member(t, copied, TEXT("event_type"), (struct paths){0});
    flow->fields = with_items(t, &(struct context){.event = flow}, copied, &op->args);
}

static void follow_alarm(struct tracer *t, struct flow *flow)
{
    for (uint32_t i = 0; i < PROGRAM_ALARM_FIELDS; i++)
        flow->fields = with_member(t, flow->fields, program_alarm_fields[i],
                                   i == PROGRAM_ALARM_KEY ? flow->key : (struct paths){0});
}

/* `window` is the .window before the operator, or NULL. */
static void follow_operator(struct tracer *t, struct flow *flow, struct op *op, const struct op *window)
{
    struct expr *first = op->args.count > 0 ? op->args.items[0].value : NULL;
    struct emitted emitted = {0};
    op->key = new_use(t, flow, &op->key);
    op->key.is_keyed = flow->key.count > 0;
    switch (op->info->id) {
    case OP_ID_PARTITION_BY:
        flow->key = trace_on(t, flow, first);
        flow->restores_message = first != NULL && add_components(t, &op->key, first, flow->key);
        return;
    case OP_ID_DISTINCT: /* The value that .distinct compares is part of its state key. */
        if (first != NULL) (void)add_components(t, &op->key, first, trace_on(t, flow, first));
        op->key.is_keyed |= first == NULL && flow->fields.count > 0;
        return;
    case OP_ID_LOOKUP: use_lookup(t, flow, op); return;
    case OP_ID_SELECT:
    case OP_ID_EMIT: follow_built(t, flow, op); return;
    case OP_ID_AGGREGATE: follow_aggregate(t, flow, op, window); return;
    case OP_ID_ALARM: follow_alarm(t, flow); return;
    case OP_ID_UNNEST: follow_unnest(t, flow, first); return;
    case OP_ID_PROCESS:
        expr_visit(first, follow_call, &(struct frame){.t = t, .emitted = &emitted, .event = flow});
        flow->fields = emitted.fields;
        return;
    default: return;
    }
}

/* ---- Sources ---- */

static bool has_key(const struct flow *flow)
{
    return flow->has_message || flow->fields.count > 0;
}

/* Describes the events of all the stream's inputs together. */
static struct flow merge_inputs(struct tracer *t, const struct stream_decl *stream)
{
    struct flow all = t->input; /* A timer runs on replica 0, like a message without a key. */
    bool is_first = true;
    for (uint32_t i = 0; i < stream->steps.count; i++) {
        if (stream->steps.items[i]->is_table) continue;
        struct flow input = flow_of(t, stream->steps.items[i]);
        all.fields = is_first ? input.fields : intersect(t, all.fields, input.fields);
        all.has_message &= input.has_message;
        if (!has_key(&input)) all.lost_at = input.lost_at;
        is_first = false;
    }
    if (all.lost_at.line == 0 && !has_key(&all)) all.lost_at = stream->source_at;
    return all;
}

static struct text part_name(const struct stream_decl *stream, const struct step *step)
{
    return step->alias.text.length > 0 || stream->source != SOURCE_JOIN ? step->alias.text : step->source.text;
}

/* An unqualified name reads the first part that has such a field. */
static bool is_shadowed(struct tracer *t, const struct step *const *parts, uint32_t at, const struct path *path)
{
    enum vpl_kind kind;
    for (uint32_t i = 0; i < at; i++) {
        const struct event_shape *shape = check_shape_of_step(t->c, parts[i]);
        if ((shape == NULL || shape_get(shape, path->name, &kind)) && !contains(t, flow_of(t, parts[i]).fields, path))
            return true;
    }
    return false;
}

/* Returns the fields of a joined event or a match. An optional part can be missing, so it does not supply the key. */
static struct paths fields_of_parts(struct tracer *t, const struct stream_decl *stream, const struct step *const *parts,
                                    uint32_t count)
{
    struct paths fields = {0};
    for (uint32_t i = 0; i < count; i++) {
        struct paths own = flow_of(t, parts[i]).fields;
        if (program_loop_is_optional(parts[i]->loop)) continue;
        for (uint32_t k = 0; k < own.count; k++) {
            const struct path *path = own.items[k];
            if (!path->is_unqualified && !contains(t, fields, path) && !is_shadowed(t, parts, i, path))
                add(t, &fields, new_path(t, (struct path){path->name, path->rest, .is_unqualified = true}));
        }
    }
    for (uint32_t i = 0; i < count; i++) {
        struct text name = part_name(stream, parts[i]);
        struct paths own = program_loop_is_optional(parts[i]->loop) ? (struct paths){0} : flow_of(t, parts[i]).fields;
        if (name.length > 0) fields = with_member(t, fields, name, own);
    }
    return fields;
}

/* The key of a sequence is evaluated on the events of all steps and negations. */
static void follow_sequence(struct tracer *t, struct stream_decl *stream, struct flow *flow)
{
    flow->key = trace_on(t, flow, stream->match_key);
    flow->restores_message = stream->match_key != NULL && add_components(t, &stream->key, stream->match_key, flow->key);
    flow->has_message = flow->restores_message;
    for (uint32_t i = 0; i < stream->matches.count; i++) {
        const struct match_pattern *match = stream->matches.items[i];
        const struct step **parts = arena_alloc(&t->c->front->arena, match->steps.count * sizeof(struct step *));
        for (uint32_t k = 0; k < match->steps.count; k++) parts[k] = &match->steps.items[k].step;
        struct paths fields = fields_of_parts(t, stream, parts, match->steps.count);
        flow->fields = i == 0 ? fields : intersect(t, flow->fields, fields);
    }
}

/* Returns the paths of component `number` of the join key on one side. All fields of a component are equal. */
static struct paths trace_join_key(struct tracer *t, const struct stream_decl *stream, uint32_t number, uint32_t side)
{
    const struct step *step = &stream->branches.items[side];
    struct flow event = flow_of(t, step);
    struct paths value = {0};
    event.fields = with_member(t, value, part_name(stream, step), event.fields);
    for (uint32_t i = 0; value.count == 0 && i < stream->join.keys.count; i++) {
        const struct join_key *key = &stream->join.keys.items[i];
        if (key->number == number && key->side == side) value = trace_on(t, &event, key->field);
    }
    return value;
}

/* Events can only be joined on the same instance, so one component must hold the key on all sides. */
static void follow_join(struct tracer *t, struct stream_decl *stream, struct flow *flow)
{
    uint32_t count = stream->branches.count;
    bool restores_message = false;
    for (uint32_t number = 0; number < stream->join.keys_count; number++) {
        struct paths component = trace_join_key(t, stream, number, 0);
        for (uint32_t side = 1; side < count; side++)
            component = intersect(t, component, trace_join_key(t, stream, number, side));
        add_component(t, &stream->key, number, component);
    }
    for (uint32_t i = 0; i < stream->join.keys.count; i++)
        restores_message |=
            trace_message_call(t, expr_key_name(t->c->front, stream->join.keys.items[i].field)).count > 0;
    flow->has_message &= restores_message;
    const struct step **parts = arena_alloc(&t->c->front->arena, count * sizeof(struct step *));
    for (uint32_t i = 0; i < count; i++) parts[i] = &stream->branches.items[i];
    flow->fields = fields_of_parts(t, stream, parts, count);
}

/* ---- Streams ---- */

static struct flow follow_stream(struct tracer *t, struct stream_decl *stream)
{
    struct flow flow = merge_inputs(t, stream);
    const struct op *window = NULL;
    stream->key = new_use(t, &flow, &stream->key);
    if (has_key(&flow)) flow.lost_at = stream->source_at;
    if (stream->matches.count > 0) follow_sequence(t, stream, &flow);
    if (stream->source == SOURCE_JOIN) follow_join(t, stream, &flow);
    for (uint32_t i = 0; i < stream->ops.count; i++) {
        struct op *op = &stream->ops.items[i];
        if (op->configures_source) continue;
        if (has_key(&flow)) flow.lost_at = op->name.at;
        follow_operator(t, &flow, op, window);
        if (op->info->id == OP_ID_WINDOW) window = op;
    }
    return (struct flow){.fields = flow.fields, .has_message = flow.has_message, .lost_at = flow.lost_at};
}

void check_key_lineage(struct checker *c, const char *key)
{
    struct tracer t = {.c = c,
                       .key = key,
                       .is_topic = partition_parse_topic(text_of(key), &(int32_t){0}),
                       .outputs = arena_zalloc(&c->front->arena, (c->ast->streams.count + 1) * sizeof *t.outputs)};
    t.input.has_message = t.is_topic || strcmp(key, CHECK_MESSAGE_KEY) == 0;
    if (!t.input.has_message) t.input.fields = paths_of_name(&t, text_of(key));
    for (uint32_t i = 0; i < c->order.count; i++)
        t.outputs[check_stream_index(c, c->order.items[i]->name.text)] = follow_stream(&t, c->order.items[i]);
}
