/* Resolves aggregates and constant indexes of repeated sequence steps, such as `sum(b.v)` and `b[0]`.
 *
 * Each becomes a pseudo-field of the step, which the sequence operator computes. Later passes treat it like any other
 * field. See struct loop_read. */
#include <inttypes.h>

#include "common/base/bytes.h"
#include "common/vpl/check/check.h"
#include "common/vpl/syntax/step_expr.h"

/* ---- Naming pseudo-fields ---- */

struct structure {
    const struct checker *c;
    uint64_t hash;
};

static void hash_item(struct structure *s, int64_t number, struct text text)
{
    s->hash = text_hash(bytes_hash(s->hash, (int64_t[2]){number, (int64_t)text.length}, sizeof(int64_t[2])), text);
}

/* Hashes one node. The name of a pseudo-field identifies state, so it must not depend on the source position. */
static bool hash_node(void *self, struct expr *expr)
{
    struct structure *s = self;
    struct constant value;
    if (check_constant(s->c, expr, &value)) {
        hash_item(s, -1 - (int64_t)value.kind, value.kind == CONSTANT_STRING ? value.string : TEXT(""));
        if (value.kind != CONSTANT_STRING && value.kind != CONSTANT_NULL)
            hash_item(s, value.kind == CONSTANT_BOOL ? value.boolean : value.integer, TEXT(""));
        return false;
    }
    hash_item(s, expr->kind, expr->kind == EXPR_NAME || expr->kind == EXPR_CALL ? expr->name : TEXT(""));
    hash_item(s, (2 * expr->operands.count + expr->is_inclusive) * OP_COUNT + expr->opcode, TEXT(""));
    for (uint32_t i = 0; expr->kind == EXPR_CHAIN && i < expr->links.count; i++)
        hash_item(s, expr->links.items[i].opcode, TEXT(""));
    for (uint32_t i = 0; expr->kind == EXPR_MAP && i < expr->entries.count; i++)
        hash_item(s, i, expr->entries.items[i].key.text);
    for (uint32_t i = 0; expr->kind == EXPR_ACCESS && i < expr->suffixes.count; i++) {
        const struct suffix *suffix = &expr->suffixes.items[i];
        hash_item(s, 4 * (int)suffix->kind + 2 * (suffix->from != NULL) + (suffix->to != NULL), suffix->name.text);
    }
    return true;
}

static struct suffix add_loop_read(struct checker *c, struct loop_read read, struct position at)
{
    if (step_expr_find_loop_read(c->ast, read.member) == NULL) PUSH(c->front, &c->ast->loop_reads, read);
    return (struct suffix){.kind = SUFFIX_MEMBER, .name = {.text = read.member, .at = at}};
}

/* ---- Elements ---- */

void check_loop_element(struct checker *c, const struct event_part *loop, struct suffix *suffix)
{
    struct constant index;
    if (suffix->kind != SUFFIX_INDEX || !check_constant(c, suffix->from, &index) || index.kind != CONSTANT_INT) return;
    const char *member = front_format(c->front, "#%.*s[%" PRId64 "]", TEXT_ARGS(loop->name), index.integer);
    *suffix = add_loop_read(c, (struct loop_read){.member = text_of(member), .index = index.integer}, suffix->from->at);
}

/* ---- Aggregates ---- */

struct loop_search {
    const struct scope *scope;
    struct expr *name; /* The first reference to a repeated step, or NULL. */
};

static bool find_loop(void *self, struct expr *expr)
{
    struct loop_search *search = self;
    bool is_step =
        expr->kind == EXPR_NAME && expr->resolved == (search->scope->is_step ? RESOLVED_PART : RESOLVED_FIELD);
    const struct event_part *part = is_step ? check_find_part(search->scope, expr->name) : NULL;
    if (search->name == NULL && part != NULL && part->is_loop) search->name = expr;
    return search->name == NULL;
}

/* Finds `b.x`, where `b` is a repeated step that has become a plain array. */
static bool find_former_loop(void *self, struct expr *expr)
{
    struct loop_search *search = self;
    if (expr->kind != EXPR_ACCESS || expr->suffixes.items[0].kind != SUFFIX_MEMBER) return true;
    struct expr *name = expr->operands.items[0];
    const struct match_pattern *match = search->scope->sequence->matches.items[0];
    for (uint32_t i = 0; name->kind == EXPR_NAME && name->resolved == RESOLVED_FIELD && i < match->steps.count; i++) {
        const struct step *step = &match->steps.items[i].step;
        if (program_loop_repeats(step->loop) && text_equal(step->alias.text, name->name)) search->name = name;
    }
    return true;
}

static void check_former_loop(struct checker *c, const struct scope *scope, const struct expr *call)
{
    struct loop_search loop = {.scope = scope};
    if (scope->sequence != NULL) expr_visit(call->operands.items[0], find_former_loop, &loop);
    if (loop.name == NULL) return;
    const struct stream_decl *sequence = scope->sequence;
    uint32_t end = sequence->source_to;
    for (uint32_t i = 0; i < sequence->ops.count && sequence->ops.items[i].configures_source; i++)
        end = sequence->ops.items[i].to;
    const char *item = front_format(c->front, ".emit(*, %.*s_%.*s: %s)", TEXT_ARGS(loop.name->name),
                                    TEXT_ARGS(call->name), front_source(c->front, call->from, call->to));
    report(c->front, E120, call->at,
           front_format(c->front, "read a field instead, and %s", front_corrected(c->front, end, end, item)),
           "an aggregate over the repeated step `%.*s` must directly follow the sequence on %s",
           TEXT_ARGS(loop.name->name), front_line(c->front, sequence->source_at, call->at));
}

static void replace_by_pseudo_field(struct checker *c, struct expr *call, enum aggregate kind, struct expr *loop)
{
    struct structure structure = {.c = c, .hash = BYTES_HASH_SEED};
    expr_visit(call, hash_node, &structure);
    struct loop_read read = {
        .member = text_of(front_format(c->front, "#%.*s:%" PRIx64, TEXT_ARGS(call->name), structure.hash)),
        .aggregate = kind,
        .argument = step_expr_on_event(c->front, call->operands.items[0], loop->name)};
    struct suffix member = add_loop_read(c, read, call->at);
    *call = (struct expr){.kind = EXPR_ACCESS, .at = call->at, .from = call->from, .to = call->to};
    PUSH(c->front, &call->operands, loop);
    PUSH(c->front, &call->suffixes, member);
}

bool check_loop_aggregate(struct checker *c, const struct scope *scope, struct expr *call)
{
    enum aggregate kind;
    struct loop_search loop = {.scope = scope};
    if (!aggregate_find(call->name, &kind) || !aggregate_has(kind, AGG_STEPS) || call->operands.count != 1)
        return false;
    struct expr *argument = call->operands.items[0];
    expr_visit(argument, find_loop, &loop);
    if (loop.name == NULL && argument->kind != EXPR_ARRAY) check_former_loop(c, scope, call);
    if (loop.name == NULL || (argument->kind == EXPR_ARRAY && !aggregate_has(kind, AGG_STEP_ARRAYS))) return false;
    if (argument == loop.name && kind == AGGREGATE_COUNT) call->name = TEXT("len");
    if (step_expr_reads_only_fields(c->ast, argument, loop.name->name)) {
        replace_by_pseudo_field(c, call, kind, loop.name);
        return true;
    }
    bool is_arithmetic = argument->kind == EXPR_CHAIN && argument->links.items[0].opcode != OP_COALESCE;
    if (!is_arithmetic && builtin_find(call->name) != BUILTIN_COUNT) return false; /* The argument may be an array. */
    report(c->front, E073, argument->at, "use other values outside the call, as in `max(b.v) - a.v`",
           "an aggregate over the repeated step `%.*s` can only read fields of that step", TEXT_ARGS(loop.name->name));
    return true;
}

void check_loop_can_start(struct checker *c, const struct step *step, const struct expr *condition)
{
    if (condition->kind != EXPR_CHAIN) return;
    enum opcode opcode = condition->links.items[0].opcode;
    if (opcode == OP_AND || opcode == OP_OR || opcode == OP_COALESCE) return;
    if (expr_is_null_literal(condition->operands.items[0]) || expr_is_null_literal(condition->operands.items[1]))
        return;
    for (uint32_t i = 0; i < condition->operands.count; i++) {
        struct expr *operand = condition->operands.items[i];
        check_loop_can_start(c, step, operand);
        if (operand->kind != EXPR_ACCESS || !step_expr_reads_step(operand, step->alias.text)) continue;
        const struct loop_read *read = step_expr_find_loop_read(c->ast, operand->suffixes.items[0].name.text);
        if (read == NULL || read->argument == NULL) continue;
        if (!aggregate_has(read->aggregate, AGG_ZERO_IF_EMPTY))
            report(c->front, W035, operand->at, "supply a default with `??`, as in `v >= (max(b.v) ?? v)`",
                   "this aggregate is null until `%.*s` has an event, so the step cannot match its first event",
                   TEXT_ARGS(step->alias.text));
    }
}
