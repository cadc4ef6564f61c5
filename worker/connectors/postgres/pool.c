/* A pool has a fixed number of slots, and a slot is a thread with at most one connection. Every change ends with
 * `dispatch`, which gives free slots to the oldest jobs that may use them. A pool exists while it has open jobs.
 *
 * A job normally waits only a few milliseconds for a lock. After a conflict it becomes a waiter, which waits longer.
 * Waiters with the same targets run one at a time and in order. They therefore do not compete for the same rows, and a
 * long lock occupies few connections and causes few errors in the server's log.
 *
 * One mutex protects all pools. Only the slot's thread uses its link, and never waits while it holds the mutex. */
#include "worker/connectors/postgres/pool.h"

#include <poll.h>
#include <pthread.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "common/base/clock.h"
#include "common/base/limits.h"
#include "common/base/mem.h"

#define CHECK_MS_MIN 5000u
#define CHECK_MS_PER_JOB 250u /* Limits the rate of checks, so that many idle sinks keep neither side busy. */
#define IDLE_MARGIN_MS 5000u /* A connection outlasts the check interval, so that idle sinks keep one. */
#define REFUSAL_MS 5000u /* After a failed connection attempt, jobs use the existing connections for this time. */
#define RENEWAL_MS 60000u /* A schema error replaces only a connection that is at least this old. */
#define CLOSE_MS 1000u /* An idle backend exits within this time. */
#define RESPONSIVE_MS 1000u
#define LOCK_TIMEOUT_MS 20u
#define WAITER_LOCK_TIMEOUT_MS 400u /* A row lock can take two such waits. */
#define WAITER_MS 10000u /* A job remains a waiter for this time after a conflict. */
#define RETRY_MS_MAX 2000u
#define SCHEMA_ERRORS "42 3F" /* The SQLSTATE classes of a missing table, column, privilege or schema. */

static const struct {
    uint32_t slots, waiters;
    uint32_t blocked_ms; /* A job fails if its lock conflicts last for this time. */
} limits[] = {
    [PG_JOB_WRITE] = {.slots = LIMIT_DATABASE_CONNECTIONS_MAX, .waiters = 3, .blocked_ms = 3000},
    [PG_JOB_CHECK] = {.slots = 1},
    [PG_JOB_QUERY] = {.slots = 3, .waiters = 2, .blocked_ms = 1000},
    [PG_JOB_PROBE] = {.slots = 3, .blocked_ms = 1000},
};

struct pg_slot {
    struct pg_pool *pool;
    enum { SLOT_EMPTY, SLOT_CONNECTING, SLOT_BUSY, SLOT_IDLE, SLOT_CLOSING } phase;
    struct pg_job *job;
    enum pg_job_kind kind; /* Of the latest job. A cancelled query occupies its slot until the backend has exited. */
    char *login; /* Of the latest job. */
    /* A job has failed on the connection. A new one may succeed, because it gets the role's current settings. */
    bool is_suspect;
    uint64_t connected_ms; /* Monotonic time. */
    struct pg_link link; /* Its cancel_fd also wakes the idle thread. */
    bool has_thread;
    uv_thread_t thread;
};

struct pg_pool {
    struct list node;
    char *name;
    uint32_t jobs_count;
    struct list queue;
    struct list deferred, admitted; /* The waiters that have not entered the queue yet, and those that have. */
    struct pg_slot slots[LIMIT_DATABASE_CONNECTIONS_MAX];
    uint32_t host; /* See pg_session.host. */
    uint64_t refused_until_ms, responded_ms;
    bool is_server_full; /* The cause of the latest refusal. */
};

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static struct list pools = {&pools, &pools};

/* ---- Choosing a slot. These functions require the mutex. ---- */

struct usage { /* The slots of a pool, as seen by one job. */
    uint32_t all_open, all_used;
    struct pg_slot *empty, *foreign; /* `foreign` is idle and has another login. */
    /* The remaining fields describe the slots with the job's login. */
    uint32_t open, busy, same_kind;
    uint32_t spare; /* Open, and not running a query. */
    bool is_connecting;
    struct pg_slot *idle;
};

static struct usage count_slots(const struct pg_job *job)
{
    struct usage usage = {0};
    for (uint32_t i = 0; i < LIMIT_DATABASE_CONNECTIONS_MAX; i++) {
        struct pg_slot *slot = &job->pool->slots[i];
        bool is_idle = slot->phase == SLOT_IDLE, is_open = is_idle || slot->phase == SLOT_BUSY;
        if (slot->phase == SLOT_EMPTY && usage.empty == NULL) usage.empty = slot;
        if (slot->phase == SLOT_EMPTY || slot == job->slot) continue;
        usage.all_used++;
        usage.all_open += is_open;
        if (strcmp(slot->login, job->login) != 0) {
            if (is_idle) usage.foreign = slot;
            continue;
        }
        usage.open += is_open;
        usage.busy += !is_idle;
        usage.same_kind += !is_idle && slot->kind == job->kind;
        usage.spare += is_idle || (is_open && slot->kind != PG_JOB_QUERY);
        usage.is_connecting |= slot->phase == SLOT_CONNECTING;
        /* Jobs prefer the first slots, so that the others time out under a light load. */
        if (is_idle && (usage.idle == NULL || usage.idle->is_suspect)) usage.idle = slot;
    }
    return usage;
}

static bool was_refused(const struct pg_job *job)
{
    return clock_monotonic_ms() < job->pool->refused_until_ms &&
           (job->pool->is_server_full || job->kind != PG_JOB_PROBE);
}

/* Returns the slot for a new connection, which may replace an idle one. Returns NULL if the job should not connect. */
static struct pg_slot *find_slot_to_connect(const struct pg_job *job, const struct usage *usage)
{
    /* Concurrent logins can all fail at a connection limit, and an unreachable server should occupy only one slot. */
    if (usage->is_connecting && job->kind != PG_JOB_PROBE) return NULL;
    if (was_refused(job) && usage->open > 0) return NULL;
    if (was_refused(job) && job->pool->is_server_full && usage->all_used > 0) return usage->foreign;
    if (usage->empty != NULL) return usage->empty;
    if (job->kind == PG_JOB_PROBE && usage->idle != NULL) return usage->idle;
    return job->kind == PG_JOB_PROBE || usage->spare == 0 ? usage->foreign : NULL;
}

/* Reserves a slot for the job. Returns NULL if the job has to wait. */
static struct pg_slot *reserve_slot(const struct pg_job *job)
{
    struct usage usage = count_slots(job);
    bool is_probe = job->kind == PG_JOB_PROBE;
    /* One slot remains for probes and new settings while the server of the old settings does not respond. */
    if (usage.same_kind >= limits[job->kind].slots || (!is_probe && usage.busy + 1 >= LIMIT_DATABASE_CONNECTIONS_MAX))
        return NULL;
    /* Queries leave one connection to the sinks, because the server may not grant another. */
    bool is_last_spare = job->kind == PG_JOB_QUERY && usage.same_kind > 0 && usage.spare == 1;
    struct pg_slot *shared = is_last_spare || (is_probe && !was_refused(job)) ? NULL : usage.idle;
    struct pg_slot *slot = shared == NULL || shared->is_suspect ? find_slot_to_connect(job, &usage) : NULL;
    if (slot != NULL) {
        slot->phase = SLOT_CONNECTING;
        mem_replace(&slot->login, job->login);
        return slot;
    }
    if (shared != NULL) shared->phase = SLOT_BUSY;
    return shared;
}

/* ---- Dispatching. These functions require the mutex. ---- */

static void thread_main(void *arg);

static void wake(const struct pg_slot *slot)
{
    (void)eventfd_write(slot->link.cancel_fd, 1);
}

static void clear_wake_ups(const struct pg_slot *slot)
{
    eventfd_t count;
    (void)eventfd_read(slot->link.cancel_fd, &count);
}

/* Releases the mutex while it waits. Returns false after the timeout. */
static bool await_wake_up(const struct pg_slot *slot, int timeout_ms)
{
    clear_wake_ups(slot);
    (void)pthread_mutex_unlock(&mutex);
    int ready = poll(&(struct pollfd){.fd = slot->link.cancel_fd, .events = POLLIN}, 1, timeout_ms);
    (void)pthread_mutex_lock(&mutex);
    return ready != 0;
}

/* Returns the job to its loop, which may free it as soon as the mutex is released. */
static void finish(struct pg_job *job, enum pg_job_phase phase)
{
    list_remove(&job->node);
    list_remove(&job->waiter_node);
    job->slot = NULL;
    job->phase = phase;
    (void)uv_async_send(&job->response);
}

static bool start_thread(struct pg_slot *slot)
{
    if (slot->link.cancel_fd < 0) slot->link.cancel_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    slot->has_thread =
        slot->link.cancel_fd >= 0 && thread_create_without_signals(&slot->thread, thread_main, slot) == 0;
    return slot->has_thread;
}

static bool may_admit(const struct pg_job *job)
{
    uint32_t count = 0;
    LIST_EACH (node, &job->pool->admitted) {
        const struct pg_job *other = container_of(node, struct pg_job, waiter_node);
        if (other->targets_hash == job->targets_hash) return false;
        count += other->kind == job->kind;
    }
    return count < limits[job->kind].waiters;
}

static void dispatch(struct pg_pool *pool)
{
    LIST_EACH (node, &pool->deferred) {
        struct pg_job *job = container_of(node, struct pg_job, node);
        if (!may_admit(job)) continue;
        list_remove(node);
        list_append(&pool->queue, node);
        list_append(&pool->admitted, &job->waiter_node);
    }
    LIST_EACH (node, &pool->queue) {
        struct pg_job *job = container_of(node, struct pg_job, node);
        struct pg_slot *slot = reserve_slot(job);
        if (slot == NULL) continue;
        if (!slot->has_thread && !start_thread(slot)) {
            slot->phase = SLOT_EMPTY;
            (void)pg_fail(&job->session, "", "the worker has run out of threads or file descriptors");
            finish(job, PG_FAILED);
            continue;
        }
        list_remove(node);
        job->phase = PG_RUNNING;
        job->slot = slot;
        slot->job = job;
        slot->kind = job->kind;
        wake(slot);
    }
}

/* ---- The thread of a slot. These functions are entered and left with the mutex. ---- */

static void close_connection(struct pg_slot *slot, uint32_t timeout_ms)
{
    slot->phase = SLOT_CLOSING;
    dispatch(slot->pool);
    clear_wake_ups(slot);
    (void)pthread_mutex_unlock(&mutex);
    pg_link_close(&slot->link, timeout_ms);
    (void)pthread_mutex_lock(&mutex);
    slot->phase = SLOT_EMPTY;
}

static bool connect_slot(struct pg_slot *slot, struct pg_session *session)
{
    slot->phase = SLOT_CONNECTING;
    slot->is_suspect = false;
    slot->connected_ms = clock_monotonic_ms();
    session->host = slot->pool->host;
    (void)pthread_mutex_unlock(&mutex);
    pg_link_close(&slot->link, CLOSE_MS);
    bool is_connected = pg_connect(session);
    (void)pthread_mutex_lock(&mutex);
    if (!is_connected) return false;
    slot->phase = SLOT_BUSY;
    slot->pool->host = session->host;
    slot->pool->responded_ms = clock_monotonic_ms();
    dispatch(slot->pool);
    return true;
}

/* Returns PG_QUEUED if the job can use another connection. Otherwise the queued jobs with the same login fail too,
 * because separate attempts would delay their reports by one timeout each. */
static enum pg_job_phase handle_refusal(const struct pg_job *job)
{
    struct pg_pool *pool = job->pool;
    struct usage usage = count_slots(job);
    if (job->is_closing) return PG_FAILED;
    if (job->session.is_server_full ? usage.all_open > 0 : usage.open > 0 && job->kind != PG_JOB_PROBE) {
        pool->refused_until_ms = clock_monotonic_ms() + REFUSAL_MS;
        pool->is_server_full = job->session.is_server_full;
        return PG_QUEUED;
    }
    if (usage.open > 0 || usage.is_connecting) return PG_FAILED;
    LIST_EACH (node, &pool->queue) {
        struct pg_job *other = container_of(node, struct pg_job, node);
        if (strcmp(other->login, job->login) != 0) continue;
        if (!job->session.was_reached && other->session.connect_timeout_ms > job->session.connect_timeout_ms) continue;
        pg_fail_like(&other->session, &job->session);
        finish(other, PG_FAILED);
    }
    return PG_FAILED;
}

static enum pg_job_phase work(struct pg_job *job)
{
    bool is_waiter = !list_is_empty(&job->waiter_node);
    (void)pthread_mutex_unlock(&mutex);
    pg_session_begin(&job->session, is_waiter ? WAITER_LOCK_TIMEOUT_MS : LOCK_TIMEOUT_MS);
    enum pg_job_phase outcome = job->ops->work(job)                            ? PG_SUCCEEDED
                                : pg_failed_with(&job->session, PG_CONTENTION) ? PG_BLOCKED
                                                                               : PG_FAILED;
    pg_session_end(&job->session);
    (void)pthread_mutex_lock(&mutex);
    if (job->session.was_reached) job->pool->responded_ms = clock_monotonic_ms();
    return outcome;
}

static enum pg_job_phase connect_and_work(struct pg_slot *slot, struct pg_job *job)
{
    if (job->is_closing) return PG_FAILED;
    if (slot->phase == SLOT_BUSY) {
        enum pg_job_phase outcome = work(job);
        /* A server or a pooler may close an idle connection, and an eviction may hit the transaction after its target.
         * That is a failure only if a new connection fails too. */
        if (outcome != PG_FAILED || slot->link.connection != NULL || !job->session.was_reached || job->has_yielded ||
            job->is_closing)
            return outcome;
    }
    return connect_slot(slot, &job->session) ? work(job) : handle_refusal(job);
}

/* A missing table, column or privilege is almost never the fault of the connection. Only a changed search_path of the
 * role needs a new one. */
static bool needs_new_connection(const struct pg_slot *slot, const struct pg_session *session)
{
    return !pg_failed_with(session, SCHEMA_ERRORS) || clock_monotonic_ms() - slot->connected_ms >= RENEWAL_MS;
}

static void run_job(struct pg_slot *slot)
{
    struct pg_job *job = slot->job;
    clear_wake_ups(slot);
    job->session.link = &slot->link;
    enum pg_job_phase outcome = connect_and_work(slot, job);
    job->session.link = NULL;
    bool is_suspect = outcome == PG_FAILED && (job->is_closing || needs_new_connection(slot, &job->session));
    /* The last connection stays after a failure, because the server may refuse a new one. */
    bool is_kept =
        slot->phase == SLOT_BUSY && slot->link.connection != NULL && (!is_suspect || count_slots(job).open == 0);
    /* The backend of a cancelled job exits only after its statement. */
    uint32_t close_ms = CLOSE_MS + (job->is_closing ? job->session.timeout_ms : 0);
    slot->is_suspect |= is_suspect && !job->is_closing;
    slot->job = NULL;
    if (outcome == PG_QUEUED) {
        job->phase = PG_QUEUED;
        job->slot = NULL;
        list_insert_before(slot->pool->queue.next, &job->node);
    } else {
        finish(job, outcome);
    }
    if (is_kept)
        slot->phase = SLOT_IDLE;
    else
        close_connection(slot, close_ms);
}

static uint32_t check_interval_ms(const struct pg_pool *pool)
{
    uint32_t interval_ms = CHECK_MS_PER_JOB * pool->jobs_count;
    return interval_ms < CHECK_MS_MIN ? CHECK_MS_MIN : interval_ms;
}

static void thread_main(void *arg)
{
    struct pg_slot *slot = arg;
    (void)pthread_mutex_lock(&mutex);
    while (slot->pool->jobs_count > 0) {
        int idle_ms = (int)(check_interval_ms(slot->pool) + IDLE_MARGIN_MS);
        if (slot->job != NULL)
            run_job(slot);
        else if (!await_wake_up(slot, slot->phase == SLOT_IDLE ? idle_ms : -1) && slot->job == NULL &&
                 slot->pool->jobs_count > 0)
            close_connection(slot, CLOSE_MS);
        else
            continue;
        dispatch(slot->pool);
    }
    (void)pthread_mutex_unlock(&mutex);
    pg_link_close(&slot->link, 0);
}

bool pg_job_yield(struct pg_job *job)
{
    (void)pthread_mutex_lock(&mutex);
    job->phase = PG_YIELDED;
    job->has_yielded = true;
    (void)uv_async_send(&job->response);
    while (job->phase == PG_YIELDED) (void)await_wake_up(job->slot, -1);
    bool is_closing = job->is_closing;
    if (!is_closing) clear_wake_ups(job->slot);
    (void)pthread_mutex_unlock(&mutex);
    return !is_closing;
}

/* ---- Pools ---- */

static struct pg_pool *acquire_pool(const char *name)
{
    struct pg_pool *pool = NULL;
    (void)pthread_mutex_lock(&mutex);
    LIST_EACH (node, &pools)
        if (strcmp(container_of(node, struct pg_pool, node)->name, name) == 0)
            pool = container_of(node, struct pg_pool, node);
    if (pool == NULL) {
        pool = mem_zalloc(sizeof *pool);
        pool->name = mem_strdup(name);
        list_init(&pool->queue);
        list_init(&pool->deferred);
        list_init(&pool->admitted);
        list_append(&pools, &pool->node);
        for (uint32_t i = 0; i < LIMIT_DATABASE_CONNECTIONS_MAX; i++)
            pool->slots[i] = (struct pg_slot){.pool = pool, .link = {.cancel_fd = -1, .closing_fd = -1}};
    }
    pool->jobs_count++;
    (void)pthread_mutex_unlock(&mutex);
    return pool;
}

/* Without jobs, no thread waits for the server, so joining them does not stall the loop. */
static void release_pool(struct pg_pool *pool)
{
    (void)pthread_mutex_lock(&mutex);
    bool is_unused = --pool->jobs_count == 0;
    if (is_unused) list_remove(&pool->node);
    (void)pthread_mutex_unlock(&mutex);
    if (!is_unused) return;
    for (struct pg_slot *slot = pool->slots; slot < pool->slots + LIMIT_DATABASE_CONNECTIONS_MAX; slot++) {
        if (slot->has_thread) {
            wake(slot);
            (void)uv_thread_join(&slot->thread);
        }
        if (slot->link.cancel_fd >= 0) (void)close(slot->link.cancel_fd);
        free(slot->login);
    }
    free(pool->name);
    free(pool);
}

/* ---- The loop of a job ---- */

static void enqueue(struct pg_job *job)
{
    bool is_waiter = limits[job->kind].waiters > 0 && clock_monotonic_ms() < job->waiter_until_ms;
    (void)pthread_mutex_lock(&mutex);
    job->phase = PG_QUEUED;
    job->has_yielded = false;
    list_append(is_waiter ? &job->pool->deferred : &job->pool->queue, &job->node);
    dispatch(job->pool);
    (void)pthread_mutex_unlock(&mutex);
}

static void on_retry_timer(uv_timer_t *timer)
{
    enqueue(container_of(timer, struct pg_job, retry_timer));
}

/* Returns false if the job has waited long enough. The pause grows with the duration of the conflict. */
static bool retry_later(struct pg_job *job)
{
    uint64_t now_ms = clock_monotonic_ms();
    if (job->blocked_since_ms == 0) job->blocked_since_ms = now_ms;
    uint64_t blocked_ms = now_ms - job->blocked_since_ms, pause_ms = blocked_ms + LOCK_TIMEOUT_MS;
    job->waiter_until_ms = now_ms + WAITER_MS;
    if (job->has_yielded || blocked_ms >= limits[job->kind].blocked_ms)
        return pg_explain(&job->session, "another transaction holds a lock; find it in pg_locks and end it");
    (void)uv_timer_start(&job->retry_timer, on_retry_timer, pause_ms < RETRY_MS_MAX ? pause_ms : RETRY_MS_MAX, 0);
    return true;
}

static void on_timer_closed(uv_handle_t *handle)
{
    struct pg_job *job = container_of((uv_timer_t *)(void *)handle, struct pg_job, retry_timer);
    release_pool(job->pool);
    pg_session_free(&job->session);
    free(job->login);
    job->ops->on_closed(job);
}

static void on_response_closed(uv_handle_t *handle)
{
    struct pg_job *job = container_of((uv_async_t *)(void *)handle, struct pg_job, response);
    uv_close((uv_handle_t *)&job->retry_timer, on_timer_closed);
}

static void on_response(uv_async_t *async)
{
    struct pg_job *job = container_of(async, struct pg_job, response);
    (void)pthread_mutex_lock(&mutex);
    enum pg_job_phase phase = job->phase;
    bool has_ended = phase == PG_SUCCEEDED || phase == PG_FAILED || phase == PG_BLOCKED;
    if (has_ended) job->phase = PG_IDLE;
    (void)pthread_mutex_unlock(&mutex);
    if (phase == PG_YIELDED) {
        if (!job->is_closing) job->ops->on_yield(job);
        (void)pthread_mutex_lock(&mutex);
        job->phase = PG_RUNNING;
        wake(job->slot);
        (void)pthread_mutex_unlock(&mutex);
    } else if (has_ended && job->is_closing) {
        uv_close((uv_handle_t *)async, on_response_closed);
    } else if (has_ended && !(phase == PG_BLOCKED && retry_later(job))) {
        job->is_busy = false;
        job->ops->on_done(job, phase == PG_SUCCEEDED ? NULL : text_builder_cstr(&job->session.error));
    }
}

static uint64_t hash_targets(const struct targets *targets)
{
    uint64_t hash = text_hash(BYTES_HASH_SEED, text_of(targets->query == NULL ? "" : targets->query));
    for (uint32_t i = 0; i < targets->tables_count; i++) hash = text_hash(hash, text_of(targets->tables[i].topic));
    return hash;
}

void pg_job_open(struct pg_job *job, uv_loop_t *loop, const char *stored_name, const struct pg_job_ops *ops)
{
    OWNED(text_builder) account = {0}, login = {0};
    const struct connector_params *params = &job->session.params;
    pg_append_account(params, &account);
    text_append_format(&login, "%d", job->session.must_be_writable);
    for (const struct connector_param *param = params->items; param < params->items + params->count; param++)
        text_append_format(&login, " %s=%zu:%s", param->name, strlen(param->value), param->value);
    job->ops = ops;
    job->login = text_builder_take(&login);
    job->pool = acquire_pool(stored_name != NULL ? stored_name : text_builder_cstr(&account));
    job->targets_hash = hash_targets(&job->session.targets);
    list_init(&job->node);
    list_init(&job->waiter_node);
    (void)uv_async_init(loop, &job->response, on_response);
    (void)uv_timer_init(loop, &job->retry_timer);
}

void pg_job_run(struct pg_job *job, enum pg_job_kind kind)
{
    INVARIANT(!job->is_busy);
    job->is_busy = true;
    job->kind = kind;
    job->blocked_since_ms = 0;
    enqueue(job);
}

void pg_job_withdraw_check(struct pg_job *job)
{
    if (job->kind != PG_JOB_CHECK) return;
    (void)pthread_mutex_lock(&mutex);
    if (job->phase == PG_QUEUED) {
        list_remove(&job->node);
        job->phase = PG_IDLE;
        job->is_busy = false;
    }
    (void)pthread_mutex_unlock(&mutex);
}

uint32_t pg_job_check_interval_ms(const struct pg_job *job)
{
    (void)pthread_mutex_lock(&mutex);
    uint32_t interval_ms = check_interval_ms(job->pool);
    (void)pthread_mutex_unlock(&mutex);
    return interval_ms;
}

bool pg_job_is_server_responsive(const struct pg_job *job)
{
    (void)pthread_mutex_lock(&mutex);
    bool is_responsive = clock_monotonic_ms() < job->pool->responded_ms + RESPONSIVE_MS;
    (void)pthread_mutex_unlock(&mutex);
    return is_responsive;
}

void pg_job_close(struct pg_job *job)
{
    (void)uv_timer_stop(&job->retry_timer);
    (void)pthread_mutex_lock(&mutex);
    job->is_closing = true;
    if (job->slot != NULL)
        wake(job->slot);
    else
        finish(job, PG_FAILED);
    dispatch(job->pool);
    (void)pthread_mutex_unlock(&mutex);
}
