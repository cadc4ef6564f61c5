/* Delivers worker commands, such as registrations and reports, and notices of closed sessions to the leader. The leader
 * proposes its commands directly, and a follower posts them to the leader over HTTP. Commands are not retried here. The
 * caller must retry until the replicated state reflects the command. All functions run on the event loop. */
#pragma once

#include "common/net/loop.h"
#include "coordinator/sessions/backend.h"

#define LEADER_RPC_PATH "/internal/v1/facts"

struct leader_rpc;
/* If `status` is 0, the leader applied the command with the given result. Otherwise there is no leader or the outcome
 * is unknown, and the caller should retry later. */
typedef void (*leader_rpc_done_fn)(void *arg, int status, int result);

struct leader_rpc *leader_rpc_new(const struct backend *backend);
/* Takes ownership of the command. `done` runs once after this call returns, unless leader_rpc_cancel is called
 * first. */
void leader_rpc_propose(struct leader_rpc *leader_rpc, struct command *command, leader_rpc_done_fn done, void *arg);
/* Proposes the queued commands now instead of in the next loop iteration. Call it only on the leader. */
void leader_rpc_flush(struct leader_rpc *leader_rpc);
/* Cancels all callbacks with this `arg`, and discards their commands if they have not been sent yet. */
void leader_rpc_cancel(struct leader_rpc *leader_rpc, const void *arg);
/* Reports a closed session to the leader, and repeats the report until the replicated state reflects it. */
void leader_rpc_report_closed(struct leader_rpc *leader_rpc, const char *worker_id, uint64_t session,
                              enum worker_reason cause);
/* Call after applies, after leader changes and on each tick. Calls in flight to a previous leader complete with
 * ERR_CANCELED, and their outcome is unknown. */
void leader_rpc_wake(struct leader_rpc *leader_rpc);
void leader_rpc_stop(struct leader_rpc *leader_rpc); /* Stops sending. */
void leader_rpc_free(struct leader_rpc *leader_rpc); /* Call after the event loop is closed. Accepts NULL. */

/* Converts an error name in the leader's response, such as "ERR_STALE", to its code. Returns ERR_INVALID for an unknown
 * name. */
int err_of_name(struct text name);
