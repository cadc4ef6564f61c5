/* Binary encoding of Raft messages and configurations, used on the wire and in snapshots. libraft trusts its input, so
 * the decoders check all bounds and all invariants that libraft assumes. Safe on any thread. */
#pragma once

#include <raft.h>
#include <stdbool.h>

#include "common/base/bytes.h"
#include "common/base/macros.h"

/* Appends an encoded message. For AppendEntries, encodes only the entries [from, to) and caps the commit index at the
 * last of them. */
void message_encode(struct bytes_buffer *out, const struct raft_message *message, unsigned from, unsigned to);
/* Encodes an InstallSnapshot message without the snapshot data, which the caller sends next. */
void message_encode_snapshot_head(struct bytes_buffer *out, const struct raft_install_snapshot *snapshot);
/* Decodes a message. Free the payload with message_free_payload, or pass it to core_receive. Returns 0, or ERR_PROTOCOL
 * with nothing allocated. */
MUST_CHECK int message_decode(struct raft_message *out, struct bytes in);
void message_free_payload(struct raft_message *message);

/* Returns a configuration with a single voter. Free it with raft_configuration_close. */
struct raft_configuration configuration_of_one(raft_id voter, const char *address);
struct raft_configuration configuration_copy(const struct raft_configuration *from);
void configuration_encode(struct bytes_buffer *out, const struct raft_configuration *configuration);
/* Decodes a configuration. Up to 7 trailing bytes are allowed because libraft pads its entries. Returns 0 or
 * ERR_PROTOCOL. */
MUST_CHECK int configuration_decode(struct raft_configuration *out, struct bytes in);
