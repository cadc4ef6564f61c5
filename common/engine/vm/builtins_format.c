/* The built-in function format(). See common/vpl/program/format_spec.h for the syntax of placeholders. */
#include <inttypes.h>

#include "common/vpl/program/format_spec.h"
#include "common/base/utf8.h"
#include "common/engine/vm/builtins.h"
#include "common/engine/value/value_limits.h"

#define DECIMALS_DEFAULT 6

static void insert(struct text_builder *out, size_t at, char fill, size_t count)
{
    (void)text_builder_reserve(out, count);
    memmove(out->data + at + count, out->data + at, out->length - at);
    memset(out->data + at, fill, count);
    out->length += count;
}

/* ---- Numbers ---- */
static void append_in_base(struct text_builder *out, int128 number, char type)
{
    uint64_t magnitude = number < 0 ? 0 - (uint64_t)number : (uint64_t)number;
    if (number < 0) text_append_char(out, '-');
    if (type != 'b') {
        text_append_format(out, type == 'x' ? "%" PRIx64 : "%" PRIX64, magnitude);
        return;
    }
    for (int bit = 63 - __builtin_clzll(magnitude | 1); bit >= 0; bit--)
        text_append_char(out, (magnitude >> bit & 1) != 0 ? '1' : '0');
}

static void append_decimal(struct text_builder *out, struct value v, const struct format_spec *spec)
{
    int decimals = spec->type == 'd' ? 0 : spec->precision == FORMAT_SPEC_NONE ? DECIMALS_DEFAULT : spec->precision;
    if (spec->type == 'e')
        text_append_format(out, "%.*e", decimals, value_as_double(v));
    else if (spec->type == '%')
        text_append_format(out, "%.*f%%", decimals, 100 * value_as_double(v));
    else if (spec->type != 'f' && spec->type != 'd' && spec->precision == FORMAT_SPEC_NONE)
        (void)value_append_text(out, v, SIZE_MAX);
    else if (v.kind == VALUE_INT) /* Converting a large int to a double would change its digits. */
        text_append_format(out, "%" PRId64 "%s%.*d", v.integer, decimals > 0 ? "." : "", decimals, 0);
    else if (v.kind == VALUE_UINT)
        text_append_format(out, "%" PRIu64 "%s%.*d", v.large, decimals > 0 ? "." : "", decimals, 0);
    else
        text_append_format(out, "%.*f", decimals, v.number);
}

static void group_thousands(struct text_builder *out, size_t first_digit)
{
    size_t end = first_digit;
    while (end < out->length && out->data[end] >= '0' && out->data[end] <= '9') end++;
    for (; end > first_digit + 3; end -= 3) insert(out, end - 3, ',', 1);
}

/* Returns the offset of the first digit in `out`. */
static size_t append_number(struct text_builder *out, struct value v, const struct format_spec *spec)
{
    bool is_negative = signbit(value_as_double(v)) != 0;
    if (spec->has_plus && !is_negative) text_append_char(out, '+');
    size_t first_digit = out->length + is_negative;
    if (value_is_int(v) && (spec->type == 'x' || spec->type == 'X' || spec->type == 'b')) {
        append_in_base(out, value_wide(v), spec->type);
    } else {
        append_decimal(out, v, spec);
        if (spec->has_commas) group_thousands(out, first_digit);
    }
    return first_digit;
}

/* ---- Placeholders ---- */
static struct value truncate_string(struct value v, const struct format_spec *spec)
{
    if (v.kind != VALUE_STRING || spec->precision == FORMAT_SPEC_NONE || spec->type != 's') return v;
    uint32_t length = 0, point;
    for (int i = 0; i < spec->precision && length < v.count; i++) length += utf8_decode(v.string + length, &point);
    return value_string(text_slice(v.string, length));
}

/* Returns false if the result exceeds the size limit of strings. */
static bool append_argument(struct text_builder *out, struct value v, const struct format_spec *spec)
{
    size_t start = out->length, first_digit = start;
    if (spec->type != 's' && (spec->type != 0 || spec->precision != FORMAT_SPEC_NONE)) v = operand_number(v);
    bool is_number = value_is_number(v);
    if (is_number)
        first_digit = append_number(out, v, spec);
    else if (!value_append_text(out, truncate_string(v, spec), LIMIT_EXPRESSION_BYTES_MAX))
        return false;
    if (spec->width == FORMAT_SPEC_NONE) return true;
    size_t length = out->length == start ? 0 : text_count_points(text_slice(out->data + start, out->length - start));
    if (length >= (size_t)spec->width) return true;
    size_t padding = (size_t)spec->width - length;
    if (is_number && spec->has_zeros) {
        insert(out, first_digit, '0', padding);
        return true;
    }
    bool is_right = spec->align == '>' || (spec->align == 0 && is_number);
    size_t before = is_right ? padding : spec->align == '^' ? padding / 2 : 0;
    insert(out, start, spec->fill, before);
    insert(out, out->length, spec->fill, padding - before);
    return true;
}

BUILTIN(BUILTIN_FORMAT)
{
    if (args[0].kind != VALUE_STRING || !work_charge(&vm->work, args[0].count / 4)) return value_null();
    struct text rest = value_text(args[0]), literal;
    struct text_builder *out = &vm->work.text;
    struct format_spec spec;
    text_builder_clear(out);
    for (uint32_t next = 0; format_spec_next(&rest, &literal, &spec);) {
        uint32_t index = 1 + (spec.index == FORMAT_SPEC_NONE ? next++ : (uint32_t)spec.index);
        text_append(out, literal);
        size_t start = out->length;
        if (index >= count) text_append(out, spec.source);
        bool is_ok = index >= count || append_argument(out, args[index], &spec);
        if (!work_charge(&vm->work, 1 + (out->length - start) / 4)) return value_null();
        if (!is_ok || out->length > LIMIT_EXPRESSION_BYTES_MAX) return value_string_too_long(&vm->work);
    }
    text_append(out, rest);
    return value_string_copy(&vm->work, text_builder_view(out));
}
