/* Opens and closes the replicated log and notifies its owner of changes. Notifications run after libraft has returned,
 * so they may call any replog function. */
#include "raft/replog.h"

#include <stdlib.h>
#include <string.h>

#include "common/base/log.h"
#include "common/base/mem.h"
#include "raft/message_codec.h"
#include "raft/replog_internal.h"

#define CHECK_MS 600000u /* Each check reads one 8 MiB segment, so a typical log is verified within hours. */
#define PING_MS_MIN 50u
#define PING_MS_MAX 500u
/* Size of the libuv thread pool. Log writes must not queue behind DNS lookups, snapshots or preallocation. */
#define POOL_THREADS "8"

/* ---- Roles ---- */

/* Ends the bootstrap phase once enough initial members are voters. Even the first write must be stored on a majority of
 * them. Wait up to one election timeout for all of them, because a bare majority cannot tolerate a failure. */
static void check_bootstrap_complete(struct replog *log)
{
    unsigned voters = core_rules_voters(&log->raft);
    bool is_late = uv_now(log->loop) - log->waiting_since_ms > log->election_ms;
    if (log->raft.configuration_uncommitted_index == 0 &&
        (voters >= log->bootstrap_size || (is_late && 2 * voters > log->bootstrap_size)))
        log->bootstrap_size = 0;
}

static bool is_announced(const struct replog *log)
{
    return log->raft.state == RAFT_LEADER && log->announced_term == log->raft.current_term && log->bootstrap_size == 0;
}

bool replog_is_leader(const struct replog *log)
{
    return is_announced(log) && log->raft.transfer == NULL;
}

static enum replog_role current_role(const struct replog *log)
{
    if (log->raft.state == RAFT_LEADER) return is_announced(log) ? REPLOG_LEADER : REPLOG_CANDIDATE;
    if (log->raft.state == RAFT_CANDIDATE) return REPLOG_CANDIDATE;
    const struct raft_server *own = core_rules_server(&log->raft, log->raft.id);
    return own != NULL && own->role == RAFT_VOTER ? REPLOG_FOLLOWER : REPLOG_SPARE;
}

static uint32_t current_leader(const struct replog *log)
{
    return current_role(log) == REPLOG_LEADER ? log->id : transport_number(core_rules_leader(&log->raft));
}

/* A new leader appends a barrier to commit the entries of earlier terms. libraft 0.15.0 does not do this itself. */
static void on_leader_barrier(struct raft_barrier *req, int status)
{
    struct replog *log = container_of(req, struct replog, barrier);
    log->is_barrier_pending = false;
    if (status == 0) log->announced_term = log->barrier_term;
}

static void maybe_start_barrier(struct replog *log)
{
    bool is_new_leader = log->raft.state == RAFT_LEADER && log->barrier_term != log->raft.current_term;
    if (!is_new_leader || log->is_barrier_pending || log->raft.transfer != NULL) return;
    if (raft_barrier(&log->raft, &log->barrier, on_leader_barrier) != 0) return; /* Retried on the next step. */
    log->is_barrier_pending = true;
    log->barrier_term = log->raft.current_term;
}

static void count_leader(struct replog *log, uint32_t leader_id)
{
    if (leader_id == 0 || (leader_id == log->counted_leader_id && log->raft.current_term == log->counted_term)) return;
    if (leader_id != log->counted_leader_id) log->previous_leader = log->counted_leader_id;
    log->counted_leader_id = leader_id;
    log->counted_term = log->raft.current_term;
    log->leader_changes++;
}

static bool has_changed(struct replog *log)
{
    enum replog_role role = current_role(log);
    uint32_t leader_id = current_leader(log);
    uint64_t term = log->raft.current_term;
    if (role == log->seen_role && leader_id == log->seen_leader_id && term == log->seen_term) return false;
    log->seen_role = role;
    log->seen_leader_id = leader_id;
    log->seen_term = term;
    count_leader(log, leader_id);
    return true;
}

static uint64_t applied_index(const struct replog *log)
{
    uint64_t core = log->raft.last_applied;
    return log->glue.applied_index > core ? log->glue.applied_index : core;
}

/* A leader's commit index is reliable only after it has committed an entry of its own term (Ongaro's dissertation,
 * section 6.4). This node must have applied such an entry. */
static bool has_caught_up(const struct replog *log)
{
    uint64_t applied = log->raft.last_applied;
    if (log->raft.state == RAFT_LEADER) return is_announced(log);
    return core_rules_leader(&log->raft) != 0 && log->heard_term == log->raft.current_term &&
           applied >= log->heard_commit && core_rules_term_of(&log->raft, applied) == log->raft.current_term;
}

/* ---- Processing after each call into libraft ---- */

void replog_fail(struct replog *log, const char *reason)
{
    if (log->is_fatal || log->is_closing) return;
    log->is_fatal = true;
    log_io_fail(log->io, reason);
    if (log->is_started) replog_arm(log, uv_now(log->loop));
}

static void check_failure(struct replog *log)
{
    if (log->is_fatal || log->is_closing || !log->is_started) return;
    if (log->glue.failure != 0) {
        replog_fail(log, "the state machine cannot read a log entry or snapshot");
    } else if (log->raft.state == RAFT_UNAVAILABLE) {
        replog_fail(log, log->raft.errmsg[0] != '\0' ? log->raft.errmsg : "the Raft core stopped after an error");
    }
}

static void report_fatal(struct replog *log)
{
    if (log->is_fatal_reported) return;
    log->is_fatal_reported = true;
    OWNED(text_builder) reason = {0};
    text_append_format(&reason, "the log in %s has failed: %s", log->directory.path, log_io_failure(log->io));
    if (log->on_fatal == NULL) panic_at(__FILE__, __LINE__, text_builder_cstr(&reason));
    log->on_fatal(log->self, text_builder_cstr(&reason));
}

void replog_step(void *self)
{
    struct replog *log = self;
    if (!log->is_started || log->is_waiting) return;
    check_failure(log);
    if (log->is_fatal) {
        replog_arm(log, uv_now(log->loop));
        return;
    }
    if (!log->is_closing) maybe_start_barrier(log);
    replog_members_step(log);
    if (log->bootstrap_size > 0) check_bootstrap_complete(log);
    if (!log->is_caught_up) log->is_caught_up = has_caught_up(log);
    uint64_t applied = applied_index(log);
    bool has_applied = applied != log->seen_applied;
    log->seen_applied = applied;
    if (has_changed(log) && log->on_change != NULL) log->on_change(log->self);
    if (has_applied && log->on_applied != NULL) log->on_applied(log->self);
    replog_peers_notify_commit(log);
    replog_requests_deliver(log);
    replog_transfer_step(log, uv_now(log->loop));
}

static void close_now(struct replog *log);
static void maybe_bootstrap(struct replog *log, uint64_t now_ms);

static void on_timer(uv_timer_t *timer)
{
    struct replog *log = container_of(timer, struct replog, timer);
    uint64_t now_ms = uv_now(log->loop);
    log->timer_due_ms = UINT64_MAX;
    if (log->is_closing) {
        close_now(log);
        return;
    }
    if (log->is_fatal) {
        report_fatal(log);
        replog_requests_deliver(log);
        return;
    }
    replog_requests_expire(log, now_ms);
    if (log->is_waiting)
        maybe_bootstrap(log, now_ms);
    else
        replog_step(log);
}

void replog_arm(struct replog *log, uint64_t due_ms)
{
    if (log->timer_due_ms <= due_ms) return;
    uint64_t now_ms = uv_now(log->loop);
    log->timer_due_ms = due_ms;
    (void)uv_timer_start(&log->timer, on_timer, due_ms > now_ms ? due_ms - now_ms : 0, 0);
}

static void on_ping_timer(uv_timer_t *timer)
{
    struct replog *log = container_of(timer, struct replog, ping_timer);
    if (log->is_closing || log->is_fatal) return;
    if (log->is_waiting) maybe_bootstrap(log, uv_now(log->loop));
    replog_peers_ping(log);
    replog_members_step(log);
}

/* ---- Storage callbacks ---- */

static void on_io_failed(void *self)
{
    struct replog *log = self;
    replog_fail(log, log_io_failure(log->io));
}

static void on_written(void *self, double seconds)
{
    struct replog *log = self;
    if (log->observer.on_fsync != NULL) log->observer.on_fsync(log->observer.self, seconds);
}

/* ---- Opening ---- */

static int check_options(const struct replog_options *o, struct text_builder *why)
{
    bool has_self = false;
    for (size_t i = 0; i < o->peers_count; i++) {
        has_self = has_self || o->peers[i].id == o->id;
        for (size_t k = 0; k < i; k++) {
            if (o->peers[k].id != o->peers[i].id) continue;
            text_append_format(why, "two Raft peers have the id %u", o->peers[i].id);
            return ERR_INVALID;
        }
    }
    const char *problem = NULL;
    if (o->id == 0 || !has_self)
        problem = "this node's id is not among the Raft peers";
    else if (o->peers_count > LIMIT_RAFT_NODES_MAX)
        problem = "too many Raft peers";
    else if (o->peers_count > 1 && o->bind == NULL)
        problem = "a Raft cluster with several nodes needs an address to listen on";
    else if (o->keys == NULL || o->keys->count == 0)
        problem = "a Raft cluster needs a key";
    else if (o->heartbeat_ms == 0 || o->election_ms < 3 * o->heartbeat_ms)
        problem = "the election timeout must be at least three heartbeats";
    else if (o->election_ms > 3600u * 1000u)
        problem = "the election timeout is over an hour";
    if (problem == NULL) return 0;
    text_append_cstr(why, problem);
    return ERR_INVALID;
}

static const char *own_address(const struct replog_options *o)
{
    for (size_t i = 0; i < o->peers_count; i++) {
        if (o->peers[i].id == o->id) return o->peers[i].address == NULL ? "" : o->peers[i].address;
    }
    return "";
}

static struct replog *replog_new(uv_loop_t *loop, const struct replog_options *o)
{
    struct replog *log = mem_zalloc(sizeof *log);
    log->loop = loop;
    log->id = o->id;
    log->election_ms = o->election_ms;
    log->self = o->machine.self;
    log->on_change = o->on_change;
    log->on_applied = o->on_applied;
    log->on_peer_gone = o->on_peer_gone;
    log->on_fatal = o->on_fatal;
    log->observer = o->observer;
    log->seen_role = REPLOG_FOLLOWER;
    replog_requests_init(log);
    return log;
}

static bool on_send(void *self, struct raft_io_send *req, const struct raft_message *message)
{
    struct transport *transport = ((struct replog *)self)->transport;
    if (transport != NULL) transport_send(transport, req, message);
    return transport != NULL;
}

/* A follower rejects heartbeats while it receives a snapshot, which would make libraft restart the transfer. Alter the
 * rejection so that libraft ignores it as stale. Also reset the snapshot timeout while chunks are being sent. */
static void keep_sending_snapshot(struct replog *log, struct raft_message *message)
{
    struct raft *raft = &log->raft;
    if (raft->state != RAFT_LEADER || log->transport == NULL ||
        !transport_is_sending_snapshot(log->transport, message->server_id))
        return;
    const struct raft_server *server = core_rules_server(raft, message->server_id);
    if (server == NULL) return;
    struct raft_progress *progress = &raft->leader_state.progress[server - raft->configuration.servers];
    progress->snapshot_last_send = raft->io->time(raft->io);
    if (message->append_entries_result.rejected == progress->snapshot_index) message->append_entries_result.rejected++;
}

static void on_transport_message(void *self, struct raft_message *message)
{
    struct replog *log = self;
    if (message->type == RAFT_IO_APPEND_ENTRIES_RESULT && message->append_entries_result.rejected != 0)
        keep_sending_snapshot(log, message);
    log_io_receive(log->io, message);
}

static void on_refused(void *self, raft_id peer, const char *why)
{
    (void)self;
    log_event(EVENT_PEER_REJECTED, "peer=%u cause=%s", transport_number(peer), log_quote(why));
}

/* Transfers leadership when the disk is full or failing, while the active segment still has space. */
static void on_disk_pressure(void *self, const char *why)
{
    struct replog *log = self;
    if (why == NULL)
        log_event(EVENT_LOG_FILE_RECOVERED, "directory=%s", log_quote(log->directory.log_path));
    else
        log_event(EVENT_LOG_FILE_FAILED, "cause=%s", log_quote(why));
    if (why != NULL && replog_is_leader(log) && log->raft.configuration.n > 1)
        replog_transfer(log, 0, log->election_ms, NULL, NULL);
}

/* Logs damage found at run time, and its repair. No data is lost (see log_io.h). */
static void on_damage(void *self, const char *reason)
{
    struct replog *log = self;
    if (reason == NULL)
        log_event(EVENT_LOG_REPAIRED, "directory=%s", log_quote(log->directory.log_path));
    else
        log_event(EVENT_LOG_DAMAGED, "directory=%s damage=%s votes=true", log_quote(log->directory.log_path),
                  log_quote(reason));
    /* Append an entry to trigger the snapshot that repairs the damage. */
    if (reason != NULL && replog_is_leader(log)) (void)!replog_barrier(log, log->election_ms, NULL, NULL);
}

static void open_transport(struct replog *log, const struct replog_options *o)
{
    struct transport_options options = {
        .loop = log->loop,
        .bind = o->bind,
        .address = own_address(o),
        .id = log->directory.node,
        .keys = *o->keys,
        .certificates = o->certificates,
        .certificates_self = o->machine.self,
        .idle_timeout_ms = o->election_ms * 2 > REPLOG_SILENCE_MS_MIN ? o->election_ms * 2 : REPLOG_SILENCE_MS_MIN,
        .self = log,
        .greet = replog_members_greet,
        .on_greeting = replog_members_on_greeting,
        .on_response = replog_members_on_response,
        .on_message = on_transport_message,
        .on_link = replog_peers_on_link,
        .on_gone = replog_peers_on_gone,
        .on_refused = on_refused,
    };
    log->transport = transport_open(&options);
    explicit_bzero(&options.keys, sizeof options.keys);
    for (size_t i = 0; i < o->peers_count; i++) {
        const struct replog_peer *peer = &o->peers[i];
        struct replog_wanted *wanted = &log->wanted[peer->id];
        wanted->is_wanted = true;
        mem_replace(&wanted->address, peer->address);
        if (peer->id != o->id) transport_add_peer(log->transport, peer->id, peer->address);
    }
}

int replog_listen(struct replog *log, struct text_builder *why)
{
    return transport_listen(log->transport, why);
}

static int open_core(struct replog *log, const struct replog_options *o, struct text_builder *why)
{
    struct log_io_options io = {
        .loop = log->loop,
        .directory = log->directory.log_path,
        .is_new = log->directory.is_new,
        .has_others = o->peers_count > 1 || o->is_joining,
        .file_bytes = o->log_file_bytes,
        .check_ms = o->check_ms == 0 ? CHECK_MS : o->check_ms,
        .seed = o->seed,
        .self = log,
        .send = on_send,
        .on_message = replog_peers_on_message,
        .on_step = replog_step,
        .on_fail = on_io_failed,
        .on_written = on_written,
        .on_disk_pressure = on_disk_pressure,
        .on_damage = on_damage,
    };
    int rc = log_io_open(&log->io, &io, why);
    if (rc != 0) return rc;
    machine_glue_init(&log->glue, &log->raft, &o->machine, &log->observer);
    rc = raft_init(&log->raft, log_io_raft_io(log->io), &log->glue.fsm, log->directory.node, own_address(o));
    if (rc != 0) {
        text_append_format(why, "the log in %s cannot be opened: %s", log->directory.path, log->raft.io->errmsg);
        if (rc == RAFT_CORRUPT && io.has_others)
            text_append_cstr(why,
                             "; empty the directory so that this coordinator can copy the log from the other members");
        return rc == RAFT_CORRUPT || rc == RAFT_MALFORMED ? ERR_CORRUPT : ERR_IO;
    }
    raft_set_election_timeout(&log->raft, o->election_ms);
    raft_set_heartbeat_timeout(&log->raft, o->heartbeat_ms);
    raft_set_pre_vote(&log->raft, true);
    raft_set_install_snapshot_timeout(&log->raft, REPLOG_INSTALL_TIMEOUT_MS);
    uint32_t threshold = o->snapshot_threshold == 0 ? REPLOG_SNAPSHOT_THRESHOLD : o->snapshot_threshold;
    raft_set_snapshot_threshold(&log->raft, threshold);
    raft_set_snapshot_trailing(&log->raft, threshold < REPLOG_SNAPSHOT_TRAILING ? threshold : REPLOG_SNAPSHOT_TRAILING);
    return 0;
}

/* Bootstraps a single-node cluster. The other initial members are added afterwards. */
static int bootstrap_cluster(struct replog *log, struct text_builder *why)
{
    struct raft_configuration configuration = configuration_of_one(log->directory.node, log->raft.address);
    int rc = raft_bootstrap(&log->raft, &configuration);
    raft_configuration_close(&configuration);
    if (rc != 0)
        text_append_format(why, "the log in %s cannot be initialized: %s", log->directory.path, log->raft.io->errmsg);
    for (uint32_t number = 1; number <= LIMIT_RAFT_NODES_MAX; number++)
        log->bootstrap_size += log->wanted[number].is_wanted;
    return rc == 0 ? 0 : ERR_IO;
}

static int start(struct replog *log, struct text_builder *why)
{
    int rc = log->directory.is_new ? directory_mark_used(&log->directory, why) : 0;
    if (rc != 0) return rc;
    rc = raft_start(&log->raft);
    if (rc == 0 && !log->is_fatal) return 0;
    const char *detail = log->raft.io->errmsg[0] != '\0' ? log->raft.io->errmsg : raft_strerror(rc);
    if (log->glue.failure != 0) detail = "its snapshot is incompatible with this state machine";
    text_append_format(why, "the log in %s is damaged and cannot be used: %s", log->directory.path, detail);
    return rc == RAFT_CORRUPT || rc == RAFT_MALFORMED || log->glue.failure != 0 ? ERR_CORRUPT : ERR_IO;
}

/* Logs any damage found at startup, and whether the node may vote before it has caught up. */
static void log_startup_damage(struct replog *log)
{
    OWNED(text_builder) reason = {0};
    bool votes = log_io_explain(log->io, &reason);
    if (reason.length > 0)
        log_event(EVENT_LOG_DAMAGED, "directory=%s damage=%s votes=%s", log_quote(log->directory.log_path),
                  log_quote(text_builder_cstr(&reason)), votes ? "true" : "false");
}

static void start_timers(struct replog *log)
{
    uint32_t ping_ms = log->election_ms / 2;
    if (ping_ms < PING_MS_MIN) ping_ms = PING_MS_MIN;
    if (ping_ms > PING_MS_MAX) ping_ms = PING_MS_MAX;
    (void)uv_timer_start(&log->ping_timer, on_ping_timer, 1, ping_ms);
    log->is_started = true;
    log->seen_applied = applied_index(log);
    replog_arm(log, uv_now(log->loop));
}

/* Starts libraft with a new cluster if `should_bootstrap` is set, and otherwise with the stored configuration. A node
 * without a configuration waits to be added. */
static int start_core(struct replog *log, bool should_bootstrap, struct text_builder *why)
{
    int rc = should_bootstrap ? bootstrap_cluster(log, why) : 0;
    if (rc == 0) rc = start(log, why);
    if (rc != 0) return rc;
    log->is_waiting = false;
    log->waiting_since_ms = uv_now(log->loop);
    log_startup_damage(log);
    return log->raft.configuration.n > 1 ? replog_listen(log, why) : 0;
}

/* Only the initial member with the lowest number may bootstrap, which prevents two separate clusters. */
static bool is_first(const struct replog *log)
{
    for (uint32_t number = 1; number < log->id; number++)
        if (log->wanted[number].is_wanted) return false;
    return true;
}

static void maybe_bootstrap(struct replog *log, uint64_t now_ms)
{
    OWNED(text_builder) why = {0};
    enum replog_startup_action action = replog_members_startup_action(log, now_ms);
    if (action == REPLOG_WAIT) return;
    if (start_core(log, action == REPLOG_BOOTSTRAP, &why) != 0) replog_fail(log, text_builder_cstr(&why));
    replog_step(log);
}

static void init_timers(struct replog *log)
{
    (void)uv_timer_init(log->loop, &log->timer);
    (void)uv_timer_init(log->loop, &log->ping_timer);
    failover_init(&log->failover, log->loop, &log->raft, log->io);
}

static void replog_free(struct replog *log)
{
    log_io_free(log->io);
    directory_close(&log->directory);
    for (uint32_t number = 1; number <= LIMIT_RAFT_NODES_MAX; number++) free(log->wanted[number].address);
    free(log);
}

/* Allocator that zeroes memory for libraft. libraft leaves barriers and configuration padding uninitialized, which
 * would leak heap contents to disk and to peers. */
static void *heap_malloc(void *data, size_t size)
{
    return (void)data, calloc(1, size);
}
static void heap_free(void *data, void *memory)
{
    (void)data, free(memory);
}
static void *heap_calloc(void *data, size_t count, size_t size)
{
    return (void)data, calloc(count, size);
}
static void *heap_realloc(void *data, void *memory, size_t size)
{
    return (void)data, realloc(memory, size);
}
static void *heap_aligned(void *data, size_t alignment, size_t size)
{
    return (void)data, aligned_alloc(alignment, size);
}
static void heap_aligned_free(void *data, size_t alignment, void *memory)
{
    (void)data, (void)alignment, free(memory);
}

/* Installs the allocator before main, because recovery and restore write a log without calling replog_open. */
__attribute__((constructor)) static void install_zeroing_allocator(void)
{
    static struct raft_heap heap = {NULL,         heap_malloc,  heap_free,        heap_calloc,
                                    heap_realloc, heap_aligned, heap_aligned_free};
    raft_heap_set(&heap);
}

int replog_open(struct replog **out, uv_loop_t *loop, const struct replog_options *options, struct text_builder *why)
{
    int rc = check_options(options, why);
    if (rc != 0) return rc;
    (void)setenv("UV_THREADPOOL_SIZE", POOL_THREADS, 0);
    struct replog *log = replog_new(loop, options);
    rc = directory_open(&log->directory, options->directory, options->id, why);
    if (rc != 0) goto fail;
    rc = open_core(log, options, why);
    if (rc != 0) goto fail;
    init_timers(log);
    open_transport(log, options);
    bool is_blank = log_io_is_blank(log->io), is_alone = options->peers_count == 1 && !options->is_joining;
    if (!is_alone) rc = replog_listen(log, why);
    log->is_waiting = is_blank && !is_alone && !options->is_joining && is_first(log);
    log->waiting_since_ms = uv_now(loop);
    if (rc == 0 && !log->is_waiting) rc = start_core(log, is_blank && is_alone, why);
    if (rc != 0) {
        log->is_closing = true;
        close_now(log); /* The log frees itself once the loop has closed its handles. */
        return rc;
    }
    start_timers(log);
    *out = log;
    return 0;
fail:
    replog_free(log);
    return rc;
}

/* ---- Closing ---- */

static void on_timer_closed(uv_handle_t *handle)
{
    struct replog *log = handle->data;
    void (*on_closed)(void *arg) = log->on_closed;
    void *arg = log->on_closed_arg;
    if (--log->open_timers > 0) return;
    replog_free(log);
    if (on_closed != NULL) on_closed(arg);
}

static void on_core_closed(struct raft *raft)
{
    struct replog *log = container_of(raft, struct replog, raft);
    uv_timer_t *timers[] = {&log->timer, &log->ping_timer, &log->failover.timer};
    log->open_timers = ARRAY_COUNT(timers);
    for (size_t i = 0; i < ARRAY_COUNT(timers); i++) {
        timers[i]->data = log;
        uv_close((uv_handle_t *)timers[i], on_timer_closed);
    }
}

/* libraft is closed after the transport because all of its send callbacks must have run first. */
static void on_transport_closed(void *arg)
{
    struct replog *log = arg;
    raft_close(&log->raft, on_core_closed);
}

static void close_now(struct replog *log)
{
    replog_requests_expire(log, UINT64_MAX);
    log->transfer.deadline_ms = 0;
    replog_requests_deliver(log);
    replog_transfer_step(log, uv_now(log->loop));
    (void)uv_timer_stop(&log->ping_timer);
    (void)uv_timer_stop(&log->failover.timer);
    struct transport *transport = log->transport;
    log->transport = NULL;
    if (transport == NULL)
        on_transport_closed(log);
    else
        transport_close(transport, on_transport_closed, log);
}

void replog_close(struct replog *log, void (*on_closed)(void *arg), void *arg)
{
    if (log == NULL) {
        if (on_closed != NULL) on_closed(arg);
        return;
    }
    INVARIANT(!log->is_closing);
    log->is_closing = true;
    log->on_closed = on_closed;
    log->on_closed_arg = arg;
    log->timer_due_ms = UINT64_MAX;
    replog_arm(log, 0);
}

void replog_set_keys(struct replog *log, const struct tls_keys *keys)
{
    if (log->transport != NULL) transport_set_keys(log->transport, keys);
}

/* ---- Status ---- */

void replog_status(const struct replog *log, struct replog_status *out)
{
    /* libraft's getters take a non-const pointer but do not write. */
    struct raft *raft = (struct raft *)(uintptr_t)&log->raft;
    *out = (struct replog_status){
        .id = log->id,
        .role = current_role(log),
        .leader_id = current_leader(log),
        .term = raft->current_term,
        .commit_index = raft->commit_index,
        .applied_index = applied_index(log),
        .last_log_index = raft_last_index(raft),
        .snapshot_index = raft->log.snapshot.last_index,
        .leader_changes = log->leader_changes,
        .is_caught_up = log->is_caught_up,
        .is_damaged = log_io_is_damaged(log->io),
    };
    out->applied_term = core_rules_term_of(&log->raft, out->applied_index);
    if (core_rules_leader(&log->raft) != 0)
        out->leader_silent_ms = raft->io->time(raft->io) - raft->election_timer_start;
    for (unsigned i = 0; i < raft->configuration.n && out->voters_count < LIMIT_RAFT_NODES_MAX; i++) {
        if (raft->configuration.servers[i].role != RAFT_VOTER) continue;
        out->voters[out->voters_count++] = transport_number(raft->configuration.servers[i].id);
    }
}
