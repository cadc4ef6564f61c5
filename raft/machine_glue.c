#include "raft/machine_glue.h"

#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include "common/base/clock.h"

#define PREFIX_BYTES 8u

void machine_glue_encode(struct bytes command, struct raft_buffer *out)
{
    size_t length = (PREFIX_BYTES + command.length + 7) / 8 * 8;
    uint8_t *entry = raft_malloc(length);
    INVARIANT(entry != NULL);
    for (unsigned i = 0; i < PREFIX_BYTES; i++) entry[i] = (uint8_t)((uint64_t)command.length >> (8 * i));
    if (command.length > 0) memcpy(entry + PREFIX_BYTES, command.data, command.length);
    memset(entry + PREFIX_BYTES + command.length, 0, length - PREFIX_BYTES - command.length);
    *out = (struct raft_buffer){.base = entry, .len = length};
}

/* Extracts the command, which points into the entry. Returns 0 or ERR_CORRUPT. */
static int decode(const struct raft_buffer *entry, struct bytes *command)
{
    const uint8_t *at = entry->base;
    uint64_t length = 0;
    if (entry->len < PREFIX_BYTES) return ERR_CORRUPT;
    for (unsigned i = 0; i < PREFIX_BYTES; i++) length |= (uint64_t)at[i] << (8 * i);
    if (length > entry->len - PREFIX_BYTES || entry->len - PREFIX_BYTES - length >= 8) return ERR_CORRUPT;
    *command = bytes_of(at + PREFIX_BYTES, (size_t)length);
    return 0;
}

static int glue_apply(struct raft_fsm *fsm, const struct raft_buffer *buffer, void **result)
{
    struct machine_glue *glue = container_of(fsm, struct machine_glue, fsm);
    struct bytes command;
    if (glue->failure != 0 || decode(buffer, &command) != 0) {
        if (glue->failure == 0) glue->failure = ERR_CORRUPT;
        return RAFT_CORRUPT; /* No later entry is applied either. */
    }
    uint64_t started_ns = clock_monotonic_ns();
    glue->applied_index = glue->raft->last_applied + 1;
    *result = (void *)(intptr_t)glue->machine.apply(glue->machine.self, glue->applied_index, command);
    if (glue->observer->on_apply != NULL)
        glue->observer->on_apply(glue->observer->self, (double)(clock_monotonic_ns() - started_ns) / 1e9);
    return 0;
}

/* libraft frees the array and its one buffer with raft_free, which is free(3). */
static void move_to_raft_buffer(struct bytes_buffer *content, struct raft_buffer *buffers[], unsigned *n)
{
    if (content->data == NULL) (void)bytes_buffer_reserve(content, 1);
    struct raft_buffer *one = raft_malloc(sizeof *one);
    INVARIANT(one != NULL);
    *one = (struct raft_buffer){.base = content->data, .len = content->length};
    *buffers = one;
    *n = 1;
}

static int glue_snapshot(struct raft_fsm *fsm, struct raft_buffer *buffers[], unsigned *n)
{
    struct machine_glue *glue = container_of(fsm, struct machine_glue, fsm);
    struct bytes_buffer content = {0};
    int rc = glue->machine.snapshot(glue->machine.self, &content);
    if (rc != 0) {
        bytes_buffer_free(&content);
        glue->failure = rc;
        return RAFT_INVALID;
    }
    move_to_raft_buffer(&content, buffers, n);
    return 0;
}

/* Starts a snapshot in a forked child. Falls back to the loop thread if the fork fails or the previous child died. */
static int glue_snapshot_begin(struct raft_fsm *fsm, struct raft_buffer *buffers[], unsigned *n)
{
    struct machine_glue *glue = container_of(fsm, struct machine_glue, fsm);
    if (!glue->has_child_died && forked_child_start(&glue->child, glue->machine.snapshot, glue->machine.self) == 0)
        return 0;
    glue->has_child_died = false;
    return glue_snapshot(fsm, buffers, n);
}

/* Collects the child's snapshot. Runs in the thread pool. After a failure, libraft retries at the next entry. */
static int glue_snapshot_finish(struct raft_fsm *fsm, struct raft_buffer *buffers[], unsigned *n)
{
    struct machine_glue *glue = container_of(fsm, struct machine_glue, fsm);
    struct bytes_buffer content;
    if (glue->child.process == 0) return 0; /* The snapshot was already taken on the loop thread. */
    glue->has_child_died = forked_child_finish(&glue->child, &content) != 0;
    if (glue->has_child_died) return RAFT_IOERR;
    move_to_raft_buffer(&content, buffers, n);
    return 0;
}

/* Takes ownership of the buffer only on success. */
static int glue_restore(struct raft_fsm *fsm, struct raft_buffer *buffer)
{
    struct machine_glue *glue = container_of(fsm, struct machine_glue, fsm);
    int rc = glue->machine.restore(glue->machine.self, bytes_of(buffer->base, buffer->len));
    if (rc != 0) {
        glue->failure = rc;
        return RAFT_CORRUPT;
    }
    raft_free(buffer->base);
    return 0;
}

void machine_glue_init(struct machine_glue *glue, const struct raft *raft, const struct replog_machine *machine,
                       const struct replog_observer *observer)
{
    *glue = (struct machine_glue){
        .fsm = {.version = 3,
                .apply = glue_apply,
                .snapshot = glue_snapshot_begin,
                .snapshot_async = glue_snapshot_finish,
                .restore = glue_restore},
        .raft = raft,
        .machine = *machine,
        .observer = observer,
    };
}

int machine_glue_result(void *result)
{
    return (int)(intptr_t)result;
}
