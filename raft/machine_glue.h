/* raft_fsm of libraft <-> replog_machine. libraft 0.15.0 does not tell the index of what it applies: it is one above last_applied. An entry
 * is the length of the command (8 bytes, little endian), the command, and zeros up to a multiple of 8. */
#pragma once

#include <raft.h>

#include "common/base/process_copy.h"
#include "raft/replog.h"

struct machine_glue {
    struct raft_fsm fsm;
    const struct raft *raft;             /* borrowed; may be set after machine_glue_init, but before it starts */
    struct replog_machine machine;
    uint64_t applied_index;              /* of the last command applied or snapshot restored */
    struct process_copy copy;
    bool has_copy_died;
    int failure;                         /* of an entry, snapshot or restore; 0 or an enum err */
    const struct replog_observer *observer;                    /* borrowed */
};

void machine_glue_init(struct machine_glue *glue, const struct raft *raft, const struct replog_machine *machine, const struct replog_observer *observer);
/* An entry for raft_apply; out->base is of raft_malloc. */
void machine_glue_encode(struct bytes command, struct raft_buffer *out);
/* Extracts the command, which points into the entry. ERR_CORRUPT. */
MUST_CHECK int machine_glue_decode(const struct raft_buffer *entry, struct bytes *command);
/* The machine's own result out of the pointer that raft_apply_cb gets. */
int machine_glue_result(void *result);
