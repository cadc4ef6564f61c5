/* The payload formats of a pipeline's sources, with their decoders and the decoders' state. */
#pragma once

#include "common/codec/decoder.h"
#include "common/engine/streams.h"

struct format { /* Shared by the sources that decode a message in the same way. */
    const struct program_from *from; /* The first of these sources. NULL for FORMAT_NATIVE. */
    uint64_t id; /* Stable across program versions. */
    struct decoder decoder;
    uint64_t charged_bytes; /* The size of the decoder's state in the state budget. */
};

/* Call this after the sources have been collected. */
void formats_open(struct pipeline *p);
void formats_close(struct pipeline *p);
/* Decodes the current message into p->formats.decoded. A reply of the codec is published only if `may_publish` is set.
 * `is_repeat` is set if the message was decoded before it was suspended. */
void formats_decode(struct pipeline *p, uint32_t format, struct text payload, bool may_publish, bool is_repeat);

bool formats_are_stateful(const struct pipeline *p);
bool formats_have_state(const struct pipeline *p);
void formats_write_state(const struct pipeline *p, struct bytes_buffer *out);
/* Replaces the state of all decoders. Empty data clears it. Returns false if the data is malformed. */
bool formats_read_state(struct pipeline *p, struct bytes saved);
