/* The counters and injection results that the runtime produces and worker/host/host.h passes on to its callers. */
#pragma once

#include <stdint.h>

#include "common/base/text.h"

/* In the same order as pipeline_reject_reasons. */
enum host_dead_letter {
    HOST_MALFORMED_JSON,
    HOST_NOT_AN_OBJECT,
    HOST_INVALID_UTF8,
    HOST_TOO_DEEP,
    HOST_TOO_LARGE,
    HOST_NO_TIME,
    HOST_TIME_AHEAD,
    HOST_MALFORMED_PAYLOAD,
    HOST_UNKNOWN_ALIAS,
    HOST_LIMIT_EXCEEDED,
    HOST_DEAD_LETTERS,
};

/* Counters of one epoch. Between two inputs, this equation always holds:
 * events_in == events_matched + events_filtered + events_dead_lettered + events_failed + events_in_flight */
struct host_counts {
    uint64_t events_in; /* Inputs received from sources or injected. */
    uint64_t events_matched; /* Inputs that produced an output or were added to the state. */
    uint64_t events_filtered; /* Inputs that produced no output and were not added to the state. */
    uint64_t events_dead_lettered; /* Inputs that could not be decoded. The sum of dead_letters. */
    uint64_t events_failed; /* Inputs that ended in an evaluation error without an output. */
    uint64_t events_in_flight; /* Inputs received but not yet processed. */
    uint64_t events_out; /* Outputs passed to sinks. */
    uint64_t outputs_refused; /* Outputs that their sinks refused. Included in events_out. */
    uint64_t outputs_expired; /* Outputs that were skipped because of `expires`. Included in events_out. */
    uint64_t tables_incomplete; /* Lookup tables that failed to load. */
    uint64_t lost; /* Dropped inputs, plus outputs and dead letters that were not delivered anywhere. */
    uint64_t dead_letters[HOST_DEAD_LETTERS];
    uint64_t errors_eval; /* One input can cause several errors. */
    uint64_t errors_publish;
    uint64_t errors_state;
    uint64_t state_rejected; /* Events that operators rejected at the state budget. */
    uint64_t events_late; /* Filtered inputs that arrived after the watermark. */
    uint64_t events_unrouted; /* Filtered inputs whose type no stream reads. */
    uint64_t events_buffered; /* Matched inputs that produced no immediate output. */
    uint64_t events_of_others; /* Filtered inputs that belong to another replica. */
    uint64_t input_gaps; /* Missing sequence numbers in streams with a `sequence` option. */
    uint64_t input_repeats; /* Redeliveries that may have been processed twice, and repeated sequence numbers. */
    uint64_t input_restarts;
    uint64_t input_unnumbered;
    uint64_t invalid_times; /* Events with a missing, unreadable or implausible time. */
    uint64_t clock_steps, watermark_forced, timer_periods_skipped, events_reduced;
    uint64_t listening_pauses;
    uint64_t sources_not_listening; /* The current number, which can also decrease. */
    uint64_t last_event_wall_ms; /* 0 before the first event. */
};

struct host_discard { /* The outcome of discarding a queue, in outputs. */
    uint64_t discarded;
    uint64_t remaining;
};

/* Returns the difference between events_in and the sum of all outcomes. A nonzero result indicates a bug. */
static inline uint64_t host_unaccounted(const struct host_counts *c)
{
    uint64_t known =
        c->events_matched + c->events_filtered + c->events_dead_lettered + c->events_failed + c->events_in_flight;
    return known > c->events_in ? known - c->events_in : c->events_in - known;
}

/* Returns the number of outputs that are delivered or awaiting delivery. */
static inline uint64_t host_outputs(const struct host_counts *c)
{
    return c->events_out > c->outputs_refused ? c->events_out - c->outputs_refused : 0;
}

static inline uint64_t host_errors(const struct host_counts *c)
{
    return c->errors_eval + c->errors_publish + c->errors_state + c->state_rejected;
}

struct host_event { /* Borrowed only during host_inject. */
    struct text type;
    struct text fields; /* A JSON object. An empty string means {}. */
};

struct host_request { /* Identifies the request of an injection. Borrowed only during host_inject. */
    struct text key; /* The idempotency key. Empty if the request has none. */
    uint64_t caller; /* The scope of the key. */
    uint64_t hash; /* Identifies the whole request. */
    uint64_t part; /* Identifies the events of the request that this pipeline receives. */
};

struct host_output { /* Valid only during the callback. */
    struct text type;
    struct text fields; /* A JSON object with all fields except event_type and timestamp. */
    int64_t timestamp_ms; /* Event timestamp in Unix milliseconds. */
};

struct host_injection { /* Valid only during the callback. */
    /* ERR_BUSY: the pipeline stopped before its standby confirmed the events. ERR_CONFLICT: the key belongs to another
     * request. ERR_STALE: an earlier attempt had another `part`, so this one cannot continue it. */
    int result;
    bool is_replayed; /* Earlier attempts processed all events. Their results are included even if this is false. */
    uint64_t part; /* With is_replayed, the host_request.part of those attempts. */
    uint64_t accepted;
    uint64_t failed;
    uint64_t unrouted; /* Events whose type no stream reads. */
    const struct host_output *outputs; /* The outputs of all events, in order. They are also sent to the sinks. */
    size_t outputs_count;
    uint64_t processing_us;
};

typedef void (*host_injected_fn)(void *arg, const struct host_injection *injection);
