/* Comparison, hashing and indexing of values. An int and a float are compared exactly, without converting the int to a
 * float. */
#include "common/engine/value/value.h"

#include "common/engine/value/value_limits.h"

#include <math.h>

#include "common/engine/value/array_index.h"
#include "common/engine/value/operand.h"

const char *value_kind_name(enum value_kind kind)
{
    static const char *const names[] = {"null",     "bool",  "int", "float", "string", "timestamp",
                                        "duration", "array", "map", "null",  "int"};
    return names[kind];
}

uint64_t value_size_bytes(struct value v)
{
    if (v.kind != VALUE_ARRAY && v.kind != VALUE_MAP) return v.kind == VALUE_STRING ? v.count : sizeof v.integer;
    if (v.is_source) return v.source->text.length;
    uint64_t bytes = sizeof v.integer;
    for (uint32_t i = 0; i < v.count && bytes <= LIMIT_OUTPUT_BYTES_MAX; i++)
        bytes += v.kind == VALUE_ARRAY ? value_size_bytes(v.items[i]) + 1
                                       : v.members[i].key.length + value_size_bytes(v.members[i].value) + 1;
    return bytes;
}

/* ---- Ordering ---- */
#define TWO_63 9223372036854775808.0

static enum value_order order_of_ints(int64_t a, int64_t b)
{
    return a < b ? VALUE_LESS : a > b ? VALUE_GREATER : VALUE_EQUAL;
}

static enum value_order order_int_float(int64_t i, double f)
{
    if (f >= TWO_63) return VALUE_LESS;
    if (f < -TWO_63) return VALUE_GREATER;
    enum value_order whole = order_of_ints(i, (int64_t)f);
    if (whole != VALUE_EQUAL) return whole;
    double fraction = f - trunc(f);
    return fraction > 0 ? VALUE_LESS : fraction < 0 ? VALUE_GREATER : VALUE_EQUAL;
}

static enum value_order reverse(enum value_order order)
{
    return order == VALUE_LESS ? VALUE_GREATER : order == VALUE_GREATER ? VALUE_LESS : order;
}

/* Compares two numbers of which at least one is a VALUE_UINT. A float that equals no int is far from any VALUE_UINT. */
__attribute__((noinline)) static enum value_order order_large(struct value a, struct value b)
{
    if (a.kind != VALUE_UINT) return reverse(order_large(b, a));
    b = value_narrowed(b);
    if (b.kind == VALUE_UINT) return a.large < b.large ? VALUE_LESS : a.large > b.large ? VALUE_GREATER : VALUE_EQUAL;
    return b.kind == VALUE_FLOAT && b.number > TWO_63 ? VALUE_LESS : VALUE_GREATER;
}

enum value_order value_compare(struct value a, struct value b)
{
    if (a.kind == b.kind) {
        switch ((enum value_kind)a.kind) {
        case VALUE_INT:
        case VALUE_TIMESTAMP:
        case VALUE_DURATION: return order_of_ints(a.integer, b.integer);
        case VALUE_FLOAT: return a.number < b.number ? VALUE_LESS : a.number > b.number ? VALUE_GREATER : VALUE_EQUAL;
        case VALUE_UINT: return order_large(a, b);
        case VALUE_STRING: {
            int order = text_compare(value_text(a), value_text(b));
            return order < 0 ? VALUE_LESS : order > 0 ? VALUE_GREATER : VALUE_EQUAL;
        }
        case VALUE_NULL:
        case VALUE_BOOL:
        case VALUE_ARRAY:
        case VALUE_MAP:
        case VALUE_UNSET: return VALUE_UNORDERED;
        }
    }
    if (a.kind == VALUE_INT && b.kind == VALUE_FLOAT) return order_int_float(a.integer, b.number);
    if (a.kind == VALUE_FLOAT && b.kind == VALUE_INT) return reverse(order_int_float(b.integer, a.number));
    return value_is_number(a) && value_is_number(b) ? order_large(a, b) : VALUE_UNORDERED;
}

enum value_order value_compare_charged(struct work *work, struct value a, struct value b)
{
    bool are_strings = a.kind == VALUE_STRING && b.kind == VALUE_STRING;
    uint32_t compared = a.count < b.count ? a.count : b.count;
    if (are_strings && !work_charge(work, compared / WORK_BYTES_PER_STEP)) return VALUE_UNORDERED;
    return value_compare(a, b);
}

/* ---- Equality and hashing ---- */
bool value_equal_unquoted(struct work *work, struct value a, struct value b)
{
    return a.kind == b.kind ? value_equal(work, a, b) : value_equal(work, operand_number(a), operand_number(b));
}

__attribute__((noinline)) static bool arrays_equal(struct work *work, struct value a, struct value b)
{
    uint32_t a_count, b_count;
    const struct value *a_items = value_items(work, a, &a_count), *b_items = value_items(work, b, &b_count);
    if (a_count != b_count || !work_charge(work, a_count)) return false;
    for (uint32_t i = 0; i < a_count; i++)
        if (!value_equal_unquoted(work, a_items[i], b_items[i])) return false;
    return true;
}

__attribute__((noinline)) static bool maps_equal(struct work *work, struct value a, struct value b)
{
    uint32_t a_count, b_count;
    const struct value_member *a_members = value_members(work, a, &a_count),
                              *b_members = value_members(work, b, &b_count);
    if (a_count != b_count || !work_charge(work, a_count)) return false;
    for (uint32_t i = 0; i < a_count; i++) {
        const struct value *other = text_equal(a_members[i].key, b_members[i].key)
                                        ? &b_members[i].value
                                        : value_find_member(work, b, b_members, b_count, a_members[i].key);
        if (other == NULL || !value_equal_unquoted(work, a_members[i].value, *other)) return false;
    }
    return true;
}

bool value_equal(struct work *work, struct value a, struct value b)
{
    if (a.kind == b.kind) {
        switch ((enum value_kind)a.kind) {
        case VALUE_NULL: return true;
        case VALUE_BOOL: return a.boolean == b.boolean;
        case VALUE_ARRAY: return arrays_equal(work, a, b);
        case VALUE_MAP: return maps_equal(work, a, b);
        case VALUE_STRING:
            return a.count == b.count && work_charge(work, a.count / WORK_BYTES_PER_STEP) &&
                   text_equal_short(value_text(a), value_text(b));
        case VALUE_INT:
        case VALUE_UINT:
        case VALUE_FLOAT:
        case VALUE_TIMESTAMP:
        case VALUE_DURATION:
        case VALUE_UNSET: break;
        }
    }
    return value_compare(a, b) == VALUE_EQUAL;
}

static uint64_t hash_number(uint64_t seed, struct value v)
{
    v = value_narrowed(v);
    return value_is_int(v) ? bytes_hash(seed, &v.integer, sizeof v.integer)
                           : bytes_hash(seed ^ 1, &v.number, sizeof v.number);
}

static uint64_t hash_map(struct work *work, uint64_t seed, struct value v)
{
    uint32_t count;
    const struct value_member *members = value_members(work, v, &count);
    uint64_t sum = seed + count; /* Addition makes the hash independent of the field order. */
    for (uint32_t i = 0; i < count && work_charge(work, 1); i++)
        sum += bytes_hash(value_hash(work, members[i].value), members[i].key.data, members[i].key.length);
    return sum;
}

static uint64_t hash_array(struct work *work, uint64_t seed, struct value v)
{
    uint32_t count;
    const struct value *items = value_items(work, v, &count);
    for (uint32_t i = 0; i < count && work_charge(work, 1); i++) {
        uint64_t item = value_hash(work, items[i]);
        seed = bytes_hash(seed, &item, sizeof item);
    }
    return seed;
}

uint64_t value_hash(struct work *work, struct value v)
{
    v = operand_number(v);
    uint64_t seed = BYTES_HASH_SEED + (uint64_t)(value_is_number(v) ? VALUE_INT : v.kind) * 0x9e3779b97f4a7c15u;
    switch ((enum value_kind)v.kind) {
    case VALUE_NULL:
    case VALUE_UNSET: return seed;
    case VALUE_BOOL: return seed + v.boolean;
    case VALUE_INT:
    case VALUE_UINT:
    case VALUE_FLOAT: return hash_number(seed, v);
    case VALUE_TIMESTAMP:
    case VALUE_DURATION: return bytes_hash(seed, &v.integer, sizeof v.integer);
    case VALUE_STRING:
        return work_charge(work, v.count / WORK_BYTES_PER_STEP) ? bytes_hash(seed, v.string, v.count) : seed;
    case VALUE_ARRAY: return hash_array(work, seed, v);
    case VALUE_MAP: return hash_map(work, seed, v);
    }
    UNREACHABLE();
}

static bool contains_text(struct text whole, struct text part)
{
    if (part.length == 0) return true;
    return whole.length >= part.length && memmem(whole.data, whole.length, part.data, part.length) != NULL;
}

bool value_in(struct work *work, struct value element, struct value container)
{
    uint32_t count;
    if (container.kind == VALUE_STRING) {
        if (element.kind != VALUE_STRING || !work_charge(work, container.count / WORK_BYTES_PER_STEP)) return false;
        return contains_text(value_text(container), value_text(element));
    }
    if (container.kind == VALUE_MAP) {
        const struct value_member *members = value_members(work, container, &count);
        return element.kind == VALUE_STRING &&
               value_find_member(work, container, members, count, value_text(element)) != NULL;
    }
    if (container.kind != VALUE_ARRAY) return false;
    if (container.is_indexed) return array_index_contains(work, container, element);
    const struct value *items = value_items(work, container, &count);
    if (!work_charge(work, count / 16)) return false;
    for (uint32_t i = 0; i < count; i++)
        if (value_equal(work, element, items[i])) return true;
    return false;
}

/* ---- Indexing and slicing ---- */
struct value value_member(struct work *work, struct value container, struct text name)
{
    if (container.kind != VALUE_MAP) return value_null();
    uint32_t count;
    const struct value_member *members = value_members(work, container, &count);
    const struct value *found = value_find_member(work, container, members, count, name);
    if (found == NULL && container.has_time && text_is(name, "timestamp")) found = &members[count].value;
    return found == NULL ? value_null() : *found;
}

size_t text_count_points(struct text source)
{
    size_t points = 0;
    for (size_t i = 0; i < source.length; i++) points += ((unsigned char)source.data[i] & 0xc0) != 0x80;
    return points;
}

/* Returns the byte offset of the code point with index `point`, or the length if there is no such code point. */
static size_t point_offset(struct text source, size_t point)
{
    size_t at = 0;
    for (; at < source.length; at++) {
        if (((unsigned char)source.data[at] & 0xc0) == 0x80) continue;
        if (point-- == 0) break;
    }
    return at;
}

static struct value slice_of_text(struct work *work, struct text source, size_t from, size_t to)
{
    size_t start = point_offset(source, from);
    struct text rest = text_slice(source.data + start, source.length - start);
    size_t length = point_offset(rest, to - from);
    return value_string_checked(work, text_slice(rest.data, length));
}

/* Gets the length of an array, or of a string in code points. Returns false for other types or if the budget is
 * exhausted. */
static bool get_length(struct work *work, struct value container, int64_t *length)
{
    uint32_t count = 0;
    if (container.kind == VALUE_ARRAY) {
        (void)value_items(work, container, &count);
        *length = count;
        return true;
    }
    if (container.kind != VALUE_STRING || !work_charge(work, container.count / WORK_BYTES_PER_STEP)) return false;
    *length = (int64_t)text_count_points(value_text(container));
    return true;
}

struct value value_index(struct work *work, struct value container, struct value index)
{
    index = operand_index(work, container, index);
    if (container.kind == VALUE_MAP)
        return index.kind == VALUE_STRING ? value_member(work, container, value_text(index)) : value_null();
    int64_t length;
    if (index.kind != VALUE_INT || !get_length(work, container, &length)) return value_null();
    int64_t at = index.integer < 0 ? index.integer + length : index.integer;
    if (at < 0 || at >= length) return value_null();
    if (container.kind == VALUE_STRING) return slice_of_text(work, value_text(container), (size_t)at, (size_t)at + 1);
    uint32_t count;
    return value_items(work, container, &count)[at];
}

static bool read_bound(const struct value *bound, int64_t length, int64_t *out)
{
    if (bound == NULL) return true;
    struct value number = operand_number(*bound);
    if (number.kind != VALUE_INT) return false;
    int64_t at = number.integer < 0 ? number.integer + length : number.integer;
    *out = at < 0 ? 0 : at > length ? length : at;
    return true;
}

struct value value_slice(struct work *work, struct value container, const struct value *from, const struct value *to)
{
    int64_t length, start = 0;
    if (!get_length(work, container, &length)) return value_null();
    int64_t end = length;
    if (!read_bound(from, length, &start) || !read_bound(to, length, &end)) return value_null();
    if (start > end) end = start;
    if (container.kind == VALUE_STRING) return slice_of_text(work, value_text(container), (size_t)start, (size_t)end);
    uint32_t count;
    const struct value *items = value_items(work, container, &count);
    if (!work_charge(work, (uint64_t)(end - start) / 16)) return value_null();
    return value_array(items == NULL ? NULL : items + start, (size_t)(end - start));
}

struct value value_range(struct work *work, struct value from, struct value to, bool is_inclusive)
{
    from = operand_number(from);
    to = operand_number(to);
    if (from.kind != VALUE_INT || to.kind != VALUE_INT) return value_null();
    int128 count = (int128)to.integer - from.integer + is_inclusive;
    if (count <= 0) return value_array(NULL, 0);
    if (count > LIMIT_EXPRESSION_ELEMENTS_MAX) {
        work_fault(work, "a range has too many elements");
        return value_null();
    }
    struct value *items = work_alloc(work, (size_t)count * sizeof *items);
    if (items == NULL) return value_null();
    for (int64_t i = 0; i < (int64_t)count; i++) items[i] = value_int(from.integer + i);
    return value_array(items, (size_t)count);
}
