/* Dead letters describe an undecodable input or an undeliverable output. The functions that format them do no I/O and
 * may run on any thread. */
#pragma once

#include <stdint.h>

#include "common/base/bytes.h"
#include "common/base/text.h"
#include "worker/runtime/runner.h"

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

/* ---- Only for the runtime, on the thread of the runner's feed ---- */

/* Handles a rejected or late input. `connector` is the index of its source connector. */
void runner_dead_letter(struct runner *runner, uint32_t connector, struct text topic,
                        const struct pipeline_result *result, uint64_t now_ms);
void channel_on_refused(void *self, const struct connection_publication *publication, const char *reason);
void channel_on_undelivered(void *self, const struct connection_publication *publication);
void channel_on_downgraded(void *self, struct text topic, const char *feature);
void runner_on_invalid_output(void *self, uint32_t connector, struct text topic, struct bytes payload,
                              const char *cause);
/* Publishes the dead letters that channel_on_refused queued. */
void runner_send_dead_letters(struct runner *runner);
