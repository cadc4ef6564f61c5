/* Diagnostics of programs and specifications: where, what, and how to mend it. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/macros.h"
#include "common/base/text.h"

enum diag_severity { DIAG_ERROR, DIAG_WARNING, DIAG_INFO };

struct diag {
    enum diag_severity severity;
    char code[8];             /* "E030" */
    uint32_t file;            /* 0: the text itself; others are those that it takes in, numbered by who reads them */
    uint32_t line;            /* from 1 */
    uint32_t column;          /* from 1, in code points */
    uint32_t end_column;      /* behind the word that begins there; 0: none does */
    struct text fix;          /* a part of hint: what that word probably should be; empty: not known */
    char *message;            /* owned by the list */
    char *hint;               /* owned by the list, "" if there is none */
};

struct diag_list {            /* owned; zeroed is empty */
    struct diag *items;
    uint32_t count;
    uint32_t capacity;
    uint32_t errors;          /* how many of severity error, dropped ones included */
    uint32_t dropped;         /* not kept because `count` had reached the limit given to diag_list_finish */
};

/* Copies message and hint (NULL hint is ""). Returns the new item, valid until the next add. */
struct diag *diag_add(struct diag_list *list, enum diag_severity severity, const char *code, uint32_t line, uint32_t column,
                      const char *hint, const char *format, ...) PRINTF_LIKE(7, 8);
/* Sorts by position (stable) and keeps the first `count_max`. */
void diag_list_finish(struct diag_list *list, uint32_t count_max);
const char *diag_severity_name(enum diag_severity severity);    /* "error", "warning", "info" */
void diag_list_free(struct diag_list *list);
