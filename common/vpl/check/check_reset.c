/* Refuses an item that a function resets with null (E110), as in `n: count_while(on, prev(n))`. prev() skips null, so
 * the item would continue from its old value. */
#include "common/vpl/check/check_upstream.h"

struct reset_search {
    struct checker *c;
    uint32_t item; /* The index of the item in its list. */
    struct text name;
};

struct frame { /* The body of a function that receives the item's previous value, or the item itself. */
    const struct frame *caller; /* NULL for the item. */
    const struct fn_decl *function;
    const struct expr *call;
    uint32_t depth;
};

/* Returns the argument if `expr` reads a parameter, or NULL. */
static struct expr *argument_of(const struct frame *frame, const struct expr *expr)
{
    bool is_local = frame->caller != NULL && expr->kind == EXPR_NAME && expr->resolved == RESOLVED_LOCAL;
    return is_local && expr->index < frame->call->operands.count ? frame->call->operands.items[expr->index] : NULL;
}

/* Returns the value if `expr` reads a `let` of the function's outermost block, or NULL. */
static struct expr *definition_of(const struct frame *frame, const struct expr *expr)
{
    if (frame->caller == NULL || expr->kind != EXPR_NAME || expr->resolved != RESOLVED_LOCAL) return NULL;
    for (uint32_t i = 0; i < frame->function->block.count; i++) {
        const struct stmt *stmt = frame->function->block.items[i];
        if (stmt->kind == STMT_LET && !stmt->is_var && stmt->slot == expr->index) return stmt->expr;
    }
    return NULL;
}

/* True if `expr` depends on the previous value of the item. */
static bool reads_item(const struct reset_search *search, const struct frame *frame, const struct expr *expr,
                       uint32_t depth)
{
    if (!upstream_charge(search->c, depth)) return false;
    if (expr->kind == EXPR_NAME && expr->resolved == RESOLVED_ITEM) return expr->index == search->item;
    const struct expr *argument = argument_of(frame, expr), *definition = definition_of(frame, expr);
    if (argument != NULL) return reads_item(search, frame->caller, argument, depth + 1);
    if (definition != NULL) return reads_item(search, frame, definition, depth + 1);
    for (uint32_t i = 0; i < expr->operands.count; i++)
        if (reads_item(search, frame, expr->operands.items[i], depth + 1)) return true;
    return false;
}

/* True for a condition that consists of null tests. A null that it selects skips a missing reading. */
static bool is_guard(const struct expr *expr)
{
    if (expr->kind == EXPR_IS_NULL || (expr->kind == EXPR_CALL && text_is(expr->name, "is_null"))) return true;
    if (!expr_is_condition(expr)) return false;
    bool has_only_guards = true;
    for (uint32_t i = 0; i < expr->operands.count; i++) {
        if (expr_is_null_literal(expr->operands.items[i])) return true;
        has_only_guards &= is_guard(expr->operands.items[i]);
    }
    return has_only_guards;
}

/* True if `expr` is the previous value of the item, possibly with a default. */
static bool is_previous(const struct reset_search *search, const struct frame *frame, const struct expr *expr)
{
    if (expr->kind == EXPR_CHAIN && expr->links.items[0].opcode == OP_COALESCE) expr = expr->operands.items[0];
    const struct expr *argument = argument_of(frame, expr);
    if (argument != NULL) return is_previous(search, frame->caller, argument);
    return expr->kind == EXPR_CALL && text_is(expr->name, "prev") && expr->operands.count == 1 &&
           reads_item(search, frame, expr, 0);
}

struct default_search {
    const struct reset_search *search;
    const struct frame *frame;
    const struct expr *chain; /* A `??` that supplies the item's first value, or NULL. */
};
static bool find_default(void *self, struct expr *expr)
{
    struct default_search *found = self;
    if (found->chain == NULL && expr->kind == EXPR_CHAIN && expr->links.items[0].opcode == OP_COALESCE &&
        reads_item(found->search, found->frame, expr->operands.items[0], 0))
        found->chain = expr;
    return found->chain == NULL;
}
static void find_default_in_block(struct default_search *found, const struct block *block)
{
    for (uint32_t i = 0; i < block->count; i++) {
        const struct stmt *stmt = block->items[i];
        expr_visit(stmt->expr, find_default, found);
        for (uint32_t k = 0; k < stmt->branches.count; k++) {
            expr_visit(stmt->branches.items[k].condition, find_default, found);
            find_default_in_block(found, &stmt->branches.items[k].block);
        }
    }
}

/* The item starts again if the function returns the default of `prev`. `null` is NULL if the null is implicit. */
static bool report_reset(const struct reset_search *search, const struct frame *frame, struct position at,
                         const struct expr *null)
{
    struct front *front = search->c->front;
    struct default_search found = {search, frame, NULL};
    for (; found.chain == NULL && found.frame->caller != NULL; found.frame = found.frame->caller) {
        find_default_in_block(&found, &found.frame->function->block);
        struct default_search outer = {search, found.frame->caller, found.chain};
        for (uint32_t i = 0; i < found.frame->call->operands.count; i++)
            expr_visit(found.frame->call->operands.items[i], find_default, &outer);
        found.chain = outer.chain;
    }
    const struct expr *start = found.chain == NULL ? NULL : found.chain->operands.items[1];
    const char *value = start == NULL ? "0" : front_source(front, start->from, start->to), *hint;
    if (start != NULL && start->kind != EXPR_LITERAL)
        hint = front_format(front, "return \"reset\", and pass `if prev(%.*s) == \"reset\" then null else prev(%.*s)`",
                            TEXT_ARGS(search->name), TEXT_ARGS(search->name));
    else if (null == NULL)
        hint = front_format(front, "return `%s`", value);
    else
        hint = front_corrected(front, null->from, null->to, value);
    const char *skip = "drop it with an earlier `.where`";
    for (uint32_t i = 0; i < frame->call->operands.count; i++)
        if (is_previous(search, frame->caller, frame->call->operands.items[i]))
            skip = front_format(front, "return `%.*s`", TEXT_ARGS(frame->function->params.items[i].name.text));
    report(front, E110, at, front_format(front, "to reset, %s; to skip the event, %s", hint, skip),
           "`prev(%.*s)` skips null, so this branch resets nothing", TEXT_ARGS(search->name));
    return true;
}

static bool search_block(const struct reset_search *search, const struct frame *frame, const struct block *block,
                         bool is_last, bool is_guarded);

/* Searches the operands that can make all of `expr` null. `is_guarded` is set if the nearest enclosing condition
 * passes is_guard(). Returns true after an error. */
static bool search_expr(const struct reset_search *search, const struct frame *frame, const struct expr *expr,
                        uint32_t depth, bool is_guarded)
{
    if (!upstream_charge(search->c, depth)) return false;
    const struct expr *argument = argument_of(frame, expr), *definition = definition_of(frame, expr);
    const struct expr *value = argument != NULL ? argument : expr;
    if (expr_is_null_literal(value))
        return frame->caller != NULL && !is_guarded && report_reset(search, frame, value->at, value);
    if (definition != NULL) return search_expr(search, frame, definition, depth + 1, is_guarded);
    const struct fn_decl *function = expr->kind == EXPR_CALL ? map_get(&search->c->functions, expr->name) : NULL;
    if (function != NULL)
        return !function->has_syntax_error && function->params.count == expr->operands.count &&
               reads_item(search, frame, expr, depth) &&
               search_block(search, &(struct frame){frame, function, expr, depth + 1}, &function->block, true, false);
    if (expr->kind != EXPR_IF && (expr->kind != EXPR_CHAIN || expr_is_condition(expr))) return false;
    uint32_t first = expr->kind == EXPR_IF                        ? 1
                     : expr->links.items[0].opcode == OP_COALESCE ? expr->operands.count - 1
                                                                  : 0;
    for (uint32_t i = first; i < expr->operands.count; i++) {
        bool is_skip = expr->kind == EXPR_IF ? is_guard(expr->operands.items[0]) : is_guarded;
        if (search_expr(search, frame, expr->operands.items[i], depth + 1, is_skip)) return true;
    }
    return false;
}

/* A final `if` without `else` returns null if no branch runs. */
static bool search_branches(const struct reset_search *search, const struct frame *frame, const struct stmt *stmt,
                            bool is_last)
{
    bool is_guarded = false;
    for (uint32_t i = 0; i < stmt->branches.count; i++) {
        if (stmt->branches.items[i].condition != NULL) is_guarded = is_guard(stmt->branches.items[i].condition);
        if (search_block(search, frame, &stmt->branches.items[i].block, is_last, is_guarded)) return true;
    }
    bool is_open = is_last && stmt->branches.count == 1 && !is_guarded;
    return is_open && report_reset(search, frame, stmt->at, NULL);
}

/* Searches the results of a block. If `is_last` is set, the value of its last statement is a result too. */
static bool search_block(const struct reset_search *search, const struct frame *frame, const struct block *block,
                         bool is_last, bool is_guarded)
{
    for (uint32_t i = 0; i < block->count && upstream_charge(search->c, frame->depth); i++) {
        const struct stmt *stmt = block->items[i];
        bool is_result = is_last && i + 1 == block->count;
        if (stmt->kind == STMT_IF && search_branches(search, frame, stmt, is_result)) return true;
        is_guarded |= stmt->kind == STMT_IF && stmt->branches.count == 1 && i + 2 == block->count &&
                      is_guard(stmt->branches.items[0].condition); /* The last statement acts as its `else`. */
        if (stmt->kind == STMT_RETURN && stmt->expr == NULL)
            return !is_guarded && report_reset(search, frame, stmt->at, NULL);
        if ((stmt->kind == STMT_RETURN || (stmt->kind == STMT_EXPR && is_result)) &&
            search_expr(search, frame, stmt->expr, frame->depth, is_guarded))
            return true;
    }
    return false;
}

void check_resets(struct checker *c, const struct op *op)
{
    for (uint32_t i = 0; i < op->args.count && c->ast->functions.count > 0; i++) {
        const struct arg *item = &op->args.items[i];
        (void)search_expr(&(struct reset_search){c, i, item->name.text}, &(struct frame){0}, item->value, 0, false);
    }
}
