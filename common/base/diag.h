/* Diagnostics for programs and specifications. Each has a location, a message and an optional hint. Lists are not
 * thread-safe. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/macros.h"
#include "common/base/text.h"

enum diag_severity { DIAG_ERROR, DIAG_WARNING, DIAG_INFO };

struct diag {
    enum diag_severity severity;
    char code[8]; /* For example "E030". */
    uint32_t file; /* 0 for the main source. Imported files are numbered by the code that loads them. */
    uint32_t line; /* Starts at 1. */
    uint32_t column; /* Starts at 1 and counts code points. */
    uint32_t end_column; /* The column just after the word at `column`, or 0 if no word starts there. */
    struct text fix; /* Suggested replacement for the word at `column`. Points into `hint`, or is empty. */
    char *message; /* Owned by the list. */
    char *hint; /* Owned by the list. Empty if there is no hint. */
};

struct diag_list { /* Owns its items. A zeroed struct is an empty list. */
    struct diag *items;
    uint32_t count;
    uint32_t capacity;
    uint32_t errors; /* Number of errors, including dropped ones. */
    uint32_t dropped; /* Number of diagnostics that diag_list_finish removed. */
};

/* Appends a diagnostic. `hint` is copied and may be NULL. The returned pointer is valid until the next diag_add. */
struct diag *diag_add(struct diag_list *list, enum diag_severity severity, const char *code, uint32_t line,
                      uint32_t column, const char *hint, const char *format, ...) PRINTF_LIKE(7, 8);
/* Sorts the diagnostics by position with a stable sort, and keeps the first `count_max`. */
void diag_list_finish(struct diag_list *list, uint32_t count_max);
const char *diag_severity_name(enum diag_severity severity); /* Returns "error", "warning" or "info". */
void diag_list_free(struct diag_list *list);
