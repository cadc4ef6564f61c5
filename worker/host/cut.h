/* The cut: where in their inputs all replicas of a pipeline change their number (docs/adr/0014). Each has a broker session of its own with the same
 * messages. One more message, the marker, is the same place in all of them: each stops there, and its successor takes its share of what all remembered. */
#pragma once

#include "common/base/run_assignment.h"
#include "worker/connector/connector.h"

struct instance;
struct lane;

enum cut_plain {                         /* the marker's second topic, which has no $ */
    CUT_PLAIN_NONE,
    CUT_PLAIN_SUBSCRIBED,
    CUT_PLAIN_DUE,                       /* the broker has refused the marker on the first */
    CUT_PLAIN_PUBLISHED,
};
struct cut {
    /* constant once the instance is made */
    enum run_cut_phase phase;
    uint64_t id;
    uint32_t from, to;
    char *topic, *urls;
    /* data thread */
    const char *lack;                    /* why it does not stop at the marker; NULL: it does, as far as is known */
    enum cut_plain plain;
    bool is_reached;                     /* it takes no input any more */
    bool is_due;                         /* its successor waits */
    uint64_t until_ms;                   /* loop time when it waits no longer for either; 0: it does not wait */
    uint64_t last_input;                 /* hash of the last one before the marker; CUT_NO_INPUT: there was none */
    uint64_t made_to;                    /* replicas since the last cut that was made: all messages that are left go by that. 0: there was none */
    /* of the successor, before it opens: control loop */
    uint32_t gathered;                   /* so many states were looked at */
    struct text_builder failure;         /* why it cannot have its share; empty: it can */
    struct text_builder forgotten;       /* as of pipeline_take_share */
};
#define CUT_NO_INPUT 1u

static inline uint32_t cut_members(const struct cut *cut) { return cut->from > cut->to ? cut->from : cut->to; }

/* When its lanes have their sessions. Returns why no replica of this program can make a cut; NULL: they can, or none is ordered. */
const char *cut_make(struct instance *instance, const struct run_cut *order);
void cut_free(struct cut *cut);

/* ---- data thread ---- */
bool cut_on_refused(struct lane *lane);  /* its filters were. True: one of the marker is none of them any more */
bool cut_on_marker_refused(struct lane *lane, struct text topic, const char *reason);    /* a publication was. False: it is no marker */
/* Of a replica with a partition key. NULL: it is no input. Else the message, or *room, which says among how many it is shared out. */
const struct connection_message *cut_look(struct lane *lane, const struct connection_message *message, struct connection_message *room);
void cut_close(struct instance *instance);               /* instance_close at the marker, or without it after a while */
void cut_on_time(struct instance *instance);             /* until_ms has come */
