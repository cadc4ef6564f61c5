/* Partition keys: values that are equal (docs/vpl.md 3.6) have equal bytes, 1 and 1.0 too, so that tables need not know values. */
#pragma once

#include "common/base/bytes.h"
#include "worker/engine/value.h"

struct key {
    const char *data;
    uint32_t length;          /* bytes that are compared; 0: there is no key */
    uint32_t more;            /* at most UINT16_MAX bytes behind them that say how the value was written, where that differs among equal ones */
};
/* Of several values together: keys of joins, of `distinct` beside a partition. Appends to `memory`. */
void key_append(struct work *work, struct bytes_buffer *memory, struct value v);
/* Of one value. `memory` is emptied and borrowed as long as the key is used. */
struct key key_of_any(struct work *work, struct bytes_buffer *memory, struct value v);
#define KEY_NUMBER_BYTES 9u   /* its kind, and a word */
static inline struct key key_of(struct work *work, struct bytes_buffer *memory, struct value v)
{
    uint8_t *data = memory->data;
    if (UNLIKELY(v.kind != VALUE_INT || memory->capacity < KEY_NUMBER_BYTES)) return key_of_any(work, memory, v);
    data[0] = VALUE_INT;
    memcpy(data + 1, &v.integer, sizeof v.integer);
    memory->length = KEY_NUMBER_BYTES;
    return (struct key){ .data = (const char *)data, .length = KEY_NUMBER_BYTES };
}
/* The value of a key made by key_of, as it was written. Texts are borrowed from it. */
struct value key_value(struct work *work, struct key key);
/* Takes what one key_append has written from the front of *in. An array or a map is given as null. False: that is not there. */
bool key_take(struct bytes *in, struct value *out);
bool key_is_good(struct key key);              /* read from bytes that somebody else wrote: can key_value take it? */

/* Multiplies to 128 bits and folds them (Wang Yi, wyhash). */
#define KEY_ODD_0 UINT64_C(0x9e3779b97f4a7c15)              /* any that look random */
#define KEY_ODD_1 UINT64_C(0xd1b54a32d192ed03)
#define KEY_ODD_2 UINT64_C(0x8cb92ba72f3d8dd7)
static inline uint64_t key_fold(uint64_t a, uint64_t b)
{
    uint128 product = (uint128)a * b;
    return (uint64_t)product ^ (uint64_t)(product >> 64);
}
/* A seed for each factor. Journals hold such hashes (worker/host/recent.c): it is the same in all versions. */
uint64_t key_hash_bytes(struct text bytes, uint64_t left_seed, uint64_t right_seed);
/* Keys come from devices: who does not know the seed cannot make them collide. It is in both factors: else a key could make one of them 0, and the other
 * would not count. The first byte is apart as in key_equal. */
static inline uint64_t key_hash(struct key key, uint64_t seed)
{
    uint64_t number;
    if (key.length == 0) return 0;
    uint64_t tagged = seed ^ (uint8_t)key.data[0];
    if (key.length != KEY_NUMBER_BYTES) return key_hash_bytes(text_slice(key.data + 1, key.length - 1), seed, tagged);
    memcpy(&number, key.data + 1, sizeof number);
    return key_fold(KEY_ODD_2, key_fold(number ^ seed ^ KEY_ODD_1, number ^ tagged ^ KEY_ODD_0));
}

static inline bool key_is_there(struct key key) { return key.length > 0; }
/* The first byte by itself: so it was written a moment ago, and a processor waits long for a word that it has written in two parts. */
static inline bool key_equal(struct key a, struct key b)
{
    if (a.length == 0 || b.length == 0) return a.length == b.length;
    return a.data[0] == b.data[0] && text_equal_short(text_slice(a.data + 1, a.length - 1), text_slice(b.data + 1, b.length - 1));
}
