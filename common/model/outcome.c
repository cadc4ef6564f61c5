/* Parses outcome names and aggregates the reasons why inputs were stopped. */
#include "common/model/outcome.h"

#include <inttypes.h>

#include "common/base/mem.h"

const char *const outcome_names[OUTCOME_COUNT] = {"out", "filtered", "skip", "buffered", "rejected", "failed"};
const char *const outcome_labels[OUTCOME_COUNT + 1] = {"out",      "filtered", "unmatched", "buffered",
                                                       "rejected", "failed",   "unknown"};

enum outcome outcome_find(struct text name)
{
    enum outcome outcome = OUTCOME_EMITTED;
    while (outcome < OUTCOME_COUNT && !text_is(name, outcome_names[outcome]) && !text_is(name, outcome_labels[outcome]))
        outcome++;
    return outcome;
}

bool outcome_parse_list(struct text list, uint32_t *out)
{
    struct text item;
    *out = 0;
    for (bool has_more = true; has_more;) {
        has_more = text_cut(list, ',', &item, &list);
        *out |= 1u << outcome_find(text_trim(item));
    }
    return *out >> OUTCOME_COUNT == 0;
}

void outcome_reasons_add(struct map *reasons, const struct outcome_reason *more)
{
    OWNED(text_builder) key = {0};
    text_append_format(&key, "%d %" PRIu64 " %s", (int)more->outcome, more->line, more->text);
    struct outcome_reason *sum = map_get(reasons, text_builder_view(&key));
    if (sum == NULL) {
        sum = mem_zalloc(sizeof *sum);
        *sum = (struct outcome_reason){.outcome = more->outcome, .line = more->line, .text = mem_strdup(more->text)};
        (void)map_put(reasons, text_builder_view(&key), sum);
    }
    sum->count += more->count;
    if (more->numbers == 0) return;
    if (sum->numbers == 0) sum->field = mem_strdup(more->field);
    if (sum->numbers == 0 || more->low < sum->low) sum->low = more->low;
    if (sum->numbers == 0 || more->high > sum->high) sum->high = more->high;
    sum->numbers += more->numbers;
}

void outcome_reasons_free(struct map *reasons)
{
    MAP_EACH (entry, reasons) {
        struct outcome_reason *reason = entry->value;
        free((char *)(uintptr_t)reason->text);
        free((char *)(uintptr_t)reason->field);
        free(reason);
    }
    map_free(reasons);
    *reasons = (struct map){0};
}
