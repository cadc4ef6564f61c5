/* Handlers for Raft cluster membership and leadership transfer. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/net/http_client.h"
#include "coordinator/api/handler.h"
#include "coordinator/control/state/formats.h"
#include "coordinator/sessions/peer_health.h"
#include "coordinator/sessions/peer_http.h"

#define CATCHING_UP_ENTRIES 1000u
#define LEADER_TIMEOUT_MS 1000u
#define TRANSFER_MS 3000u

static bool is_voter(const struct replog_status *status, uint32_t node_id)
{
    for (uint32_t i = 0; i < status->voters_count; i++)
        if (status->voters[i] == node_id) return true;
    return false;
}

static const struct replog_peer_status *find_peer(const struct replog_peer_status *peers, size_t count,
                                                  uint32_t node_id)
{
    for (size_t i = 0; i < count; i++)
        if (peers[i].id == node_id) return &peers[i];
    return NULL;
}

/* ---- Member status ---- */
struct cluster_view { /* The Raft status, read once per response. */
    struct replog_status status;
    struct replog_peer_status peers[LIMIT_RAFT_NODES_MAX];
    size_t peers_count;
    bool is_leader;
};

static void read_cluster_view(const struct backend *backend, struct cluster_view *out)
{
    out->status = backend_status(backend);
    out->peers_count = backend->peers(backend->self, out->peers, ARRAY_COUNT(out->peers));
    out->is_leader = out->status.role == REPLOG_LEADER;
}

static uint64_t lag_of(const struct cluster_view *view, const struct replog_peer_status *peer)
{
    return view->status.last_log_index > peer->match_index ? view->status.last_log_index - peer->match_index : 0;
}

static const char *member_status(const struct cluster_view *view, const struct backend *backend, uint32_t node_id)
{
    const struct replog_peer_status *peer = find_peer(view->peers, view->peers_count, node_id);
    const struct cluster_member *member = control_member(backend_control(backend), node_id);
    /* A permanent spare is not waiting for promotion, so being a non-voter does not make it CATCHING_UP. */
    bool is_spare = member != NULL && member->is_spare;
    if (node_id == backend->node_id) return view->status.role == REPLOG_SPARE && !is_spare ? "CATCHING_UP" : "HEALTHY";
    if (peer == NULL || !peer->is_reachable) return "UNREACHABLE";
    if ((!peer->is_voter && !is_spare) || (view->is_leader && lag_of(view, peer) > CATCHING_UP_ENTRIES))
        return "CATCHING_UP";
    return "HEALTHY";
}

static void put_positions(struct json_writer *w, const struct cluster_view *view, const struct backend *backend,
                          uint32_t node_id)
{
    const struct replog_peer_status *peer = find_peer(view->peers, view->peers_count, node_id);
    bool is_self = node_id == backend->node_id;
    if (!view->is_leader || (peer == NULL && !is_self)) {
        json_field_null(w, "match_index");
        json_field_null(w, "lag");
        json_field_null(w, "last_contact_ms");
        return;
    }
    json_field_u64(w, "match_index", is_self ? view->status.last_log_index : peer->match_index);
    json_field_u64(w, "lag", is_self ? 0 : lag_of(view, peer));
    json_put_key(w, "last_contact_ms");
    if (is_self)
        json_put_u64(w, 0);
    else if (peer->last_contact_ms == UINT64_MAX)
        json_put_null(w);
    else
        json_put_u64(w, peer->last_contact_ms);
}

static void put_identity(struct json_writer *w, const struct cluster_member *member)
{
    json_field_u64(w, "node_id", member->node_id);
    json_field_cstr(w, "address", member->address);
    json_field_cstr(w, "raft_address", member->raft_address);
}

static void put_faults(struct json_writer *w, const struct backend *backend, uint32_t node_id)
{
    const struct peer_health *health = backend->peer_health;
    enum peer_path path = peer_health_path(health, node_id);
    OWNED(text_builder) error = {0};
    if (peer_health_is_disk_stalled(health, node_id)) json_field_bool(w, "disk_stalled", true);
    if (path == PEER_PATH_OK) return;
    if (path == PEER_PATH_OUTBOUND_FAILS)
        text_append_format(&error, "requests from coordinator %u to coordinator %u fail: %s", backend->node_id, node_id,
                           health->peers[node_id].error);
    else
        text_append_format(&error, "requests from coordinator %u to coordinator %u fail", node_id, backend->node_id);
    json_field_text(w, "http_error", text_builder_view(&error));
}

static void put_member(struct json_writer *w, const struct cluster_view *view, const struct backend *backend,
                       const struct cluster_member *member)
{
    json_begin_object(w);
    put_identity(w, member);
    json_field_cstr(w, "role", is_voter(&view->status, member->node_id) ? "voter" : "spare");
    json_field_bool(w, "is_leader", view->status.leader_id == member->node_id);
    json_field_cstr(w, "status", member_status(view, backend, member->node_id));
    put_positions(w, view, backend, member->node_id);
    json_field_cstr(w, "version", member->version);
    put_faults(w, backend, member->node_id);
    json_end_object(w);
}

/* ---- GET /members ---- */
static uint32_t healthy_voters(const struct cluster_view *view, const struct backend *backend)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < view->status.voters_count; i++)
        if (strcmp(member_status(view, backend, view->status.voters[i]), "UNREACHABLE") != 0) count++;
    return count;
}

static void put_members(struct json_writer *w, const struct backend *backend)
{
    const struct control *control = backend_control(backend);
    struct cluster_view view;
    read_cluster_view(backend, &view);
    uint32_t quorum = view.status.voters_count / 2 + 1, healthy = healthy_voters(&view, backend);
    json_field_array(w, "members");
    for (uint32_t i = 0; i < control->members_count; i++) put_member(w, &view, backend, &control->members[i]);
    json_end_array(w);
    json_field_u64(w, "total", control->members_count);
    json_put_key(w, "leader_id");
    if (view.status.leader_id == 0)
        json_put_null(w);
    else
        json_put_u64(w, view.status.leader_id);
    json_field_u64(w, "term", view.status.term);
    json_field_u64(w, "quorum", quorum);
    json_field_u64(w, "failures_tolerated", healthy > quorum ? healthy - quorum : 0);
    json_field_bool(w, "one_machine", control_is_one_machine(control));
    json_field_u64(w, "format", control_format(control));
    OWNED(text_list) older = {0};
    (void)control_older_nodes(control, CONTROL_FORMAT, &older);
    json_field_array(w, "older_nodes");
    for (uint32_t i = 0; i < older.count; i++) json_put_cstr(w, older.items[i]);
    json_end_array(w);
}

static void respond_members(struct request *req)
{
    struct json_writer *w = request_json(req);
    json_begin_object(w);
    put_members(w, req->backend);
    json_end_object(w);
    request_respond_json(req, 200);
}

/* Returns the member named in the path. On error, responds with 400 or 404 and returns NULL. */
static const struct cluster_member *named_member(struct request *req)
{
    uint64_t node_id = 0;
    if (text_parse_u64(text_of(req->args[0]), UINT32_MAX, &node_id) != 0) {
        request_fail(req, 400, "invalid_parameter", "The member must be given as a numeric node id");
        return NULL;
    }
    const struct cluster_member *member = control_member(backend_control(req->backend), (uint32_t)node_id);
    if (member == NULL) request_fail(req, 404, "member_not_found", "There is no member %u", (unsigned)node_id);
    return member;
}

static void respond_member(struct request *req)
{
    const struct cluster_member *member = named_member(req);
    if (member == NULL) return;
    struct cluster_view view;
    struct json_writer *w = request_json(req);
    read_cluster_view(req->backend, &view);
    put_member(w, &view, req->backend, member);
    request_respond_json(req, 200);
}

static void respond_locally(struct request *req)
{
    if (req->args[0] != NULL)
        respond_member(req);
    else
        respond_members(req);
}

static void on_leader_response(void *arg, const struct http_response *response)
{
    struct request *req = arg;
    if (response->error == 0 && response->status == 200)
        request_respond(req, 200, response->body);
    else
        respond_locally(req);
}

/* Requests member status from the leader, because only the leader tracks the members' log positions. Returns false if
 * the caller must use the local view, for example because this node is the leader or no leader is known. */
static bool query_leader(const struct request *req, const char *node_id, http_done_fn on_done, void *arg)
{
    struct replog_status status = backend_status(req->backend);
    const struct backend *backend = req->backend;
    bool has_remote_leader = status.leader_id != 0 && status.leader_id != req->backend->node_id && !req->is_forwarded;
    const char *address = has_remote_leader ? backend->address(backend->self, status.leader_id) : NULL;
    if (address == NULL) return false;
    OWNED(text_builder) url = {0};
    text_append_format(&url, "%s/internal/v1/members", address);
    if (node_id != NULL) text_append_format(&url, "/%s", node_id);
    struct http_header headers[] = {{"x-request-id", req->request_id}};
    struct http_call call = {.method = HTTP_GET,
                             .url = text_builder_cstr(&url),
                             .headers = headers,
                             .headers_count = ARRAY_COUNT(headers),
                             .peer_keys = &backend->peer_keys,
                             .timeout_ms = LEADER_TIMEOUT_MS,
                             .on_done = on_done,
                             .arg = arg};
    (void)http_client_start(req->backend->loop, &call);
    return true;
}

void api_members_list(struct request *req)
{
    if (!query_leader(req, req->args[0], on_leader_response, req)) respond_locally(req);
}

/* ---- Member lists for event streams, which share one request to the leader ---- */
static void stream_own_view(struct api *api)
{
    const struct backend *backend = api->backend;
    OWNED(text_builder) text = {0};
    struct json_writer w = json_writer_of(&text);
    json_begin_object(&w);
    if (backend_status(backend).leader_id == 0 && backend->leaderless_since_ms != 0)
        json_field_time(&w, "stale_since", backend->leaderless_since_ms);
    put_members(&w, backend);
    json_end_object(&w);
    api_events_stream_members(api, text_builder_view(&text));
}

static void on_leader_response_for_streams(void *arg, const struct http_response *response)
{
    struct api *api = arg;
    api->is_fetching_members = false;
    if (api->streams_count == 0) return;
    if (response->error == 0 && response->status == 200)
        api_events_stream_members(api, response->body);
    else
        stream_own_view(api);
}

void api_members_for_streams(const struct request *req)
{
    struct api *api = req->api;
    if (api->is_fetching_members) return;
    api->is_fetching_members = query_leader(req, NULL, on_leader_response_for_streams, api);
    if (!api->is_fetching_members) stream_own_view(api);
}

void api_member_get(struct request *req)
{
    uint64_t ignored;
    if (text_parse_u64(text_of(req->args[0]), UINT32_MAX, &ignored) != 0)
        respond_member(req);
    else
        api_members_list(req);
}

/* ---- POST /members ---- */
static void on_added(struct request *req, uint64_t index, int result)
{
    const struct control *control = backend_control(req->backend);
    const struct cluster_member *member = control_member_at(control, req->state);
    (void)index;
    if (result == ERR_EXISTS) {
        request_fail(req, 409, "member_exists",
                     "Another member already has this node id or address. List the members with `perun get members`");
        return;
    }
    if (result == ERR_FULL) {
        request_fail(req, 503, "overloaded", "A Raft cluster can have at most %u members", LIMIT_RAFT_NODES_MAX);
        return;
    }
    if (result != 0 || member == NULL) {
        request_fail_refused(req, result);
        return;
    }
    struct json_writer *w = request_json(req);
    json_begin_object(w);
    put_identity(w, member);
    json_field_cstr(w, "role", "spare");
    json_put_key(w, "members");
    json_begin_array(w);
    for (uint32_t i = 0; i < control->members_count; i++) {
        json_begin_object(w);
        put_identity(w, &control->members[i]);
        json_end_object(w);
    }
    json_end_array(w);
    json_end_object(w);
    request_respond_json(req, 202);
}

static void propose_member(struct request *req, uint32_t node_id, const char *url, const char *raft_address,
                           bool is_spare)
{
    OWNED(text_builder) why = {0};
    if (!api_accepts_peers(req)) return;
    if (req->backend->open_raft_port(req->backend->self, &why) != 0) {
        request_fail(req, 409, "no_raft_port", "Other coordinators cannot reach this coordinator: %s",
                     text_builder_cstr(&why));
        return;
    }
    struct command *command = request_command(req, COMMAND_MEMBER_PUT);
    memcpy(request_state(req, strlen(url) + 1), url, strlen(url));
    command->member_put.node_id = node_id;
    command->member_put.address = command_text(command, text_of(url));
    command->member_put.raft_address = command_text(command, text_of(raft_address));
    command->member_put.is_added = true;
    command->member_put.is_spare = is_spare;
    request_propose(req, command, on_added);
}

void api_member_add(struct request *req)
{
    struct text address, raft_address = {0};
    char *url = NULL, *default_raft_address = NULL;
    const char *why = "";
    uint64_t node_id = 0;
    bool is_spare = false;
    if (!api_body_fields(req, "node_id address raft_address spare")) return;
    const struct json *number = json_get(req->body, "node_id");
    bool has_valid_types =
        json_as_text(json_get(req->body, "address"), &address) == 0 &&
        (number == NULL || api_is_u64(number, &node_id)) &&
        (json_get(req->body, "raft_address") == NULL ||
         json_as_text(json_get(req->body, "raft_address"), &raft_address) == 0) &&
        (json_get(req->body, "spare") == NULL || json_as_bool(json_get(req->body, "spare"), &is_spare) == 0);
    if (!has_valid_types || (number != NULL && (node_id == 0 || node_id > LIMIT_RAFT_NODES_MAX))) {
        request_fail(req, 400, "invalid_request",
                     "address must be a URL, node_id an integer from 1 to %u, raft_address host:port, spare a boolean",
                     LIMIT_RAFT_NODES_MAX);
        return;
    }
    if (peer_url_parse(arena_text(&req->arena, address).data, &url, &default_raft_address, &why) != 0) {
        request_fail(req, 400, "invalid_request", "address %s", why);
        return;
    }
    propose_member(req, (uint32_t)node_id, url,
                   raft_address.length > 0 ? arena_text(&req->arena, raft_address).data : default_raft_address,
                   is_spare);
    free(url);
    free(default_raft_address);
}

/* ---- Peer routes, used by followers to read the leader's view and by new coordinators to join ---- */
void api_internal_members_list(struct request *req)
{
    respond_members(req);
}

void api_internal_member_get(struct request *req)
{
    respond_member(req);
}

void api_internal_member_add(struct request *req)
{
    api_member_add(req);
}

/* ---- POST /members/{node_id}/promote ---- */
static void on_promoted(struct request *req, uint64_t index, int result)
{
    (void)index;
    if (result != 0)
        request_fail_refused(req, result);
    else
        respond_member(req);
}

void api_member_promote(struct request *req)
{
    const struct cluster_member *member = named_member(req);
    if (member == NULL) return;
    if (!member->is_spare) {
        respond_member(req);
        return;
    }
    struct command *command = request_command(req, COMMAND_MEMBER_PROMOTED);
    command->member_promoted.node_id = member->node_id;
    request_propose(req, command, on_promoted);
}

/* ---- DELETE /members/{node_id} ---- */
static void on_removed(struct request *req, uint64_t index, int result)
{
    (void)index;
    if (result != 0 && result != ERR_NOT_FOUND)
        request_fail_refused(req, result);
    else
        request_respond(req, 200, TEXT("{\"removed\":true}"));
}

void api_member_remove(struct request *req)
{
    uint64_t node_id = 0;
    bool is_forced;
    struct cluster_view view;
    if (!api_query_bool(req, "force", &is_forced)) return;
    if (text_parse_u64(text_of(req->args[0]), UINT32_MAX, &node_id) != 0 ||
        control_member(backend_control(req->backend), (uint32_t)node_id) == NULL) {
        request_fail(req, 404, "member_not_found", "There is no member %s", req->args[0]);
        return;
    }
    read_cluster_view(req->backend, &view);
    uint32_t voters = view.status.voters_count, healthy = healthy_voters(&view, req->backend);
    if (is_voter(&view.status, (uint32_t)node_id)) {
        voters--;
        healthy -= strcmp(member_status(&view, req->backend, (uint32_t)node_id), "UNREACHABLE") != 0;
    }
    if (voters == 0 || (healthy < voters / 2 + 1 && !is_forced)) {
        request_fail(req, 409, "quorum_at_risk",
                     "Removing this member would leave %u of %u voters healthy. Start the other coordinators%s",
                     healthy, voters, voters == 0 ? "" : ", or force the removal");
        return;
    }
    struct command *command = request_command(req, COMMAND_MEMBER_REMOVED);
    command->member_removed.node_id = (uint32_t)node_id;
    request_propose(req, command, on_removed);
}

/* ---- POST /leader ---- */
static bool poll_leader_changed(struct request *req, bool is_late)
{
    struct replog_status status = backend_status(req->backend);
    char body[96];
    bool has_changed = status.leader_id != 0 && status.leader_id != req->backend->node_id;
    if (!has_changed && !is_late) return false;
    if (!has_changed) {
        request_fail(req, 409, "quorum_at_risk", "No other member took over in time");
        return true;
    }
    if (req->key.text[0] != '\0') { /* Only the new leader can store the response for the idempotency key. */
        request_to_leader(req);
        return true;
    }
    (void)snprintf(body, sizeof body, "{\"leader_id\":%u,\"term\":%" PRIu64 "}", status.leader_id, status.term);
    request_respond(req, 200, text_of(body));
    return true;
}

static void on_transferred(void *arg, int status, uint64_t index, int result)
{
    struct request *req = arg;
    (void)status, (void)index, (void)result;
    /* The response only reports the observed leader, so this node does not need to confirm its own leadership. */
    req->is_unconfirmed = false;
    request_wait(req, clock_monotonic_ms() + TRANSFER_MS, poll_leader_changed);
}

static void transfer(struct request *req, uint64_t index, int result)
{
    uint64_t node_id = 0;
    const struct backend *backend = req->backend;
    (void)index, (void)result;
    (void)api_is_u64(json_get(req->body, "node_id"), &node_id);
    backend->transfer(backend->self, (uint32_t)node_id, TRANSFER_MS, on_transferred, req);
}

/* Handles a retry of a transfer that node `from` started with the same idempotency key. If leadership has since moved
 * to this node, responds with success and returns true. */
static bool resume_transfer(struct request *req, const char *from)
{
    struct replog_status status = backend_status(req->backend);
    uint64_t node_id = 0;
    char body[96];
    if (from == NULL || (text_parse_u64(text_of(from), UINT32_MAX, &node_id) == 0 && node_id == req->backend->node_id))
        return false;
    (void)snprintf(body, sizeof body, "{\"leader_id\":%u,\"term\":%" PRIu64 "}", req->backend->node_id, status.term);
    request_respond(req, 200, text_of(body));
    return true;
}

void api_leader_transfer(struct request *req)
{
    uint64_t node_id = 0;
    if (resume_transfer(req, req->key.subject)) return;
    struct cluster_view view;
    const struct json *wanted = json_get(req->body, "node_id");
    if (!api_body_fields(req, "node_id")) return;
    if (wanted != NULL && !json_is(wanted, JSON_NULL) &&
        (!api_is_u64(wanted, &node_id) || node_id == 0 || node_id > UINT32_MAX)) {
        request_fail(req, 400, "invalid_request", "node_id must be a positive integer");
        return;
    }
    read_cluster_view(req->backend, &view);
    const struct cluster_member *member =
        node_id == 0 ? NULL : control_member(backend_control(req->backend), (uint32_t)node_id);
    if (node_id != 0 && member == NULL) {
        request_fail(req, 404, "member_not_found", "There is no member %u", (unsigned)node_id);
        return;
    }
    if (node_id == req->backend->node_id) {
        char body[96];
        (void)snprintf(body, sizeof body, "{\"leader_id\":%u,\"term\":%" PRIu64 "}", req->backend->node_id,
                       view.status.term);
        request_respond(req, 200, text_of(body));
        return;
    }
    bool is_alone = view.status.voters_count < 2 || healthy_voters(&view, req->backend) < 2;
    bool is_ineligible =
        node_id != 0 && (!is_voter(&view.status, (uint32_t)node_id) ||
                         strcmp(member_status(&view, req->backend, (uint32_t)node_id), "HEALTHY") != 0);
    if (is_alone || is_ineligible) {
        request_fail(req, 409, "quorum_at_risk", "There is no healthy voter to take over");
        return;
    }
    char self[12];
    (void)snprintf(self, sizeof self, "%u", req->backend->node_id);
    if (req->key.subject == NULL)
        request_begin(req, self, transfer);
    else
        transfer(req, 0, 0);
}

/* ---- GET /raft ---- */
static void put_raft_node(struct json_writer *w, const struct request *req, const struct replog_status *status,
                          uint32_t node_id)
{
    const struct backend *backend = req->backend;
    json_begin_object(w);
    json_field_u64(w, "id", node_id);
    json_field_cstr(w, "address", backend->address(backend->self, node_id));
    json_field_cstr(w, "role",
                    status->leader_id == 0         ? "unknown"
                    : status->leader_id == node_id ? "leader"
                                                   : "follower");
    json_field_bool(w, "is_current", node_id == req->backend->node_id);
    json_end_object(w);
}

void api_raft(struct request *req)
{
    const struct control *control = backend_control(req->backend);
    struct replog_status status = backend_status(req->backend);
    struct json_writer *w = request_json(req);
    json_begin_object(w);
    json_field_bool(w, "enabled", true);
    json_field_u64(w, "this_node_id", req->backend->node_id);
    json_put_key(w, "leader_id");
    if (status.leader_id == 0)
        json_put_null(w);
    else
        json_put_u64(w, status.leader_id);
    json_field_u64(w, "term", status.term);
    json_field_u64(w, "commit_index", status.commit_index);
    json_field_array(w, "nodes");
    /* Until this node has caught up, the replicated member list may be outdated, so list the Raft voters instead. */
    uint32_t count = status.is_caught_up ? control->members_count : status.voters_count;
    for (uint32_t i = 0; i < count; i++)
        put_raft_node(w, req, &status, status.is_caught_up ? control->members[i].node_id : status.voters[i]);
    json_end_array(w);
    json_end_object(w);
    request_respond_json(req, 200);
}
