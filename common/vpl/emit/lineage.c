/* Computes the ids of expressions and tracks the definitions of fields. */
#include "common/vpl/emit/lineage.h"

#include <stdlib.h>

#include "common/vpl/syntax/step_expr.h"

#define WORK_MAX 500000u /* In expression nodes and field definitions. Typical programs need a few hundred. */
#define ABSENT UINT64_MAX /* The id of a field that the events do not have. */
#define INLINE_DEPTH_MAX 4u

/* ---- Hashes ---- */
static uint64_t scramble(uint64_t x) /* The finalizer of SplitMix64 (Steele, Lea and Flood, 2014). */
{
    x = (x ^ x >> 30) * UINT64_C(0xbf58476d1ce4e5b9);
    x = (x ^ x >> 27) * UINT64_C(0x94d049bb133111eb);
    return x ^ x >> 31;
}
uint64_t lineage_mix(uint64_t a, uint64_t b)
{
    return scramble(scramble(a + BYTES_HASH_SEED) + b);
}
uint64_t lineage_name(struct text name)
{
    return text_hash(BYTES_HASH_SEED, name);
}
static bool charge(struct lineage *lineage, uint64_t work)
{
    lineage->work_left -= work < lineage->work_left ? work : lineage->work_left;
    return lineage->work_left > 0;
}

/* ---- Fields ---- */
uint64_t lineage_of_field(const struct lineage_fields *fields, uint64_t key)
{
    const struct state_member *field = state_member_find(fields->items, fields->count, key);
    return field != NULL ? field->id : fields->is_closed ? ABSENT : lineage_mix(fields->rest, key);
}
uint64_t lineage_of_event(const struct lineage_fields *fields)
{
    uint64_t id = fields->rest;
    for (uint32_t i = 0; i < fields->count; i++) id += lineage_mix(fields->items[i].key, fields->items[i].id);
    return id;
}
void lineage_add(struct lineage *lineage, struct lineage_fields *fields, struct state_member field)
{
    if (charge(lineage, 1)) PUSH(lineage->front, fields, field);
}
static int compare_ids(const void *a, const void *b)
{
    uint64_t x = *(const uint64_t *)a, y = *(const uint64_t *)b;
    return (x > y) - (x < y);
}
static int compare_fields(const void *a, const void *b)
{
    const struct state_member *x = a, *y = b;
    if (x->key != y->key) return compare_ids(&x->key, &y->key);
    return x->kind != y->kind ? (int)y->kind - (int)x->kind : text_compare(x->label, y->label);
}
void lineage_sort(struct lineage_fields *fields)
{
    uint32_t count = 0;
    if (fields->count > 0) qsort(fields->items, fields->count, sizeof *fields->items, compare_fields);
    for (uint32_t i = 0; i < fields->count; i++)
        if (count == 0 || fields->items[count - 1].key != fields->items[i].key)
            fields->items[count++] = fields->items[i];
    fields->count = count;
}
void lineage_add_part(struct lineage *lineage, struct lineage_fields *fields, struct text name, uint64_t origin,
                      const struct lineage_fields *part)
{
    uint64_t key = lineage_name(name), rest = lineage_mix(origin, part->rest);
    lineage_add(lineage, fields, (struct state_member){key, rest, STATE_FIELD, name});
    for (uint32_t i = 0; i < part->count && lineage->work_left > 0; i++) {
        struct state_member field = part->items[i];
        bool is_copy = field.id == lineage_mix(part->rest, field.key);
        field.id = lineage_mix(rest, is_copy ? field.key : field.id);
        field.key = lineage_mix(key, field.key);
        lineage_add(lineage, fields, field);
    }
}
struct lineage_fields lineage_overlay(struct lineage *lineage, struct lineage_fields top,
                                      const struct lineage_fields *base)
{
    lineage_sort(&top);
    for (uint32_t i = 0, count = top.count; i < base->count && lineage->work_left > 0; i++)
        if (state_member_find(top.items, count, base->items[i].key) == NULL) lineage_add(lineage, &top, base->items[i]);
    lineage_sort(&top);
    top.rest = base->rest;
    top.is_closed = base->is_closed;
    return top;
}
/* Hashes a set, ignoring ABSENT. A set with one element has the id of that element. Reorders `ids`. */
static uint64_t id_of_set(uint64_t *ids, uint32_t count)
{
    qsort(ids, count, sizeof *ids, compare_ids);
    uint64_t id = ids[0];
    for (uint32_t i = 1; i < count; i++)
        if (ids[i] != ids[i - 1] && ids[i] != ABSENT) id = lineage_mix(id, ids[i]);
    return id;
}
struct lineage_scope lineage_merge(struct lineage *lineage, const struct lineage_scope *inputs, uint32_t count)
{
    if (count == 1) return inputs[0];
    struct lineage_scope out = {0};
    uint64_t *ids = arena_zalloc(&lineage->front->arena, (count + 1) * sizeof *ids);
    for (uint32_t i = 0; i < count; i++)
        for (uint32_t k = 0; k < inputs[i].fields.count && lineage->work_left > 0; k++)
            lineage_add(lineage, &out.fields, inputs[i].fields.items[k]);
    lineage_sort(&out.fields);
    for (uint32_t k = 0; k < out.fields.count && charge(lineage, count); k++) {
        for (uint32_t i = 0; i < count; i++) ids[i] = lineage_of_field(&inputs[i].fields, out.fields.items[k].key);
        out.fields.items[k].id = id_of_set(ids, count);
    }
    for (uint32_t i = 0; i < count; i++) ids[i] = inputs[i].fields.rest;
    out.fields.rest = id_of_set(ids, count);
    for (uint32_t i = 0; i < count; i++) ids[i] = inputs[i].time;
    out.time = id_of_set(ids, count);
    return out;
}

/* ---- Functions ---- */
struct callees { /* The functions that one call can reach, in order of discovery. */
    const struct fn_decl **items;
    uint32_t count;
};
struct walk {
    struct lineage *lineage;
    const struct lineage_scope *scope;
    const struct expr_list *arguments; /* The arguments of the function that is being inlined, or NULL. */
    uint32_t depth; /* Number of enclosing inlined calls. */
    struct callees *callees; /* Set within the body of a function that is not inlined. */
};
static uint64_t hash_expr(const struct walk *walk, struct expr *expr);

static uint64_t hash_block(const struct walk *walk, const struct block *block)
{
    uint64_t id = block->count;
    for (uint32_t i = 0; i < block->count && charge(walk->lineage, 1); i++) {
        const struct stmt *stmt = block->items[i];
        uint64_t target = stmt->kind == STMT_EMIT ? lineage_name(stmt->name.text) : stmt->slot;
        id = lineage_mix(lineage_mix(id, stmt->kind), lineage_mix(target, hash_expr(walk, stmt->expr)));
        for (uint32_t k = 0; k < stmt->items.count; k++)
            id +=
                lineage_mix(lineage_name(stmt->items.items[k].name.text), hash_expr(walk, stmt->items.items[k].value));
        for (uint32_t k = 0; k < stmt->branches.count; k++) {
            id = lineage_mix(id, hash_expr(walk, stmt->branches.items[k].condition));
            id = lineage_mix(id, hash_block(walk, &stmt->branches.items[k].block));
        }
        id = lineage_mix(id, hash_block(walk, &stmt->block));
    }
    return id;
}
static uint32_t callee_number(const struct walk *walk, const struct fn_decl *function)
{
    uint32_t at = 0;
    while (at < walk->callees->count && walk->callees->items[at] != function) at++;
    if (at == walk->callees->count) PUSH(walk->lineage->front, walk->callees, function);
    return at;
}
/* A function that consists of one expression is inlined. Any other function is identified by its body and by the bodies
 * of all functions that it can reach, which also covers recursion. */
static uint64_t hash_function(const struct walk *walk, const struct expr *call, uint64_t arguments)
{
    const struct fn_decl *function = walk->lineage->ast->functions.items[call->index];
    const struct stmt *only = function->block.count == 1 ? function->block.items[0] : NULL;
    struct callees callees = {0};
    struct walk inner = {.lineage = walk->lineage, .scope = walk->scope, .depth = walk->depth + 1};
    if (walk->callees != NULL) return lineage_mix(arguments, callee_number(walk, function));
    if (only != NULL && (only->kind == STMT_RETURN || only->kind == STMT_EXPR) && walk->depth < INLINE_DEPTH_MAX) {
        inner.arguments = &call->operands;
        return hash_expr(&inner, only->expr);
    }
    inner.callees = &callees;
    uint64_t id = arguments;
    for (uint32_t i = callee_number(&inner, function); i < callees.count; i++)
        id = lineage_mix(id, hash_block(&inner, &callees.items[i]->block));
    return id;
}

/* ---- Expressions ---- */
static uint64_t hash_literal(const struct constant *literal)
{
    switch (literal->kind) {
    case CONSTANT_NULL: return 0;
    case CONSTANT_BOOL: return lineage_mix(literal->kind, literal->boolean);
    case CONSTANT_STRING: return lineage_mix(literal->kind, lineage_name(literal->string));
    default: return lineage_mix(literal->kind, (uint64_t)literal->integer);
    }
}
static uint64_t hash_field(const struct lineage_scope *scope, struct text name)
{
    uint64_t id = lineage_of_field(&scope->fields, lineage_name(name));
    if (id == ABSENT && (text_is(name, "timestamp") || text_is(name, "event_type")))
        id = lineage_mix(0, lineage_name(name));
    return text_is(name, "timestamp") ? lineage_mix(id, scope->time) : id;
}
/* A reference has the id of the item's expression, unless a field that is computed upstream can shadow the item. */
static uint64_t hash_earlier_item(const struct lineage_fields *fields, const struct expr *name)
{
    const struct state_member *field =
        name->is_field ? state_member_find(fields->items, fields->count, lineage_name(name->name)) : NULL;
    uint64_t id = name->operands.items[0]->id;
    return field == NULL ? id : lineage_mix(field->id, id);
}
static uint64_t hash_name(const struct walk *walk, const struct expr *name)
{
    switch (name->resolved) {
    case RESOLVED_LOCAL:
        if (walk->arguments != NULL && name->index < walk->arguments->count)
            return walk->arguments->items[name->index]->id;
        return lineage_mix(RESOLVED_LOCAL, name->index);
    case RESOLVED_GLOBAL: return walk->lineage->globals[name->index];
    case RESOLVED_KEY: return walk->scope->key;
    case RESOLVED_ITEM: return walk->scope->items == NULL ? 0 : walk->scope->items[name->index];
    case RESOLVED_EARLIER_ITEM: return hash_earlier_item(&walk->scope->fields, name);
    case RESOLVED_EVENT:
    case RESOLVED_QUALIFIER:
        return charge(walk->lineage, walk->scope->fields.count) ? lineage_of_event(&walk->scope->fields) : 0;
    default: return hash_field(walk->scope, name->name);
    }
}
/* The name of a pseudo-field such as `sum(b.v)` depends on the step's alias, so its definition is hashed instead. */
static uint64_t hash_member(const struct walk *walk, struct text name)
{
    const struct loop_read *read =
        program_is_pseudo_field(name) ? step_expr_find_loop_read(walk->lineage->ast, name) : NULL;
    if (read == NULL) return lineage_name(name);
    if (read->argument == NULL) return lineage_mix(0, (uint64_t)read->index);
    return lineage_mix(read->argument->id, read->aggregate);
}
static uint64_t hash_access(const struct walk *walk, const struct expr *access)
{
    const struct expr *first = access->operands.items[0];
    const struct lineage_fields *fields = &walk->scope->fields;
    bool is_field = first->kind == EXPR_NAME && first->resolved != RESOLVED_LOCAL && first->resolved != RESOLVED_GLOBAL;
    uint64_t id = first->id;
    for (uint32_t i = 0; i < access->suffixes.count; i++) {
        const struct suffix *suffix = &access->suffixes.items[i];
        if (suffix->kind != SUFFIX_MEMBER) {
            id = lineage_mix(lineage_mix(id, suffix->kind), hash_expr(walk, suffix->from));
            id = lineage_mix(id, hash_expr(walk, suffix->to));
            continue;
        }
        uint64_t key = hash_member(walk, suffix->name.text);
        const struct state_member *of_part =
            is_field ? state_member_find(fields->items, fields->count, lineage_mix(lineage_name(first->name), key))
                     : NULL;
        if (i == 0 && is_field && first->resolved == RESOLVED_QUALIFIER)
            id = hash_field(walk->scope, suffix->name.text);
        else if (of_part != NULL)
            id = i == 0 ? of_part->id : lineage_mix(id, of_part->id);
        else
            id = lineage_mix(id, key);
    }
    return id;
}
/* Opcodes and built-in functions are hashed by name, so that ids stay the same when the language grows. */
static uint64_t hash_opcode(enum opcode opcode)
{
    return lineage_name(text_of(opcode_name(opcode)));
}
/* Hashes `a + b + c` like `(a + b) + c`, so that moving `a + b` upstream does not change the id. */
static uint64_t hash_chain(const struct expr *chain)
{
    uint64_t id = chain->operands.items[0]->id;
    for (uint32_t i = 0; i < chain->links.count; i++) {
        enum opcode opcode = chain->links.items[i].opcode;
        /* `**` associates to the right, so its chains must differ from nested pairs. */
        id = lineage_mix(id, hash_opcode(opcode) + (opcode == OP_POWER ? i : 0));
        id = lineage_mix(id, chain->operands.items[i + 1]->id);
    }
    return id;
}
static uint64_t hash_call(const struct walk *walk, const struct expr *call, uint64_t arguments)
{
    uint64_t id = lineage_mix(arguments, lineage_name(call->name));
    bool is_timed = aggregate_has(call->index, AGG_TIME_WEIGHTED) || call->index == AGGREGATE_WINDOW_START;
    if (call->is_given) return lineage_mix(id, walk->scope->state + (is_timed ? walk->scope->time : 0));
    if (call->builtin == BUILTIN_COUNT) return hash_function(walk, call, arguments);
    return builtin_has(call->builtin, FN_CLOCK) ? lineage_mix(id, walk->scope->time) : id;
}
static uint64_t hash_node(const struct walk *walk, const struct expr *expr)
{
    uint64_t id = lineage_mix(expr->kind, expr->is_inclusive);
    /* The option of increase() applies to the existing state. */
    bool is_increase = expr->kind == EXPR_CALL && expr->is_given && text_is(expr->name, "increase");
    for (uint32_t i = 0; i < (is_increase ? 1 : expr->operands.count); i++)
        id = lineage_mix(id, hash_expr(walk, expr->operands.items[i]));
    switch (expr->kind) {
    case EXPR_LITERAL: return lineage_mix(id, hash_literal(&expr->literal));
    case EXPR_NAME: return hash_name(walk, expr);
    case EXPR_CALL: return hash_call(walk, expr, id);
    case EXPR_CHAIN: return hash_chain(expr);
    case EXPR_ACCESS: return hash_access(walk, expr);
    case EXPR_MAP:
        for (uint32_t i = 0; i < expr->entries.count; i++) {
            id = lineage_mix(id, lineage_name(expr->entries.items[i].key.text));
            id = lineage_mix(id, hash_expr(walk, expr->entries.items[i].value));
        }
        return id;
    case EXPR_UNARY:
    case EXPR_IS_NULL: return lineage_mix(id, hash_opcode(expr->opcode));
    default: return lineage_mix(id, hash_opcode(OP_NULL));
    }
}
static uint64_t hash_expr(const struct walk *walk, struct expr *expr)
{
    if (expr == NULL) return 0;
    /* Only function bodies are visited repeatedly. Other expressions still get distinct ids without a budget. */
    if (!charge(walk->lineage, 1) && walk->depth > 0) return walk->lineage->source_id;
    expr->id = hash_node(walk, expr);
    if (walk->lineage->work_left == 0) expr->id = lineage_mix(expr->id, lineage_mix(expr->at.line, expr->at.column));
    return expr->id;
}
uint64_t lineage_of(struct lineage *lineage, const struct lineage_scope *scope, struct expr *expr)
{
    return hash_expr(&(struct walk){.lineage = lineage, .scope = scope}, expr);
}

void lineage_init(struct lineage *lineage, struct front *front, const struct ast *ast)
{
    *lineage = (struct lineage){.front = front,
                                .ast = ast,
                                .globals = arena_zalloc(&front->arena, (ast->globals_count + 1) * sizeof(uint64_t)),
                                .work_left = WORK_MAX,
                                .source_id = lineage_name(front->source)};
    for (uint32_t i = 0; i < ast->tables.count; i++) /* An edit of the rows keeps the state, as it does for a lookup. */
        if (ast->tables.items[i]->is_global)
            lineage->globals[ast->tables.items[i]->global] = lineage_name(ast->tables.items[i]->name.text);
    for (uint32_t i = 0; i < ast->globals.count; i++) {
        const struct global_decl *global = ast->globals.items[i];
        lineage->globals[global->index] = lineage_of(lineage, &(struct lineage_scope){0}, global->value);
    }
    for (uint32_t i = 0; i < ast->loop_reads.count; i++)
        (void)lineage_of(lineage, &(struct lineage_scope){0}, ast->loop_reads.items[i].argument);
}
