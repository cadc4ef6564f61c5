/* Single-pass JSON validator with an explicit stack of at most LIMIT_JSON_DEPTH_MAX containers. The keys of all open
 * objects share one array, with the innermost object last. When an object ends, its keys are sorted to find duplicates.
 * Unlike hashing, sorting is not vulnerable to crafted key collisions. */
#include "common/json/validate.h"

#include "common/base/arena.h"
#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/base/utf8.h"
#include "common/json/number.h"
#include "common/json/scan.h"

#define KEYS_PAIRWISE_MAX 12u /* Objects with up to this many keys are checked pairwise, without sorting. */

struct key {
    struct text decoded; /* Points into the source, or into the arena if the key has escapes. */
    const char *at; /* Position of the key's opening quote. */
};

struct container {
    char closer; /* The expected closing bracket, '}' or ']'. */
    size_t keys_before; /* Value of keys_count when the container was opened. */
};

struct validator {
    const char *start;
    const char *at;
    const char *end;
    uint32_t nodes;
    uint32_t nodes_max;
    uint32_t depth;
    struct container stack[LIMIT_JSON_DEPTH_MAX];
    struct key *keys;
    size_t keys_count;
    size_t keys_capacity;
    struct arena decoded;
    const char *failed_at;
    const char *message;
};

static int fail_at(struct validator *v, const char *at, int rc, const char *message)
{
    v->failed_at = at;
    v->message = message;
    return rc;
}

static int fail(struct validator *v, const char *message)
{
    return fail_at(v, v->at, ERR_PARSE, v->at == v->end ? "unexpected end of input" : message);
}

static void skip_whitespace(struct validator *v)
{
    while (v->at < v->end && (*v->at == ' ' || *v->at == '\n' || *v->at == '\t' || *v->at == '\r')) v->at++;
}

static char peek(const struct validator *v)
{
    return v->at < v->end ? *v->at : '\0';
}

/* ---- Strings ---- */
/* Reads the four hexadecimal digits of a \u escape. */
static int read_hex4(struct validator *v, uint32_t *unit)
{
    uint32_t value = 0;
    for (int i = 0; i < 4; i++, v->at++) {
        int digit = v->at < v->end ? hex_value(*v->at) : -1;
        if (digit < 0) return fail(v, "expected four hexadecimal digits");
        value = value << 4 | (uint32_t)digit;
    }
    *unit = value;
    return 0;
}

/* Validates a Unicode escape or surrogate pair, starting after the "\u". */
static int read_code_point(struct validator *v)
{
    const char *begin = v->at - 2;
    uint32_t high, low = 0;
    int rc = read_hex4(v, &high);
    if (rc != 0) return rc;
    if (high == 0) return fail_at(v, begin, ERR_PARSE, "the character NUL is not allowed");
    if (high < 0xd800 || high > 0xdfff) return 0;
    if (high > 0xdbff || v->end - v->at < 2 || v->at[0] != '\\' || v->at[1] != 'u')
        return fail_at(v, begin, ERR_PARSE, "unpaired surrogate");
    v->at += 2;
    rc = read_hex4(v, &low);
    if (rc != 0) return rc;
    return low < 0xdc00 || low > 0xdfff ? fail_at(v, begin, ERR_PARSE, "unpaired surrogate") : 0;
}

/* Validates an escape sequence, starting at its backslash. */
static int read_escape(struct validator *v)
{
    v->at++;
    char c = peek(v);
    if (c == '\0' || strchr("\"\\/bfnrtu", c) == NULL) return fail(v, "invalid escape");
    v->at++;
    return c == 'u' ? read_code_point(v) : 0;
}

static int read_plain(struct validator *v)
{
    unsigned char c = (unsigned char)*v->at;
    if (c < 0x20) return fail(v, "control character in a string");
    size_t bytes = utf8_length(v->at, v->end);
    if (bytes == 0) return fail(v, "invalid UTF-8");
    v->at += bytes;
    return 0;
}

/* Validates a string, starting at its opening quote. */
static int read_string(struct validator *v, bool *has_escapes)
{
    *has_escapes = false;
    for (v->at++; v->at < v->end && *v->at != '"';) {
        if (v->end - v->at >= 8 && json_are_plain(v->at)) {
            v->at += 8;
            continue;
        }
        *has_escapes |= *v->at == '\\';
        int rc = *v->at == '\\' ? read_escape(v) : read_plain(v);
        if (rc != 0) return rc;
    }
    if (v->at == v->end) return fail(v, "");
    v->at++;
    return 0;
}

/* Unescapes the content of a validated string into the arena. */
static struct text decode(struct validator *v, struct text quoted)
{
    char *out = arena_alloc(&v->decoded, quoted.length);
    return text_slice(out, scan_unescape(quoted, out));
}

/* ---- Object keys ---- */
static void keys_push(struct validator *v, struct key key)
{
    if (v->keys_count == v->keys_capacity) {
        v->keys_capacity = v->keys_capacity == 0 ? 32 : v->keys_capacity * 2;
        v->keys = mem_realloc_array(v->keys, v->keys_capacity, sizeof *v->keys);
    }
    v->keys[v->keys_count++] = key;
}

/* Reads a key and its colon. */
static int read_key(struct validator *v)
{
    skip_whitespace(v);
    if (peek(v) != '"') return fail(v, "expected a key in double quotes");
    const char *quote = v->at;
    bool has_escapes;
    int rc = read_string(v, &has_escapes);
    if (rc != 0) return rc;
    struct text content = text_slice(quote + 1, (size_t)(v->at - quote) - 2);
    keys_push(v, (struct key){.decoded = has_escapes ? decode(v, content) : content, .at = quote});
    skip_whitespace(v);
    if (peek(v) != ':') return fail(v, "expected ':'");
    v->at++;
    return 0;
}

static int compare_keys(const void *a, const void *b)
{
    const struct key *left = a, *right = b;
    int order = text_compare(left->decoded, right->decoded);
    if (order != 0) return order;
    return left->at < right->at ? -1 : left->at > right->at;
}

/* Fast path for small objects. Returns true if there are few keys and all are distinct. */
static bool is_small_and_distinct(const struct key *keys, size_t count)
{
    if (count > KEYS_PAIRWISE_MAX) return false;
    for (size_t i = 1; i < count; i++)
        for (size_t k = 0; k < i; k++)
            if (keys[i].decoded.length == keys[k].decoded.length && text_equal(keys[i].decoded, keys[k].decoded))
                return false;
    return true;
}

/* Reports the first duplicate key in source order, if any. */
static int check_keys(struct validator *v, struct key *keys, size_t count)
{
    const char *duplicate_at = NULL;
    if (is_small_and_distinct(keys, count)) return 0;
    qsort(keys, count, sizeof *keys, compare_keys);
    for (size_t i = 1; i < count; i++) {
        if (!text_equal(keys[i - 1].decoded, keys[i].decoded)) continue;
        if (duplicate_at == NULL || keys[i].at < duplicate_at) duplicate_at = keys[i].at;
    }
    return duplicate_at == NULL ? 0 : fail_at(v, duplicate_at, ERR_EXISTS, "duplicate key");
}

/* ---- Values ---- */
static void skip_digits(struct validator *v)
{
    while (v->at < v->end && *v->at >= '0' && *v->at <= '9') v->at++;
}

static int read_digits(struct validator *v)
{
    const char *begin = v->at;
    skip_digits(v);
    return v->at == begin ? fail(v, "expected a digit") : 0;
}

static int read_number(struct validator *v)
{
    const char *begin = v->at;
    if (*v->at == '-') v->at++;
    const char *first = v->at;
    int rc = read_digits(v);
    if (rc == 0 && *first == '0' && v->at - first > 1)
        rc = fail_at(v, first, ERR_PARSE, "a number must not start with 0");
    if (rc == 0 && peek(v) == '.') {
        v->at++;
        rc = read_digits(v);
    }
    if (rc == 0 && (peek(v) == 'e' || peek(v) == 'E')) {
        v->at++;
        if (peek(v) == '+' || peek(v) == '-') v->at++;
        rc = read_digits(v);
    }
    if (rc == 0 && (size_t)(v->at - begin) > JSON_NUMBER_BYTES_MAX)
        rc = fail_at(v, begin, ERR_PARSE, "number is longer than 63 characters");
    if (rc != 0) return rc;
    struct number number = number_parse(text_slice(begin, (size_t)(v->at - begin)));
    return number.kind == NUMBER_OVERFLOW ? fail_at(v, begin, ERR_PARSE, "number out of range") : 0;
}

static int read_literal(struct validator *v, const char *word)
{
    if (!text_starts_with(text_slice(v->at, (size_t)(v->end - v->at)), word)) return fail(v, "expected a value");
    v->at += strlen(word);
    return 0;
}

static int open_container(struct validator *v, char closer)
{
    if (v->depth == LIMIT_JSON_DEPTH_MAX) return fail_at(v, v->at, ERR_TOO_DEEP, "nested too deeply");
    v->stack[v->depth++] = (struct container){.closer = closer, .keys_before = v->keys_count};
    v->at++;
    return 0;
}

static int close_container(struct validator *v)
{
    const struct container *top = &v->stack[--v->depth];
    v->at++;
    if (v->keys_count == top->keys_before) return 0;
    int rc = check_keys(v, v->keys + top->keys_before, v->keys_count - top->keys_before);
    v->keys_count = top->keys_before;
    return rc;
}

/* Reads a scalar or the opening bracket of a container. */
static int read_value(struct validator *v)
{
    bool has_escapes;
    skip_whitespace(v);
    if (v->nodes++ == v->nodes_max) return fail_at(v, v->at, ERR_TOO_BIG, "too many values");
    switch (peek(v)) {
    case '{': return open_container(v, '}');
    case '[': return open_container(v, ']');
    case '"': return read_string(v, &has_escapes);
    case 't': return read_literal(v, "true");
    case 'f': return read_literal(v, "false");
    case 'n': return read_literal(v, "null");
    case '-':
    case '0':
    case '1':
    case '2':
    case '3':
    case '4':
    case '5':
    case '6':
    case '7':
    case '8':
    case '9': return read_number(v);
    default: return fail(v, "expected a value");
    }
}

/* Consumes the closing brackets after a value. If another value follows, sets *has_next and consumes the comma and any
 * key. */
static int read_after_value(struct validator *v, bool *has_next)
{
    *has_next = false;
    while (v->depth > 0) {
        char closer = v->stack[v->depth - 1].closer;
        skip_whitespace(v);
        if (peek(v) == ',') {
            v->at++;
            *has_next = true;
            return closer == '}' ? read_key(v) : 0;
        }
        if (peek(v) != closer) return fail(v, closer == '}' ? "expected ',' or '}'" : "expected ',' or ']'");
        int rc = close_container(v);
        if (rc != 0) return rc;
    }
    return 0;
}

/* Advances to the next value after a scalar or an opening bracket. Clears *has_next at the end of the document. */
static int read_next(struct validator *v, uint32_t depth_before, bool *has_next)
{
    if (v->depth > depth_before) {
        char closer = v->stack[v->depth - 1].closer;
        skip_whitespace(v);
        *has_next = true;
        if (peek(v) != closer) return closer == '}' ? read_key(v) : 0;
        int rc = close_container(v);
        if (rc != 0) return rc;
    }
    return read_after_value(v, has_next);
}

static int read_document(struct validator *v)
{
    bool has_next = true;
    while (has_next) {
        uint32_t depth_before = v->depth;
        int rc = read_value(v);
        if (rc == 0) rc = read_next(v, depth_before, &has_next);
        if (rc != 0) return rc;
    }
    skip_whitespace(v);
    return v->at == v->end ? 0 : fail(v, "unexpected text after the value");
}

static void locate(const struct validator *v, struct json_error *why)
{
    const char *line_start = v->start;
    *why = (struct json_error){.line = 1, .message = v->message};
    for (const char *at = v->start; at < v->failed_at; at++) {
        if (*at != '\n') continue;
        why->line++;
        line_start = at + 1;
    }
    why->column = (uint32_t)(v->failed_at - line_start) + 1;
}

int json_validate(struct text source, uint32_t nodes_max, struct json_error *why)
{
    const char *start = source.data == NULL ? "" : source.data;
    struct validator v = {.start = start, .at = start, .end = start + source.length, .nodes_max = nodes_max};
    int rc = read_document(&v);
    if (rc != 0 && why != NULL) locate(&v, why);
    free(v.keys);
    arena_free(&v.decoded);
    return rc;
}
