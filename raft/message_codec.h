/* Messages of Raft and configurations as bytes: on the wire between coordinators, the latter also in snapshots. Decoding checks every
 * bound and every rule that the core of libraft takes for granted: its own decoders believe what they read. */
#pragma once

#include <raft.h>
#include <stdbool.h>

#include "common/base/bytes.h"
#include "common/base/macros.h"

/* Of an AppendEntries only the entries [from, to): then it says of the commit index no more than these entries prove. */
void message_encode(struct bytes_buffer *out, const struct raft_message *message, unsigned from, unsigned to);
/* Of a snapshot everything but its data, which follows. */
void message_encode_snapshot_head(struct bytes_buffer *out, const struct raft_install_snapshot *snapshot);
/* The caller owns the payload, which is raft_malloc'ed: message_free_payload, or the core. ERR_PROTOCOL: nothing was allocated. */
MUST_CHECK int message_decode(struct raft_message *out, struct bytes in);
void message_free_payload(struct raft_message *message);

struct raft_configuration configuration_of_one(raft_id voter, const char *address);          /* for raft_configuration_close */
void configuration_encode(struct bytes_buffer *out, const struct raft_configuration *configuration);
/* Of exactly these bytes, or followed by less than 8 bytes of padding, as in entries of the core. ERR_PROTOCOL. */
MUST_CHECK int configuration_decode(struct raft_configuration *out, struct bytes in);
