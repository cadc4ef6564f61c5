/* Retained values are values stored in operator state, which outlive the input that produced them. They are unrelated
 * to MQTT retained messages.
 *
 * A retained value occupies 16 bytes. Scalars and short strings are stored inline. Longer strings, arrays and maps are
 * stored in a reference-counted block, which must be released to the pool that it came from. Use these functions only
 * on the pipeline's thread. */
#pragma once

#include "common/base/bytes.h"
#include "common/engine/store/pool.h"
#include "common/engine/value/value.h"

#define RETAINED_INLINE_BYTES 8u

enum retained_form {
    RETAINED_INLINE, /* A scalar, or up to RETAINED_INLINE_BYTES of data in `text`. */
    RETAINED_SHARED, /* The data is in the reference-counted `block`. */
    RETAINED_LIST, /* An array whose elements are separate retained values in `block`. */
};
struct retained_block;
struct retained { /* A zeroed struct is the null value. */
    uint8_t kind; /* An enum value_kind. */
    uint8_t form; /* An enum retained_form. */
    bool has_time; /* See value.has_time. */
    bool is_source; /* See value.is_source. If false, the elements of an array or map are in value_write() format. */
    uint32_t length; /* Data length in bytes, or the number of elements of a list. */
    union {
        bool boolean;
        int64_t integer;
        double number;
        char text[RETAINED_INLINE_BYTES];
        struct retained_block *block;
    };
};

/* Marker for a field that an event did not have. It differs from null because an unqualified field name in a join or
 * match resolves to the first event that has the field. */
static inline struct value retained_missing(void)
{
    return (struct value){.kind = VALUE_UNSET};
}
static inline bool retained_is_missing(const struct retained *retained)
{
    return retained->kind == VALUE_UNSET && retained->length == 0;
}
/* Returns true for the types whose value fits in one word. */
static inline bool retained_is_scalar(uint8_t kind)
{
    return (1u << kind & (1u << VALUE_NULL | 1u << VALUE_BOOL | 1u << VALUE_INT | 1u << VALUE_FLOAT |
                          1u << VALUE_TIMESTAMP | 1u << VALUE_DURATION | 1u << VALUE_UINT)) != 0;
}
void retained_set_slow(struct pool *pool, struct retained *retained, struct work *work, struct value v);
/* Replaces the retained value with a copy of `v`. */
static inline void retained_set(struct pool *pool, struct retained *retained, struct work *work, struct value v)
{
    if (value_is_number(v) && retained->form == RETAINED_INLINE)
        *retained = (struct retained){.kind = v.kind, .integer = v.integer};
    else
        retained_set_slow(pool, retained, work, v);
}
/* Replaces the retained value with a map that is parsed on demand. Copies `json`, which must be a valid JSON object. */
void retained_set_object(struct pool *pool, struct retained *retained, struct text json);
struct value retained_get_slow(const struct retained *retained, struct work *work);
/* Returns the stored value. Strings in the result are valid until the retained value changes. */
static inline struct value retained_get(const struct retained *retained, struct work *work)
{
    if (LIKELY(retained_is_scalar(retained->kind)))
        return (struct value){.kind = retained->kind, .integer = retained->integer};
    bool is_short_text =
        retained->form == RETAINED_INLINE && (retained->kind == VALUE_STRING || retained->kind == VALUE_UNSET);
    if (!is_short_text) return retained_get_slow(retained, work);
    return (struct value){
        .kind = retained->kind, .is_source = retained->is_source, .count = retained->length, .string = retained->text};
}
/* Like retained_get(), but returns null for a missing field. */
static inline struct value retained_get_field(const struct retained *retained, struct work *work)
{
    return retained_is_missing(retained) ? value_null() : retained_get(retained, work);
}
/* These functions use an array as a queue. retained_push() appends an element and treats null as an empty array.
 * retained_shift() removes the first `count` elements. */
void retained_push(struct pool *pool, struct retained *array, struct work *work, struct value v);
void retained_shift(struct pool *pool, struct retained *array, struct work *work, uint32_t count);
/* Decodes all elements of a queue, even beyond the size limit of VPL arrays. Returns NULL if the queue is null or the
 * memory budget is exhausted. */
const struct value *retained_items(const struct retained *array, struct work *work, uint32_t *count);
/* Returns the bytes of a string, which are valid until it changes. Null is an empty string. */
struct text retained_text(const struct retained *retained);
/* Replaces `removed_bytes` at offset `at` of a string with `inserted`, which must not point into that string. */
void retained_splice(struct pool *pool, struct retained *string, size_t at, size_t removed_bytes, struct text inserted);
/* Returns false if no value in the pool has a block. Old values can then be discarded without reading them, which
 * avoids cache misses. */
static inline bool retained_may_have_block(const struct pool *pool)
{
    return UNLIKELY(pool->blocks > 0);
}
/* Drops the block reference of a non-inline value. The value must not be used afterwards. */
void retained_release(struct pool *pool, const struct retained *retained);
/* Drops the block references, if any, of `count` values. Does not reset the values to null. */
static inline void retained_release_all(struct pool *pool, const struct retained *values, uint32_t count)
{
    if (!retained_may_have_block(pool)) return;
    for (const struct retained *end = values + count; values < end; values++)
        if (values->form != RETAINED_INLINE) retained_release(pool, values);
}
/* Releases the value and resets it to null. */
static inline void retained_clear(struct pool *pool, struct retained *retained)
{
    if (UNLIKELY(retained->form != RETAINED_INLINE)) retained_release(pool, retained);
    *retained = (struct retained){0};
}
/* Adds a block reference after a non-inline value has been copied bytewise. */
void retained_share(struct pool *pool, const struct retained *copy);
static inline void retained_copy(struct pool *pool, struct retained *retained, const struct retained *from)
{
    struct retained copy = *from;
    if (UNLIKELY(copy.form != RETAINED_INLINE)) retained_share(pool, from);
    retained_release_all(pool, retained, 1);
    *retained = copy;
}

/* A buffer holds raw bytes of an operator, `length` of them. Null is an empty buffer. A buffer must not be shared with
 * retained_copy(). Its data is writable, aligned to 8 bytes and valid until the length changes. */
void *retained_buffer(const struct retained *buffer);
void retained_buffer_append(struct pool *pool, struct retained *buffer, const void *data, size_t bytes);
void retained_buffer_shift(struct pool *pool, struct retained *buffer, size_t bytes); /* Removes leading bytes. */
/* Returns true if a value from a snapshot is a buffer whose length is a multiple of `item_bytes`. */
bool retained_is_buffer(const struct retained *retained, size_t item_bytes);

/* Lists are arrays that support insertion at any position. Null is an empty list. Do not use retained_push() or
 * retained_shift() on a list. */
uint32_t retained_list_count(const struct retained *list);
const struct retained *retained_list_item(const struct retained *list, uint32_t at);
/* Inserts a null element at index `at`, which must be less than `max`, and returns it. If the list already has `max`
 * elements, the last one is dropped. */
struct retained *retained_list_insert(struct pool *pool, struct retained *list, uint32_t at, uint32_t max);
/* Returns an element that the caller may modify. */
struct retained *retained_list_edit(struct pool *pool, struct retained *list, uint32_t at);
void retained_list_remove(struct pool *pool, struct retained *list, uint32_t at);

/* Serializes a retained value. Equal values that were built in the same way produce identical bytes. */
void retained_write(const struct retained *retained, struct bytes_buffer *out);
/* Deserializes a retained value and advances *in past it. Returns false if the data is malformed. */
MUST_CHECK bool retained_read(struct pool *pool, struct retained *retained, struct bytes *in);
/* Returns true if the retained value is a valid VPL value. This check is needed after retained_read(), which also
 * accepts the internal data of operators. */
bool retained_is_value(const struct retained *retained);
bool retained_are_values(const struct retained *values, uint32_t count);
void value_write(struct work *work, struct value v, struct bytes_buffer *out);
/* Deserializes a value written by value_write(). Strings borrow from *in. Returns false if the data is malformed or the
 * memory budget is exhausted. */
MUST_CHECK bool value_read(struct work *work, struct bytes *in, struct value *out);
/* Validates a value written by value_write() and advances *in past it. Returns false if the data is malformed. */
MUST_CHECK bool value_skip(struct bytes *in);
