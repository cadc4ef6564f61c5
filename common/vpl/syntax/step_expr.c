/* Analyzes and rewrites expressions that read the steps of a sequence. */
#include "common/vpl/syntax/step_expr.h"

struct search {
    const struct ast *ast;
    struct text name;
    bool is_found, has_other;
};

static bool is_chain_of(const struct expr *expr, enum opcode opcode)
{
    return expr->kind == EXPR_CHAIN && expr->links.items[0].opcode == opcode;
}

static bool is_builtin(const struct expr *expr, enum builtin builtin)
{
    return expr->kind == EXPR_CALL && expr->builtin == builtin;
}

/* Returns the field name if `expr` starts with `name.field`, otherwise NULL. */
static const struct text *field_of_step(const struct expr *expr, struct text name)
{
    if (expr->kind != EXPR_ACCESS || expr->suffixes.items[0].kind != SUFFIX_MEMBER) return NULL;
    const struct expr *first = expr->operands.items[0];
    bool is_step = first->kind == EXPR_NAME && (first->resolved == RESOLVED_PART || first->resolved == RESOLVED_FIELD);
    return is_step && text_equal(first->name, name) ? &expr->suffixes.items[0].name.text : NULL;
}

void step_expr_split(struct front *front, struct expr *expr, struct expr_list *out)
{
    if (expr == NULL) return;
    bool is_and = is_chain_of(expr, OP_AND);
    for (uint32_t i = 0; is_and && i < expr->operands.count; i++) step_expr_split(front, expr->operands.items[i], out);
    if (!is_and) PUSH(front, out, expr);
}

/* ---- Dependencies ---- */

static bool find_step(void *self, struct expr *expr)
{
    struct search *search = self;
    bool is_step = expr->kind == EXPR_NAME && expr->resolved == RESOLVED_PART;
    search->is_found |= is_step && (search->name.length == 0 || text_equal(expr->name, search->name));
    return !search->is_found;
}

bool step_expr_reads_step(struct expr *expr, struct text name)
{
    struct search search = {.name = name};
    expr_visit(expr, find_step, &search);
    return search.is_found;
}

static bool is_impure_call(const struct ast *ast, const struct expr *expr)
{
    if (is_builtin(expr, BUILTIN_COUNT)) return expr->is_given || ast->functions.items[expr->index]->reads != NULL;
    return expr->is_given || (expr->kind == EXPR_CALL && builtin_has(expr->builtin, FN_READS_INPUT | FN_EFFECT));
}

static bool find_event(void *self, struct expr *expr)
{
    struct search *search = self;
    bool is_stored = expr->resolved == RESOLVED_GLOBAL || (expr->resolved == RESOLVED_PART && !expr->is_field);
    search->is_found |= expr->kind == EXPR_NAME ? !is_stored : is_impure_call(search->ast, expr);
    return !search->is_found;
}

bool step_expr_reads_event(const struct ast *ast, struct expr *expr)
{
    struct search search = {.ast = ast};
    expr_visit(expr, find_event, &search);
    return search.is_found;
}

static bool find_fields(void *self, struct expr *expr)
{
    struct search *search = self;
    const struct text *field = field_of_step(expr, search->name);
    if (field == NULL || program_is_pseudo_field(*field) || text_is(*field, "event_type")) {
        search->has_other |=
            expr->kind == EXPR_NAME ? expr->resolved != RESOLVED_GLOBAL : is_impure_call(search->ast, expr);
        return !search->has_other;
    }
    search->is_found = true;
    for (uint32_t i = 1; i < expr->suffixes.count; i++) {
        expr_visit(expr->suffixes.items[i].from, find_fields, search);
        expr_visit(expr->suffixes.items[i].to, find_fields, search);
    }
    return false;
}

bool step_expr_reads_only_fields(const struct ast *ast, struct expr *expr, struct text name)
{
    struct search search = {.ast = ast, .name = name};
    expr_visit(expr, find_fields, &search);
    return search.is_found && !search.has_other;
}

/* ---- Rewriting ---- */

static struct expr *new_expr(struct front *front, struct expr value)
{
    return memcpy(arena_alloc(&front->arena, sizeof value), &value, sizeof value);
}

/* Copies an access or a field name. A field of the event becomes an access to a qualifier without a name. */
static struct expr *copy_access(struct front *front, const struct expr *expr, struct text name)
{
    const struct expr *first = expr->kind == EXPR_NAME ? expr : expr->operands.items[0];
    bool is_name = first->kind == EXPR_NAME;
    bool is_qualified = field_of_step(expr, name) != NULL || (is_name && first->resolved == RESOLVED_QUALIFIER);
    bool is_field = !is_qualified && is_name && first->resolved == RESOLVED_FIELD;
    struct expr qualifier = {.kind = EXPR_NAME, .at = expr->at, .name = TEXT(""), .resolved = RESOLVED_QUALIFIER};
    struct expr *copy = new_expr(front, (struct expr){.kind = EXPR_ACCESS, .at = expr->at});
    struct expr *base = is_qualified || is_field ? new_expr(front, qualifier) : step_expr_on_event(front, first, name);
    PUSH(front, &copy->operands, base);
    if (is_field) PUSH(front, &copy->suffixes, ((struct suffix){.kind = SUFFIX_MEMBER, .name.text = first->name}));
    for (uint32_t i = 0; expr->kind == EXPR_ACCESS && i < expr->suffixes.count; i++) {
        struct suffix suffix = expr->suffixes.items[i];
        suffix.from = step_expr_on_event(front, suffix.from, name);
        suffix.to = step_expr_on_event(front, suffix.to, name);
        PUSH(front, &copy->suffixes, suffix);
    }
    return copy;
}

struct expr *step_expr_on_event(struct front *front, const struct expr *expr, struct text name)
{
    if (expr == NULL) return NULL;
    if (expr->kind == EXPR_ACCESS || (expr->kind == EXPR_NAME && expr->resolved == RESOLVED_FIELD))
        return copy_access(front, expr, name);
    struct expr *copy = new_expr(front, *expr);
    copy->operands = (struct expr_list){0};
    for (uint32_t i = 0; i < expr->operands.count; i++) {
        struct expr *operand = step_expr_on_event(front, expr->operands.items[i], name);
        PUSH(front, &copy->operands, operand);
    }
    if (expr->kind != EXPR_MAP) return copy;
    memset(&copy->entries, 0, sizeof copy->entries);
    for (uint32_t i = 0; i < expr->entries.count; i++) {
        struct map_entry_expr entry = expr->entries.items[i];
        entry.value = step_expr_on_event(front, entry.value, name);
        PUSH(front, &copy->entries, entry);
    }
    return copy;
}

/* ---- Repeated steps ---- */

const struct loop_read *step_expr_find_loop_read(const struct ast *ast, struct text member)
{
    for (uint32_t i = 0; program_is_pseudo_field(member) && i < ast->loop_reads.count; i++)
        if (text_equal(ast->loop_reads.items[i].member, member)) return &ast->loop_reads.items[i];
    return NULL;
}

static bool find_empty_case(void *self, struct expr *expr)
{
    struct search *search = self;
    const struct text *field = field_of_step(expr, search->name);
    const struct loop_read *read = field == NULL ? NULL : step_expr_find_loop_read(search->ast, *field);
    bool has_default =
        is_chain_of(expr, OP_COALESCE) || (expr->kind == EXPR_CALL && builtin_has(expr->builtin, FN_DEFAULTS));
    bool is_null_test = expr->kind == EXPR_IS_NULL || is_builtin(expr, BUILTIN_IS_NULL);
    search->is_found |= read != NULL && read->argument != NULL;
    for (uint32_t i = 0; i < expr->operands.count; i++) {
        struct expr *operand = expr->operands.items[i];
        bool is_length = is_builtin(expr, BUILTIN_LEN) && operand->kind == EXPR_NAME;
        if (is_null_test || is_length || (has_default && i + 1 < expr->operands.count))
            search->is_found |= step_expr_reads_step(operand, search->name);
    }
    return !search->is_found;
}

bool step_expr_handles_empty_loop(const struct ast *ast, struct expr *expr, struct text name)
{
    struct search search = {.ast = ast, .name = name};
    expr_visit(expr, find_empty_case, &search);
    return search.is_found;
}
