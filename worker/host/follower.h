/* A standby on the worker that may take over (docs/adr/0013): an instance without connections, whose engine takes what the engine that runs takes.
 * Its outputs are kept until that one has brought them to their sinks; those that are left when it takes over are published first. */
#pragma once

#include "worker/host/input_log.h"
#include "worker/host/instance.h"

struct following;

/* What one needs to begin: all that `instance` remembers, and its outputs that are under way. */
void following_begin(const struct instance *instance, struct bytes_buffer *out);
/* For the records of a new connection, the first of which is a state, or of a journal. */
void instance_start_following(struct instance *instance);
/* It is a standby: from now on it writes a journal of its own, and compares its results with those of the one that runs. */
void following_keep_journal(struct instance *instance);
/* Records, not always whole ones; *known: how many are in the engine since the last state. An error says why it cannot follow; ERR_STALE: it has
 * other results. With a journal only on the data thread. */
MUST_CHECK int instance_follow(struct instance *instance, struct bytes bytes, uint64_t *known, struct text_builder *why);
bool following_is_in_record(const struct instance *instance);                    /* it has only the beginning of the last one */
/* Why it cannot go on from where the other one was; NULL: it can. */
const char *following_lack(const struct instance *instance);
void following_keep_output(const struct lane *lane, const struct connection_publication *publication);
struct bytes following_kept(const struct instance *instance, uint32_t lane);     /* outputs, for owed_read */
uint64_t following_unreleased_from(const struct instance *instance, uint32_t lane);      /* see struct connection; 0 also if it does not follow */
/* It takes over, and its connections are open: what it has kept is published. */
void instance_stop_following(struct instance *instance);
void following_free(struct following *following, uint32_t lanes_count);
