/* Fuzzes the WebSocket decoder of the MQTT client. It must return data, control frames or a protocol error with a
 * reason. The result must not depend on how the input is split into chunks. */
#include "common/net/websocket_frame.h"

#include "common/base/macros.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

struct digest { /* A digest of the decoder's results. */
    uint64_t hash;
    unsigned count;
};

static void digest_add(struct digest *digest, uint64_t kind, const void *bytes, size_t length)
{
    const uint8_t *at = bytes;
    digest->hash = (digest->hash ^ kind) * UINT64_C(0x100000001b3);
    for (size_t i = 0; i < length; i++) digest->hash = (digest->hash ^ at[i]) * UINT64_C(0x100000001b3);
    digest->count++;
}

/* Decodes one chunk. Returns false on a protocol error. */
static bool decode_chunk(struct websocket_decoder *decoder, struct bytes chunk, struct digest *digest)
{
    for (;;) {
        enum websocket_found result = websocket_decode(decoder, &chunk);
        if (result == WEBSOCKET_FOUND_NOTHING) {
            INVARIANT(chunk.length == 0);
            return true;
        }
        if (result == WEBSOCKET_FOUND_ERROR) {
            INVARIANT(decoder->error != NULL && decoder->close_code >= 1002 && decoder->close_code < 1012);
            digest_add(digest, result, decoder->error, strlen(decoder->error));
            return false;
        }
        INVARIANT(decoder->control_length <= WEBSOCKET_CONTROL_BYTES_MAX);
        digest_add(digest, result, decoder->control, decoder->control_length);
    }
}

static struct digest decode(const uint8_t *data, size_t size, size_t chunk_bytes)
{
    struct websocket_decoder decoder = {0};
    struct digest digest = {.hash = 1};
    for (size_t at = 0; at < size; at += chunk_bytes) {
        size_t left = size - at;
        if (!decode_chunk(&decoder, bytes_of(data + at, left < chunk_bytes ? left : chunk_bytes), &digest)) break;
    }
    digest_add(&digest, 0, decoder.message.data, decoder.message.length);
    websocket_decoder_free(&decoder);
    return digest;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size < 2) return 0;
    struct digest whole = decode(data + 1, size - 1, size);
    struct digest chunked = decode(data + 1, size - 1, 1 + data[0] / 2 % 16);
    INVARIANT(whole.hash == chunked.hash && whole.count == chunked.count);
    return 0;
}
