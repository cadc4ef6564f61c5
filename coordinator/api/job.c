/* Schedules compilations and trials in forked children. */
#include "coordinator/api/job.h"

#include "common/base/clock.h"
#include "coordinator/api/api.h"

#define COMMIT_RESERVE_MS 500u /* Time reserved before the request deadline for committing a deployment. */
#define SHARED_POLL_MS 50u
/* fork() blocks the event loop. This factor limits forks for viewers to 5% of the loop's time. */
#define FORK_PAUSE_FACTOR 20u

struct job { /* Allocated in the request's arena. */
    enum job_kind kind;
    job_run_fn run;
    job_done_fn done;
    bool is_viewer;
    struct backend_job sandbox;
    uint64_t started_ms, forked_ms; /* Monotonic times. */
};

static bool uses_shared_slot(const struct job *job)
{
    return job->is_viewer || job->kind == JOB_TRIAL;
}

static void run_in_sandbox(void *arg, struct bytes_buffer *result)
{
    struct request *req = arg;
    req->sandbox_response = result;
    req->job->run(req);
    req->sandbox_response = NULL;
}

static void fail_late(struct request *req)
{
    request_fail(req, 503, "overloaded",
                 "The coordinator could not compile the programs before the request deadline. "
                 "Nothing was changed. Try again, or send fewer pipelines");
}

static void fail_stopped(struct request *req)
{
    const struct job *job = req->job;
    if (job->sandbox.has_crashed)
        request_fail(req, 500, "internal", JOB_CRASHED);
    else if (job->kind == JOB_TRIAL)
        request_fail(req, 422, "invalid_events",
                     "The trial was stopped because it exceeded %u s or its memory limit. Try fewer events",
                     job->sandbox.cpu_s);
    else if (!job->is_viewer && clock_monotonic_ms() >= job->started_ms + job->sandbox.timeout_ms)
        fail_late(req);
    else
        request_fail(req, 422, "invalid_spec",
                     "Compiling was stopped: the programs need more than %u s or %zu MiB of "
                     "memory. Split the group or shorten its declaration loops%s",
                     job->sandbox.cpu_s, job->sandbox.memory_bytes >> 20,
                     job->is_viewer ? ". Operator keys have higher limits" : "");
}

static void release_slot(struct api *api, const struct job *job)
{
    if (!uses_shared_slot(job)) {
        api->jobs.is_compiling = false;
        requests_wake(api);
        return;
    }
    /* All viewers together occupy the slot for at most half of the time. */
    uint64_t now_ms = clock_monotonic_ms();
    uint64_t pause_ms = now_ms - job->started_ms + FORK_PAUSE_FACTOR * (job->forked_ms - job->started_ms);
    if (job->is_viewer) api->jobs.viewer_start_ms = now_ms + pause_ms;
    api->jobs.shared = NULL;
}

static void on_done(void *arg, struct bytes result)
{
    struct request *req = arg;
    unsigned status;
    release_slot(req->api, req->job);
    if (!bytes_take(&result, &status, sizeof status)) {
        fail_stopped(req);
        return;
    }
    struct text body = text_slice((const char *)result.data, result.length);
    if (status == 200 && req->job->done != NULL)
        req->job->done(req, body);
    else
        request_respond_as(req, status, API_JSON, body);
}

static void launch(struct request *req, uint32_t timeout_ms)
{
    struct job *job = req->job;
    job->sandbox.timeout_ms = timeout_ms;
    job->started_ms = clock_monotonic_ms();
    if (req->backend->sandbox(req->backend->self, &job->sandbox) != 0) {
        request_fail(req, 503, "overloaded",
                     "The coordinator cannot start a process to compile the programs. "
                     "Check its limits on memory, processes and open files");
        return;
    }
    job->forked_ms = clock_monotonic_ms();
    if (uses_shared_slot(job))
        req->api->jobs.shared = job;
    else
        req->api->jobs.is_compiling = true;
}

static bool poll_compile_slot(struct request *req, bool is_late)
{
    uint64_t left_ms = request_left_ms(req);
    if (is_late || left_ms <= COMMIT_RESERVE_MS)
        fail_late(req);
    else if (req->api->jobs.is_compiling)
        return false;
    else
        launch(req, (uint32_t)left_ms - COMMIT_RESERVE_MS);
    return true;
}

/* An operator's trial is refused while another operator's trial runs. In all other cases the job waits. */
static bool poll_shared_slot(struct request *req, bool is_late)
{
    const struct job *job = req->job, *running = req->api->jobs.shared;
    uint64_t now_ms = clock_monotonic_ms(), start_ms = job->is_viewer ? req->api->jobs.viewer_start_ms : 0;
    uint64_t retry_ms = start_ms > now_ms ? start_ms : now_ms + SHARED_POLL_MS;
    uint32_t timeout_ms = job->sandbox.cpu_s * 1000;
    bool may_wait = job->is_viewer || (running != NULL && running->is_viewer);
    (void)is_late;
    if (running == NULL && start_ms <= now_ms)
        launch(req, timeout_ms);
    else if (may_wait && retry_ms + timeout_ms < req->deadline_ms)
        request_retry(req, retry_ms - now_ms, retry_ms, poll_shared_slot);
    else
        request_fail(req, 503, "overloaded", "The coordinator is busy with a trial or a viewer's program. Try again");
    return true;
}

static uint32_t cpu_limit_s(const struct job *job)
{
    if (job->kind == JOB_TRIAL) return job->is_viewer ? LIMIT_TRIAL_VIEWER_S : LIMIT_TRIAL_S;
    return job->is_viewer ? LIMIT_COMPILE_VIEWER_S : LIMIT_COMPILE_CPU_S;
}

void job_start(struct request *req, enum job_kind kind, job_run_fn run, job_done_fn done)
{
    struct job *job = req->job = arena_alloc(&req->arena, sizeof *job);
    *job = (struct job){.kind = kind, .run = run, .done = done, .is_viewer = req->role < API_ROLE_OPERATOR};
    bool is_shared = uses_shared_slot(job);
    job->sandbox =
        (struct backend_job){.run = run_in_sandbox,
                             .done = on_done,
                             .arg = req,
                             .cpu_s = cpu_limit_s(job),
                             .memory_bytes = is_shared ? LIMIT_TRIAL_MEMORY_BYTES : LIMIT_COMPILE_MEMORY_BYTES,
                             .priority = is_shared ? FORKED_CHILD_BACKGROUND : FORKED_CHILD_NORMAL};
    if (is_shared)
        (void)poll_shared_slot(req, false);
    else
        request_wait(req, req->deadline_ms - COMMIT_RESERVE_MS, poll_compile_slot);
}
