/* Base64 encoding and strict decoding, built on OpenSSL. */
#include "common/base/base64.h"

#include <openssl/evp.h>

#define CHUNK_BYTES 3072u /* A multiple of 3, so that only the last chunk is padded. */

void base64_append(struct text_builder *out, struct bytes bytes)
{
    char chunk[CHUNK_BYTES / 3 * 4 + 1];
    for (size_t at = 0; at < bytes.length; at += CHUNK_BYTES) {
        size_t length = bytes.length - at < CHUNK_BYTES ? bytes.length - at : CHUNK_BYTES;
        int written = EVP_EncodeBlock((unsigned char *)chunk, bytes.data + at, (int)length);
        text_append(out, text_slice(chunk, (size_t)written));
    }
}

/* Validates the input first, because OpenSSL accepts surrounding whitespace and decodes misplaced padding as zeros. */
int base64_read(struct text source, struct bytes_buffer *out)
{
    static const char alphabet[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    size_t padding = 0, length = source.length / 4 * 3;
    if (source.length % 4 != 0 || source.length > INT32_MAX) return ERR_PARSE;
    while (padding < 2 && padding < source.length && source.data[source.length - padding - 1] == '=') padding++;
    bool is_in_alphabet[UINT8_MAX + 1] = {false};
    for (const char *c = alphabet; *c != '\0'; c++) is_in_alphabet[(uint8_t)*c] = true;
    for (size_t i = 0; i < source.length - padding; i++)
        if (!is_in_alphabet[(uint8_t)source.data[i]]) return ERR_PARSE;
    uint8_t *decoded = bytes_buffer_reserve(out, length);
    if (source.length > 0 &&
        EVP_DecodeBlock(decoded, (const unsigned char *)source.data, (int)source.length) != (int)length)
        return ERR_PARSE;
    out->length += length - padding;
    return 0;
}
