/* VPL values and their operations.
 *
 * A value is 16 bytes and can be copied freely. The data that it points to is immutable and belongs to the work arena,
 * the program or the input. Operations never fail, and an undefined result is null. Functions that take a struct work
 * charge its budget and must run on the pipeline's thread. */
#pragma once

#include <math.h>
#include <stdbool.h>
#include <stdint.h>

#include "common/base/text.h"
#include "common/json/number_short.h"
#include "common/json/scan.h"
#include "common/json/value.h"
#include "common/engine/value/work.h"

enum value_kind {
    VALUE_NULL = 0,
    VALUE_BOOL = 1,
    VALUE_INT = 2,
    VALUE_FLOAT = 3, /* Always finite. */
    VALUE_STRING = 4, /* Valid UTF-8. */
    VALUE_TIMESTAMP = 5, /* Milliseconds since the Unix epoch, within the years 1 to 9999. */
    VALUE_DURATION = 6, /* Milliseconds. */
    VALUE_ARRAY = 7,
    VALUE_MAP = 8, /* Preserves insertion order. */
    /* Never visible to programs. Marks an empty cache entry, or a number that is still unparsed text. */
    VALUE_UNSET = 9,
    VALUE_UINT = 10, /* An int from 2^63 to 2^64 - 1. Programs cannot tell it from VALUE_INT. */
};
#define VALUE_KINDS 11u

struct value_member;
/* The JSON text of an array or map from an input. It is parsed on first access and is serialized from the text. */
struct value_key_index { /* A hash table of the keys of a parsed object. */
    uint32_t *slots; /* Each slot holds a field index plus 1. NULL for a small object, which is searched linearly. */
    uint32_t mask;
    uint32_t probes;
};

struct value_source {
    struct text text;
    uint64_t parsed_generation; /* work.generation + 1 at the time of parsing, or 0 if not yet parsed. */
    uint32_t count;
    const void *parsed; /* Array of struct value or struct value_member. */
    struct value_key_index keys; /* Valid as long as `parsed`. */
};

struct value {
    uint8_t kind; /* An enum value_kind. */
    /* The value is backed by input JSON. An array or map then uses `source`, and a string needs no escaping. */
    bool is_source;
    uint8_t depth; /* Nesting depth of an array or map built by expressions. Limiting it bounds all recursion. */
    /* The map is an event in a join or match result. An extra field after the last one holds the event time and is
     * visible through value_member(). */
    bool has_time : 1;
    bool is_indexed : 1; /* A hash index follows the elements of the array. See array_index.h. */
    bool has_next_slot : 1; /* push() has built the array, and may use the slot after its elements. */
    uint32_t count; /* Number of bytes, array elements or map fields. */
    union {
        bool boolean;
        int64_t integer; /* Used for int, timestamp and duration. */
        uint64_t large; /* Used for VALUE_UINT. */
        double number;
        const char *string;
        const struct value *items;
        const struct value_member *members;
        struct value_source *source;
    };
};

struct value_member {
    struct text key;
    struct value value;
};

/* ---- Constructors ---- */
/* Copies a recently written value as two words. A single vector load would cause a store-forwarding stall. */
static inline struct value value_copy(const struct value *from)
{
    struct value v;
    uint64_t first;
    memcpy(&first, from, sizeof first);
    memcpy(&v, &first, sizeof first);
    v.integer = from->integer;
    return v;
}
static inline struct value value_null(void)
{
    return (struct value){.kind = VALUE_NULL};
}
static inline struct value value_bool(bool b)
{
    return (struct value){.kind = VALUE_BOOL, .boolean = b};
}
static inline struct value value_int(int64_t i)
{
    return (struct value){.kind = VALUE_INT, .integer = i};
}
static inline struct value value_unsigned(uint64_t u)
{
    return (struct value){.kind = u > INT64_MAX ? VALUE_UINT : VALUE_INT, .large = u};
}
static inline struct value value_duration(int64_t ms)
{
    return (struct value){.kind = VALUE_DURATION, .integer = ms};
}
/* Returns null for infinity and NaN. */
static inline struct value value_float(double f)
{
    return LIKELY(isfinite(f)) ? (struct value){.kind = VALUE_FLOAT, .number = f} : value_null();
}
/* Returns null outside the years 1 to 9999. */
static inline struct value value_timestamp(int64_t ms)
{
    return UNLIKELY(ms < CLOCK_MS_MIN || ms > CLOCK_MS_MAX) ? value_null()
                                                            : (struct value){.kind = VALUE_TIMESTAMP, .integer = ms};
}
/* Returns null if the number overflows a double. */
static inline struct value value_of_parsed(struct number number)
{
    if (UNLIKELY(number.kind >= NUMBER_UINT))
        return number.kind == NUMBER_UINT ? value_unsigned(number.u) : value_null();
    return (struct value){.kind = number.kind == NUMBER_INT ? VALUE_INT : VALUE_FLOAT, .integer = number.i};
}
/* Parses a JSON number that has already been validated. */
static inline struct value value_of_number(struct text source)
{
    struct number_short simple;
    return value_of_parsed(number_read_short(source, &simple) ? number_of_short(&simple) : number_parse(source));
}
/* Returns a string value that borrows `text`. */
static inline struct value value_string(struct text text)
{
    return (struct value){.kind = VALUE_STRING, .count = (uint32_t)text.length, .string = text.data};
}
/* Like value_string(), for a string from input JSON that contains no escapes. */
static inline struct value value_string_of_input(struct text text)
{
    return (struct value){.kind = VALUE_STRING, .is_source = true, .count = (uint32_t)text.length, .string = text.data};
}
/* Wraps the text of a number without parsing it. A built event copies the text to its output unchanged. */
static inline struct value value_unparsed(struct text number)
{
    return (struct value){.kind = VALUE_UNSET, .count = (uint32_t)number.length, .string = number.data};
}
/* value_array() and value_map() borrow their elements. They return null if the result would exceed
 * this nesting depth. */
#define VALUE_DEPTH_MAX 64u
struct value value_array(const struct value *items, size_t count);
struct value value_map(const struct value_member *members, size_t count);
/* Converts a scanned JSON value. Arrays and maps are parsed lazily. */
struct value value_of_scan(struct work *work, const struct scan_value *source);
/* Fully parses a JSON document, subject to the size limits of expressions. Returns null if the JSON is invalid. */
struct value value_parse(struct work *work, struct text json);

/* ---- Accessors ---- */
static inline bool value_is_null(struct value v)
{
    return v.kind == VALUE_NULL;
}
static inline bool value_is_true(struct value v)
{
    return v.kind == VALUE_BOOL && v.boolean;
}
static inline bool value_is_number(struct value v)
{
    return (1u << v.kind & (1u << VALUE_INT | 1u << VALUE_FLOAT | 1u << VALUE_UINT)) != 0;
}
static inline bool value_is_int(struct value v)
{
    return v.kind == VALUE_INT || v.kind == VALUE_UINT;
}
static inline int128 value_wide(struct value integer)
{
    return integer.kind == VALUE_UINT ? (int128)integer.large : integer.integer;
}
/* Converts a float to the equal int if there is one. Returns any other value unchanged. */
static inline struct value value_narrowed(struct value v)
{
    if (v.kind != VALUE_FLOAT || v.number < -0x1p63 || v.number >= 0x1p64) return v;
    if (v.number >= 0x1p63) return value_unsigned((uint64_t)v.number);
    return v.number == (double)(int64_t)v.number ? value_int((int64_t)v.number) : v;
}
static inline struct text value_text(struct value string)
{
    return text_slice(string.string, string.count);
}
/* Returns a string of 1 to 8 bytes packed into a word. */
static inline uint64_t value_short_text(struct value v)
{
    return number_load_word(v.string, v.count) >> 8 * (8 - v.count);
}
const char *value_kind_name(enum value_kind kind); /* Returns the name that type_of() reports, such as "int". */
/* Estimates the size of a value as JSON, without parsing it. Stops counting at about LIMIT_OUTPUT_BYTES_MAX. */
uint64_t value_size_bytes(struct value v);
double value_as_double(struct value number); /* Converts an int or float to the nearest double. */
/* Return the elements of an array or the fields of a map, parsing JSON text on first access. If the container is empty
 * or the budget is exhausted, *count is 0 and the result may be NULL. */
const struct value *value_items(struct work *work, struct value array, uint32_t *count);
const struct value_member *value_members(struct work *work, struct value map, uint32_t *count);
/* Parses the fields of a JSON object into the arena. A duplicate key keeps its first position and its last value. If
 * `is_event` is set, numbers that are already in output format stay unparsed. */
const struct value_member *value_members_of_json(struct work *work, struct text object, bool is_event, uint32_t *count);
/* Returns the field `key` of a map, or NULL. `members` and `count` must be the result of value_members(map). */
const struct value *value_find_member(struct work *work, struct value map, const struct value_member *members,
                                      uint32_t count, struct text key);

/* ---- Comparison ---- */
enum value_order { VALUE_LESS, VALUE_EQUAL, VALUE_GREATER, VALUE_UNORDERED };
/* Returns VALUE_UNORDERED if the operator < is not defined for the two types. */
enum value_order value_compare(struct value a, struct value b);
/* Returns the precedence of a type, or 0 if the type has no order. Values of the same rank are comparable. Given mixed
 * types, min, max and top consider only the highest rank. Numbers rank highest, followed by durations, timestamps and
 * strings. */
static inline uint32_t value_rank(uint8_t kind)
{
    static const uint8_t ranks[] = {[VALUE_INT] = 4,       [VALUE_FLOAT] = 4,  [VALUE_DURATION] = 3,
                                    [VALUE_TIMESTAMP] = 2, [VALUE_STRING] = 1, [VALUE_UINT] = 4};
    return ranks[kind];
}
enum value_order value_compare_charged(struct work *work, struct value a, struct value b);
bool value_equal(struct work *work, struct value a, struct value b);
/* Like value_equal(), but a quoted number also equals that number. Elements of containers are always compared so. */
bool value_equal_unquoted(struct work *work, struct value a, struct value b);
bool value_in(struct work *work, struct value element, struct value container);
uint64_t value_hash(struct work *work, struct value v); /* Values such as 1, 1.0 and "1" have the same hash. */

/* ---- Arithmetic ---- */
struct value value_add(struct work *work, struct value a, struct value b);
/* Like value_add(), but if one operand is a string, the other is converted to a string unless it is null. */
struct value value_concat(struct work *work, struct value a, struct value b);
struct value value_subtract(struct value a, struct value b);
struct value value_multiply(struct value a, struct value b);
struct value value_divide(struct value a, struct value b);
struct value value_remainder(struct value a, struct value b);
struct value value_power(struct value a, struct value b);
struct value value_negate(struct value a);
struct value value_bit_and(struct value a, struct value b);
struct value value_bit_or(struct value a, struct value b);
struct value value_bit_xor(struct value a, struct value b);
struct value value_bit_not(struct value a);
struct value value_shift_left(struct value a, struct value b);
struct value value_shift_right(struct value a, struct value b);
/* Returns an int if the value is from -2^63 to 2^64 - 1, otherwise the nearest float. */
struct value value_of_wide(int128 exact);

/* ---- Indexing and slicing ---- */
struct value value_member(struct work *work, struct value container, struct text name);
struct value value_index(struct work *work, struct value container, struct value index);
/* Slices an array or string. A NULL bound means the start or the end. */
struct value value_slice(struct work *work, struct value container, const struct value *from, const struct value *to);
struct value value_range(struct work *work, struct value from, struct value to, bool is_inclusive);
size_t text_count_points(struct text source); /* Counts Unicode code points. */

/* ---- Conversion to text ---- */
struct value_text_limits {
    uint32_t depth; /* Maximum nesting depth. */
    size_t length; /* Maximum total length of the output buffer. It can be exceeded by at most one string. */
};
/* Appends the value as JSON. Returns false, leaving incomplete JSON, if a limit is exceeded. The length is checked
 * while writing because an array can reference one long string thousands of times. */
bool value_append_json(struct text_builder *out, struct value v, struct value_text_limits limits);
/* Appends a string or timestamp without quotes, and any other value as JSON. Returns false if `out` would exceed
 * `length_max` bytes. */
bool value_append_text(struct text_builder *out, struct value v, size_t length_max);
/* Copies a string into the arena. Returns null if it exceeds LIMIT_EXPRESSION_BYTES_MAX or the budget. */
struct value value_string_copy(struct work *work, struct text source);
