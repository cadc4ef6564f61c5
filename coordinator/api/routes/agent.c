/* Endpoints that workers call: the WebSocket handshake, and registration and heartbeats over REST. */

#include "common/base/clock.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/base/version.h"
#include "coordinator/api/handler.h"
#include "coordinator/control/state/formats.h"
#include "coordinator/sessions/push.h"
#include "coordinator/sessions/ws_hub.h"
#include "coordinator/sessions/ws_join.h"

#define JOIN_RETRY_MS 50u

static void refuse_worker(struct request *req, const char *refusal)
{
    request_fail(req, 421, "not_leader", "%s. Try another coordinator", refusal);
}

void api_ws(struct request *req)
{
    struct text origin;
    const char *refusal = ws_hub_release_cause(req->api->hub);
    if (!http_request_is_upgrade(req->received)) {
        request_header(req, "upgrade", "websocket");
        request_fail(req, 426, "upgrade_required", "This path accepts only WebSocket handshakes");
    } else if (http_request_header(req->received, "origin", &origin)) {
        request_fail(req, 403, "forbidden", "Web pages may not open this connection");
    } else if (refusal != NULL) {
        refuse_worker(req, refusal);
    } else {
        struct http_request *http = req->http;
        req->http = NULL;
        http_request_set_user(http, NULL);
        ws_hub_accept(req->api->hub, http, api_presented_key(req->received));
        request_free(req);
    }
}

/* Responds with the HTTP status that corresponds to the error code. */
static void fail_worker(struct request *req, const char *code, const struct text_builder *why)
{
    unsigned status = strcmp(code, "invalid_request") == 0   ? 400
                      : strcmp(code, "invalid_api_key") == 0 ? 401
                      : strcmp(code, "forbidden") == 0       ? 403
                      : strcmp(code, "worker_deleted") == 0  ? 410
                                                             : 409;
    request_fail(req, status, code, "%s", text_builder_cstr(why));
}

/* ---- Registration ---- */
struct registration {
    struct wire_identity identity;
    uint64_t session;
};

static void respond_registered(struct request *req, const struct worker *worker)
{
    OWNED(arena) arena = {0};
    struct wire_welcome welcome;
    struct json_writer *w = request_json(req);
    ws_hub_welcome(req->api->hub, worker, &arena, &welcome);
    wire_registered_write(w, worker->id, &welcome);
    request_location(req, "workers", worker->id);
    log_event(EVENT_WORKER_REGISTERED, "worker=%s transport=rest", worker->id);
    request_respond_json(req, 201);
}

static bool poll_registered(struct request *req, bool is_late)
{
    const struct registration *registration = req->state;
    const struct worker *worker = control_worker(backend_control(req->backend), registration->identity.worker_id);
    bool is_applied = worker != NULL && worker->session == registration->session;
    if (!is_applied && !is_late) return false;
    if (worker != NULL)
        respond_registered(req, worker);
    else
        request_fail(req, 503, "outcome_unknown",
                     "The worker was registered, but this node did not apply the registration in time");
    return true;
}

static bool poll_join(struct request *req, bool is_late);

static void on_joined(void *arg, int status, int result)
{
    struct request *req = arg;
    const struct registration *registration = req->state;
    uint64_t waited_ms = clock_monotonic_ms() - req->started_us / 1000;
    if (status != 0 && waited_ms < LIMIT_LEADER_WAIT_MS) {
        request_retry(req, JOIN_RETRY_MS, req->deadline_ms, poll_join);
        return;
    }
    if (status == ERR_NOT_LEADER || status == ERR_UNREACHABLE) {
        request_fail(req, 421, "not_leader", "Not the leader coordinator: no leader elected yet");
        return;
    }
    if (status != 0) {
        request_fail(req, 503, "outcome_unknown", "The outcome of the registration is unknown. Register again");
        return;
    }
    switch (result) {
    case 0: request_wait(req, req->deadline_ms, poll_registered); return;
    case ERR_STALE:
        request_fail(req, 409, "stale_incarnation", "A newer process is already registered as worker '%s'",
                     registration->identity.worker_id);
        return;
    case ERR_REFUSED:
        request_fail(req, 410, "worker_deleted", "Worker '%s' was deleted", registration->identity.worker_id);
        return;
    default: request_fail_refused(req, result);
    }
}

static bool poll_join(struct request *req, bool is_late)
{
    struct registration *registration = req->state;
    (void)is_late;
    ws_hub_rest_join(req->api->hub, &registration->identity, registration->session, on_joined, req);
    return true;
}

void api_worker_register(struct request *req)
{
    struct registration *registration = request_state(req, sizeof *registration);
    struct wire_identity *identity = &registration->identity;
    OWNED(text_builder) why = {0};
    if (wire_register_read(identity, &req->arena, req->body, &why) != 0) {
        fail_worker(req, "invalid_request", &why);
        return;
    }
    join_set_key(identity, api_presented_key(req->received).data);
    if (identity->incarnation == 0) identity->incarnation = clock_wall_ms();
    const char *code = ws_hub_refusal(req->api->hub, identity, &why);
    if (code != NULL) {
        fail_worker(req, code, &why);
        return;
    }
    registration->session = ws_hub_new_session_id(req->api->hub);
    (void)poll_join(req, false);
}

/* ---- Heartbeats ---- */
static void ignore_joined(void *arg, int status, int result)
{
    (void)arg, (void)status, (void)result; /* If the join failed, the next heartbeat retries it. */
}

/* Starts a new REST session on this node for a worker that was lost or was attached to another coordinator. */
static void adopt_worker(struct request *req, const struct worker *worker)
{
    struct ws_hub *hub = req->api->hub;
    uint64_t local_session = ws_hub_rest_session(hub, worker->id);
    if (local_session != 0 && local_session != worker->session) return; /* A join is already in progress. */
    struct wire_identity identity = {.worker_id = worker->id, .api_key = "", .incarnation = worker->incarnation};
    ws_hub_rest_join(hub, &identity, ws_hub_new_session_id(hub), ignore_joined, NULL);
}

static void respond_heartbeat(struct request *req, const struct worker *worker, const struct wire_heartbeat *heartbeat)
{
    OWNED(arena) arena = {0};
    struct json_writer *w = request_json(req);
    struct wire_heartbeat_response response = {.desired_index = worker->desired_index};
    bool is_behind = !heartbeat->has_desired_index || heartbeat->desired_index < worker->desired_index;
    response.has_desired = is_behind && ws_hub_can_confirm(req->api->hub);
    if (response.has_desired)
        push_desired(backend_control(req->backend), worker, heartbeat->running, heartbeat->running_count, &arena,
                     &response.desired);
    bool is_current = heartbeat->desired_index == worker->desired_index;
    if (is_current && worker->transport == TRANSPORT_REST && worker->coordinator == req->backend->node_id)
        response.released = ws_hub_take_listing(req->api->hub, worker, heartbeat, &arena);
    wire_heartbeat_response_write(w, &response);
    request_respond_json(req, 200);
}

/* Returns the worker that sent the heartbeat. If it is unknown or deleted, responds and returns NULL. */
static const struct worker *worker_of_heartbeat(struct request *req, const struct wire_heartbeat *heartbeat)
{
    const struct control *control = backend_control(req->backend);
    const char *id = req->args[0];
    const struct worker *worker = control_worker(control, id);
    const struct removed_worker *removed = control_removed_worker(control, id);
    /* A REST session outlasts an upgrade of the coordinators. A worker without the active format must register again.
     */
    bool is_current = worker != NULL && worker_supports_format(worker, control_format(control));
    if (is_current && (text_of(worker->version).length == 0 || heartbeat->format != 0)) return worker;
    if (worker == NULL && removed != NULL && heartbeat->incarnation <= removed->incarnation)
        request_fail(req, 410, "worker_deleted", "Worker '%s' was deleted", id);
    else
        request_fail(req, 404, "worker_not_found", "Worker '%s' is not registered. Register again", id);
    return NULL;
}

void api_worker_heartbeat(struct request *req)
{
    OWNED(arena) arena = {0};
    OWNED(text_builder) why = {0};
    struct wire_heartbeat heartbeat;
    const char *refusal = ws_hub_release_cause(req->api->hub);
    const struct worker *known = control_worker(backend_control(req->backend), req->args[0]);
    const char *code = auth_worker_refusal(&req->backend->keys, api_presented_key(req->received), req->args[0],
                                           known == NULL ? NULL : known->api_key, &why);
    if (code == NULL && wire_heartbeat_read(&heartbeat, &arena, req->body, &why) != 0) code = "invalid_request";
    if (code != NULL) {
        fail_worker(req, code, &why);
    } else if (refusal != NULL) {
        refuse_worker(req, refusal);
    } else {
        const struct worker *worker = worker_of_heartbeat(req, &heartbeat);
        if (worker != NULL) {
            bool is_rest = worker->transport == TRANSPORT_REST, is_local = worker->coordinator == req->backend->node_id;
            if (is_rest && is_local && !worker_is_lost(worker))
                ws_hub_rest_heartbeat(req->api->hub, worker->id, worker->session, &heartbeat);
            else if (is_rest || worker_is_lost(worker))
                adopt_worker(req, worker);
            respond_heartbeat(req, worker, &heartbeat);
        }
    }
}
