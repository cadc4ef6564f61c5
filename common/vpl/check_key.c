/* Recognizes the fields and topic levels that keys consist of. */
#include <inttypes.h>

#include "common/vpl/check.h"

static struct text topic_name(const struct checker *c, const struct expr *call)
{
    struct constant level;
    if (!text_is(call->name, "topic") || map_get(&c->functions, call->name) != NULL) return TEXT("");
    if (call->operands.count == 0) return TEXT("topic()");
    if (!check_constant(c, call->operands.items[0], &level) || level.kind != CONSTANT_INT) return TEXT("");
    return text_of(front_format(c->front, "topic(%" PRId64 ")", level.integer));
}

struct text check_key_name(const struct checker *c, const struct expr *expr)
{
    OWNED(text_builder) name = {0};
    if (expr->kind == EXPR_CALL) return topic_name(c, expr);
    const struct expr *first = expr->kind == EXPR_ACCESS ? expr->operands.items[0] : expr;
    if (first->kind != EXPR_NAME || (first->resolved != RESOLVED_FIELD && first->resolved != RESOLVED_QUALIFIER))
        return TEXT("");
    if (first->resolved == RESOLVED_FIELD) text_append(&name, first->name);
    for (uint32_t i = 0; expr != first && i < expr->suffixes.count; i++) {
        if (expr->suffixes.items[i].kind != SUFFIX_MEMBER) return TEXT("");
        if (name.length > 0) text_append_char(&name, '.');
        text_append(&name, expr->suffixes.items[i].name.text);
    }
    return arena_text(&c->front->arena, text_builder_view(&name));
}
