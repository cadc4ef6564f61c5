/* Byte slices, a growable byte buffer, hashes and checksums. Buffers are not thread-safe. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

/* A slice that does not own its data, unless documented otherwise. `data` may be NULL if `length` is 0. */
struct bytes {
    const uint8_t *data;
    size_t length;
};

struct bytes_buffer { /* Owns its data. A zeroed struct is an empty buffer. */
    uint8_t *data;
    size_t length;
    size_t capacity;
};

static inline struct bytes bytes_of(const void *data, size_t length)
{
    return (struct bytes){.data = data, .length = length};
}
/* Consumes `length` bytes from the start of *in and points *out at them. Returns false if *in is too short. */
static inline bool bytes_cut(struct bytes *in, size_t length, struct bytes *out)
{
    if (in->length < length) return false;
    *out = bytes_of(in->data, length);
    if (length > 0) *in = bytes_of(in->data + length, in->length - length);
    return true;
}
/* Like bytes_cut, but copies the bytes to `out`. */
static inline bool bytes_take(struct bytes *in, void *out, size_t length)
{
    struct bytes piece;
    if (!bytes_cut(in, length, &piece)) return false;
    if (length > 0) memcpy(out, piece.data, length);
    return true;
}
static inline struct bytes bytes_buffer_view(const struct bytes_buffer *buffer)
{
    return (struct bytes){.data = buffer->data, .length = buffer->length};
}

void bytes_buffer_append(struct bytes_buffer *buffer, const void *data, size_t length);
/* Reserves `length` bytes at the end of the buffer and returns their address. The caller must add the number of bytes
 * written to buffer->length. */
uint8_t *bytes_buffer_reserve(struct bytes_buffer *buffer, size_t length);
/* Removes the first `length` bytes and moves the remainder to the start. */
void bytes_buffer_consume(struct bytes_buffer *buffer, size_t length);
void bytes_buffer_free(struct bytes_buffer *buffer);
/* 64-bit FNV-1a hash (Fowler, Noll, Vo). Pass BYTES_HASH_SEED first, and the previous result to continue a hash. Not
 * resistant to hash flooding with untrusted keys. */
#define BYTES_HASH_SEED UINT64_C(0xcbf29ce484222325)
uint64_t bytes_hash(uint64_t seed, const void *data, size_t length);
/* CRC-32C (Castagnoli; RFC 3720, B.4). Pass 0 or a secret salt as the first `crc`, and the previous result to continue
 * a checksum. */
uint32_t bytes_crc32c(uint32_t crc, const void *data, size_t length);
#define BYTES_CRC_BYTES sizeof(uint32_t)
/* Appends the CRC-32C of the buffer's content from offset `from` to the end. */
void bytes_buffer_append_crc(struct bytes_buffer *buffer, size_t from);
/* Verifies and removes the checksum at the end of *in. Returns false if it is missing or wrong. */
bool bytes_strip_crc(struct bytes *in);
/* Writes 2 * length lowercase hexadecimal digits and a NUL terminator. */
void bytes_hex(char *out, const void *data, size_t length);
