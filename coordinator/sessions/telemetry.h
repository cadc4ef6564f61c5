/* Stores the latest counters of each worker and pipeline. They come from worker heartbeats or from other coordinators,
 * and are not in the Raft log. These functions do no I/O and are not thread-safe. Times are monotonic. */
#pragma once

#include "common/base/map.h"
#include "common/json/value.h"
#include "common/wire/heartbeat.h"
#include "coordinator/control/state/state.h"
#include "coordinator/sessions/rate_history.h"

struct telemetry_row {
    char *json; /* The pipeline's JSON object, as returned by GET /api/v1/cluster/metrics. */
    /* Telemetry revision of the row's last change. Changes to seconds_since_last_message do not count. */
    uint64_t revision;
    struct rate_reading reading;
    bool is_present; /* Temporary mark used by telemetry_prune. */
};

struct telemetry_worker {
    char *id;
    uint32_t node; /* The coordinator that the worker is connected to. */
    uint64_t at_ms; /* Monotonic time of the last update. */
    uint64_t events_processed;
    uint32_t pipelines_running;
    uint64_t memory_used_bytes, memory_limit_bytes; /* From the worker's last heartbeat. */
    uint64_t memory_revision; /* Telemetry revision at which the memory values last changed. */
    struct map rows; /* Maps "group/pipeline" to struct telemetry_row. */
};

struct telemetry { /* A zeroed struct is empty. */
    struct map workers; /* Maps worker ids to struct telemetry_worker. */
    uint64_t revision; /* Incremented whenever a row or a worker's memory values change. */
    uint64_t sampled_total;
    uint64_t sampled_at_ms;
    double events_per_second;
    struct rate_history rates;
};

void telemetry_heartbeat(struct telemetry *telemetry, const char *worker_id, uint32_t node,
                         const struct wire_heartbeat *heartbeat, uint64_t now_ms);
/* Stores a worker's totals, as received by coordinator `node`. */
void telemetry_set_totals(struct telemetry *telemetry, const char *worker_id, uint32_t node, uint64_t events_processed,
                          uint32_t pipelines_running, uint64_t now_ms);
void telemetry_memory(struct telemetry *telemetry, const char *worker_id, uint64_t used_bytes, uint64_t limit_bytes);
/* Writes a worker's memory fields into an open JSON object. */
void telemetry_put_memory(struct json_writer *w, const struct telemetry *telemetry, const char *worker_id);
/* Writes the counters summed over all instances into an open JSON object. */
void telemetry_put_sums(struct json_writer *w, const struct telemetry *telemetry, const struct control *control);
/* Serializes the pipeline counters of the workers connected to `node`, for telemetry_import on another coordinator.
 * Calls `send` with borrowed messages of about LIMIT_TELEMETRY_BYTES. */
void telemetry_export(const struct telemetry *telemetry, uint32_t node, void (*send)(void *arg, struct text message),
                      void *arg);
void telemetry_import(struct telemetry *telemetry, const struct json *message, uint64_t now_ms);
/* Returns the counters from the instance's current worker, or NULL if that worker has not reported any yet. */
const struct telemetry_row *telemetry_row(const struct telemetry *telemetry, const struct instance *instance);
/* Writes the instance's "backlogs" field into an open JSON object, if it has any. */
void telemetry_put_backlogs(struct json_writer *w, const struct telemetry *telemetry, const struct instance *instance);
/* Returns the number of records in the instance's backlog for `connector`, or in all its backlogs if that is NULL. The
 * result is a few seconds old, and excludes outputs that are merely in flight. */
uint64_t telemetry_backlog_records(const struct telemetry *telemetry, const struct instance *instance,
                                   const char *connector);
/* Returns NULL for an unknown worker. */
const struct telemetry_worker *telemetry_worker(const struct telemetry *telemetry, const char *worker_id);
/* Removes deleted workers, and the rows of pipelines that are no longer assigned to the reporting worker. */
void telemetry_prune(struct telemetry *telemetry, const struct control *control);
/* Updates events_per_second from the total of all workers. Call it about once per second. */
void telemetry_sample(struct telemetry *telemetry, uint64_t now_ms);
/* Updates the rate history from each instance's current worker, ignoring the counters of standbys. Call it about once
 * per second. */
void telemetry_record_rates(struct telemetry *telemetry, const struct control *control, uint64_t now_ms);
uint64_t telemetry_total_events(const struct telemetry *telemetry);
void telemetry_free(struct telemetry *telemetry);
