/* JSON of the control plane: bounded, strict reading (RFC 8259, UTF-8, no duplicate keys) and writing. The only includer of
 * cJSON. Numbers are doubles, integers exact to 2^53-1; larger ones travel as text. A value that is only passed on (json_put_value)
 * keeps its numbers as they were written. The hot path uses scan.h instead. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/diag.h"
#include "common/base/err.h"
#include "common/base/text.h"

struct json;                  /* a value inside a parsed document; borrowed from its root */

enum json_kind { JSON_NULL, JSON_BOOL, JSON_NUMBER, JSON_TEXT, JSON_ARRAY, JSON_OBJECT };

struct json_error {
    uint32_t line;            /* from 1 */
    uint32_t column;          /* from 1, in bytes */
    const char *message;      /* static */
};

/* The caller owns *out (json_free). ERR_PARSE, ERR_TOO_DEEP, ERR_TOO_BIG (nodes), ERR_EXISTS (duplicate key); *why is then set. */
MUST_CHECK int json_parse(struct json **out, struct text source, struct json_error *why);
/* The same with another bound on the number of values. */
MUST_CHECK int json_parse_bounded(struct json **out, struct text source, uint32_t nodes_max, struct json_error *why);
/* Of what our own writer wrote and a checksum has guarded since: nobody looks for duplicate keys and the like again. ERR_PARSE. */
MUST_CHECK int json_parse_written(struct json **out, struct text source);
void json_free(struct json *root);

/* ---- reading; every function takes NULL for "not there" ---- */
enum json_kind json_kind(const struct json *value);                     /* NULL: JSON_NULL */
bool json_is(const struct json *value, enum json_kind kind);            /* NULL: false */
const struct json *json_get(const struct json *object, const char *key);      /* NULL if missing, or no object; case-sensitive */
uint32_t json_count(const struct json *value);                          /* members or elements; 0 otherwise */
const struct json *json_first(const struct json *value);                /* first member or element, or NULL */
const struct json *json_next(const struct json *value);                 /* sibling, or NULL */
const char *json_key(const struct json *member);                        /* key of a member; "" otherwise */
/* Conversions: ERR_TYPE if it is not of that kind (NULL value: ERR_NOT_FOUND), ERR_TOO_BIG if out of range or no integer. */
MUST_CHECK int json_as_text(const struct json *value, struct text *out);      /* borrowed, NUL-terminated */
MUST_CHECK int json_as_bool(const struct json *value, bool *out);
MUST_CHECK int json_as_f64(const struct json *value, double *out);
/* Only of numbers that json_put_f64 would write otherwise, such as 7.0, 1e2 and 2^53 + 1: as they were read. */
MUST_CHECK int json_as_number_text(const struct json *value, struct text *out);
MUST_CHECK int json_as_u64(const struct json *value, uint64_t *out);          /* also decimal text */
MUST_CHECK int json_as_i64(const struct json *value, int64_t *out);
/* With a default for "missing", null or another kind: for documents that we wrote ourselves. */
const char *json_text_or(const struct json *object, const char *key, const char *fallback);
uint64_t json_u64_or(const struct json *object, const char *key, uint64_t fallback);
double json_f64_or(const struct json *object, const char *key, double fallback);
bool json_bool_or(const struct json *object, const char *key, bool fallback);
/* Deep equality: members in any order. Two NULLs are equal. */
bool json_equal(const struct json *a, const struct json *b);

/* ---- writing: compact, straight into a builder ---- */
struct json_writer {
    struct text_builder *out; /* borrowed */
    bool needs_comma;
};

static inline struct json_writer json_writer_of(struct text_builder *out)
{
    return (struct json_writer){ .out = out };
}
void json_begin_object(struct json_writer *w);
void json_end_object(struct json_writer *w);
void json_begin_array(struct json_writer *w);
void json_end_array(struct json_writer *w);
/* The greatest integer that every reader of JSON has exactly. */
#define JSON_INTEGER_MAX ((UINT64_C(1) << 53) - 1)
void json_put_key(struct json_writer *w, const char *key);
void json_put_null(struct json_writer *w);
void json_put_bool(struct json_writer *w, bool value);
void json_put_u64(struct json_writer *w, uint64_t value);               /* above 2^53-1: as text */
void json_put_f64(struct json_writer *w, double value);                 /* shortest that reads back; NaN and infinite: null */
void json_put_text(struct json_writer *w, struct text value);           /* invalid UTF-8 becomes U+FFFD */
void json_put_cstr(struct json_writer *w, const char *value);           /* NULL: null */
void json_put_time(struct json_writer *w, uint64_t wall_ms);            /* RFC 3339 */
void json_put_raw(struct json_writer *w, struct text json);             /* one value that is JSON already */
void json_put_value(struct json_writer *w, const struct json *value);   /* NULL: null; numbers as they were read */
/* One string without a writer. */
void json_append_text(struct text_builder *out, struct text value);
void json_append_plain(struct text_builder *out, struct text value);    /* of which is known that it needs no escapes */
/* key and value in one call */
void json_field_object(struct json_writer *w, const char *key);          /* begins it */
void json_field_array(struct json_writer *w, const char *key);           /* begins it */
void json_field_null(struct json_writer *w, const char *key);
void json_field_bool(struct json_writer *w, const char *key, bool value);
void json_field_u64(struct json_writer *w, const char *key, uint64_t value);
void json_field_f64(struct json_writer *w, const char *key, double value);
void json_field_text(struct json_writer *w, const char *key, struct text value);
void json_field_cstr(struct json_writer *w, const char *key, const char *value);
void json_field_sentence(struct json_writer *w, const char *key, const char *value);      /* for people: ESC is the six characters \u001b */
void json_field_time(struct json_writer *w, const char *key, uint64_t wall_ms);
void json_field_raw(struct json_writer *w, const char *key, struct text json);
void json_field_value(struct json_writer *w, const char *key, const struct json *value);
/* What a compiler says, as all APIs say it, with one more member that says where (its file, its pipeline) unless `name` is NULL. */
void json_put_diag(struct json_writer *w, const struct diag *diag, const char *where, const char *name);
