/* Parses outcome names and aggregates the reasons why inputs were stopped. */
#include "common/base/fate.h"

#include <inttypes.h>

#include "common/base/mem.h"

const char *const fate_names[FATES] = { "out", "no", "skip", "held", "rejected", "failed" };
const char *const fate_words[FATES + 1] = { "out", "no", "not taken", "held", "rejected", "failed", "unknown" };

enum fate fate_find(struct text name)
{
    enum fate fate = FATE_OUT;
    while (fate < FATES && !text_is(name, fate_names[fate]) && !text_is(name, fate_words[fate])) fate++;
    return fate;
}

bool fate_parse_list(struct text list, uint32_t *out)
{
    struct text one;
    *out = 0;
    for (bool has_more = true; has_more;) {
        has_more = text_cut(list, ',', &one, &list);
        *out |= 1u << fate_find(text_trim(one));
    }
    return *out >> FATES == 0;
}

void fate_reasons_add(struct map *reasons, const struct fate_reason *more)
{
    OWNED(text_builder) key = { 0 };
    text_append_format(&key, "%d %" PRIu64 " %s", (int)more->fate, more->line, more->text);
    struct fate_reason *sum = map_get(reasons, text_builder_view(&key));
    if (sum == NULL) {
        sum = mem_zalloc(sizeof *sum);
        *sum = (struct fate_reason){ .fate = more->fate, .line = more->line, .text = mem_strdup(more->text) };
        (void)map_put(reasons, text_builder_view(&key), sum);
    }
    sum->count += more->count;
    if (more->numbers == 0) return;
    if (sum->numbers == 0) sum->field = mem_strdup(more->field);
    if (sum->numbers == 0 || more->low < sum->low) sum->low = more->low;
    if (sum->numbers == 0 || more->high > sum->high) sum->high = more->high;
    sum->numbers += more->numbers;
}

void fate_reasons_free(struct map *reasons)
{
    MAP_EACH(entry, reasons) {
        struct fate_reason *reason = entry->value;
        free((char *)(uintptr_t)reason->text);
        free((char *)(uintptr_t)reason->field);
        free(reason);
    }
    map_free(reasons);
    *reasons = (struct map){ 0 };
}
