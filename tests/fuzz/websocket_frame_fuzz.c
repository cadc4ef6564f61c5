/* Fuzzes the WebSocket decoder. It must return messages within the size limit, or a protocol error with a reason. The
 * result must not depend on how the input is split into chunks. Every message must survive an encoding round trip. */
#include "common/net/websocket_frame.h"

#include "common/base/macros.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

#define MESSAGE_BYTES_MAX 1024u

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

static void check_round_trip(const struct bytes_buffer *message)
{
    static const uint8_t mask[4] = {1, 2, 3, 4};
    struct bytes_buffer frame = {0};
    struct websocket_decoder decoder = {.expects_mask = true, .message_bytes_max = MESSAGE_BYTES_MAX};
    struct text payload = text_slice((const char *)message->data, message->length);
    websocket_encode(&frame, WEBSOCKET_TEXT, payload, mask);
    struct bytes rest = bytes_buffer_view(&frame);
    INVARIANT(websocket_decode(&decoder, &rest) == WEBSOCKET_FOUND_MESSAGE && rest.length == 0);
    INVARIANT(decoder.message.length == message->length);
    INVARIANT(message->length == 0 || memcmp(decoder.message.data, message->data, message->length) == 0);
    websocket_decoder_free(&decoder);
    bytes_buffer_free(&frame);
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
        if (result == WEBSOCKET_FOUND_MESSAGE) {
            INVARIANT(decoder->message.length <= MESSAGE_BYTES_MAX);
            digest_add(digest, result, decoder->message.data, decoder->message.length);
            check_round_trip(&decoder->message);
        } else {
            INVARIANT(decoder->control_length <= WEBSOCKET_CONTROL_BYTES_MAX);
            digest_add(digest, result, decoder->control, decoder->control_length);
        }
    }
}

static struct digest decode(const uint8_t *data, size_t size, struct websocket_decoder decoder, size_t chunk_bytes)
{
    struct digest digest = {.hash = 1};
    for (size_t at = 0; at < size; at += chunk_bytes) {
        size_t left = size - at;
        if (!decode_chunk(&decoder, bytes_of(data + at, left < chunk_bytes ? left : chunk_bytes), &digest)) break;
    }
    if (decoder.is_stream) digest_add(&digest, 0, decoder.message.data, decoder.message.length);
    websocket_decoder_free(&decoder);
    return digest;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size < 2) return 0;
    struct websocket_decoder decoder = {
        .expects_mask = (data[0] & 1) != 0, .message_bytes_max = MESSAGE_BYTES_MAX, .is_stream = data[0] >= 128};
    struct digest whole = decode(data + 1, size - 1, decoder, size);
    struct digest chunked = decode(data + 1, size - 1, decoder, 1 + data[0] / 2 % 16);
    INVARIANT(whole.hash == chunked.hash && whole.count == chunked.count);
    return 0;
}
