/* Iteration, field lookup and unescaping for JSON that the strict parser has already validated. See scan.h. */

#include "common/base/utf8.h"
#include "common/json/scan.h"

static const char *skip_whitespace(const char *at, const char *end)
{
    while (at < end && (*at == ' ' || *at == '\n' || *at == '\t' || *at == '\r')) at++;
    return at;
}

/* Returns the position of a string's closing quote. `at` points just after the opening quote. A quote is escaped if an
 * odd number of backslashes precedes it. */
static const char *string_end(const char *at, const char *end)
{
    for (const char *quote; (quote = memchr(at, '"', (size_t)(end - at))) != NULL; at = quote + 1) {
        const char *backslashes = quote;
        while (backslashes > at && backslashes[-1] == '\\') backslashes--;
        if ((quote - backslashes) % 2 == 0) return quote;
    }
    return end; /* Cannot happen for validated input, but stay within bounds anyway. */
}

static const char *container_end(const char *at, const char *end)
{
    uint32_t depth = 0;
    for (; at < end; at++) {
        if (*at == '"')
            at = string_end(at + 1, end);
        else if (*at == '{' || *at == '[')
            depth++;
        else if ((*at == '}' || *at == ']') && --depth == 0)
            return at + 1;
    }
    return end;
}

static const char *read_value(const char *at, const char *end, struct scan_value *out)
{
    const char *start = at;
    if (at == end) return NULL;
    if (*at == '"') {
        at = string_end(at + 1, end);
        out->text = text_slice(start + 1, (size_t)(at - start - 1));
        out->kind = memchr(out->text.data, '\\', out->text.length) != NULL ? SCAN_ESCAPED : SCAN_STRING;
        return at + (at < end);
    }
    if (*at == '{' || *at == '[') {
        at = container_end(at, end);
        out->kind = *start == '{' ? SCAN_OBJECT : SCAN_ARRAY;
    } else {
        while (at < end && (unsigned char)*at > ' ' && *at != ',' && *at != ']' && *at != '}') at++;
        out->kind = *start == 'n' ? SCAN_NULL : *start == 't' ? SCAN_TRUE : *start == 'f' ? SCAN_FALSE : SCAN_NUMBER;
    }
    out->text = text_slice(start, (size_t)(at - start));
    return at;
}

struct scan_cursor scan_cursor_of(struct text container)
{
    if (container.length < 2) return (struct scan_cursor){.at = container.data, .end = container.data};
    /* Exclude the brackets. */
    return (struct scan_cursor){.at = container.data + 1, .end = container.data + container.length - 1};
}

static const char *cursor_start(const struct scan_cursor *cursor)
{
    const char *at = skip_whitespace(cursor->at, cursor->end);
    if (at < cursor->end && *at == ',') at = skip_whitespace(at + 1, cursor->end);
    return at;
}

bool scan_next_element(struct scan_cursor *cursor, struct scan_value *value)
{
    const char *at = read_value(cursor_start(cursor), cursor->end, value);
    if (at == NULL) return false;
    cursor->at = at;
    return true;
}

bool scan_next_member(struct scan_cursor *cursor, struct scan_value *key, struct scan_value *value)
{
    const char *at = read_value(cursor_start(cursor), cursor->end, key);
    if (at == NULL) return false;
    at = skip_whitespace(at, cursor->end);
    at = read_value(skip_whitespace(at + 1, cursor->end), cursor->end, value);
    if (at == NULL) return false;
    cursor->at = at;
    return true;
}

struct scan_value scan_member(struct text object, struct text name)
{
    struct scan_value found = {.kind = SCAN_MISSING}, key, value;
    struct scan_cursor cursor = scan_cursor_of(object);
    while (scan_next_member(&cursor, &key, &value))
        if (scan_text_equal(&key, name)) found = value;
    return found;
}

struct scan_value scan_path(const struct scan_value *from, const struct text *segments, uint32_t segments_count)
{
    struct scan_value at = *from;
    for (uint32_t i = 1; i < segments_count; i++) {
        if (at.kind != SCAN_OBJECT) return (struct scan_value){.kind = SCAN_MISSING};
        at = scan_member(at.text, segments[i]);
    }
    return at;
}

/* ---- Escape sequences ---- */
static uint32_t read_hex4(const char *at)
{
    uint32_t value = 0;
    for (int i = 0; i < 4; i++) {
        char c = at[i];
        value = value * 16 + (uint32_t)(c <= '9' ? c - '0' : (c | 0x20) - 'a' + 10);
    }
    return value;
}

static bool is_between(uint32_t value, uint32_t low, uint32_t high)
{
    return value >= low && value <= high;
}

/* Decodes the escape sequence at *at into `out` and advances *at past it. Returns the number of bytes written. */
static size_t decode_escape(const char **at, const char *end, char *out)
{
    char c = (*at)[1];
    if (c != 'u') {
        *at += 2;
        *out = c == 'n' ? '\n' : c == 't' ? '\t' : c == 'r' ? '\r' : c == 'b' ? '\b' : c == 'f' ? '\f' : c;
        return 1;
    }
    uint32_t point = read_hex4(*at + 2);
    *at += 6;
    if (is_between(point, 0xd800, 0xdbff) && end - *at >= 6 && (*at)[0] == '\\' && (*at)[1] == 'u' &&
        is_between(read_hex4(*at + 2), 0xdc00, 0xdfff)) {
        point = 0x10000 + ((point - 0xd800) << 10) + (read_hex4(*at + 2) - 0xdc00);
        *at += 6;
    }
    return utf8_encode(is_between(point, 0xd800, 0xdfff) ? 0xfffd : point, out);
}

size_t scan_unescape(struct text escaped, char *out)
{
    const char *at = escaped.data, *end = escaped.data + escaped.length;
    size_t length = 0;
    while (at < end) {
        if (*at == '\\')
            length += decode_escape(&at, end, out + length);
        else
            out[length++] = *at++;
    }
    return length;
}

bool scan_text_equal(const struct scan_value *string, struct text other)
{
    if (string->kind == SCAN_STRING) return text_equal(string->text, other);
    const char *at = string->text.data, *end = at + string->text.length;
    size_t done = 0;
    while (at < end) {
        char piece[4] = {*at};
        size_t length = 1;
        if (*at == '\\')
            length = decode_escape(&at, end, piece);
        else
            at++;
        if (other.length - done < length || memcmp(other.data + done, piece, length) != 0) return false;
        done += length;
    }
    return done == other.length;
}

size_t scan_compact(struct text source, char *out)
{
    size_t length = 0;
    bool is_string = false;
    for (size_t i = 0; i < source.length; i++) {
        char c = source.data[i];
        if (!is_string && (c == ' ' || c == '\n' || c == '\t' || c == '\r')) continue;
        out[length++] = c;
        if (c == '"') is_string = !is_string;
        if (is_string && c == '\\' && i + 1 < source.length) out[length++] = source.data[++i];
    }
    return length;
}
