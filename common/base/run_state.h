/* What a worker says of an instance: one list for those who run it, the wire and the replicated state (section 5.2 of docs/api.md). */
#pragma once

#include <stdbool.h>
#include <string.h>

/* X(NAME, "word"). The order is that of states that were written before. */
#define RUN_STATES(X) \
    X(STARTING, "starting") /* also one that waits, for its broker or for a confirmation: then it has an error */ \
    X(RUNNING, "running")   /* every source subscription is acknowledged by the broker */ \
    X(FAILED, "failed") \
    X(STOPPED, "stopped") \
    X(FENCED, "fenced")     /* the broker gave its session to another client */ \
    X(PREPARED, "prepared") /* ready to connect, for an assignment on hold */ \
    X(DRAINED, "drained")   /* stopped for good: of an assignment that drains, nothing is left in its broker sessions, and they have ended */ \
    X(STALE, "stale")       /* published nothing: a fenced standby, or (with an error) its state is elsewhere */

enum run_state {
#define X(name, word) RUN_##name,
    RUN_STATES(X)
#undef X
};
enum { RUN_STATES_COUNT = RUN_STALE + 1 };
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
