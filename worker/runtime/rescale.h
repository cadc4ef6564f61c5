/* The rescale barrier is the point in the input at which all replicas of a pipeline switch to a new replica count
 * (docs/internals/adr/0014). Each replica receives the same messages in its own broker session, so a marker message has
 * the same position in all sessions. Each replica stops at the marker. Its successor then collects its partitions from
 * the states of all replicas. */
#pragma once

#include "common/base/run_assignment.h"
#include "worker/connector/connector.h"

struct instance;
struct channel;

struct rescale {
    /* Constant after the instance is built. */
    enum run_barrier_phase phase;
    uint64_t id;
    uint32_t from, to;
    char *topic, *urls;
    /* These change owner together with struct instance_handoff. */
    const char *skip_reason; /* The reason that the instance cannot stop at the marker, or NULL. */
    uint64_t last_input; /* Hash of the last input before the marker, or RESCALE_NO_INPUT. */
    /* Replica count after the last successful rescale, or 0. It applies to all remaining messages. */
    uint64_t completed_to;
    /* Used by the control loop before the successor opens. */
    uint32_t gathered; /* Number of replica states processed so far. */
    struct text_builder failure; /* The reason that collecting the state failed. Empty on success. */
    struct text_builder reset_streams; /* Describes the streams that pipeline_import_share had to reset. */
};
#define RESCALE_NO_INPUT 1u

static inline uint32_t rescale_members(const struct rescale *rescale)
{
    return rescale->from > rescale->to ? rescale->from : rescale->to;
}

/* Sets up the barrier after the channels have been assigned their sessions. Returns the reason if the program cannot
 * use a barrier. Returns NULL on success or if no barrier is requested. */
const char *rescale_init(struct instance *instance, const struct run_barrier *request);
void rescale_free(struct rescale *rescale);

/* True if the instance has stopped at the marker or no longer expects it. Its state is then final for this rescale. */
bool rescale_has_share(const struct instance *instance);

/* Stored in snapshots and in the input log, so that a restarted replica stays at the marker. */
struct barrier_outcome {
    uint64_t id;
    uint64_t last_input; /* 0 if the marker was missed. */
};
struct barrier_outcome rescale_outcome(const struct instance *instance); /* Requires rescale_has_share. */
void rescale_restore(struct instance *instance, struct barrier_outcome outcome); /* Ignores other barriers. */

/* ---- Data thread ---- */
/* Handles a refused subscription. Returns true if a marker filter was removed, so the caller should subscribe again. */
bool rescale_on_refused(struct channel *channel);
/* Handles a refused publication. Returns false if it was not a marker. */
bool rescale_on_marker_refused(struct channel *channel, struct text topic, const char *reason);
/* Inspects a message for a replica with a partition key. Returns NULL for a marker. Otherwise returns the message, or a
 * copy in *scratch, whose `subscription` field is the replica count to partition by. */
const struct connection_message *rescale_inspect(struct channel *channel, const struct connection_message *message,
                                                 struct connection_message *scratch);
/* Requests the marker and completes with REPORT_BARRIER_DONE. A broker outage extends the wait. May be repeated. */
void rescale_await_marker(struct instance *instance);
void rescale_on_quiet(const struct channel *channel); /* Call when a ping shows that the source has no backlog. */
