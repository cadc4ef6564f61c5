/* Converts quoted numbers and flags. See operand.h. */
#include "common/engine/value/operand.h"

#include "common/json/number.h"

struct value operand_unquote(struct value string)
{
    if (string.count == 0 || string.count > OPERAND_QUOTED_BYTES_MAX ||
        number_length(string.string, string.string + string.count) != string.count)
        return string;
    struct value number = value_of_number(value_text(string));
    return value_is_null(number) ? string : number;
}

static struct value bool_of_text(struct text text)
{
    if (text_is(text, "1") || text_is(text, "true")) return value_bool(true);
    return text_is(text, "0") || text_is(text, "false") ? value_bool(false) : value_null();
}

struct value operand_bool(struct value v)
{
    if (v.kind == VALUE_BOOL) return v;
    if (v.kind == VALUE_STRING) return bool_of_text(value_text(v));
    if (!value_is_number(v)) return value_null();
    double number = value_as_double(v);
    return number == 0 || number == 1 ? value_bool(number == 1) : value_null();
}

struct value operand_text(struct work *work, struct value v, size_t bytes_max)
{
    if (v.kind == VALUE_STRING) return v;
    text_builder_clear(&work->text);
    bool fits = value_append_text(&work->text, v, bytes_max);
    return work_charge(work, work->text.length / WORK_BYTES_PER_STEP) && fits
               ? value_string(text_builder_view(&work->text))
               : value_null();
}

struct value operand_index(struct work *work, struct value container, struct value index)
{
    if (container.kind != VALUE_MAP) return operand_number(index);
    return value_is_number(index) ? value_string_copy(work, value_text(operand_text(work, index, SIZE_MAX))) : index;
}
