/* Derives the status of a member's source from that of the carrier's source. Data thread only. */
#pragma once

#include "worker/runtime/runner.h"

bool fed_channel_is_refused(const struct runner *runner); /* True if the last SUBSCRIBE lacks a needed filter. */
void fed_channels_update(struct runner *runner); /* Gives a member's channels the status of the carrier's source. */
void fed_channels_update_all(const struct channel *source); /* Does nothing unless `source` is that of a carrier. */
void fed_channels_on_connected(const struct channel *source, bool has_session); /* Likewise. */
