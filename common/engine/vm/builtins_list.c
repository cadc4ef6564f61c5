/* Built-in functions for arrays and maps. */
#include "common/engine/vm/builtins.h"
#include "common/engine/value/sort.h"
#include "common/engine/value/value_limits.h"

/* Allocates `count` uninitialized elements. Returns NULL if that would exceed the budget. */
static struct value *new_items(struct vm *vm, uint64_t count)
{
    return work_alloc(&vm->work, (size_t)count * sizeof(struct value));
}

static struct value array_or_null(const struct value *items, uint64_t count)
{
    return items == NULL ? value_null() : value_array(items, count);
}

static void copy_items(struct value *to, const struct value *from, size_t count)
{
    if (count > 0) memcpy(to, from, count * sizeof *to);
}

BUILTIN(BUILTIN_LEN)
{
    uint32_t length = 0;
    if (args[0].kind == VALUE_STRING && work_charge(&vm->work, args[0].count / WORK_BYTES_PER_STEP))
        return value_int((int64_t)text_count_points(value_text(args[0])));
    if (args[0].kind == VALUE_ARRAY)
        (void)value_items(&vm->work, args[0], &length);
    else if (args[0].kind == VALUE_MAP)
        (void)value_members(&vm->work, args[0], &length);
    else
        return value_null();
    return value_int(length);
}

/* contains(x, v) is compiled as `v in x`, so it is never called. */
BUILTIN(BUILTIN_CONTAINS)
{
    UNREACHABLE();
}

BUILTIN(BUILTIN_FIRST)
{
    return args[0].kind == VALUE_ARRAY ? value_index(&vm->work, args[0], value_int(0)) : value_null();
}

BUILTIN(BUILTIN_LAST)
{
    return args[0].kind == VALUE_ARRAY ? value_index(&vm->work, args[0], value_int(-1)) : value_null();
}

/* Appends in place if the slot after the array is free, so that a loop takes linear time. A free slot is VALUE_UNSET,
 * and its `count` is the number of slots after it. Only the first push() to an array can take the slot. */
BUILTIN(BUILTIN_PUSH)
{
    uint32_t length;
    if (args[0].kind != VALUE_ARRAY) return value_null();
    const struct value *items = value_items(&vm->work, args[0], &length);
    struct value *longer = (struct value *)(uintptr_t)items;
    bool is_free = args[0].has_next_slot && longer[length].kind == VALUE_UNSET;
    uint32_t spare = is_free ? longer[length].count : 0;
    if (spare == 0) {
        if (is_free) longer[length] = value_null();
        spare = is_free ? length : 1;
        if (!work_charge(&vm->work, (length + 1) * sizeof *items / WORK_BYTES_PER_STEP)) return value_null();
        longer = work_alloc_uncharged(&vm->work, ((size_t)length + 1 + spare) * sizeof *items);
        if (longer == NULL) return value_null();
        copy_items(longer, items, length);
    }
    longer[length] = args[1];
    longer[length + 1] = (struct value){.kind = VALUE_UNSET, .count = spare - 1};
    /* The depth of an array that push() has built is known, so only the new element needs to be examined. */
    uint32_t known = args[0].has_next_slot ? length : 0;
    struct value array = value_depth_checked(&vm->work, value_array(longer + known, length + 1 - known));
    if (value_is_null(array)) return array;
    if (known > 0 && args[0].depth > array.depth) array.depth = args[0].depth;
    array.items = longer;
    array.count = length + 1;
    array.has_next_slot = true;
    return array;
}

BUILTIN(BUILTIN_POP)
{
    uint32_t length;
    if (args[0].kind != VALUE_ARRAY) return value_null();
    const struct value *items = value_items(&vm->work, args[0], &length);
    if (!work_charge(&vm->work, length / 16)) return value_null();
    return value_array(items, length == 0 ? 0 : length - 1);
}

static struct value reverse_text(struct vm *vm, struct text source)
{
    if (source.length > LIMIT_EXPRESSION_BYTES_MAX) return value_string_too_long(&vm->work);
    char *reversed = work_alloc(&vm->work, source.length + 1);
    if (reversed == NULL) return value_null();
    size_t end = source.length;
    for (size_t start = 0; start < source.length;) {
        size_t next = start + 1;
        while (next < source.length && ((unsigned char)source.data[next] & 0xc0) == 0x80) next++;
        end -= next - start;
        memcpy(reversed + end, source.data + start, next - start);
        start = next;
    }
    return value_string(text_slice(reversed, source.length));
}

BUILTIN(BUILTIN_REVERSE)
{
    uint32_t length;
    if (args[0].kind == VALUE_STRING) return reverse_text(vm, value_text(args[0]));
    if (args[0].kind != VALUE_ARRAY) return value_null();
    const struct value *items = value_items(&vm->work, args[0], &length);
    struct value *reversed = new_items(vm, length);
    for (uint32_t i = 0; reversed != NULL && i < length; i++) reversed[i] = items[length - 1 - i];
    return array_or_null(reversed, length);
}

/* ---- unique() ---- */
/* Looks up `v` in a hash table of indexes into the result array. Inserts it and returns true if it is absent. */
static bool insert_if_new(struct vm *vm, uint32_t *slots, uint32_t mask, const struct value *unique,
                          uint32_t unique_count, struct value v)
{
    uint64_t hash = value_hash(&vm->work, v);
    uint32_t slot = (uint32_t)(hash ^ hash >> 29) & mask;
    for (; slots[slot] != 0; slot = (slot + 1) & mask)
        if (!work_charge(&vm->work, 1) || value_equal_unquoted(&vm->work, unique[slots[slot] - 1], v)) return false;
    slots[slot] = unique_count + 1;
    return true;
}

BUILTIN(BUILTIN_UNIQUE)
{
    uint32_t length, unique_count = 0, size = 16;
    if (args[0].kind != VALUE_ARRAY) return value_null();
    const struct value *items = value_items(&vm->work, args[0], &length);
    struct value *unique = new_items(vm, length);
    while (size < length * 2) size *= 2;
    uint32_t *slots = work_alloc(&vm->work, size * sizeof *slots);
    if (unique == NULL || slots == NULL) return value_null();
    memset(slots, 0, size * sizeof *slots);
    for (uint32_t i = 0; i < length && work_charge(&vm->work, 1); i++)
        if (insert_if_new(vm, slots, size - 1, unique, unique_count, items[i])) unique[unique_count++] = items[i];
    return value_array(unique, unique_count);
}

BUILTIN(BUILTIN_FLATTEN)
{
    uint32_t length, inner;
    if (args[0].kind != VALUE_ARRAY) return value_null();
    const struct value *items = value_items(&vm->work, args[0], &length);
    uint64_t total = 0;
    for (uint32_t i = 0; i < length; i++) {
        inner = 1;
        if (items[i].kind == VALUE_ARRAY) (void)value_items(&vm->work, items[i], &inner);
        total += inner;
    }
    struct value *flat = new_items(vm, total);
    uint64_t at = 0;
    for (uint32_t i = 0; flat != NULL && i < length; i++) {
        inner = 1;
        const struct value *from = items[i].kind == VALUE_ARRAY ? value_items(&vm->work, items[i], &inner) : &items[i];
        copy_items(flat + at, from, inner);
        at += inner;
    }
    return array_or_null(flat, total);
}

BUILTIN(BUILTIN_ZIP)
{
    uint32_t a_length, b_length;
    if (args[0].kind != VALUE_ARRAY || args[1].kind != VALUE_ARRAY) return value_null();
    const struct value *a = value_items(&vm->work, args[0], &a_length), *b = value_items(&vm->work, args[1], &b_length);
    uint32_t length = a_length < b_length ? a_length : b_length;
    struct value *pairs = new_items(vm, length),
                 *cells = pairs == NULL ? NULL : work_alloc(&vm->work, 2u * length * sizeof *cells);
    if (cells == NULL) return value_null();
    for (uint32_t i = 0; i < length; i++) {
        cells[2 * i] = a[i];
        cells[2 * i + 1] = b[i];
        pairs[i] = value_depth_checked(&vm->work, value_array(&cells[2 * i], 2));
    }
    return value_depth_checked(&vm->work, value_array(pairs, length));
}

/* ---- sort() and range() ---- */
static bool is_number_below(const void *a, const void *b)
{
    return value_compare(operand_number(*(const struct value *)a), operand_number(*(const struct value *)b)) ==
           VALUE_LESS;
}

static bool is_below(const void *a, const void *b)
{
    return value_compare(*(const struct value *)a, *(const struct value *)b) == VALUE_LESS;
}

/* Sorts numbers, which may be quoted, or else strings. Charges for 14 comparisons per element. */
BUILTIN(BUILTIN_SORT)
{
    uint32_t length;
    bool are_numbers = true, are_strings = true;
    if (args[0].kind != VALUE_ARRAY) return value_null();
    const struct value *items = value_items(&vm->work, args[0], &length);
    struct value *sorted = new_items(vm, length), *scratch = new_items(vm, length);
    for (uint32_t i = 0; i < length; i++) {
        uint32_t bytes = items[i].kind == VALUE_STRING ? items[i].count : 0;
        are_numbers = are_numbers && value_is_number(operand_number(items[i]));
        are_strings &= items[i].kind == VALUE_STRING;
        if (!(are_numbers || are_strings) || !work_charge(&vm->work, 1 + 14u * (bytes / WORK_BYTES_PER_STEP)))
            return value_null();
    }
    if (sorted == NULL || scratch == NULL) return value_null();
    copy_items(sorted, items, length);
    sort_stable(sorted, scratch, length, sizeof *sorted, are_numbers ? is_number_below : is_below);
    return value_array(sorted, length);
}

BUILTIN(BUILTIN_RANGE)
{
    return count == 1 ? value_range(&vm->work, value_int(0), args[0], false)
                      : value_range(&vm->work, args[0], args[1], false);
}

/* ---- Maps ---- */
static struct value list_members(struct vm *vm, struct value map, bool wants_keys)
{
    uint32_t length;
    if (map.kind != VALUE_MAP) return value_null();
    const struct value_member *members = value_members(&vm->work, map, &length);
    struct value *items = new_items(vm, length);
    for (uint32_t i = 0; items != NULL && i < length; i++)
        items[i] = wants_keys ? value_string(members[i].key) : members[i].value;
    return array_or_null(items, length);
}

BUILTIN(BUILTIN_KEYS)
{
    return list_members(vm, args[0], true);
}

BUILTIN(BUILTIN_VALUES)
{
    return list_members(vm, args[0], false);
}

BUILTIN(BUILTIN_GET)
{
    bool is_container = args[0].kind == VALUE_ARRAY || args[0].kind == VALUE_MAP;
    struct value found = is_container ? value_index(&vm->work, args[0], args[1]) : value_null();
    return value_is_null(found) && count == 3 ? args[2] : found;
}

static struct value set_member(struct vm *vm, struct value map, struct text key, struct value v)
{
    uint32_t length, at = 0;
    const struct value_member *members = value_members(&vm->work, map, &length);
    if (!work_charge(&vm->work, length / 16 + length * (key.length / WORK_BYTES_PER_STEP))) return value_null();
    struct value_member *copies = work_alloc(&vm->work, ((size_t)length + 1) * sizeof *copies);
    if (copies == NULL) return value_null();
    if (length > 0) memcpy(copies, members, length * sizeof *copies);
    while (at < length && !text_equal(copies[at].key, key)) at++;
    copies[at] = (struct value_member){.key = key, .value = v};
    return value_depth_checked(&vm->work, value_map(copies, at == length ? (size_t)length + 1 : length));
}

BUILTIN(BUILTIN_SET)
{
    uint32_t length;
    struct value index = operand_index(&vm->work, args[0], args[1]);
    if (args[0].kind == VALUE_MAP && index.kind == VALUE_STRING)
        return set_member(vm, args[0], value_text(index), args[2]);
    if (args[0].kind != VALUE_ARRAY || index.kind != VALUE_INT) return value_null();
    const struct value *items = value_items(&vm->work, args[0], &length);
    int64_t at = index.integer < 0 ? index.integer + length : index.integer;
    struct value *copy = at < 0 || at >= length ? NULL : new_items(vm, length);
    if (copy == NULL) return value_null();
    copy_items(copy, items, length);
    copy[at] = args[2];
    return value_depth_checked(&vm->work, value_array(copy, length));
}
