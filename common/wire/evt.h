/* Parser for the .evt format used by inject-batch and simulate, which has one event per line. For example:
 *
 *     # Lines that start with # or // are comments.
 *     @5s >in/a Temperature { sensor: "a", value: 21.5, ok: true }
 *     >in/a +retained +headers{site: "north"} Temperature { value: 20 }
 *     Temperature("a", 21.5)
 *     {"event_type":"Temperature","value":21.5}
 *     BATCH 100
 */
#pragma once

#include "common/base/arena.h"
#include "common/base/err.h"
#include "common/model/metadata.h"

struct evt_event { /* A parsed event. Its strings point into the source or the arena. */
    uint32_t line; /* 1-based line number. */
    /* The event type, such as "Temperature". Empty for a JSON line, which carries the type in a field. */
    struct text type;
    /* The fields as a JSON object. Positional values, as in Type(a, b), get the keys field_0, field_1 and so on. */
    struct text fields;
    struct text topic; /* The topic after ">", or empty if the line has none. */
    struct metadata metadata; /* From "+retained" and "+headers{...}" after the topic. */
    bool has_time; /* The line has a time such as "@5s", or follows a BATCH line. */
    uint64_t time_ms; /* Offset from the start of the event sequence. */
};

struct evt_error {
    uint32_t line;
    const char *message; /* A static string. */
};

struct evt_reader {
    struct text rest; /* The remaining input. Borrowed from the caller. */
    uint32_t line; /* Number of the last line read. */
    bool has_batch;
    uint64_t batch_ms;
    /* If the caller sets this flag, a malformed payload is returned unchanged instead of causing an error. simulate
     * then treats it as a rejected input. */
    bool allows_malformed;
};

static inline struct evt_reader evt_reader_of(struct text source)
{
    return (struct evt_reader){.rest = source};
}
/* Reads the next event. Returns 0, or ERR_NOT_FOUND at the end of the input. For an invalid line, returns ERR_PARSE and
 * fills *why. The caller may then continue with the next line. */
MUST_CHECK int evt_next(struct evt_reader *reader, struct arena *arena, struct evt_event *out, struct evt_error *why);
