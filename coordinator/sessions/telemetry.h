/* What workers count and nobody replicates: the newest of each pipeline, heard here or told by another coordinator. Pure. */
#pragma once

#include "common/base/map.h"
#include "common/json/value.h"
#include "common/wire/heartbeat.h"
#include "coordinator/control/state.h"

struct telemetry_row {
    char *json;                        /* its object in GET /metrics */
    uint64_t revision;                 /* of the telemetry when it changed last; that its connectors are silent for a second more is no change */
    bool is_present;                   /* scratch of telemetry_prune */
};

struct telemetry_worker {
    char *id;
    uint32_t node;                     /* coordinator that heard it */
    uint64_t at_ms;                    /* monotonic, when it was heard or told */
    uint64_t events_processed;
    uint32_t pipelines_running;
    uint64_t memory_used_bytes, memory_limit_bytes;      /* as in its heartbeat */
    uint64_t memory_revision;          /* of the telemetry when these changed last */
    struct map rows;                   /* "group/pipeline" -> struct telemetry_row */
};

struct telemetry {                     /* zeroed is empty */
    struct map workers;                /* id -> struct telemetry_worker */
    uint64_t revision;                 /* grows with each change of a row, or of a worker's memory */
    uint64_t sampled_total;
    uint64_t sampled_at_ms;
    double events_per_second;
};

void telemetry_heartbeat(struct telemetry *telemetry, const char *worker_id, uint32_t node, const struct wire_heartbeat *heartbeat, uint64_t now_ms);
/* The sums, from another coordinator. */
void telemetry_told(struct telemetry *telemetry, const char *worker_id, uint32_t node, uint64_t events_processed, uint32_t pipelines_running,
                    uint64_t now_ms);
void telemetry_memory(struct telemetry *telemetry, const char *worker_id, uint64_t used_bytes, uint64_t limit_bytes);
/* Into the object that is open: the memory of a worker; the counters of all placements, added up. */
void telemetry_put_memory(struct json_writer *w, const struct telemetry *telemetry, const char *worker_id);
void telemetry_put_sums(struct json_writer *w, const struct telemetry *telemetry, const struct control *control);
/* What the workers of `node` count, pipeline by pipeline, in messages of about LIMIT_TELEMETRY_BYTES for telemetry_take. `send` borrows. */
void telemetry_tell(const struct telemetry *telemetry, uint32_t node, void (*send)(void *arg, struct text message), void *arg);
void telemetry_take(struct telemetry *telemetry, const struct json *message);
/* The row of an instance on the worker that has it now; NULL if that told nothing yet. */
const struct telemetry_row *telemetry_row(const struct telemetry *telemetry, const struct instance *instance);
const struct telemetry_worker *telemetry_worker(const struct telemetry *telemetry, const char *worker_id);      /* NULL if unknown */
/* Forgets the workers that the state does not have, and what others count of pipelines that they do not have any more. */
void telemetry_prune(struct telemetry *telemetry, const struct control *control);
/* Adds the events of all workers up and derives the rate; call it about once a second. */
void telemetry_sample(struct telemetry *telemetry, uint64_t now_ms);
uint64_t telemetry_total_events(const struct telemetry *telemetry);
void telemetry_free(struct telemetry *telemetry);
