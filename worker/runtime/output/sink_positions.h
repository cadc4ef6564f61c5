/* The positions that a sink's peer has confirmed. A channel owns a copy of them. Only the feed's thread may use it. */
#pragma once

#include "worker/runtime/runner.h"

void channel_on_positions(void *self, struct bytes positions, uint64_t lost);
/* Replaces the positions from byte `offset` on with a copy of `rest`. Returns false if they are shorter than that. */
bool channel_restore_positions(const struct channel *channel, uint64_t offset, struct bytes rest);
void channel_write_positions(const struct channel *channel, struct bytes_buffer *out);
/* Adds the result of channel_write_positions to the connector of the same name, if the program still has it. Returns
 * false if the data is malformed. */
bool runner_add_positions(const struct runner *runner, struct bytes in);
