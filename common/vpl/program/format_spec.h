/* Parses the placeholders of the VPL function format(). The syntax is a subset of Python's format specification:
 *
 *     {[index][:[[fill]align][+][0][width][,][.precision][type]]}
 *
 * Braces around anything else are literal text, so a template can contain JSON. */
#pragma once

#include "common/base/text.h"

#define FORMAT_SPEC_NONE (-1)

struct format_spec {
    struct text source; /* The placeholder with its braces. Borrowed from the template. */
    int index; /* The argument, counting from 0, or FORMAT_SPEC_NONE for the next one. */
    int width; /* Minimum length in code points, at most 999, or FORMAT_SPEC_NONE. */
    int precision; /* Decimals of a number or maximum length of a string, at most 99, or FORMAT_SPEC_NONE. */
    char fill;
    char align; /* One of "<>^", or 0. */
    char type; /* One of "fe%dxXbs", or 0. */
    bool has_plus, has_zeros, has_commas;
};

/* Finds the next placeholder in *rest. Sets *literal to the text before it and advances *rest past it. Returns false
 * and leaves *rest unchanged if there is none. */
bool format_spec_next(struct text *rest, struct text *literal, struct format_spec *out);
