/* Buffers the status reports of workers until the replicated state reflects them. Reports are batched into commands and
 * retried, for example after a leader change. Reports that would change nothing are dropped. All functions run on the
 * event loop, and times are monotonic. */
#pragma once

#include "common/wire/assignment.h"
#include "coordinator/sessions/leader_rpc.h"

struct reports;
struct reports_counts { /* The first three fields are totals since startup. The last two are current values. */
    uint64_t stale; /* Reports that had an old epoch or were superseded by a newer report. */
    uint64_t early; /* Reports for an instance or epoch that this node had not applied yet. */
    uint64_t repeated; /* Reports that changed nothing. */
    uint32_t pending; /* Reports that the replicated state does not reflect yet. */
    uint32_t pending_early; /* Buffered early reports, at most LIMIT_REPORTS_EARLY_MAX. */
};

struct reports *reports_new(struct leader_rpc *leader_rpc, const struct backend *backend);
/* Buffers a copy of a report that arrived on the given worker session. */
void reports_add(struct reports *reports, const char *worker_id, uint64_t session, const struct run_report *report,
                 uint64_t now_ms);
/* Discards the buffered reports of a worker whose session has ended. A dead worker cannot repeat a report, so its
 * crash reports are kept, and its reports of lost state or broker sessions are first proposed, if the session is
 * registered. That proposal is not retried, because such reports are ignored once the worker is lost. */
void reports_end_session(struct reports *reports, const char *worker_id, uint64_t now_ms);
/* Sends the reports that are due. Call it after applies and on each tick. */
void reports_wake(struct reports *reports, uint64_t now_ms);
void reports_count(const struct reports *reports, struct reports_counts *out);
void reports_free(struct reports *reports); /* Accepts NULL. */
