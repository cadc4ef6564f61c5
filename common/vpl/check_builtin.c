/* Warns about calls of built-in functions that cannot produce the intended result for any event. */
#include "common/base/format_spec.h"
#include "common/codec/binary.h"
#include "common/vpl/check.h"

/* ---- Argument types ---- */

enum { NUMBERS = 1 << KIND_NUMBER, STRINGS = 1 << KIND_STRING, ARRAYS = 1 << KIND_ARRAY, MAPS = 1 << KIND_MAP };

/* The types that a function accepts as its first argument. Functions without an entry are not checked. */
static const unsigned first_types[BUILTIN_COUNT] = {
    [BUILTIN_ABS] = NUMBERS | 1 << KIND_DURATION,
    [BUILTIN_DIV] = NUMBERS | 1 << KIND_DURATION,
    [BUILTIN_LEN] = STRINGS | ARRAYS | MAPS,
    [BUILTIN_CONTAINS] = STRINGS | ARRAYS | MAPS,
    [BUILTIN_REVERSE] = STRINGS | ARRAYS,
    [BUILTIN_SET] = ARRAYS | MAPS,
    [BUILTIN_POW] = NUMBERS,
    [BUILTIN_SQRT] = NUMBERS,
    [BUILTIN_EXP] = NUMBERS,
    [BUILTIN_LOG] = NUMBERS,
    [BUILTIN_LOG10] = NUMBERS,
    [BUILTIN_SIN] = NUMBERS,
    [BUILTIN_COS] = NUMBERS,
    [BUILTIN_TAN] = NUMBERS,
    [BUILTIN_ASIN] = NUMBERS,
    [BUILTIN_ACOS] = NUMBERS,
    [BUILTIN_ATAN] = NUMBERS,
    [BUILTIN_ATAN2] = NUMBERS,
    [BUILTIN_FLOOR] = NUMBERS,
    [BUILTIN_CEIL] = NUMBERS,
    [BUILTIN_ROUND] = NUMBERS,
    [BUILTIN_RANGE] = NUMBERS,
    [BUILTIN_LOWER] = STRINGS,
    [BUILTIN_UPPER] = STRINGS,
    [BUILTIN_HEADER] = STRINGS,
    [BUILTIN_TRIM] = STRINGS,
    [BUILTIN_REPLACE] = STRINGS,
    [BUILTIN_STARTS_WITH] = STRINGS,
    [BUILTIN_ENDS_WITH] = STRINGS,
    [BUILTIN_SUBSTRING] = STRINGS,
    [BUILTIN_SPLIT] = STRINGS,
    [BUILTIN_FORMAT] = STRINGS,
    [BUILTIN_PARSE] = STRINGS,
    [BUILTIN_FROM_HEX] = STRINGS,
    [BUILTIN_FROM_BASE64] = STRINGS,
    [BUILTIN_JOIN] = ARRAYS,
    [BUILTIN_FIRST] = ARRAYS,
    [BUILTIN_LAST] = ARRAYS,
    [BUILTIN_PUSH] = ARRAYS,
    [BUILTIN_POP] = ARRAYS,
    [BUILTIN_UNIQUE] = ARRAYS,
    [BUILTIN_FLATTEN] = ARRAYS,
    [BUILTIN_ZIP] = ARRAYS,
    [BUILTIN_SORT] = ARRAYS,
    [BUILTIN_SUM] = ARRAYS,
    [BUILTIN_AVG] = ARRAYS,
    [BUILTIN_KEYS] = MAPS,
    [BUILTIN_VALUES] = MAPS,
};

static const char *type_hint(unsigned accepted, enum vpl_kind given)
{
    if ((accepted & NUMBERS) != 0)
        return given == KIND_DURATION ? "divide by a unit first, as in `d / 1s`" : "convert with `to_float(x)`";
    if ((accepted & STRINGS) != 0) return "convert with `to_string(x)`";
    return accepted == MAPS ? "pass a map" : "pass an array, or use `.aggregate` to summarize several events";
}

static void check_first_type(struct checker *c, const struct expr *call, enum vpl_kind kind)
{
    bool is_extreme = call->builtin == BUILTIN_MIN || call->builtin == BUILTIN_MAX;
    unsigned accepted = is_extreme && call->operands.count == 1 ? ARRAYS : first_types[call->builtin];
    if (accepted == 0 || kind == KIND_UNKNOWN || kind == KIND_NULL || (accepted >> kind & 1) != 0) return;
    report(c->front, W035, call->operands.items[0]->at, type_hint(accepted, kind),
           "`%.*s` cannot use an argument of type %s", TEXT_ARGS(call->name), kind_name(kind));
}

/* ---- Templates of format() ---- */

static bool resembles_placeholder(struct text literal)
{
    return literal.length > 0 && (memmem(literal.data, literal.length, "{:", 2) != NULL ||
                                  (check_has_placeholder(literal, "{") && !check_has_placeholder(literal, "${")));
}

static void check_format(struct checker *c, const struct expr *call)
{
    struct constant template;
    if (!check_constant(c, call->operands.items[0], &template) || template.kind != CONSTANT_STRING) return;
    const char *hint = "write one placeholder such as `{}`, `{:.1f}` or `{:>5}` for each argument";
    struct position at = call->operands.items[0]->at;
    struct text rest = template.string, literal;
    struct format_spec spec;
    uint32_t next = 0, needed = 0, given = call->operands.count - 1;
    bool has_invalid = false;
    while (format_spec_next(&rest, &literal, &spec)) {
        uint32_t index = spec.index == FORMAT_SPEC_NONE ? next++ : (uint32_t)spec.index;
        if (index >= needed) needed = index + 1;
        has_invalid |= resembles_placeholder(literal);
    }
    if (has_invalid || resembles_placeholder(rest))
        report(c->front, W035, at, hint, "this template has an unsupported placeholder, which is copied unchanged");
    else if (needed != given)
        report(c->front, W035, at, hint, "this template uses %u argument%s, but the call has %u", needed,
               needed == 1 ? "" : "s", given);
}

static void check_unpack(struct checker *c, const struct expr *call, enum vpl_kind first)
{
    struct constant name;
    struct binary_type type;
    if (first != KIND_UNKNOWN && first != KIND_NULL && first != KIND_ARRAY)
        report(c->front, W035, call->operands.items[0]->at, "decode a string with `from_hex(s)` or `from_base64(s)`",
               "`unpack` cannot use an argument of type %s", kind_name(first));
    if (!check_call_constant(c, call, 2, &name)) return;
    if (name.kind != CONSTANT_STRING || !binary_type_parse(name.string, &type))
        report(c->front, E034, call->operands.items[2]->at,
               "expected a type such as \"u8\", \"i16\", \"u32\" or \"f32\", followed by `le` for little-endian",
               "invalid type for `unpack`");
}

void check_builtin_arguments(struct checker *c, const struct expr *call, enum vpl_kind first)
{
    if (call->operands.count == 0) return;
    check_first_type(c, call, first);
    if (call->builtin == BUILTIN_FORMAT) check_format(c, call);
    if (call->builtin == BUILTIN_UNPACK && call->operands.count == 3) check_unpack(c, call, first);
}
