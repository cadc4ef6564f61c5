/* Storage, reference counting and serialization of retained values. */
#include "worker/engine/held.h"

#include <math.h>

#include "common/base/mem.h"

struct held_block {
    uint32_t owners;
    uint32_t capacity; /* Size of `data` in bytes. */
    char data[];
};

#define KIND_BITS 0x0fu
#define IS_SOURCE 0x10u
#define HAS_TIME 0x20u
#define LIST_TAG KIND_BITS /* Distinct from every enum value_kind. */
#define CAPACITY_PART 4u /* A block is reused for data that fills at least 1/4 of it. */

/* ---- Encoding helpers ---- */
static void put_u32(struct bytes_buffer *out, uint32_t number)
{
    bytes_buffer_append(out, &number, sizeof number);
}
static bool take_text(struct bytes *in, struct text *out)
{
    uint32_t length;
    struct bytes piece;
    if (!bytes_take(in, &length, sizeof length) || !bytes_cut(in, length, &piece)) return false;
    *out = text_slice((const char *)piece.data, length);
    return true;
}
static void put_text(struct bytes_buffer *out, struct text text)
{
    put_u32(out, (uint32_t)text.length);
    bytes_buffer_append(out, text.data, text.length);
}
/* Returns a scalar as 64 bits. A bool needs special handling because its upper bytes are uninitialized. */
static int64_t bits_of(struct value v)
{
    return v.kind == VALUE_BOOL ? v.boolean : v.integer;
}
/* Returns true if the value is represented by a single piece of text. */
static bool is_text(uint8_t kind, bool is_source)
{
    return kind == VALUE_STRING || kind == VALUE_UNSET || ((kind == VALUE_ARRAY || kind == VALUE_MAP) && is_source);
}
static struct text text_of_value(struct value v)
{
    return v.kind == VALUE_ARRAY || v.kind == VALUE_MAP ? v.source->text : value_text(v);
}
static struct value value_of_text(struct work *work, uint8_t kind, bool is_source, struct text text)
{
    if (kind == VALUE_STRING || kind == VALUE_UNSET)
        return (struct value){ .kind = kind, .is_source = is_source, .count = (uint32_t)text.length, .string = text.data };
    struct value_source *source = work_alloc_structure(work, sizeof *source);
    if (source == NULL) return value_null();
    *source = (struct value_source){ .text = text };
    return (struct value){ .kind = kind, .is_source = true, .source = source };
}

/* ---- Serializing VPL values ---- */
static void write_container(struct work *work, struct value v, struct bytes_buffer *out)
{
    uint32_t count;
    if (v.kind == VALUE_ARRAY) {
        const struct value *items = value_items(work, v, &count);
        put_u32(out, count);
        for (uint32_t i = 0; i < count; i++) value_write(work, items[i], out);
        return;
    }
    const struct value_member *members = value_members(work, v, &count);
    put_u32(out, count);
    for (uint32_t i = 0; i < count + v.has_time; i++) {
        put_text(out, members[i].key);
        value_write(work, members[i].value, out);
    }
}
void value_write(struct work *work, struct value v, struct bytes_buffer *out)
{
    uint8_t tag = (uint8_t)(v.kind | (v.is_source ? IS_SOURCE : 0) | (v.has_time ? HAS_TIME : 0));
    bytes_buffer_append(out, &tag, 1);
    if (is_text(v.kind, v.is_source)) put_text(out, text_of_value(v));
    else if (v.kind == VALUE_ARRAY || v.kind == VALUE_MAP) write_container(work, v, out);
    else if (v.kind != VALUE_NULL) bytes_buffer_append(out, &(int64_t){ bits_of(v) }, sizeof(int64_t));
}
/* Deserializes `count` elements. Returns NULL if the data is malformed or the memory budget is exhausted. */
static const struct value *read_items(struct work *work, struct bytes *in, uint32_t count)
{
    struct value *items = count > in->length ? NULL : work_alloc_structure(work, (count + 1) * sizeof *items);
    for (uint32_t i = 0; items != NULL && i < count; i++)
        if (!value_read(work, in, &items[i])) return NULL;
    return items;
}
static bool read_array(struct work *work, struct bytes *in, uint32_t count, struct value *out)
{
    const struct value *items = read_items(work, in, count);
    *out = items == NULL ? value_null() : value_array(items, count);
    return items != NULL;
}
static bool read_members(struct work *work, struct bytes *in, uint32_t count, bool has_time, struct value *out)
{
    struct value_member *members = count > in->length ? NULL : work_alloc_structure(work, (count + 1) * sizeof *members);
    for (uint32_t i = 0; members != NULL && i < count + has_time; i++)
        if (!take_text(in, &members[i].key) || !value_read(work, in, &members[i].value)) return false;
    *out = members == NULL ? value_null() : value_map(members, count);
    out->has_time = has_time && members != NULL;
    return members != NULL;
}
bool value_read(struct work *work, struct bytes *in, struct value *out)
{
    uint8_t tag, kind;
    uint32_t count;
    struct text text;
    if (!bytes_take(in, &tag, 1)) return false;
    kind = tag & KIND_BITS;
    *out = (struct value){ .kind = kind };
    if (kind == VALUE_NULL) return true;
    if (kind > VALUE_UNSET) return false;
    if (is_text(kind, (tag & IS_SOURCE) != 0)) {
        if (!take_text(in, &text)) return false;
        *out = value_of_text(work, kind, (tag & IS_SOURCE) != 0, text);
        return true;
    }
    if (kind != VALUE_ARRAY && kind != VALUE_MAP) return bytes_take(in, &out->integer, sizeof out->integer);
    if (!bytes_take(in, &count, sizeof count)) return false;
    return kind == VALUE_ARRAY ? read_array(work, in, count, out) : read_members(work, in, count, (tag & HAS_TIME) != 0, out);
}

/* ---- Storing values ---- */
static size_t block_bytes(const struct held_block *block)
{
    return sizeof *block + block->capacity;
}
static struct held *items_of(const struct held *list)
{
    return (struct held *)(void *)list->block->data;
}
/* Returns the size to count in pool.logical_bytes. It depends only on the length, regardless of whether a short string
 * is stored inline or in a reused block. */
static size_t text_weight(uint32_t length) { return length > HELD_TEXT_BYTES ? sizeof(struct held_block) + length : 0; }
static size_t weight_of(const struct held *held)
{
    if (held->form != HELD_LIST) return text_weight(held->length);
    size_t weight = held->length * sizeof *held;
    for (uint32_t i = 0; i < held->length; i++) weight += text_weight(items_of(held)[i].length);
    return weight;
}
static void release(struct pool *pool, const struct held *held)
{
    if (held->form == HELD_PLAIN || --held->block->owners > 0) return;
    for (uint32_t i = 0; i < held_list_count(held); i++) release(pool, &items_of(held)[i]);
    pool->blocks--;
    pool_free(pool, held->block, block_bytes(held->block));
}
void held_release(struct pool *pool, const struct held *held)
{
    pool->held_bytes -= weight_of(held);
    release(pool, held);
}
static struct held_block *new_block(struct pool *pool, size_t length)
{
    size_t bytes = pool_room(sizeof(struct held_block) + length);
    struct held_block *block = pool_alloc(pool, bytes);
    pool->blocks++;
    *block = (struct held_block){ .owners = 1, .capacity = (uint32_t)(bytes - sizeof *block) };
    return block;
}
/* Returns storage for `length` bytes. Reuses the current block if it is unshared and of a suitable size, because
 * successive values from a device tend to have similar lengths. */
static char *make_room(struct pool *pool, struct held *held, size_t length)
{
    bool is_good = held->form == HELD_SHARED && held->block->owners == 1 && length <= held->block->capacity
        && length >= held->block->capacity / CAPACITY_PART;
    if (is_good) {
        pool->held_bytes -= text_weight(held->length);
        return held->block->data;
    }
    held_clear(pool, held);
    if (length <= HELD_TEXT_BYTES) return held->text;
    held->block = new_block(pool, length);
    held->form = HELD_SHARED;
    return held->block->data;
}
static void set_text(struct pool *pool, struct held *held, uint8_t kind, bool is_source, struct text text)
{
    char *room = make_room(pool, held, text.length);
    if (text.length > 0) memcpy(room, text.data, text.length);
    held->kind = kind;
    held->is_source = is_source;
    held->has_time = false;
    held->length = (uint32_t)text.length;
    pool->held_bytes += text_weight(held->length);
}
__attribute__((noinline)) static void set_other(struct pool *pool, struct held *held, struct work *work, struct value v)
{
    if (is_text(v.kind, v.is_source)) {
        set_text(pool, held, v.kind, v.is_source, text_of_value(v));
        return;
    }
    if (v.kind == VALUE_ARRAY || v.kind == VALUE_MAP) {
        struct bytes_buffer *bytes = &work->held;
        bytes->length = 0;
        write_container(work, v, bytes);
        set_text(pool, held, v.kind, false, text_slice((const char *)bytes->data, bytes->length));
        held->has_time = v.has_time;
        return;
    }
    held_clear(pool, held);
    *held = (struct held){ .kind = v.kind, .integer = v.kind == VALUE_NULL ? 0 : bits_of(v) };
}
/* Stores a value of any type. Most strings are short and are copied as a single word. */
void held_set_any(struct pool *pool, struct held *held, struct work *work, struct value v)
{
    bool is_short = (v.kind == VALUE_STRING || v.kind == VALUE_UNSET) && v.count - 1 < HELD_TEXT_BYTES && held->form == HELD_PLAIN;
    if (!is_short) {
        set_other(pool, held, work, v);
        return;
    }
    *held = (struct held){ .kind = v.kind, .is_source = v.is_source, .length = v.count, .integer = (int64_t)value_short_text(v) };
}
void held_share(struct pool *pool, const struct held *copy)
{
    copy->block->owners++;
    pool->held_bytes += weight_of(copy);
}
static struct text held_text(const struct held *held)
{
    return text_slice(held->form == HELD_SHARED ? held->block->data : held->text, held->length);
}
static void set_length(struct pool *pool, struct held *held, size_t length)
{
    pool->held_bytes += text_weight((uint32_t)length) - text_weight(held->length);
    held->length = (uint32_t)length;
}
/* Ensures unshared storage for `length` bytes and preserves the contents. Allocates twice that size so that a growing
 * array is rarely copied. */
static char *grow(struct pool *pool, struct held *held, size_t length)
{
    if (held->form == HELD_SHARED && held->block->owners == 1 && length <= held->block->capacity) return held->block->data;
    struct held old = *held;
    struct text text = held_text(&old);
    held->form = HELD_PLAIN;
    char *room = make_room(pool, held, 2 * length);
    memcpy(room, text.data, text.length);
    held->kind = old.kind;
    held->length = old.length;
    pool->held_bytes += text_weight(held->length);
    held_clear(pool, &old);
    return room;
}
void held_push(struct pool *pool, struct held *array, struct work *work, struct value v)
{
    struct bytes_buffer *element = &work->held;
    element->length = 0;
    uint32_t count = 0;
    if (array->kind == VALUE_NULL) set_text(pool, array, VALUE_ARRAY, false, text_slice((const char *)&count, sizeof count));
    value_write(work, v, element);
    char *room = grow(pool, array, array->length + element->length);
    memcpy(&count, room, sizeof count);
    count++;
    memcpy(room, &count, sizeof count);
    memcpy(room + array->length, element->data, element->length);
    array->kind = VALUE_ARRAY;
    set_length(pool, array, array->length + element->length);
}
void held_shift(struct pool *pool, struct held *array, struct work *work, uint32_t count)
{
    uint32_t left = 0;
    struct value v;
    char *room = grow(pool, array, array->length);
    struct bytes in = bytes_of(room, array->length);
    bool is_read = bytes_take(&in, &left, sizeof left) && count <= left;
    for (uint32_t i = 0; is_read && i < count; i++) is_read = value_read(work, &in, &v);
    if (!is_read) return;
    left -= count;
    memcpy(room, &left, sizeof left);
    memmove(room + sizeof left, in.data, in.length);
    set_length(pool, array, sizeof left + in.length);
}

/* ---- Lists ---- */
uint32_t held_list_count(const struct held *list) { return list->form == HELD_LIST ? list->length : 0; }
const struct held *held_list_item(const struct held *list, uint32_t at) { return &items_of(list)[at]; }
/* Gives the list an unshared block with space for `capacity` elements. Its logical size does not change. */
static void own_items(struct pool *pool, struct held *list, uint32_t room)
{
    size_t bytes = room * sizeof *list;
    if (list->form == HELD_LIST && list->block->owners == 1 && bytes <= list->block->capacity) return;
    struct held own = { .kind = VALUE_ARRAY, .form = HELD_LIST, .length = held_list_count(list), .block = new_block(pool, bytes) };
    for (uint32_t i = 0; i < own.length; i++) {
        items_of(&own)[i] = items_of(list)[i];
        if (items_of(list)[i].form != HELD_PLAIN) items_of(list)[i].block->owners++;
    }
    memset(&items_of(&own)[own.length], 0, bytes - own.length * sizeof own);
    release(pool, list);
    *list = own;
}
struct held *held_list_insert(struct pool *pool, struct held *list, uint32_t at, uint32_t max)
{
    uint32_t count = held_list_count(list), last = count < max ? count : max - 1;
    own_items(pool, list, last + 1);
    struct held *items = items_of(list);
    if (last < count) held_clear(pool, &items[last]);
    memmove(&items[at + 1], &items[at], (last - at) * sizeof *items);
    items[at] = (struct held){ 0 };
    pool->held_bytes += (last + 1 - count) * sizeof *items;
    list->length = last + 1;
    return &items[at];
}
static struct value value_of_list(const struct held *list, struct work *work)
{
    struct value *items = work_alloc_structure(work, (list->length + 1) * sizeof *items);
    for (uint32_t i = 0; items != NULL && i < list->length; i++) items[i] = held_get(&items_of(list)[i], work);
    return items == NULL ? value_null() : value_array(items, list->length);
}

/* ---- Reading values ---- */
struct value held_get_any(const struct held *held, struct work *work)
{
    if (held->form == HELD_LIST) return value_of_list(held, work);
    if (is_text(held->kind, held->is_source)) return value_of_text(work, held->kind, held->is_source, held_text(held));
    struct text text = held_text(held);
    struct bytes in = bytes_of(text.data, text.length);
    struct value v;
    uint32_t count;
    bool is_read = bytes_take(&in, &count, sizeof count);
    if (is_read) is_read = held->kind == VALUE_ARRAY ? read_array(work, &in, count, &v) : read_members(work, &in, count, held->has_time, &v);
    return is_read ? v : value_null(); /* Decoding fails only if the memory budget is exhausted. */
}

const struct value *held_items(const struct held *array, struct work *work, uint32_t *count)
{
    struct text text = held_text(array);
    struct bytes in = bytes_of(text.data, text.length);
    *count = 0;
    const struct value *items = bytes_take(&in, count, sizeof *count) ? read_items(work, &in, *count) : NULL;
    if (items == NULL) *count = 0;
    return items;
}

/* ---- Serializing retained values ---- */
void held_write(const struct held *held, struct bytes_buffer *out)
{
    if (held->form == HELD_LIST) {
        bytes_buffer_append(out, &(uint8_t){ LIST_TAG }, 1);
        put_u32(out, held->length);
        for (uint32_t i = 0; i < held->length; i++) held_write(&items_of(held)[i], out);
        return;
    }
    uint8_t tag = (uint8_t)(held->kind | (held->is_source ? IS_SOURCE : 0) | (held->has_time ? HAS_TIME : 0));
    bytes_buffer_append(out, &tag, 1);
    if (is_text(held->kind, held->is_source) || held->kind == VALUE_ARRAY || held->kind == VALUE_MAP) put_text(out, held_text(held));
    else if (held->kind != VALUE_NULL) bytes_buffer_append(out, &held->integer, sizeof held->integer);
}
static bool read_one(struct pool *pool, struct held *held, uint8_t tag, struct bytes *in)
{
    struct text text;
    uint8_t kind = tag & KIND_BITS;
    bool is_source = (tag & IS_SOURCE) != 0;
    if (kind > VALUE_UNSET) return false;
    if (is_text(kind, is_source) || kind == VALUE_ARRAY || kind == VALUE_MAP) {
        if (!take_text(in, &text)) return false;
        set_text(pool, held, kind, is_source, text);
        held->has_time = (tag & HAS_TIME) != 0;
        return true;
    }
    held->kind = kind;
    return kind == VALUE_NULL || bytes_take(in, &held->integer, sizeof held->integer);
}
static bool read_list(struct pool *pool, struct held *list, struct bytes *in)
{
    uint32_t count;
    uint8_t tag;
    if (!bytes_take(in, &count, sizeof count) || count > LIMIT_EXPRESSION_ELEMENTS_MAX || count > in->length) return false;
    own_items(pool, list, count);
    for (uint32_t i = 0; i < count; i++)
        if (!bytes_take(in, &tag, 1) || !read_one(pool, held_list_insert(pool, list, i, count), tag, in)) return false;
    return true;
}
bool held_read(struct pool *pool, struct held *held, struct bytes *in)
{
    uint8_t tag;
    held_clear(pool, held);
    if (!bytes_take(in, &tag, 1)) return false;
    return tag == LIST_TAG ? read_list(pool, held, in) : read_one(pool, held, tag, in);
}

/* ---- Validating snapshot data ---- */
#define DEPTH_MAX (2 * VALUE_DEPTH_MAX) /* Operators add nesting levels when they store values in arrays. */

/* Returns true if the string needs no escaping in JSON. */
static bool is_plain(struct text text)
{
    for (size_t i = 0; i < text.length; i++)
        if ((uint8_t)text.data[i] < ' ' || text.data[i] == '"' || text.data[i] == '\\') return false;
    return true;
}
static bool is_good_text(uint8_t kind, bool is_source, struct text text)
{
    struct scan_value found;
    if (kind == VALUE_STRING) return text_is_utf8(text) && (!is_source || is_plain(text));
    if (kind == VALUE_UNSET && text.length == 0) return true;
    enum scan_kind expected = kind == VALUE_UNSET ? SCAN_NUMBER : kind == VALUE_ARRAY ? SCAN_ARRAY : SCAN_OBJECT;
    return scan_document(text, &found) == SCAN_OK && found.kind == expected && found.text.length == text.length;
}
static bool is_good_scalar(struct value v)
{
    if (v.kind == VALUE_BOOL) return v.integer == 0 || v.integer == 1;
    if (v.kind == VALUE_FLOAT) return isfinite(v.number);
    return v.kind != VALUE_TIMESTAMP || value_timestamp(v.integer).kind == VALUE_TIMESTAMP;
}
static bool skip_value(struct bytes *in, uint32_t depth);
static bool skip_content(struct bytes *in, uint8_t kind, bool has_time, uint32_t depth)
{
    uint32_t count;
    struct text key;
    if (depth == DEPTH_MAX || !bytes_take(in, &count, sizeof count)) return false;
    for (uint64_t i = 0; i < (uint64_t)count + (kind == VALUE_MAP && has_time); i++) {
        if (kind == VALUE_MAP && (!take_text(in, &key) || !text_is_utf8(key))) return false;
        if (!skip_value(in, depth + 1)) return false;
    }
    return true;
}
static bool skip_value(struct bytes *in, uint32_t depth)
{
    uint8_t tag;
    struct text text;
    if (!bytes_take(in, &tag, 1) || (tag & KIND_BITS) > VALUE_UNSET) return false;
    struct value v = { .kind = tag & KIND_BITS, .is_source = (tag & IS_SOURCE) != 0 };
    if (is_text(v.kind, v.is_source)) return take_text(in, &text) && is_good_text(v.kind, v.is_source, text);
    if (v.kind == VALUE_ARRAY || v.kind == VALUE_MAP) return skip_content(in, v.kind, (tag & HAS_TIME) != 0, depth);
    return v.kind == VALUE_NULL || (bytes_take(in, &v.integer, sizeof v.integer) && is_good_scalar(v));
}
bool value_skip(struct bytes *in) { return skip_value(in, 0); }

bool held_is_value(const struct held *held)
{
    if (held->form == HELD_LIST) return false;
    if (held_is_scalar(held->kind)) return is_good_scalar((struct value){ .kind = held->kind, .integer = held->integer });
    struct text text = held_text(held);
    if (is_text(held->kind, held->is_source)) return is_good_text(held->kind, held->is_source, text);
    struct bytes in = bytes_of(text.data, text.length);
    return skip_content(&in, held->kind, held->has_time, 0) && in.length == 0;
}
bool held_are_values(const struct held *values, uint32_t count)
{
    uint32_t i = 0;
    while (i < count && held_is_value(&values[i])) i++;
    return i == count;
}
