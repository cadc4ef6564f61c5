/* Decides from session events and gossip whether a worker is lost. Records are keyed by session, not by worker, because
 * two coordinators can briefly hold sessions of the same worker. The replicated state determines which one is
 * current. */
#include "coordinator/control/plan/liveness.h"

#include <stdlib.h>

#include "common/base/mem.h"

#define SESSION_RETENTION_MS 60000u /* Retention time for sessions that no worker references. */

static struct text key_of(const uint64_t *session)
{
    return text_slice((const char *)session, sizeof *session);
}

static struct liveness_session *find(const struct liveness *l, uint64_t session)
{
    return map_get(&l->sessions, key_of(&session));
}

const struct liveness_session *liveness_session(const struct liveness *l, uint64_t session)
{
    return find(l, session);
}

static uint64_t later(uint64_t a, uint64_t b)
{
    return a > b ? a : b;
}

static bool is_other_node(const struct liveness *l, uint32_t node)
{
    return node != 0 && node <= LIMIT_RAFT_NODES_MAX && node != l->options.self;
}

/* A live coordinator reports the end of its sessions, so each of its messages is a sign of life for them. */
static uint64_t last_sign_of_life_ms(const struct liveness *l, const struct liveness_session *s)
{
    bool is_held_remotely = s->holding == LIVENESS_HELD && is_other_node(l, s->node);
    return is_held_remotely ? later(s->heard_ms, l->nodes[s->node].contact_ms) : s->heard_ms;
}

uint64_t liveness_silent_ms(const struct liveness *l, uint64_t session, uint64_t now_ms)
{
    const struct liveness_session *s = find(l, session);
    uint64_t alive_ms = s == NULL ? now_ms : last_sign_of_life_ms(l, s);
    return now_ms < alive_ms ? 0 : now_ms - alive_ms;
}

void liveness_init(struct liveness *l, const struct liveness_options *options)
{
    *l = (struct liveness){.options = *options, .ping_factor = 1};
}

static void session_free(struct liveness_session *s)
{
    free(s->worker_id);
    free(s);
}

void liveness_free(struct liveness *l)
{
    MAP_EACH (entry, &l->sessions) session_free(entry->value);
    map_free(&l->sessions);
}

static struct liveness_session *find_or_add(struct liveness *l, const char *worker_id, uint64_t session, uint32_t node,
                                            uint64_t now_ms)
{
    struct liveness_session *s = find(l, session);
    if (s != NULL) return s;
    s = mem_zalloc(sizeof *s);
    *s = (struct liveness_session){.session = session,
                                   .worker_id = mem_strdup(worker_id),
                                   .node = node,
                                   .since_ms = now_ms,
                                   .heard_ms = now_ms,
                                   .heartbeat_ms = now_ms};
    map_put(&l->sessions, key_of(&session), s);
    return s;
}

static void set_holding(struct liveness_session *s, enum liveness_holding holding, uint64_t now_ms)
{
    if (s->holding != holding) s->since_ms = now_ms;
    s->holding = holding;
}

/* ---- The ping interval ---- */

static bool is_alone(const struct control *c)
{
    uint32_t workers = 0;
    if (c->members_count > 1) return false;
    MAP_EACH (entry, &c->workers) {
        const struct worker *worker = entry->value;
        if (worker->session != 0 && (++workers > 1 || worker->transport != TRANSPORT_WS)) return false;
    }
    return true;
}

void liveness_fit_pings(struct liveness *l, const struct control *c, uint32_t connections, uint64_t now_ms)
{
    uint32_t factor = l->options.is_lone_site && connections <= 1 && is_alone(c) ? LIVENESS_ALONE_PING_FACTOR : 1;
    bool is_shorter = factor < l->ping_factor;
    l->ping_factor = factor;
    if (!is_shorter) return;
    /* The shorter timeouts start now, because the silence so far was normal for the longer interval. */
    MAP_EACH (entry, &l->sessions) {
        struct liveness_session *s = entry->value;
        if (s->holding == LIVENESS_HELD) s->heard_ms = now_ms;
    }
}

uint32_t liveness_timeout_ms(const struct liveness *l)
{
    return l->options.silence_ms * l->ping_factor;
}

/* ---- Session events ---- */

void liveness_opened(struct liveness *l, const char *worker_id, uint64_t session, uint32_t node,
                     enum worker_transport transport, uint64_t now_ms)
{
    struct liveness_session *s = find_or_add(l, worker_id, session, node, now_ms);
    /* Session numbers are never reused, so this event arrived out of order. */
    if (s->holding == LIVENESS_CLOSED) return;
    s->node = node;
    s->transport = transport;
    s->heard_ms = now_ms;
    s->heartbeat_ms = now_ms;
    set_holding(s, LIVENESS_HELD, now_ms);
}

void liveness_record_message(struct liveness *l, uint64_t session, uint64_t now_ms)
{
    struct liveness_session *s = find(l, session);
    if (s != NULL) s->heard_ms = now_ms;
}

void liveness_heartbeat(struct liveness *l, uint64_t session, uint64_t events_processed, uint32_t pipelines_running,
                        uint64_t now_ms)
{
    struct liveness_session *s = find(l, session);
    if (s == NULL) return;
    s->heard_ms = now_ms;
    s->heartbeat_ms = now_ms;
    s->events_processed = events_processed;
    s->pipelines_running = pipelines_running;
}

void liveness_memory(struct liveness *l, uint64_t session, bool is_at_limit, bool is_low)
{
    struct liveness_session *s = find(l, session);
    if (s == NULL) return;
    s->memory_cause = is_at_limit ? WORKER_REASON_OUT_OF_MEMORY
                      : is_low    ? WORKER_REASON_LOW_MEMORY
                                  : WORKER_REASON_NONE;
}

enum worker_reason liveness_close_cause(const struct liveness *l, uint64_t session)
{
    const struct liveness_session *s = find(l, session);
    return s != NULL && s->memory_cause != WORKER_REASON_NONE ? s->memory_cause : WORKER_REASON_CLOSED;
}

void liveness_closed(struct liveness *l, const char *worker_id, uint64_t session, uint32_t node,
                     enum worker_reason cause, uint64_t now_ms)
{
    struct liveness_session *s = find_or_add(l, worker_id, session, node, now_ms);
    if (s->holding == LIVENESS_CLOSED) return;
    s->closed_cause = cause;
    set_holding(s, LIVENESS_CLOSED, now_ms);
}

void liveness_process_gone(struct liveness *l, uint64_t session, uint64_t now_ms)
{
    struct liveness_session *s = find(l, session);
    if (s != NULL) s->process_gone_ms = now_ms;
}

void liveness_released(struct liveness *l, uint64_t session, uint64_t now_ms)
{
    struct liveness_session *s = find(l, session);
    if (s != NULL && s->holding == LIVENESS_HELD) set_holding(s, LIVENESS_UNCLAIMED, now_ms);
}

uint32_t liveness_held(const struct liveness *l)
{
    uint32_t count = 0;
    MAP_EACH (entry, &l->sessions) {
        const struct liveness_session *s = entry->value;
        count += s->holding == LIVENESS_HELD && s->node == l->options.self;
    }
    return count;
}

static bool has_elapsed(uint64_t now_ms, uint64_t since_ms, uint64_t span_ms)
{
    return now_ms >= since_ms && now_ms - since_ms >= span_ms;
}

void liveness_poll(struct liveness *l, uint64_t now_ms)
{
    l->previous_poll_ms = l->current_poll_ms;
    l->current_poll_ms = now_ms;
}

static uint64_t read_until_ms(const struct liveness *l, uint64_t now_ms)
{
    return l->previous_poll_ms != 0 && l->previous_poll_ms < now_ms ? l->previous_poll_ms : now_ms;
}

bool liveness_own_is_suspect(const struct liveness *l, uint64_t session, uint64_t now_ms)
{
    const struct liveness_session *s = find(l, session);
    return s != NULL && l->options.suspicion_ms != 0 &&
           has_elapsed(read_until_ms(l, now_ms), s->heard_ms, (uint64_t)l->options.suspicion_ms * l->ping_factor);
}

static enum worker_reason overdue(const struct liveness *l, const struct liveness_session *s, uint64_t now_ms)
{
    now_ms = read_until_ms(l, now_ms);
    if (s->transport == TRANSPORT_WS && has_elapsed(now_ms, s->heard_ms, liveness_timeout_ms(l)))
        return WORKER_REASON_PONG_TIMEOUT;
    return has_elapsed(now_ms, s->heartbeat_ms, l->options.heartbeat_timeout_ms) ? WORKER_REASON_HEARTBEAT_TIMEOUT
                                                                                 : WORKER_REASON_NONE;
}

enum worker_reason liveness_own_overdue(const struct liveness *l, uint64_t session, uint64_t now_ms)
{
    const struct liveness_session *s = find(l, session);
    return s == NULL || s->holding != LIVENESS_HELD || s->node != l->options.self ? WORKER_REASON_NONE
                                                                                  : overdue(l, s, now_ms);
}

/* ---- Coordinator events ---- */

static void take_claim(struct liveness *l, uint32_t node, const struct liveness_claim *claim, uint64_t now_ms)
{
    liveness_opened(l, claim->worker_id, claim->session, node, claim->transport, now_ms);
    struct liveness_session *s = find(l, claim->session);
    uint64_t age_ms = claim->heartbeat_age_ms < now_ms ? claim->heartbeat_age_ms : now_ms;
    s->heartbeat_ms = now_ms - age_ms;
    s->events_processed = claim->events_processed;
    s->pipelines_running = claim->pipelines_running;
}

void liveness_node_heard(struct liveness *l, uint32_t node, const struct liveness_claim *claims, uint32_t claims_count,
                         uint64_t now_ms)
{
    if (!is_other_node(l, node)) return;
    struct map claimed = {0};
    for (uint32_t i = 0; i < claims_count; i++) {
        take_claim(l, node, &claims[i], now_ms);
        map_put(&claimed, key_of(&claims[i].session), l);
    }
    MAP_EACH (entry, &l->sessions) {
        struct liveness_session *s = entry->value;
        if (s->node != node || s->holding != LIVENESS_HELD || map_get(&claimed, key_of(&s->session)) != NULL) continue;
        s->heard_ms = last_sign_of_life_ms(l, s);
        set_holding(s, LIVENESS_UNCLAIMED, now_ms);
    }
    map_free(&claimed);
    l->nodes[node] = (struct liveness_node){.heard_ms = now_ms, .contact_ms = now_ms};
}

/* A coordinator that was down may have restarted without its sessions, so only its gossip counts. */
void liveness_node_contact(struct liveness *l, uint32_t node, uint64_t at_ms)
{
    if (is_other_node(l, node) && l->nodes[node].gone_ms == 0)
        l->nodes[node].contact_ms = later(l->nodes[node].contact_ms, at_ms);
}

void liveness_node_gone(struct liveness *l, uint32_t node, uint64_t now_ms)
{
    if (is_other_node(l, node) && l->nodes[node].gone_ms == 0) l->nodes[node].gone_ms = now_ms == 0 ? 1 : now_ms;
}

void liveness_tick(struct liveness *l, uint64_t now_ms)
{
    for (uint32_t node = 1; node <= LIMIT_RAFT_NODES_MAX; node++) {
        struct liveness_node *n = &l->nodes[node];
        if (n->heard_ms != 0 && has_elapsed(now_ms, n->heard_ms, l->options.node_silence_ms))
            liveness_node_gone(l, node, now_ms);
    }
}

bool liveness_node_is_gone(const struct liveness *l, uint32_t node)
{
    return is_other_node(l, node) && l->nodes[node].gone_ms != 0;
}

/* ---- Probes of workers whose coordinator is lost ---- */

static bool is_orphaned(const struct liveness *l, const struct liveness_session *s, uint64_t now_ms)
{
    if (s->holding == LIVENESS_CLOSED || (s->holding == LIVENESS_HELD && s->node == l->options.self)) return false;
    return liveness_node_is_gone(l, s->node) || has_elapsed(now_ms, last_sign_of_life_ms(l, s), l->options.orphan_ms);
}

bool liveness_needs_probe(const struct liveness *l, uint64_t session, uint64_t interval_ms, uint64_t now_ms)
{
    const struct liveness_session *s = find(l, session);
    return s != NULL && is_orphaned(l, s, now_ms) && has_elapsed(now_ms, s->probed_ms, interval_ms);
}

/* The probe times out when the worker's own coordinator would have declared it lost. A probe that starts late still
 * gets a quarter of that time. */
uint32_t liveness_begin_probe(struct liveness *l, uint64_t session, uint64_t now_ms)
{
    uint64_t limit_ms = l->options.silence_ms, silent_ms = liveness_silent_ms(l, session, now_ms);
    find(l, session)->probed_ms = now_ms;
    return (uint32_t)later(silent_ms < limit_ms ? limit_ms - silent_ms : 0, limit_ms / 4);
}

void liveness_probe_failed(struct liveness *l, uint64_t session, uint64_t at_ms)
{
    struct liveness_session *s = find(l, session);
    if (s != NULL) s->unreachable_ms = later(s->unreachable_ms, at_ms);
}

/* A failure expires because a later success is not reported. */
bool liveness_is_unreachable(const struct liveness *l, const struct liveness_session *s, uint64_t now_ms)
{
    return s->unreachable_ms > last_sign_of_life_ms(l, s) &&
           !has_elapsed(now_ms, s->unreachable_ms, l->options.silence_ms) && is_orphaned(l, s, now_ms);
}

/* ---- Planner interface ---- */

void liveness_reset(struct liveness *l, uint64_t now_ms)
{
    l->leader_since_ms = now_ms;
    MAP_EACH (entry, &l->sessions) {
        struct liveness_session *s = entry->value;
        if (s->node == l->options.self || s->holding == LIVENESS_CLOSED) continue;
        s->heartbeat_ms = now_ms;
        s->since_ms = now_ms;
    }
}

static bool is_referenced(const struct control *c, const struct liveness_session *s)
{
    const struct worker *worker = control_worker(c, s->worker_id);
    return worker != NULL && worker->session == s->session;
}

void liveness_sync(struct liveness *l, const struct control *c, uint64_t now_ms)
{
    MAP_EACH (entry, &c->workers) {
        const struct worker *worker = entry->value;
        if (worker->session == 0 || find(l, worker->session) != NULL) continue;
        find_or_add(l, worker->id, worker->session, worker->coordinator, now_ms)->transport = worker->transport;
        /* The worker of a killed site is gone, and its successor must not wait for the grace period. */
        if (l->options.is_lone_site && worker->coordinator == l->options.self && worker->transport == TRANSPORT_WS)
            liveness_closed(l, worker->id, worker->session, worker->coordinator, WORKER_REASON_COORDINATOR_GONE,
                            now_ms);
    }
    MAP_EACH (entry, &l->sessions) {
        struct liveness_session *s = entry->value;
        bool is_held = s->holding == LIVENESS_HELD && !liveness_node_is_gone(l, s->node);
        if (is_held || !has_elapsed(now_ms, s->since_ms, SESSION_RETENTION_MS) || is_referenced(c, s)) continue;
        map_remove(&l->sessions, key_of(&s->session));
        session_free(s);
    }
}

static uint64_t grace_ms(const struct liveness *l, enum worker_transport transport)
{
    return transport == TRANSPORT_REST ? l->options.heartbeat_timeout_ms : l->options.grace_ms;
}

enum worker_reason liveness_loss_cause(const struct liveness *l, const struct worker *worker, uint64_t now_ms)
{
    const struct liveness_session *s = worker->session == 0 ? NULL : find(l, worker->session);
    if (s == NULL) return WORKER_REASON_NONE;
    if (s->holding == LIVENESS_CLOSED) return s->closed_cause;
    bool is_connected =
        s->transport == TRANSPORT_WS && s->holding == LIVENESS_HELD && !liveness_node_is_gone(l, s->node);
    if (s->process_gone_ms > s->heartbeat_ms && !is_connected) return WORKER_REASON_CLOSED;
    if (s->node == l->options.self && s->holding == LIVENESS_HELD) return overdue(l, s, now_ms);
    if (liveness_is_unreachable(l, s, now_ms)) return WORKER_REASON_COORDINATOR_GONE;
    uint64_t since_ms = later(l->leader_since_ms, s->since_ms);
    /* Use the later time, because the coordinator may have returned and just opened this session. */
    if (liveness_node_is_gone(l, s->node))
        since_ms = later(since_ms, l->nodes[s->node].gone_ms);
    else if (s->holding == LIVENESS_HELD) {
        /* The coordinator that holds the session normally reports the timeout. This fallback adds a margin for gossip
         * delay. */
        uint64_t limit_ms = (uint64_t)l->options.heartbeat_timeout_ms + l->options.node_silence_ms;
        return has_elapsed(now_ms, s->heartbeat_ms, limit_ms) ? WORKER_REASON_HEARTBEAT_TIMEOUT : WORKER_REASON_NONE;
    }
    return has_elapsed(now_ms, since_ms, grace_ms(l, s->transport)) ? WORKER_REASON_COORDINATOR_GONE
                                                                    : WORKER_REASON_NONE;
}
