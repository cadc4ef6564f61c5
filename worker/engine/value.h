/* The values of VPL (docs/vpl.md, section 3) and what may be done with them. A value is 16 bytes and is copied freely; what it
 * points to is immutable and lives in the work's arena, the program or the input. Nothing here fails: what has no meaning is null. */
#pragma once

#include <math.h>
#include <stdbool.h>
#include <stdint.h>

#include "common/base/text.h"
#include "common/json/number_short.h"
#include "common/json/scan.h"
#include "common/json/value.h"
#include "worker/engine/work.h"

enum value_kind {
    VALUE_NULL,
    VALUE_BOOL,
    VALUE_INT,
    VALUE_FLOAT,              /* always finite */
    VALUE_STRING,             /* UTF-8 */
    VALUE_TIMESTAMP,          /* ms since 1970, years 1 to 9999 */
    VALUE_DURATION,           /* ms */
    VALUE_ARRAY,
    VALUE_MAP,                /* ordered */
    VALUE_UNSET,              /* never seen by a program: a cache cell not filled yet; in a built event a number not read yet: its text */
};

struct value_member;
/* An array or map as it stood in an input: written out as that text; parsed when first looked into. */
struct value_source {
    struct text text;
    uint32_t parsed_in;       /* work.generation + 1 of then; 0: not yet */
    uint32_t count;
    const void *parsed;       /* struct value * or struct value_member * */
};

struct value {
    uint8_t kind;             /* enum value_kind */
    bool is_source;           /* array, map: `source` counts; string: of an input and without escapes, so written as it is */
    uint8_t depth;            /* array, map made by expressions: levels of such; bounds every recursion over values */
    bool has_time;            /* map that is an event of a join or match: one member more, which only value_member sees, is its time */
    uint32_t count;           /* bytes, elements, members */
    union {
        bool boolean;
        int64_t integer;      /* int, timestamp, duration */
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

/* ---- making ---- */
/* Of one that was just written, in two words: a processor waits long if they are read as one vector. */
static inline struct value value_copy(const struct value *from)
{
    struct value v;
    uint64_t first;
    memcpy(&first, from, sizeof first);
    memcpy(&v, &first, sizeof first);
    v.integer = from->integer;
    return v;
}
static inline struct value value_null(void) { return (struct value){ .kind = VALUE_NULL }; }
static inline struct value value_bool(bool b) { return (struct value){ .kind = VALUE_BOOL, .boolean = b }; }
static inline struct value value_int(int64_t i) { return (struct value){ .kind = VALUE_INT, .integer = i }; }
static inline struct value value_duration(int64_t ms) { return (struct value){ .kind = VALUE_DURATION, .integer = ms }; }
static inline struct value value_float(double f)            /* not finite: null */
{
    return LIKELY(isfinite(f)) ? (struct value){ .kind = VALUE_FLOAT, .number = f } : value_null();
}
static inline struct value value_timestamp(int64_t ms)      /* beyond the years 1 to 9999: null */
{
    return UNLIKELY(ms < CLOCK_MS_MIN || ms > CLOCK_MS_MAX) ? value_null() : (struct value){ .kind = VALUE_TIMESTAMP, .integer = ms };
}
static inline struct value value_of_parsed(struct number number)             /* beyond the largest float: null */
{
    if (number.kind == NUMBER_OVERFLOW) return value_null();
    return (struct value){ .kind = number.kind == NUMBER_INT ? VALUE_INT : VALUE_FLOAT, .integer = number.i };
}
/* What a number of validated JSON means. */
static inline struct value value_of_number(struct text source)
{
    struct number_short simple;
    return value_of_parsed(number_read_short(source, &simple) ? number_of_short(&simple) : number_parse(source));
}
/* Borrows the text. */
static inline struct value value_string(struct text text)
{
    return (struct value){ .kind = VALUE_STRING, .count = (uint32_t)text.length, .string = text.data };
}
/* The same of a string in JSON text that holds no escapes. */
static inline struct value value_string_of_input(struct text text)
{
    return (struct value){ .kind = VALUE_STRING, .is_source = true, .count = (uint32_t)text.length, .string = text.data };
}
/* A number that is not read, for the fields of a built event: written as it stands. */
static inline struct value value_unread(struct text number)
{
    return (struct value){ .kind = VALUE_UNSET, .count = (uint32_t)number.length, .string = number.data };
}
/* Arrays and maps over items in the arena; over LIMIT_EXPRESSION_ELEMENTS_MAX or nested deeper than VALUE_DEPTH_MAX: null. */
#define VALUE_DEPTH_MAX 64u
struct value value_array(const struct value *items, size_t count);
struct value value_map(const struct value_member *members, size_t count);
/* What a slice of validated JSON means; arrays and maps stay text until looked into. */
struct value value_of_scan(struct work *work, const struct scan_value *source);
/* A whole JSON text, made anew as if by an expression; null if it is none. */
struct value value_parse(struct work *work, struct text json);

/* ---- looking ---- */
static inline bool value_is_null(struct value v) { return v.kind == VALUE_NULL; }
static inline bool value_is_true(struct value v) { return v.kind == VALUE_BOOL && v.boolean; }
static inline bool value_is_number(struct value v) { return v.kind == VALUE_INT || v.kind == VALUE_FLOAT; }
static inline struct text value_text(struct value string) { return text_slice(string.string, string.count); }
static inline uint64_t value_short_text(struct value v) { return number_load_word(v.string, v.count) >> 8 * (8 - v.count); }    /* its 1 to 8 bytes */
const char *value_kind_name(enum value_kind kind);          /* "int", ...: type_of */
double value_as_double(struct value number);                /* of an int or float; nearest */
/* Elements or members; parses a source when first asked. NULL with *count 0 for an empty one, or when the work's budget is spent. */
const struct value *value_items(struct work *work, struct value array, uint32_t *count);
const struct value_member *value_members(struct work *work, struct value map, uint32_t *count);
/* The members of a JSON object in arena memory: a repeated one once, with its last value in its first place. For an event of which they become
 * the fields: numbers that would be written as they stand are not read. */
const struct value_member *value_members_of_json(struct work *work, struct text object, bool is_event, uint32_t *count);

/* ---- comparison (3.6) ---- */
enum value_order { VALUE_BELOW, VALUE_SAME, VALUE_ABOVE, VALUE_UNORDERED };
enum value_order value_compare(struct value a, struct value b);       /* what < can order; else VALUE_UNORDERED */
/* Values of one rank can be ordered. Where kinds are mixed, min, max and top look only at those of the greatest: numbers, then durations, timestamps,
 * strings. 0: has no order. */
static inline uint32_t value_rank(uint8_t kind)
{
    static const uint8_t ranks[] = { [VALUE_INT] = 4, [VALUE_FLOAT] = 4, [VALUE_DURATION] = 3, [VALUE_TIMESTAMP] = 2, [VALUE_STRING] = 1, [VALUE_UNSET] = 0 };
    return ranks[kind];
}
enum value_order value_compare_charged(struct work *work, struct value a, struct value b);
bool value_equal(struct work *work, struct value a, struct value b);
bool value_in(struct work *work, struct value element, struct value container);
uint64_t value_hash(struct work *work, struct value v);               /* equal values hash alike: 1 and 1.0 too */

/* ---- arithmetic (3.5) ---- */
struct value value_add(struct work *work, struct value a, struct value b);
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
/* An exact result of integers: the nearest float if it does not fit. */
struct value value_of_wide(int128 exact);

/* ---- access (3.7) ---- */
struct value value_member(struct work *work, struct value container, struct text name);
struct value value_index(struct work *work, struct value container, struct value index);
struct value value_slice(struct work *work, struct value container, const struct value *from, const struct value *to);   /* NULL: open */
struct value value_range(struct work *work, struct value from, struct value to, bool is_inclusive);
size_t text_count_points(struct text source);                         /* code points */

/* ---- text (3.7, 6.4) ---- */
struct value_text_limits {
    uint32_t depth;           /* levels of nesting */
    size_t length;            /* of `out` afterwards; passed by at most one string */
};
/* False if it is beyond the limits; what was appended then is no JSON. An array may hold one long string ten thousand times, so
 * the end has to be seen while writing. */
bool value_append_json(struct text_builder *out, struct value v, struct value_text_limits limits);
/* A string as it is, anything else its JSON text. False if `out` would hold more than `length_max` bytes. */
bool value_append_text(struct text_builder *out, struct value v, size_t length_max);
/* A string value in the arena from what a builder holds; over LIMIT_EXPRESSION_BYTES_MAX: null. */
struct value value_string_copy(struct work *work, struct text source);
