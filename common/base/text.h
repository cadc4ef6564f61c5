/* Borrowed UTF-8 text and an owned, growing, always NUL-terminated builder. */
#pragma once

#include <stdarg.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include "common/base/macros.h"

struct text {                 /* borrowed; not NUL-terminated; data may be NULL when length is 0 */
    const char *data;
    size_t length;            /* bytes */
};

#define TEXT(literal) ((struct text){ .data = "" literal, .length = sizeof(literal) - 1 })
/* printf("%.*s", TEXT_ARGS(t)) */
#define TEXT_ARGS(t) (int)(t).length, (t).data == NULL ? "" : (t).data

static inline struct text text_of(const char *string)      /* NULL is the empty text */
{
    return (struct text){ .data = string, .length = string == NULL ? 0 : strlen(string) };
}
static inline struct text text_slice(const char *data, size_t length)
{
    return (struct text){ .data = data, .length = length };
}
static inline bool text_equal(struct text a, struct text b)
{
    return a.length == b.length && (a.length == 0 || memcmp(a.data, b.data, a.length) == 0);
}
/* The same for texts that are mostly short, and of which neither is a literal: without a call, the ends overlap. */
static inline bool text_equal_short(struct text a, struct text b)
{
    uint64_t x, y;
    uint32_t u, v;
    if (a.length != b.length) return false;
    if (a.length > 16) return memcmp(a.data, b.data, a.length) == 0;
    if (a.length < 4)
        return a.length == 0 || (a.data[0] == b.data[0] && a.data[a.length / 2] == b.data[a.length / 2] && a.data[a.length - 1] == b.data[a.length - 1]);
    if (a.length < 8) {
        memcpy(&u, a.data, 4);
        memcpy(&v, b.data, 4);
        if (u != v) return false;
        memcpy(&u, a.data + a.length - 4, 4);
        memcpy(&v, b.data + a.length - 4, 4);
        return u == v;
    }
    memcpy(&x, a.data, 8);
    memcpy(&y, b.data, 8);
    if (x != y) return false;
    memcpy(&x, a.data + a.length - 8, 8);
    memcpy(&y, b.data + a.length - 8, 8);
    return x == y;
}
static inline bool text_is(struct text a, const char *b)   /* inline: of a literal the length is known */
{
    return text_equal(a, text_of(b));
}
bool text_equal_ignore_case(struct text a, struct text b);          /* ASCII */
bool text_starts_with(struct text a, const char *prefix);
bool text_ends_with(struct text a, const char *suffix);
/* By byte order, which for UTF-8 is code point order: <0, 0, >0. */
int text_compare(struct text a, struct text b);
/* The part before the first `separator` goes to *head, the rest behind it to *tail; false (all in *head) if there is none. */
bool text_cut(struct text source, char separator, struct text *head, struct text *tail);
struct text text_trim(struct text source);                          /* ASCII blanks on both ends */
/* Its first `bytes_max` bytes, or one to three fewer: no part of a character is left over. */
struct text text_prefix(struct text source, size_t bytes_max);
/* Decimal without sign or blanks, at most `max`. ERR_PARSE, ERR_TOO_BIG. */
MUST_CHECK int text_parse_u64(struct text source, uint64_t max, uint64_t *out);
/* A decimal fraction such as "0.25". ERR_PARSE. */
MUST_CHECK int text_parse_f64(struct text source, double *out);
bool text_is_utf8(struct text source);                              /* RFC 3629: no surrogates, nothing overlong */
bool text_is_utf8_without_nul(struct text source);                  /* as MQTT wants its strings (MQTT 5, section 1.5.4) */
/* [A-Za-z0-9][A-Za-z0-9_.-]* of 1 to `length_max` bytes: names of groups, pipelines, workers, keys. */
bool text_is_name(struct text source, size_t length_max);
/* Same time for all inputs of one length pair; for secrets. */
bool text_equal_constant_time(struct text a, struct text b);
/* bytes_hash of the length and the bytes: pieces do not run into each other. */
uint64_t text_hash(uint64_t seed, struct text source);

/* How JSON writes a byte that must not stand in a string as it is: a quote, a backslash, or one below a space. Lies in `room`. */
struct text text_escape_json(char room[8], unsigned char byte);
/* The bytes of the first character if it is a control beyond ASCII, which steers a terminal, turns the direction of writing or hides text; else 0.
 * `escaped` has it as JSON writes it. The joiners are none: Persian and Indic words need them. */
#define TEXT_ESCAPED_BYTES 13u
size_t text_escape_control(struct text source, char escaped[TEXT_ESCAPED_BYTES]);

struct text_builder {         /* owned; zeroed is empty (then data is NULL: use text_builder_cstr) */
    char *data;
    size_t length;
    size_t capacity;
};

void text_append(struct text_builder *builder, struct text piece);
void text_append_cstr(struct text_builder *builder, const char *piece);
void text_append_u64(struct text_builder *builder, uint64_t number);
void text_append_format(struct text_builder *builder, const char *format, ...) PRINTF_LIKE(2, 3);
void text_append_format_list(struct text_builder *builder, const char *format, va_list args) PRINTF_LIKE(2, 0);
static inline struct text text_builder_view(const struct text_builder *builder)
{
    return (struct text){ .data = builder->data, .length = builder->length };
}
/* Room for so many bytes more and a NUL: returns where they go; the caller writes them and the NUL, and adds to length. */
char *text_builder_grow(struct text_builder *builder, size_t more_bytes);
static inline char *text_builder_reserve(struct text_builder *builder, size_t more_bytes)
{
    bool is_room = more_bytes < builder->capacity - builder->length;    /* one byte is the NUL's; empty: 0 - 0 */
    return is_room ? builder->data + builder->length : text_builder_grow(builder, more_bytes);
}
static inline void text_append_char(struct text_builder *builder, char piece)
{
    char *at = text_builder_reserve(builder, 1);
    builder->length++;
    at[0] = piece;
    at[1] = '\0';
}
const char *text_builder_cstr(const struct text_builder *builder);   /* never NULL; borrowed until the next append */
char *text_builder_take(struct text_builder *builder);               /* the caller owns the string; builder is empty again */
static inline void text_builder_clear(struct text_builder *builder)  /* keeps the memory */
{
    builder->length = 0;
    if (builder->data != NULL) builder->data[0] = '\0';
}
void text_builder_free(struct text_builder *builder);
