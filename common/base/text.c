/* String comparison, parsing, validation, formatting and escaping. */
#include "common/base/text.h"

#include <ctype.h>
#include <errno.h>
#include <math.h>
#include <stdio.h>

#include "common/base/bytes.h"
#include "common/base/err.h"
#include "common/base/mem.h"
#include "common/base/utf8.h"

bool text_equal_ignore_case(struct text a, struct text b)
{
    return a.length == b.length && (a.length == 0 || strncasecmp(a.data, b.data, a.length) == 0);
}

bool text_starts_with(struct text a, const char *prefix)
{
    size_t length = strlen(prefix);
    return a.length >= length && (length == 0 || memcmp(a.data, prefix, length) == 0);
}

bool text_ends_with(struct text a, const char *suffix)
{
    size_t length = strlen(suffix);
    return a.length >= length && (length == 0 || memcmp(a.data + a.length - length, suffix, length) == 0);
}

int text_compare(struct text a, struct text b)
{
    size_t shorter = a.length < b.length ? a.length : b.length;
    int order = shorter == 0 ? 0 : memcmp(a.data, b.data, shorter);
    if (order != 0) return order;
    return a.length < b.length ? -1 : a.length > b.length;
}

bool text_cut(struct text source, char separator, struct text *head, struct text *tail)
{
    const char *at = source.length == 0 ? NULL : memchr(source.data, separator, source.length);
    if (at == NULL) {
        *head = source;
        *tail = text_slice(NULL, 0);
        return false;
    }
    size_t before = (size_t)(at - source.data);
    *head = text_slice(source.data, before);
    *tail = text_slice(at + 1, source.length - before - 1);
    return true;
}

static bool is_blank(char c)
{
    return c == ' ' || c == '\t' || c == '\n' || c == '\r' || c == '\f' || c == '\v';
}

bool text_consume(struct text *source, char wanted)
{
    if (source->length == 0 || source->data[0] != wanted) return false;
    *source = text_slice(source->data + 1, source->length - 1);
    return true;
}

struct text text_trim(struct text source)
{
    while (source.length > 0 && is_blank(source.data[0])) source = text_slice(source.data + 1, source.length - 1);
    while (source.length > 0 && is_blank(source.data[source.length - 1])) source.length--;
    return source;
}

struct text text_prefix(struct text source, size_t bytes_max)
{
    if (source.length <= bytes_max) return source;
    size_t length = bytes_max;
    while (length > 0 && ((unsigned char)source.data[length] & 0xc0) == 0x80) length--;
    return text_slice(source.data, length);
}

int text_parse_u64(struct text source, uint64_t max, uint64_t *out)
{
    if (source.length == 0 || source.length > 20) return ERR_PARSE;
    uint64_t value = 0;
    for (size_t i = 0; i < source.length; i++) {
        char c = source.data[i];
        if (c < '0' || c > '9') return ERR_PARSE;
        if (__builtin_mul_overflow(value, 10u, &value) || __builtin_add_overflow(value, (uint64_t)(c - '0'), &value))
            return ERR_TOO_BIG;
    }
    if (value > max) return ERR_TOO_BIG;
    *out = value;
    return 0;
}

int text_parse_f64(struct text source, double *out)
{
    char copy[64];
    if (source.length == 0 || source.length >= sizeof copy) return ERR_PARSE;
    for (size_t i = 0; i < source.length; i++)
        if (strchr("0123456789.-+eE", source.data[i]) == NULL || source.data[i] == '\0') return ERR_PARSE;
    memcpy(copy, source.data, source.length);
    copy[source.length] = '\0';
    char *end = NULL;
    double value = strtod(copy, &end);
    if (end != copy + source.length || !isfinite(value)) return ERR_PARSE;
    *out = value;
    return 0;
}

/* Returns the length of the ASCII prefix, checking eight bytes at a time. */
static size_t skip_ascii(const uint8_t *at, size_t length)
{
    size_t done = 0;
    uint64_t word;
    for (; length - done >= sizeof word; done += sizeof word) {
        memcpy(&word, at + done, sizeof word);
        if ((word & UINT64_C(0x8080808080808080)) != 0) break;
    }
    while (done < length && at[done] < 0x80) done++;
    return done;
}

bool text_is_utf8(struct text source)
{
    const uint8_t *at = (const uint8_t *)source.data;
    for (size_t i = 0; i < source.length;) {
        if (at[i] < 0x80) {
            i += skip_ascii(at + i, source.length - i);
            continue;
        }
        uint32_t length = utf8_length(source.data + i, source.data + source.length);
        if (length == 0) return false;
        i += length;
    }
    return true;
}

__attribute__((noinline)) static bool validate_utf8_slow(struct text source)
{
    return text_is_utf8(source) && memchr(source.data, '\0', source.length) == NULL;
}

/* Runs on the topic of every message, so it has a fast path for ASCII. A byte b is NUL or non-ASCII exactly when b or b
 * - 1 has its high bit set. */
bool text_is_utf8_without_nul(struct text source)
{
    const char *at = source.data;
    size_t left = source.length;
    for (uint64_t word; left >= sizeof word; left -= sizeof word, at += sizeof word) {
        memcpy(&word, at, sizeof word);
        if (((word | (word - UINT64_C(0x0101010101010101))) & UINT64_C(0x8080808080808080)) != 0)
            return validate_utf8_slow(source);
    }
    while (left > 0)
        if ((signed char)at[--left] <= 0) return validate_utf8_slow(source);
    return true;
}

uint64_t text_accept_file(struct text *content)
{
    struct text line, rest = *content = text_without_mark(*content);
    for (uint64_t number = 1; rest.length > 0; number++) {
        (void)text_cut(rest, '\n', &line, &rest);
        if (!text_is_utf8_without_nul(line)) return number;
    }
    return 0;
}

bool text_is_wide(struct text start)
{
    if (start.length >= 4 && memcmp(start.data, "\0\0\0\0", 4) == 0) return false;
    return text_starts_with(start, "\xff\xfe") || text_starts_with(start, "\xfe\xff") ||
           (start.length >= 2 && memchr(start.data, '\0', 2) != NULL);
}

bool text_is_name(struct text source, size_t length_max)
{
    if (source.length == 0 || source.length > length_max) return false;
    for (size_t i = 0; i < source.length; i++) {
        char c = source.data[i];
        bool is_alnum = (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9');
        if (!is_alnum && (i == 0 || (c != '_' && c != '.' && c != '-'))) return false;
    }
    return true;
}

bool text_equal_constant_time(struct text a, struct text b)
{
    volatile unsigned difference = a.length != b.length;
    for (size_t i = 0; i < a.length && b.length > 0; i++)
        difference |= (unsigned)((unsigned char)a.data[i] ^ (unsigned char)b.data[i % b.length]);
    return difference == 0;
}

uint64_t text_hash(uint64_t seed, struct text source)
{
    return bytes_hash(bytes_hash(seed, &source.length, sizeof source.length), source.data, source.length);
}

char *text_builder_grow(struct text_builder *builder, size_t more)
{
    INVARIANT(more <= SIZE_MAX / 4 && builder->length <= SIZE_MAX / 4);
    size_t needed = builder->length + more + 1;
    size_t capacity = builder->capacity < 64 ? 64 : builder->capacity;
    while (capacity < needed) capacity *= 2;
    builder->data = mem_realloc_array(builder->data, capacity, 1);
    builder->capacity = capacity;
    return builder->data + builder->length;
}

void text_append(struct text_builder *builder, struct text piece)
{
    char *at = text_builder_reserve(builder, piece.length);
    if (piece.length > 0) memcpy(at, piece.data, piece.length);
    at[piece.length] = '\0';
    builder->length += piece.length;
}

void text_append_cstr(struct text_builder *builder, const char *piece)
{
    text_append(builder, text_of(piece));
}

#define FORMATTED_BYTES_EXPECTED 80 /* Longer results need a second formatting pass. */

void text_append_format_list(struct text_builder *builder, const char *format, va_list args)
{
    va_list args_copy;
    va_copy(args_copy, args);
    char *at = text_builder_reserve(builder, FORMATTED_BYTES_EXPECTED);
    int length = vsnprintf(at, FORMATTED_BYTES_EXPECTED + 1, format, args_copy);
    va_end(args_copy);
    INVARIANT(length >= 0);
    if (length > FORMATTED_BYTES_EXPECTED)
        vsnprintf(text_builder_reserve(builder, (size_t)length), (size_t)length + 1, format, args);
    builder->length += (size_t)length;
}

void text_append_u64(struct text_builder *builder, uint64_t number)
{
    char digits[20];
    size_t at = sizeof digits;
    do digits[--at] = (char)('0' + number % 10);
    while ((number /= 10) > 0);
    text_append(builder, text_slice(digits + at, sizeof digits - at));
}

void text_append_format(struct text_builder *builder, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    text_append_format_list(builder, format, args);
    va_end(args);
}

const char *text_builder_cstr(const struct text_builder *builder)
{
    return builder->data == NULL ? "" : builder->data;
}

char *text_builder_take(struct text_builder *builder)
{
    char *taken = builder->data == NULL ? mem_strdup("") : builder->data;
    *builder = (struct text_builder){0};
    return taken;
}

void text_builder_free(struct text_builder *builder)
{
    free(builder->data);
    *builder = (struct text_builder){0};
}

struct text text_escape_json(char buffer[8], unsigned char byte)
{
    static const char letters[128] = {
        ['"'] = '"', ['\\'] = '\\', ['\b'] = 'b', ['\f'] = 'f', ['\n'] = 'n', ['\r'] = 'r', ['\t'] = 't'};
    buffer[0] = '\\';
    buffer[1] = letters[byte];
    return text_slice(buffer, letters[byte] != 0 ? 2 : (size_t)snprintf(buffer, 8, "\\u%04x", byte));
}

size_t text_escape_control(struct text source, char escaped[TEXT_ESCAPED_BYTES])
{
    static const uint32_t controls[][2] = {{0x80, 0x9f},     {0x61c, 0x61c},   {0x200b, 0x200b},
                                           {0x200e, 0x200f}, {0x2028, 0x202e}, {0x2060, 0x206f},
                                           {0xfeff, 0xfeff}, {0xfff9, 0xfffb}, {0xe0000, 0xe007f}};
    uint32_t point;
    if (source.length == 0 || utf8_length(source.data, source.data + source.length) < 2) return 0;
    size_t bytes = utf8_decode(source.data, &point), i = 0;
    while (i < ARRAY_COUNT(controls) && point > controls[i][1]) i++;
    if (i == ARRAY_COUNT(controls) || point < controls[i][0]) return 0;
    if (point <= 0xffff)
        (void)snprintf(escaped, TEXT_ESCAPED_BYTES, "\\u%04x", point);
    else
        (void)snprintf(escaped, TEXT_ESCAPED_BYTES, "\\u%04x\\u%04x", (uint16_t)(0xd7c0 + (point >> 10)),
                       0xdc00 + (point & 0x3ff));
    return bytes;
}
