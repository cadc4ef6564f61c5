/* Lets the successor of a direct pipeline repeat an unfinished load of retained messages. A channel owns its struct
 * load_mark. Data thread only. */
#pragma once

#include "worker/runtime/runner.h"

#define LOAD_MARK_SETTLE_MS 250u /* The time after a subscription in which the first batch is expected. */

/* A set of filters is a bit mask of their hashes, so it may include further filters. */
struct load_mark {
    uint64_t pending; /* The filters of the open load. */
    uint64_t inherited; /* The filters whose load an earlier runner may have left unfinished. */
    uint32_t received; /* The number of retained messages in the open load. */
};

uint64_t load_mark_bit(const struct connection_filter *filter);
/* Call before subscribing in a resumed session. Clears is_in_session of the filters whose retained messages must be
 * requested again, and returns true if there are any. */
bool load_mark_resume(const struct channel *channel);
void load_mark_open(const struct channel *channel, uint64_t pending); /* Call before subscribing. */
void load_mark_count(const struct channel *channel); /* Call for each retained message of the load. */
void load_mark_settle(const struct channel *channel); /* Call once the first batch should have arrived. */
void load_mark_close(const struct channel *channel);
