/* Acknowledges inputs to their sources. Each channel owns the acknowledgements that wait on it. Data thread only. */
#pragma once

#include "worker/runtime/runner.h"

/* Acknowledges the current input as soon as its outputs can no longer be lost. */
void channel_acknowledge(struct channel *channel, uint64_t ack);
void channel_acknowledge_duplicate(struct channel *channel, uint64_t ack);
void runner_release_acks(struct runner *runner); /* Sends the acknowledgements whose outputs have settled. */
/* Makes the inputs that wait for `refusing` also wait for everything published on `dead_letters` so far. */
void channel_acks_wait_for(const struct channel *refusing, const struct channel *dead_letters);
bool runner_has_waiting_acks(const struct runner *runner);
void channel_drop_acks(struct channel *channel); /* Call after a disconnect. The broker will redeliver the inputs. */
