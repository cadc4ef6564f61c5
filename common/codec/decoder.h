/* Runs a codec, with decompression and the limits that apply to all formats. Not thread-safe. */
#pragma once

#include "common/codec/output.h"

struct decoder {
    const struct codec_ops *ops;
    void *codec; /* The `self` argument of `ops`. */
    struct inflater *inflater; /* NULL without compression. */
};

/* Borrows `format` until decoder_free(). Returns ERR_INVALID and appends to `why` if the schema is unusable. */
MUST_CHECK int decoder_init(struct decoder *decoder, const struct codec_format *format, struct text_builder *why);
void decoder_free(struct decoder *decoder); /* Accepts a zeroed struct. */
/* Replaces the content of `out`, which borrows from the payload and the decoder until the next call. */
void decoder_run(struct decoder *decoder, struct codec_input in, struct codec_output *out);
/* Runs codec_state_ops.resolve on an empty `out`. The result is compressed like the input. Like decoder_run(), this
 * invalidates the previous output. */
MUST_CHECK bool decoder_resolve(struct decoder *decoder, struct codec_input in, struct bytes_buffer *out);
