/* Encodes, decodes and hashes partition keys. */
#include "common/engine/store/key.h"

#include "common/base/limits.h"
#include "common/engine/store/retained.h"
#include "common/engine/value/sort.h"
#include "common/engine/value/value_limits.h"

#define KEY_DEPTH_MAX (2 * LIMIT_PAYLOAD_DEPTH_MAX)

/* Converts an integral float to the equal integer so that both have the same encoding. */
static struct value canonical(struct value v)
{
    if (v.kind == VALUE_UNSET) v = value_of_number(value_text(v)); /* Built events can contain unparsed numbers. */
    return value_narrowed(v);
}

static bool is_key_tag(uint8_t tag)
{
    return tag < VALUE_KINDS && tag != VALUE_UNSET;
}

static void append_tagged(struct bytes_buffer *memory, uint8_t tag, const void *data, size_t length)
{
    uint8_t *at = bytes_buffer_reserve(memory, length + 1);
    *at = tag;
    if (length > 0) memcpy(at + 1, data, length);
    memory->length += length + 1;
}

/* Map fields are sorted by name so that their order does not affect the key. Names are unique. */
static bool is_name_before(const void *a, const void *b)
{
    const struct value_member *x = a, *y = b;
    return text_compare(x->key, y->key) < 0;
}

static void append_length(struct bytes_buffer *memory, size_t length)
{
    uint32_t number = (uint32_t)length;
    bytes_buffer_append(memory, &number, sizeof number);
}

static void append_map(struct work *work, struct bytes_buffer *memory, struct value v)
{
    uint32_t count;
    const struct value_member *members = value_members(work, v, &count);
    struct value_member *sorted = work_alloc(work, (2 * count + 1) * sizeof *sorted);
    if (sorted == NULL)
        count = 0;
    else if (count > 0)
        memcpy(sorted, members, count * sizeof *sorted);
    if (count > 1) sort_stable(sorted, sorted + count, count, sizeof *sorted, is_name_before);
    append_length(memory, count);
    for (uint32_t i = 0; i < count; i++) {
        append_length(memory, sorted[i].key.length);
        bytes_buffer_append(memory, sorted[i].key.data, sorted[i].key.length);
        key_append(work, memory, sorted[i].value);
    }
}

void key_append(struct work *work, struct bytes_buffer *memory, struct value v)
{
    uint32_t count;
    v = canonical(value_if_storable(work, v, memory));
    switch ((enum value_kind)v.kind) {
    case VALUE_NULL:
    case VALUE_UNSET: append_tagged(memory, VALUE_NULL, NULL, 0); return;
    case VALUE_BOOL: append_tagged(memory, VALUE_BOOL, &v.boolean, 1); return;
    case VALUE_INT:
    case VALUE_UINT:
    case VALUE_FLOAT:
    case VALUE_TIMESTAMP:
    case VALUE_DURATION: append_tagged(memory, v.kind, &v.integer, sizeof v.integer); return;
    case VALUE_STRING:
        append_tagged(memory, VALUE_STRING, &v.count, sizeof v.count);
        bytes_buffer_append(memory, v.string, v.count);
        return;
    case VALUE_ARRAY: {
        const struct value *items = value_items(work, v, &count);
        append_tagged(memory, VALUE_ARRAY, &count, sizeof count);
        for (uint32_t i = 0; i < count; i++) key_append(work, memory, items[i]);
        return;
    }
    case VALUE_MAP:
        append_tagged(memory, VALUE_MAP, NULL, 0);
        append_map(work, memory, v);
        return;
    }
    UNREACHABLE();
}

struct key key_of_slow(struct work *work, struct bytes_buffer *memory, struct value v)
{
    memory->length = 0;
    /* A single string needs no length prefix. */
    if (v.kind == VALUE_STRING)
        append_tagged(memory, VALUE_STRING, v.string, v.count);
    else
        key_append(work, memory, v);
    size_t length = memory->length;
    bool needs_original_form =
        (v.kind == VALUE_FLOAT && memory->data[0] != VALUE_FLOAT) || v.kind == VALUE_ARRAY || v.kind == VALUE_MAP;
    if (needs_original_form) value_write(work, v, memory);
    if (memory->length - length > UINT16_MAX) memory->length = length;
    return (struct key){.data = (const char *)memory->data,
                        .length = (uint32_t)length,
                        .extra_length = (uint32_t)(memory->length - length)};
}

__attribute__((noinline)) static struct value original_value(struct work *work, struct key key)
{
    struct bytes written = bytes_of(key.data + key.length, key.extra_length);
    struct value v;
    return value_read(work, &written, &v) ? v : value_null();
}

struct value key_value(struct work *work, struct key key)
{
    struct value v = {.kind = key.length == 0 ? VALUE_NULL : (uint8_t)key.data[0]};
    int64_t bits = 0;
    if (key.extra_length > 0) return original_value(work, key);
    if (v.kind == VALUE_STRING) return value_string(text_slice(key.data + 1, key.length - 1));
    if (v.kind == VALUE_ARRAY || v.kind == VALUE_MAP) { /* The original form was too long to be stored with the key. */
        work_fault(work, "partition key is too long");
        return value_null();
    }
    if (v.kind == VALUE_BOOL) return value_bool(key.data[1] != 0);
    if (v.kind != VALUE_NULL) memcpy(&bits, key.data + 1, sizeof bits);
    return (struct value){.kind = v.kind, .integer = bits};
}

static bool read_text(struct bytes *in, struct value *out)
{
    uint32_t length;
    struct bytes text;
    if (!bytes_take(in, &length, sizeof length) || !bytes_cut(in, length, &text)) return false;
    *out = value_string(text_slice((const char *)text.data, length));
    return true;
}
static bool read_nested(struct bytes *in, struct value *out, uint32_t depth)
{
    uint8_t kind, is_true;
    uint32_t count;
    struct value part;
    *out = value_null();
    if (depth > KEY_DEPTH_MAX || !bytes_take(in, &kind, 1)) return false;
    switch (kind) {
    case VALUE_NULL: return true;
    case VALUE_STRING: return read_text(in, out);
    case VALUE_BOOL:
        if (!bytes_take(in, &is_true, 1)) return false;
        *out = value_bool(is_true != 0);
        return true;
    case VALUE_ARRAY:
    case VALUE_MAP:
        if (!bytes_take(in, &count, sizeof count)) return false;
        for (; count > 0; count--)
            if ((kind == VALUE_MAP && !read_text(in, &part)) || !read_nested(in, &part, depth + 1)) return false;
        return true;
    default: out->kind = kind; return is_key_tag(kind) && bytes_take(in, &out->integer, sizeof out->integer);
    }
}
bool key_read_component(struct bytes *in, struct value *out)
{
    return read_nested(in, out, 0);
}

bool key_is_valid(struct key key)
{
    struct bytes scalar = bytes_of(key.data, key.length), written = bytes_of(key.data + key.length, key.extra_length);
    if (key.length == 0) return true;
    if (!is_key_tag((uint8_t)key.data[0])) return false;
    if (key.extra_length > 0) return value_skip(&written) && written.length == 0;
    if (key.data[0] == VALUE_STRING) return text_is_utf8(text_slice(key.data + 1, key.length - 1));
    /* key_value() does not decode these bytes. */
    if (key.data[0] == VALUE_ARRAY || key.data[0] == VALUE_MAP) return true;
    if (key.data[0] == VALUE_BOOL) return key.length == 2;
    return value_skip(&scalar) && scalar.length == 0;
}

uint64_t key_hash_bytes(struct text bytes, uint64_t left_seed, uint64_t right_seed)
{
    return fold_hash(bytes, left_seed, right_seed);
}

struct key key_with_prefix(struct work *work, struct bytes_buffer *memory, struct value prefix, struct key key)
{
    memory->length = 0;
    key_append(work, memory, prefix);
    bytes_buffer_append(memory, key.data, key.length + key.extra_length);
    return (struct key){(const char *)memory->data, (uint32_t)memory->length - key.extra_length, key.extra_length};
}

struct key key_without_prefix(struct key key)
{
    struct bytes in = bytes_of(key.data, key.length);
    if (!key_read_component(&in, &(struct value){0}) || in.length == 0) return (struct key){0};
    return (struct key){(const char *)in.data, (uint32_t)in.length, key.extra_length};
}

/* ---- Equality across spellings ---- */
struct value key_unquoted(struct value v)
{
    uint64_t magnitude;
    if (v.kind != VALUE_STRING || v.count == 0 || v.string[0] > '9') return v;
    bool is_negative = v.string[0] == '-';
    struct text digits = text_slice(v.string + is_negative, v.count - is_negative);
    if (text_parse_u64(digits, is_negative ? UINT64_C(1) << 63 : UINT64_MAX, &magnitude) != 0 ||
        (digits.data[0] == '0' && v.count > 1))
        return v;
    return value_of_wide(is_negative ? -(int128)magnitude : magnitude);
}

/* Splits a key into *tokens*: scalars, field names and the headers of arrays, maps and groups. */
struct tokens {
    struct bytes rest;
    char number[KEY_NUMBER_BYTES];
    uint32_t depth;
    struct container {
        uint64_t left; /* The number of elements, or of names and values, that have not been read. */
        bool is_map;
    } open[KEY_DEPTH_MAX];
};

static void tokens_init(struct tokens *t, struct key key)
{
    t->rest = bytes_of(key.data, key.length);
    t->depth = 0;
    t->open[0] = (struct container){0}; /* Without optimization, GCC otherwise warns of uninitialized reads. */
}

/* Advances past a token, and sets *string if it is one. Returns false if the rest of the key is not a whole token. */
static bool skip_token(struct tokens *t, struct value *string)
{
    struct value unused;
    uint32_t count;
    while (t->depth > 0 && t->open[t->depth - 1].left == 0) t->depth--;
    struct container *parent = t->depth > 0 ? &t->open[t->depth - 1] : NULL;
    if (parent != NULL && parent->left-- % 2 == 0 && parent->is_map) return read_text(&t->rest, &unused);
    char tag = (char)t->rest.data[0];
    if (tag == VALUE_INT) return bytes_cut(&t->rest, KEY_NUMBER_BYTES, &(struct bytes){0});
    if (tag != VALUE_STRING && tag != VALUE_ARRAY && tag != VALUE_MAP && tag != KEY_GROUP_TAG)
        return key_read_component(&t->rest, &unused);
    t->rest = bytes_of(t->rest.data + 1, t->rest.length - 1);
    if (tag == KEY_GROUP_TAG) return read_text(&t->rest, &unused);
    if (tag == VALUE_STRING) {
        /* The last string can lack a length. Its first bytes pass for one only if they include a NUL character. */
        *string = value_string(text_slice((const char *)t->rest.data, t->rest.length));
        return read_text(&t->rest, string);
    }
    if (t->depth == KEY_DEPTH_MAX || !bytes_take(&t->rest, &count, sizeof count)) return false;
    t->open[t->depth++] = (struct container){tag == VALUE_MAP ? 2 * (uint64_t)count : count, tag == VALUE_MAP};
    return true;
}

/* Returns the next token, with a quoted integer encoded as the number. At the end, returns an empty key. */
static struct key next_token(struct tokens *t)
{
    struct bytes start = t->rest;
    struct value string = value_null();
    if (start.length == 0) return (struct key){0};
    if (!skip_token(t, &string)) t->rest.length = 0;
    struct value number = key_unquoted(string);
    if (number.kind == string.kind)
        return (struct key){.data = (const char *)start.data, .length = (uint32_t)(start.length - t->rest.length)};
    t->number[0] = (char)number.kind;
    memcpy(t->number + 1, &number.integer, sizeof number.integer);
    return (struct key){.data = t->number, .length = KEY_NUMBER_BYTES};
}

/* True for the common keys that are one token and have one spelling: a string that starts with a letter and has no
 * length, and a tick of the store, which rarely starts with a tag. */
static bool is_plain_token(struct key key)
{
    if (key.length < 2) return true;
    if (key.data[0] != VALUE_STRING) return !is_key_tag((uint8_t)key.data[0]) && key.data[0] != KEY_GROUP_TAG;
    return key.data[1] > '9' && (key.length < 5 || key.data[4] != 0);
}

__attribute__((flatten)) uint64_t key_hash_slow(struct key key, uint64_t seed)
{
    if (is_plain_token(key)) return key_hash_spelling(key, seed);
    struct tokens tokens;
    tokens_init(&tokens, key);
    uint64_t hash = key_hash_spelling(next_token(&tokens), seed);
    while (tokens.rest.length > 0) hash = key_hash_spelling(next_token(&tokens), seed + hash);
    return hash;
}

bool key_equal_slow(struct key a, struct key b)
{
    struct tokens x, y;
    tokens_init(&x, a);
    tokens_init(&y, b);
    while (x.rest.length > 0 || y.rest.length > 0)
        if (!key_is_identical(next_token(&x), next_token(&y))) return false;
    return true;
}

struct text key_normalize(struct key key, void *out)
{
    struct tokens tokens;
    char *end = out;
    for (tokens_init(&tokens, key); tokens.rest.length > 0;) {
        struct key token = next_token(&tokens);
        end = mempcpy(end, token.data, token.length);
    }
    return text_slice(out, (size_t)(end - (char *)out));
}
