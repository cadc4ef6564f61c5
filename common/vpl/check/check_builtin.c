/* Warns about calls of built-in functions that cannot produce the intended result for any event. */
#include "common/vpl/program/format_spec.h"
#include "common/codec/binary.h"
#include "common/vpl/check/check.h"

/* ---- Argument types ---- */

static const char *type_hint(uint32_t accepted, enum vpl_kind given)
{
    if (accepted == ARG_BYTES && given == KIND_NUMBER) return "encode a number with `pack(n, \"u16\")`";
    if (accepted == ARG_BYTES) return "decode a string with `from_hex(s)` or `from_base64(s)`";
    if ((accepted & ARG_NUMBER) != 0)
        return given == KIND_DURATION ? "divide by a unit first, as in `d / 1s`" : "convert with `to_float(x)`";
    if ((accepted & ARG_STRING) != 0) return "convert with `to_string(x)`";
    return accepted == ARG_MAP ? "pass a map" : "pass an array, or use `.aggregate` to summarize several events";
}

static void check_first_type(struct checker *c, const struct expr *call, enum vpl_kind kind)
{
    bool is_reduction = builtin_has(call->builtin, FN_REDUCES) && call->operands.count == 1;
    uint32_t accepted = is_reduction ? ARG_ARRAY : builtin_infos[call->builtin].params[0];
    if (accepted == ARG_ANY || kind == KIND_UNKNOWN || kind == KIND_NULL || kind_is_one_of(kind, accepted)) return;
    bool converts = builtin_has(call->builtin, FN_STRICT) && (accepted & ARG_NUMBER) != 0;
    if (converts && kind == KIND_STRING && !expr_is_constant(call->operands.items[0])) return;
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

static void check_binary_type(struct checker *c, const struct expr *call, uint32_t index)
{
    struct constant name;
    struct binary_type type;
    if (!check_call_constant(c, call, index, &name)) return;
    if (name.kind != CONSTANT_STRING || !binary_type_parse(name.string, &type))
        report(c->front, E034, call->operands.items[index]->at,
               "expected a type such as \"u8\", \"i16\", \"u32\" or \"f32\", followed by `le` for little-endian",
               "invalid type for `%.*s`", TEXT_ARGS(call->name));
}

void check_builtin_arguments(struct checker *c, const struct expr *call, enum vpl_kind first)
{
    if (call->operands.count == 0) return;
    check_first_type(c, call, first);
    bool is_numeric = builtin_has(call->builtin, FN_COMPARES) || call->builtin == BUILTIN_SUM ||
                      call->builtin == BUILTIN_AVG || (builtin_infos[call->builtin].params[0] & ARG_NUMBER) != 0;
    for (uint32_t i = 0; is_numeric && i < call->operands.count; i++) check_numeric_use(call->operands.items[i]);
    if (call->builtin == BUILTIN_FORMAT) check_format(c, call);
    if (call->builtin == BUILTIN_UNPACK) check_binary_type(c, call, 2);
    if (call->builtin == BUILTIN_PACK) check_binary_type(c, call, 1);
}
