/* The index is a hash table with linear probing, stored after the array's elements. A slot holds the position of an
 * element plus 1, or 0 if it is empty. At most a quarter of the slots are used. */
#include "common/engine/value/array_index.h"

#define ELEMENTS_MIN 8u /* A linear search is faster for shorter arrays. */

static bool is_scalar(struct value v)
{
    return v.kind != VALUE_ARRAY && v.kind != VALUE_MAP;
}

static bool are_equal(struct value a, struct value b)
{
    /* value_equal() uses its budget only for strings and containers. */
    if (a.kind != VALUE_STRING) return value_equal(NULL, a, b);
    return b.kind == VALUE_STRING && text_equal(value_text(a), value_text(b));
}

static int slot_bits(uint32_t count)
{
    return 32 - __builtin_clz(4 * count - 1);
}

static const uint32_t *slots_of(struct value array)
{
    return (const uint32_t *)(array.items + array.count);
}

/* Returns the slot of the scalar `v`, or the empty slot where it belongs. */
static uint32_t find_slot(struct value array, struct value v)
{
    const uint32_t *slots = slots_of(array);
    int bits = slot_bits(array.count);
    uint64_t hash = v.kind == VALUE_STRING ? bytes_hash(BYTES_HASH_SEED, v.string, v.count) : value_hash(NULL, v);
    uint32_t at = (uint32_t)(hash * UINT64_C(0x9e3779b97f4a7c15) >> (64 - bits)); /* Fibonacci hashing. */
    while (slots[at] != 0 && !are_equal(v, array.items[slots[at] - 1])) at = (at + 1) & ((1u << bits) - 1);
    return at;
}

struct value array_index_build(struct arena *arena, struct value array)
{
    if (array.count < ELEMENTS_MIN) return array;
    for (uint32_t i = 0; i < array.count; i++)
        if (!is_scalar(array.items[i])) return array;
    size_t items_bytes = array.count * sizeof *array.items;
    struct value *items = arena_zalloc(arena, items_bytes + (sizeof(uint32_t) << slot_bits(array.count)));
    uint32_t *slots = (uint32_t *)(items + array.count);
    array.items = memcpy(items, array.items, items_bytes);
    array.is_indexed = true;
    array.has_next_slot = false;
    for (uint32_t i = 0; i < array.count; i++) slots[find_slot(array, items[i])] = i + 1;
    return array;
}

bool array_index_contains(struct work *work, struct value array, struct value element)
{
    if (element.kind == VALUE_STRING && !work_charge(work, element.count / 8)) return false;
    return is_scalar(element) && slots_of(array)[find_slot(array, element)] != 0;
}
