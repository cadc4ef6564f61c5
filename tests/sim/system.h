/* Full-system simulation. Real coordinators and workers (host, engine, MQTT client, replication and API) run against a
 * model broker. One pipeline publishes a QoS 2 result for each input. The result contains running totals of the input
 * numbers and of their arrival times.
 *
 * The broker checks every packet, and aborts with the trace if one of these invariants is violated:
 * - A standby that may take over has every input that was acknowledged or whose result was published. The primary may
 *   continue without the standby only after the coordinators remove it.
 * - Each result is delivered exactly once and in order.
 * - The surviving state matches the published results. A retransmitted result has identical bytes, and each total
 *   continues from the previous result. */
#pragma once

#include "common/base/bytes.h"
#include "tests/sim/sim.h"

#define SYSTEM_WORKERS 3u
#define SYSTEM_BROKER "w4" /* The simulator runs the broker as an additional worker. */

struct cluster;
struct system_broker;
struct system_counts {
    uint64_t inputs, acknowledged, results;
    /* Inputs that the broker redelivered, and results that a worker retransmitted before releasing them. */
    uint64_t inputs_repeated, results_repeated;
    uint64_t unmatched_releases; /* PUBREL packets with an unknown packet id. */
    uint64_t windowed; /* The sum of the outputs that have the field "windowed". They are not results. */
};
struct system_tick { /* An output with the fields "timer" and "at". It is not a result. */
    uint64_t timer;
    int64_t at_ms;
};

/* ---- system_worker.c (the model's argument is the cluster) ---- */
extern const struct sim_model system_model;
/* Stores in `count` the number of inputs that the instance at `epoch` has processed or queued. Returns false if the
 * worker has no such instance. */
bool system_worker_results(const void *worker, const char *pipeline_id, uint64_t epoch, uint64_t *count);

/* ---- system_broker.c ---- */
struct system_broker *system_broker_new(struct cluster *cluster);
void system_broker_free(struct system_broker *broker);
/* Makes the broker use the lowest free packet id for each input. */
void system_broker_reuse_ids(struct system_broker *broker);
void system_broker_set_load(struct system_broker *broker, bool is_on);
void system_broker_add_input(struct system_broker *broker);
/* Closes the pipeline's connection without sending DISCONNECT. */
void system_broker_disconnect(struct system_broker *broker);
struct system_counts system_broker_counts(const struct system_broker *broker);
struct bytes system_broker_ticks(const struct system_broker *broker); /* All delivered ticks, in order. */
