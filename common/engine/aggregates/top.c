/* The top() aggregate, computed either incrementally or from buffered values. */
#include "common/engine/aggregates/top.h"

#include "common/engine/value/operand.h"
#include "common/engine/value/sort.h"
#include "common/engine/value/value_limits.h"

static enum value_order compare_ranks(struct value a, struct value b)
{
    uint32_t x = value_rank(a.kind), y = value_rank(b.kind);
    return x > y ? VALUE_GREATER : x < y ? VALUE_LESS : value_compare(a, b);
}

/* ---- Incremental computation ---- */
static struct value rank_at(const struct top *top, uint32_t at, struct work *work)
{
    return retained_get(retained_list_item(&top->ranks, at), work);
}

/* Returns true if `rank` sorts after `other`. On a tie, the earlier event sorts first. */
static bool sorts_after(struct value rank, bool is_earlier, struct value other)
{
    enum value_order order = compare_ranks(rank, other);
    return order == VALUE_LESS || (order == VALUE_EQUAL && !is_earlier);
}
/* Returns the insertion index for an event that is older (`is_earlier`) or newer than all listed events. */
static uint32_t find_position(const struct top *top, struct work *work, struct value rank, bool is_earlier)
{
    uint32_t from = 0, to = retained_list_count(&top->ranks);
    /* Most events rank below the whole list. */
    if (to > 0 && sorts_after(rank, is_earlier, rank_at(top, to - 1, work))) return to;
    while (from < to) {
        uint32_t middle = (from + to) / 2;
        if (sorts_after(rank, is_earlier, rank_at(top, middle, work)))
            from = middle + 1;
        else
            to = middle;
    }
    return from;
}
void top_add(struct pool *pool, struct top *top, uint32_t n, struct work *work, struct value rank,
             const struct value *output)
{
    rank = operand_number(rank);
    uint32_t at = value_rank(rank.kind) > 0 ? find_position(top, work, rank, false) : n;
    if (at == n) return;
    retained_set(pool, retained_list_insert(pool, &top->ranks, at, n), work, rank);
    if (output != NULL)
        retained_set(pool, retained_list_insert(pool, &top->output, at, n), work,
                     value_within_depth(work, *output, VALUE_DEPTH_MAX - 1));
}
/* Returns false if the event ranks below the first n. */
static bool add_from(struct pool *pool, struct top *top, uint32_t n, struct work *work, const struct top *from,
                     uint32_t index, bool is_earlier)
{
    uint32_t at = find_position(top, work, rank_at(from, index, work), is_earlier);
    if (at == n) return false;
    retained_copy(pool, retained_list_insert(pool, &top->ranks, at, n), retained_list_item(&from->ranks, index));
    if (retained_list_count(&from->output) > 0)
        retained_copy(pool, retained_list_insert(pool, &top->output, at, n), retained_list_item(&from->output, index));
    return true;
}
/* Inserts the shorter list into the longer one. This usually leaves the longer list unchanged, so the panes of a
 * sliding window can share a few lists. */
void top_merge(struct pool *pool, struct top *top, uint32_t n, struct work *work, const struct top *later)
{
    uint32_t count = retained_list_count(&top->ranks), later_count = retained_list_count(&later->ranks);
    if (count >= later_count) {
        for (uint32_t i = 0; i < later_count && add_from(pool, top, n, work, later, i, false);) i++;
        return;
    }
    struct top earlier = *top;
    *top = (struct top){0};
    retained_copy(pool, &top->ranks, &later->ranks);
    retained_copy(pool, &top->output, &later->output);
    for (uint32_t i = count; i > 0; i--) add_from(pool, top, n, work, &earlier, i - 1, true);
    retained_clear(pool, &earlier.ranks);
    retained_clear(pool, &earlier.output);
}
static bool is_list_valid(const struct retained *list, uint32_t count)
{
    if (list->form != RETAINED_LIST) return list->kind == VALUE_NULL && count == 0;
    return retained_list_count(list) == count &&
           (count == 0 || retained_are_values(retained_list_item(list, 0), count));
}
bool top_is_valid(const struct top *top, uint32_t n, bool has_output)
{
    uint32_t count = retained_list_count(&top->ranks);
    return count <= n && is_list_valid(&top->ranks, count) && is_list_valid(&top->output, has_output ? count : 0);
}
struct value top_result(const struct top *top, struct work *work)
{
    uint32_t count = retained_list_count(&top->ranks), same = 0;
    if (count == 0) return value_null();
    while (same < count && value_rank(rank_at(top, same, work).kind) == value_rank(rank_at(top, 0, work).kind)) same++;
    struct value end = value_int(same),
                 output = retained_get(retained_list_count(&top->output) > 0 ? &top->output : &top->ranks, work);
    return value_slice(work, output, NULL, &end);
}

/* ---- Computation from buffered values ---- */
struct ranked {
    struct value rank, output;
};
static bool is_greater(const void *a, const void *b)
{
    const struct ranked *x = a, *y = b;
    return compare_ranks(x->rank, y->rank) == VALUE_GREATER;
}
struct value top_of_values(struct work *work, const struct value *ranks, const struct value *output, uint32_t stride,
                           uint64_t count, uint32_t n)
{
    struct ranked *all = work_alloc_uncharged(work, (2 * count + 1) * sizeof *all);
    struct value *items = work_alloc_uncharged(work, (count < n ? count + 1 : n) * sizeof *items);
    uint64_t ranked = 0, same = 0;
    bool has_threshold = false; /* all[n - 1] is then the lowest rank that can still be in the result. */
    if (all == NULL || items == NULL) return value_null();
    for (uint64_t i = 0; i < count; i++) {
        struct value rank = operand_number(ranks[i * stride]);
        if (value_rank(rank.kind) == 0 || (has_threshold && sorts_after(rank, false, all[n - 1].rank))) continue;
        all[ranked++] = (struct ranked){.rank = rank, .output = output == NULL ? rank : output[i * stride]};
        if (ranked < 2 * n) continue;
        sort_stable(all, all + count, ranked, sizeof *all, is_greater);
        ranked = n;
        has_threshold = true;
    }
    if (ranked == 0) return value_null();
    sort_stable(all, all + count, ranked, sizeof *all, is_greater);
    for (; same < ranked && same < n && value_rank(all[same].rank.kind) == value_rank(all[0].rank.kind); same++)
        items[same] = value_within_depth(work, all[same].output, VALUE_DEPTH_MAX - 1);
    return value_array(items, same);
}
