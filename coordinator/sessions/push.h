/* Synchronizes a worker's assignments with the replicated state. A session first receives the full set in a Desired
 * message, and then changes as Assign and Revoke messages. These functions do no I/O. They pass messages to a
 * callback. */
#pragma once

#include "common/wire/ws_frame.h"
#include "coordinator/control/state/state.h"

struct push { /* Tracks the assignments sent on one session. Initialize to zero. */
    bool has_sent; /* A Desired message has been sent. */
    uint64_t sent_index; /* The worker's desired_index at the last send. */
    uint64_t index_at_heartbeat; /* The value of sent_index at the last heartbeat. */
    /* Maps pipeline ids to struct sent_assignment (push.c). Before the first Desired message, it holds the pipelines
     * that the worker reported. */
    struct map sent;
};

/* Sends the assignments that changed since the last call. This is cheap if nothing changed. */
void push_step(struct push *push, const struct control *control, const struct worker *worker,
               const struct ws_desired_sink *sink);
/* Detects lost messages. `acted_index` is the index that the worker's heartbeat acknowledges. If it is lower than the
 * index sent before the previous heartbeat, the next push_step sends the full set again. */
void push_heartbeat(struct push *push, uint64_t acted_index);
void push_free(struct push *push);

/* Records that a connecting worker has this pipeline. If the pipeline was deleted, the next Desired message lists it as
 * undeployed. */
void push_claim(struct push *push, const char *pipeline_id, uint64_t epoch);

/* Builds a worker's full set of assignments for the response to a REST heartbeat. `running` lists the pipelines that
 * the worker reported. The result is allocated in `arena` and borrows strings from the arguments. */
void push_desired(const struct control *control, const struct worker *worker, const struct run_report *running,
                  uint32_t running_count, struct arena *arena, struct wire_desired *out);
/* Returns an assignment with only the fields that depend on the program. Its memory is like that of push_desired. */
struct run_assignment push_program(const struct control *control, struct program_view program, struct arena *arena);
