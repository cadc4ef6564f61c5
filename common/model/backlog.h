/* A backlog is a queue of a pipeline whose records wait longer than they normally do. This view of it travels from the
 * worker's health check to the metrics, the APIs, the CLI and the dashboard. The functions are pure. */
#pragma once

#include "common/base/text.h"
#include "common/json/value.h"

#define BACKLOGS_MAX 64u /* Reported per pipeline. */

struct backlog {
    const char *connector; /* The sink that the outputs wait for. NULL if the records are inputs. Borrowed. */
    uint64_t records, bytes;
    uint64_t age_ms; /* Of the oldest record. */
    uint64_t peak_records; /* The largest value of `records` since the backlog appeared on this worker. */
    uint64_t buffer_percent; /* The use of the buffer, which all backlogs of a pipeline share. At most 100. */
    uint64_t full_in_ms; /* The estimated time until the buffer is full. 0 unless this backlog is filling it. */
    uint64_t caught_up_in_ms; /* The estimated time until the backlog is gone. 0 unless it shrinks. */
};

struct backlog_trend { /* The recent growth of one queue. A zeroed struct has no samples. */
    double bytes_per_ms; /* Negative while the queue shrinks. */
    uint64_t bytes; /* At the last sample. */
    uint64_t samples;
    uint32_t stalled_ms; /* How long the queue has not shrunk although the rate is negative. */
};

/* Adds a sample of the queue's size, `interval_ms` after the previous one. The rate is an average over about 30 s.
 * That average restarts if a shrinking queue stops shrinking for 5 s. */
void backlog_trend_add(struct backlog_trend *trend, uint64_t bytes, uint32_t interval_ms);

struct buffer_usage {
    uint64_t used_bytes, capacity_bytes;
    double bytes_per_ms; /* The sum over all queues. */
};

/* Sets buffer_percent, full_in_ms and caught_up_in_ms. Requires `bytes`. */
void backlog_estimate(struct backlog *backlog, const struct backlog_trend *trend, struct buffer_usage buffer);

/* Appends a description such as "1200 outputs (210 KiB) are queued, the oldest for 3 min; the buffer is 2% full and
 * lasts about 4 h". */
void backlog_append_summary(struct text_builder *out, const struct backlog *backlog);
/* Writes the field "backlogs" in the form that the APIs use, unless `count` is 0. */
void backlog_write_list(struct json_writer *w, const struct backlog *backlogs, uint32_t count);
