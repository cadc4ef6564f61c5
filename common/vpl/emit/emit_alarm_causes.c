/* Emits the causes of an alarm, which are the operands of each `or` in its conditions. See struct program_causes.
 *
 * Negations move down to the leaves, so `not (a and b)` is an `or` too. A call of a function that consists of one
 * expression is replaced by that expression. A held part has a tree of its own, because it is evaluated separately. */
#include "common/vpl/emit/emit.h"
#include "common/vpl/emit/lineage.h"

/* Functions can multiply the size of a condition. A condition that expands to more expressions has no causes. */
#define INLINED_EXPRESSIONS_MAX 4096
#define EXPRESSIONS_PER_CALL 64 /* The charge for a call, which also bounds the depth of a recursion. */

struct operand {
    struct expr *expr;
    const struct inlined_call *call; /* The call whose function contains `expr`, or NULL. */
    bool is_negated;
};
struct node {
    struct operand operand;
    struct program_cause cause;
    uint64_t fields; /* A hash of the event's fields that it reads, or 0 if it reads none. */
};
struct tree {
    const struct expr *part; /* The held part that the tree describes, or NULL. */
    LIST_OF(struct node) nodes; /* In pre-order. */
};
struct builder {
    struct emitter *e;
    struct program_held *held;
    struct path_set *event_reads; /* Receives the reads of the held parts. */
    LIST_OF(uint64_t) fields; /* Becomes program_alarm.cause_fields. */
    uint32_t when_count; /* The number of `fields` that belong to `when`. */
    uint32_t when_parts_count;
    bool is_clear;
    int64_t inlined_left;
};

/* ---- Operands ---- */
static bool is_held(const struct tree *tree, const struct expr *expr)
{
    return expr->held > 0 && expr != tree->part;
}

/* Looks through negations, calls and parameters. */
static struct operand resolve(struct builder *b, const struct tree *tree, struct operand at)
{
    while (!is_held(tree, at.expr) && b->inlined_left >= 0) {
        struct expr *expr = at.expr;
        bool is_call = expr->kind == EXPR_CALL && expr->builtin == BUILTIN_COUNT && !expr->is_given;
        struct expr *body = is_call ? fn_only_expression(b->e->ast->functions.items[expr->index]) : NULL;
        if (expr->kind == EXPR_UNARY && expr->opcode == OP_NOT) {
            at = (struct operand){expr->operands.items[0], at.call, !at.is_negated};
        } else if (at.call != NULL && inlined_argument(at.call, expr) != NULL) {
            at = (struct operand){inlined_argument(at.call, expr), at.call->outer, at.is_negated};
        } else if (body != NULL) {
            struct inlined_call *call = arena_alloc(&b->e->front->arena, sizeof *call);
            *call = (struct inlined_call){expr, at.call};
            at = (struct operand){body, call, at.is_negated};
            b->inlined_left -= EXPRESSIONS_PER_CALL;
        } else {
            break;
        }
    }
    return at;
}

/* `opcode` is OP_OR or OP_AND. A negation turns one into the other. */
static bool is_chain_of(const struct tree *tree, struct operand at, enum opcode opcode)
{
    if (at.is_negated) opcode = opcode == OP_OR ? OP_AND : OP_OR;
    return at.expr->kind == EXPR_CHAIN && at.expr->links.items[0].opcode == opcode && !is_held(tree, at.expr);
}

struct field_search {
    struct builder *b;
    const struct inlined_call *call;
    bool is_inlined;
    uint64_t hash;
};

static bool hash_fields(void *self, struct expr *expr)
{
    struct field_search *search = self;
    const struct inlined_call *call = search->call;
    if (search->is_inlined && --search->b->inlined_left < 0) return false;
    if (call != NULL && inlined_argument(call, expr) != NULL) {
        search->call = call->outer;
        expr_visit(inlined_argument(call, expr), hash_fields, search);
        search->call = call;
    } else if (expr->kind == EXPR_NAME && !is_looked_up(expr) && expr->resolved != RESOLVED_GLOBAL) {
        search->hash += lineage_name(expr->name);
    } else if (expr->kind == EXPR_CALL && expr->builtin == BUILTIN_COUNT && !expr->is_given) {
        if (search->b->e->ast->functions.items[expr->index]->reads != NULL) search->hash += lineage_name(expr->name);
    } else if (expr->kind == EXPR_ACCESS && !is_looked_up(expr->operands.items[0])) {
        for (const struct suffix *at = expr->suffixes.items; at < expr->suffixes.items + expr->suffixes.count; at++)
            search->hash += at->from != NULL ? at->from->id : lineage_name(at->name.text);
    }
    return true;
}

/* ---- Trees ---- */
static struct program_causes emit_tree(struct builder *b, struct operand root, const struct expr *part);
static void add_node(struct builder *b, struct tree *tree, struct operand at);

/* Adds the operands of a chain, and those of the chains of the same kind in it. */
static void add_operands(struct builder *b, struct tree *tree, struct operand chain, enum opcode opcode)
{
    for (uint32_t i = 0; i < chain.expr->operands.count && b->inlined_left >= 0; i++) {
        struct operand at = {chain.expr->operands.items[i], chain.call, chain.is_negated};
        at = resolve(b, tree, at);
        if (is_chain_of(tree, at, opcode))
            add_operands(b, tree, at, opcode);
        else
            add_node(b, tree, at);
    }
}

static void add_held_part(struct builder *b, struct operand at)
{
    struct program_held *part = &b->held[at.expr->held - 1];
    struct path_set *reads = b->e->reads;
    /* Equal parts are held once, and the causes of `clear` must not change a part of `when`. */
    if (!b->is_clear && at.expr->held > b->when_parts_count) b->when_parts_count = at.expr->held;
    if (part->is_retested || part->causes.bits != 0 || (b->is_clear && at.expr->held <= b->when_parts_count)) return;
    b->e->reads = b->event_reads;
    part->causes = emit_tree(b, at, at.expr);
    b->e->reads = reads;
}

static void add_node(struct builder *b, struct tree *tree, struct operand at)
{
    uint32_t index = tree->nodes.count;
    bool is_or = is_chain_of(tree, at, OP_OR), has_or = is_or;
    struct field_search search = {b, at.call, .is_inlined = at.call != NULL};
    expr_visit(at.expr, hash_fields, &search);
    PUSH(b->e->front, &tree->nodes, ((struct node){at, {.is_or = is_or, .is_negated = at.is_negated}, search.hash}));
    if (is_or || is_chain_of(tree, at, OP_AND)) add_operands(b, tree, at, is_or ? OP_OR : OP_AND);
    for (uint32_t i = index; i < tree->nodes.count; i++) has_or |= tree->nodes.items[i].cause.is_or;
    if (!has_or) tree->nodes.count = index + 1; /* An `and` without an `or` in it is a leaf. */
    tree->nodes.items[index].cause.size = tree->nodes.count - index;
    if (is_held(tree, at.expr)) add_held_part(b, at);
}

/* Returns 0 if the operand must always be known. In `clear`, only the fields of a cause of `when` are optional. */
static uint32_t add_bit(struct builder *b, uint64_t fields)
{
    bool is_optional = !b->is_clear;
    for (uint32_t i = 0; i < b->when_count; i++) is_optional |= fields != 0 && fields == b->fields.items[i];
    if (!is_optional || b->fields.count == PROGRAM_ALARM_CAUSES_MAX) return 0;
    PUSH(b->e->front, &b->fields, fields);
    return 1u << (b->fields.count - 1);
}

static struct program_causes emit_tree(struct builder *b, struct operand root, const struct expr *part)
{
    struct tree tree = {.part = part};
    struct program_causes out = {.is_negated = root.is_negated};
    add_node(b, &tree, resolve(b, &tree, root));
    if (tree.nodes.count == 1 || b->inlined_left < 0) return out;
    struct program_cause *causes = arena_alloc(&b->e->front->arena, tree.nodes.count * sizeof *causes);
    for (struct node *node = tree.nodes.items; node < tree.nodes.items + tree.nodes.count; node++) {
        for (struct node *at = node + 1; node->cause.is_or && at < node + node->cause.size; at += at->cause.size)
            node->cause.operand_bits |= at->cause.bit = add_bit(b, at->fields);
        out.bits |= node->cause.operand_bits;
        b->e->inlined = node->operand.call;
        if (node->cause.size == 1) node->cause.code = emit_truth_code(b->e, node->operand.expr);
        b->e->inlined = NULL;
        causes[node - tree.nodes.items] = node->cause;
    }
    out.root = emit_copy(b->e, causes, tree.nodes.count, sizeof *causes);
    return out;
}

void emit_alarm_causes(struct emitter *e, const struct alarm_decl *decl, struct program_held *held,
                       struct path_set *test_reads, struct program_alarm *out)
{
    struct builder b = {.e = e, .held = held, .event_reads = e->reads, .inlined_left = INLINED_EXPRESSIONS_MAX};
    e->reads = test_reads;
    if (decl->when != NULL) out->when_causes = emit_tree(&b, (struct operand){.expr = decl->when}, NULL);
    b.when_count = b.fields.count;
    b.is_clear = true;
    if (decl->clear != NULL && b.when_count > 0)
        out->clear_causes = emit_tree(&b, (struct operand){decl->clear, .is_negated = true}, NULL);
    e->reads = b.event_reads;
    out->cause_fields = emit_copy(e, b.fields.items, b.fields.count, sizeof *out->cause_fields);
    out->causes_count = b.fields.count;
}
