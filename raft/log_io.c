#include "raft/log_io.h"

#include <stdlib.h>
#include <string.h>

#include "common/base/clock.h"
#include "common/base/err.h"
#include "common/base/mem.h"
#include "raft/mirror.h"

#define SYNC_MARK_MS 50u /* Interval for syncing the last acknowledged position (see vote_file.h). */
#define PREALLOCATE_RETRY_MS 1000u
#define SNAPSHOTS_KEPT 2u
#define RECHECK_MS 100u /* Interval between file checks while a repair is being verified. */

enum job_kind { JOB_APPEND, JOB_REPLACE, JOB_DROP, JOB_CHECK };

struct job { /* One operation in a write batch. */
    struct job *next;
    enum job_kind kind;
    /* The position that precedes the entries, and that of the last entry. For JOB_REPLACE, `last` is the snapshot
     * position. */
    struct entry_position before, last;
    /* For JOB_DROP, the last entry that may be removed. For JOB_CHECK, the previously checked segment on input and the
     * next segment on output. */
    uint64_t index;
    uint64_t started_ns; /* Submission time of a JOB_APPEND. */
    struct put *put; /* The snapshot of a JOB_REPLACE. */
    unsigned count;
    struct raft_entry entries[]; /* Followed by their payloads. */
};

struct job_queue {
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
    struct raft_snapshot *snapshot;
    struct forked_child child;
    unsigned trailing;
    bool is_repair; /* This snapshot replaces damaged files, so older snapshots and segments are removed. */
    uint64_t oldest; /* Index of the oldest retained snapshot. */
    int status;
    struct text_builder why;
};

struct get {
    struct work work;
    void (*done)(void *arg, struct raft_snapshot *snapshot);
    void *arg;
    struct raft_snapshot *snapshot;
    struct text_builder damage;
};

struct log_io {
    struct log_io_options options;
    struct disk disk;
    struct log_store store; /* While a batch is being written, only the writer thread may use `store.log`. */
    void (*on_closed)(void *arg);
    void *on_closed_arg;
    unsigned pending_tasks;
    bool is_closing;
    uv_timer_t timer; /* Starts the background work: syncs of the mark, preallocation and scrubbing. */
    uint64_t started_ms;
    uint64_t timer_due_ms; /* UINT64_MAX while the timer is stopped, and 0 before log_io_start. */
    struct work mark_work;
    int mark_status;
    bool is_syncing_mark;
    struct job_queue todo; /* Jobs for the next batch. */
    struct job *batch; /* The batch being written, or NULL. */
    struct work batch_work;
    struct text_builder failure; /* Error message of a failed batch. Once set, no more batches are written. */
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
    bool is_checking;
    enum log_io_health health;
};

static void fail(struct log_io *log, const char *action, const struct text_builder *why)
{
    OWNED(text_builder) reason = {0};
    text_append_format(&reason, "%s failed: %s", action, text_builder_cstr(why));
    if (!log->is_closing) log->options.on_fail(log->options.self, text_builder_cstr(&reason));
}

static void queue_push(struct job_queue *queue, struct job *job)
{
    job->next = NULL;
    *queue->end = job;
    queue->end = &job->next;
}

static struct job *queue_take_all(struct job_queue *queue)
{
    struct job *all = queue->first;
    queue->first = NULL;
    queue->end = &queue->first;
    return all;
}

static void close_if_idle(struct log_io *log);
static void arm_timer(struct log_io *log);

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
    arm_timer(log);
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
    if (has_changed && !log->is_closing)
        log->options.on_disk_pressure(log->options.self,
                                      has_disk_pressure ? text_builder_cstr(&log->spare_error) : NULL);
}

static uint64_t next_spare_ms(const struct log_io *log)
{
    return !log->is_spare_wanted || log->is_making_spare || log->spare >= 0 ? UINT64_MAX : log->spare_retry_ms;
}

static void maybe_make_spare(struct log_io *log)
{
    if (log->is_closing || uv_now(log->options.loop) < next_spare_ms(log)) return;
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

/* Runs in the thread pool. Consecutive appends are combined into one write. */
static void write_batch(struct work *work)
{
    struct log_io *log = work->log;
    for (struct job *job = log->batch; job != NULL && log->failure.length == 0; job = job->next) {
        if (job->kind == JOB_APPEND) log_files_add(&log->store.log, job->before, job->entries, job->count);
        if (job->kind == JOB_APPEND && job->next != NULL) continue;
        if (do_job(log, job, &log->failure) != 0) INVARIANT(log->failure.length > 0);
    }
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

static struct job *job_new(enum job_kind kind, size_t extra_bytes)
{
    struct job *job = mem_alloc(sizeof *job + extra_bytes);
    *job = (struct job){.kind = kind};
    return job;
}

static void enqueue(struct log_io *log, struct job *job)
{
    queue_push(&log->todo, job);
    begin_batch(log);
}

void log_io_append(struct log_io *log, struct entry_position before, const struct raft_entry *entries, unsigned count)
{
    size_t bytes = count * sizeof *entries;
    for (unsigned i = 0; i < count; i++) bytes += entries[i].buf.len;
    struct job *job = job_new(JOB_APPEND, bytes);
    uint8_t *payload = (uint8_t *)(job->entries + count);
    for (unsigned i = 0; i < count; payload += entries[i++].buf.len) {
        job->entries[i] = entries[i];
        job->entries[i].buf.base = memcpy(payload, entries[i].buf.base, entries[i].buf.len);
    }
    job->count = count;
    job->before = before;
    job->last = (struct entry_position){.term = entries[count - 1].term, .index = before.index + count};
    job->started_ns = clock_monotonic_ns();
    enqueue(log, job);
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

/* The next snapshot makes the damaged file unnecessary. No data is lost because the state is still in memory. */
static void begin_repair(struct log_io *log, const struct text_builder *damage)
{
    if (log->health == LOG_IO_DAMAGED) return;
    log->health = LOG_IO_DAMAGED;
    log->options.on_damage(log->options.self, text_builder_cstr(damage));
}

static void end_repair(struct log_io *log)
{
    log->health = LOG_IO_REPLACED;
    log->checked_segment = log->check_due_ms = 0;
}

static void on_scrub_done(struct work *work)
{
    struct log_io *log = work->log;
    log->is_checking = false;
    if (log->is_closing) return;
    if (log->damage.length > 0) {
        begin_repair(log, &log->damage);
    } else if (log->checked_segment == 0 && log->health == LOG_IO_REPLACED) {
        log->health = LOG_IO_INTACT;
        log->options.on_damage(log->options.self, NULL);
    }
    text_builder_clear(&log->damage);
    log->check_due_ms =
        uv_now(log->options.loop) + (log->health == LOG_IO_REPLACED ? RECHECK_MS : log->options.check_ms);
}

static uint64_t next_check_ms(const struct log_io *log)
{
    return log->is_checking || log->health == LOG_IO_DAMAGED ? UINT64_MAX : log->check_due_ms;
}

/* Starts the next check if it is due. The segment is chosen by a batch job because only the writer may read the segment
 * list. */
static void maybe_check(struct log_io *log)
{
    if (uv_now(log->options.loop) < next_check_ms(log)) return;
    log->is_checking = true;
    struct job *job = job_new(JOB_CHECK, 0);
    job->index = log->checked_segment;
    enqueue(log, job);
}

/* ---- Snapshots ---- */

static void put_free(struct put *put)
{
    snapshot_files_free(put->snapshot);
    text_builder_free(&put->why);
    free(put);
}

static void end_put(struct put *put)
{
    struct log_io *log = put->work.log;
    uint64_t index = put->snapshot->index, trailing = put->is_repair ? 0 : put->trailing;
    uint64_t covered = index > trailing ? index - trailing : 0;
    if (put->status == 0) {
        struct job *job = job_new(JOB_DROP, 0);
        job->index = put->oldest < covered ? put->oldest : covered;
        enqueue(log, job);
        if (put->is_repair) end_repair(log);
    }
    if (put->status == ERR_IO) log->options.on_disk_pressure(log->options.self, text_builder_cstr(&put->why));
    log->options.on_snapshot_stored(log->options.self, put->snapshot, put->trailing, put->status);
}

static void write_snapshot(struct work *work)
{
    struct put *put = container_of(work, struct put, work);
    const struct disk *disk = &work->log->disk;
    if (put->child.process != 0) {
        struct bytes_buffer state;
        put->status = forked_child_finish(&put->child, &state) == 0 ? 0 : ERR_CLOSED;
        if (put->status != 0) return;
        put->snapshot->bufs[0] = (struct raft_buffer){.base = state.data, .len = state.length};
    }
    unsigned kept = put->trailing == 0 || put->is_repair ? 1 : SNAPSHOTS_KEPT;
    put->status = snapshot_files_write(disk, put->snapshot, &put->why);
    if (put->status == 0) put->status = snapshot_files_prune(disk, kept, &put->oldest, &put->why);
}

static void on_snapshot_written(struct work *work)
{
    struct put *put = container_of(work, struct put, work);
    struct log_io *log = work->log;
    if (put->trailing == 0 && put->status == 0) {
        struct job *job = job_new(JOB_REPLACE, 0);
        job->last = (struct entry_position){.term = put->snapshot->term, .index = put->snapshot->index};
        job->put = put;
        enqueue(log, job);
        return;
    }
    if (put->trailing == 0)
        fail(log, "storing a snapshot", &put->why);
    else if (!log->is_closing)
        end_put(put);
    put_free(put);
}

void log_io_store_snapshot(struct log_io *log, struct raft_snapshot *snapshot, struct forked_child child,
                           unsigned trailing)
{
    struct put *put = mem_alloc(sizeof *put);
    *put = (struct put){
        .snapshot = snapshot, .child = child, .trailing = trailing, .is_repair = log->health == LOG_IO_DAMAGED};
    begin_work(log, &put->work, write_snapshot, on_snapshot_written);
}

/* A read error is described in `damage` and leaves no snapshot. */
static void read_snapshot(struct work *work)
{
    struct get *get = container_of(work, struct get, work);
    (void)!snapshot_files_read(&work->log->disk, &get->snapshot, &get->damage);
}

static void on_snapshot_read(struct work *work)
{
    struct get *get = container_of(work, struct get, work);
    if (get->damage.length > 0 && !work->log->is_closing) begin_repair(work->log, &get->damage);
    get->done(get->arg, get->snapshot);
    text_builder_free(&get->damage);
    free(get);
}

void log_io_read_snapshot(struct log_io *log, void (*done)(void *arg, struct raft_snapshot *snapshot), void *arg)
{
    struct get *get = mem_alloc(sizeof *get);
    *get = (struct get){.done = done, .arg = arg};
    begin_work(log, &get->work, read_snapshot, on_snapshot_read);
}

/* ---- Completing a batch ---- */

/* Records the batch's last position in the vote file. This must happen before any of its entries is acknowledged. */
static bool raise_mark(struct log_io *log, const struct job *jobs)
{
    struct entry_position highest = {0};
    for (const struct job *job = jobs; job != NULL; job = job->next)
        if (job->kind == JOB_APPEND || job->kind == JOB_REPLACE) highest = job->last;
    return highest.index == 0 || vote_file_raise_mark(&log->store.vote, highest, &log->failure) == 0;
}

/* Consecutive appends are reported together, so that a follower acknowledges them with one message. */
static void report_jobs(struct log_io *log, const struct job *jobs)
{
    unsigned appends = 0;
    for (const struct job *job = jobs; job != NULL; job = job->next) {
        if (job->kind == JOB_APPEND) {
            log->options.on_written(log->options.self, (double)(clock_monotonic_ns() - job->started_ns) / 1e9);
            appends++;
            if (job->next != NULL && job->next->kind == JOB_APPEND) continue;
            log->options.on_appended(log->options.self, appends, job->last.index);
            appends = 0;
        } else if (job->kind == JOB_REPLACE) {
            end_put(job->put);
        } else if (job->kind == JOB_CHECK) {
            log->checked_segment = job->index;
            begin_work(log, &log->check_work, scrub_next, on_scrub_done);
        }
    }
}

static void on_batch_written(struct work *work)
{
    struct log_io *log = work->log;
    struct job *jobs = log->batch;
    bool is_written = log->failure.length == 0 && raise_mark(log, jobs);
    if (!is_written) fail(log, "writing log entries", &log->failure);
    log->batch = NULL;
    log->is_spare_wanted = log->store.log.spare < 0;
    begin_batch(log);
    if (is_written && !log->is_closing) report_jobs(log, jobs);
    while (jobs != NULL) {
        struct job *next = jobs->next;
        if (jobs->put != NULL) put_free(jobs->put);
        free(jobs);
        jobs = next;
    }
    maybe_make_spare(log);
}

/* ---- Syncing the last acknowledged position ---- */

static void sync_mark(struct work *work)
{
    work->log->mark_status = vote_file_sync_mark(&work->log->store.vote);
}

static void on_mark_synced(struct work *work)
{
    work->log->is_syncing_mark = false;
    if (work->log->mark_status != 0) work->log->store.vote.is_mark_synced = false;
}

static bool needs_mark_sync(const struct log_io *log)
{
    return !log->store.vote.is_mark_synced && !log->is_syncing_mark;
}

/* ---- Scheduling the background work ---- */

static void on_timer(uv_timer_t *timer)
{
    struct log_io *log = timer->data;
    log->timer_due_ms = UINT64_MAX;
    maybe_make_spare(log);
    maybe_check(log);
    if (needs_mark_sync(log)) {
        log->is_syncing_mark = log->store.vote.is_mark_synced = true;
        begin_work(log, &log->mark_work, sync_mark, on_mark_synced);
    }
    arm_timer(log);
}

static void arm_timer(struct log_io *log)
{
    uint64_t now_ms = uv_now(log->options.loop), due_ms = UINT64_MAX;
    if (needs_mark_sync(log)) due_ms = now_ms + SYNC_MARK_MS - (now_ms - log->started_ms) % SYNC_MARK_MS;
    if (next_spare_ms(log) < due_ms) due_ms = next_spare_ms(log);
    if (next_check_ms(log) < due_ms) due_ms = next_check_ms(log);
    if (log->is_closing || due_ms >= log->timer_due_ms) return;
    log->timer_due_ms = due_ms;
    (void)uv_timer_start(&log->timer, on_timer, due_ms > now_ms ? due_ms - now_ms : 0, 0);
}

/* ---- Opening and closing ---- */

static void log_io_free(struct log_io *log)
{
    if (log->spare >= 0) log->disk.close(log->disk.self, log->spare);
    log_store_close(&log->store);
    text_builder_free(&log->failure);
    text_builder_free(&log->spare_error);
    text_builder_free(&log->damage);
    disk_close(&log->disk);
    free(log);
}

int log_io_open(struct log_io **out, const struct log_io_options *options, struct text_builder *why)
{
    struct log_io *log = mem_zalloc(sizeof *log);
    log->options = *options;
    log->options.directory = log->options.mirror = NULL;
    log->spare = -1;
    queue_take_all(&log->todo);
    int rc = options->mirror == NULL ? disk_open(&log->disk, options->directory, why)
                                     : mirror_open(&log->disk, options->directory, options->mirror, why);
    if (rc == 0)
        rc = log_store_open(&log->store, &log->disk, options->id, options->seed,
                            options->is_new ? LOG_STORE_NEW : LOG_STORE_USED, why);
    if (rc != 0) {
        log_io_free(log);
        return rc == ERR_IO ? ERR_IO : ERR_CORRUPT;
    }
    if (options->file_bytes > 0) log->store.log.size = options->file_bytes;
    (void)uv_timer_init(options->loop, &log->timer);
    log->timer.data = log;
    *out = log;
    return 0;
}

struct log_store *log_io_store(struct log_io *log)
{
    return &log->store;
}

void log_io_start(struct log_io *log)
{
    log->check_due_ms = uv_now(log->options.loop) + log->options.check_ms;
    log->is_spare_wanted = true;
    /* On a full disk, the attempt would take the space that the first segment needs. */
    log->spare_retry_ms = uv_now(log->options.loop) + PREALLOCATE_RETRY_MS;
    log->started_ms = uv_now(log->options.loop);
    log->timer_due_ms = UINT64_MAX;
    arm_timer(log);
}

enum log_io_health log_io_health(const struct log_io *log)
{
    return log->health;
}

static void on_timer_closed(uv_handle_t *handle)
{
    struct log_io *log = handle->data;
    void (*on_closed)(void *arg) = log->on_closed;
    void *arg = log->on_closed_arg;
    log_io_free(log);
    on_closed(arg);
}

static void close_if_idle(struct log_io *log)
{
    if (log->is_closing && log->pending_tasks == 0) uv_close((uv_handle_t *)&log->timer, on_timer_closed);
}

void log_io_close(struct log_io *log, void (*on_closed)(void *arg), void *arg)
{
    log->is_closing = true;
    log->on_closed = on_closed;
    log->on_closed_arg = arg;
    (void)uv_timer_stop(&log->timer);
    close_if_idle(log);
}
