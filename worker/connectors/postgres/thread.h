/* Runs the jobs of one database session on a thread of its own. Even in non-blocking mode, libpq blocks to resolve
 * names and to read certificates. Converting a batch of rows also takes too long for an event loop.
 *
 * The thread owns the session and the job's data while `jobs.is_busy` is set. Otherwise the loop owns them. */
#pragma once

#include "worker/connectors/api/job_thread.h"
#include "worker/connectors/postgres/session.h"

struct pg_thread;

struct pg_thread_ops {
    bool (*work)(struct pg_thread *thread); /* Runs on the thread. A failure disconnects the session. */
    void (*on_done)(struct pg_thread *thread, const char *error); /* Runs on the loop. `error` is NULL on success. */
    void (*on_closed)(struct pg_thread *thread); /* Runs on the loop, and frees the enclosing struct. */
};

struct pg_thread {
    struct pg_session session; /* The owner initializes it before pg_thread_open. */
    struct job_thread jobs;
    const struct pg_thread_ops *ops;
};

void pg_thread_open(struct pg_thread *thread, uv_loop_t *loop, const struct pg_thread_ops *ops);
void pg_thread_run(struct pg_thread *thread); /* Starts a job. The thread must not be busy. */
/* Cancels the job without calling on_done. on_closed follows promptly, unless a name lookup is in progress. */
void pg_thread_close(struct pg_thread *thread);
