/* Converts outputs to the `format` of their .to. */
#pragma once

#include "common/vpl/program/program.h"
#include "common/engine/time/point_clock.h"
#include "common/engine/value/value.h"

/* True if the program has a .to whose points can depend on the point clock. */
bool encoding_uses_clock(const struct program *program);

struct point_source { /* Only a format that writes points uses these. */
    struct value measurement, time; /* The arguments of .to, or else the event's type and time. */
    struct text key, key_field, source; /* See struct codec_event. */
    uint32_t replica;
    bool is_incomplete;
    bool is_legacy; /* See pipeline_set_legacy(). */
};

struct encoding { /* A zeroed struct is empty. */
    struct point_clock clock;
    struct text_builder payload, scratch, path, measurement;
    struct text_builder error; /* The cause of the latest failure. */
};

/* Replaces the JSON in *payload with its encoding, which is valid until the next call. On failure, sets
 * encoding->error and leaves *payload unchanged. */
bool encoding_run(struct encoding *encoding, const struct program_sink *sink, const struct point_source *point,
                  struct bytes *payload);
void encoding_free(struct encoding *encoding);
