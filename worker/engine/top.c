/* The top() aggregate, computed either incrementally or from buffered values. */
#include "worker/engine/top.h"

#include "worker/engine/sort.h"

static enum value_order compare_ranks(struct value a, struct value b)
{
    uint32_t x = value_rank(a.kind), y = value_rank(b.kind);
    return x > y ? VALUE_ABOVE : x < y ? VALUE_BELOW : value_compare(a, b);
}

/* ---- Incremental computation ---- */
static struct value rank_at(const struct top *top, uint32_t at, struct work *work) { return held_get(held_list_item(&top->ranks, at), work); }

/* Returns true if `rank` sorts after `other`. On a tie, the earlier event sorts first. */
static bool is_behind(struct value rank, bool is_earlier, struct value other)
{
    enum value_order order = compare_ranks(rank, other);
    return order == VALUE_BELOW || (order == VALUE_SAME && !is_earlier);
}
/* Returns the insertion index for an event that is older (`is_earlier`) or newer than all listed events. */
static uint32_t find_place(const struct top *top, struct work *work, struct value rank, bool is_earlier)
{
    uint32_t from = 0, to = held_list_count(&top->ranks);
    /* Most events rank below the whole list. */
    if (to > 0 && is_behind(rank, is_earlier, rank_at(top, to - 1, work))) return to;
    while (from < to) {
        uint32_t middle = (from + to) / 2;
        if (is_behind(rank, is_earlier, rank_at(top, middle, work))) from = middle + 1;
        else to = middle;
    }
    return from;
}
void top_add(struct pool *pool, struct top *top, uint32_t n, struct work *work, struct value rank, const struct value *shown)
{
    uint32_t at = value_rank(rank.kind) > 0 ? find_place(top, work, rank, false) : n;
    if (at == n) return;
    held_set(pool, held_list_insert(pool, &top->ranks, at, n), work, rank);
    if (shown != NULL) held_set(pool, held_list_insert(pool, &top->shown, at, n), work, *shown);
}
static void add_from(struct pool *pool, struct top *top, uint32_t n, struct work *work, const struct top *from, uint32_t index, bool is_earlier)
{
    uint32_t at = find_place(top, work, rank_at(from, index, work), is_earlier);
    if (at == n) return;
    held_copy(pool, held_list_insert(pool, &top->ranks, at, n), held_list_item(&from->ranks, index));
    if (held_list_count(&from->shown) > 0) held_copy(pool, held_list_insert(pool, &top->shown, at, n), held_list_item(&from->shown, index));
}
/* Inserts the shorter list into the longer one. This usually leaves the longer list unchanged, so the panes of a
 * sliding window can share a few lists. */
void top_merge(struct pool *pool, struct top *top, uint32_t n, struct work *work, const struct top *later)
{
    uint32_t count = held_list_count(&top->ranks), later_count = held_list_count(&later->ranks);
    if (count >= later_count) {
        for (uint32_t i = 0; i < later_count; i++) add_from(pool, top, n, work, later, i, false);
        return;
    }
    struct top earlier = *top;
    *top = (struct top){ 0 };
    held_copy(pool, &top->ranks, &later->ranks);
    held_copy(pool, &top->shown, &later->shown);
    for (uint32_t i = count; i > 0; i--) add_from(pool, top, n, work, &earlier, i - 1, true);
    held_clear(pool, &earlier.ranks);
    held_clear(pool, &earlier.shown);
}
static bool is_list_good(const struct held *list, uint32_t count)
{
    if (list->form != HELD_LIST) return list->kind == VALUE_NULL && count == 0;
    return held_list_count(list) == count && (count == 0 || held_are_values(held_list_item(list, 0), count));
}
bool top_is_good(const struct top *top, uint32_t n, bool has_shown)
{
    uint32_t count = held_list_count(&top->ranks);
    return count <= n && is_list_good(&top->ranks, count) && is_list_good(&top->shown, has_shown ? count : 0);
}
struct value top_result(const struct top *top, struct work *work)
{
    uint32_t count = held_list_count(&top->ranks), same = 0;
    if (count == 0) return value_null();
    while (same < count && value_rank(rank_at(top, same, work).kind) == value_rank(rank_at(top, 0, work).kind)) same++;
    struct value end = value_int(same), shown = held_get(held_list_count(&top->shown) > 0 ? &top->shown : &top->ranks, work);
    return value_slice(work, shown, NULL, &end);
}

/* ---- Computation from buffered values ---- */
struct ranked {
    struct value rank, shown;
};
static bool is_greater(const void *a, const void *b)
{
    const struct ranked *x = a, *y = b;
    return compare_ranks(x->rank, y->rank) == VALUE_ABOVE;
}
struct value top_of_values(struct work *work, const struct value *ranks, const struct value *shown, uint32_t stride, uint64_t count, uint32_t n)
{
    struct ranked *all = work_alloc_structure(work, (2 * count + 1) * sizeof *all);
    struct value *items = work_alloc_structure(work, (count < n ? count + 1 : n) * sizeof *items);
    uint64_t ranked = 0, same = 0;
    if (all == NULL || items == NULL) return value_null();
    for (uint64_t i = 0; i < count; i++)
        if (value_rank(ranks[i * stride].kind) > 0) all[ranked++] = (struct ranked){ .rank = ranks[i * stride], .shown = shown[i * stride] };
    if (ranked == 0) return value_null();
    sort_stable(all, all + count, ranked, sizeof *all, is_greater);
    for (; same < ranked && same < n && value_rank(all[same].rank.kind) == value_rank(all[0].rank.kind); same++) items[same] = all[same].shown;
    return value_array(items, same);
}
