/* Proposals, barriers and leadership transfers. Each `done` callback runs exactly once on the loop, never inside
 * the core or inside the call that made the request. */
#include <stdlib.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "raft/replog_internal.h"

struct request {
    struct list node; /* Links the request into `requests` or `finished`. */
    struct entry_position entry;
    replog_done_fn done;
    void *arg;
    uint64_t deadline_ms;
    uint64_t started_ns;
    int status;
    int result;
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
    request->done = done;
    request->arg = arg;
    request->deadline_ms = uv_now(log->loop) + timeout_ms;
    request->started_ns = clock_monotonic_ns();
    return request;
}

/* Queues the result for replog_requests_deliver. */
static void request_finish(struct replog *log, struct request *request, int status)
{
    request->status = status;
    list_remove(&request->node);
    list_append(&log->finished, &request->node);
}

static struct request *first_of(struct list *requests)
{
    return list_is_empty(requests) ? NULL : container_of(requests->next, struct request, node);
}

/* Waits for the entry that was just submitted. */
static void request_track(struct replog *log, struct request *request)
{
    request->entry = (struct entry_position){.term = log->core.term, .index = core_last_index(&log->core)};
    list_append(&log->requests, &request->node);
    replog_arm(log, request->deadline_ms);
}

void replog_requests_applied(struct replog *log, struct entry_position entry, int result)
{
    struct request *request = first_of(&log->requests);
    if (request == NULL || request->entry.index != entry.index || request->entry.term != entry.term) return;
    request->result = result;
    request_finish(log, request, 0);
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
    struct request *request = request_new(log, timeout_ms, done, arg);
    replog_machine_submit(log, command);
    request_track(log, request);
    return 0;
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
    core_submit_barrier(&log->core);
    request_track(log, request);
    return 0;
}

static void request_deliver(struct replog *log, struct request *request)
{
    list_remove(&request->node);
    if (request->status == 0 && log->observer.on_commit != NULL)
        log->observer.on_commit(log->observer.self, (double)(clock_monotonic_ns() - request->started_ns) / 1e9);
    request->done(request->arg, request->status, request->status == 0 ? request->entry.index : 0, request->result);
    free(request);
}

void replog_requests_deliver(struct replog *log)
{
    /* After a loss of leadership the outcome is unknown, because the next leader may still commit the entry. */
    if (log->core.state != RAFT_LEADER) replog_requests_expire(log, UINT64_MAX);
    while (!list_is_empty(&log->finished)) request_deliver(log, first_of(&log->finished));
}

void replog_requests_expire(struct replog *log, uint64_t now_ms)
{
    LIST_EACH (node, &log->requests) {
        struct request *request = container_of(node, struct request, node);
        if (request->deadline_ms > now_ms)
            replog_arm(log, request->deadline_ms);
        else
            request_finish(log, request, ERR_TIMEOUT);
    }
}

/* ---- Transfer of leadership ---- */

/* Returns the most up-to-date connected voter. The previous leader is a last resort because it may have stepped down
 * due to a problem. */
static raft_id best_follower(struct replog *log)
{
    raft_id best = 0;
    raft_index best_match = 0;
    for (unsigned i = 0; i < log->core.members.n; i++) {
        const struct raft_server *server = &log->core.members.servers[i];
        const struct replog_contact *contact = replog_contact(log, server->id);
        if (contact == NULL || server->role != RAFT_VOTER || contact->last_message_ms == 0 ||
            uv_now(log->loop) - contact->last_message_ms > log->election_ms)
            continue;
        raft_index match = core_match_index(&log->core, server->id);
        bool is_previous_leader = transport_number(best) == log->previous_leader;
        if (transport_number(server->id) == log->previous_leader && best != 0) continue;
        if (best == 0 || is_previous_leader || match > best_match) {
            best = server->id;
            best_match = match;
        }
    }
    return best;
}

static void transfer_submit(struct replog *log)
{
    struct replog_transfer *transfer = &log->transfer;
    raft_id to = transfer->to == 0 ? best_follower(log) : replog_member_id(log, transfer->to);
    transfer->is_refused = !core_transfer(&log->core, to);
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
    if (log->core.leader != 0) {
        transfer_finish(log, 0);
    } else if (transfer->is_refused) {
        transfer_finish(log, ERR_INVALID);
    } else if (now_ms >= transfer->deadline_ms) {
        transfer_finish(log, ERR_TIMEOUT);
    } else {
        if (core_can_submit(&log->core)) transfer_submit(log);
        replog_arm(log, transfer->is_refused ? now_ms : transfer->deadline_ms);
    }
}

static void complete_later(struct replog *log, int status, replog_done_fn done, void *arg)
{
    request_finish(log, request_new(log, 0, done, arg), status);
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
    replog_arm(log, now_ms); /* Start from the timer because the transfer may fail immediately. */
}
