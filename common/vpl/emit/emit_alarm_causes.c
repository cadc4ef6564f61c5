/* Emits the causes of an alarm, which are the operands of a condition that is an `or`. See struct program_causes.
 *
 * Negations move down to the operands, so `not (a and b)` is an `or` too. A call of a function that consists of one
 * expression is replaced by that expression. A held part has a list of its own, because it is evaluated separately.
 * An `or` inside an `and` has no causes, because its operands can be true while the key is normal and has no cell. */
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
struct operands {
    LIST_OF(struct operand) list;
};
struct builder {
    struct emitter *e;
    struct program_held *held;
    uint32_t parts_from; /* Equal parts are held once, and the causes of `clear` must not change a part of `when`. */
    struct path_set *event_reads; /* Receives the reads of the held parts. */
    LIST_OF(uint64_t) fields; /* Becomes program_alarm.cause_fields. */
    LIST_OF(uint64_t) when_fields; /* The hash of each field in the operands of `when`. */
    bool is_clear, has_special_operand; /* Such an operand is required or lasting. */
    int64_t inlined_left;
};

/* ---- What an operand reads ---- */
struct scan {
    struct builder *b;
    const struct inlined_call *call;
    bool is_in_function;
    uint64_t hash; /* Of all fields that it reads. */
    uint32_t inputs_count;
    bool has_other_field; /* `when` does not read one of the fields. */
    bool has_logic, needs_no_field;
};

static void add_field(struct scan *scan, const struct expr *name, const struct expr *access)
{
    uint64_t hash = lineage_name(name->name);
    for (uint32_t i = 0; access != NULL && i < access->suffixes.count; i++) {
        const struct suffix *at = &access->suffixes.items[i];
        hash = lineage_mix(hash, at->from != NULL ? at->from->id : lineage_name(at->name.text));
    }
    bool is_known = false;
    for (uint32_t i = 0; i < scan->b->when_fields.count; i++) is_known |= scan->b->when_fields.items[i] == hash;
    if (!is_known && !scan->b->is_clear) PUSH(scan->b->e->front, &scan->b->when_fields, hash);
    scan->has_other_field |= !is_known;
    scan->hash += hash;
    scan->inputs_count++;
}

static bool handles_null(const struct expr *expr)
{
    static const enum builtin builtins[] = {BUILTIN_TYPE_OF,  BUILTIN_IS_NULL,   BUILTIN_IS_BOOL,  BUILTIN_IS_INT,
                                            BUILTIN_IS_FLOAT, BUILTIN_IS_STRING, BUILTIN_IS_ARRAY, BUILTIN_IS_MAP,
                                            BUILTIN_COALESCE, BUILTIN_IF_NULL,   BUILTIN_CONCAT,   BUILTIN_FORMAT};
    if (expr->kind == EXPR_CHAIN) return expr->links.items[0].opcode == OP_COALESCE;
    if (expr->kind != EXPR_CALL) return expr->kind == EXPR_IS_NULL || expr_is_null_literal(expr);
    for (size_t i = 0; i < ARRAY_COUNT(builtins); i++)
        if (expr->builtin == builtins[i]) return true;
    return expr->builtin == BUILTIN_GET && expr->operands.count == 3;
}

static bool scan_expr(void *self, struct expr *expr);

static void scan_block(struct scan *scan, const struct block *block)
{
    for (uint32_t i = 0; i < block->count; i++) {
        const struct stmt *stmt = block->items[i];
        scan->has_logic |= stmt->branches.count > 0;
        scan->needs_no_field |= stmt->kind == STMT_FOR;
        expr_visit(stmt->expr, scan_expr, scan);
        scan_block(scan, &stmt->block);
        for (uint32_t j = 0; j < stmt->branches.count; j++) {
            expr_visit(stmt->branches.items[j].condition, scan_expr, scan);
            scan_block(scan, &stmt->branches.items[j].block);
        }
    }
}

static bool scan_expr(void *self, struct expr *expr)
{
    struct scan *scan = self, outer = *scan;
    const struct expr *name = expr->kind == EXPR_ACCESS ? expr->operands.items[0] : expr;
    bool reads_message = expr->kind == EXPR_CALL && builtin_has(expr->builtin, FN_EVENT | FN_METADATA);
    if (scan->is_in_function && --scan->b->inlined_left < 0) return false;
    scan->inputs_count += reads_message;
    scan->needs_no_field |= reads_message || handles_null(expr);
    scan->has_logic |=
        expr->kind == EXPR_IF ||
        (expr->kind == EXPR_CHAIN && (expr->links.items[0].opcode == OP_AND || expr->links.items[0].opcode == OP_OR));
    if (name->kind == EXPR_NAME && !is_looked_up(name) && name->resolved != RESOLVED_GLOBAL &&
        name->resolved != RESOLVED_LOCAL) {
        add_field(scan, name, name == expr ? NULL : expr);
        return false;
    }
    if (outer.call != NULL && inlined_argument(outer.call, expr) != NULL) {
        scan->call = outer.call->outer;
        expr_visit(inlined_argument(outer.call, expr), scan_expr, scan);
    } else if (expr->kind == EXPR_CALL && expr->builtin == BUILTIN_COUNT && !expr->is_given) {
        scan->b->inlined_left -= EXPRESSIONS_PER_CALL;
        scan->call = NULL;
        scan->is_in_function = true;
        if (scan->b->inlined_left >= 0) scan_block(scan, &scan->b->e->ast->functions.items[expr->index]->block);
    }
    scan->call = outer.call;
    scan->is_in_function = outer.is_in_function;
    return true;
}

/* ---- Operands ---- */
/* `part` is the held part whose operands are being listed, or NULL. */
static bool is_held(const struct expr *expr, const struct expr *part)
{
    return expr->held > 0 && expr != part;
}

/* Looks through negations, calls and parameters. */
static struct operand resolve(struct builder *b, const struct expr *part, struct operand at)
{
    while (!is_held(at.expr, part) && b->inlined_left >= 0) {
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

static void add_operands(struct builder *b, const struct expr *part, struct operand at, struct operands *out)
{
    at = resolve(b, part, at);
    if (at.expr->kind != EXPR_CHAIN || at.expr->links.items[0].opcode != (at.is_negated ? OP_AND : OP_OR) ||
        is_held(at.expr, part)) {
        PUSH(b->e->front, &out->list, at);
        return;
    }
    for (uint32_t i = 0; i < at.expr->operands.count && b->inlined_left >= 0; i++)
        add_operands(b, part, (struct operand){at.expr->operands.items[i], at.call, at.is_negated}, out);
}

/* An operand such as `a and b` is required, because its fields can become true in events for which it is unknown. In
 * `clear`, so is one that does not read only fields of `when`. */
static struct program_cause emit_cause(struct builder *b, struct operand at)
{
    struct scan scan = {b, at.call, .is_in_function = at.call != NULL};
    expr_visit(at.expr, scan_expr, &scan);
    PUSH(b->e->front, &b->fields, scan.hash);
    b->e->inlined = at.call;
    struct program_cause cause = {.code = emit_truth_code(b->e, at.expr),
                                  .is_negated = at.is_negated,
                                  .is_required = (scan.has_logic && scan.inputs_count > 1) ||
                                                 (b->is_clear && (scan.has_other_field || scan.inputs_count == 0)),
                                  .is_lasting = scan.needs_no_field && scan.inputs_count > 0,
                                  .bit = 1u << (b->fields.count - 1)};
    b->e->inlined = NULL;
    b->has_special_operand |= cause.is_required || cause.is_lasting;
    return cause;
}

static struct program_causes emit_causes(struct builder *b, struct operand root, const struct expr *part)
{
    struct operands operands = {0};
    struct program_causes out = {.is_negated = root.is_negated};
    struct path_set *reads = b->e->reads;
    add_operands(b, part, root, &operands);
    uint32_t count = operands.list.count;
    b->e->reads = b->event_reads;
    for (const struct operand *at = operands.list.items; at < operands.list.items + count; at++)
        if (is_held(at->expr, part) && at->expr->held > b->parts_from) {
            struct program_held *held = &b->held[at->expr->held - 1];
            if (!held->is_retested && held->causes.bits == 0) held->causes = emit_causes(b, *at, at->expr);
        }
    b->e->reads = reads;
    if (count < 2 || b->fields.count + count > PROGRAM_ALARM_CAUSES_MAX) return out;
    struct program_cause causes[PROGRAM_ALARM_CAUSES_MAX];
    for (uint32_t i = 0; i < count && b->inlined_left >= 0; i++) {
        causes[i] = emit_cause(b, operands.list.items[i]);
        out.bits |= causes[i].bit;
    }
    if (b->inlined_left < 0) return (struct program_causes){0};
    out.operands = emit_copy(b->e, causes, out.count = count, sizeof *causes);
    return out;
}

void emit_alarm_causes(struct emitter *e, const struct alarm_decl *decl, struct program_held *held,
                       uint32_t when_parts_count, struct path_set *test_reads, struct program_alarm *out)
{
    struct builder b = {.e = e, .held = held, .event_reads = e->reads, .inlined_left = INLINED_EXPRESSIONS_MAX};
    e->reads = test_reads;
    if (decl->when != NULL) out->when_causes = emit_causes(&b, (struct operand){.expr = decl->when}, NULL);
    b.parts_from = when_parts_count;
    b.is_clear = true;
    /* The causes of `clear` may end only if those of `when` show that none of its operands is true. */
    if (decl->clear != NULL && b.fields.count > 0 && !b.has_special_operand)
        out->clear_causes = emit_causes(&b, (struct operand){decl->clear, .is_negated = true}, NULL);
    e->reads = b.event_reads;
    out->cause_fields = emit_copy(e, b.fields.items, b.fields.count, sizeof *out->cause_fields);
    out->causes_count = b.fields.count;
}
