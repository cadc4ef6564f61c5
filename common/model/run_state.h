/* The lifecycle states of a pipeline instance. Workers, the wire format and the replicated state share this list. */
#pragma once

#include <stdbool.h>
#include <string.h>

/* X(NAME, "word"). Do not reorder the entries, because stored data depends on their order. */
#define RUN_STATES(X) \
    X(STARTING, "starting") /* Includes waiting for a broker or a confirmation, reported with an error. */ \
    X(RUNNING, "running") /* The broker has acknowledged every source subscription. */ \
    X(FAILED, "failed") \
    X(STOPPED, "stopped") \
    X(FENCED, "fenced") /* Another client took over the broker session. */ \
    X(PREPARED, "prepared") /* A paused assignment is built. An error names the dependencies that it lacks. */ \
    X(DRAINED, "drained") /* Stopped permanently after emptying and deleting its broker sessions. */ \
    X(STALE, "stale") /* Declined to run because the worker has no in-sync copy of the state. */ \
    X(CRASHED, "crashed") /* The instance crashed its worker, which is about to exit. */

enum run_state {
#define X(name, word) RUN_##name,
    RUN_STATES(X)
#undef X
};
enum { RUN_STATES_COUNT = RUN_CRASHED + 1 };
static const char *const run_state_words[] = {
#define X(name, word) word,
    RUN_STATES(X)
#undef X
};
static inline const char *run_state_name(enum run_state state)
{
    return run_state_words[state];
}
static inline bool run_state_parse(const char *word, enum run_state *out)
{
    for (unsigned i = 0; i < RUN_STATES_COUNT; i++) {
        if (strcmp(word, run_state_words[i]) != 0) continue;
        *out = (enum run_state)i;
        return true;
    }
    return false;
}
