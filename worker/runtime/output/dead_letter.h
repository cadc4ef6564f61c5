/* Formats dead letters, which describe an undecodable input or an undeliverable output. These functions do no I/O and
 * may run on any thread. */
#pragma once

#include <stdint.h>

#include "common/base/bytes.h"
#include "common/base/text.h"

#define DEAD_LETTER_PAYLOAD_BYTES_MAX (64u << 10)

struct dead_letter { /* All pointers are borrowed. */
    const char *reason;
    const char *cause; /* The reason that an output was discarded. NULL for an input. */
    const char *connector; /* The destination of an output. NULL for an input. */
    struct text topic;
    const char *pipeline; /* In the form "group/pipeline". */
    const char *worker;
    uint64_t at_wall_ms;
    struct bytes payload; /* The original payload. It is truncated to 64 KiB in the dead letter. */
};
/* Appends the dead letter as a JSON object. */
void dead_letter_append(struct text_builder *out, const struct dead_letter *letter);
/* Appends at most `bytes_max` bytes of `payload` as printable text in double quotes, for a log line. */
void dead_letter_append_sample(struct text_builder *out, struct bytes payload, size_t bytes_max);
