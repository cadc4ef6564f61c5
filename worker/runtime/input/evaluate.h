/* Runs inputs and timers through the engine. The runner owns its suspended input. Messages and records are borrowed for
 * the call. Only the feed's thread may call these functions. */
#pragma once

#include "common/engine/shared_input.h"
#include "worker/runtime/runner.h"

struct suspended_input { /* A message that needs another slice. It is part of the state. */
    struct channel *channel; /* NULL if there is no such message. */
    struct connection_message message; /* The topic and payload point into `copy`. */
    struct bytes_buffer copy;
    uint64_t now_ms;
    struct pipeline_bookmark bookmark; /* Zeroed if the first event still waits for earlier timers. */
    bool needs_ack; /* False if another runner received the message. */
};

/* Runs a message through the engine, and suspends it if it exceeds a slice. */
void channel_evaluate(struct channel *channel, const struct connection_message *message, uint64_t now_ms);
/* Passes a logged message, clock reading or timekeeping record to the engine. */
void runner_apply_input(struct runner *runner, const struct input_record *record);
/* Like runner_apply_input, for a message that matches the member's `filter` or an equal one. `shared` may be NULL. */
void member_evaluate(struct runner *runner, const struct input_record *record, const struct connection_filter *filter,
                     struct shared_input *shared);
/* Stores a copy of the message as the suspended input. */
void channel_suspend(struct channel *channel, const struct connection_message *message, uint64_t now_ms,
                     struct pipeline_bookmark bookmark);
/* Acknowledges an input once it is committed. Without queues, it also waits for its outputs (acks.c). */
void channel_ack_when_safe(struct channel *channel, uint64_t ack, bool is_duplicate);
/* Runs one slice of the suspended input, or of the due timers if there is none. */
void runner_advance(struct runner *runner, uint64_t now_ms);
void runner_finish_input(struct runner *runner); /* Completes the suspended input without yielding. */
void runner_drop_input(struct runner *runner);
