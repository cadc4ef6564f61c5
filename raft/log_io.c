#include "raft/log_io.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/base/clock.h"
#include "common/base/err.h"
#include "common/base/mem.h"
#include "common/base/rng.h"
#include "raft/core_rules.h"
#include "raft/log_store.h"
#include "raft/message_codec.h"

#define SYNC_MARK_MS 50u /* Interval for syncing the last acknowledged position (see vote_file.h). */
#define PREALLOCATE_RETRY_MS 1000u
#define SNAPSHOTS_KEPT 2u
#define RECHECK_MS 100u /* Interval between file checks while a repair is being verified. */
#define LATE_TICKS 4u /* A tick is late if more than this many intervals have passed since the previous one. */
/* The election timeout must cover this many synced writes. The candidate and a voter need two each. The rest is a
 * margin for competing candidates. */
#define ELECTION_WRITES 8u
#define ELECTION_MS_MAX 10000u

/* Appending this many bytes triggers a snapshot, regardless of the entry count. */
#define ENTRIES_BYTES_MAX (16u << 20)
#define LARGE_ENTRIES_TRAILING 64u /* Entries kept for lagging followers after a snapshot triggered by size. */

enum job_kind { JOB_APPEND, JOB_REPLACE, JOB_DROP, JOB_CHECK };

struct job { /* One operation in a write batch. */
    struct job *next;
    enum job_kind kind;
    int status; /* 0 or a RAFT_* error code. */
    const struct raft_entry *entries; /* Borrowed from libraft until the append completes. */
    unsigned count;
    /* The position that precedes the entries, and that of the last entry. For JOB_REPLACE, `last` is the snapshot
     * position. */
    struct log_position before, last;
    /* For JOB_DROP, the last entry that may be removed. For JOB_CHECK, the previously checked segment on input and the
     * next segment on output. */
    uint64_t index;
    uint64_t started_ns; /* Submission time of a JOB_APPEND. */
    void *req; /* A raft_io_append for JOB_APPEND, a struct put for JOB_REPLACE, otherwise NULL. */
};

struct queue {
    struct job *first, **end;
};

/* A background task. `run` executes in the thread pool. `done` then runs on the loop and may free the task. */
struct work {
    uv_work_t req;
    struct log_io *log;
    void (*run)(struct work *work);
    void (*done)(struct work *work);
};

struct put {
    struct work work;
    struct raft_io_snapshot_put *req;
    const struct raft_snapshot *snapshot;
    unsigned trailing;
    bool is_repair; /* This snapshot replaces damaged files, so older snapshots and segments are removed. */
    uint64_t oldest; /* Index of the oldest retained snapshot. */
    int status;
    struct text_builder why;
};

struct get {
    struct work work;
    struct raft_io_snapshot_get *req;
    struct raft_snapshot *snapshot;
    struct text_builder damage;
    int status;
};

struct async {
    struct work work;
    struct raft_io_async_work *req;
    int status;
};

struct unsent { /* A message that could not be sent. */
    struct raft_io_send *req;
    struct unsent *next;
};

struct log_io {
    struct raft_io io;
    struct log_io_options options;
    struct disk disk;
    struct log_store store; /* While a batch is being written, only the writer thread may use `store.log`. */
    struct core_rules rules;
    struct core_members members;
    struct rng rng;
    uv_timer_t tick_timer, mark_timer;
    uint64_t offset_ms; /* Offset of libraft's clock from the loop time. */
    uint64_t last_tick_ms;
    unsigned tick_ms;
    unsigned election_ms; /* Configured election timeout. */
    uint64_t term_write_ns; /* Duration of the last write of the term. */
    struct unsent *unsent; /* Failed sends. Their callbacks run on the next tick. */
    struct job *failed_appends; /* newest first */
    bool is_muted, is_late, has_failed;
    char reason[RAFT_ERRMSG_BUF_SIZE + 128];
    raft_io_tick_cb tick;
    raft_io_recv_cb recv;
    raft_io_close_cb on_closed;
    unsigned open_handles, pending_tasks;
    bool is_closing, is_ending, is_syncing_mark;
    struct queue todo; /* Jobs for the next batch. */
    struct job *batch; /* The batch being written, or NULL. */
    struct work batch_work;
    char failure[RAFT_ERRMSG_BUF_SIZE]; /* Error message of a failed batch. Once set, no more batches are written. */
    /* Handle of a preallocated segment not yet passed to the writer. Negative if there is none. The thread pool owns
     * this field while is_making_spare is set. */
    int spare;
    uint64_t spare_number;
    struct work spare_work;
    uint64_t spare_retry_ms;
    struct text_builder spare_error;
    bool is_spare_wanted, is_making_spare, has_disk_pressure;
    /* ---- Background scrubbing ---- */
    struct work check_work;
    struct text_builder damage;
    uint64_t checked_segment; /* Number of the segment checked last, or 0 for the snapshots. */
    uint64_t check_due_ms;
    unsigned snapshot_threshold; /* Configured value. libraft's copy is changed to force or postpone a snapshot. */
    unsigned snapshot_trailing; /* Configured value. libraft's copy is lowered while entries are large. */
    uint64_t entries_bytes; /* Bytes appended since the last snapshot started. */
    bool is_checking;
    enum { FILES_INTACT, FILES_DAMAGED, FILES_REPLACED /* repair is being verified */ } files;
};

static struct log_io *log_of(struct raft_io *io)
{
    return container_of(io, struct log_io, io);
}

static int fail(struct log_io *log, struct text_builder *why)
{
    (void)snprintf(log->io.errmsg, sizeof log->io.errmsg, "%s", text_builder_cstr(why));
    text_builder_free(why);
    return RAFT_IOERR;
}

/* Records a nonzero disk status as a fatal failure. Returns `status`. */
static int check_disk_status(struct log_io *log, const char *action, int status)
{
    if (status == 0 || log->has_failed || log->is_closing) return status;
    const char *detail = log->io.errmsg[0] != '\0' ? log->io.errmsg : "no detail";
    log->has_failed = true;
    (void)snprintf(log->reason, sizeof log->reason, "%s failed: %s (%s)", action, detail, raft_strerror(status));
    if (log->options.on_fail != NULL) log->options.on_fail(log->options.self);
    return status;
}

void log_io_step(struct log_io *log)
{
    if (log->options.on_step != NULL) log->options.on_step(log->options.self);
}

static void queue_push(struct queue *queue, struct job *job)
{
    job->next = NULL;
    *queue->end = job;
    queue->end = &job->next;
}

static struct job *queue_take_all(struct queue *queue)
{
    struct job *all = queue->first;
    queue->first = NULL;
    queue->end = &queue->first;
    return all;
}

static void close_if_idle(struct log_io *log);

static void on_work(uv_work_t *req)
{
    struct work *work = container_of(req, struct work, req);
    work->run(work);
}

static void on_work_done(uv_work_t *req, int status)
{
    struct work *work = container_of(req, struct work, req);
    struct log_io *log = work->log;
    (void)status;
    work->done(work);
    log->pending_tasks--;
    close_if_idle(log);
}

static void begin_work(struct log_io *log, struct work *work, void (*run)(struct work *work),
                       void (*done)(struct work *work))
{
    work->log = log;
    work->run = run;
    work->done = done;
    log->pending_tasks++;
    INVARIANT(uv_queue_work(log->options.loop, &work->req, on_work, on_work_done) == 0);
}

/* ---- Segment preallocation ---- */

static void make_spare(struct work *work)
{
    struct log_io *log = work->log;
    text_builder_clear(&log->spare_error);
    log->spare = log_files_make_spare(&log->disk, log->spare_number, log->store.log.size, &log->spare_error);
}

static void on_spare_made(struct work *work)
{
    struct log_io *log = work->log;
    log->is_making_spare = false;
    bool has_disk_pressure = log->spare_error.length > 0, has_changed = has_disk_pressure != log->has_disk_pressure;
    log->has_disk_pressure = has_disk_pressure;
    log->spare_retry_ms = uv_now(log->options.loop) + (has_disk_pressure ? PREALLOCATE_RETRY_MS : 0);
    if (has_changed && !log->is_closing && log->options.on_disk_pressure != NULL)
        log->options.on_disk_pressure(log->options.self,
                                      has_disk_pressure ? text_builder_cstr(&log->spare_error) : NULL);
}

static void maybe_make_spare(struct log_io *log)
{
    if (!log->is_spare_wanted || log->is_making_spare || log->spare >= 0 || log->is_closing ||
        uv_now(log->options.loop) < log->spare_retry_ms)
        return;
    log->is_making_spare = true;
    log->spare_number = log->store.log.next_number++;
    begin_work(log, &log->spare_work, make_spare, on_spare_made);
}

/* ---- Batches ---- */

static int do_job(struct log_io *log, struct job *job, struct text_builder *why)
{
    struct log_files *files = &log->store.log;
    int rc = log_files_flush(files, why);
    if (rc == 0 && job->kind == JOB_REPLACE) rc = log_files_reset(files, job->last, why);
    if (rc == 0 && job->kind == JOB_DROP) rc = log_files_drop(files, job->index, why);
    if (rc == 0 && job->kind == JOB_CHECK) job->index = log_files_next_closed(files, job->index);
    return rc;
}

/* Runs in the thread pool. Consecutive appends are combined into one write. After an error, every job that is not yet
 * on disk fails. */
static void write_batch(struct work *work)
{
    struct log_io *log = work->log;
    struct text_builder why = {0};
    struct job *unwritten = log->batch;
    for (struct job *job = unwritten; job != NULL && log->failure[0] == '\0'; job = job->next) {
        if (job->kind == JOB_APPEND) log_files_add(&log->store.log, job->before, job->entries, job->count);
        if (job->kind == JOB_APPEND && job->next != NULL) continue;
        if (do_job(log, job, &why) != 0)
            (void)snprintf(log->failure, sizeof log->failure, "%s", text_builder_cstr(&why));
        else
            unwritten = job->next;
    }
    for (struct job *job = log->failure[0] == '\0' ? NULL : unwritten; job != NULL; job = job->next)
        job->status = RAFT_IOERR;
    text_builder_free(&why);
}

static void on_batch_written(struct work *work);

static void begin_batch(struct log_io *log)
{
    struct log_files *files = &log->store.log;
    if (log->batch != NULL || log->todo.first == NULL) return;
    if (files->spare < 0 && !log->is_making_spare && log->spare >= 0) {
        files->spare = log->spare;
        files->spare_number = log->spare_number;
        log->spare = -1;
    }
    log->batch = queue_take_all(&log->todo);
    begin_work(log, &log->batch_work, write_batch, on_batch_written);
}

static void enqueue(struct log_io *log, const struct job *job)
{
    struct job *copy = mem_alloc(sizeof *copy);
    *copy = *job;
    queue_push(&log->todo, copy);
    begin_batch(log);
}

/* ---- Background scrubbing: repeatedly verifies each closed segment, then the snapshots ---- */

static void scrub_next(struct work *work)
{
    struct log_io *log = work->log;
    if (log->checked_segment == 0)
        snapshot_files_check(&log->disk, &log->damage);
    else
        log_files_check(&log->disk, log->store.log.node, log->checked_segment, &log->damage);
}

/* Forces a snapshot that makes the damaged file unnecessary. No data is lost because the state is still in memory. */
static void begin_repair(struct log_io *log, const struct text_builder *damage)
{
    if (log->files == FILES_DAMAGED) return;
    log->files = FILES_DAMAGED;
    raft_set_snapshot_threshold(log->io.data, 1);
    log->options.on_damage(log->options.self, text_builder_cstr(damage));
}

static void end_repair(struct log_io *log)
{
    log->files = FILES_REPLACED;
    log->checked_segment = log->check_due_ms = 0;
}

static void on_scrub_done(struct work *work)
{
    struct log_io *log = work->log;
    log->is_checking = false;
    if (log->is_closing) return;
    if (log->damage.length > 0) {
        begin_repair(log, &log->damage);
    } else if (log->checked_segment == 0 && log->files == FILES_REPLACED) {
        log->files = FILES_INTACT;
        log->options.on_damage(log->options.self, NULL);
    }
    text_builder_clear(&log->damage);
    log->check_due_ms = uv_now(log->options.loop) + (log->files == FILES_REPLACED ? RECHECK_MS : log->options.check_ms);
}

/* Starts the next check if it is due. The segment is chosen by a batch job because only the writer may read the segment
 * list. */
static void maybe_check(struct log_io *log)
{
    if (log->is_checking || log->files == FILES_DAMAGED || uv_now(log->options.loop) < log->check_due_ms) return;
    log->is_checking = true;
    enqueue(log, &(struct job){.kind = JOB_CHECK, .index = log->checked_segment});
}

/* When an append fails, libraft truncates its log at that entry. It crashes if an earlier failure has already removed
 * the entry. Failures are therefore reported at close, newest first. */
static void on_appended(struct log_io *log, const struct job *job)
{
    struct raft_io_append *req = job->req;
    if (check_disk_status(log, "writing log entries", job->status) != 0) {
        struct job *failed = mem_alloc(sizeof *failed);
        *failed = *job;
        failed->next = log->failed_appends;
        log->failed_appends = failed;
    } else {
        log->store.last = job->last;
        if (log->options.on_written != NULL)
            log->options.on_written(log->options.self, (double)(clock_monotonic_ns() - job->started_ns) / 1e9);
        core_rules_appended(&log->rules, job->last.term, req->cb, req);
    }
    log_io_step(log);
}

/* A failed snapshot is not fatal because the log still has the entries. The disk may be full, so wait for a whole
 * snapshot interval before retrying. */
static void plan_next_snapshot(struct log_io *log, bool is_written)
{
    struct raft *raft = log->io.data;
    unsigned since = (unsigned)(raft_last_applied(raft) - raft->log.snapshot.last_index);
    raft_set_snapshot_threshold(raft, log->snapshot_threshold + (is_written ? 0 : since));
    if (!is_written && log->options.on_disk_pressure != NULL)
        log->options.on_disk_pressure(log->options.self, log->io.errmsg);
}

static void end_put(struct put *put)
{
    struct log_io *log = put->work.log;
    struct raft_io_snapshot_put *req = put->req;
    uint64_t index = put->snapshot->index, kept = put->is_repair          ? index
                                                  : index > put->trailing ? index - put->trailing
                                                                          : 0;
    int status = put->status;
    if (status == 0 && !log->is_closing)
        enqueue(log, &(struct job){.kind = JOB_DROP, .index = put->oldest < kept ? put->oldest : kept});
    if (status == 0 && put->is_repair) end_repair(log);
    if (put->trailing > 0 && !log->is_closing) plan_next_snapshot(log, status == 0);
    core_rules_stored(&log->rules);
    /* A failure is fatal only for a snapshot from the leader, which replaces the log. */
    if (put->trailing == 0) (void)check_disk_status(log, "storing a snapshot", status);
    free(put);
    req->cb(req, status);
    if (!log->is_closing) raft_set_snapshot_trailing(log->io.data, log->snapshot_trailing);
    log_io_step(log);
}

static void on_replaced(struct log_io *log, const struct job *job)
{
    struct put *put = job->req;
    put->status = job->status;
    if (job->status == 0) log->store.last = job->last;
    end_put(put);
}

/* Records the batch's last position in the vote file. This must happen before any of its entries is acknowledged. */
static int raise_mark(struct log_io *log, const struct job *jobs)
{
    struct text_builder why = {0};
    struct log_position highest = {0};
    for (const struct job *job = jobs; job != NULL; job = job->next)
        if (job->status == 0 && (job->kind == JOB_APPEND || job->kind == JOB_REPLACE)) highest = job->last;
    return highest.index == 0 || vote_file_raise_mark(&log->store.vote, highest, &why) == 0 ? 0 : fail(log, &why);
}

static void on_batch_written(struct work *work)
{
    struct log_io *log = work->log;
    struct job *jobs = log->batch;
    int marked = raise_mark(log, jobs);
    log->batch = NULL;
    log->is_spare_wanted = log->store.log.spare < 0;
    begin_batch(log);
    while (jobs != NULL) {
        struct job job = *jobs;
        free(jobs);
        jobs = job.next;
        if (job.status != 0)
            (void)snprintf(log->io.errmsg, sizeof log->io.errmsg, "%s", log->failure);
        else
            job.status = marked;
        if (job.kind == JOB_APPEND) on_appended(log, &job);
        if (job.kind == JOB_REPLACE) on_replaced(log, &job);
        if (job.kind == JOB_CHECK && job.status == 0 && !log->is_closing) {
            log->checked_segment = job.index;
            begin_work(log, &log->check_work, scrub_next, on_scrub_done);
        }
    }
    maybe_make_spare(log);
}

/* ---- Syncing the last acknowledged position ---- */

static void sync_mark(struct work *work)
{
    container_of(work, struct async, work)->status = vote_file_sync_mark(&work->log->store.vote);
}

static void on_mark_synced(struct work *work)
{
    struct async *async = container_of(work, struct async, work);
    work->log->is_syncing_mark = false;
    if (async->status != 0) work->log->store.vote.is_mark_synced = false;
    free(async);
}

static void on_mark_timer(uv_timer_t *timer)
{
    struct log_io *log = timer->data;
    maybe_make_spare(log);
    maybe_check(log);
    if (log->store.vote.is_mark_synced || log->is_syncing_mark) return;
    struct async *async = mem_zalloc(sizeof *async);
    log->is_syncing_mark = log->store.vote.is_mark_synced = true;
    begin_work(log, &async->work, sync_mark, on_mark_synced);
}

/* ---- Snapshots ---- */

static void write_snapshot(struct work *work)
{
    struct put *put = container_of(work, struct put, work);
    int rc = snapshot_files_write(&work->log->disk, put->snapshot, &put->why);
    if (rc == 0)
        rc = snapshot_files_prune(&work->log->disk, put->trailing == 0 || put->is_repair ? 1 : SNAPSHOTS_KEPT,
                                  &put->oldest, &put->why);
    put->status = rc;
}

static void on_snapshot_written(struct work *work)
{
    struct put *put = container_of(work, struct put, work);
    struct log_io *log = work->log;
    if (put->status != 0) put->status = fail(log, &put->why);
    if (put->trailing == 0 && put->status == 0)
        enqueue(log,
                &(struct job){.kind = JOB_REPLACE, .last = {put->snapshot->term, put->snapshot->index}, .req = put});
    else
        end_put(put);
}

static int put_snapshot(struct raft_io *io, unsigned trailing, struct raft_io_snapshot_put *req,
                        const struct raft_snapshot *snapshot, raft_io_snapshot_put_cb cb)
{
    struct log_io *log = log_of(io);
    if (log->is_closing) return RAFT_CANCELED; /* A background snapshot may finish after raft_close. */
    if (log->has_failed) return RAFT_IOERR;
    log->entries_bytes = 0;
    core_rules_store(&log->rules, trailing == 0);
    if (trailing == 0) core_members_replace(&log->members, log->rules.raft, snapshot);
    struct put *put = mem_zalloc(sizeof *put);
    *put =
        (struct put){.req = req, .snapshot = snapshot, .trailing = trailing, .is_repair = log->files == FILES_DAMAGED};
    req->cb = cb;
    if (trailing == 0) log_store_replace(&log->store, (struct log_position){snapshot->term, snapshot->index});
    begin_work(log, &put->work, write_snapshot, on_snapshot_written);
    return 0;
}

static void read_snapshot(struct work *work)
{
    struct get *get = container_of(work, struct get, work);
    int rc = snapshot_files_read(&work->log->disk, &get->snapshot, &get->damage);
    get->status = rc != 0 ? RAFT_IOERR : get->snapshot == NULL ? RAFT_NOTFOUND : 0;
}

static void on_snapshot_read(struct work *work)
{
    struct get *get = container_of(work, struct get, work);
    struct log_io *log = work->log;
    const struct raft *raft = log->io.data;
    if (get->damage.length > 0 && !log->is_closing) begin_repair(log, &get->damage);
    /* This snapshot is too old to send. The entries that follow it are no longer in memory. */
    if (get->snapshot != NULL && get->snapshot->index < raft->log.snapshot.last_index) {
        snapshot_files_free(get->snapshot);
        get->snapshot = NULL;
        get->status = RAFT_NOTFOUND;
    }
    get->req->cb(get->req, get->snapshot, get->status);
    text_builder_free(&get->damage);
    free(get);
}

static int get_snapshot(struct raft_io *io, struct raft_io_snapshot_get *req, raft_io_snapshot_get_cb cb)
{
    struct log_io *log = log_of(io);
    if (log->is_closing) return RAFT_CANCELED;
    struct get *get = mem_zalloc(sizeof *get);
    get->req = req;
    req->cb = cb;
    begin_work(log, &get->work, read_snapshot, on_snapshot_read);
    return 0;
}

/* ---- libraft's background tasks ---- */

static void run_async(struct work *work)
{
    struct async *async = container_of(work, struct async, work);
    async->status = async->req->work(async->req);
}

static void on_async_done(struct work *work)
{
    struct async *async = container_of(work, struct async, work);
    async->req->cb(async->req, async->status);
    free(async);
}

static int start_async_work(struct raft_io *io, struct raft_io_async_work *req, raft_io_async_work_cb cb)
{
    struct log_io *log = log_of(io);
    if (log->is_closing) return RAFT_CANCELED;
    struct async *async = mem_zalloc(sizeof *async);
    async->req = req;
    req->cb = cb;
    begin_work(log, &async->work, run_async, on_async_done);
    return 0;
}

/* ---- Log, term and vote ---- */

/* Forces a snapshot once enough bytes have been appended. libraft only counts entries and keeps them in memory, so
 * large entries could exhaust it. */
static void count_bytes(struct log_io *log, const struct raft_entry entries[], unsigned count)
{
    for (unsigned i = 0; i < count; i++) log->entries_bytes += entries[i].buf.len;
    if (log->entries_bytes <= ENTRIES_BYTES_MAX) return;
    raft_set_snapshot_threshold(log->io.data, 1);
    if (log->snapshot_trailing > LARGE_ENTRIES_TRAILING)
        raft_set_snapshot_trailing(log->io.data, LARGE_ENTRIES_TRAILING);
}

static int append(struct raft_io *io, struct raft_io_append *req, const struct raft_entry entries[], unsigned count,
                  raft_io_append_cb cb)
{
    struct log_io *log = log_of(io);
    if (log->has_failed) return RAFT_IOERR;
    count_bytes(log, entries, count);
    core_rules_append(&log->rules, count);
    core_members_append(&log->members, log->rules.raft, raft_last_index(log->rules.raft) - count + 1, entries, count);
    struct job job = {
        .kind = JOB_APPEND, .entries = entries, .count = count, .req = req, .started_ns = clock_monotonic_ns()};
    job.before = log_store_track(&log->store, entries, count);
    job.last = (struct log_position){.term = entries[count - 1].term, .index = job.before.index + count};
    req->cb = cb;
    enqueue(log, &job);
    return 0;
}

static int truncate_log(struct raft_io *io, raft_index index)
{
    core_rules_truncate(&log_of(io)->rules);
    log_store_truncate(&log_of(io)->store, index);
    return 0;
}

/* Scales the election timeout to the disk latency. If storing a vote took longer than the timeout, no election would
 * ever finish. The faster of the last two writes is used, to ignore occasional stalls. */
static void fit_election_timeout(struct log_io *log, uint64_t vote_ns)
{
    struct raft *raft = log->io.data;
    uint64_t needed_ms = ELECTION_WRITES * (log->term_write_ns < vote_ns ? log->term_write_ns : vote_ns) / 1000000;
    if (needed_ms > ELECTION_MS_MAX) needed_ms = ELECTION_MS_MAX;
    raft->election_timeout = needed_ms > log->election_ms ? (unsigned)needed_ms : log->election_ms;
}

static int set_term(struct raft_io *io, raft_term term)
{
    struct log_io *log = log_of(io);
    struct text_builder why = {0};
    uint64_t started_ns = clock_monotonic_ns();
    int rc = vote_file_set(&log->store.vote, term, 0, &why) == 0 ? 0 : fail(log, &why);
    log->term_write_ns = clock_monotonic_ns() - started_ns;
    return check_disk_status(log, "storing the term", rc);
}

static int set_vote(struct raft_io *io, raft_id id)
{
    struct log_io *log = log_of(io);
    struct text_builder why = {0};
    uint64_t started_ns = clock_monotonic_ns();
    int rc = vote_file_set(&log->store.vote, log->store.vote.vote.term, id, &why) == 0 ? 0 : fail(log, &why);
    fit_election_timeout(log, clock_monotonic_ns() - started_ns);
    return check_disk_status(log, "storing the vote", rc);
}

static int bootstrap(struct raft_io *io, const struct raft_configuration *initial_members)
{
    struct text_builder why = {0};
    int rc = log_store_bootstrap(&log_of(io)->store, initial_members, &why);
    if (rc == 0) return 0;
    (void)fail(log_of(io), &why);
    return rc == ERR_EXISTS ? RAFT_CANTBOOTSTRAP : RAFT_IOERR;
}

static int load(struct raft_io *io, raft_term *term, raft_id *voted_for, struct raft_snapshot **snapshot,
                raft_index *start_index, struct raft_entry *entries[], size_t *count)
{
    struct log_io *log = log_of(io);
    struct text_builder why = {0};
    struct log_loaded loaded;
    if (log_store_load(&log->store, &loaded, &why) != 0) return fail(log, &why);
    *term = loaded.term;
    *voted_for = loaded.vote;
    *snapshot = loaded.snapshot;
    *start_index = loaded.start_index;
    *entries = loaded.entries;
    *count = loaded.entries_count;
    core_members_load(&log->members, *snapshot, *start_index, *entries, *count);
    return 0;
}

/* ---- Messages ---- */

/* Reports send failures asynchronously. On a synchronous error, libraft would double-free the response or shut down. */
static void fail_unsent(struct log_io *log)
{
    struct unsent *unsent = log->unsent;
    log->unsent = NULL;
    while (unsent != NULL) {
        struct unsent *next = unsent->next;
        unsent->req->cb(unsent->req, RAFT_NOCONNECTION);
        free(unsent);
        unsent = next;
    }
}

void log_io_send(struct log_io *log, struct raft_io_send *req, const struct raft_message *message, raft_io_send_cb cb)
{
    struct raft_message copy = *message;
    req->cb = cb;
    /* The address is NULL if libraft dropped its leader while the entries being acknowledged were written. */
    bool is_silent = log->is_muted || log->has_failed || message->server_address == NULL;
    if (!is_silent && core_rules_filter_response(&log->rules, &copy) &&
        log->options.send(log->options.self, req, &copy))
        return;
    if (cb == NULL) return; /* Do not queue a request without a callback. It may be freed before the next tick. */
    struct unsent *unsent = mem_alloc(sizeof *unsent);
    *unsent = (struct unsent){.req = req, .next = log->unsent};
    log->unsent = unsent;
}

static int send_message(struct raft_io *io, struct raft_io_send *req, const struct raft_message *message,
                        raft_io_send_cb cb)
{
    log_io_send(log_of(io), req, message, cb);
    return 0;
}

void log_io_receive(struct log_io *log, struct raft_message *message)
{
    bool is_open = !log->is_closing && log->recv != NULL && !log->has_failed;
    if (is_open && log->options.on_message != NULL && log->options.on_message(log->options.self, message)) return;
    if (!is_open || !core_rules_begin(&log->rules, message)) {
        message_free_payload(message);
        return;
    }
    if (message->type == RAFT_IO_APPEND_ENTRIES)
        core_members_receive(&log->members, log->rules.raft, &message->append_entries);
    log->recv(&log->io, message);
    core_rules_end(&log->rules);
    log_io_step(log);
}

/* ---- Time ---- */

static raft_time time_of(struct raft_io *io)
{
    return uv_now(log_of(io)->options.loop) + log_of(io)->offset_ms;
}

static int random_between(struct raft_io *io, int min, int max)
{
    return max <= min ? min : min + (int)rng_below(&log_of(io)->rng, (uint64_t)(max - min));
}

static void on_tick(uv_timer_t *timer)
{
    struct log_io *log = timer->data;
    fail_unsent(log);
    if (log->has_failed) return;
    uint64_t now_ms = uv_now(timer->loop);
    bool was_late = log->is_late;
    log->is_late = now_ms - log->last_tick_ms > (uint64_t)LATE_TICKS * log->tick_ms;
    log->last_tick_ms = now_ms;
    if ((log->is_late && !was_late) || !log_io_may_elect(log)) return;
    log->tick(&log->io);
    log_io_step(log);
}

void log_io_expire(struct log_io *log, bool is_muted)
{
    if (log->has_failed || log->is_closing || log->tick == NULL || !log_io_may_elect(log)) return;
    log->offset_ms += 2 * (uint64_t)log->rules.raft->election_timeout + 1;
    log->is_muted = is_muted;
    log->tick(&log->io);
    log->is_muted = false;
}

/* A sole voter becomes leader before raft_start returns, so this is the last chance to reject a log that lost entries.
 * If other members are configured, the lost entries may have added them, and the node starts as a non-voter instead. */
static int start(struct raft_io *io, unsigned msecs, raft_io_tick_cb tick, raft_io_recv_cb recv)
{
    struct log_io *log = log_of(io);
    bool is_sole = log_store_has_lost_entries(&log->store) && core_rules_voters(io->data) == 1;
    if (is_sole && log->options.has_others) {
        struct raft_configuration *members = &((struct raft *)io->data)->configuration;
        for (unsigned i = 0; i < members->n; i++) members->servers[i].role = RAFT_STANDBY;
    } else if (is_sole) {
        struct text_builder why = {0};
        log_store_explain(&log->store, &why);
        (void)fail(log, &why);
        return RAFT_CORRUPT;
    }
    log->tick = tick;
    log->recv = recv;
    log->tick_ms = msecs;
    log->last_tick_ms = uv_now(log->options.loop);
    log->election_ms = log->rules.raft->election_timeout;
    if (log_store_has_lost_entries(&log->store)) log->rules.acknowledged = log->store.acknowledged;
    core_members_start(&log->members, log->rules.raft);
    log->snapshot_threshold = log->rules.raft->snapshot.threshold;
    log->snapshot_trailing = log->rules.raft->snapshot.trailing;
    log->check_due_ms = uv_now(log->options.loop) + log->options.check_ms;
    log->is_spare_wanted = true;
    maybe_make_spare(log);
    (void)uv_timer_start(&log->mark_timer, on_mark_timer, SYNC_MARK_MS, SYNC_MARK_MS);
    return uv_timer_start(&log->tick_timer, on_tick, msecs, msecs) == 0 ? 0 : RAFT_IOERR;
}

/* ---- Opening and closing ---- */

static int init(struct raft_io *io, raft_id id, const char *address)
{
    struct log_io *log = log_of(io);
    log->rules.raft = io->data;
    struct text_builder why = {0};
    (void)address;
    int rc = log_store_open(&log->store, &log->disk, id, log->options.seed,
                            log->options.is_new ? LOG_STORE_NEW : LOG_STORE_USED, &why);
    if (rc != 0) {
        (void)fail(log, &why);
        return rc == ERR_IO ? RAFT_IOERR : RAFT_CORRUPT;
    }
    if (log->options.file_bytes > 0) log->store.log.size = log->options.file_bytes;
    (void)uv_timer_init(log->options.loop, &log->tick_timer);
    (void)uv_timer_init(log->options.loop, &log->mark_timer);
    log->tick_timer.data = log->mark_timer.data = log;
    log->open_handles = 2;
    return 0;
}

static void on_handle_closed(uv_handle_t *handle)
{
    struct log_io *log = handle->data;
    if (--log->open_handles > 0) return;
    while (log->failed_appends != NULL) {
        struct job failed = *log->failed_appends;
        struct raft_io_append *req = failed.req;
        free(log->failed_appends);
        log->failed_appends = failed.next;
        req->cb(req, failed.status);
    }
    fail_unsent(log);
    core_members_free(&log->members);
    log->on_closed(&log->io);
}

/* Finishes closing once no background task is in flight. */
static void close_if_idle(struct log_io *log)
{
    if (!log->is_closing || log->is_ending || log->pending_tasks > 0) return;
    log->is_ending = true;
    uv_close((uv_handle_t *)&log->tick_timer, on_handle_closed);
    uv_close((uv_handle_t *)&log->mark_timer, on_handle_closed);
}

static void close_io(struct raft_io *io, raft_io_close_cb cb)
{
    struct log_io *log = log_of(io);
    log->is_closing = true;
    log->on_closed = cb;
    (void)uv_timer_stop(&log->tick_timer);
    (void)uv_timer_stop(&log->mark_timer);
    close_if_idle(log);
}

int log_io_open(struct log_io **out, const struct log_io_options *options, struct text_builder *why)
{
    struct log_io *log = mem_zalloc(sizeof *log);
    log->options = *options;
    log->options.directory = NULL;
    log->spare = -1;
    rng_init(&log->rng, options->seed);
    queue_take_all(&log->todo);
    int rc = disk_open(&log->disk, options->directory, why);
    if (rc != 0) {
        free(log);
        return rc;
    }
    log->io = (struct raft_io){
        .version = 2,
        .init = init,
        .close = close_io,
        .load = load,
        .start = start,
        .bootstrap = bootstrap,
        .set_term = set_term,
        .set_vote = set_vote,
        .send = send_message,
        .append = append,
        .truncate = truncate_log,
        .snapshot_put = put_snapshot,
        .snapshot_get = get_snapshot,
        .time = time_of,
        .random = random_between,
        .async_work = start_async_work,
    };
    *out = log;
    return 0;
}

struct raft_io *log_io_raft_io(struct log_io *log)
{
    return &log->io;
}

bool log_io_may_elect(struct log_io *log)
{
    return core_rules_may_elect(&log->rules);
}

bool log_io_is_late(const struct log_io *log)
{
    return log->is_late;
}

bool log_io_is_blank(const struct log_io *log)
{
    return log->store.vote.vote.term == 0;
}

bool log_io_is_damaged(const struct log_io *log)
{
    return log->files != FILES_INTACT;
}

bool log_io_explain(const struct log_io *log, struct text_builder *out)
{
    bool has_lost_entries = log_store_has_lost_entries(&log->store);
    if (has_lost_entries)
        log_store_explain(&log->store, out);
    else
        text_append(out, text_builder_view(&log->store.problems));
    return !has_lost_entries;
}

void log_io_fail(struct log_io *log, const char *reason)
{
    if (log->reason[0] == '\0') (void)snprintf(log->reason, sizeof log->reason, "%s", reason);
    log->has_failed = true;
}

const char *log_io_failure(const struct log_io *log)
{
    return log->reason;
}

void log_io_free(struct log_io *log)
{
    if (log == NULL) return;
    if (log->spare >= 0) log->disk.close(log->disk.self, log->spare);
    log_store_close(&log->store);
    text_builder_free(&log->spare_error);
    text_builder_free(&log->damage);
    disk_close(&log->disk);
    free(log);
}
