/* Runs the records of a history through an engine, as a worker would have done at the time. The program may differ from
 * the one that received them. Its lookup tables start with their rows of then. Its other operators start
 * with empty state, unless the history has HISTORY_STATE. */
#pragma once

#include "common/engine/pipeline.h"
#include "common/history/stream.h"

/* Receives the outcome of each event. A message can contain several. */
typedef void (*history_result_fn)(void *self, const struct history_record *input, const struct pipeline_result *result);

struct history_replay {
    uint64_t now_ms; /* The arrival clock. During an output callback, it is the time that caused the output. */
    uint64_t unmatched; /* Messages that no source of the program subscribes to. */
    struct text_builder reset_reason; /* Set by the latest HISTORY_STATE. See pipeline_read_past_state(). */

    /* Private. */
    struct pipeline *pipeline;
    const struct program *program;
    history_result_fn on_result;
    void *self;
    const struct program_subscription *subscriptions;
    uint32_t count;
    uint32_t *routes; /* Indexed like the subscriptions. */
    bool *is_down; /* Indexed by route. */
    uint64_t gap_end_ms; /* Of the latest gap. */
    struct bytes_buffer snapshot; /* The parts of HISTORY_TABLES or HISTORY_STATE so far. */
};

/* `pipeline` must be new, and have the option `has_virtual_clock` but not `is_replay`. It and `program` are borrowed.
 * `on_result` may be NULL. */
void history_replay_init(struct history_replay *replay, struct pipeline *pipeline, const struct program *program,
                         history_result_fn on_result, void *self);
/* Fires the timers before the record, and applies it. HISTORY_END advances the clock to the end of the period, and
 * leaves later windows open. Returns ERR_CORRUPT if a snapshot cannot be read. */
MUST_CHECK int history_replay_apply(struct history_replay *replay, const struct history_record *record);
/* Returns the name of a lookup table whose load is not in the history, or an empty string. Call it at the end. */
struct text history_replay_missing_table(const struct history_replay *replay);
void history_replay_free(struct history_replay *replay);

/* True if the inputs that `recorder` received include those of `wanted`, which is a subscription of `program`. A query
 * must have the same text and the same stream name, because its rows are recorded under that name. */
bool history_has_source(const struct program *recorder, const struct program *program,
                        const struct program_subscription *wanted);
