/* Reports to a feed's engines when inputs or state may have been lost, so that they mark their totals
 * (common/engine/time/advisory.h). Only the primary decides that. Its INPUT_OUTAGE records name the affected pipelines,
 * so a standby, a replay and the history follow without state of their own. Data thread only. */
#pragma once

#include "worker/connectors/api/connector.h"
#include "worker/replication/input_log.h"

struct channel;
struct runner;

struct channel_outage { /* A channel owns this struct. Only `volatile_ms` is part of the state. */
    uint64_t volatile_ms; /* The arrival time of the last input that the broker would not have queued, or 0. */
    uint64_t connected_ms; /* The wall-clock time of the connect, or 0 while the source is disconnected. */
    uint64_t unmarked_ms; /* The end of a long outage that seemed to lose none of the channel's inputs, or 0. */
    bool is_stopped; /* The source is closing, or is paused without an input queue. */
};

struct feed_outage { /* Only a primary uses this struct. */
    uint64_t since_ms; /* The wall-clock time since which a source has been disconnected, or 0. */
    bool is_logged; /* The engines have received the start of the outage. */
    bool is_session_lost; /* The engines have not received the loss yet. */
};

/* Call for each logged message, on the primary and in every copy. Only an at-most-once message has no position. A
 * recovered message has none either, whatever guarantee its device uses. */
static inline void outage_note_input(struct channel_outage *outage, const struct input_record *record)
{
    if (record->position.offset == 0 && !record->is_recovered) outage->volatile_ms = record->number;
}

/* True if the source has recently had inputs that the broker would not queue, or has no persistent session. */
bool outage_loses_inputs(const struct channel *channel);

void outage_on_start(struct runner *runner); /* Call before the INPUT_RESTART of a feed. */
void outage_on_stop(struct runner *runner); /* Call before a feed stops reading its sources. */
void outage_on_connected(struct channel *channel, bool is_session_lost);
void outage_on_ended(struct channel *channel, enum connection_end end);
/* Logs what the engines could not receive earlier. Call it periodically for a feed's own runner. */
void outage_check(struct runner *runner);
/* Marks the totals that depend on state which the pipeline's program could not take over, if there is any. */
void outage_on_converted(struct runner *runner);
void outage_on_discard(struct runner *runner); /* Call when a pipeline has crossed a gap in the input queue. */

bool outage_concerns(const struct input_record *record, uint32_t member); /* For an INPUT_OUTAGE. */
void outage_apply(struct runner *runner, const struct input_record *record);
void outage_write(const struct channel *channel, struct bytes_buffer *out);
bool outage_read(const struct runner *runner, struct bytes in); /* Returns false if `in` is malformed. */
