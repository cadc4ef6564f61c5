/* The set of pipelines that a coordinator assigns to a worker.
 *
 * Structs in common/wire own no memory. After decoding, they point into the arena passed to the reader, so the JSON can
 * be freed immediately. For encoding, they point to the caller's data. Missing optional strings are NULL. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/arena.h"
#include "common/model/run_assignment.h"
#include "common/json/value.h"

struct wire_desired { /* All assignments of one worker, or one part of them if they need several messages. */
    uint64_t index;
    bool has_more; /* More parts with the same index follow. The worker applies the set after the last part. */
    const struct run_assignment *assignments;
    uint32_t assignments_count;
    /* Pipelines that the worker reported but that are no longer deployed. Their broker sessions may be deleted. */
    const char *const *undeployed;
    uint32_t undeployed_count; /* At most WIRE_UNDEPLOYED_MAX. */
};
/* Limit per message. The broker sessions of any further pipelines are left to expire. */
#define WIRE_UNDEPLOYED_MAX 1000u

/* The read functions in common/wire return 0, ERR_NOT_FOUND (missing required field), ERR_TYPE, ERR_TOO_BIG (out of
 * range) or ERR_INVALID (invalid content). On error, they append a message that names the field to *why, such as
 * "assignment.epoch must be an integer from 1 to 9007199254740991". They ignore unknown fields and treat null as
 * missing. The write functions append one JSON object. */

/* The body of POST /api/v1/check on a worker. */
MUST_CHECK int wire_check_read(struct run_check *out, struct arena *arena, const struct json *object,
                               struct text_builder *why);
void wire_check_write(struct json_writer *w, const struct run_check *check);
