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

struct value operand_like(struct value v, struct value constant)
{
    if (value_is_number(constant)) return operand_number(v);
    struct value flag = constant.kind == VALUE_BOOL ? operand_bool(v) : value_null();
    return value_is_null(flag) ? v : flag;
}

bool operand_is_in_constants(struct work *work, struct value element, struct value array)
{
    if (array.kind != VALUE_ARRAY) return false;
    struct value number = operand_number(element), flag = operand_bool(element);
    return (number.kind != element.kind && value_in(work, number, array)) ||
           (flag.kind == VALUE_BOOL && element.kind != VALUE_BOOL && value_in(work, flag, array));
}

bool operand_has_constant(struct work *work, struct value array, struct value constant)
{
    uint32_t count;
    if (array.kind != VALUE_ARRAY || (!value_is_number(constant) && constant.kind != VALUE_BOOL)) return false;
    const struct value *items = value_items(work, array, &count);
    if (!work_charge(work, count / 16)) return false;
    for (uint32_t i = 0; i < count; i++)
        if (value_equal(work, operand_like(items[i], constant), constant)) return true;
    return false;
}
