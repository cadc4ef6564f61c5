/* Collects and sorts diagnostics. */
#include "common/base/diag.h"

#include <stdio.h>

#include "common/base/mem.h"
#include "common/base/text.h"

struct diag *diag_add(struct diag_list *list, enum diag_severity severity, const char *code, uint32_t line,
                      uint32_t column, const char *hint, const char *format, ...)
{
    if (list->count == list->capacity) {
        list->capacity = list->capacity == 0 ? 8 : list->capacity * 2;
        list->items = mem_realloc_array(list->items, list->capacity, sizeof *list->items);
    }
    struct text_builder message = {0};
    va_list args;
    va_start(args, format);
    text_append_format_list(&message, format, args);
    va_end(args);
    struct diag *item = &list->items[list->count++];
    *item = (struct diag){.severity = severity,
                          .line = line,
                          .column = column,
                          .message = text_builder_take(&message),
                          .hint = mem_strdup(hint == NULL ? "" : hint)};
    snprintf(item->code, sizeof item->code, "%s", code);
    list->errors += severity == DIAG_ERROR;
    return item;
}

static bool is_after(const struct diag *a, const struct diag *b)
{
    if (a->file != b->file) return a->file > b->file;
    return a->line > b->line || (a->line == b->line && a->column > b->column);
}

void diag_list_finish(struct diag_list *list, uint32_t count_max)
{
    /* Insertion sort is stable, and fast here because the list is nearly sorted. */
    for (uint32_t i = 1; i < list->count; i++) {
        struct diag item = list->items[i];
        uint32_t at = i;
        for (; at > 0 && is_after(&list->items[at - 1], &item); at--) list->items[at] = list->items[at - 1];
        list->items[at] = item;
    }
    for (; list->count > count_max; list->dropped++) {
        struct diag *last = &list->items[--list->count];
        free(last->message);
        free(last->hint);
    }
}

const char *diag_severity_name(enum diag_severity severity)
{
    switch (severity) {
    case DIAG_ERROR: return "error";
    case DIAG_WARNING: return "warning";
    case DIAG_INFO: return "info";
    }
    UNREACHABLE();
}

void diag_list_free(struct diag_list *list)
{
    for (uint32_t i = 0; i < list->count; i++) {
        free(list->items[i].message);
        free(list->items[i].hint);
    }
    free(list->items);
    *list = (struct diag_list){0};
}
