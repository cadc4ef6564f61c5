/* The index of the runs of a large cell. See match_index.h. */
#include "common/engine/operators/match_index.h"

#define PROBE_STEPS 256u /* A run value that takes more steps to compute is not indexed. */

enum summary_detail { SUMMARY_STALE, SUMMARY_WITHOUT_SPANS, SUMMARY_COMPLETE };

/* ---- Spans ---- */
/* Converts an operand so that value_compare() either agrees with the comparison or returns VALUE_UNORDERED. */
static struct value comparable(enum predicate_kind kind, struct value v)
{
    if (kind != PREDICATE_EQUAL && kind != PREDICATE_NOT_EQUAL) return operand_number(v);
    return v.kind == VALUE_BOOL ? value_int(v.boolean) : v;
}
/* Returns a run's span. Its position in the cell decides how often this is called, so it must have no side effects. */
static struct run_span span_of(const struct run_search *search, const struct program_comparison *comparison,
                               uint32_t index)
{
    struct vm *vm = &search->p->vm;
    struct store *store = &search->stage->store;
    struct loop_run run = {search->p, store, search->cell, cell_row(store, search->cell, index)};
    struct work_mark mark = work_mark(&vm->work);
    struct vm_probe probe = vm_begin_probe(vm, PROBE_STEPS);
    struct value v = comparable(comparison->kind, run_operand(search->stage->context, run, comparison));
    bool is_known = vm_end_probe(vm, &probe), has_allocated = vm->work.bytes_used != mark.bytes_used;
    if (has_allocated) work_rewind(&vm->work, mark);
    /* A string must last as long as the summary, so it must be stored in the row. */
    is_known &= v.kind != VALUE_STRING || (!has_allocated && comparison->capture != PROGRAM_NONE);
    if (!is_known) return (struct run_span){0};
    return value_is_null(v) ? (struct run_span){.low.kind = VALUE_UNSET} : (struct run_span){v, v};
}
static void widen(struct run_span *span, const struct run_span *other)
{
    if (other->low.kind == VALUE_UNSET) return;
    enum value_order order = value_compare(other->low, span->low);
    if (order == VALUE_UNORDERED) {
        *span = span->low.kind == VALUE_UNSET ? *other : (struct run_span){0};
        return;
    }
    if (order == VALUE_LESS) span->low = other->low;
    if (value_compare(other->high, span->high) == VALUE_GREATER) span->high = other->high;
}
static bool may_be_true(enum predicate_kind kind, struct value event_value, const struct run_span *span)
{
    if (span->low.kind == VALUE_UNSET || value_is_null(event_value)) return false;
    event_value = comparable(kind, event_value);
    enum value_order least = value_compare(event_value, span->high), most = value_compare(event_value, span->low);
    return most == VALUE_UNORDERED || (predicate_orders(kind) & ((2u << most) - (1u << least))) != 0;
}

/* ---- Summaries ---- */
static void summarize_run(const struct run_search *search, uint32_t index, struct run_summary *out)
{
    const struct match *m = search->stage->context;
    const struct run *run = run_at(search->stage, search->cell, index);
    out->steps = UINT32_C(1) << run->last_step[0] % MATCH_PREFILTERS;
    out->deadline_ms = run->deadline_ms;
    for (uint32_t i = 0; search->spans != 0 && i < m->spans_count; i++)
        out->spans[i] = (m->spans[i]->steps & out->steps) != 0 ? span_of(search, m->spans[i]->comparison, index)
                                                               : (struct run_span){.low.kind = VALUE_UNSET};
}
static void refresh(const struct run_search *search, uint32_t node, int64_t first, int64_t length);
/* Returns the up-to-date summary of a node that covers `length` rows from `first` on. Some of them may not exist. */
static inline const struct run_summary *summarize(const struct run_search *search, uint32_t node, int64_t first,
                                                  int64_t length)
{
    struct run_summary *summary = cell_summary(&search->stage->store, search->cell, node);
    uint8_t detail = search->spans != 0 ? SUMMARY_COMPLETE : SUMMARY_WITHOUT_SPANS;
    if (summary->detail >= detail) return summary;
    refresh(search, node, first, length);
    summary->detail = detail;
    return summary;
}
__attribute__((noinline)) static void refresh(const struct run_search *search, uint32_t node, int64_t first,
                                              int64_t length)
{
    const struct match *m = search->stage->context;
    struct run_summary *summary = cell_summary(&search->stage->store, search->cell, node), run;
    summary->steps = 0;
    summary->deadline_ms = STORE_NEVER;
    for (uint32_t k = 0; k < m->spans_count; k++) summary->spans[k].low.kind = VALUE_UNSET;
    int64_t part_length = length > STORE_LEAF_ROWS ? length / 2 : 1;
    for (int64_t at = first; at < first + length && at < search->cell->rows_count; at += part_length) {
        if (at + part_length <= 0) continue;
        if (part_length == 1) summarize_run(search, (uint32_t)at, &run);
        const struct run_summary *part =
            part_length == 1 ? &run : summarize(search, 2 * node + (at > first), at, part_length);
        summary->steps |= part->steps;
        summary->deadline_ms = clock_earlier(summary->deadline_ms, part->deadline_ms);
        for (uint32_t k = 0; search->spans != 0 && k < m->spans_count; k++) widen(&summary->spans[k], &part->spans[k]);
    }
}
const struct run_summary *match_index_total(struct stage *stage, struct cell *cell)
{
    const struct cell_rows *rows = cell_rows(&stage->store, cell);
    return summarize(&(struct run_search){.stage = stage, .cell = cell}, 1, -(int64_t)rows->first,
                     store_tree_rows(rows->capacity));
}

/* ---- Searching ---- */
static bool is_selected(const struct run_search *search, const struct run_summary *summary)
{
    const struct match *m = search->stage->context;
    if (search->now_ms > summary->deadline_ms || (search->steps & summary->steps) != 0) return true;
    for (uint32_t left = search->spans; left != 0; left &= left - 1) {
        int i = __builtin_ctz(left);
        if (may_be_true(m->spans[i]->comparison->kind, search->values[i], &summary->spans[i])) return true;
    }
    return false;
}
static bool is_run_selected(const struct run_search *search, uint32_t index)
{
    struct run_summary run;
    summarize_run(search, index, &run);
    return is_selected(search, &run);
}
static uint32_t find(const struct run_search *search, uint32_t from, uint32_t node, int64_t first, int64_t length)
{
    uint32_t none = search->cell->rows_count;
    if (first + length <= from || first >= none) return none;
    /* A node that extends beyond the searched runs changes with most events, so descending beats refreshing it. */
    bool is_inside = first >= from && first + length <= none;
    if (is_inside && !is_selected(search, summarize(search, node, first, length))) return none;
    if (length > STORE_LEAF_ROWS) {
        uint32_t found = find(search, from, 2 * node, first, length / 2);
        return found != none ? found : find(search, from, 2 * node + 1, first + length / 2, length / 2);
    }
    for (uint32_t i = first > from ? (uint32_t)first : from; i < first + length && i < none; i++)
        if (is_run_selected(search, i)) return i;
    return none;
}
uint32_t match_index_find(const struct run_search *search, uint32_t first)
{
    const struct cell_rows *rows = cell_rows(&search->stage->store, search->cell);
    if (first < search->cell->rows_count && is_run_selected(search, first)) return first;
    return find(search, first, 1, -(int64_t)rows->first, store_tree_rows(rows->capacity));
}
