/* Runs jobs on the connections that all pipelines, queries and probes of one connector share. Each connection has a
 * thread, because libpq blocks to resolve names and to read certificates even in non-blocking mode. Converting a batch
 * of rows also takes too long for an event loop.
 *
 * The pool owns a job's session and data while `is_busy` is set. Otherwise the job's loop owns them. Except for
 * pg_job_yield, the functions run on that loop. */
#pragma once

#include "common/base/list.h"
#include "worker/connectors/postgres/session.h"

/* The pool limits the connections of each kind, so that no kind starves the others. */
enum pg_job_kind {
    PG_JOB_WRITE,
    PG_JOB_CHECK, /* A periodic job of an idle sink. All of them share one connection. */
    PG_JOB_QUERY, /* The query of a lookup table, which may run for a long time. */
    PG_JOB_PROBE, /* Tests the login with a new connection, unless the server has none free. */
};

enum pg_job_phase { PG_IDLE, PG_QUEUED, PG_RUNNING, PG_YIELDED, PG_SUCCEEDED, PG_FAILED, PG_BLOCKED };

struct pg_job;

struct pg_job_ops {
    /* Runs on a thread with a connected session. Unless it has yielded, it runs again after a lock conflict, and after
     * the loss of a connection that an earlier job has opened. */
    bool (*work)(struct pg_job *job);
    void (*on_yield)(struct pg_job *job); /* Runs on the loop. NULL if `work` never yields. */
    void (*on_done)(struct pg_job *job, const char *error); /* Runs on the loop. `error` is NULL on success. */
    void (*on_closed)(struct pg_job *job); /* Runs on the loop, and frees the enclosing struct. */
};

struct pg_job { /* Must be zeroed, except for the session. */
    struct pg_session session; /* The owner initializes it before pg_job_open. The job frees it. */
    bool is_busy;
    enum pg_job_kind kind; /* The kind of the latest run. */
    uint64_t blocked_since_ms; /* The monotonic time of this run's first lock conflict, or 0. */
    /* The remaining fields are private. */
    const struct pg_job_ops *ops;
    struct pg_pool *pool;
    char *login; /* Jobs with equal logins can use the same connection. */
    uint64_t targets_hash; /* Jobs with equal targets probably wait for the same locks. */
    uint64_t waiter_until_ms;
    uv_async_t response;
    uv_timer_t retry_timer;
    /* The mutex of the pools protects these. */
    enum pg_job_phase phase;
    struct list node; /* In the pool's `deferred` or `queue` while the job is queued. */
    struct list waiter_node; /* In the pool's `admitted` while the job is in `queue` or runs as a waiter. */
    struct pg_slot *slot; /* Set while the job runs or yields. */
    bool has_yielded, is_closing;
};

/* `stored_name` selects the pool. If it is NULL, the address and the user do. See connection_options.stored_name. */
void pg_job_open(struct pg_job *job, uv_loop_t *loop, const char *stored_name, const struct pg_job_ops *ops);
/* Queues the job, which must not be busy. It fails if lock conflicts persist. */
void pg_job_run(struct pg_job *job, enum pg_job_kind kind);
void pg_job_withdraw_check(struct pg_job *job); /* Clears is_busy without on_done if a check is still queued. */
/* Waits until on_yield has run, during which the loop owns the session. Returns false if the job is closing. Only
 * `work` may call it. */
bool pg_job_yield(struct pg_job *job);
/* Returns how often an idle sink checks whether the database has lost rows. It grows with the jobs of the pool. */
uint32_t pg_job_check_interval_ms(const struct pg_job *job);
bool pg_job_is_server_responsive(const struct pg_job *job); /* True if any job had a response in the last second. */
/* Cancels the job without calling on_done. on_closed follows promptly, unless a name lookup is in progress. */
void pg_job_close(struct pg_job *job);
