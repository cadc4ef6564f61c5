/* JSON parsing and writing for the control plane. Event payloads use the faster scan.h instead.
 *
 * Parsing is strict (RFC 8259, UTF-8, no duplicate keys) and limits depth and value count. Numbers are doubles, so
 * integers are exact up to 2^53-1. Larger integers are encoded as decimal strings. json_put_value preserves the
 * original spelling of numbers.
 *
 * A parsed document is immutable. A writer must be used by one thread at a time. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/diag.h"
#include "common/base/err.h"
#include "common/base/text.h"

struct json; /* A value in a parsed document. Valid until the root is freed. */

enum json_kind { JSON_NULL, JSON_BOOL, JSON_NUMBER, JSON_STRING, JSON_ARRAY, JSON_OBJECT };

struct json_error {
    uint32_t line; /* 1-based. */
    uint32_t column; /* 1-based, in bytes. */
    const char *message; /* A static string. */
};

/* Parses `source` into a tree that the caller frees with json_free. On failure, fills *why and returns ERR_PARSE,
 * ERR_TOO_DEEP, ERR_TOO_BIG (too many values) or ERR_EXISTS (duplicate key). */
MUST_CHECK int json_parse(struct json **out, struct text source, struct json_error *why);
/* Like json_parse, with a custom limit on the number of values. */
MUST_CHECK int json_parse_bounded(struct json **out, struct text source, uint32_t nodes_max, struct json_error *why);
/* Parses without strict validation. Use it only for JSON that perun wrote and protected with a checksum. Returns 0 or
 * ERR_PARSE. */
MUST_CHECK int json_parse_trusted(struct json **out, struct text source);
void json_free(struct json *root);

/* ---- Reading (all functions accept NULL as a missing value) ---- */
enum json_kind json_kind(const struct json *value); /* Returns JSON_NULL for a missing value. */
bool json_is(const struct json *value, enum json_kind kind); /* Returns false for a missing value. */
/* Looks up a field by its case-sensitive key. Returns NULL if the field is missing or `object` is not an object. */
const struct json *json_get(const struct json *object, const char *key);
uint32_t json_count(const struct json *value); /* Returns the number of fields or elements, or 0 for a scalar. */
const struct json *json_first(const struct json *value); /* Returns the first field or element, or NULL. */
const struct json *json_next(const struct json *value); /* Returns the next sibling, or NULL. */
const char *json_key(const struct json *member); /* Returns the key of a field, or "" for other values. */
/* The json_as functions return ERR_NOT_FOUND for a missing value and ERR_TYPE for a wrong type. They return ERR_TOO_BIG
 * for a number that is out of range, or fractional where an integer is required. */
MUST_CHECK int json_as_text(const struct json *value, struct text *out); /* *out is borrowed and NUL-terminated. */
MUST_CHECK int json_as_bool(const struct json *value, bool *out);
MUST_CHECK int json_as_f64(const struct json *value, double *out);
/* Returns the original spelling of a number that json_put_f64 might write differently, such as 7.0, 1e2 or 2^53 + 1.
 * Returns ERR_NOT_FOUND for other numbers. */
MUST_CHECK int json_as_number_text(const struct json *value, struct text *out);
MUST_CHECK int json_as_u64(const struct json *value, uint64_t *out); /* Also accepts a decimal string. */
MUST_CHECK int json_as_i64(const struct json *value, int64_t *out);
/* These getters return `fallback` if the field is missing, null or of the wrong type. They are meant for documents that
 * perun wrote. */
const char *json_text_or(const struct json *object, const char *key, const char *fallback);
uint64_t json_u64_or(const struct json *object, const char *key, uint64_t fallback);
double json_f64_or(const struct json *object, const char *key, double fallback);
bool json_bool_or(const struct json *object, const char *key, bool fallback);
/* Compares two values recursively, ignoring the order of fields. Two NULL pointers are equal. */
bool json_equal(const struct json *a, const struct json *b);

/* ---- Writing compact JSON to a text_builder ---- */
struct json_writer {
    struct text_builder *out; /* Borrowed from the caller. */
    bool needs_comma;
};

static inline struct json_writer json_writer_of(struct text_builder *out)
{
    return (struct json_writer){.out = out};
}
void json_begin_object(struct json_writer *w);
void json_end_object(struct json_writer *w);
void json_begin_array(struct json_writer *w);
void json_end_array(struct json_writer *w);
/* The largest integer that is safe for JSON parsers that use doubles. */
#define JSON_INTEGER_MAX ((UINT64_C(1) << 53) - 1)
void json_put_key(struct json_writer *w, const char *key);
void json_put_null(struct json_writer *w);
void json_put_bool(struct json_writer *w, bool value);
void json_put_u64(struct json_writer *w, uint64_t value); /* Values above 2^53-1 are written as strings. */
/* Writes the shortest decimal that round-trips. NaN and infinity are written as null. */
void json_put_f64(struct json_writer *w, double value);
void json_put_text(struct json_writer *w, struct text value); /* Replaces invalid UTF-8 with U+FFFD. */
void json_put_cstr(struct json_writer *w, const char *value); /* Writes null if `value` is NULL. */
void json_put_time(struct json_writer *w, uint64_t wall_ms); /* Writes an RFC 3339 timestamp. */
void json_put_raw(struct json_writer *w, struct text json); /* Copies one already serialized JSON value. */
/* Writes a parsed value, keeping the original spelling of numbers. Writes null if `value` is NULL. */
void json_put_value(struct json_writer *w, const struct json *value);
/* Appends a quoted and escaped JSON string directly to `out`. */
void json_append_text(struct text_builder *out, struct text value);
/* Like json_append_text, for a string that is known to need no escaping. */
void json_append_plain(struct text_builder *out, struct text value);
/* Adds a string field to `object`, which must be empty or the result of earlier calls. */
void json_object_add_text(struct text_builder *object, struct text name, struct text value);
/* The json_field functions write a key and its value in one call. */
void json_field_object(struct json_writer *w, const char *key); /* Close with json_end_object. */
void json_field_array(struct json_writer *w, const char *key); /* Close with json_end_array. */
void json_field_null(struct json_writer *w, const char *key);
void json_field_bool(struct json_writer *w, const char *key, bool value);
void json_field_u64(struct json_writer *w, const char *key, uint64_t value);
void json_field_f64(struct json_writer *w, const char *key, double value);
void json_field_text(struct json_writer *w, const char *key, struct text value);
void json_field_cstr(struct json_writer *w, const char *key, const char *value);
/* Writes a message for display. Control characters are replaced with visible text, so ESC reaches the user as the six
 * characters \u001b. */
void json_field_message(struct json_writer *w, const char *key, const char *value);
void json_field_time(struct json_writer *w, const char *key, uint64_t wall_ms);
void json_field_raw(struct json_writer *w, const char *key, struct text json);
void json_field_value(struct json_writer *w, const char *key, const struct json *value);
/* Writes a compiler diagnostic in the format that all APIs share. Unless `name` is NULL, adds a field with the key
 * `where` and the value `name` to identify the file or pipeline. */
void json_put_diag(struct json_writer *w, const struct diag *diag, const char *where, const char *name);
