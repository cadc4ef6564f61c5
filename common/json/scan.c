/* The strict parser for scan.h. It validates untrusted JSON and stops at the first error. It does not recurse, but
 * tracks nesting with one bit per level (object or array). Most of the time is spent in strings, so they are scanned 16
 * or 8 bytes at a time. */
#include "common/json/scan.h"

#ifdef __SSE2__
#include <emmintrin.h>
#endif

#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/base/utf8.h"
#include "common/json/number.h"
#include "common/json/scan_keys.h"
#include "common/json/shape.h"

/* ---- Field name lookup ---- */
static uint32_t name_hash(const char *name, size_t length)
{
    uint32_t first = (unsigned char)name[0], middle = (unsigned char)name[length / 2],
             last = (unsigned char)name[length - 1];
    return (uint32_t)length * 0x9e3779b1u ^ first * 0x85ebca6bu ^ middle * 0xc2b2ae35u ^ last * 0x27d4eb2fu;
}

static uint32_t name_slot(uint32_t hash)
{
    return hash ^ hash >> 15;
}

static void set_shapes(struct scan_keys *keys, uint32_t values_count)
{
    struct shapes *shapes = shapes_create(values_count, NULL);
    keys->reader = (struct scan_reader){.find = shapes->vectors->find, .shapes = shapes};
}

struct scan_keys *scan_keys_create(const struct text *names, uint32_t count)
{
    struct scan_keys *keys = mem_zalloc(sizeof *keys);
    uint32_t slots_count = 8;
    while (slots_count < count * 2 + 2) slots_count *= 2;
    keys->count = count;
    keys->mask = slots_count - 1;
    set_shapes(keys, count);
    keys->slots = mem_zalloc_array(slots_count, sizeof *keys->slots);
    keys->names = mem_zalloc_array(count + 1, sizeof *keys->names);
    for (uint32_t i = 0; i < count; i++) {
        keys->names[i] = text_slice(mem_strndup(names[i].data, names[i].length), names[i].length);
        if (names[i].length > keys->name_bytes_max) keys->name_bytes_max = (uint32_t)names[i].length;
        if (names[i].length == 0) continue; /* The empty name cannot be hashed, so it is found by linear search. */
        uint32_t slot = name_slot(name_hash(names[i].data, names[i].length)) & keys->mask;
        while (keys->slots[slot] != 0) slot = (slot + 1) & keys->mask;
        keys->slots[slot] = i + 1;
    }
    return keys;
}

void scan_keys_free(struct scan_keys *keys)
{
    if (keys == NULL) return;
    for (uint32_t i = 0; i < keys->count; i++) free((char *)(uintptr_t)keys->names[i].data);
    free(keys->names);
    free(keys->slots);
    free(keys->shared.indexes);
    shapes_free(keys->reader.shapes);
    free(keys);
}

void scan_keys_add_paths(struct scan_keys *keys, const struct scan_path *paths, uint32_t count)
{
    keys->paths = paths;
    keys->paths_count = count;
    shapes_free(keys->reader.shapes);
    set_shapes(keys, keys->count + count);
}

uint32_t scan_keys_count(const struct scan_keys *keys)
{
    return keys->count + keys->paths_count;
}

static uint32_t find_linear(const struct scan_keys *keys, const struct scan_value *key)
{
    for (uint32_t i = 0; i < keys->count; i++)
        if (scan_text_equal(key, keys->names[i])) return i;
    return UINT32_MAX;
}

#define KEYS_COMPARED_MAX 4u

static uint32_t find_among_few(const struct scan_keys *keys, const struct text *key)
{
    for (uint32_t i = 0; i < keys->count; i++) {
        const struct text *name = &keys->names[i];
        if (name->length == key->length && name->data[0] == key->data[0] &&
            memcmp(name->data, key->data, name->length) == 0)
            return i;
    }
    return UINT32_MAX;
}

static uint32_t find_hashed(const struct scan_keys *keys, struct text key)
{
    uint32_t slot = name_slot(name_hash(key.data, key.length)) & keys->mask;
    for (; keys->slots[slot] != 0; slot = (slot + 1) & keys->mask) {
        const struct text *name = &keys->names[keys->slots[slot] - 1];
        if (name->length == key.length && memcmp(name->data, key.data, name->length) == 0) return keys->slots[slot] - 1;
    }
    return UINT32_MAX;
}

#define ESCAPED_PER_BYTE 6u /* Longest escape sequence per decoded byte, as in \u0041. */

/* Looks up a key that contains escapes. The key is decoded first so that the hash table can be used. A key longer than
 * the fully escaped form of the longest name cannot match. */
static uint32_t find_escaped(const struct scan_keys *keys, const struct scan_value *key)
{
    char name[ESCAPED_PER_BYTE * LIMIT_VPL_IDENTIFIER_BYTES_MAX];
    if (key->text.length > (size_t)ESCAPED_PER_BYTE * keys->name_bytes_max) return UINT32_MAX;
    if (key->text.length > sizeof name) return find_linear(keys, key);
    size_t length = scan_unescape(key->text, name);
    return length == 0 ? find_linear(keys, key) : find_hashed(keys, text_slice(name, length));
}

static uint32_t find_key(const struct scan_keys *keys, const struct scan_value *key)
{
    if (keys->count == 0) return UINT32_MAX;
    if (key->kind == SCAN_ESCAPED) return find_escaped(keys, key);
    if (key->text.length == 0) return find_linear(keys, key);
    return keys->count <= KEYS_COMPARED_MAX ? find_among_few(keys, &key->text) : find_hashed(keys, key->text);
}

/* ---- Strings ---- */
#define EVERY_BYTE UINT64_C(0x0101010101010101)
#define TOP_BITS UINT64_C(0x8080808080808080)

/* Sets the top bit of the lowest zero byte. Higher bytes may be false positives. */
static uint64_t bytes_zero(uint64_t word)
{
    return (word - EVERY_BYTE) & ~word & TOP_BITS;
}

/* Sets the top bit of the lowest byte that is a quote, backslash or control character. */
static uint64_t bytes_special(uint64_t word)
{
    uint64_t control = (word - EVERY_BYTE * 0x20) & ~word & TOP_BITS;
    return control | bytes_zero(word ^ EVERY_BYTE * '"') | bytes_zero(word ^ EVERY_BYTE * '\\');
}

static uint64_t load_word(const char *at) /* Loads eight bytes in little-endian order. */
{
    uint64_t word;
    memcpy(&word, at, 8);
#if __BYTE_ORDER__ == __ORDER_BIG_ENDIAN__
    word = __builtin_bswap64(word);
#endif
    return word;
}

static const char *skip_plain(const char *at, const char *end)
{
#ifdef __SSE2__
    const __m128i quotes = _mm_set1_epi8('"'), escapes = _mm_set1_epi8('\\'), controls = _mm_set1_epi8(0x1f);
    for (; end - at >= 16; at += 16) {
        __m128i v = _mm_loadu_si128((const __m128i *)(const void *)at),
                control = _mm_cmpeq_epi8(_mm_min_epu8(v, controls), v);
        unsigned stops = (unsigned)_mm_movemask_epi8(
            _mm_or_si128(control, _mm_or_si128(_mm_cmpeq_epi8(v, quotes), _mm_cmpeq_epi8(v, escapes))));
        if (stops != 0) return at + __builtin_ctz(stops);
    }
#endif
    while (end - at >= 8) {
        uint64_t stops = bytes_special(load_word(at));
        if (stops != 0) return at + (__builtin_ctzll(stops) >> 3);
        at += 8;
    }
    while (at < end && *at != '"' && *at != '\\' && (unsigned char)*at >= 0x20) at++;
    return at;
}

/* Skips the escape sequence whose backslash is at `at`. Returns NULL if the sequence is invalid. */
static const char *skip_escape(const char *at, const char *end)
{
    if (end - at < 2) return NULL;
    switch (at[1]) {
    case '"':
    case '\\':
    case '/':
    case 'b':
    case 'f':
    case 'n':
    case 'r':
    case 't': return at + 2;
    case 'u':
        if (end - at < 6) return NULL;
        for (int i = 2; i < 6; i++)
            if (hex_value(at[i]) < 0) return NULL;
        return at + 6;
    default: return NULL;
    }
}

/* Reads a string, starting after its opening quote. Returns the position after the closing quote, or NULL if the string
 * is invalid or unterminated. */
static const char *read_string(const char *at, const char *end, struct scan_value *out)
{
    const char *start = at;
    out->kind = SCAN_STRING;
    for (;;) {
        at = skip_plain(at, end);
        if (at == end || (unsigned char)*at < 0x20) return NULL;
        if (*at == '"') break;
        out->kind = SCAN_ESCAPED;
        at = skip_escape(at, end);
        if (at == NULL) return NULL;
    }
    out->text = text_slice(start, (size_t)(at - start));
    return at + 1;
}

bool scan_is_string(const char *at, const char *quote, bool *has_escapes)
{
    struct scan_value string;
    if (read_string(at, quote + 1, &string) != quote + 1 || !text_is_utf8(string.text)) return false;
    *has_escapes |= string.kind == SCAN_ESCAPED;
    return true;
}

static inline const char *skip_whitespace(const char *at, const char *end)
{
    while (at < end && (unsigned char)*at <= ' ' && (*at == ' ' || *at == '\n' || *at == '\t' || *at == '\r')) at++;
    return at;
}

/* ---- Strict parser ---- */
struct parser {
    const char *at;
    const char *end;
    enum scan_status status; /* The first error, or SCAN_OK. */
};

static bool fail(struct parser *s, enum scan_status status)
{
    s->status = status;
    return false;
}

static bool read_literal(struct parser *s, const char *word, size_t length, enum scan_kind kind, struct scan_value *out)
{
    if ((size_t)(s->end - s->at) < length || memcmp(s->at, word, length) != 0) return fail(s, SCAN_MALFORMED);
    *out = (struct scan_value){.text = text_slice(s->at, length), .kind = kind};
    s->at += length;
    return true;
}

static bool read_scalar(struct parser *s, struct scan_value *out)
{
    if (s->at == s->end) return fail(s, SCAN_MALFORMED);
    switch (*s->at) {
    case '"': {
        const char *after = read_string(s->at + 1, s->end, out);
        if (after == NULL) return fail(s, SCAN_MALFORMED);
        s->at = after;
        return true;
    }
    case 'n': return read_literal(s, "null", 4, SCAN_NULL, out);
    case 't': return read_literal(s, "true", 4, SCAN_TRUE, out);
    case 'f': return read_literal(s, "false", 5, SCAN_FALSE, out);
    default: break;
    }
    size_t length = number_length(s->at, s->end);
    if (length == 0) return fail(s, SCAN_MALFORMED);
    *out = (struct scan_value){.text = text_slice(s->at, length), .kind = SCAN_NUMBER};
    s->at += length;
    return true;
}

/* Reads a field name and its colon. The caller must skip leading whitespace. */
static bool read_key(struct parser *s, struct scan_value *key)
{
    if (s->at == s->end || *s->at != '"') return fail(s, SCAN_MALFORMED);
    const char *at = read_string(s->at + 1, s->end, key);
    if (at == NULL) return fail(s, SCAN_MALFORMED);
    if (at < s->end && *at != ':') at = skip_whitespace(at, s->end);
    if (at == s->end || *at != ':') return fail(s, SCAN_MALFORMED);
    s->at = skip_whitespace(at + 1, s->end);
    return true;
}

/* Consumes the closing brackets after a value, then the comma and, in an object, the next key. Returns false on error
 * or when the outermost container has ended (*depth is 0). */
static bool close_containers(struct parser *s, uint64_t *objects, uint32_t *depth)
{
    struct scan_value key;
    for (;;) {
        s->at = skip_whitespace(s->at, s->end);
        if (s->at == s->end) return fail(s, SCAN_MALFORMED);
        bool is_object = *objects & 1;
        char c = *s->at++;
        if (c == ',') {
            s->at = skip_whitespace(s->at, s->end);
            return !is_object || read_key(s, &key);
        }
        if (c != (is_object ? '}' : ']')) return fail(s, SCAN_MALFORMED);
        *objects >>= 1;
        if (--*depth == 0) return false;
    }
}

/* Consumes consecutive opening brackets. Returns true if a scalar must follow, and false on error or at an empty
 * container. */
static bool open_containers(struct parser *s, uint64_t *objects, uint32_t *depth, uint32_t depth_max, bool *is_empty)
{
    struct scan_value key;
    *is_empty = false;
    while (s->at < s->end && (*s->at == '{' || *s->at == '[')) {
        bool is_object = *s->at == '{';
        if (*depth == depth_max) return fail(s, SCAN_TOO_DEEP);
        *objects = *objects << 1 | is_object;
        (*depth)++;
        s->at = skip_whitespace(s->at + 1, s->end);
        *is_empty = s->at < s->end && *s->at == (is_object ? '}' : ']');
        if (*is_empty) return false;
        if (is_object && !read_key(s, &key)) return false;
    }
    return true;
}

static bool read_container(struct parser *s, uint32_t depth_max, struct scan_value *out)
{
    const char *start = s->at;
    uint64_t objects = 0;
    uint32_t depth = 0;
    do {
        bool is_empty;
        struct scan_value scalar;
        if (open_containers(s, &objects, &depth, depth_max, &is_empty)) {
            if (!read_scalar(s, &scalar)) return false;
        } else if (!is_empty) {
            return false;
        }
    } while (close_containers(s, &objects, &depth));
    if (s->status != SCAN_OK) return false;
    *out = (struct scan_value){.text = text_slice(start, (size_t)(s->at - start)),
                               .kind = *start == '{' ? SCAN_OBJECT : SCAN_ARRAY};
    return true;
}

/* Reads the value at s->at, allowing `depth_max` levels of nesting. The limit is at most 64, because the nesting stack
 * is one 64-bit word. */
static inline bool read_value(struct parser *s, uint32_t depth_max, struct scan_value *out)
{
    bool is_container = s->at < s->end && (*s->at == '{' || *s->at == '[');
    return is_container ? read_container(s, depth_max, out) : read_scalar(s, out);
}

static bool is_ascii(struct text source)
{
    const char *at = source.data;
    size_t left = source.length;
    uint64_t seen = 0, word;
    for (; left >= 8; left -= 8, at += 8) {
        memcpy(&word, at, 8);
        seen |= word;
    }
    for (; left > 0; left--) seen |= (unsigned char)*at++;
    return (seen & TOP_BITS) == 0;
}

static enum scan_status check_encoding(struct text source)
{
    return is_ascii(source) || text_is_utf8(source) ? SCAN_OK : SCAN_NOT_UTF8;
}

static enum scan_status check_bytes(struct text source)
{
    return source.length > LIMIT_PAYLOAD_BYTES_MAX ? SCAN_TOO_LARGE : check_encoding(source);
}

enum scan_status scan_document(struct text source, struct scan_value *out)
{
    return source.length > LIMIT_PAYLOAD_BYTES_MAX ? SCAN_TOO_LARGE : scan_large_document(source, out);
}

enum scan_status scan_large_document(struct text source, struct scan_value *out)
{
    struct parser s = {.at = source.data, .end = source.data + source.length, .status = check_encoding(source)};
    if (s.status != SCAN_OK) return s.status;
    s.at = skip_whitespace(s.at, s.end);
    struct scan_value value;
    if (!read_value(&s, LIMIT_PAYLOAD_DEPTH_MAX, &value)) return s.status;
    if (skip_whitespace(s.at, s.end) != s.end) return SCAN_MALFORMED;
    *out = value;
    return SCAN_OK;
}

/* ---- Events ---- */
struct top_level { /* The top-level fields that determine the event type and whether the message is an envelope. */
    struct scan_value event_type;
    struct scan_value type;
    struct scan_value data;
    struct scan_value timestamp;
    uint32_t members;
    bool has_others;
};

static void top_level_record(struct top_level *top, const struct scan_value *key, const struct scan_value *value)
{
    struct scan_value *slot = NULL;
    if (key->kind == SCAN_STRING) {
        const char *name = key->text.data;
        switch (key->text.length) {
        case 4:
            if (memcmp(name, "type", 4) == 0)
                slot = &top->type;
            else if (memcmp(name, "data", 4) == 0)
                slot = &top->data;
            break;
        case 9:
            if (memcmp(name, "timestamp", 9) == 0) slot = &top->timestamp;
            break;
        case 10:
            if (memcmp(name, "event_type", 10) == 0) slot = &top->event_type;
            break;
        default: break;
        }
    } else {
        slot = scan_text_equal(key, TEXT("event_type"))  ? &top->event_type
               : scan_text_equal(key, TEXT("type"))      ? &top->type
               : scan_text_equal(key, TEXT("data"))      ? &top->data
               : scan_text_equal(key, TEXT("timestamp")) ? &top->timestamp
                                                         : NULL;
    }
    if (slot == NULL)
        top->has_others = true;
    else
        *slot = *value;
}

static bool is_name(const struct scan_value *value)
{
    return (value->kind == SCAN_STRING || value->kind == SCAN_ESCAPED) && value->text.length > 0;
}

/* Reads the fields of the outermost object, starting after its opening brace. */
static bool read_members(struct parser *s, const struct scan_keys *keys, struct top_level *top,
                         struct scan_value *values)
{
    s->at = skip_whitespace(s->at, s->end);
    if (s->at < s->end && *s->at == '}') return true;
    for (;;) {
        struct scan_value key, value;
        if (!read_key(s, &key) || !read_value(s, LIMIT_PAYLOAD_DEPTH_MAX - 1, &value)) return false;
        if (++top->members > LIMIT_PAYLOAD_FIELDS_MAX) return fail(s, SCAN_TOO_LARGE);
        top_level_record(top, &key, &value);
        uint32_t index = find_key(keys, &key);
        if (index != UINT32_MAX) values[index] = value;
        if (s->at < s->end && *s->at != ',' && *s->at != '}') s->at = skip_whitespace(s->at, s->end);
        if (s->at == s->end || (*s->at != ',' && *s->at != '}')) return fail(s, SCAN_MALFORMED);
        if (*s->at == '}') return true;
        s->at = skip_whitespace(s->at + 1, s->end);
    }
}

static void clear_values(const struct scan_keys *keys, struct scan_value *values)
{
    for (uint32_t i = 0; i < keys->count; i++) values[i].kind = SCAN_MISSING;
    for (uint32_t i = 0; i < keys->paths_count; i++) values[keys->count + i].kind = SCAN_UNREAD;
}

static enum scan_status read_envelope(const struct scan_keys *keys, const struct top_level *top,
                                      struct scan_event *event, struct scan_value *values)
{
    clear_values(keys, values);
    event->is_envelope = true;
    event->body = top->data.text;
    event->timestamp = top->timestamp;
    struct scan_cursor cursor = scan_cursor_of(event->body);
    struct scan_value key, value;
    for (uint32_t members = 1; scan_next_member(&cursor, &key, &value); members++) {
        if (members > LIMIT_PAYLOAD_FIELDS_MAX) return SCAN_TOO_LARGE;
        if (scan_text_equal(&key, TEXT("timestamp"))) event->timestamp.kind = SCAN_MISSING;
        uint32_t index = find_key(keys, &key);
        if (index != UINT32_MAX) values[index] = value;
    }
    if (event->timestamp.kind == SCAN_MISSING) return SCAN_OK;
    struct scan_value name = {.kind = SCAN_STRING, .text = TEXT("timestamp")};
    uint32_t index = find_key(keys, &name);
    if (index != UINT32_MAX) values[index] = event->timestamp;
    return SCAN_OK;
}

/* Classifies a payload that is not an object. Returns SCAN_NOT_OBJECT for other valid JSON, and otherwise the parse
 * error. */
static enum scan_status classify_non_object(struct text payload)
{
    struct scan_value value;
    enum scan_status status = scan_document(payload, &value);
    return status == SCAN_OK ? SCAN_NOT_OBJECT : status;
}

static enum scan_status read_object(const struct scan_keys *keys, struct text source, struct top_level *top,
                                    struct text *body, struct scan_value *values)
{
    struct parser s = {.at = source.data, .end = source.data + source.length, .status = check_bytes(source)};
    if (s.status != SCAN_OK) return s.status;
    s.at = skip_whitespace(s.at, s.end);
    if (s.at == s.end || *s.at != '{') return classify_non_object(source);
    const char *start = s.at++;
    top->event_type.kind = top->type.kind = top->data.kind = top->timestamp.kind = SCAN_MISSING;
    top->members = 0;
    top->has_others = false;
    clear_values(keys, values);
    if (!read_members(&s, keys, top, values)) return s.status;
    s.at++;
    if (skip_whitespace(s.at, s.end) != s.end) return SCAN_MALFORMED;
    *body = text_slice(start, (size_t)(s.at - start));
    return SCAN_OK;
}

static bool is_empty_string(const struct scan_value *value)
{
    return (value->kind == SCAN_STRING || value->kind == SCAN_ESCAPED) && value->text.length == 0;
}

static enum scan_status read_event(const struct scan_keys *keys, struct text payload, struct top_level *names,
                                   struct scan_event *event, struct scan_value *values)
{
    enum scan_status status = read_object(keys, payload, names, &event->body, values);
    if (status != SCAN_OK) return status;
    event->has_event_type = is_name(&names->event_type);
    event->type = event->has_event_type ? names->event_type : names->type;
    if (!is_name(&event->type)) event->type.kind = SCAN_MISSING;
    event->is_envelope = false;
    event->timestamp.kind = SCAN_MISSING;
    if (names->has_others || names->data.kind != SCAN_OBJECT || event->type.kind == SCAN_MISSING) return SCAN_OK;
    return read_envelope(keys, names, event, values);
}

enum scan_status scan_event_strictly(const struct scan_keys *keys, struct text payload, struct scan_event *event,
                                     struct scan_value *values)
{
    struct top_level names;
    return read_event(keys, payload, &names, event, values);
}

enum scan_status scan_event_slow(struct scan_keys *keys, struct text payload, struct scan_event *event,
                                 struct scan_value *values)
{
    struct top_level names;
    enum scan_status status = read_event(keys, payload, &names, event, values);
    /* Do not cache the shape if a type field is an empty string. A later message with the same shape could have a
     * non-empty string there, which would change its event type. */
    if (status != SCAN_OK || is_empty_string(&names.event_type) || is_empty_string(&names.type) ||
        !shapes_may_learn(keys->reader.shapes))
        return status;
    for (uint32_t i = 0; i < keys->paths_count; i++)
        values[keys->count + i] =
            scan_path(&values[keys->paths[i].field], keys->paths[i].segments, keys->paths[i].segments_count);
    shapes_learn(keys->reader.shapes, payload, event, values);
    return status;
}

enum scan_status scan_fields(const struct scan_keys *keys, struct text source, struct text *body,
                             struct scan_value *values)
{
    struct top_level top;
    return read_object(keys, source, &top, body, values);
}
