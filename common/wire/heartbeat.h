/* A worker's pulse: counters, connector health and the newest desired index it acted upon. */
#pragma once

#include "common/wire/assignment.h"

struct wire_connector_health {
    const char *connector_name;
    const char *connector_type;
    bool is_connected;
    const char *last_error;              /* optional */
    const char *outputs_lack;            /* optional: what the broker does not have, and outputs went without */
    uint64_t messages_received;
    uint64_t seconds_since_last_message;
};

struct wire_pipeline_metrics {
    const char *pipeline_name;
    const char *group;                   /* optional */
    uint64_t events_in;
    uint64_t events_out;
    uint64_t events_filtered;            /* this and the next seven: 0 is not written */
    uint64_t errors;
    uint64_t rejected;                   /* could not be decoded */
    uint64_t missing;                    /* numbers that sources with a `sequence` left out */
    uint64_t unaccounted;                /* inputs without a known fate; must be 0 */
    uint64_t repeated;                   /* inputs that may have been there before */
    uint64_t lost;                       /* dropped inputs; outputs that no sink took and no dead letter has */
    uint64_t sessions_lost;              /* as in run_report */
    const struct wire_connector_health *health;
    uint32_t health_count;
};

struct wire_heartbeat {
    uint64_t events_processed;
    uint32_t pipelines_running;
    const struct wire_pipeline_metrics *pipelines;
    uint32_t pipelines_count;
    bool has_desired_index;
    uint64_t desired_index;              /* last acted upon */
    uint64_t memory_used_bytes;          /* against the limit that is nearest; without one, what is resident, and 0 */
    uint64_t memory_limit_bytes;
    /* REST only */
    uint64_t incarnation;                /* 0: not told */
    bool has_running;                    /* `running` was there: it stands for a Report of each of its entries */
    const struct run_report *running;
    uint32_t running_count;
};

/* Cuts a heartbeat into messages: *part gets the sums and, from number `from` on, as many pipelines as fit into LIMIT_TELEMETRY_BYTES.
 * Returns the number to go on with, pipelines_count at the end. Only the first part names desired_index. */
uint32_t wire_heartbeat_part(const struct wire_heartbeat *whole, uint32_t from, struct wire_heartbeat *part);

/* A worker that ends like this ran out of memory, as far as anybody can see from outside. */
#define WIRE_MEMORY_SHORT_PERCENT 80u
static inline bool wire_memory_is_short(uint64_t used_bytes, uint64_t limit_bytes)
{
    return limit_bytes > 0 && used_bytes / WIRE_MEMORY_SHORT_PERCENT >= limit_bytes / 100u;
}

struct wire_heartbeat_answer {           /* of POST heartbeat */
    uint64_t desired_index;
    bool has_desired;                    /* newer than what the worker named */
    struct wire_desired desired;
};

MUST_CHECK int wire_heartbeat_read(struct wire_heartbeat *out, struct arena *arena, const struct json *object, struct text_builder *why);
MUST_CHECK int wire_heartbeat_answer_read(struct wire_heartbeat_answer *out, struct arena *arena, const struct json *object,
                                          struct text_builder *why);
void wire_heartbeat_write(struct json_writer *w, const struct wire_heartbeat *heartbeat);
void wire_heartbeat_answer_write(struct json_writer *w, const struct wire_heartbeat_answer *answer);
