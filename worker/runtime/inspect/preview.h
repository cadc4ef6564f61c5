/* The JSON form in which tail, trace and sampling show messages. */
#pragma once

#include "common/engine/store/key.h"
#include "common/json/value.h"
#include "worker/runtime/runner.h"

#define PREVIEW_BYTES (16u << 10)
#define PREVIEW_SHORT_BYTES 400u

/* Writes the fields topic, payload, encoding, bytes and truncated. The payload is truncated to `bytes_max`, and is
 * encoded with Base64 unless it is text. */
void preview_message(struct json_writer *w, struct text topic, struct bytes payload, size_t bytes_max);
struct output_preview { /* Borrows its data. */
    int64_t time_ms;
    struct text stream, connector, topic; /* `connector` is empty for a stream without a sink. */
    struct key key;
    struct bytes payload;
};
/* Call it from the engine's callback. The result is valid during that callback. */
struct output_preview preview_of_output(const struct runner *runner, const struct pipeline_output *output);
/* Like preview_message, plus the fields at, time, stream, key and connector. `at_ms` is wall-clock time. */
void preview_output(struct json_writer *w, struct output_preview output, uint64_t at_ms, size_t bytes_max);
/* Like preview_message, plus the fields at, connector and response. */
void preview_refusal(struct json_writer *w, const struct channel *channel,
                     const struct connection_publication *publication, const char *response);

uint64_t preview_now_ms(const struct runner *runner); /* The time of the event loop. Data thread only. */

struct preview_budget { /* A token bucket that limits the number of previews. It starts full. */
    uint64_t interval_us; /* The time in which one token is added. */
    uint64_t burst_us; /* The time in which the bucket fills. */
    uint64_t spent_until_us;
};
/* Takes a token. Returns false if there is none. Data thread only. */
bool preview_budget_take(struct preview_budget *budget, const struct runner *runner);
