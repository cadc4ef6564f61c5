/* Converts outputs to the `format` of their .to. */
#pragma once

#include "common/vpl/program.h"
#include "worker/engine/value.h"

struct encoding { /* Reusable buffers. A zeroed struct is empty. */
    struct text_builder payload, scratch;
    struct text_builder error; /* The cause of the latest failure. */
};

/* Replaces the JSON in *payload with its encoding, which is valid until the next call. Only a format that writes points
 * uses `measurement` and `time`. On failure, sets encoding->error and leaves *payload unchanged. */
bool encoding_run(struct encoding *encoding, const struct program_sink *sink, struct value measurement,
                  struct value time, struct bytes *payload);
void encoding_free(struct encoding *encoding);
