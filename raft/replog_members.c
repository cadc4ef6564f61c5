/* Cluster bootstrap and membership changes. Once all initial members report that they belong to no cluster, the first
 * one creates a single-node cluster and adds the others. Later nodes are added in the same way. A node that lost its
 * disk rejoins under a new Raft id. */
#include <stddef.h>
#include <stdio.h>
#include <string.h>

#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/base/version.h"
#include "raft/member_change.h"
#include "raft/message_codec.h"
#include "raft/replog_internal.h"

struct greeting {
    uint8_t is_blank; /* The sender does not belong to any cluster yet. */
    uint8_t format; /* The active format, as far as the sender has applied the log. */
    uint8_t newest_format; /* The sender's CONTROL_FORMAT. The releases of format 10 omit it. */
};

static bool is_blank(const struct replog *log)
{
    return log->core.members.n == 0;
}

static const struct raft_server *server_of(const struct replog *log, uint32_t number)
{
    for (unsigned i = 0; i < log->core.members.n; i++)
        if (transport_number(log->core.members.servers[i].id) == number) return &log->core.members.servers[i];
    return NULL;
}

raft_id replog_member_id(const struct replog *log, uint32_t number)
{
    const struct raft_server *server = server_of(log, number);
    return server == NULL ? 0 : server->id;
}

/* ---- Greetings ---- */

void replog_members_greet(void *self, struct bytes_buffer *greeting)
{
    const struct replog *log = self;
    struct greeting own = {
        .is_blank = is_blank(log), .format = (uint8_t)log->directory.format, .newest_format = CONTROL_FORMAT};
    bytes_buffer_append(greeting, &own, sizeof own);
}

static void record_greeting(struct replog *log, raft_id peer, const struct greeting *greeting)
{
    struct replog_contact *contact = replog_contact(log, peer);
    if (contact == NULL) return;
    contact->connected_id = peer;
    contact->is_blank = greeting->is_blank != 0;
    contact->newest_format = greeting->newest_format;
    contact->has_greeted = true;
    replog_arm(log, uv_now(log->loop)); /* The greeting may unblock the bootstrap or a membership change. */
}

/* Returns NULL, or the reason why the two coordinators cannot work together. Both sides log that reason. Their active
 * formats may differ, because a member that was down learns of a new format from the log. */
static const char *read_greeting(const struct replog *log, struct bytes in, struct greeting *out)
{
    bool is_readable = bytes_take(&in, out, offsetof(struct greeting, newest_format));
    if (is_readable && !bytes_take(&in, &out->newest_format, sizeof out->newest_format))
        out->newest_format = out->format;
    if (is_readable && out->format <= CONTROL_FORMAT && out->newest_format >= log->directory.format) return NULL;
    return "the coordinators run incompatible versions of perun. " VERSION_MISMATCH_ADVICE;
}

static bool is_known(const struct replog *log, uint32_t number)
{
    return is_blank(log) || log->wanted[number].is_wanted || server_of(log, number) != NULL;
}

bool replog_members_on_greeting(void *self, raft_id peer, const char *address, struct bytes greeting,
                                struct bytes_buffer *response)
{
    struct replog *log = self;
    struct greeting theirs = {0};
    uint32_t number = transport_number(peer);
    const char *mismatch = read_greeting(log, greeting, &theirs);
    char why[200] = "";
    if (mismatch != NULL)
        (void)snprintf(why, sizeof why, "%s", mismatch);
    else if (number == 0 || number > LIMIT_RAFT_NODES_MAX)
        (void)snprintf(why, sizeof why, "coordinator ids must be between 1 and %u", LIMIT_RAFT_NODES_MAX);
    else if (log->wanted[number].is_removed)
        (void)snprintf(why, sizeof why, "coordinator %u was removed from the cluster; stop it", number);
    else if (!is_known(log, number))
        (void)snprintf(why, sizeof why,
                       "coordinator %u is not a member; add it with 'perun members add', or start it with --join",
                       number);
    else if (!theirs.is_blank && log->core.state == RAFT_LEADER && core_server(&log->core, peer) == NULL)
        (void)snprintf(why, sizeof why,
                       "coordinator %u belongs to another cluster; check its address, or move its data directory away "
                       "to join this one",
                       number);
    if (why[0] != '\0') {
        bytes_buffer_append(response, why, strlen(why));
        return false;
    }
    if (!transport_has_peer(log->transport, peer)) transport_add_peer(log->transport, peer, address);
    record_greeting(log, peer, &theirs);
    /* The peer's vote may have been lost with its previous connection, although the outgoing one stayed open. */
    if (replog_contact(log, peer)->is_up) log->campaigns = 0;
    replog_members_greet(log, response);
    return true;
}

const char *replog_members_on_response(void *self, raft_id peer, struct bytes response)
{
    struct greeting theirs;
    const char *mismatch = read_greeting(self, response, &theirs);
    if (mismatch == NULL) record_greeting(self, peer, &theirs);
    return mismatch;
}

bool replog_peers_support(const struct replog *log, uint32_t format)
{
    for (uint32_t number = 1; number <= LIMIT_RAFT_NODES_MAX; number++) {
        bool is_member = log->wanted[number].is_wanted && !log->wanted[number].is_removed;
        if (is_member && log->contacts[number].has_greeted && log->contacts[number].newest_format < format)
            return false;
    }
    return true;
}

int replog_raise_format(struct replog *log, uint32_t format, struct text_builder *why)
{
    if (format > log->directory.format) {
        log->directory.format = format;
        log->is_marker_outdated = true;
        log_event(EVENT_FORMAT_RAISED, "format=%u", format);
    }
    int rc = log->is_marker_outdated ? directory_mark_used(&log->directory, why) : 0;
    log->is_marker_outdated = rc != 0;
    return rc;
}

/* ---- Bootstrap ---- */

/* Returns an initial member that has not sent a greeting yet, or 0. Sets *cluster_exists if any peer already belongs to
 * a cluster. */
static uint32_t find_missing_member(const struct replog *log, bool *cluster_exists)
{
    uint32_t missing = 0;
    *cluster_exists = false;
    for (uint32_t number = 1; number <= LIMIT_RAFT_NODES_MAX; number++) {
        const struct replog_contact *contact = &log->contacts[number];
        if (contact->has_greeted && !contact->is_blank) *cluster_exists = true;
        if (log->wanted[number].is_wanted && number != log->id && !contact->has_greeted && missing == 0)
            missing = number;
    }
    return missing;
}

enum replog_startup_action replog_members_startup_action(struct replog *log, uint64_t now_ms)
{
    bool cluster_exists;
    uint32_t missing = find_missing_member(log, &cluster_exists);
    if (cluster_exists) return REPLOG_JOIN;
    if (missing != 0)
        log->all_blank_ms = 0;
    else if (log->all_blank_ms == 0)
        log->all_blank_ms = now_ms;
    if (missing == 0) replog_arm(log, log->all_blank_ms + REPLOG_BOOTSTRAP_DELAY_MS);
    if (missing == 0) return now_ms - log->all_blank_ms < REPLOG_BOOTSTRAP_DELAY_MS ? REPLOG_WAIT : REPLOG_BOOTSTRAP;
    if (now_ms - log->waiting_since_ms < REPLOG_WAITING_MS) return REPLOG_WAIT;
    log->waiting_since_ms = now_ms;
    log_once(EVENT_BOOTSTRAP_WAITING, "peer=%u address=%s", missing, log_quote(log->wanted[missing].address));
    return REPLOG_WAIT;
}

/* ---- Membership changes ---- */

static struct member_view view_of(const struct replog *log, uint32_t number)
{
    const struct replog_contact *contact = &log->contacts[number];
    const struct replog_wanted *wanted = &log->wanted[number];
    const struct raft_server *server = server_of(log, number);
    struct member_view view = {.connected_id = contact->is_up ? contact->connected_id : 0,
                               .is_blank = contact->is_blank,
                               .is_wanted = wanted->is_wanted,
                               .is_removed = wanted->is_removed,
                               .is_spare = wanted->is_spare};
    if (server == NULL) return view;
    view.id = server->id;
    view.role = server->role;
    view.is_caught_up = core_match_index(&log->core, server->id) >= log->core.commit_index;
    return view;
}

/* Returns the member's address or a unique placeholder. libraft rejects duplicate addresses. */
static const char *address_of(const struct replog *log, uint32_t number, char buffer[32])
{
    const char *address = transport_address(log->transport, number);
    if (address[0] != '\0') return address;
    (void)snprintf(buffer, 32, "coordinator-%u", number);
    return buffer;
}

/* Appends the configuration that results from `step`. Returns false if the new member's address is already in use. */
static bool submit_change(struct replog *log, enum member_step step, uint32_t number)
{
    OWNED(bytes_buffer) encoded = {0};
    struct raft_configuration next = {0};
    char buffer[32];
    int rc = 0;
    for (unsigned i = 0; i < log->core.members.n && rc == 0; i++) {
        struct raft_server server = log->core.members.servers[i];
        if (transport_number(server.id) == number) {
            if (step == MEMBER_STEP_REMOVE) continue;
            server.role = step == MEMBER_STEP_PROMOTE ? RAFT_VOTER : RAFT_STANDBY;
        }
        rc = raft_configuration_add(&next, server.id, server.address, server.role);
    }
    if (rc == 0 && step == MEMBER_STEP_ADD)
        rc = raft_configuration_add(&next, log->contacts[number].connected_id, address_of(log, number, buffer),
                                    RAFT_SPARE);
    if (rc == 0) {
        configuration_encode(&encoded, &next);
        core_submit(&log->core, RAFT_CHANGE, bytes_buffer_view(&encoded));
    }
    raft_configuration_close(&next);
    return rc == 0;
}

static void log_change(enum member_step step, uint32_t number)
{
    static const char *const step_names[] = {
        [MEMBER_STEP_REMOVE] = "removed",
        [MEMBER_STEP_ADD] = "added",
        [MEMBER_STEP_REPLICATE] = "copying",
        [MEMBER_STEP_PROMOTE] = "voter",
    };
    log_event(EVENT_MEMBERSHIP_CHANGING, "peer=%u to=%s", number, step_names[step]);
}

/* Connects to all members of the current configuration. Disconnects from nodes that are neither members nor due to
 * join. */
static void follow_configuration(struct replog *log)
{
    if (log->dialled_version == log->core.members_version) return;
    log->dialled_version = log->core.members_version;
    for (unsigned i = 0; i < log->core.members.n; i++) {
        const struct raft_server *server = &log->core.members.servers[i];
        if (server->id != log->directory.node && !transport_has_peer(log->transport, server->id))
            transport_add_peer(log->transport, server->id, server->address);
    }
    for (uint32_t number = 1; number <= LIMIT_RAFT_NODES_MAX; number++)
        if (number != log->id && !is_blank(log) && !is_known(log, number))
            transport_remove_peer(log->transport, number);
}

void replog_members_step(struct replog *log)
{
    struct member_view views[LIMIT_RAFT_NODES_MAX + 1] = {0};
    uint32_t number;
    if (!replog_is_running(log)) return;
    follow_configuration(log);
    /* Only one change may be uncommitted. A change made before the barrier commits could be rolled back. */
    if (!core_can_submit(&log->core) || !replog_has_applied_barrier(log) ||
        log->core.members_index > log->core.commit_index)
        return;
    for (uint32_t n = 1; n <= LIMIT_RAFT_NODES_MAX; n++) views[n] = view_of(log, n);
    enum member_step step = member_change_next(views, LIMIT_RAFT_NODES_MAX + 1, log->id, &number);
    if (step == MEMBER_STEP_TRANSFER && log->transfer.done == NULL && replog_is_leader(log))
        /* The next leader removes this node. A failed transfer is retried. */
        replog_transfer(log, 0, log->election_ms, NULL, NULL);
    if (step == MEMBER_STEP_NONE || step == MEMBER_STEP_TRANSFER) return;
    if (submit_change(log, step, number)) log_change(step, number); /* A failure is retried on the next step. */
}

static void set_desired_member(struct replog *log, uint32_t number, const struct replog_member *member)
{
    struct replog_wanted *wanted = &log->wanted[number];
    bool is_wanted = member != NULL && !member->is_removed, is_removed = member != NULL && member->is_removed;
    bool has_moved = member != NULL && member->address != NULL &&
                     (wanted->address == NULL || strcmp(wanted->address, member->address) != 0);
    wanted->is_spare = member != NULL && member->is_spare; /* Read on every step, so no wakeup is needed. */
    if (!has_moved && wanted->is_wanted == is_wanted && wanted->is_removed == is_removed) return;
    wanted->is_wanted = is_wanted;
    wanted->is_removed = is_removed;
    if (has_moved) mem_replace(&wanted->address, member->address);
    if (is_wanted && number != log->id) transport_add_peer(log->transport, number, wanted->address);
    if (!is_wanted && number != log->id && server_of(log, number) == NULL)
        transport_remove_peer(log->transport, number);
    replog_arm(log, uv_now(log->loop));
}

void replog_set_desired_members(struct replog *log, const struct replog_member *members, size_t count)
{
    if (log->transport == NULL) return;
    for (uint32_t number = 1; number <= LIMIT_RAFT_NODES_MAX; number++) {
        const struct replog_member *found = NULL;
        for (size_t i = 0; i < count; i++)
            if (members[i].id == number) found = &members[i];
        set_desired_member(log, number, found);
    }
}
