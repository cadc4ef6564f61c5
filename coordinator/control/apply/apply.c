/* Command dispatch, and the handlers for membership and cluster-wide settings. */
#include "coordinator/control/apply/apply.h"

#include <stdio.h>

#include "common/base/mem.h"
#include "coordinator/control/apply/machine.h"
#include "coordinator/control/state/formats.h"
#include "coordinator/control/state/snapshot_fields.h"

_Static_assert(LIMIT_RAFT_NODES_MAX == 16,
               "the range of member ids is part of the format; changing it requires a new CONTROL_FORMAT");

static int apply_cluster_created(struct change *change, const struct command_cluster_created *cmd)
{
    if (cmd->cluster_id == NULL) return ERR_INVALID;
    if (change->c->cluster_id != NULL) return ERR_EXISTS;
    change->c->cluster_id = mem_strdup(cmd->cluster_id);
    return 0;
}

static void add_node_event(struct change *change, enum history_kind kind, enum subject_type type, uint32_t node_id,
                           const char *why)
{
    char id[16];
    snprintf(id, sizeof id, "%u", node_id);
    history_add(change, kind, type, id, why, NULL);
}

static int apply_leader_changed(struct change *change, const struct command_leader_changed *cmd)
{
    if (cmd->term < change->c->leader_term) return ERR_STALE;
    change->c->leader_node = cmd->node_id;
    change->c->leader_term = cmd->term;
    add_node_event(change, HISTORY_LEADER_CHANGED, SUBJECT_MEMBER, cmd->node_id, "elected");
    return 0;
}

/* ---- Members, sorted by node id ---- */

static struct cluster_member *member_insert(struct control *c, uint32_t node_id)
{
    uint32_t at = c->members_count++;
    for (; at > 0 && c->members[at - 1].node_id > node_id; at--) c->members[at] = c->members[at - 1];
    c->members[at] = (struct cluster_member){.node_id = node_id};
    return &c->members[at];
}

/* Returns a free node id, preferring one that was never used. Returns 0 if all are taken. */
static uint32_t free_node_id(const struct control *c)
{
    uint32_t used = 0;
    for (uint32_t id = 1; id <= LIMIT_RAFT_NODES_MAX; id++) {
        if (control_member(c, id) != NULL) continue;
        if ((c->members_removed >> id & 1) == 0) return id;
        if (used == 0) used = id;
    }
    return used;
}

static int apply_member_put(struct change *change, const struct command_member_put *cmd)
{
    struct control *c = change->c;
    if (cmd->address == NULL || cmd->node_id > LIMIT_RAFT_NODES_MAX || (cmd->node_id == 0 && !cmd->is_added))
        return ERR_INVALID;
    const struct cluster_member *existing = control_member_at(c, cmd->address);
    uint32_t id = cmd->node_id != 0 ? cmd->node_id : existing != NULL ? existing->node_id : free_node_id(c);
    if (id == 0) return ERR_FULL;
    if ((c->members_removed >> id & 1) != 0 && !cmd->is_added) return ERR_REFUSED;
    struct cluster_member *member = (struct cluster_member *)control_member(c, id);
    if (cmd->is_added && existing != member) return ERR_EXISTS;
    bool is_new = member == NULL;
    c->members_removed &= ~(1u << id);
    if (is_new) member = member_insert(c, id);
    if (is_new) member->is_spare = cmd->is_spare;
    mem_replace(&member->address, cmd->address);
    mem_replace(&member->raft_address, cmd->raft_address);
    mem_replace(&member->version, cmd->version);
    if (is_new) add_node_event(change, HISTORY_MEMBER_ADDED, SUBJECT_MEMBER, id, "");
    return 0;
}

static int apply_member_promoted(struct change *change, const struct command_member_promoted *cmd)
{
    struct cluster_member *member = (struct cluster_member *)control_member(change->c, cmd->node_id);
    if (member == NULL) return ERR_NOT_FOUND;
    member->is_spare = false;
    return 0;
}

static int apply_state_checked(struct change *change, const struct command_state_checked *cmd)
{
    struct state_check *check = &change->c->check;
    if (cmd->index == 0) {
        *check = (struct state_check){
            .index = change->index, .index_before = change->c->applied_index, .at_ms_before = change->c->applied_at_ms};
        return 0;
    }
    /* A newer check has begun, or this node restarted after the check began. */
    if (cmd->index != check->index) return ERR_STALE;
    check->has_leader_hash = true;
    check->leader_hash = cmd->hash;
    return 0;
}

static int apply_member_removed(struct change *change, const struct command_member_removed *cmd)
{
    struct control *c = change->c;
    struct cluster_member *member = (struct cluster_member *)control_member(c, cmd->node_id);
    if (member == NULL) return ERR_NOT_FOUND;
    fields_free(member_fields(), member);
    uint32_t at = (uint32_t)(member - c->members);
    memmove(member, member + 1, (--c->members_count - at) * sizeof *member);
    c->members_removed |= 1u << cmd->node_id;
    add_node_event(change, HISTORY_MEMBER_REMOVED, SUBJECT_MEMBER, cmd->node_id, "");
    return 0;
}

/* ---- Settings and dispatch ---- */

static int apply_scaling_policy_set(struct change *change, const struct command_scaling_policy_set *cmd)
{
    struct scaling_policy *policy = &change->c->scaling;
    policy->min_workers = cmd->min_workers;
    policy->max_workers = cmd->max_workers;
    policy->up_threshold = cmd->up_threshold;
    policy->down_threshold = cmd->down_threshold;
    policy->cooldown_s = cmd->cooldown_s;
    mem_replace(&policy->webhook_url, cmd->webhook_url);
    history_add(change, HISTORY_SCALING_POLICY_CHANGED, SUBJECT_SCALING, "policy", "", NULL);
    return 0;
}

/* Lower limits take effect lazily. Excess records are evicted when the next record of the same type is added. */
static int apply_retention_set(struct change *change, const struct command_retention_set *cmd)
{
    struct retention retention = {
#define RETENTION(name, limit, initial, minimum) .name = cmd->name,
#include "coordinator/control/state/retention.def"
    };
    if (!retention_is_valid(&retention)) return ERR_INVALID;
    change->c->retention = retention;
    return 0;
}

/* Format 11 needs no conversion, because its fields start as zeros. */
static int apply_format_raised(struct change *change, const struct command_format_raised *cmd)
{
    struct control *c = change->c;
    if (cmd->format > CONTROL_FORMAT) return ERR_UNSUPPORTED;
    if (cmd->format <= control_format(c) || control_older_nodes(c, cmd->format, NULL) > 0) return ERR_STALE;
    c->raised_format = cmd->format;
    return 0;
}

static int apply_pruned(struct change *change, const struct command_pruned *cmd)
{
    migration_prune(change->c, cmd->finished_before_ms);
    return 0;
}

static int apply_request_recorded(struct change *change, const struct command_request_recorded *cmd)
{
    (void)cmd;
    return idempotency_record_response(change->c, change->cmd, change->index);
}

static int dispatch(struct change *change)
{
    const struct command *cmd = change->cmd;
    switch (cmd->kind) { /* There is no default case, so the compiler reports unhandled commands. */
        /* clang-format off */
#define COMMAND(KIND, name) \
    case COMMAND_##KIND: return apply_##name(change, &cmd->name);
#include "coordinator/control/state/command.def"
    /* clang-format on */
    case COMMAND_KIND_COUNT: break;
    }
    UNREACHABLE();
}

int control_apply(struct control *c, uint64_t index, const struct command *cmd)
{
    INVARIANT(index > c->applied_index);
    struct change change = {.c = c, .index = index, .cmd = cmd};
    int rc = idempotency_check(c, cmd);
    if (rc == 0) rc = dispatch(&change);
    change_settle(&change);
    if (rc == 0) idempotency_claim(c, cmd);
    c->applied_index = index;
    c->applied_at_ms = cmd->at_ms;
    return rc;
}

int control_apply_bytes(struct control *c, uint64_t index, struct bytes command)
{
    struct command *cmd;
    int rc = command_decode(&cmd, command);
    if (rc != 0) {
        INVARIANT(index > c->applied_index);
        c->applied_index = index;
        return rc;
    }
    rc = control_apply(c, index, cmd);
    command_free(cmd);
    return rc;
}
