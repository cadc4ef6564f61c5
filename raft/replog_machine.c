/* Applies committed entries to the owner's state machine, and takes, sends and installs its snapshots.
 *
 * A command entry consists of the command length (8 bytes, little-endian), the command, and zero padding to a multiple
 * of 8 bytes. */
#include "common/base/clock.h"
#include "raft/replog_internal.h"

#define PREFIX_BYTES 8u
/* The log is kept in memory, so applying this many bytes triggers a snapshot regardless of the entry count. A large
 * state raises the limit to a fraction of its snapshot, which bounds the write amplification (Ongaro's dissertation,
 * section 5.1.3). */
#define APPLIED_BYTES_MAX (1u << 20)
#define SNAPSHOT_FRACTION 4u
/* Limits for the entries that are kept for lagging followers after a snapshot. */
#define TRAILING_MAX 1024u
#define TRAILING_BYTES_MAX (1u << 20)
/* Heartbeats between two snapshots to a follower. Its earlier rejections may still be in flight until then. */
#define RESEND_HEARTBEATS 4u

#define UNREADABLE "the state machine cannot read a log entry or snapshot"

/* ---- Commands ---- */

void replog_machine_submit(struct replog *log, struct bytes command)
{
    static const uint8_t padding[8];
    OWNED(bytes_buffer) entry = {0};
    uint8_t prefix[PREFIX_BYTES];
    for (unsigned i = 0; i < PREFIX_BYTES; i++) prefix[i] = (uint8_t)((uint64_t)command.length >> (8 * i));
    bytes_buffer_append(&entry, prefix, sizeof prefix);
    bytes_buffer_append(&entry, command.data, command.length);
    bytes_buffer_append(&entry, padding, -command.length % 8);
    core_submit(&log->core, RAFT_COMMAND, bytes_buffer_view(&entry));
}

/* Extracts the command, which points into the entry. Returns false if the entry is malformed. */
static bool decode(const struct raft_buffer *entry, struct bytes *command)
{
    const uint8_t *at = entry->base;
    uint64_t length = 0;
    if (entry->len < PREFIX_BYTES) return false;
    for (unsigned i = 0; i < PREFIX_BYTES; i++) length |= (uint64_t)at[i] << (8 * i);
    if (length > entry->len - PREFIX_BYTES || entry->len - PREFIX_BYTES - length >= 8) return false;
    *command = bytes_of(at + PREFIX_BYTES, (size_t)length);
    return true;
}

static void apply_next(struct replog *log)
{
    struct raft_entry entry = *core_entry_at(&log->core, log->applied_index + 1);
    struct bytes command;
    int result = 0;
    if (entry.type == RAFT_COMMAND && !decode(&entry.buf, &command)) {
        replog_fail(log, UNREADABLE);
        return;
    }
    log->applied_index++;
    log->applied_bytes += entry.buf.len;
    if (entry.type == RAFT_COMMAND) {
        uint64_t started_ns = clock_monotonic_ns();
        result = log->machine.apply(log->machine.self, log->applied_index, command);
        if (log->observer.on_apply != NULL)
            log->observer.on_apply(log->observer.self, (double)(clock_monotonic_ns() - started_ns) / 1e9);
    }
    replog_requests_applied(log, (struct entry_position){.term = entry.term, .index = log->applied_index}, result);
}

int replog_machine_replay(const struct replog_machine *machine, const struct log_loaded *loaded,
                          struct text_builder *why)
{
    const struct raft_snapshot *snapshot = loaded->snapshot;
    const struct log_content *log = &loaded->log;
    bool is_readable = snapshot == NULL ||
                       machine->restore(machine->self, bytes_of(snapshot->bufs[0].base, snapshot->bufs[0].len)) == 0;
    for (size_t i = snapshot == NULL ? 0 : snapshot->index - log->before.index; is_readable && i < log->count; i++) {
        struct bytes command;
        if (log->entries[i].type != RAFT_COMMAND) continue;
        is_readable = decode(&log->entries[i].buf, &command) &&
                      machine->apply(machine->self, log->before.index + i + 1, command) != ERR_UNSUPPORTED;
    }
    if (!is_readable) text_append_cstr(why, UNREADABLE);
    return is_readable ? 0 : ERR_CORRUPT;
}

/* ---- Taking and installing snapshots ---- */

/* Serializes the state in a forked child. Falls back to the loop thread if the fork fails or the last child died. */
static void take_snapshot(struct replog *log, unsigned trailing)
{
    struct forked_child child = {0};
    struct bytes_buffer state = {0};
    if ((log->has_child_died || forked_child_start(&child, log->machine.snapshot, log->machine.self) != 0) &&
        log->machine.snapshot(log->machine.self, &state) != 0) {
        bytes_buffer_free(&state);
        replog_fail(log, "the state machine cannot write a snapshot");
        return;
    }
    struct raft_buffer data = {.base = state.data, .len = state.length};
    log->is_taking_snapshot = true;
    log->applied_bytes = 0;
    log_io_store_snapshot(log->io, snapshot_files_new(core_metadata_at(&log->core, log->applied_index), data), child,
                          trailing);
}

/* Returns at least 1, because 0 denotes a snapshot from the leader. */
static unsigned count_trailing(const struct replog *log)
{
    unsigned count = 1;
    size_t bytes = 0;
    for (; count < TRAILING_MAX && count < log->snapshot_threshold; count++) {
        if (log->applied_index - count <= log->core.log.before.index) break;
        bytes += core_entry_at(&log->core, log->applied_index - count)->buf.len;
        if (bytes > TRAILING_BYTES_MAX) break;
    }
    return count;
}

static void maybe_take_snapshot(struct replog *log)
{
    if (log->is_taking_snapshot || log->applied_index < log->snapshot_retry_index) return;
    bool is_large =
        log->applied_bytes > APPLIED_BYTES_MAX && log->applied_bytes > log->snapshot_bytes / SNAPSHOT_FRACTION;
    if (is_large || log->has_child_died || log_io_health(log->io) == LOG_IO_DAMAGED ||
        log->applied_index - log->core.snapshot.index >= log->snapshot_threshold)
        take_snapshot(log, count_trailing(log));
}

/* An entry is applied only once it is on the local disk, so that a snapshot is never ahead of the stored log. */
void replog_machine_apply(struct replog *log)
{
    raft_index before = log->applied_index;
    while (!log->is_fatal && log->applied_index < log->core.commit_index && log->applied_index < log->core.stored_index)
        apply_next(log);
    if (log->applied_index > before && log->is_started && !log->is_fatal) maybe_take_snapshot(log);
}

bool replog_machine_restore(struct replog *log, const struct raft_snapshot *snapshot)
{
    if (log->machine.restore(log->machine.self, bytes_of(snapshot->bufs[0].base, snapshot->bufs[0].len)) != 0)
        return false;
    log->applied_index = snapshot->index;
    log->applied_bytes = 0;
    log->snapshot_bytes = snapshot->bufs[0].len;
    return true;
}

void replog_machine_install(void *self, struct raft_snapshot *snapshot)
{
    log_io_store_snapshot(((struct replog *)self)->io, snapshot, (struct forked_child){0}, 0);
}

void replog_machine_on_snapshot_stored(void *self, const struct raft_snapshot *snapshot, unsigned trailing, int status)
{
    struct replog *log = self;
    if (!replog_is_running(log)) return;
    log->is_taking_snapshot = false;
    log->has_child_died = status == ERR_CLOSED;
    /* A failure is not fatal because the log still has the entries. The disk may be full, so wait before retrying. */
    if (status == ERR_IO) log->snapshot_retry_index = log->applied_index + log->snapshot_threshold;
    if (status != 0) return;
    log->snapshot_bytes = snapshot->bufs[0].len;
    if (trailing > 0)
        core_compact(&log->core, snapshot, trailing);
    else if (replog_machine_restore(log, snapshot))
        core_installed(&log->core);
    else
        replog_fail(log, UNREADABLE);
    replog_step(log);
}

/* ---- Sending snapshots ---- */

static void delay_next_transfer(struct replog_snapshot_send *send)
{
    send->next_ms = uv_now(send->log->loop) + RESEND_HEARTBEATS * (uint64_t)send->log->heartbeat_ms;
}

static void on_snapshot_read(void *arg, struct raft_snapshot *snapshot)
{
    struct replog_snapshot_send *send = arg;
    struct replog *log = send->log;
    delay_next_transfer(send);
    /* An older snapshot is useless because the entries that follow it are no longer in memory. */
    bool is_useful = snapshot != NULL && snapshot->index >= log->core.snapshot.index;
    if (is_useful && replog_is_running(log) && log->core.state == RAFT_LEADER)
        transport_send_snapshot(log->transport, send->to, log->core.term, snapshot);
    else
        snapshot_files_free(snapshot);
}

/* A follower rejects heartbeats until it has the whole snapshot, and libraft requests a new transfer for each
 * rejection. Those requests are ignored. */
void replog_machine_send_snapshot(struct replog *log, raft_id to)
{
    struct replog_contact *contact = replog_contact(log, to);
    if (contact == NULL) return;
    if (transport_is_sending_snapshot(log->transport, to)) delay_next_transfer(&contact->snapshot);
    if (uv_now(log->loop) < contact->snapshot.next_ms) return;
    contact->snapshot = (struct replog_snapshot_send){.log = log, .to = to, .next_ms = UINT64_MAX};
    log_io_read_snapshot(log->io, on_snapshot_read, &contact->snapshot);
}
