/* Fuzzes the WebSocket decoder. It must return messages within the size limit, or a protocol error with a reason. The
 * result must not depend on how the input is split into chunks. Every message must survive an encoding round trip. */
#include "common/net/websocket_frame.h"

#include "common/base/macros.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

#define MESSAGE_BYTES_MAX 1024u

struct tally { /* A digest of the decoder's results. */
    uint64_t hash;
    unsigned count;
};

static void note(struct tally *tally, uint64_t kind, const void *bytes, size_t length)
{
    const uint8_t *at = bytes;
    tally->hash = (tally->hash ^ kind) * UINT64_C(0x100000001b3);
    for (size_t i = 0; i < length; i++) tally->hash = (tally->hash ^ at[i]) * UINT64_C(0x100000001b3);
    tally->count++;
}

static void send_on(const struct bytes_buffer *message)
{
    static const uint8_t mask[4] = { 1, 2, 3, 4 };
    struct bytes_buffer frame = { 0 };
    struct websocket_decoder decoder = { .expects_mask = true, .message_bytes_max = MESSAGE_BYTES_MAX };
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
static bool decode_piece(struct websocket_decoder *decoder, struct bytes piece, struct tally *tally)
{
    for (;;) {
        enum websocket_found found = websocket_decode(decoder, &piece);
        if (found == WEBSOCKET_FOUND_NOTHING) {
            INVARIANT(piece.length == 0);
            return true;
        }
        if (found == WEBSOCKET_FOUND_BREACH) {
            INVARIANT(decoder->breach != NULL && decoder->close_code >= 1002 && decoder->close_code < 1012);
            note(tally, found, decoder->breach, strlen(decoder->breach));
            return false;
        }
        if (found == WEBSOCKET_FOUND_MESSAGE) {
            INVARIANT(decoder->message.length <= MESSAGE_BYTES_MAX);
            note(tally, found, decoder->message.data, decoder->message.length);
            send_on(&decoder->message);
        } else {
            INVARIANT(decoder->control_length <= WEBSOCKET_CONTROL_BYTES_MAX);
            note(tally, found, decoder->control, decoder->control_length);
        }
    }
}

static struct tally decode(const uint8_t *data, size_t size, bool expects_mask, size_t piece_bytes)
{
    struct websocket_decoder decoder = { .expects_mask = expects_mask, .message_bytes_max = MESSAGE_BYTES_MAX };
    struct tally tally = { .hash = 1 };
    for (size_t at = 0; at < size; at += piece_bytes) {
        size_t left = size - at;
        if (!decode_piece(&decoder, bytes_of(data + at, left < piece_bytes ? left : piece_bytes), &tally)) break;
    }
    websocket_decoder_free(&decoder);
    return tally;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size < 2) return 0;
    bool expects_mask = (data[0] & 1) != 0;
    struct tally whole = decode(data + 1, size - 1, expects_mask, size);
    struct tally pieces = decode(data + 1, size - 1, expects_mask, 1 + data[0] / 2 % 16);
    INVARIANT(whole.hash == pieces.hash && whole.count == pieces.count);
    return 0;
}
