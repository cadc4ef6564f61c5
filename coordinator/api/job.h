/* Schedules the part of a request that compiles or runs user programs. It runs in a sandbox (coordinator/sandbox.h).
 * There are two slots, each for one job at a time. Compile jobs of operators and admins queue for the first. Trials and
 * all jobs of viewers share the second, so they cannot delay a deployment. */
#pragma once

#include "coordinator/api/request.h"

#define JOB_CRASHED \
    "Internal error: perun crashed while it compiled or ran the program. Nothing was changed. Please report this " \
    "defect with the program"

enum job_kind { JOB_COMPILE, JOB_TRIAL };

struct job_slots {
    bool is_compiling;
    bool is_backtesting; /* A backtest runs for minutes, so it has a slot of its own (routes/backtest.c). */
    const struct job *shared; /* The job in the shared slot, or NULL. */
    uint64_t viewer_start_ms; /* Earliest monotonic time at which the next viewer job may start. */
};

/* Runs in the sandbox and must respond before it returns. Only the status and the body leave the sandbox. */
typedef void (*job_run_fn)(struct request *req);
/* Receives the job's response on the event loop. The body is valid only during the call. */
typedef void (*job_done_fn)(struct request *req, struct text body);

/* A response with status 200 goes to `done`, unless that is NULL. Every other response goes to the client, as does the
 * error for a job that crashes, exceeds its limits or cannot start. */
void job_start(struct request *req, enum job_kind kind, job_run_fn run, job_done_fn done);
