/* Implements struct backend, through which the sessions and the API use the Raft log without depending on its
 * implementation. */
#include "coordinator/node_internal.h"

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "coordinator/backtest.h"
#include "coordinator/backup.h"
#include "coordinator/sandbox.h"
#include "coordinator/trial.h"

/* ---- Proposals ---- */
static int propose(void *self, const struct command *command, uint32_t timeout_ms, replog_done_fn done, void *arg)
{
    struct node *node = self;
    OWNED(bytes_buffer) encoded = {0};
    if (node->log == NULL) return ERR_CLOSED;
    command_encode(command, &encoded);
    return replog_propose(node->log, bytes_buffer_view(&encoded), timeout_ms, done, arg);
}

static int barrier(void *self, uint32_t timeout_ms, replog_done_fn done, void *arg)
{
    struct node *node = self;
    return node->log == NULL ? ERR_CLOSED : replog_barrier(node->log, timeout_ms, done, arg);
}

/* ---- Status and other services ---- */
static void status(void *self, struct replog_status *out)
{
    const struct node *node = self;
    if (node->log == NULL)
        *out = (struct replog_status){.id = node->config.id};
    else
        replog_status(node->log, out);
}

static size_t peers(void *self, struct replog_peer_status *out, size_t out_max)
{
    const struct node *node = self;
    return node->log == NULL ? 0 : replog_peers(node->log, out, out_max);
}

static const char *address(void *self, uint32_t node_id)
{
    const struct node *node = self;
    const struct cluster_member *member = control_member(node->control, node_id);
    if (member != NULL && member->address != NULL) return member->address;
    for (uint32_t i = 0; i < node->config.peers_count; i++)
        if (node->config.peers[i].id == node_id) return node->config.peers[i].url;
    return NULL;
}

static const struct control *control(void *self)
{
    return ((const struct node *)self)->control;
}

static struct liveness *liveness(void *self)
{
    return &((struct node *)self)->liveness;
}

static void transfer(void *self, uint32_t to_id, uint32_t timeout_ms, replog_done_fn done, void *arg)
{
    struct node *node = self;
    if (node->log != NULL)
        replog_transfer(node->log, to_id, timeout_ms, done, arg);
    else if (done != NULL)
        done(arg, ERR_CLOSED, 0, 0);
}

static int open_raft_port(void *self, struct text_builder *why)
{
    struct node *node = self;
    return node->log == NULL ? ERR_CLOSED : replog_listen(node->log, why);
}

static int backup(void *self, const char *passphrase, void (*done)(void *arg, struct bytes file), void *arg)
{
    struct node *node = self;
    return backup_create(net_loop_uv(node->loop), node->control, passphrase, done, arg);
}

static int sandbox(void *self, struct backend_job *job)
{
    struct node *node = self;
    return sandbox_run(net_loop_uv(node->loop), job);
}

static void trial(void *self, const struct backend_trial *request, struct text_builder *out)
{
    trial_run(control(self), request, out);
}

static void backtest(void *self, const struct backend_backtest *request, struct text_builder *out)
{
    backtest_run(control(self), request, out);
}

static void wake(void *self)
{
    node_wake(self);
}

void node_backend_fill(struct node *node)
{
    const struct coordinator_options *options = node->config.options;
    node->backend = (struct backend){.self = node,
                                     .loop = node->loop,
                                     .telemetry = &node->telemetry,
                                     .peer_health = &node->peer_health,
                                     .node_id = node->config.id,
                                     .started_ms = clock_monotonic_ms(),
                                     .own_url = mem_strdup(node->config.own_url == NULL ? "" : node->config.own_url),
                                     .data_dir = options->ephemeral ? NULL : options->data_dir,
                                     .keys = node->config.keys,
                                     .peer_keys = node->config.secret.http,
                                     .wake = wake,
                                     .propose = propose,
                                     .barrier = barrier,
                                     .status = status,
                                     .peers = peers,
                                     .address = address,
                                     .control = control,
                                     .liveness = liveness,
                                     .open_raft_port = open_raft_port,
                                     .backup = backup,
                                     .sandbox = sandbox,
                                     .sandbox_write = sandbox_write,
                                     .sandbox_cancel = sandbox_cancel,
                                     .trial = trial,
                                     .backtest = backtest,
                                     .transfer = transfer};
    node->config.keys = (struct auth_keys){0};
}
