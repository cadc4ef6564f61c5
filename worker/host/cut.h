/* The rescale barrier is the point in the input at which all replicas of a pipeline switch to a new replica count
 * (docs/adr/0014). Each replica receives the same messages in its own broker session, so a marker message has the same
 * position in all sessions. Each replica stops at the marker. Its successor then collects its partitions from the
 * states of all replicas. */
#pragma once

#include "common/base/run_assignment.h"
#include "worker/connector/connector.h"

struct instance;
struct lane;

enum cut_plain { /* State of the marker's fallback topic, which has no leading $. */
    CUT_PLAIN_NONE,
    CUT_PLAIN_SUBSCRIBED,
    CUT_PLAIN_DUE, /* The broker refused the marker on the $ topic. */
    CUT_PLAIN_PUBLISHED,
};
struct cut {
    /* Constant after the instance is built. */
    enum run_cut_phase phase;
    uint64_t id;
    uint32_t from, to;
    char *topic, *urls;
    /* Data thread only. */
    const char *lack; /* The reason that the instance cannot stop at the marker, or NULL. */
    enum cut_plain plain;
    bool is_reached; /* The marker has arrived, so no more inputs are processed. */
    bool is_due; /* The successor is ready. */
    uint64_t until_ms; /* Loop time at which the wait for the marker or successor expires, or 0. */
    uint64_t last_input; /* Hash of the last input before the marker, or RESCALE_NO_INPUT. */
    /* Replica count after the last successful rescale, or 0. It applies to all remaining messages. */
    uint64_t made_to;
    /* Used by the control loop before the successor opens. */
    uint32_t gathered; /* Number of replica states processed so far. */
    struct text_builder failure; /* The reason that collecting the state failed. Empty on success. */
    struct text_builder forgotten; /* Describes the streams that pipeline_take_share had to reset. */
};
#define CUT_NO_INPUT 1u

static inline uint32_t cut_members(const struct cut *cut) { return cut->from > cut->to ? cut->from : cut->to; }

/* Sets up the barrier after the channels have been assigned their sessions. Returns the reason if the program cannot
 * use a barrier. Returns NULL on success or if no barrier is requested. */
const char *cut_make(struct instance *instance, const struct run_cut *order);
void cut_free(struct cut *cut);

/* ---- Data thread ---- */
/* Handles a refused subscription. Returns true if a marker filter was removed, so the caller should subscribe again. */
bool cut_on_refused(struct lane *lane);
/* Handles a refused publication. Returns false if it was not a marker. */
bool cut_on_marker_refused(struct lane *lane, struct text topic, const char *reason);
/* Inspects a message for a replica with a partition key. Returns NULL for a marker. Otherwise returns the message, or a
 * copy in *scratch, whose `subscription` field is the replica count to partition by. */
const struct connection_message *cut_look(struct lane *lane, const struct connection_message *message, struct connection_message *room);
void cut_close(struct instance *instance); /* Closes the instance at the marker, or after a timeout. */
void cut_on_time(struct instance *instance); /* Call when until_ms is reached. */
