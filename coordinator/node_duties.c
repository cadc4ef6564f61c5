/* Keeps the cluster's metadata in the replicated state up to date, including the cluster id, the leader and the
 * members' addresses. The checks are level-triggered. They run after each apply, on each tick and when their own
 * proposals complete. */
#include "common/base/clock.h"
#include "common/base/log.h"
#include "common/base/version.h"
#include "coordinator/backup.h"
#include "coordinator/control/plan/plan.h"
#include "coordinator/control/state/formats.h"
#include "coordinator/node_internal.h"

#define DUTY_TIMEOUT_MS 2000u

static bool is_same(const char *a, const char *b)
{
    return text_equal(text_of(a), text_of(b));
}

/* ---- Registering this node in the member list ---- */
static void on_member_put(void *arg, int status, int result)
{
    (void)status, (void)result;
    ((struct node *)arg)->is_member_put_in_flight = false;
}

static void put_own_member(struct node *node)
{
    const struct cluster_member *known = control_member(node->control, node->config.id);
    const char *raft_address = node->config.raft_address;
    bool is_known = known != NULL && is_same(known->address, node->backend.own_url) &&
                    is_same(known->version, version_text()) && is_same(known->raft_address, raft_address);
    if (is_known || node->is_member_put_in_flight || node->control->cluster_id == NULL) return;
    struct command *command = command_new(COMMAND_MEMBER_PUT, clock_wall_ms(), node->config.id);
    command->member_put.node_id = node->config.id;
    command->member_put.address = command_text(command, text_of(node->backend.own_url));
    command->member_put.raft_address = command_text(command, text_of(raft_address));
    command->member_put.version = command_text(command, text_of(version_text()));
    node->is_member_put_in_flight = true;
    leader_rpc_propose(node->leader_rpc, command, on_member_put, node);
}

/* ---- Commands that the leader proposes ---- */
static struct command *cluster_created(struct node *node)
{
    char id[RNG_UUID_BYTES];
    if (node->control->cluster_id != NULL) return NULL;
    struct command *command = command_new(COMMAND_CLUSTER_CREATED, clock_wall_ms(), node->config.id);
    rng_uuid(&node->rng, id);
    command->cluster_created.cluster_id = command_text(command, text_of(id));
    return command;
}

static struct command *leader_changed(struct node *node, const struct replog_status *status)
{
    if (node->control->leader_node == node->config.id && node->control->leader_term == status->term) return NULL;
    struct command *command = command_new(COMMAND_LEADER_CHANGED, clock_wall_ms(), node->config.id);
    command->leader_changed.node_id = node->config.id;
    command->leader_changed.term = status->term;
    return command;
}

static bool is_voter(const struct replog_status *status, uint32_t id)
{
    for (uint32_t i = 0; i < status->voters_count; i++)
        if (status->voters[i] == id) return true;
    return false;
}

/* Returns a command that registers an initial voter which has not registered itself yet, or NULL. */
static struct command *founder_put(struct node *node, const struct replog_status *status, const struct node_peer *peer)
{
    if (control_member(node->control, peer->id) != NULL || !is_voter(status, peer->id)) return NULL;
    struct command *command = command_new(COMMAND_MEMBER_PUT, clock_wall_ms(), node->config.id);
    command->member_put.node_id = peer->id;
    command->member_put.address = command_text(command, text_of(peer->url));
    command->member_put.raft_address = command_text(command, text_of(peer->raft_address));
    return command;
}

/* Initializes the scaling policy from the command-line options, unless a policy is already set. */
static struct command *scaling_seeded(struct node *node)
{
    const struct coordinator_options *o = node->config.options;
    if (o->scaling_min_workers == 0 || node->control->scaling.max_workers != 0) return NULL;
    struct command *command = command_new(COMMAND_SCALING_POLICY_SET, clock_wall_ms(), node->config.id);
    command->scaling_policy_set.min_workers = (uint32_t)o->scaling_min_workers;
    command->scaling_policy_set.max_workers = (uint32_t)o->scaling_max_workers;
    command->scaling_policy_set.up_threshold = o->scaling_up_threshold;
    command->scaling_policy_set.down_threshold = o->scaling_down_threshold;
    command->scaling_policy_set.cooldown_s = 60;
    command->scaling_policy_set.webhook_url = command_text(command, text_of(o->scaling_webhook_url));
    return command;
}

/* The greetings also cover a member whose version in the state is outdated, or that is not in the state yet. */
static struct command *format_raised(const struct node *node)
{
    if (!control_may_raise_format(node->control) || !replog_peers_support(node->log, CONTROL_FORMAT)) return NULL;
    struct command *command = command_new(COMMAND_FORMAT_RAISED, clock_wall_ms(), node->config.id);
    command->format_raised.format = CONTROL_FORMAT;
    return command;
}

static void on_duty_done(void *arg, int status, uint64_t index, int result)
{
    struct node *node = arg;
    (void)index;
    node->duties_in_flight--;
    if (status == 0 && result == 0) node_wake(node); /* A failure is retried on the next tick, to avoid a busy loop. */
}

/* Proposes and frees the command. Does nothing if it is NULL. */
static void propose_duty(struct node *node, struct command *command)
{
    if (command == NULL) return;
    if (node->backend.propose(node, command, DUTY_TIMEOUT_MS, on_duty_done, node) == 0) node->duties_in_flight++;
    command_free(command);
}

/* Passes the desired membership to Raft. It consists of the initial peers and all added members, minus the removed
 * members. */
static void set_desired_members(struct node *node)
{
    const struct control *control = node->control;
    struct replog_member wanted[3 * LIMIT_RAFT_NODES_MAX];
    size_t count = 0;
    for (uint32_t i = 0; i < node->config.peers_count; i++)
        wanted[count++] =
            (struct replog_member){.id = node->config.peers[i].id, .address = node->config.peers[i].raft_address};
    for (uint32_t i = 0; i < control->members_count; i++)
        wanted[count++] = (struct replog_member){.id = control->members[i].node_id,
                                                 .address = control->members[i].raft_address,
                                                 .is_spare = control->members[i].is_spare};
    for (uint32_t id = 1; id <= LIMIT_RAFT_NODES_MAX; id++)
        if ((control->members_removed >> id & 1) != 0)
            wanted[count++] = (struct replog_member){.id = id, .is_removed = true};
    if (node->log == NULL) return;
    replog_set_desired_members(node->log, wanted, count);
    OWNED(text_builder) why = {0};
    if (control->members_count > 1 && replog_listen(node->log, &why) != 0 && !node->has_logged_port_error) {
        node->has_logged_port_error = true;
        log_event(EVENT_CONFIG_WARNING, "cause=%s", log_quote(text_builder_cstr(&why)));
    }
}

/* Warns if --raft-peers differs from the actual membership. An outdated option must not override the replicated member
 * list, but a user who edited the option expects an effect. */
static void warn_about_peer_list(const struct node *node)
{
    for (uint32_t id = 1; id <= LIMIT_RAFT_NODES_MAX; id++) {
        OWNED(text_builder) cause = {0};
        bool is_listed = id <= node->config.peers_count, is_member = control_member(node->control, id) != NULL;
        if (is_listed == is_member) continue;
        if (is_member)
            text_append_format(
                &cause,
                "coordinator %u is a member but is not in --raft-peers. To remove it, run 'perun members remove %u'",
                id, id);
        else if ((node->control->members_removed >> id & 1) != 0)
            text_append_format(&cause,
                               "coordinator %u is in --raft-peers but was removed from the cluster. To add it again, "
                               "run 'perun members add'",
                               id);
        else
            text_append_format(
                &cause,
                "coordinator %u is in --raft-peers but is not a member yet. It joins once it is running and "
                "the leader's --raft-peers also lists it, or when you run 'perun members add'",
                id);
        log_event(EVENT_CONFIG_WARNING, "cause=%s", log_quote(text_builder_cstr(&cause)));
    }
}

void node_duties(struct node *node)
{
    struct replog_status status;
    node->backend.status(node, &status);
    if (status.leader_id == 0) return;
    set_desired_members(node);
    if (node->must_check_peer_list && status.is_caught_up) {
        node->must_check_peer_list = false;
        if (node->control->members_count > 0) warn_about_peer_list(node); /* A restored log has no members yet. */
    }
    if (!node->has_discarded_backup && status.is_caught_up && node->backend.data_dir != NULL &&
        !directory_watch_is_moved(&node->data_dir))
        node->has_discarded_backup =
            backup_discard_parts(net_loop_uv(node->loop), node->control, node->backend.data_dir);
    if (status.role == REPLOG_LEADER && node->duties_in_flight == 0) {
        propose_duty(node, cluster_created(node));
        propose_duty(node, leader_changed(node, &status));
        for (uint32_t i = 0; i < node->config.peers_count; i++)
            propose_duty(node, founder_put(node, &status, &node->config.peers[i]));
        propose_duty(node, scaling_seeded(node));
        propose_duty(node, plan_retention(node->control, clock_wall_ms(), node->config.id));
        propose_duty(node, format_raised(node));
        propose_duty(node, node_chains_next(node));
        propose_duty(node, node_state_check_next(node));
    }
    put_own_member(node);
}
