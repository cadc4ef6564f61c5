/* The layout of the outbox, for a connector that has its own rules for resending. */
#pragma once

#include "worker/connectors/api/outbox.h"

struct outbox_record {
    uint64_t number;
    uint64_t expires_at_ms;
    struct output_id output_id;
    uint32_t length; /* Total size in bytes, rounded up to a multiple of 8. */
    uint32_t payload_bytes, headers_bytes;
    uint32_t tag;
    struct output_traits traits;
    uint16_t topic_bytes;
    uint8_t delivery, reason;
    bool retain;
    bool has_reader;
    bool was_sent;
    bool is_done;
    bool is_withheld;
    bool is_moved; /* The record was replaced by a copy at the end of the queue. */
    bool needs_commit; /* The peer forwards the publication only after sink_ops.commit. */
    bool is_received; /* The peer has the publication, but it is not settled yet. */
};

static inline struct outbox_record *record_at(const struct outbox *outbox, size_t offset)
{
    return (struct outbox_record *)(void *)(outbox->data + offset);
}
static inline bool record_should_send(const struct outbox_record *record)
{
    return !record->is_done && !record->is_withheld && !record->is_received;
}
/* Makes room for `needed` bytes at the end. Invalidates offsets, but not positions. */
void outbox_reserve(struct outbox *outbox, size_t needed);
/* Advances `next` past records that must not be sent. After outbox_rewind, these can be anywhere in the buffer. */
void outbox_skip_done(struct outbox *outbox);
void outbox_trim(struct outbox *outbox); /* Removes settled records from the front. */
