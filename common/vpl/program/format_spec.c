/* Parses the placeholders of format(). The compiler and the engine share this parser. */
#include "common/vpl/program/format_spec.h"

/* Consumes and returns the next character if it is in `set`. Otherwise returns 0. */
static char consume_any(struct text *in, const char *set)
{
    while (*set != '\0' && !text_consume(in, *set)) set++;
    return *set;
}

static int consume_number(struct text *in, int digits_max)
{
    int number = FORMAT_SPEC_NONE;
    for (int i = 0; i < digits_max && in->length > 0 && in->data[0] >= '0' && in->data[0] <= '9'; i++) {
        number = (i == 0 ? 0 : 10 * number) + (in->data[0] - '0');
        *in = text_slice(in->data + 1, in->length - 1);
    }
    return number;
}

static bool parse_options(struct text *in, struct format_spec *spec)
{
    if (in->length >= 2 && in->data[0] != '}' && memchr("<>^", in->data[1], 3) != NULL) {
        spec->fill = in->data[0];
        (void)text_consume(in, spec->fill);
    }
    spec->align = consume_any(in, "<>^");
    spec->has_plus = text_consume(in, '+');
    spec->has_zeros = text_consume(in, '0');
    spec->width = consume_number(in, 3);
    spec->has_commas = text_consume(in, ',');
    if (text_consume(in, '.') && (spec->precision = consume_number(in, 2)) == FORMAT_SPEC_NONE) return false;
    spec->type = consume_any(in, "fe%dxXbs");
    return true;
}

bool format_spec_next(struct text *rest, struct text *literal, struct format_spec *out)
{
    for (size_t i = 0; i < rest->length; i++) {
        if (rest->data[i] != '{') continue;
        struct text in = text_slice(rest->data + i + 1, rest->length - i - 1);
        struct format_spec spec = {
            .index = consume_number(&in, 3), .width = FORMAT_SPEC_NONE, .precision = FORMAT_SPEC_NONE, .fill = ' '};
        if ((text_consume(&in, ':') && !parse_options(&in, &spec)) || !text_consume(&in, '}')) continue;
        spec.source = text_slice(rest->data + i, rest->length - i - in.length);
        *literal = text_slice(rest->data, i);
        *rest = in;
        *out = spec;
        return true;
    }
    return false;
}
