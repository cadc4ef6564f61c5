/* Describes the built-in and aggregate functions to the compiler and the engine. The descriptions are the rows of
 * builtins.def and aggregates.def. They are constant, so any thread may read them. */
#pragma once

#include "common/base/text.h"

/* The values that a parameter accepts, as a set of bits. A type has the bit 1 << enum value_kind. */
enum argument_type {
    ARG_ANY = 0, /* Not checked. */
    ARG_BOOL = 1 << 1,
    ARG_INT = 1 << 2,
    ARG_FLOAT = 1 << 3,
    ARG_STRING = 1 << 4,
    ARG_TIMESTAMP = 1 << 5,
    ARG_DURATION = 1 << 6,
    ARG_ARRAY = 1 << 7,
    ARG_MAP = 1 << 8,
    ARG_NUMBER = ARG_INT | ARG_FLOAT,
    ARG_SUMMAND = ARG_NUMBER | ARG_BOOL,
    ARG_ORDERED = ARG_NUMBER | ARG_DURATION | ARG_TIMESTAMP | ARG_STRING,
    ARG_BYTES = 1 << 16 | ARG_ARRAY, /* An array of integers from 0 to 255. */
    ARG_REGEX = 1 << 17 | ARG_STRING, /* A constant. Bytecode passes it as an index into program.regexes. */
    ARG_ZONE = 1 << 18 | ARG_STRING, /* A time zone. The compiler loads it if it is constant. */
};

/* ---- Built-in functions ---- */

enum builtin {
#define X(name, ...) name,
#include "common/vpl/program/builtins.def"
#undef X
    BUILTIN_COUNT
};

enum builtin_flag {
    FN_STRICT = 1 << 0, /* Quoted numbers are converted. An argument of another type is counted as mistyped. */
    FN_COMPARES = 1 << 1, /* Arguments that have no common order are counted as mistyped. */
    FN_REDUCES = 1 << 2, /* A single argument must be an array. */
    FN_KEEPS_TYPE = 1 << 3, /* The result has the type of the first argument. */
    FN_DEFAULTS = 1 << 4, /* Later arguments replace a null argument. */
    FN_CLOCK = 1 << 5, /* Reads the clock. */
    FN_EVENT = 1 << 6, /* Reads the time or the topic of the event. */
    FN_METADATA = 1 << 7, /* Reads the headers, the key or the flags of the message. */
    FN_KEY = 1 << 8, /* A call can be a partition key. */
    FN_HISTORY = 1 << 9, /* Reads earlier events, so it needs state. */
    FN_EFFECT = 1 << 10, /* Has a side effect. */
    FN_READS_INPUT = FN_CLOCK | FN_EVENT | FN_METADATA,
};

#define BUILTIN_TYPED_PARAMS_MAX 3u

struct builtin_info {
    const char *name, *signature;
    uint32_t args_min, args_max; /* args_max is UINT32_MAX if there is no limit. */
    uint32_t params[BUILTIN_TYPED_PARAMS_MAX]; /* Sets of enum argument_type. */
    uint32_t flags;
};
/* The entry at BUILTIN_COUNT stands for user-defined functions and is empty. */
extern const struct builtin_info builtin_infos[BUILTIN_COUNT + 1];

/* True if the function has at least one of the flags. */
static inline bool builtin_has(uint32_t builtin, uint32_t flags)
{
    return (builtin_infos[builtin].flags & flags) != 0;
}
enum builtin builtin_find(struct text name); /* Also accepts aliases. Returns BUILTIN_COUNT for an unknown name. */
/* Returns the position of the first parameter that has exactly this type, or UINT32_MAX. */
uint32_t builtin_find_param(uint32_t builtin, enum argument_type type);

/* ---- Aggregate functions ---- */

enum aggregate {
#define X(name, number, ...) name = (number),
#include "common/vpl/program/aggregates.def"
#undef X
};

enum aggregate_flag {
    AGG_KEEPS_VALUES = 1 << 0, /* Stores all its input values, so it requires a window to bound its memory. */
    AGG_TIME_WEIGHTED = 1 << 1, /* Carries the latest value of a key from one window into the next. */
    AGG_BOUND = 1 << 2, /* Returns a bound of the window. */
    AGG_PICKS = 1 << 3, /* Returns the value of one event, chosen by its position. */
    AGG_CONSTANT_FIRST = 1 << 4, /* The first argument is a constant number. */
    AGG_CONSTANT_SECOND = 1 << 5, /* The second argument is a constant number. */
    AGG_STEPS = 1 << 6, /* Can also aggregate the events of a repeated step. */
    AGG_STEP_ARRAYS = 1 << 7, /* Over a repeated step, it is useful for values that are arrays. */
    AGG_ZERO_IF_EMPTY = 1 << 8, /* Over a repeated step without events, the result is 0 instead of null. */
    AGG_HOLDS = 1 << 9, /* In a time window, each value applies until the next one or until `keep` has passed. */
    AGG_LATEST = 1 << 10, /* Can follow `window(latest_by:)`. */
};

struct aggregate_info {
    const char *name, *usage; /* `usage` is a complete hint. */
    uint32_t args_min, args_max;
    uint32_t value_types; /* A set of enum argument_type. At run time, other values are counted as mistyped. */
    uint32_t flags;
};
extern const struct aggregate_info aggregate_infos[]; /* Indexed by enum aggregate. */
extern const uint32_t aggregate_infos_count;

/* True if `kind` is an aggregate function that has at least one of the flags. */
static inline bool aggregate_has(uint32_t kind, uint32_t flags)
{
    return kind < aggregate_infos_count && (aggregate_infos[kind].flags & flags) != 0;
}
bool aggregate_find(struct text name, enum aggregate *out); /* Returns false for an unknown name. */
