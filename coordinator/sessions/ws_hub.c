#include "coordinator/sessions/ws_hub.h"

#include "common/base/clock.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "coordinator/control/liveness.h"
#include "coordinator/sessions/push.h"
#include "coordinator/sessions/telemetry.h"
#include "coordinator/sessions/ws_join.h"

#define JOIN_RETRY_MS 50u
#define PUSH_UNSENT_BYTES_MAX 65536u      /* a worker that takes no more gets its orders when it does: they are only the newest then */
#define SESSION_MAX (UINT64_C(1) << 53)
#define ELECTIONS_MAX 6u                     /* election timeouts without a leader: an election begins within two, and its second attempt rarely fails */

enum ws_phase {
    WS_NEW,                            /* no Identify yet */
    WS_PENDING,                        /* identified; the state does not name the session yet */
    WS_JOINED,                         /* the state names it */
    WS_ENDED                           /* closed by us or by the peer; waits for on_close */
};

struct ws_session {
    struct list node;                  /* in hub->sessions */
    struct ws_hub *hub;
    struct websocket *socket;          /* NULL after on_close, or in REST mode */
    struct websocket_handler handler;
    enum ws_phase phase;
    char *key;                         /* of the handshake, "" if there was none */
    char *worker_id;                   /* NULL before Identify */
    uint64_t session;                  /* minted here; 0 before Identify */
    uint64_t previous_session;         /* the one here that it replaces, until it has joined; 0: none */
    uint64_t incarnation;
    uint64_t opened_ms;
    uint64_t sent_ms;                  /* last message to the worker */
    uint64_t told_members;             /* hash of the addresses that it knows */
    struct command *join;              /* to be proposed; NULL when that is done */
    bool is_join_in_flight;
    uint64_t join_retry_ms;            /* not before */
    bool is_suspect;                   /* the leader was told of this silence */
    struct push push;
};

struct ws_hub {
    const struct backend *backend;
    struct leader_rpc *leader_rpc;
    struct reports *reports;
    uint64_t ping_interval_ms;
    uint64_t heartbeat_interval_ms;
    uint64_t election_ms;
    uint64_t leader_known_ms;          /* when one was known last; */
    uint64_t leader_heard_ms;          /* and when it had been heard. Who stood still still knows a leader, but has not heard it */
    struct rng rng;
    void *self;
    void (*on_change)(void *self);
    struct list sessions;              /* every socket */
    struct map by_worker;              /* worker id -> its newest identified session here */
    struct map rest;                   /* worker id -> struct rest_session */
    struct net_timer *tick;
    uint32_t connections;
    bool is_stopping;
};

struct rest_session {                    /* a worker that has no WebSocket */
    char *worker_id;
    uint64_t session;
};

static struct liveness *liveness_of(const struct ws_hub *hub)
{
    const struct backend *backend = hub->backend;
    return backend->liveness(backend->self);
}

static void tell_closed(struct ws_hub *hub, const char *worker_id, uint64_t session, enum worker_reason cause)
{
    if (hub->is_stopping) return;                                  /* we leave, not they */
    liveness_closed(liveness_of(hub), worker_id, session, hub->backend->node_id, cause, clock_monotonic_ms());
    leader_rpc_tell_closed(hub->leader_rpc, worker_id, session, cause);
    hub->on_change(hub->self);
}

/* ---- is there a leader? ---- */
static void look_for_leader(struct ws_hub *hub, uint64_t now)
{
    struct replog_status status = backend_status(hub->backend);
    if (status.leader_id == 0) return;
    hub->leader_known_ms = now;
    hub->leader_heard_ms = now - status.leader_silent_ms;
}

bool ws_hub_can_confirm(const struct ws_hub *hub)
{
    return clock_monotonic_ms() - hub->leader_heard_ms <= hub->election_ms;
}

bool ws_hub_is_leaderless(const struct ws_hub *hub)
{
    return clock_monotonic_ms() - hub->leader_known_ms > ELECTIONS_MAX * hub->election_ms;
}

/* ---- messages to a worker ---- */
static void session_end(struct ws_session *s, unsigned code, enum worker_reason cause, const char *message);

static void session_send_text(void *arg, struct text message)
{
    struct ws_session *s = arg;
    if (s->socket == NULL || s->phase == WS_ENDED) return;
    s->sent_ms = clock_monotonic_ms();
    if (websocket_send(s->socket, message) == ERR_FULL)    /* it does not read: it gets everything anew when it comes back */
        session_end(s, WS_CLOSE_GOING_AWAY, WORKER_REASON_CLOSED, "The connection does not take what is sent");
}

static void session_send(struct ws_session *s, const struct ws_frame *frame)
{
    OWNED(text_builder) message = { 0 };
    ws_frame_write(&message, frame);
    session_send_text(s, text_builder_view(&message));
}

static void session_error(struct ws_session *s, const char *code, const char *format, ...) PRINTF_LIKE(3, 4);
static void session_error(struct ws_session *s, const char *code, const char *format, ...)
{
    OWNED(text_builder) message = { 0 };
    va_list args;
    va_start(args, format);
    text_append_format_list(&message, format, args);
    va_end(args);
    session_send(s, &(struct ws_frame){ .kind = WS_FRAME_ERROR, .error = { .message = text_builder_cstr(&message), .code = code } });
}

/* ---- the end of a session ---- */
/* The session stops to count, whatever its socket still does: nobody holds it any more. False: nothing else follows for its worker. */
static bool session_detach(struct ws_session *s, const char *cause)
{
    struct ws_hub *hub = s->hub;
    enum ws_phase phase = s->phase;
    s->phase = WS_ENDED;
    leader_rpc_forget(hub->leader_rpc, s);
    liveness_released(liveness_of(hub), s->session, clock_monotonic_ms());
    if (phase != WS_PENDING && phase != WS_JOINED) return false;
    hub->connections--;
    log_event(EVENT_WORKER_DISCONNECTED, "worker=%s cause=%s", s->worker_id, cause);
    if (map_get_cstr(&hub->by_worker, s->worker_id) != s) return false;        /* its successor here answers for it, see previous_session */
    (void)map_remove_cstr(&hub->by_worker, s->worker_id);
    return true;
}

static void session_lapse(struct ws_session *s, enum worker_reason cause)
{
    struct ws_hub *hub = s->hub;
    if (!session_detach(s, cause == WORKER_REASON_NONE ? "superseded" : worker_reason_name(cause)) || cause == WORKER_REASON_NONE) return;
    reports_forget_worker(hub->reports, s->worker_id);
    tell_closed(hub, s->worker_id, s->session, cause);
    if (s->previous_session != 0) tell_closed(hub, s->worker_id, s->previous_session, cause);
}

/* The worker lives on: it has the grace to appear elsewhere. */
static void session_release(struct ws_session *s, const char *cause)
{
    struct ws_hub *hub = s->hub;
    if (!session_detach(s, cause)) return;
    reports_forget_worker(hub->reports, s->worker_id);
    hub->on_change(hub->self);
}

static void session_hang_up(struct ws_session *s, unsigned code, const char *message, bool is_silent)
{
    OWNED(text_builder) bye = { 0 };
    struct ws_frame frame = { .kind = WS_FRAME_BYE, .bye = { .code = code, .message = message } };
    ws_frame_write(&bye, &frame);
    int rc = websocket_send(s->socket, text_builder_view(&bye));
    if (rc == 0 && !is_silent)
        websocket_close(s->socket, code, message);
    else
        websocket_abort(s->socket);                                /* half-open or full: nothing would arrive */
}

static void session_end(struct ws_session *s, unsigned code, enum worker_reason cause, const char *message)
{
    if (s->phase == WS_ENDED) return;
    session_hang_up(s, code, message, cause == WORKER_REASON_PONG_TIMEOUT);
    session_lapse(s, cause);
}

static void session_send_away(struct ws_session *s)
{
    session_hang_up(s, WS_CLOSE_GOING_AWAY, "The coordinator knows no leader", false);
    session_release(s, "no_leader");
}

static void on_close(void *self, struct websocket *socket, unsigned code, unsigned http_status, const char *reason)
{
    struct ws_session *s = self;
    (void)socket, (void)http_status, (void)reason;
    s->socket = NULL;
    bool said_goodbye = code == WS_CLOSE_GOING_AWAY;
    if (code == WS_CLOSE_MOVED && s->phase != WS_ENDED) session_release(s, "moved");
    else if (s->phase != WS_ENDED) session_lapse(s, said_goodbye ? WORKER_REASON_CLOSED : liveness_cause_of_end(liveness_of(s->hub), s->session));
    list_remove(&s->node);
    command_free(s->join);
    push_free(&s->push);
    free(s->worker_id);
    if (s->key != NULL) explicit_bzero(s->key, strlen(s->key));
    free(s->key);
    free(s);
}

/* ---- Identify ---- */
static void send_stale(struct ws_session *s, uint64_t incarnation)
{
    session_send(s, &(struct ws_frame){ .kind = WS_FRAME_ERROR, .error = { .message = "A newer process runs with this worker id",
                                                                               .code = "stale_incarnation", .incarnation = incarnation } });
    session_end(s, WS_CLOSE_SUPERSEDED, WORKER_REASON_NONE, "A newer process runs with this worker id");
}

static void send_superseded(struct ws_session *s)
{
    session_error(s, "superseded", "The worker identified with a newer connection");
    session_end(s, WS_CLOSE_SUPERSEDED, WORKER_REASON_NONE, "The worker identified with a newer connection");
}

static void send_deleted(struct ws_session *s)
{
    session_error(s, "worker_deleted", "The worker was deleted from the cluster");
    session_end(s, WS_CLOSE_DELETED, WORKER_REASON_NONE, "The worker was deleted from the cluster");
}

const char *ws_hub_refusal(const struct ws_hub *hub, const struct wire_identity *identity, struct text_builder *why)
{
    struct join_facts facts = { .keys = &hub->backend->keys, .control = backend_control(hub->backend), .liveness = liveness_of(hub),
                                .wall_ms = clock_wall_ms(), .now_ms = clock_monotonic_ms() };
    return join_refusal(identity, &facts, why);
}

/* What is wrong in the message itself leaves the connection open. */
static bool is_welcome(struct ws_session *s, const struct wire_identity *identity)
{
    OWNED(text_builder) why = { 0 };
    const char *code = ws_hub_refusal(s->hub, identity, &why);
    if (code == NULL) return true;
    if (strcmp(code, "invalid_request") == 0) {
        session_error(s, code, "Invalid message: %s", text_builder_cstr(&why));
    } else {
        session_error(s, code, "%s", text_builder_cstr(&why));
        session_end(s, WS_CLOSE_REFUSED, s->phase == WS_NEW ? WORKER_REASON_NONE : WORKER_REASON_CLOSED, "The worker is not let in");
    }
    return false;
}

static uint64_t members_hash(const struct ws_hub *hub)
{
    const struct control *control = backend_control(hub->backend);
    uint64_t hash = BYTES_HASH_SEED;
    for (uint32_t i = 0; i < control->members_count; i++) {
        const char *address = control->members[i].address;
        if (address != NULL) hash = bytes_hash(hash, address, strlen(address) + 1);
    }
    return hash;
}

static void send_ack(struct ws_session *s)
{
    OWNED(arena) arena = { 0 };
    struct ws_frame frame = { .kind = WS_FRAME_IDENTIFY_ACK };
    ws_hub_welcome(s->hub, control_worker(backend_control(s->hub->backend), s->worker_id), &arena, &frame.identify_ack);
    s->told_members = members_hash(s->hub);
    session_send(s, &frame);
}

/* False: a process with a higher incarnation is known. */
static bool is_newest_process(struct ws_session *s, const struct wire_identity *identity)
{
    const struct worker *worker = control_worker(backend_control(s->hub->backend), identity->worker_id);
    const struct ws_session *here = map_get_cstr(&s->hub->by_worker, identity->worker_id);
    uint64_t known = worker == NULL ? 0 : worker->incarnation;
    if (here != NULL && here->incarnation > known) known = here->incarnation;
    if (identity->incarnation == 0 || identity->incarnation >= known) return true;
    send_stale(s, known);
    return false;
}

static void session_start(struct ws_session *s, const struct wire_identity *identity)
{
    struct ws_hub *hub = s->hub;
    s->worker_id = mem_strdup(identity->worker_id);
    s->session = ws_hub_mint_session(hub);
    s->phase = WS_PENDING;
    hub->connections++;
    struct ws_session *previous = map_put_cstr(&hub->by_worker, s->worker_id, s);
    if (previous != NULL) s->previous_session = previous->session;
    log_event(EVENT_WORKER_IDENTIFIED, "worker=%s peer=%s", s->worker_id, websocket_peer(s->socket));
}

static void session_identify(struct ws_session *s, struct wire_identity *identity)
{
    struct ws_hub *hub = s->hub;
    if (identity->api_key[0] == '\0') identity->api_key = s->key;
    if (!is_welcome(s, identity)) return;
    if (s->phase != WS_NEW && strcmp(s->worker_id, identity->worker_id) != 0) {
        session_error(s, "invalid_request", "Invalid message: this connection is that of worker %s", s->worker_id);
        return;
    }
    if (!is_newest_process(s, identity)) return;
    if (s->phase == WS_NEW) session_start(s, identity);
    s->incarnation = identity->incarnation;
    command_free(s->join);
    s->join = join_command(identity, &(struct join){ .node = hub->backend->node_id, .wall_ms = clock_wall_ms(), .session = s->session,
                                                     .transport = TRANSPORT_WS });
    uint64_t now = clock_monotonic_ms();
    liveness_opened(liveness_of(hub), s->worker_id, s->session, hub->backend->node_id, TRANSPORT_WS, now);
    for (uint32_t i = 0; i < identity->running_count; i++) {
        push_claim(&s->push, identity->running[i].pipeline_id, identity->running[i].epoch);
        reports_take(hub->reports, s->worker_id, s->session, &identity->running[i], now);
    }
    send_ack(s);
    hub->on_change(hub->self);
}

/* ---- registration ---- */
static void on_joined(void *arg, int status, int result)
{
    struct ws_session *s = arg;
    s->is_join_in_flight = false;
    s->join_retry_ms = clock_monotonic_ms() + JOIN_RETRY_MS;
    if (status != 0 || s->phase == WS_ENDED) return;
    const struct worker *worker = control_worker(backend_control(s->hub->backend), s->worker_id);
    command_free(s->join);
    s->join = NULL;
    switch (result) {
    case 0: return;
    case ERR_REFUSED: send_deleted(s); return;
    case ERR_STALE:
        if (worker != NULL && worker->incarnation > s->incarnation) send_stale(s, worker->incarnation);
        else send_superseded(s);
        return;
    default:
        session_error(s, "overloaded", "The cluster takes no more workers: %s", err_text(result));
        session_end(s, WS_CLOSE_REFUSED, WORKER_REASON_NONE, "The cluster takes no more workers");
    }
}

static struct command *command_copy(const struct command *command)
{
    OWNED(bytes_buffer) encoded = { 0 };
    struct command *copy = NULL;
    command_encode(command, &encoded);
    INVARIANT(command_decode(&copy, bytes_buffer_view(&encoded)) == 0);
    return copy;
}

/* The worker will never hear of it, so this is said for it. */
static void on_left_out(void *arg, const struct run_assignment *assignment)
{
    const struct ws_session *s = arg;
    struct run_report report = { .pipeline_id = assignment->pipeline_id, .epoch = assignment->epoch, .state = RUN_FAILED,
                                  .error = "its program and connectors are over 1 MiB, more than a message to a worker may have" };
    reports_take(s->hub->reports, s->worker_id, s->session, &report, clock_monotonic_ms());
}

static void session_step(struct ws_session *s, uint64_t members, uint64_t now)
{
    const struct worker *worker = control_worker(backend_control(s->hub->backend), s->worker_id);
    bool is_named = worker != NULL && worker->session == s->session;
    bool is_newest_here = map_get_cstr(&s->hub->by_worker, s->worker_id) == s;
    if (s->phase == WS_JOINED && worker == NULL) {
        send_deleted(s);
        return;
    }
    bool was_lost = worker != NULL && worker->superseded_session == s->session;        /* before anybody here saw it joined */
    if (!is_named && (s->phase == WS_JOINED || was_lost || !is_newest_here)) {
        send_superseded(s);
        return;
    }
    if (is_named) {
        s->phase = WS_JOINED;
        s->previous_session = 0;
        if (s->told_members != members) send_ack(s);
    }
    if (s->join != NULL && !s->is_join_in_flight && now >= s->join_retry_ms) {
        s->is_join_in_flight = true;
        leader_rpc_propose(s->hub->leader_rpc, command_copy(s->join), on_joined, s);
    }
    if (is_named && ws_hub_can_confirm(s->hub) && websocket_unsent_bytes(s->socket) <= PUSH_UNSENT_BYTES_MAX)
        push_step(&s->push, backend_control(s->hub->backend), worker,
                  &(struct ws_desired_sink){ .arg = s, .send = session_send_text, .left_out = on_left_out });
}

void ws_hub_wake(struct ws_hub *hub)
{
    uint64_t now = clock_monotonic_ms();
    if (hub->is_stopping) return;
    look_for_leader(hub, now);
    uint64_t members = members_hash(hub);
    LIST_EACH(node, &hub->sessions) {
        struct ws_session *s = container_of(node, struct ws_session, node);
        if (s->phase == WS_PENDING || s->phase == WS_JOINED) session_step(s, members, now);
    }
    reports_wake(hub->reports, now);
}

/* ---- silence ---- */
static void on_proposed(void *arg, int status, int result) { (void)arg, (void)status, (void)result; }

/* Once: if that is lost, the worker is given up a little later. */
static void session_suspect(struct ws_session *s, uint64_t now)
{
    const struct control *control = backend_control(s->hub->backend);
    bool was_suspect = s->is_suspect;
    s->is_suspect = s->phase == WS_JOINED && liveness_own_is_suspect(liveness_of(s->hub), s->session, now);
    if (!s->is_suspect || was_suspect) return;
    const struct worker *worker = control_worker(control, s->worker_id);
    if (worker == NULL || !worker_is_half_of_a_pair(worker)) return;
    struct command *command = command_new(COMMAND_WORKER_SILENT, clock_wall_ms(), s->hub->backend->node_id);
    command->worker_silent = (struct command_worker_silent){ .id = command_text(command, text_of(s->worker_id)), .session = s->session,
                                                             .seed = ws_hub_mint_session(s->hub) };
    leader_rpc_propose(s->hub->leader_rpc, command, on_proposed, s);
}

static void session_check(struct ws_session *s, uint64_t now)
{
    if (s->phase == WS_ENDED) return;
    if (ws_hub_is_leaderless(s->hub)) {
        session_send_away(s);
        return;
    }
    if (s->phase == WS_NEW) {
        if (now - s->opened_ms >= WS_IDENTIFY_TIMEOUT_MS) session_end(s, WS_CLOSE_REFUSED, WORKER_REASON_NONE, "No Identify in time");
        return;
    }
    struct liveness *seen = liveness_of(s->hub);
    if (liveness_session(seen, s->session) == NULL)        /* the state did not name it yet when it was tidied up */
        liveness_opened(seen, s->worker_id, s->session, s->hub->backend->node_id, TRANSPORT_WS, now);
    enum worker_reason cause = liveness_own_overdue(seen, s->session, now);
    if (cause != WORKER_REASON_NONE) {
        session_end(s, WS_CLOSE_GOING_AWAY, cause, "Nothing was heard for too long");
        return;
    }
    session_suspect(s, now);
    if (now - s->sent_ms >= s->hub->ping_interval_ms) session_send(s, &(struct ws_frame){ .kind = WS_FRAME_PING });
}

static void rest_session_free(struct ws_hub *hub, struct rest_session *rest)
{
    (void)map_remove_cstr(&hub->rest, rest->worker_id);
    free(rest->worker_id);
    free(rest);
}

static void rest_check(struct ws_hub *hub, struct rest_session *rest, uint64_t now)
{
    const struct worker *worker = control_worker(backend_control(hub->backend), rest->worker_id);
    const struct liveness_session *seen = liveness_session(liveness_of(hub), rest->session);
    bool is_replaced = worker != NULL && worker->session != rest->session && (seen == NULL || now - seen->since_ms > WS_IDENTIFY_TIMEOUT_MS);
    bool is_sent_away = ws_hub_is_leaderless(hub);
    enum worker_reason cause = seen == NULL || is_sent_away ? WORKER_REASON_NONE : liveness_own_overdue(liveness_of(hub), rest->session, now);
    if (cause != WORKER_REASON_NONE) {
        reports_forget_worker(hub->reports, rest->worker_id);
        tell_closed(hub, rest->worker_id, rest->session, cause);
    }
    if (cause == WORKER_REASON_NONE && !is_replaced && !is_sent_away) return;
    liveness_released(liveness_of(hub), rest->session, now);
    rest_session_free(hub, rest);
}

static void on_tick(void *arg)
{
    struct ws_hub *hub = arg;
    uint64_t now = clock_monotonic_ms();
    if (hub->is_stopping) return;
    look_for_leader(hub, now);
    liveness_look(liveness_of(hub), now);
    LIST_EACH(node, &hub->sessions) session_check(container_of(node, struct ws_session, node), now);
    MAP_EACH(entry, &hub->rest) rest_check(hub, entry->value, now);
}

/* ---- messages of a worker ---- */
static void on_heartbeat(struct ws_session *s, const struct wire_heartbeat *heartbeat)
{
    uint64_t now = clock_monotonic_ms();
    liveness_heartbeat(liveness_of(s->hub), s->session, heartbeat->events_processed, heartbeat->pipelines_running, now);
    liveness_memory(liveness_of(s->hub), s->session, wire_memory_is_short(heartbeat->memory_used_bytes, heartbeat->memory_limit_bytes));
    telemetry_heartbeat(s->hub->backend->telemetry, s->worker_id, s->hub->backend->node_id, heartbeat, now);
    if (heartbeat->has_desired_index) push_heartbeat(&s->push, heartbeat->desired_index);
    session_send(s, &(struct ws_frame){ .kind = WS_FRAME_HEARTBEAT_ACK });
}

static void on_first_frame(struct ws_session *s, struct ws_frame *frame)
{
    switch (frame->kind) {
    case WS_FRAME_IDENTIFY: session_identify(s, &frame->identify); return;
    case WS_FRAME_HEARTBEAT: session_error(s, "identify_first", "Must identify before sending heartbeats"); return;
    case WS_FRAME_REPORT: session_error(s, "identify_first", "Must identify before sending reports"); return;
    case WS_FRAME_PING: session_send(s, &(struct ws_frame){ .kind = WS_FRAME_PONG }); return;
    default: return;                                       /* what only a coordinator sends, or a newer version */
    }
}

/* Its process was asked to end: it waits a while for others to take over. The next process of that name is not drained. */
static void drain(struct ws_session *s)
{
    struct command *command = command_new(COMMAND_WORKER_DRAINING, clock_wall_ms(), s->hub->backend->node_id);
    command->worker_draining.id = command_text(command, text_of(s->worker_id));
    command->worker_draining.reason = WORKER_REASON_DRAIN;
    leader_rpc_propose(s->hub->leader_rpc, command, on_proposed, s);
}

static void on_frame(struct ws_session *s, struct ws_frame *frame)
{
    switch (frame->kind) {
    case WS_FRAME_IDENTIFY: session_identify(s, &frame->identify); return;
    case WS_FRAME_HEARTBEAT: on_heartbeat(s, &frame->heartbeat); return;
    case WS_FRAME_PING: session_send(s, &(struct ws_frame){ .kind = WS_FRAME_PONG }); return;
    case WS_FRAME_REPORT:
        reports_take(s->hub->reports, s->worker_id, s->session, &frame->report, clock_monotonic_ms());
        s->hub->backend->wake(s->hub->backend->self);
        return;
    case WS_FRAME_LEAVING: drain(s); return;
    default: return;
    }
}

static void on_message(void *self, struct websocket *socket, struct text message)
{
    struct ws_session *s = self;
    OWNED(arena) arena = { 0 };
    OWNED(text_builder) why = { 0 };
    struct ws_frame frame;
    (void)socket;
    if (s->phase == WS_ENDED) return;
    if (s->session != 0) liveness_heard(liveness_of(s->hub), s->session, clock_monotonic_ms());
    int rc = ws_frame_read(&frame, &arena, message, &why);
    if (rc != 0)
        session_error(s, rc == ERR_PARSE ? "malformed_json" : "invalid_request", "Invalid message: %s", text_builder_cstr(&why));
    else if (s->phase == WS_NEW)
        on_first_frame(s, &frame);
    else
        on_frame(s, &frame);
}

/* ---- a socket comes ---- */
void ws_hub_accept(struct ws_hub *hub, struct http_request *http, struct text key)
{
    struct ws_session *s = mem_zalloc(sizeof *s);
    s->hub = hub;
    s->key = mem_strndup(key.data == NULL ? "" : key.data, key.length);
    s->opened_ms = s->sent_ms = clock_monotonic_ms();
    s->handler = (struct websocket_handler){ .self = s, .on_message = on_message, .on_close = on_close };
    list_append(&hub->sessions, &s->node);
    s->socket = http_upgrade(http, &s->handler);
    websocket_set_patience(s->socket, liveness_of(hub)->options.silence_ms);
}

/* ---- REST ---- */
uint64_t ws_hub_mint_session(struct ws_hub *hub)
{
    return 1 + rng_below(&hub->rng, SESSION_MAX - 1);        /* exact as a JSON number */
}

static void rest_hold(struct ws_hub *hub, const char *worker_id, uint64_t session, uint64_t now)
{
    struct rest_session *rest = map_get_cstr(&hub->rest, worker_id);
    if (rest == NULL) {
        rest = mem_zalloc(sizeof *rest);
        rest->worker_id = mem_strdup(worker_id);
        (void)map_put_cstr(&hub->rest, worker_id, rest);
    }
    rest->session = session;
    const struct liveness_session *seen = liveness_session(liveness_of(hub), session);
    if (seen == NULL || seen->holding != LIVENESS_HELD || seen->node != hub->backend->node_id)
        liveness_opened(liveness_of(hub), worker_id, session, hub->backend->node_id, TRANSPORT_REST, now);
}

void ws_hub_rest_join(struct ws_hub *hub, const struct wire_identity *identity, uint64_t session, leader_rpc_done_fn done, void *arg)
{
    rest_hold(hub, identity->worker_id, session, clock_monotonic_ms());
    struct command *command = join_command(identity, &(struct join){ .node = hub->backend->node_id, .wall_ms = clock_wall_ms(),
                                                                     .session = session, .transport = TRANSPORT_REST });
    leader_rpc_propose(hub->leader_rpc, command, done, arg);
}

uint64_t ws_hub_rest_session(const struct ws_hub *hub, const char *worker_id)
{
    const struct rest_session *rest = map_get_cstr(&hub->rest, worker_id);
    return rest == NULL ? 0 : rest->session;
}

void ws_hub_rest_heartbeat(struct ws_hub *hub, const char *worker_id, uint64_t session, const struct wire_heartbeat *heartbeat)
{
    uint64_t now = clock_monotonic_ms();
    rest_hold(hub, worker_id, session, now);
    liveness_heartbeat(liveness_of(hub), session, heartbeat->events_processed, heartbeat->pipelines_running, now);
    telemetry_heartbeat(hub->backend->telemetry, worker_id, hub->backend->node_id, heartbeat, now);
    for (uint32_t i = 0; i < heartbeat->running_count; i++) reports_take(hub->reports, worker_id, session, &heartbeat->running[i], now);
    if (heartbeat->running_count > 0) hub->backend->wake(hub->backend->self);
}

/* ---- welcome ---- */
void ws_hub_welcome(struct ws_hub *hub, const struct worker *worker, struct arena *arena, struct wire_welcome *out)
{
    const struct control *control = backend_control(hub->backend);
    const char **urls = arena_alloc(arena, (control->members_count + 1) * sizeof *urls);
    uint32_t count = 0;
    for (uint32_t i = 0; i < control->members_count; i++)
        if (control->members[i].address != NULL) urls[count++] = control->members[i].address;
    if (count == 0) urls[count++] = hub->backend->own_url;
    *out = (struct wire_welcome){ .heartbeat_interval_ms = hub->heartbeat_interval_ms, .coordinators = urls, .coordinators_count = count,
                                  .desired_index = worker == NULL ? 0 : worker->desired_index,
                                  .cluster_id = control->cluster_id == NULL ? "" : control->cluster_id };
}

/* ---- life ---- */
struct ws_hub *ws_hub_new(const struct ws_hub_options *options)
{
    struct ws_hub *hub = mem_zalloc(sizeof *hub);
    hub->backend = options->backend;
    hub->leader_rpc = options->leader_rpc;
    hub->reports = options->reports;
    hub->ping_interval_ms = options->ping_interval_ms;
    hub->heartbeat_interval_ms = options->heartbeat_interval_ms;
    hub->election_ms = options->election_ms;
    hub->leader_known_ms = clock_monotonic_ms();
    rng_init(&hub->rng, options->seed);
    hub->self = options->self;
    hub->on_change = options->on_change;
    list_init(&hub->sessions);
    uint64_t tick_ms = hub->ping_interval_ms / 10 + 1;
    hub->tick = net_timer_start(hub->backend->loop, tick_ms, tick_ms, on_tick, hub);
    return hub;
}

void ws_hub_count_reports(const struct ws_hub *hub, struct reports_counts *out)
{
    reports_count(hub->reports, out);
}

uint32_t ws_hub_connections(const struct ws_hub *hub)
{
    return hub->connections;
}

void ws_hub_stop(struct ws_hub *hub)
{
    hub->is_stopping = true;
    net_timer_stop(&hub->tick);
    LIST_EACH(node, &hub->sessions)
        session_end(container_of(node, struct ws_session, node), WS_CLOSE_GOING_AWAY, WORKER_REASON_CLOSED, "The coordinator is stopping");
}

void ws_hub_free(struct ws_hub *hub)
{
    if (hub == NULL) return;
    MAP_EACH(entry, &hub->rest) rest_session_free(hub, entry->value);
    map_free(&hub->rest);
    map_free(&hub->by_worker);
    free(hub);
}
