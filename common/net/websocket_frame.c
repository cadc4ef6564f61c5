/* Encodes and decodes WebSocket frames (RFC 6455). */
#include "common/net/websocket_frame.h"

static bool protocol_error(struct websocket_decoder *d, unsigned code, const char *text)
{
    d->close_code = code;
    d->error = text;
    return false;
}

static bool is_control(enum websocket_opcode opcode)
{
    return opcode >= WEBSOCKET_CLOSE;
}

/* Returns the full header length, or 2 until the first two bytes have arrived. */
static size_t header_length(const struct websocket_decoder *d)
{
    if (d->header_length < 2) return 2;
    size_t length = d->header[1] & 0x7f;
    return 2 + (length == 126 ? 2u : length == 127 ? 8u : 0u);
}

/* Validates the first two header bytes, before the extended length is read. */
static bool check_first_bytes(struct websocket_decoder *d)
{
    unsigned opcode = d->header[0] & 0x0f;
    bool is_final = (d->header[0] & 0x80) != 0, is_masked = (d->header[1] & 0x80) != 0;
    if ((d->header[0] & 0x70) != 0) return protocol_error(d, 1002, "reserved bits are set");
    if ((opcode > WEBSOCKET_BINARY && opcode < WEBSOCKET_CLOSE) || opcode > WEBSOCKET_PONG)
        return protocol_error(d, 1002, "unknown opcode");
    if (is_masked) return protocol_error(d, 1002, "frame with mask");
    if (opcode >= WEBSOCKET_CLOSE) {
        if (!is_final) return protocol_error(d, 1002, "fragmented control frame");
        if ((d->header[1] & 0x7f) > WEBSOCKET_CONTROL_BYTES_MAX)
            return protocol_error(d, 1002, "control frame over 125 bytes");
        return true;
    }
    if (opcode == WEBSOCKET_CONTINUATION && !d->is_fragmented)
        return protocol_error(d, 1002, "unexpected continuation frame");
    if (opcode != WEBSOCKET_CONTINUATION && d->is_fragmented)
        return protocol_error(d, 1002, "expected a continuation frame");
    if (opcode == WEBSOCKET_TEXT) return protocol_error(d, 1003, "only binary messages are supported");
    return true;
}

static void read_header(struct websocket_decoder *d)
{
    size_t at = 2;
    uint64_t length = d->header[1] & 0x7f;
    size_t extra = length == 126 ? 2 : length == 127 ? 8 : 0;
    if (extra > 0) length = 0;
    for (size_t i = 0; i < extra; i++) length = length << 8 | d->header[at++];
    d->opcode = (enum websocket_opcode)(d->header[0] & 0x0f);
    d->is_final = (d->header[0] & 0x80) != 0;
    d->payload_left = length;
    d->has_header = true;
    d->control_length = is_control(d->opcode) ? 0 : d->control_length;
}

static void consume_payload(struct websocket_decoder *d, struct bytes *data)
{
    size_t length = data->length < d->payload_left ? data->length : (size_t)d->payload_left;
    if (length == 0) return;
    uint8_t *target =
        is_control(d->opcode) ? d->control + d->control_length : bytes_buffer_reserve(&d->message, length);
    memcpy(target, data->data, length);
    if (is_control(d->opcode))
        d->control_length += length;
    else
        d->message.length += length;
    d->payload_left -= length;
    *data = bytes_of(data->data + length, data->length - length);
}

static bool is_close_code(unsigned code)
{
    return (code >= 1000 && code <= 1014 && code != 1004 && code != 1005 && code != 1006) ||
           (code >= 3000 && code <= 4999);
}

static enum websocket_found finish_close(struct websocket_decoder *d)
{
    if (d->control_length == 0) {
        d->close_code = 1005;
        return WEBSOCKET_FOUND_CLOSE;
    }
    unsigned code = d->control_length < 2 ? 0 : (unsigned)(d->control[0] << 8 | d->control[1]);
    if (!is_close_code(code)) {
        protocol_error(d, 1002, "close frame without a valid code");
        return WEBSOCKET_FOUND_ERROR;
    }
    if (!text_is_utf8(text_slice((const char *)d->control + 2, d->control_length - 2))) {
        protocol_error(d, 1007, "close reason is not UTF-8");
        return WEBSOCKET_FOUND_ERROR;
    }
    d->close_code = code;
    return WEBSOCKET_FOUND_CLOSE;
}

static enum websocket_found finish_frame(struct websocket_decoder *d)
{
    d->has_header = false;
    d->header_length = 0;
    if (d->opcode == WEBSOCKET_PING) return WEBSOCKET_FOUND_PING;
    if (d->opcode == WEBSOCKET_PONG) return WEBSOCKET_FOUND_PONG;
    if (d->opcode == WEBSOCKET_CLOSE) return finish_close(d);
    d->is_fragmented = !d->is_final;
    return WEBSOCKET_FOUND_NOTHING;
}

/* Consumes the available header bytes. Returns false on a protocol error. */
static bool consume_header(struct websocket_decoder *d, struct bytes *data)
{
    while (!d->has_header && data->length > 0) {
        d->header[d->header_length++] = data->data[0];
        *data = bytes_of(data->data + 1, data->length - 1);
        if (d->header_length == 2 && !check_first_bytes(d)) return false;
        if (d->header_length >= 2 && d->header_length == header_length(d)) read_header(d);
    }
    return true;
}

enum websocket_found websocket_decode(struct websocket_decoder *d, struct bytes *data)
{
    while (data->length > 0) {
        if (!consume_header(d, data)) return WEBSOCKET_FOUND_ERROR;
        if (!d->has_header) return WEBSOCKET_FOUND_NOTHING;
        consume_payload(d, data);
        if (d->payload_left > 0) return WEBSOCKET_FOUND_NOTHING;
        enum websocket_found found = finish_frame(d);
        if (found != WEBSOCKET_FOUND_NOTHING) return found;
    }
    return WEBSOCKET_FOUND_NOTHING;
}

void websocket_decoder_free(struct websocket_decoder *d)
{
    bytes_buffer_free(&d->message);
}

void websocket_encode(struct bytes_buffer *out, enum websocket_opcode opcode, struct text payload,
                      const uint8_t mask[4])
{
    uint8_t *at = bytes_buffer_reserve(out, payload.length + 14), *start = at;
    const uint8_t mask_bit = 0x80;
    *at++ = (uint8_t)(0x80 | opcode);
    if (payload.length < 126) {
        *at++ = (uint8_t)(mask_bit | payload.length);
    } else {
        unsigned width = payload.length <= UINT16_MAX ? 2 : 8;
        *at++ = (uint8_t)(mask_bit | (width == 2 ? 126 : 127));
        for (unsigned i = width; i-- > 0;) *at++ = (uint8_t)((uint64_t)payload.length >> (8 * i));
    }
    memcpy(at, mask, 4);
    at += 4;
    if (payload.length > 0) memcpy(at, payload.data, payload.length);
    for (size_t i = 0; i < payload.length; i++) at[i] ^= mask[i & 3];
    out->length += (size_t)(at - start) + payload.length;
}

size_t websocket_encode_close(char out[WEBSOCKET_CONTROL_BYTES_MAX], unsigned code, const char *reason)
{
    size_t length = text_prefix(text_of(reason), WEBSOCKET_CONTROL_BYTES_MAX - 2).length;
    out[0] = (char)(code >> 8);
    out[1] = (char)(code & 0xff);
    if (length > 0) memcpy(out + 2, reason, length);
    return length + 2;
}
