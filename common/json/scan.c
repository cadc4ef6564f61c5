/* The strict parser for scan.h. It validates untrusted JSON and stops at the first error. It recurses only into objects
 * with requested fields, and otherwise tracks nesting with one bit per level (object or array). Most of the time is
 * spent in strings, so they are scanned 16 or 8 bytes at a time. */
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
/* Hashes every byte, because tag names such as "line1.motor12.speed" can differ anywhere. */
static inline uint32_t name_hash(uint32_t parent, struct text name)
{
    const uint64_t factor = UINT64_C(0x9e3779b97f4a7c15);
    const unsigned char *at = (const unsigned char *)name.data;
    uint64_t hash = ((uint64_t)parent << 16 ^ name.length) * factor, word = 0;
    size_t left = name.length;
    for (; left > 8; left -= 8, at += 8) {
        memcpy(&word, at, 8);
        hash = (hash ^ hash >> 32 ^ word) * factor;
    }
    if (left >= 4) {
        uint32_t first, last;
        memcpy(&first, at, 4);
        memcpy(&last, at + left - 4, 4);
        word = (uint64_t)last << 32 | first;
    } else if (left > 0) {
        word = (uint64_t)at[0] << 16 | (uint64_t)at[left / 2] << 8 | at[left - 1];
    }
    hash = (hash ^ hash >> 32 ^ word) * factor;
    return (uint32_t)((hash ^ hash >> 32) * factor >> 32);
}

static inline uint64_t name_bit(struct text name)
{
    return UINT64_C(1) << (name.length == 0 ? 0 : name.length * 10 + (unsigned char)name.data[name.length - 1]) % 64;
}

/* Returns the slot of the key, or the empty slot where it belongs. */
static inline uint32_t *find_slot(const struct scan_keys *keys, uint32_t parent, struct text name)
{
    for (uint32_t at = name_hash(parent, name);; at++) {
        uint32_t *slot = &keys->slots[at & keys->mask];
        if (*slot == 0 || (keys->by_id[*slot].parent == parent && text_equal_short(keys->by_id[*slot].name, name)))
            return slot;
    }
}

/* Makes room for the next key, and resets the shape caches, whose shapes do not extract the newest key. */
static void resize(struct scan_keys *keys)
{
    shapes_free(keys->reader.shapes);
    shapes_free(keys->flat_shapes);
    keys->flat_shapes = shapes_create(keys->count, NULL);
    struct shapes *shapes = shapes_create(keys->count, NULL);
    keys->reader = (struct scan_reader){.find = shapes->vectors->find, .shapes = shapes};
    if (keys->count < keys->mask / 4) return;
    keys->mask = keys->mask * 2 | 15;
    free(keys->slots);
    keys->slots = mem_zalloc_array(keys->mask + 1, sizeof *keys->slots);
    keys->by_id = mem_realloc_array(keys->by_id, keys->mask / 4 + 1, sizeof *keys->by_id);
    for (uint32_t id = 1; id <= keys->count; id++) *find_slot(keys, keys->by_id[id].parent, keys->by_id[id].name) = id;
}

uint32_t scan_keys_add(struct scan_keys *keys, uint32_t parent, struct text name)
{
    uint32_t parent_id = parent == SCAN_TOP_LEVEL ? 0 : parent + 1, *slot = find_slot(keys, parent_id, name);
    if (*slot != 0) return *slot - 1;
    *slot = ++keys->count;
    keys->by_id[*slot] =
        (struct scan_key){.name = text_slice(mem_strndup(name.data, name.length), name.length), .parent = parent_id};
    keys->by_id[parent_id].child_bits |= name_bit(name);
    if (name.length > keys->name_bytes_max) keys->name_bytes_max = (uint32_t)name.length;
    resize(keys);
    return keys->count - 1;
}

struct scan_keys *scan_keys_create(const struct text *names, uint32_t count)
{
    struct scan_keys *keys = mem_zalloc(sizeof *keys);
    resize(keys);
    keys->by_id[0] = (struct scan_key){0};
    for (uint32_t i = 0; i < count; i++) INVARIANT(scan_keys_add(keys, SCAN_TOP_LEVEL, names[i]) == i);
    return keys;
}

void scan_keys_free(struct scan_keys *keys)
{
    if (keys == NULL) return;
    for (uint32_t id = 1; id <= keys->count; id++) free((char *)(uintptr_t)keys->by_id[id].name.data);
    free(keys->by_id);
    free(keys->slots);
    free(keys->shared.indexes);
    shapes_free(keys->reader.shapes);
    shapes_free(keys->flat_shapes);
    free(keys);
}

uint32_t scan_keys_index(const struct scan_keys *keys, struct text name)
{
    uint32_t id = *find_slot(keys, 0, name);
    INVARIANT(id != 0);
    return id - 1;
}

uint32_t scan_keys_count(const struct scan_keys *keys)
{
    return keys->count;
}

#define ESCAPED_PER_BYTE 6u /* Longest escape sequence per decoded byte, as in \u0041. */

/* Looks up a key that contains escapes. The key is decoded first so that the hash table can be used. A key longer than
 * the fully escaped form of the longest name cannot match. */
static uint32_t find_escaped(const struct scan_keys *keys, uint32_t parent, const struct scan_value *key)
{
    char name[ESCAPED_PER_BYTE * LIMIT_VPL_IDENTIFIER_BYTES_MAX];
    if (key->text.length > (size_t)ESCAPED_PER_BYTE * keys->name_bytes_max) return 0;
    if (key->text.length <= sizeof name)
        return *find_slot(keys, parent, text_slice(name, scan_unescape(key->text, name)));
    for (uint32_t id = 1; id <= keys->count; id++)
        if (keys->by_id[id].parent == parent && scan_text_equal(key, keys->by_id[id].name)) return id;
    return 0;
}

/* Returns the id of the field `key` in the object with the id `parent`, or 0 if the field is not requested. */
static inline uint32_t find_key(const struct scan_keys *keys, uint32_t parent, const struct scan_value *key)
{
    if (UNLIKELY(key->kind == SCAN_ESCAPED)) return find_escaped(keys, parent, key);
    return keys->by_id[parent].child_bits & name_bit(key->text) ? *find_slot(keys, parent, key->text) : 0;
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
    const struct scan_keys *keys; /* NULL if no fields are extracted. */
    struct scan_value *values;
    bool has_repeated_key; /* A requested field has occurred twice. */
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

/* Reads the object at s->at, whose key has the id `parent`, and stores its requested fields at every depth. `top` is
 * NULL for a nested object. */
static bool read_members(struct parser *s, uint32_t parent, uint32_t depth_max, struct top_level *top,
                         struct scan_value *out)
{
    const char *start = s->at;
    s->at = skip_whitespace(s->at + 1, s->end);
    for (bool has_more = s->at == s->end || *s->at != '}'; has_more;) {
        struct scan_value key, ignored;
        if (!read_key(s, &key)) return false;
        uint32_t id = find_key(s->keys, parent, &key);
        struct scan_value *value = id == 0 ? &ignored : &s->values[id - 1];
        if (id != 0 && UNLIKELY(value->kind != SCAN_MISSING)) s->has_repeated_key = true;
        bool is_parent = id != 0 && s->keys->by_id[id].child_bits != 0 && s->at < s->end && *s->at == '{';
        if (is_parent && depth_max > 1 ? !read_members(s, id, depth_max - 1, NULL, value)
                                       : !read_value(s, depth_max - 1, value))
            return false;
        if (top != NULL && ++top->members > LIMIT_PAYLOAD_FIELDS_MAX) return fail(s, SCAN_TOO_LARGE);
        if (top != NULL) top_level_record(top, &key, value);
        if (s->at < s->end && *s->at != ',' && *s->at != '}') s->at = skip_whitespace(s->at, s->end);
        if (s->at == s->end || (*s->at != ',' && *s->at != '}')) return fail(s, SCAN_MALFORMED);
        has_more = *s->at == ',';
        if (has_more) s->at = skip_whitespace(s->at + 1, s->end);
    }
    *out = (struct scan_value){.text = text_slice(start, (size_t)(++s->at - start)), .kind = SCAN_OBJECT};
    return true;
}

/* The last value of a repeated key wins, so the fields found in its earlier values are removed. Doing so once, at the
 * end, keeps the time linear. */
static void drop_replaced(const struct parser *s)
{
    for (uint32_t i = 0; s->has_repeated_key && i < s->keys->count; i++) {
        uint32_t parent = s->keys->by_id[i + 1].parent;
        if (parent == 0 || s->values[i].kind == SCAN_MISSING) continue;
        const struct scan_value *object = &s->values[parent - 1];
        if (object->kind != SCAN_OBJECT || s->values[i].text.data < object->text.data) s->values[i].kind = SCAN_MISSING;
    }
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
    struct parser s = {source.data, source.data + source.length, check_bytes(source), keys, values, false};
    struct scan_value object;
    if (s.status != SCAN_OK) return s.status;
    s.at = skip_whitespace(s.at, s.end);
    if (s.at == s.end || *s.at != '{') return classify_non_object(source);
    top->event_type.kind = top->type.kind = top->data.kind = top->timestamp.kind = SCAN_MISSING;
    top->members = 0;
    top->has_others = false;
    for (uint32_t i = 0, count = keys->count; i < count; i++) values[i].kind = SCAN_MISSING;
    if (!read_members(&s, 0, LIMIT_PAYLOAD_DEPTH_MAX, top, &object)) return s.status;
    if (skip_whitespace(s.at, s.end) != s.end) return SCAN_MALFORMED;
    drop_replaced(&s);
    *body = object.text;
    return SCAN_OK;
}

static enum scan_status read_envelope(const struct scan_keys *keys, const struct top_level *top,
                                      struct scan_event *event, struct scan_value *values)
{
    struct top_level data;
    enum scan_status status = read_object(keys, top->data.text, &data, &event->body, values);
    event->is_envelope = true;
    if (status != SCAN_OK || data.timestamp.kind != SCAN_MISSING || top->timestamp.kind == SCAN_MISSING) return status;
    event->timestamp = top->timestamp;
    uint32_t id = *find_slot(keys, 0, TEXT("timestamp"));
    if (id == 0) return SCAN_OK;
    values[id - 1] = top->timestamp;
    if (top->timestamp.kind != SCAN_OBJECT) return SCAN_OK;
    struct text text = top->timestamp.text;
    struct parser s = {text.data, text.data + text.length, SCAN_OK, keys, values, false};
    if (read_members(&s, id, LIMIT_PAYLOAD_DEPTH_MAX, NULL, &values[id - 1])) drop_replaced(&s);
    return s.status;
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
    shapes_learn(keys->reader.shapes, payload, event, values);
    return status;
}

enum scan_status scan_fields(struct scan_keys *keys, struct text source, struct text *body, struct scan_value *values)
{
    struct top_level top;
    struct scan_event event = {0};
    enum scan_status status = SCAN_OK;
    if (!shapes_read(keys->flat_shapes, source, &event, values)) {
        status = read_object(keys, source, &top, &event.body, values);
        if (status == SCAN_OK && shapes_may_learn(keys->flat_shapes))
            shapes_learn(keys->flat_shapes, source, &event, values);
    }
    if (status == SCAN_OK) *body = event.body;
    return status;
}
