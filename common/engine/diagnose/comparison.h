/* Compares the results of an old and a new program that process the same inputs with the same clock.
 *
 * Only outputs with the same stream, sink and time are paired. They are a pair if they have the same identity, which is
 * their key and, except for the results of time windows, their input. A pair is changed if its topics, headers or
 * fields differ. Outputs with equal content are a pair too. Every other output belongs to only one program. Alarm
 * transitions are never changed: they are the same if their alarm, key and time are.
 *
 * The programs need not run in step. A result waits for its counterpart until newer results need its memory. */
#pragma once

#include "common/engine/alarms.h"
#include "common/json/value.h"

enum comparison_side { COMPARISON_OLD, COMPARISON_NEW, COMPARISON_SIDES };

struct comparison_options {
    size_t waiting_bytes_max; /* Memory for the results that wait for their counterpart. */
    /* May be NULL. Receives the `input` of each result that is not the same in both programs. */
    void (*on_difference)(void *self, uint64_t input);
    void *self;
};

struct comparison *comparison_create(struct comparison_options options); /* The caller owns the result. */
void comparison_free(struct comparison *comparison);
/* Call these from the callbacks of a pipeline. `input` is any number that identifies the current message or clock
 * reading in both programs. */
void comparison_add_output(struct comparison *comparison, enum comparison_side side, uint64_t input,
                           const struct pipeline_output *output);
void comparison_add_alarm(struct comparison *comparison, enum comparison_side side, uint64_t input,
                          const struct alarm_change *alarm);
/* Reports that the clocks of both programs have passed `time_ms`. Earlier results are then unlikely to get a
 * counterpart, and may use only a part of waiting_bytes_max. */
void comparison_advance(struct comparison *comparison, int64_t time_ms);
/* Counts the results that are still waiting. Call it when both programs have processed all inputs. */
void comparison_finish(struct comparison *comparison);
/* Returns false if a counterpart may have arrived too late, so that a pair counts as two results. */
bool comparison_is_exact(const struct comparison *comparison);
/* Writes `streams`, `alarms` and `differs` as fields of an open JSON object. */
void comparison_write(const struct comparison *comparison, struct json_writer *w);
