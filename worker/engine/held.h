/* Values that outlive the turn in which they were made: 16 bytes in what an operator remembers. Numbers and short texts stand there; a longer
 * text, an array or a map has a piece of memory that copies share. */
#pragma once

#include "common/base/bytes.h"
#include "worker/engine/pool.h"
#include "worker/engine/value.h"

#define HELD_TEXT_BYTES 8u

enum held_form {
    HELD_PLAIN,               /* no text, or a short one in `text` */
    HELD_SHARED,              /* the text stands in `block` */
    HELD_LIST,                /* an array: its items are held in `block`, each on its own */
};
struct held_block;
struct held {                 /* zeroed is null */
    uint8_t kind;             /* enum value_kind */
    uint8_t form;             /* enum held_form */
    bool has_time;            /* as in struct value */
    bool is_source;           /* the same; an array or map that is none stands there as value_write writes it */
    uint32_t length;          /* of the text; items of a list */
    union {
        bool boolean;
        int64_t integer;
        double number;
        char text[HELD_TEXT_BYTES];
        struct held_block *block;
    };
};

/* A field that an event did not have is not the same as null: a bare name looks for the next part that has it. */
static inline struct value held_missing(void) { return (struct value){ .kind = VALUE_UNSET }; }
static inline bool held_is_missing(const struct held *held) { return held->kind == VALUE_UNSET && held->length == 0; }
/* Most are numbers: those need no call. */
static inline bool held_is_scalar(uint8_t kind)
{
    return (1u << kind & (1u << VALUE_NULL | 1u << VALUE_BOOL | 1u << VALUE_INT | 1u << VALUE_FLOAT | 1u << VALUE_TIMESTAMP | 1u << VALUE_DURATION)) != 0;
}
void held_set_any(struct pool *pool, struct held *held, struct work *work, struct value v);
static inline void held_set(struct pool *pool, struct held *held, struct work *work, struct value v)
{
    if (value_is_number(v) && held->form == HELD_PLAIN) *held = (struct held){ .kind = v.kind, .integer = v.integer };
    else held_set_any(pool, held, work, v);
}
struct value held_get_any(const struct held *held, struct work *work);
/* What it holds; text is borrowed until `held` changes. */
static inline struct value held_get(const struct held *held, struct work *work)
{
    if (LIKELY(held_is_scalar(held->kind))) return (struct value){ .kind = held->kind, .integer = held->integer };
    bool is_short_text = held->form == HELD_PLAIN && (held->kind == VALUE_STRING || held->kind == VALUE_UNSET);
    if (!is_short_text) return held_get_any(held, work);
    return (struct value){ .kind = held->kind, .is_source = held->is_source, .count = held->length, .string = held->text };
}
static inline struct value held_get_field(const struct held *held, struct work *work)         /* a missing one is null */
{
    return held_is_missing(held) ? value_null() : held_get(held, work);
}
/* An array that grows at its end and loses at its front; null is an empty one. */
void held_push(struct pool *pool, struct held *array, struct work *work, struct value v);
void held_shift(struct pool *pool, struct held *array, struct work *work, uint32_t count);
/* All of them, also more than a value can have. NULL: there are none, or no memory is left for this input. */
const struct value *held_items(const struct held *array, struct work *work, uint32_t *count);
/* If no value has one, those that go need not be looked at: they are old, and would have to come from memory for that. */
static inline bool held_may_have_block(const struct pool *pool) { return UNLIKELY(pool->blocks > 0); }
void held_release(struct pool *pool, const struct held *held);                  /* of one that is not plain, and is not used again */
static inline void held_release_all(struct pool *pool, const struct held *values, uint32_t count)     /* plain or not; they are left as they are */
{
    if (!held_may_have_block(pool)) return;
    for (const struct held *end = values + count; values < end; values++)
        if (values->form != HELD_PLAIN) held_release(pool, values);
}
static inline void held_clear(struct pool *pool, struct held *held)             /* null again */
{
    if (UNLIKELY(held->form != HELD_PLAIN)) held_release(pool, held);
    *held = (struct held){ 0 };
}
void held_share(struct pool *pool, const struct held *copy);                    /* the bytes of one that is not plain were copied here */
static inline void held_copy(struct pool *pool, struct held *held, const struct held *from)
{
    struct held copy = *from;
    if (UNLIKELY(copy.form != HELD_PLAIN)) held_share(pool, from);
    held_release_all(pool, held, 1);
    *held = copy;
}

/* ---- lists: arrays that change anywhere, item by item (not by held_push and held_shift); null is an empty one ---- */
uint32_t held_list_count(const struct held *list);
const struct held *held_list_item(const struct held *list, uint32_t at);
/* A new item, null for now, at `at` < max. If there were `max`, the last one goes. */
struct held *held_list_insert(struct pool *pool, struct held *list, uint32_t at, uint32_t max);

/* ---- as bytes: equal values made in the same way have equal bytes ---- */
void held_write(const struct held *held, struct bytes_buffer *out);
/* False: these are no such bytes. Takes them from the front of *in. */
MUST_CHECK bool held_read(struct pool *pool, struct held *held, struct bytes *in);
/* held_read takes what an operator may keep for itself, too. Is this a value, as a program and its outputs can have it? */
bool held_is_value(const struct held *held);
bool held_are_values(const struct held *values, uint32_t count);
void value_write(struct work *work, struct value v, struct bytes_buffer *out);
/* Texts are borrowed from *in. */
MUST_CHECK bool value_read(struct work *work, struct bytes *in, struct value *out);
/* Goes behind a value as value_write writes it. False: these bytes are none. */
MUST_CHECK bool value_skip(struct bytes *in);
