/* The periodic health check of an instance. It samples counters and queues, so it adds no work per event. Data thread
 * only. */
#pragma once

#include "worker/connector/problem.h"
#include "worker/runtime/conditions.h"
#include "worker/runtime/instance.h"

struct channel_problem { /* An ongoing condition that the connection has reported. */
    struct channel_problem *next;
    enum condition_type type;
    char *cause, *fix; /* Owned. The cause is NULL once the problem has ended. */
};

struct channel_health {
    struct channel_problem *problems;
    const char *unsupported_feature; /* The last feature passed to on_downgraded on this connection, or NULL. */
    uint64_t received, dropped, peer_drops, late_redeliveries, settled; /* As of the last check. */
    uint64_t refused; /* Outputs since the last check. */
    uint64_t refused_streak; /* Outputs that were refused since one was last delivered. */
    bool has_delivered;
    /* One output at a time is timed, in checks. It has settled once `settled` reaches timed_output. */
    uint64_t timed_output;
    uint32_t timed_wait, previous_wait;
    bool expects_durable; /* All filters request at-least-once delivery from a persistent session. */
    struct loader *drops_watch; /* See drops.c. May be NULL. */
    uint64_t busy_until_ms; /* Loop time until which the peer's drops may have affected this channel. */
};

struct health {
    uv_timer_t timer;
    uint32_t drops_watches;
    uv_close_cb on_closed; /* Set while the timer waits for the watches before it is closed. */
    struct condition conditions[CONDITION_TYPES];
    uint64_t seen_types; /* One bit for each condition that was ever observed. */
    struct pipeline_counters counters; /* These members are as of the last check. */
    uint64_t mistyped, rejected, steps;
    struct pipeline_time_progress time;
    uint64_t *operators_mistyped; /* Indexed like pipeline_operator. NULL until a value is mistyped. */
    uint32_t backlog_samples; /* One bit per check. The lowest bit is the latest. */
    uint32_t watermark_idle_checks, watermark_input_checks; /* Since the watermark last moved. */
    uint64_t invalid_streak, unusable_streak; /* Inputs since the last usable one. */
    bool has_usable_input;
    bool has_volatile_input; /* The instance has received an input that its source would not redeliver. */
};

void health_start(struct instance *instance); /* The timer must be open. */
/* Reports the last losses, frees the data of the checks and closes the timer. The channels must be closed. */
void health_stop(struct instance *instance, uv_close_cb on_closed);
void health_on_problem(void *self, const struct connection_problem *problem); /* See connection_events.on_problem. */
void health_on_volatile_input(struct channel *channel, struct text topic);
