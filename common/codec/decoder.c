/* Decompresses a payload, passes it to its codec and enforces the size limits. */
#include "common/codec/decoder.h"

#define ZLIB_CONST
#include <zlib.h>

#include "common/base/mem.h"
#include "common/base/panic.h"

#define GZIP_WINDOW_BITS (16 + MAX_WBITS) /* Adding 16 selects the gzip header. */

struct inflater {
    z_stream stream;
    /* The extra byte detects an oversized payload. Pages that are never written occupy no memory. */
    uint8_t output[LIMIT_PAYLOAD_BYTES_MAX + 1];
};

int decoder_init(struct decoder *decoder, const struct codec_format *format, struct text_builder *why)
{
    *decoder = (struct decoder){.ops = format->type->ops};
    int rc = decoder->ops->open == NULL ? 0 : decoder->ops->open(&decoder->codec, format, why);
    if (rc != 0 || !format->is_gzip) return rc;
    decoder->inflater = mem_alloc(sizeof *decoder->inflater);
    decoder->inflater->stream = (z_stream){0};
    rc = inflateInit2(&decoder->inflater->stream, GZIP_WINDOW_BITS);
    INVARIANT(rc == Z_OK);
    return 0;
}

void decoder_free(struct decoder *decoder)
{
    if (decoder->codec != NULL) decoder->ops->close(decoder->codec);
    if (decoder->inflater != NULL) inflateEnd(&decoder->inflater->stream);
    free(decoder->inflater);
}

/* Replaces out->payload with its content. A gzip file may consist of several members (RFC 1952, section 2.2). */
static bool decompress(struct inflater *inflater, struct codec_output *out)
{
    z_stream *stream = &inflater->stream;
    int rc;
    stream->next_in = out->payload.data;
    stream->avail_in = (uInt)out->payload.length;
    stream->next_out = inflater->output;
    stream->avail_out = sizeof inflater->output;
    do {
        inflateReset(stream);
        rc = inflate(stream, Z_FINISH);
    } while (rc == Z_STREAM_END && stream->avail_in > 0);
    if (stream->avail_out == 0)
        return codec_reject(out, CODEC_TOO_LARGE, "gzip: the content exceeds %u MiB", LIMIT_PAYLOAD_BYTES_MAX >> 20);
    if (rc != Z_STREAM_END)
        return codec_reject(out, CODEC_MALFORMED, "gzip: %s", stream->msg != NULL ? stream->msg : "truncated data");
    out->payload = bytes_of(inflater->output, sizeof inflater->output - stream->avail_out);
    return true;
}

void decoder_run(struct decoder *decoder, struct codec_input in, struct codec_output *out)
{
    struct bytes received = in.payload.length > 0 ? in.payload : bytes_of("", 0);
    out->json.length = out->reply_topic.length = out->reply.length = out->count = out->extreme_floats = 0;
    out->payload = received;
    out->events_max = LIMIT_PAYLOAD_EVENTS_MAX;
    if (received.length > LIMIT_PAYLOAD_BYTES_MAX) {
        codec_reject(out, CODEC_TOO_LARGE, "the payload exceeds %u MiB", LIMIT_PAYLOAD_BYTES_MAX >> 20);
        return;
    }
    if (decoder->inflater != NULL && !decompress(decoder->inflater, out)) return;
    in.payload = out->payload;
    decoder->ops->decode(decoder->codec, &in, out);
    if (out->extreme_floats > CODEC_EXTREME_FLOATS_MAX)
        codec_reject(out, CODEC_TOO_LARGE, "the message has more than %u floats below 1e-11 or above 1e16",
                     CODEC_EXTREME_FLOATS_MAX);
    else if (codec_is_full(out))
        codec_reject(out, CODEC_TOO_LARGE, "the message has more than %u events or needs more than %u MiB as JSON",
                     out->events_max, CODEC_OUTPUT_BYTES_MAX >> 20);
    /* The dead letter of a whole message stays compressed, so that it can be published again. */
    for (uint32_t i = 0; decoder->inflater != NULL && i < out->count; i++)
        if (out->items[i].raw.length == out->payload.length && out->items[i].raw.data != NULL)
            out->items[i].raw = received;
}

static void append_gzip(struct bytes_buffer *out, struct bytes content)
{
    z_stream stream = {.next_in = content.data, .avail_in = (uInt)content.length};
    int rc = deflateInit2(&stream, Z_BEST_SPEED, Z_DEFLATED, GZIP_WINDOW_BITS, 1, Z_DEFAULT_STRATEGY);
    INVARIANT(rc == Z_OK);
    stream.avail_out = (uInt)deflateBound(&stream, stream.avail_in);
    stream.next_out = bytes_buffer_reserve(out, stream.avail_out);
    (void)deflate(&stream, Z_FINISH);
    out->length += stream.total_out;
    (void)deflateEnd(&stream);
}

bool decoder_resolve(struct decoder *decoder, struct codec_input in, struct bytes_buffer *out)
{
    if (in.payload.length == 0) return true;
    if (decoder->inflater == NULL) return decoder->ops->state->resolve(decoder->codec, &in, out);
    OWNED(codec_output) inflated = {.payload = in.payload};
    OWNED(bytes_buffer) resolved = {0};
    if (!decompress(decoder->inflater, &inflated)) return true;
    in.payload = inflated.payload;
    if (!decoder->ops->state->resolve(decoder->codec, &in, &resolved)) return false;
    if (resolved.length > 0) append_gzip(out, bytes_buffer_view(&resolved));
    return true;
}
