/* The engine's interface for listing, resending and removing alarms. The rules of pipeline.h apply, and all functions
 * must be called between messages. program.has_alarms tells whether a program has any, and program_alarm.h relates them
 * to its sinks. */
#pragma once

#include "common/engine/pipeline.h"
#include "common/json/value.h"

/* ---- Reading ----
 *
 * These functions change neither the state nor the counters, so a standby does not need them. They allocate. A call
 * takes about a millisecond, and returns false if keys remain. Start with *position = 0, and call again with the same
 * position to continue. Inputs may be processed in between. A key that is active throughout is visited exactly once,
 * unless the pipeline is replaced. */

#define ALARMS_NO_EVENT INT64_MIN

struct alarm_view { /* One active or clearing key. Valid only during the callback. */
    struct text stream; /* The name of the alarm. */
    uint32_t line; /* The source line of the operator. */
    struct text key; /* As JSON. It is `null` for an alarm without a partition key. */
    int64_t since_ms; /* The time of the raise. */
    int64_t event_ms; /* The time of the stored event, or ALARMS_NO_EVENT. */
    bool is_clearing;
    const void *handle; /* For the functions below. */
};
typedef void (*alarms_view_fn)(void *self, const struct alarm_view *view);
/* Visits the active and clearing keys in no particular order. */
bool alarms_list(struct pipeline *pipeline, uint64_t *position, alarms_view_fn visit, void *self);

/* A reader can cache what it has derived from a key's `key`, `since_ms` and labels. The engine zeroes the note when
 * these change, or when the key becomes active or inactive. Notes are not part of the state. */
#define ALARM_TAG_MAX (UINT64_MAX >> 2)
struct alarm_note {
    uint64_t id, tag : 62, is_active : 1, is_selected : 1;
    int64_t since_ms;
};
struct alarm_notes { /* One note for each place that can hold a key of an alarm. Valid until the next input. */
    struct text stream;
    struct alarm_note *items;
    uint32_t count;
};
/* Returns false if the pipeline has no more than `alarm` alarms. */
bool alarms_get_notes(struct pipeline *pipeline, uint32_t alarm, struct alarm_notes *out);
/* Visits the key of one note, if it is active or clearing. Returns the work in evaluation steps. */
uint32_t alarms_visit(struct pipeline *pipeline, uint32_t alarm, uint32_t note, alarms_view_fn visit, void *self);

/* Visits the keys whose recent events could not be judged (diagnose/blind_keys.h), in one call. The views have only
 * `stream`, `line` and `key`. */
void alarms_list_blind(const struct pipeline *pipeline, alarms_view_fn visit, void *self);
/* Appends the labels as a JSON object, which may be empty. */
void alarm_view_labels(const struct alarm_view *view, struct text_builder *out);
/* Appends the fields of the stored event as a JSON object. Returns false and appends nothing if there is no event, or
 * if it is longer than `bytes_max`. */
bool alarm_view_event(const struct alarm_view *view, size_t bytes_max, struct text_builder *out);
/* Returns the topic of the stored event, or an empty string. A window result has only the levels in its key. */
struct text alarm_view_topic(const struct alarm_view *view);
/* Writes the field "conditions". With `has_values`, each has the values that it has read in the key's latest test. */
void alarm_view_conditions(const struct alarm_view *view, bool has_values, struct json_writer *w);

/* Calls `on_output` with the output that the `.to` at program->streams[stream].operators[at] would publish for a
 * reminder, for each active or clearing key that feeds it. The operators in between are not applied, so
 * program_alarms_before() should be true for this `.to`. `now_ms` is wall-clock time. */
bool alarms_render(struct pipeline *pipeline, uint32_t stream, uint32_t at, uint64_t now_ms, uint64_t *position,
                   pipeline_output_fn on_output, void *self);

/* ---- Observing ---- */

struct alarm_change { /* An alarm was raised or cleared for one key. Valid only during the callback. */
    struct text stream, key; /* As in struct alarm_view. */
    int64_t time_ms;
    bool is_raised; /* A removal counts as a clear. */
};
typedef void (*alarms_change_fn)(void *self, const struct alarm_change *change);
/* Reports all later transitions except reminders to `on_change`, whether or not they reach a sink. */
void alarms_observe(struct pipeline *pipeline, alarms_change_fn on_change, void *self);

struct alarm_record { /* A transition that has caused an output. */
    struct text stream, key, labels; /* As in struct alarm_view. The labels are a JSON object. */
    const char *transition; /* "raised", "cleared" or "removed". */
    uint32_t line;
    int64_t time_ms;
};
/* Returns true for the first output that a transition causes at once, whichever fields that output has. The strings of
 * *out are then in `memory`, which is overwritten. Call it only from the callback that received `output`. */
bool alarms_take_transition(const struct pipeline_output *output, struct text_builder *memory,
                            struct alarm_record *out);

/* ---- Removing ----
 *
 * These functions change the state, so a standby must make the same calls and then computes the same outputs. Each of
 * them emits `removed` for the active and clearing keys that it forgets, through pipeline_options.on_output. It returns
 * the number of those keys. */

/* Advances the clock to the wall-clock time `now_ms`, and removes one key of the alarm in `stream`. `key` is the JSON
 * of alarm_view.key, or a string without its quotes. A key that `expect` still lists is watched again from now on. */
uint64_t alarms_remove_key(struct pipeline *pipeline, struct text stream, struct text key, uint64_t now_ms);
/* Removes the keys that `after` would not continue, or all keys if `after` is NULL. Call it before the state passes to
 * `after`, whose state is not changed. `is_import` means that `after` is one of several shards that import the state.
 *
 * The clock does not advance, so a pipeline that is paused or down fires no timer. A `.delay` releases its events at
 * once if it follows a removed alarm and `after` does not continue it. */
uint64_t alarms_remove_edited(struct pipeline *pipeline, struct pipeline *after, bool is_import);

/* ---- Restoring ---- */

/* Emits the transitions that lead from the alarms of `pipeline` to those of `restored`, which has the same program and
 * options. An alarm whose labels differ is removed and raised. A `.delay` after an alarm releases its events. The state
 * of both pipelines must afterwards be replaced or freed. A standby must make the same call. */
void alarms_announce_restore(struct pipeline *pipeline, struct pipeline *restored);
