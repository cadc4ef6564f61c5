/* Keeps the event rates of the last 15 minutes in memory, for each pipeline instance and for the whole cluster. These
 * functions do no I/O and are not thread-safe. Times are monotonic. */
#pragma once

#include "common/base/map.h"
#include "common/json/value.h"

#define RATE_HISTORY_STEP_MS 5000u
#define RATE_HISTORY_STEPS 180u

enum rate_kind { RATE_IN, RATE_OUT, RATE_ERRORS, RATE_KINDS };

struct rate_reading {
    uint64_t at_ms; /* Arrival time of the report. */
    uint64_t counts[RATE_KINDS]; /* Events since the instance started on this worker. */
};

struct rate_history { /* A zeroed struct is empty. */
    struct map series; /* By "group/pipeline". */
    uint64_t step_start_ms; /* Start of the open step. 0 before the first rate_history_advance. */
    uint64_t steps_count; /* Closed steps. Step n is at index n % RATE_HISTORY_STEPS. */
    float totals[RATE_HISTORY_STEPS][RATE_KINDS]; /* Events per second. */
};

/* Adds the increase since the previous reading to the open step. The first reading after a start, restart or move only
 * sets the baseline. A repeated reading has no effect. */
void rate_history_record(struct rate_history *history, const char *group, const char *pipeline, const char *worker_id,
                         const struct rate_reading *reading);
/* Closes the steps that have ended. Call it about once per second. */
void rate_history_advance(struct rate_history *history, uint64_t now_ms);
/* Writes {"step_ms","age_ms","in":[..],"out":[..],"errors":[..]} in events per second, oldest first. `age_ms` is the
 * time since the last step ended. If `group` is NULL, writes the cluster's totals. */
void rate_history_write(const struct rate_history *history, const char *group, const char *pipeline, uint64_t now_ms,
                        struct json_writer *w);
void rate_history_free(struct rate_history *history);
