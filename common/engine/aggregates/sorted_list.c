/* Searches and updates sorted lists. A leaf is a retained string that holds the entry length and at least one entry. */
#include "common/engine/aggregates/sorted_list.h"

#include <endian.h>

#define LEAF_BYTES_MAX 4000u
#define HEADER_BYTES ((uint32_t)sizeof(uint32_t))

struct leaf {
    const char *entries;
    uint32_t entry_bytes, bytes;
};
static inline struct leaf leaf_at(const struct retained *list, uint32_t index)
{
    struct text text = retained_text(retained_list_item(list, index));
    struct leaf leaf = {.entries = text.data + HEADER_BYTES, .bytes = (uint32_t)text.length - HEADER_BYTES};
    memcpy(&leaf.entry_bytes, text.data, HEADER_BYTES);
    return leaf;
}

/* ---- Reading ---- */
static inline bool is_entry_before(struct leaf leaf, uint32_t offset, size_t length, struct text prefix)
{
    if (leaf.entry_bytes != length) return leaf.entry_bytes < length;
    if (prefix.length >= sizeof(uint64_t)) { /* The first word decides most comparisons. */
        uint64_t a, b;
        memcpy(&a, leaf.entries + offset, sizeof a);
        memcpy(&b, prefix.data, sizeof b);
        if (LIKELY(a != b)) return be64toh(a) < be64toh(b);
    }
    return memcmp(leaf.entries + offset, prefix.data, prefix.length) < 0;
}
struct sorted_position sorted_list_seek(const struct retained *list, size_t length, struct text prefix)
{
    uint32_t index = 0, first = 0;
    for (uint32_t end = retained_list_count(list); index < end;) {
        uint32_t middle = (index + end) / 2;
        struct leaf leaf = leaf_at(list, middle);
        if (is_entry_before(leaf, leaf.bytes - leaf.entry_bytes, length, prefix))
            index = middle + 1;
        else
            end = middle;
    }
    if (index == retained_list_count(list)) return (struct sorted_position){index, 0};
    struct leaf leaf = leaf_at(list, index);
    for (uint32_t count = leaf.bytes / leaf.entry_bytes; count > 1; count -= count / 2)
        first += count / 2 * is_entry_before(leaf, (first + count / 2 - 1) * leaf.entry_bytes, length, prefix);
    return (struct sorted_position){index, first * leaf.entry_bytes};
}
struct sorted_position sorted_list_skip(const struct retained *list, struct sorted_position from, uint64_t bytes)
{
    uint32_t count = retained_list_count(list), index = from.leaf;
    const struct retained *leaves = count == 0 ? NULL : retained_list_item(list, 0);
    bytes += from.offset;
    for (; index < count && bytes >= leaves[index].length - HEADER_BYTES; index++)
        bytes -= leaves[index].length - HEADER_BYTES;
    return (struct sorted_position){index, (uint32_t)bytes};
}
struct text sorted_list_get(const struct retained *list, struct sorted_position at)
{
    if (at.leaf == retained_list_count(list)) return TEXT("");
    struct leaf leaf = leaf_at(list, at.leaf);
    return text_slice(leaf.entries + at.offset, leaf.entry_bytes);
}
bool sorted_list_matches(const struct retained *list, struct sorted_position at, size_t length, struct text prefix)
{
    struct text entry = sorted_list_get(list, at);
    return entry.length == length && memcmp(entry.data, prefix.data, prefix.length) == 0;
}

/* ---- Updating ---- */
static void splice(struct pool *pool, struct retained *list, struct sorted_position at, size_t removed_bytes,
                   struct text inserted)
{
    retained_splice(pool, retained_list_edit(pool, list, at.leaf), HEADER_BYTES + at.offset, removed_bytes, inserted);
}
static void add_leaf(struct pool *pool, struct retained *list, uint32_t index, uint32_t entry_bytes)
{
    retained_splice(pool, retained_list_insert(pool, list, index, UINT32_MAX), 0, 0,
                    text_slice((const char *)&entry_bytes, HEADER_BYTES));
}
static void split_if_full(struct pool *pool, struct retained *list, uint32_t index)
{
    struct leaf leaf = leaf_at(list, index);
    if (leaf.bytes <= LEAF_BYTES_MAX || leaf.bytes == leaf.entry_bytes) return;
    uint32_t half = leaf.bytes / leaf.entry_bytes / 2 * leaf.entry_bytes;
    add_leaf(pool, list, index + 1, leaf.entry_bytes);
    splice(pool, list, (struct sorted_position){index + 1, 0}, 0, text_slice(leaf.entries + half, leaf.bytes - half));
    splice(pool, list, (struct sorted_position){index, half}, leaf.bytes - half, TEXT(""));
}
void sorted_list_insert(struct pool *pool, struct retained *list, struct sorted_position at, struct text entry)
{
    if (sorted_list_get(list, at).length != entry.length) {
        if (at.leaf > 0 && leaf_at(list, at.leaf - 1).entry_bytes == entry.length)
            at = (struct sorted_position){at.leaf - 1, leaf_at(list, at.leaf - 1).bytes};
        else
            add_leaf(pool, list, at.leaf, (uint32_t)entry.length);
    }
    splice(pool, list, at, 0, entry);
    split_if_full(pool, list, at.leaf);
}
void sorted_list_replace(struct pool *pool, struct retained *list, struct sorted_position at, struct text entry)
{
    splice(pool, list, at, entry.length, entry);
}
bool sorted_list_remove(struct pool *pool, struct retained *list, size_t length, struct text prefix)
{
    struct sorted_position at = sorted_list_seek(list, length, prefix);
    if (!sorted_list_matches(list, at, length, prefix)) return false;
    if (leaf_at(list, at.leaf).bytes == length)
        retained_list_remove(pool, list, at.leaf);
    else
        splice(pool, list, at, length, TEXT(""));
    return true;
}

/* ---- Validating snapshot data ---- */
bool sorted_list_is_valid(const struct retained *list, uint64_t count, size_t length_min, size_t length_max)
{
    struct text previous = TEXT("");
    if (list->form != RETAINED_LIST && list->kind != VALUE_NULL) return false;
    for (uint32_t i = 0; i < retained_list_count(list); i++) {
        const struct retained *item = retained_list_item(list, i);
        if (item->kind != VALUE_STRING || item->length <= HEADER_BYTES) return false;
        struct leaf leaf = leaf_at(list, i);
        if (leaf.entry_bytes < length_min || leaf.entry_bytes > length_max || leaf.bytes % leaf.entry_bytes != 0)
            return false;
        for (uint32_t offset = 0; offset < leaf.bytes; offset += leaf.entry_bytes, count--) {
            if (is_entry_before(leaf, offset, previous.length, previous)) return false;
            previous = text_slice(leaf.entries + offset, leaf.entry_bytes);
        }
    }
    return count == 0;
}
