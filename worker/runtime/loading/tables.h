/* Loads lookup tables. A channel owns its struct table_load, and the runner owns the struct table_loads. Only the
 * feed's thread may use them. */
#pragma once

#include "common/engine/operators/tables.h"
#include "worker/runtime/runner.h"

struct fetch;

/* How much of a query's new result is in the state. */
enum staging { STAGED_NONE = 0, STAGED_PARTIAL = 1, STAGED_COMPLETE = 2 };

struct table_load { /* The loading of table rows from one channel. */
    /* Inputs are paused in all phases after LOAD_POSTPONED. */
    enum {
        LOAD_IDLE,
        LOAD_TRAILING, /* The first batch is applied, and the broker may send more, or the load is repeated. */
        LOAD_REFRESHING,
        LOAD_REFRESHED,
        LOAD_POSTPONED,
        LOAD_WAITING,
        LOAD_READING,
        LOAD_APPLYING
    } phase;
    enum table_scope scope; /* The tables that are being loaded. */
    bool must_repeat; /* The channel may have missed updates since this load started. */
    struct fetch *fetch; /* NULL once it has ended. */
    uint64_t refresh_ms; /* The interval of a query, or 0. */
    uint64_t refresh_at_ms; /* Loop time. */
    uint64_t rows_hash; /* Identifies the result of a query that the tables contain, or is 0. */
    uint32_t attempts;
    uint64_t retry_at_ms; /* Loop time. */
    uint32_t repetitions; /* How often this load was repeated because it had no rows for a table. */
    uint64_t repeat_at_ms; /* Loop time of the next repetition. */
    uint64_t backoff_ms; /* The minimum time between the end of this load and the next load. */
    uint64_t ended_ms; /* Loop time at which the last load ended, or 0. */
    uint64_t rows_ms; /* The time of all rows of this attempt. During an input queue, it is the cursor's time. */
    uint64_t load_ms; /* The wall-clock time that identifies this attempt. Several attempts can share rows_ms. */
    struct bytes_buffer records; /* The messages as INPUT_ROWS records. */
    size_t applied_bytes;
    enum staging staging;
    size_t staged_bytes; /* The prefix of `records` that is part of the state. */
    char *error; /* Why the last attempt failed, or NULL. */
};

struct table_loads {
    bool is_active; /* Inputs and timers are paused. */
    uv_timer_t timer;
    uint32_t loaders; /* The number of fetches that have a loader, including that of retained.c. */
    uv_close_cb on_closed; /* Set while the timer waits for loaders before it is closed. */
    uint64_t rejected; /* Invalid stored messages since the loads started. */
    uint64_t added; /* Rows that the loads have added after their first batch. */
    uint64_t deleted; /* Rows that the loads have deleted since they started. */
    uint64_t incomplete; /* Number of times that a table failed to load. */
};

void tables_start(struct runner *runner, enum table_scope scope); /* Starts loading these tables. */
/* Call on every connect. Reloads the channel's tables if its session may have missed updates. */
void tables_on_connected(struct channel *channel, bool has_session);
void tables_stop(struct runner *runner, uv_close_cb on_closed); /* Cancels the loads and closes their timer. */
uint64_t tables_load_ms(const struct input_record *record); /* Identifies the load of INPUT_ROWS or INPUT_ROWS_END. */
MUST_CHECK int tables_replay(struct runner *runner, const struct input_record *record);
/* Replaces the staged result from byte `offset` on with a copy of `part`. Call only before the runner is open.
 * Returns false if the arguments are invalid. */
bool tables_restore_staged(const struct channel *channel, uint64_t staging, uint64_t offset, struct bytes part);
