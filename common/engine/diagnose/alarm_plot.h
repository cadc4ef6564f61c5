/* Records the values that one alarm reads for one key, and its transitions, in bounded memory. Recording allocates and
 * evaluates more expressions, so it is meant for a replay. Use these functions only on the pipeline's thread. */
#pragma once

#include "common/engine/pipeline.h"
#include "common/engine/store/key.h"
#include "common/json/value.h"

struct cell;
struct event;

/* Starts recording the alarm in `stream`. `key` is the JSON of alarm_view.key, or a string without its quotes. Returns
 * NULL if there is no such alarm. The result is never freed, because a replay has a process of its own. */
struct alarm_plot *alarm_plot_create(struct pipeline *pipeline, struct text stream, struct text key);
/* Writes `events`, `series`, `silences`, `transitions` and `transitions_omitted` as fields of an open JSON object.
 * Call it once, after the last input. */
void alarm_plot_write(struct alarm_plot *plot, struct json_writer *w);

/* ---- For the alarm operator. These functions ignore the other keys. ---- */

/* Records the test that has just run. `cell` may be NULL. `event` is NULL if a row or the clock caused the test. */
void alarm_plot_add_test(struct alarm_plot *plot, struct key key, struct cell *cell, const struct event *event);
void alarm_plot_add_transition(struct alarm_plot *plot, struct cell *cell, const char *transition, int64_t time_ms);
