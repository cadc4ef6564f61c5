/* Converts outputs to the `format` of their .to. */
#pragma once

#include "common/vpl/program.h"
#include "worker/engine/value.h"

/* Makes the times of points unique, because a database keeps one point per series and time. It is included in
 * snapshots, so that a standby writes the same points as its primary. */
struct point_clock {
    int64_t newest_ms; /* The newest time so far. */
    uint32_t count; /* Points at newest_ms. */
    uint32_t delayed_count; /* All points so far that followed a point with a newer time. */
};

/* True if the program has a .to whose points can depend on the clock. */
bool point_clock_is_used(const struct program *program);
/* Advances `clock` past the points that another replica has counted. */
void point_clock_merge(struct point_clock *clock, const struct point_clock *other);

struct point_source { /* Only a format that writes points uses these. */
    struct value measurement, time; /* The arguments of .to, or else the event's type and time. */
    uint32_t replica;
};

struct encoding { /* A zeroed struct is empty. */
    struct point_clock clock;
    struct text_builder payload, scratch, measurement;
    struct text_builder error; /* The cause of the latest failure. */
};

/* Replaces the JSON in *payload with its encoding, which is valid until the next call. On failure, sets
 * encoding->error and leaves *payload unchanged. */
bool encoding_run(struct encoding *encoding, const struct program_sink *sink, const struct point_source *point,
                  struct bytes *payload);
void encoding_free(struct encoding *encoding);
