/* Adapts a replog_machine to libraft's raft_fsm. Call these functions on the loop thread.
 *
 * An entry consists of the command length (8 bytes, little-endian), the command, and zero padding to a multiple of 8
 * bytes. libraft 0.15.0 does not pass the index of the entry that it applies, so the index is computed as last_applied
 * + 1. */
#pragma once

#include <raft.h>

#include "common/base/forked_child.h"
#include "raft/replog.h"

struct machine_glue {
    struct raft_fsm fsm;
    const struct raft *raft; /* Borrowed. Must be initialized before raft_start. */
    struct replog_machine machine;
    uint64_t applied_index; /* Index of the last applied command. */
    struct forked_child child;
    bool has_child_died;
    int failure; /* 0, or the error from decoding an entry or from taking or restoring a snapshot. */
    const struct replog_observer *observer; /* borrowed */
};

void machine_glue_init(struct machine_glue *glue, const struct raft *raft, const struct replog_machine *machine,
                       const struct replog_observer *observer);
/* Encodes a command for raft_apply. out->base is allocated with raft_malloc. */
void machine_glue_encode(struct bytes command, struct raft_buffer *out);
/* Converts the `result` pointer passed to raft_apply_cb into the state machine's result code. */
int machine_glue_result(void *result);
