/* Compares two strings line by line. */
#pragma once

#include "common/base/text.h"

/* Lines without their newlines. The lines point into the original string. The caller frees `items`. */
struct line_list {
    struct text *items;
    size_t count;
};
struct line_list line_list_split(struct text text);

struct common_ends { /* Number of lines in the common prefix and the common suffix. The two never overlap. */
    size_t head, tail;
};
struct common_ends line_list_common_ends(struct line_list a, struct line_list b);

/* Appends a diff to *out, with changed lines marked "-" or "+" and one line of context. Returns false if no lines
 * differ. */
bool line_diff(struct text before, struct text after, const char *indent, struct text_builder *out);
