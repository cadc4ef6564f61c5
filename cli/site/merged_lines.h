/* Delays the log lines of pipelines briefly, so that a problem that several pipelines report is printed once. The
 * functions are pure, and their times are monotonic. */
#pragma once

#include "common/base/text.h"

#define MERGED_LINES_DELAY_MS 1500u /* The health checks of two pipelines can find one problem 900 ms apart. */

struct merged_lines { /* A zeroed struct is empty. It owns no memory once all lines are taken. */
    struct merged_line *first;
};

/* Copies a line of the form `SENTENCE pipeline=NAME key=value ...`. Returns false for any other line. */
bool merged_lines_add(struct merged_lines *lines, const char *line, uint64_t now_ms);
/* Returns when the next line is due, or UINT64_MAX if there is none. */
uint64_t merged_lines_due_ms(const struct merged_lines *lines);
/* Appends the oldest line if it is due, or returns false. The field `also` names the other pipelines. */
bool merged_lines_take(struct merged_lines *lines, uint64_t now_ms, struct text_builder *out);
