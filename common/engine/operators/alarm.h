/* The .alarm operator. This header is internal to the engine, and alarms.h is the public interface.
 *
 * A key has a cell while it is pending, active or clearing. A key of an absence alarm also has one while it is normal.
 * Use these functions only on the pipeline's thread. */
#pragma once

#include "common/engine/alarms.h"
#include "common/engine/diagnose/blind_keys.h"
#include "common/engine/operators/retained_event.h"

/* The values of a cell. The stored event comes first. */
enum {
    ALARM_LABELS = RETAINED_EVENT_VALUES, /* The map that was computed at the raise, or null. */
    ALARM_LAST_ROW, /* The expected row of a retired key, as an array of the row and its `has_parts`. */
    ALARM_VALUES
};
struct alarm_state { /* The raw bytes of a cell. */
    /* The start of the timer that raises or clears the alarm, or STORE_NEVER. Outages on processing time move it. */
    int64_t start_ms;
    int64_t since_ms; /* The time of the raise. */
    int64_t announced_ms; /* The time of the latest output. */
    uint8_t is_active; /* The key is active or clearing. */
    uint8_t is_deferred; /* The current time is not known yet, so the timers start when the clock next advances. */
    uint8_t is_retired; /* The key is no longer expected. Its timer removes the alarm. */
    uint8_t is_unseen; /* The key comes from an expected row, and no event has had exactly this key. */
    uint8_t unused[4];
};
static inline struct alarm_state *alarm_state_of(const struct stage *stage, struct cell *cell)
{
    return cell_bytes(&stage->store, cell);
}
static inline bool alarm_has_event(const struct cell *cell)
{
    return cell->head[RETAINED_EVENT_TYPE].kind != VALUE_NULL;
}

enum alarm_transition { ALARM_RAISED, ALARM_REPEATED, ALARM_CLEARED, ALARM_REMOVED };
struct alarm_output {
    struct cell *cell;
    enum alarm_transition transition;
    int64_t time_ms;
    /* Receives the output while p->vm has its topic and metadata. */
    void (*deliver)(struct pipeline *p, struct stage *stage, struct key key, const struct event *event);
    const void *self; /* For `deliver`. */
};
struct alarm_context { /* The context of the stage. */
    const struct alarm_output *output; /* The output that is being built. */
    const char *explanation; /* A static string that describes the effect of the latest event, for traces. */
    alarms_change_fn on_change; /* May be NULL. */
    void *observer;
    struct blind_keys blind;
};

/* ---- alarm.c ---- */
#define ALARM_LATER INT64_MIN /* Stands for the time of the next advance of the clock. */
/* Adds a normal key to an absence alarm, or keeps a retired key. The state budget does not limit this. */
void alarm_watch(struct pipeline *p, struct stage *stage, struct key key, int64_t now_ms);
/* Forgets a key. If it is active, a timer at `now_ms` does that and emits `removed`. */
void alarm_retire(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t now_ms);
/* Emits `removed` if the key is active, and forgets it. Call it only between inputs. */
void alarm_remove(struct pipeline *p, struct stage *stage, struct cell *cell);
/* Emits `raised` for a key that is already active. Call it only between inputs. */
void alarm_raise_again(struct pipeline *p, struct stage *stage, struct cell *cell);
/* Restarts the pending timers of all alarms at `now_ms`, after a gap or a reset of the program clock. */
void alarm_restart_timers(struct pipeline *p, int64_t now_ms);
bool alarm_is_clearing(const struct stage *stage, struct cell *cell);

/* ---- alarm_output.c ---- */
/* Builds the output and passes it to output->deliver. A raise also stores the labels, unless the cell has some. */
void alarm_output_run(struct pipeline *p, struct stage *stage, const struct alarm_output *output);

/* ---- alarm_expect.c ---- */
/* Returns the key of the cell that receives the events with a partition key. It may borrow stage->key. */
struct key alarm_expected_key(struct pipeline *p, struct stage *stage, struct key key);
/* Returns false if the key of a cell does not belong in this alarm. Only a file table is consulted unless
 * `has_tables` is set. */
bool alarm_expects(struct pipeline *p, struct stage *stage, struct key key, bool is_unseen, bool has_tables);
/* Reports that a table has a new row, or is about to delete one. */
void alarm_on_row(struct pipeline *p, const struct table *table, const struct cell *row, bool is_deleted,
                  int64_t now_ms);
/* Makes the next advance of the clock call alarm_match_tables(). */
void alarm_request_match(struct pipeline *p);
/* Watches all expected keys and retires the others. This changes nothing if the cells already match the rows, so a
 * restored pipeline can always request it. */
void alarm_match_tables(struct pipeline *p, int64_t now_ms);
