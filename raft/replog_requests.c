/* Proposals, barriers and leadership transfers. Each `done` callback runs exactly once on the loop, never inside
 * libraft or inside the call that made the request. */
#include <stdlib.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "raft/replog_internal.h"

struct request {
    /* Links the request into `requests` or `finished`. A timed-out request is in neither list while libraft still
     * references it. */
    struct list node;
    struct replog *log;
    union {
        struct raft_apply apply;
        struct raft_barrier barrier;
    };
    replog_done_fn done;
    void *arg;
    uint64_t deadline_ms;
    uint64_t started_ns;
    int status;
    int result;
    uint64_t index;
    bool is_completed; /* libraft has released the request, so it may be freed. */
    bool is_delivered;
};

void replog_requests_init(struct replog *log)
{
    list_init(&log->requests);
    list_init(&log->finished);
    log->timer_due_ms = UINT64_MAX;
}

static struct request *request_new(struct replog *log, uint32_t timeout_ms, replog_done_fn done, void *arg)
{
    struct request *request = mem_zalloc(sizeof *request);
    list_init(&request->node);
    request->log = log;
    request->done = done;
    request->arg = arg;
    request->deadline_ms = uv_now(log->loop) + timeout_ms;
    request->started_ns = clock_monotonic_ns();
    return request;
}

/* Queues libraft's result for replog_requests_deliver. Frees the request if the caller has already received
 * ERR_TIMEOUT. */
static void request_complete(struct request *request, int status, uint64_t index, int result)
{
    request->is_completed = true;
    if (request->is_delivered) {
        free(request);
        return;
    }
    /* After a loss of leadership the outcome is unknown, because the next leader may still commit the entry. */
    request->status = status == 0 ? 0 : ERR_TIMEOUT;
    request->index = index;
    request->result = result;
    list_remove(&request->node);
    list_append(&request->log->finished, &request->node);
}

static void on_apply(struct raft_apply *req, int status, void *result)
{
    struct request *request = container_of(req, struct request, apply);
    request_complete(request, status, req->index, status == 0 ? machine_glue_result(result) : 0);
}

static void on_barrier(struct raft_barrier *req, int status)
{
    request_complete(container_of(req, struct request, barrier), status, req->index, 0);
}

static int request_submit(struct replog *log, struct request *request, int raft_status)
{
    if (raft_status != 0) {
        free(request);
        return raft_status == RAFT_NOTLEADER ? ERR_NOT_LEADER : ERR_IO;
    }
    list_append(&log->requests, &request->node);
    replog_arm(log, request->deadline_ms);
    return 0;
}

static int check_can_lead(const struct replog *log)
{
    if (log->is_closing || log->is_fatal) return ERR_CLOSED;
    return replog_is_leader(log) ? 0 : ERR_NOT_LEADER;
}

int replog_propose(struct replog *log, struct bytes command, uint32_t timeout_ms, replog_done_fn done, void *arg)
{
    if (command.length > LIMIT_COMMAND_BYTES_MAX) return ERR_TOO_BIG;
    if (command.length == 0) return ERR_INVALID;
    int rc = check_can_lead(log);
    if (rc != 0) return rc;
    struct raft_buffer buffer;
    machine_glue_encode(command, &buffer);
    struct request *request = request_new(log, timeout_ms, done, arg);
    rc = raft_apply(&log->raft, &request->apply, &buffer, 1, on_apply);
    if (rc != 0) raft_free(buffer.base);
    return request_submit(log, request, rc);
}

static void ignore(void *arg, int status, uint64_t index, int result)
{
    (void)arg, (void)status, (void)index, (void)result;
}

int replog_barrier(struct replog *log, uint32_t timeout_ms, replog_done_fn done, void *arg)
{
    int rc = check_can_lead(log);
    if (rc != 0) return rc;
    struct request *request = request_new(log, timeout_ms, done == NULL ? ignore : done, arg);
    return request_submit(log, request, raft_barrier(&log->raft, &request->barrier, on_barrier));
}

static void request_deliver(struct request *request)
{
    struct replog *log = request->log;
    list_remove(&request->node);
    request->is_delivered = true;
    if (request->status == 0 && log->observer.on_commit != NULL)
        log->observer.on_commit(log->observer.self, (double)(clock_monotonic_ns() - request->started_ns) / 1e9);
    replog_done_fn done = request->done;
    void *arg = request->arg;
    int status = request->status, result = request->result;
    uint64_t index = request->index;
    /* If libraft still references the request, request_complete frees it later. */
    if (request->is_completed) free(request);
    done(arg, status, index, result);
}

void replog_requests_deliver(struct replog *log)
{
    while (!list_is_empty(&log->finished)) request_deliver(container_of(log->finished.next, struct request, node));
}

void replog_requests_expire(struct replog *log, uint64_t now_ms)
{
    LIST_EACH (node, &log->requests) {
        struct request *request = container_of(node, struct request, node);
        if (request->deadline_ms > now_ms) {
            replog_arm(log, request->deadline_ms);
            continue;
        }
        request->status = ERR_TIMEOUT;
        list_remove(&request->node);
        list_append(&log->finished, &request->node);
    }
}

/* ---- Transfer of leadership ---- */

static void on_transferred(struct raft_transfer *req)
{
    container_of(req, struct replog_transfer, req)->is_submitted = false;
}

/* Returns the most up-to-date connected voter. The previous leader is a last resort because it may have stepped down
 * due to a problem. */
static raft_id best_follower(const struct replog *log)
{
    raft_id best = 0;
    raft_index best_match = 0;
    for (unsigned i = 0; i < log->raft.configuration.n; i++) {
        const struct raft_server *server = &log->raft.configuration.servers[i];
        const struct raft_progress *progress = &log->raft.leader_state.progress[i];
        if (server->id == log->raft.id || server->role != RAFT_VOTER || !progress->recent_recv) continue;
        bool is_previous_leader = transport_number(best) == log->previous_leader;
        if (transport_number(server->id) == log->previous_leader && best != 0) continue;
        if (best == 0 || is_previous_leader || progress->match_index > best_match) {
            best = server->id;
            best_match = progress->match_index;
        }
    }
    return best;
}

static void transfer_submit(struct replog *log)
{
    struct replog_transfer *transfer = &log->transfer;
    raft_id to = transfer->to == 0 ? best_follower(log) : replog_member_id(log, transfer->to);
    int rc = raft_transfer(&log->raft, &transfer->req, to, on_transferred);
    transfer->is_submitted = rc == 0;
    transfer->is_refused = rc == RAFT_BADID || rc == RAFT_NOTFOUND;
}

static void transfer_finish(struct replog *log, int status)
{
    replog_done_fn done = log->transfer.done;
    void *arg = log->transfer.arg;
    log->transfer.done = NULL;
    done(arg, status, 0, 0);
}

void replog_transfer_step(struct replog *log, uint64_t now_ms)
{
    struct replog_transfer *transfer = &log->transfer;
    if (transfer->done == NULL) return;
    raft_id leader = core_rules_leader(&log->raft);
    if (leader != 0 && leader != log->raft.id) {
        transfer_finish(log, 0);
    } else if (transfer->is_refused) {
        transfer_finish(log, ERR_INVALID);
    } else if (now_ms >= transfer->deadline_ms) {
        transfer_finish(log, ERR_TIMEOUT);
    } else {
        if (!transfer->is_submitted && log->raft.state == RAFT_LEADER) transfer_submit(log);
        replog_arm(log, transfer->is_refused ? now_ms : transfer->deadline_ms);
    }
}

static void complete_later(struct replog *log, int status, replog_done_fn done, void *arg)
{
    struct request *request = request_new(log, 0, done, arg);
    request->status = status;
    request->is_completed = true;
    list_append(&log->finished, &request->node);
    replog_arm(log, uv_now(log->loop));
}

void replog_transfer(struct replog *log, uint32_t to_id, uint32_t timeout_ms, replog_done_fn done, void *arg)
{
    struct replog_transfer *transfer = &log->transfer;
    uint64_t now_ms = uv_now(log->loop);
    int rc = check_can_lead(log);
    if (done == NULL) done = ignore;
    if (rc == 0 && transfer->done != NULL) rc = ERR_BUSY;
    if (rc != 0) {
        complete_later(log, rc, done, arg);
        return;
    }
    transfer->done = done;
    transfer->arg = arg;
    transfer->to = to_id;
    transfer->deadline_ms = now_ms + timeout_ms;
    transfer->is_refused = false;
    replog_arm(log, now_ms); /* Start from the timer because libraft may complete the transfer synchronously. */
}
