/* Builds the summary that `perun trace` prints on exit. */
#include "cli/monitor/trace_summary.h"

#include <inttypes.h>

#include "common/base/mem.h"

#define REASONS_SHOWN 20u

static void add_reason(struct trace_summary *summary, const struct json *reason, const char *pipeline)
{
    OWNED(text_builder) label = {0};
    enum outcome outcome = outcome_find(text_of(json_text_or(reason, "outcome", "")));
    const char *text = json_text_or(reason, "text", "");
    uint64_t line = json_u64_or(reason, "operator", 0);
    if (outcome == OUTCOME_BUFFERED) return; /* An operator buffered the input, so it was not filtered out. */
    if (pipeline != NULL) text_append_format(&label, "%s  ", pipeline);
    if (line > 0) text_append_format(&label, "line %" PRIu64 "  ", line);
    text_append_format(&label, "%*s%s", line > 0 ? 0 : (int)strlen("line 1  "), "",
                       *text == '\0' ? outcome_labels[outcome] : text);
    outcome_reasons_add(&summary->reasons, &(struct outcome_reason){.text = text_builder_cstr(&label),
                                                                    .field = json_text_or(reason, "field", ""),
                                                                    .count = json_u64_or(reason, "count", 0),
                                                                    .numbers = json_u64_or(reason, "numbers", 0),
                                                                    .low = json_f64_or(reason, "low", 0),
                                                                    .high = json_f64_or(reason, "high", 0)});
}

void trace_summary_add(struct trace_summary *summary, const struct json *event, const char *pipeline)
{
    summary->inputs += json_u64_or(event, "inputs", 0);
    summary->explained += json_u64_or(event, "explained", 0);
    for (size_t i = 0; i < OUTCOME_COUNT; i++)
        summary->outcomes[i] += json_u64_or(json_get(event, "outcomes"), outcome_names[i], 0);
    for (const struct json *reason = json_first(json_get(event, "reasons")); reason != NULL; reason = json_next(reason))
        add_reason(summary, reason, pipeline);
}

void trace_summary_append_outcomes(const struct trace_summary *summary, struct text_builder *out)
{
    size_t before = out->length;
    for (size_t i = 0; i < OUTCOME_COUNT; i++)
        if (summary->outcomes[i] > 0)
            text_append_format(out, "%s %" PRIu64 " %s", out->length == before ? ":" : ",", summary->outcomes[i],
                               outcome_labels[i]);
}

static int compare_counts(const void *a, const void *b)
{
    const struct outcome_reason *const *x = a, *const *y = b;
    return (*x)->count != (*y)->count ? ((*x)->count > (*y)->count ? -1 : 1) : strcmp((*x)->text, (*y)->text);
}

void trace_summary_each_reason(const struct trace_summary *summary, void (*print)(struct text_builder *line))
{
    struct outcome_reason **sorted = mem_zalloc_array(summary->reasons.count + 1, sizeof *sorted);
    size_t count = 0;
    MAP_EACH (entry, &summary->reasons) sorted[count++] = entry->value;
    qsort(sorted, count, sizeof *sorted, compare_counts);
    for (size_t i = 0; i < count && i <= REASONS_SHOWN; i++) {
        const struct outcome_reason *reason = sorted[i];
        OWNED(text_builder) line = {0};
        if (i == REASONS_SHOWN) {
            text_append_format(&line, "       and %zu more reasons", count - REASONS_SHOWN);
        } else {
            text_append_format(&line, "%5" PRIu64 "  %s", reason->count, reason->text);
            if (reason->field != NULL) text_append_format(&line, "; %s was %g", reason->field, reason->low);
            if (reason->low < reason->high) text_append_format(&line, " to %g", reason->high);
            if (reason->numbers > 0 && reason->numbers < reason->count) text_append_cstr(&line, ", or not a number");
        }
        print(&line);
    }
    free(sorted);
}

void trace_summary_free(struct trace_summary *summary)
{
    outcome_reasons_free(&summary->reasons);
}
