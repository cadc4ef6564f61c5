/* Encodes values as partition keys. A key does not own its data.
 *
 * Equal numbers, such as 1 and 1.0, have the same encoding. A *quoted integer*, such as "7" but not "007", is encoded
 * as a string, because outputs, topics and the choice of a replica need its spelling. key_hash() and key_equal() treat
 * it as the integer, at any depth. */
#pragma once

#include "common/base/bytes.h"
#include "common/base/fold_hash.h"
#include "common/engine/value/value.h"

struct key {
    const char *data;
    uint32_t length; /* Number of bytes that are compared. 0 means no key. */
    /* Number of extra bytes after the key, at most UINT16_MAX. They preserve the original form of the value, such as
     * 1.0 instead of 1. It is 0 if there is no key. */
    uint32_t extra_length;
};
/* Starts the key of a window's group. The length and the bytes of the window's key follow, and then the group's own
 * key. No encoded value starts with this byte. */
#define KEY_GROUP_TAG '\xff'

struct value key_unquoted(struct value v); /* Returns the number for a quoted integer, and otherwise `v`. */
/* Appends one component of a composite key to `memory`. Used by joins, lookups and `distinct`. */
void key_append(struct work *work, struct bytes_buffer *memory, struct value v);
/* Encodes a single value as a key. Overwrites `memory`, which the key borrows. key_of() does the same with a fast path
 * for integers. */
struct key key_of_slow(struct work *work, struct bytes_buffer *memory, struct value v);
#define KEY_NUMBER_BYTES 9u /* A type tag and a 64-bit value. */
static inline struct key key_of(struct work *work, struct bytes_buffer *memory, struct value v)
{
    uint8_t *data = memory->data;
    if (UNLIKELY(!REUSES_MEMORY || v.kind != VALUE_INT || memory->capacity < KEY_NUMBER_BYTES))
        return key_of_slow(work, memory, v);
    data[0] = VALUE_INT;
    memcpy(data + 1, &v.integer, sizeof v.integer);
    memory->length = KEY_NUMBER_BYTES;
    return (struct key){.data = (const char *)data, .length = KEY_NUMBER_BYTES};
}
/* Decodes a key made by key_of() to the original value. Strings borrow from the key. */
struct value key_value(struct work *work, struct key key);
/* Decodes one component written by key_append() and advances *in past it. Arrays and maps are returned as null. Returns
 * false if the data is malformed. */
bool key_read_component(struct bytes *in, struct value *out);
/* Encodes `prefix` as a component, followed by `key` and its extra bytes. Overwrites `memory`, which the result
 * borrows.
 */
struct key key_with_prefix(struct work *work, struct bytes_buffer *memory, struct value prefix, struct key key);
struct key key_without_prefix(struct key key); /* Skips one component. Returns an empty key if it is malformed. */
bool key_is_valid(struct key key); /* Returns true if a key from a snapshot can safely be passed to key_value(). */

/* A quoted integer grows from 6 bytes to 9, or from 2 bytes if it is the last string. */
#define KEY_NORMALIZED_BYTES_MAX(length) (2 * (size_t)(length) + KEY_NUMBER_BYTES)
/* Returns an encoding that is the same for all equal keys. Writes it to `out`, which must have the size above. */
struct text key_normalize(struct key key, void *out);

/* An out-of-line fold_hash(), which keeps key_hash() small. */
uint64_t key_hash_bytes(struct text bytes, uint64_t left_seed, uint64_t right_seed);
/* Hashes the bytes of a key. Keys are untrusted, so a secret seed prevents crafted collisions. The seed is mixed into
 * both factors, because a key could otherwise zero one factor and cancel the other. The tag byte is read separately for
 * the reason given at key_is_identical(). */
static inline uint64_t key_hash_spelling(struct key key, uint64_t seed)
{
    uint64_t number;
    if (key.length == 0) return 0;
    uint64_t tagged = seed ^ (uint8_t)key.data[0];
    if (key.length != KEY_NUMBER_BYTES) return key_hash_bytes(text_slice(key.data + 1, key.length - 1), seed, tagged);
    memcpy(&number, key.data + 1, sizeof number);
    return fold_words(FOLD_ODD_2, fold_words(number ^ seed ^ FOLD_ODD_1, number ^ tagged ^ FOLD_ODD_0));
}
uint64_t key_hash_slow(struct key key, uint64_t seed);
/* Returns the same hash for equal keys. */
static inline uint64_t key_hash(struct key key, uint64_t seed)
{
    bool is_int = key.length == KEY_NUMBER_BYTES && key.data[0] == VALUE_INT;
    return is_int ? key_hash_spelling(key, seed) : key_hash_slow(key, seed);
}

static inline bool key_is_set(struct key key)
{
    return key.length > 0;
}
/* Compares the bytes of two keys. The tag byte is compared separately because it was just written by a separate store.
 * Loading a word that spans two recent stores causes a store-forwarding stall. */
static inline bool key_is_identical(struct key a, struct key b)
{
    if (a.length == 0 || b.length == 0) return a.length == b.length;
    return a.data[0] == b.data[0] &&
           text_equal_short(text_slice(a.data + 1, a.length - 1), text_slice(b.data + 1, b.length - 1));
}
bool key_equal_slow(struct key a, struct key b);
static inline bool key_equal(struct key a, struct key b)
{
    return LIKELY(key_is_identical(a, b)) || key_equal_slow(a, b);
}
