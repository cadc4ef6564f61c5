/* Lets the successor of a direct pipeline repeat an unfinished load of retained messages. Data thread only. */
#pragma once

#include "worker/runtime/runner.h"

/* Call before subscribing in a resumed session. Clears is_in_session of the marked filters, so that their retained
 * messages count as missing. Returns true if there are any. */
bool load_mark_resume(const struct channel *channel);
/* Marks the filters whose retained messages the current subscription has requested, or removes the mark. */
void load_mark_set(const struct channel *channel, bool is_loading);
