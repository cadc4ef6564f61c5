/* Retained values are values stored in operator state, which outlive the input that produced them. They are unrelated
 * to MQTT retained messages.
 *
 * A retained value occupies 16 bytes. Scalars and short strings are stored inline. Longer strings, arrays and maps are
 * stored in a reference-counted block, which must be released to the pool that it came from. Use these functions only
 * on the pipeline's thread. */
#pragma once

#include "common/base/bytes.h"
#include "worker/engine/pool.h"
#include "worker/engine/value.h"

#define HELD_TEXT_BYTES 8u

enum held_form {
    HELD_PLAIN, /* A scalar, or up to RETAINED_INLINE_BYTES of data in `text`. */
    HELD_SHARED, /* The data is in the reference-counted `block`. */
    HELD_LIST, /* An array whose elements are separate retained values in `block`. */
};
struct held_block;
struct held { /* A zeroed struct is the null value. */
    uint8_t kind; /* An enum value_kind. */
    uint8_t form; /* An enum retained_form. */
    bool has_time; /* See value.has_time. */
    bool is_source; /* See value.is_source. If false, the elements of an array or map are in value_write() format. */
    uint32_t length; /* Data length in bytes, or the number of elements of a list. */
    union {
        bool boolean;
        int64_t integer;
        double number;
        char text[HELD_TEXT_BYTES];
        struct held_block *block;
    };
};

/* Marker for a field that an event did not have. It differs from null because an unqualified field name in a join or
 * match resolves to the first event that has the field. */
static inline struct value held_missing(void) { return (struct value){ .kind = VALUE_UNSET }; }
static inline bool held_is_missing(const struct held *held) { return held->kind == VALUE_UNSET && held->length == 0; }
/* Returns true for the types whose value fits in one word. */
static inline bool held_is_scalar(uint8_t kind)
{
    return (1u << kind & (1u << VALUE_NULL | 1u << VALUE_BOOL | 1u << VALUE_INT | 1u << VALUE_FLOAT | 1u << VALUE_TIMESTAMP | 1u << VALUE_DURATION)) != 0;
}
void held_set_any(struct pool *pool, struct held *held, struct work *work, struct value v);
/* Replaces the retained value with a copy of `v`. */
static inline void held_set(struct pool *pool, struct held *held, struct work *work, struct value v)
{
    if (value_is_number(v) && held->form == HELD_PLAIN) *held = (struct held){ .kind = v.kind, .integer = v.integer };
    else held_set_any(pool, held, work, v);
}
struct value held_get_any(const struct held *held, struct work *work);
/* Returns the stored value. Strings in the result are valid until the retained value changes. */
static inline struct value held_get(const struct held *held, struct work *work)
{
    if (LIKELY(held_is_scalar(held->kind))) return (struct value){ .kind = held->kind, .integer = held->integer };
    bool is_short_text = held->form == HELD_PLAIN && (held->kind == VALUE_STRING || held->kind == VALUE_UNSET);
    if (!is_short_text) return held_get_any(held, work);
    return (struct value){ .kind = held->kind, .is_source = held->is_source, .count = held->length, .string = held->text };
}
/* Like retained_get(), but returns null for a missing field. */
static inline struct value held_get_field(const struct held *held, struct work *work)
{
    return held_is_missing(held) ? value_null() : held_get(held, work);
}
/* These functions use an array as a queue. retained_push() appends an element and treats null as an empty array.
 * retained_shift() removes the first `count` elements. */
void held_push(struct pool *pool, struct held *array, struct work *work, struct value v);
void held_shift(struct pool *pool, struct held *array, struct work *work, uint32_t count);
/* Decodes all elements of a queue, even beyond the size limit of VPL arrays. Returns NULL if the queue is null or the
 * memory budget is exhausted. */
const struct value *held_items(const struct held *array, struct work *work, uint32_t *count);
/* Returns false if no value in the pool has a block. Old values can then be discarded without reading them, which
 * avoids cache misses. */
static inline bool held_may_have_block(const struct pool *pool) { return UNLIKELY(pool->blocks > 0); }
/* Drops the block reference of a non-inline value. The value must not be used afterwards. */
void held_release(struct pool *pool, const struct held *held);
/* Drops the block references, if any, of `count` values. Does not reset the values to null. */
static inline void held_release_all(struct pool *pool, const struct held *values, uint32_t count)
{
    if (!held_may_have_block(pool)) return;
    for (const struct held *end = values + count; values < end; values++)
        if (values->form != HELD_PLAIN) held_release(pool, values);
}
/* Releases the value and resets it to null. */
static inline void held_clear(struct pool *pool, struct held *held)
{
    if (UNLIKELY(held->form != HELD_PLAIN)) held_release(pool, held);
    *held = (struct held){ 0 };
}
/* Adds a block reference after a non-inline value has been copied bytewise. */
void held_share(struct pool *pool, const struct held *copy);
static inline void held_copy(struct pool *pool, struct held *held, const struct held *from)
{
    struct held copy = *from;
    if (UNLIKELY(copy.form != HELD_PLAIN)) held_share(pool, from);
    held_release_all(pool, held, 1);
    *held = copy;
}

/* Lists are arrays that support insertion at any position. Null is an empty list. Do not use retained_push() or
 * retained_shift() on a list. */
uint32_t held_list_count(const struct held *list);
const struct held *held_list_item(const struct held *list, uint32_t at);
/* Inserts a null element at index `at`, which must be less than `max`, and returns it. If the list already has `max`
 * elements, the last one is dropped. */
struct held *held_list_insert(struct pool *pool, struct held *list, uint32_t at, uint32_t max);

/* Serializes a retained value. Equal values that were built in the same way produce identical bytes. */
void held_write(const struct held *held, struct bytes_buffer *out);
/* Deserializes a retained value and advances *in past it. Returns false if the data is malformed. */
MUST_CHECK bool held_read(struct pool *pool, struct held *held, struct bytes *in);
/* Returns true if the retained value is a valid VPL value. This check is needed after retained_read(), which also
 * accepts the internal data of operators. */
bool held_is_value(const struct held *held);
bool held_are_values(const struct held *values, uint32_t count);
void value_write(struct work *work, struct value v, struct bytes_buffer *out);
/* Deserializes a value written by value_write(). Strings borrow from *in. Returns false if the data is malformed or the
 * memory budget is exhausted. */
MUST_CHECK bool value_read(struct work *work, struct bytes *in, struct value *out);
/* Validates a value written by value_write() and advances *in past it. Returns false if the data is malformed. */
MUST_CHECK bool value_skip(struct bytes *in);
