/* Builds the summary that `perun trace` prints on exit. */
#include "cli/trace_sum.h"

#include <inttypes.h>

#include "common/base/mem.h"

#define REASONS_SHOWN 20u

static void add_reason(struct trace_sum *sum, const struct json *reason, const char *pipeline)
{
    OWNED(text_builder) shown = { 0 };
    enum fate fate = fate_find(text_of(json_text_or(reason, "fate", "")));
    const char *text = json_text_or(reason, "text", "");
    uint64_t line = json_u64_or(reason, "operator", 0);
    if (fate == FATE_HELD) return; /* An operator buffered the input, so it was not filtered out. */
    if (pipeline != NULL) text_append_format(&shown, "%s  ", pipeline);
    if (line > 0) text_append_format(&shown, "line %" PRIu64 "  ", line);
    text_append_format(&shown, "%*s%s", line > 0 ? 0 : (int)strlen("line 1  "), "", *text == '\0' ? fate_words[fate] : text);
    fate_reasons_add(&sum->rules, &(struct fate_reason){
        .text = text_builder_cstr(&shown), .field = json_text_or(reason, "field", ""), .count = json_u64_or(reason, "count", 0),
        .numbers = json_u64_or(reason, "numbers", 0), .low = json_f64_or(reason, "low", 0), .high = json_f64_or(reason, "high", 0) });
}

void trace_sum_add(struct trace_sum *sum, const struct json *event, const char *pipeline)
{
    sum->inputs += json_u64_or(event, "inputs", 0);
    sum->explained += json_u64_or(event, "explained", 0);
    for (size_t i = 0; i < FATES; i++) sum->fates[i] += json_u64_or(json_get(event, "fates"), fate_names[i], 0);
    for (const struct json *reason = json_first(json_get(event, "reasons")); reason != NULL; reason = json_next(reason)) add_reason(sum, reason, pipeline);
}

void trace_sum_append_fates(const struct trace_sum *sum, struct text_builder *out)
{
    size_t before = out->length;
    for (size_t i = 0; i < FATES; i++)
        if (sum->fates[i] > 0) text_append_format(out, "%s %" PRIu64 " %s", out->length == before ? ":" : ",", sum->fates[i], fate_words[i]);
}

static int compare_counts(const void *a, const void *b)
{
    const struct fate_reason *const *x = a, *const *y = b;
    return (*x)->count != (*y)->count ? ((*x)->count > (*y)->count ? -1 : 1) : strcmp((*x)->text, (*y)->text);
}

void trace_sum_each_reason(const struct trace_sum *sum, void (*print)(struct text_builder *line))
{
    struct fate_reason **sorted = mem_zalloc_array(sum->rules.count + 1, sizeof *sorted);
    size_t count = 0;
    MAP_EACH(entry, &sum->rules) sorted[count++] = entry->value;
    qsort(sorted, count, sizeof *sorted, compare_counts);
    for (size_t i = 0; i < count && i <= REASONS_SHOWN; i++) {
        const struct fate_reason *rule = sorted[i];
        OWNED(text_builder) line = { 0 };
        if (i == REASONS_SHOWN) {
            text_append_format(&line, "       and %zu more reasons", count - REASONS_SHOWN);
        } else {
            text_append_format(&line, "%5" PRIu64 "  %s", rule->count, rule->text);
            if (rule->field != NULL) text_append_format(&line, "; %s was %g", rule->field, rule->low);
            if (rule->low < rule->high) text_append_format(&line, " to %g", rule->high);
            if (rule->numbers > 0 && rule->numbers < rule->count) text_append_cstr(&line, ", or not a number");
        }
        print(&line);
    }
    free(sorted);
}

void trace_sum_free(struct trace_sum *sum)
{
    fate_reasons_free(&sum->rules);
}
