/* The connection_events through which a source delivers its inputs. `self` is the channel, and the other arguments are
 * borrowed for the call. Data thread only. */
#pragma once

#include "worker/connectors/api/connector.h"

void channel_on_message(void *self, const struct connection_message *message);
void channel_on_lookahead(void *self, struct bytes payload);
void channel_on_progress(void *self, struct bytes saved);
void channel_on_acks_confirmed(void *self, uint64_t unconfirmed_count);
