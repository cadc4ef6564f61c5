/* The periodic health check of a runner. It samples counters and queues, so it adds no work per event. Data thread
 * only. */
#pragma once

#include "common/engine/diagnose/silence_watch.h"
#include "worker/connectors/api/problem.h"
#include "worker/runtime/health/conditions.h"
#include "worker/runtime/health/drops.h"
#include "worker/runtime/runner.h"

struct channel_problem { /* An ongoing condition that the connection has reported. */
    struct channel_problem *next;
    enum condition_type type;
    char *cause, *fix; /* Owned. The cause is NULL once the problem has ended. */
};

struct channel_health {
    char *error; /* Why the channel is not connected. NULL if it is, or if its first attempt has not failed. Owned. */
    struct channel_problem *problems;
    const char *unsupported_feature; /* The last feature passed to on_downgraded on this connection, or NULL. */
    uint64_t dropped, late_redeliveries, settled; /* As of the last check. */
    uint64_t refused; /* Outputs since the last check. */
    uint64_t refused_streak; /* Outputs that were refused since one was last delivered. */
    uint64_t refused_ms; /* Loop time of the last check that found a refusal. */
    uint64_t queued; /* The outputs in the queue of an exactly-once sink at the last check. */
    uint32_t
        behind_checks; /* Consecutive checks at which the sink worked, but that queue grew or was far from empty. */
    uint32_t throttled_checks; /* Consecutive checks that followed a temporary refusal. */
    bool has_delivered;
    /* One output at a time is timed, in checks. It has settled once `settled` reaches timed_output. */
    uint64_t timed_output;
    uint32_t timed_wait, previous_wait;
    bool expects_durable; /* All filters request at-least-once delivery from a persistent session. */
    struct loader *drops_watch; /* See drops.c. May be NULL. */
    struct channel_drops drops;
    struct log_coverage *coverage; /* See coverage.c. May be NULL. */
};

struct health {
    uint64_t consumed; /* For a carrier, the value of runner_data.consumed at the last check. */
    uv_timer_t timer;
    uint32_t drops_watches;
    struct coverage *coverage; /* See coverage.c. May be NULL. */
    uv_close_cb on_closed; /* Set while the timer waits for the watches before it is closed. */
    struct condition conditions[CONDITION_TYPES];
    uint64_t seen_types[(CONDITION_TYPES + 63) / 64]; /* One bit for each condition that was ever observed. */
    struct pipeline_counters counters; /* These members are as of the last check. */
    uint64_t mistyped, rejected, steps;
    struct pipeline_time_progress time;
    struct silence_watch silence;
    uint64_t *operators_mistyped; /* Indexed like pipeline_operator. NULL until a value is mistyped. */
    uint64_t retained_sources; /* One bit per position of pipeline_next_unused_source. See health_on_retained_topic. */
    uint64_t future_events;
    uint64_t skipped, skipped_reported; /* Inputs of this runner. See skips.h. */
    uint64_t fields_digest; /* As of the last REPORT_FIELD_HISTORY. */
    uint32_t unreported_checks; /* Checks with inputs since that report. */
    uint32_t lag_samples; /* One bit per check. The lowest bit is the latest. */
    uint32_t watermark_idle_checks, watermark_input_checks; /* Since the watermark last moved. */
    int64_t watermark_ms; /* As of its last move. */
    uint64_t watermark_age_ms, watermark_step_ms; /* The time since that move, and between the last two moves. */
    uint64_t invalid_streak; /* Inputs since the last usable one. */
    uint64_t invalid_age_ms, invalid_span_ms; /* The time from the first of those inputs until now, and to the last. */
    uint32_t reconnect_checks; /* Counts down to 0 once all sources are connected. */
    bool has_backlogs; /* The last REPORT_BACKLOGS was not empty. */
    bool has_volatile_input; /* The runner has received an input that its source would not redeliver. */
    bool has_durable_input; /* The runner has received an input that its source would redeliver. */
    bool has_reported_volatile_input; /* REPORT_VOLATILE_INPUTS was sent. */
};

/* Reports the discard totals of the restored state. Must precede the first discard of this runner. */
void health_inherit_discards(struct runner *runner);
void health_start(struct runner *runner); /* The timer must be open. */
/* Reports the last losses, frees the data of the checks and closes the timer. The channels must be closed,
 * except for those that an edit passes on. */
void health_stop(struct runner *runner, uv_close_cb on_closed);
/* Returns why the channel's sink takes no outputs, or NULL. May set *fix. The channel owns both strings. */
const char *channel_sink_error(const struct channel *channel, const char **fix);
void channel_health_free(struct channel_health *health);
void health_on_problem(void *self, const struct connection_problem *problem); /* See connection_events.on_problem. */
/* `source` has the connection. In a shared feed, it is the channel of the carrier. */
void health_on_volatile_input(struct channel *channel, const struct channel *source, struct text topic);
/* Call for each retained message that is fetched after a connect. A state can stay unchanged for months, so the sources
 * that match the topic are not reported as `no_input`. `channel` has the connection. */
void health_on_retained_topic(const struct channel *channel, struct text topic);
