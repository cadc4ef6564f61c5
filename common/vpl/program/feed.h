/* Decides whether a pipeline runs in a feed, which gives it an input log, a queue per sink and a standby
 * (docs/internals/feeds.md). Any other pipeline is direct. It acknowledges an input after its
 * outputs, and any worker can run it. */
#pragma once

#include "common/vpl/program/program.h"

enum feed_reason {
    FEED_NONE, /* The pipeline is direct. */
    FEED_FOR_SINKS, /* A slow sink would fill the broker's queue, or delay another sink. */
    FEED_FOR_IDENTITIES, /* An output must keep its identity when it is sent again, as with `qos: 2`. */
    FEED_FOR_STATE,
    FEED_FOR_HISTORY,
};

struct feed_context {
    bool is_stateful; /* The engine has state for this program. */
    bool is_declined; /* The pipeline has the setting `feed: none`. It overrides only FEED_FOR_SINKS. */
    bool is_requested; /* The pipeline has a duration in its setting `history`, or a rule counts its outputs. */
    const struct vpl_connector *dead_letters; /* The dead letter connector of the group, or NULL. */
};

bool feed_is_topic_param(struct text name); /* True for one of PROGRAM_TOPIC_PARAMS. */
bool feed_shares_connection(const struct program_connector *a, const struct program_connector *b);
enum feed_reason feed_reason_of(const struct program *program, struct feed_context context);
const char *feed_reason_text(enum feed_reason reason); /* A clause such as "it has state". NULL for FEED_NONE. */
/* Returns the cluster connector with this name, or NULL. `name` may be NULL. */
const struct vpl_connector *feed_find_connector(const struct vpl_options *options, const char *name);
