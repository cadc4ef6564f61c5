/* Checks the patterns and group numbers of matches() and extract(). */
#include "common/base/regex.h"
#include "common/vpl/check/check.h"

#define COMPILE_COST_MAX (32u << 20) /* Limits the compile time of a program to about 0.3 s. */

/* Returns the index of the pattern in ast.regexes, or PROGRAM_NONE after reporting an error. */
static uint32_t add_regex(struct checker *c, struct text pattern, struct position at)
{
    struct regex_error error;
    for (uint32_t i = 0; i < c->ast->regexes.count; i++)
        if (text_equal(c->ast->regexes.items[i].pattern, pattern)) return i;
    if (c->ast->regexes.count == LIMIT_VPL_REGEXES_MAX) {
        report(c->front, E094, at, front_format(c->front, "the limit is %u", LIMIT_VPL_REGEXES_MAX),
               "too many regular expressions");
        return PROGRAM_NONE;
    }
    if (c->front->errors >= LIMIT_VPL_DIAGNOSTICS_MAX) return PROGRAM_NONE;
    c->regex_cost += regex_compile_cost(pattern);
    if (c->regex_cost > COMPILE_COST_MAX) {
        report(c->front, E094, at, "remove `(?i)`, or use a property such as `\\\\p{L}`",
               "too many case-insensitive Unicode ranges in regular expressions");
        return PROGRAM_NONE;
    }
    struct regex *regex = regex_compile(pattern, &error);
    if (regex == NULL) {
        report(c->front, E066, at, NULL, "invalid regular expression at offset %zu: %s", error.offset, error.message);
        return PROGRAM_NONE;
    }
    struct regex_use use = {pattern, regex_groups_count(regex)};
    regex_free(regex);
    PUSH(c->front, &c->ast->regexes, use);
    return c->ast->regexes.count - 1;
}

static void check_group(struct checker *c, const struct expr *call)
{
    struct constant group;
    uint32_t count = c->ast->regexes.items[call->index].groups_count;
    if (!check_call_constant(c, call, 2, &group)) return;
    if (group.kind != CONSTANT_INT || group.integer < 0 || group.integer > count)
        report(c->front, E066, call->operands.items[2]->at, "0 is the whole match, and 1 is the first `(...)`",
               "the group must be a number from 0 to %u", count);
}

void check_regex_call(struct checker *c, struct expr *call)
{
    struct constant pattern;
    uint32_t index = builtin_find_param(call->builtin, ARG_REGEX);
    if (index >= call->operands.count) return;
    struct position at = call->operands.items[index]->at;
    if (!check_call_constant(c, call, index, &pattern) || pattern.kind != CONSTANT_STRING) {
        report(c->front, E066, at, "the pattern is the second argument, as in `matches(s, \"^[0-9]+$\")`",
               "regular expression must be a constant string");
        return;
    }
    call->index = add_regex(c, pattern.string, at);
    if (call->index != PROGRAM_NONE && call->builtin == BUILTIN_EXTRACT) check_group(c, call);
}
