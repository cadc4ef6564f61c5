/* Encodes, decodes and hashes partition keys. */
#include "common/engine/store/key.h"

#include "common/base/limits.h"
#include "common/engine/store/retained.h"
#include "common/engine/value/sort.h"
#include "common/engine/value/value_limits.h"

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
    if (depth > 2 * LIMIT_PAYLOAD_DEPTH_MAX || !bytes_take(in, &kind, 1)) return false;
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
    uint32_t extra_length = key_is_set(key) ? key.extra_length : 0;
    memory->length = 0;
    key_append(work, memory, prefix);
    bytes_buffer_append(memory, key.data, key.length + extra_length);
    return (struct key){(const char *)memory->data, (uint32_t)memory->length - extra_length, extra_length};
}

struct key key_without_prefix(struct key key)
{
    struct bytes in = bytes_of(key.data, key.length);
    if (!key_read_component(&in, &(struct value){0}) || in.length == 0) return (struct key){0};
    return (struct key){(const char *)in.data, (uint32_t)in.length, key.extra_length};
}
