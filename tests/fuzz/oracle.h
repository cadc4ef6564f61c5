/* A reference interpreter for VPL expressions, used as the test oracle. It follows the VPL reference, favors simplicity
 * over speed and shares no evaluation code with the engine.
 *
 * All values are allocated in one arena, which the caller resets. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/arena.h"
#include "common/base/text.h"

__extension__ typedef __int128 oracle_wide_int;

enum oracle_kind { O_NULL, O_BOOL, O_INT, O_FLOAT, O_STRING, O_TIMESTAMP, O_DURATION, O_ARRAY, O_MAP };

struct oracle_value {
    enum oracle_kind kind;
    bool boolean;
    oracle_wide_int integer; /* Value of an int, or milliseconds of a timestamp or duration. */
    double number;
    struct text string;
    /* Compact JSON text of an array or map that comes unmodified from the input. Otherwise empty. */
    struct text source;
    struct oracle_value *items; /* Array elements or map values. */
    struct text *keys; /* Map keys. */
    size_t count;
};

enum oracle_node_kind {
    NODE_LITERAL,
    NODE_FIELD,
    NODE_UNARY,
    NODE_BINARY,
    NODE_IF,
    NODE_INDEX,
    NODE_SLICE,
    NODE_MEMBER,
    NODE_ARRAY,
    NODE_MAP,
    NODE_CALL,
};

#define ORACLE_CHILDREN_MAX 4
struct oracle_node {
    enum oracle_node_kind kind;
    const char *name; /* Name of the operator, function or field, or the source text of a literal. */
    struct oracle_value value; /* Used only by NODE_LITERAL. */
    /* The children of a slice are its container, start and end. An omitted bound is NULL. */
    struct oracle_node *children[ORACLE_CHILDREN_MAX];
    const char *keys[ORACLE_CHILDREN_MAX]; /* Used only by NODE_MAP. */
    unsigned count;
};

struct oracle {
    struct arena arena;
    struct oracle_value event; /* The fields of the current event, as a map. */
    int64_t time_ms;
    bool is_undecided; /* Set when the result depends on an engine limit or on type inference. */
};

/* ---- Values and operators (oracle_value.c) ---- */
struct oracle_value oracle_null(void);
struct oracle_value oracle_bool(bool b);
struct oracle_value oracle_int(oracle_wide_int i);
struct oracle_value oracle_float(double f); /* Returns null if `f` is not finite. */
struct oracle_value oracle_string(struct text text);
/* Returns a timestamp or duration, or null if `ms` is out of range. */
struct oracle_value oracle_time(enum oracle_kind kind, oracle_wide_int ms);
struct oracle_value oracle_wide(oracle_wide_int exact); /* Returns an int, or the nearest float on overflow. */
struct oracle_value oracle_bits(oracle_wide_int bits, bool is_unsigned); /* Returns the low 64 bits as an int. */
struct oracle_value oracle_array(struct oracle *o, size_t count); /* Returns an array of `count` nulls. */
struct oracle_value oracle_map(struct oracle *o, size_t capacity); /* Returns an empty map. */
/* Inserts or replaces a key. The map must have enough capacity. */
void oracle_put(struct oracle_value *map, struct text key, struct oracle_value value);
bool oracle_is_index(struct oracle_value v); /* True for an int below 2^63. */
bool oracle_is_number(struct oracle_value v);
/* Converts a string that is exactly a JSON number. Returns other values unchanged. */
struct oracle_value oracle_unquote(struct oracle_value v);
struct oracle_value oracle_flag(struct oracle_value v); /* Returns a bool, or null if the value is not a flag. */
bool oracle_is_true(struct oracle_value v);
bool oracle_equal(struct oracle_value a, struct oracle_value b);
bool oracle_is_same(struct oracle_value a, struct oracle_value b); /* A quoted number also equals that number. */
/* Converts a number to a key for a map, and a quoted number to a position for other containers. */
struct oracle_value oracle_as_index(struct oracle *o, struct oracle_value container, struct oracle_value index);
bool oracle_can_order(struct oracle_value a, struct oracle_value b);
bool oracle_less(struct oracle_value a, struct oracle_value b);
bool oracle_in(struct oracle_value element, struct oracle_value container);
struct oracle_value oracle_arithmetic(struct oracle *o, const char *operator, struct oracle_value a,
                                      struct oracle_value b);
struct oracle_value oracle_negate(struct oracle_value v);
/* ---- Parsing and formatting (oracle_text.c) ---- */
struct oracle_value oracle_read_number(struct text json);
void oracle_write(struct text_builder *out, struct oracle_value v); /* Appends the value as JSON. */
void oracle_write_string(struct text_builder *out, struct text text);
struct text oracle_to_string(struct oracle *o, struct oracle_value v);
/* Copies the builder's text into the arena and frees the builder. */
struct text oracle_copy_text(struct oracle *o, struct text_builder *built);
/* ---- Built-in functions, indexing and slicing (oracle_call.c) ---- */
struct oracle_value oracle_call(struct oracle *o, const char *name, const struct oracle_value *args, unsigned count);
struct oracle_value oracle_index(struct oracle_value container, struct oracle_value index);
struct oracle_value oracle_slice(struct oracle *o, struct oracle_value container, const struct oracle_value *from,
                                 const struct oracle_value *to);
const char *oracle_type_name(enum oracle_kind kind);
/* ---- Evaluation (oracle_walk.c) ---- */
struct oracle_value oracle_walk(struct oracle *o, const struct oracle_node *node);
