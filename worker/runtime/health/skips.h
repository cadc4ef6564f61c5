/* Counts the queued inputs that a pipeline skips because an edit has dropped their topic, and reports them as
 * information. The count is approximate, because a broker does not mark the messages that it had queued. It is not part
 * of the state. Data thread only. */
#pragma once

#include "worker/connectors/api/session.h"

struct member;
struct runner;

/* A member of a shared feed also sees the inputs of the other members, so it needs the filters that it had. */
struct dropped_topics {
    struct source_session previous; /* Has only filters. */
    uint64_t edited_ms; /* On the clock of the input records. 0 unless a recent edit has changed the filters. */
    uint32_t idle_checks; /* Consecutive health checks without a skipped input, a backlog or an outage. */
    bool is_subscribed; /* The feed has been subscribed to the new filters since the edit. */
};

void skips_on_edit(struct runner *next); /* Call on the primary, before `next` replaces its member's runner. */
/* These take a message that the member does not read, from the broker and from the input queue. */
void skips_on_received(struct member *member, struct text topic);
void skips_on_dequeued(struct member *member, struct text topic, uint64_t received_ms);
void skips_check(struct runner *runner); /* Call in each health check. */
