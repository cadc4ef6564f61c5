/* Implements the fake coordinator and pipeline host for the agent tests. See peer.h. */
#include "tests/unit/worker/agent/peer.h"

#include <stdlib.h>

#include "common/base/mem.h"

/* ---- Fake coordinator ---- */
static void record(struct peer *peer, const char *line)
{
    text_append_format(&peer->received, "%s\n", line);
    peer->has_expected = peer->expected != NULL && strstr(text_builder_cstr(&peer->received), peer->expected) != NULL;
}

void peer_send(struct peer *peer, const char *message)
{
    if (peer->socket != NULL && websocket_send(peer->socket, text_of(message)) != 0)
        test_fail(__FILE__, __LINE__, "cannot send");
}

static void record_frame(struct peer *peer, const struct ws_frame *frame)
{
    char line[256];
    snprintf(line, sizeof line, "%s", ws_frame_kind_name(frame->kind));
    if (frame->kind == WS_FRAME_REPORT)
        snprintf(line, sizeof line, "Report %s %llu %s", frame->report.pipeline_id,
                 (unsigned long long)frame->report.epoch, run_state_name(frame->report.state));
    if (frame->kind == WS_FRAME_IDENTIFY) {
        snprintf(line, sizeof line, "Identify %s running=%u cores=%u", frame->identify.worker_id,
                 frame->identify.running_count, frame->identify.capacity.cpu_cores);
        snprintf(peer->address, sizeof peer->address, "%s", frame->identify.address);
    }
    record(peer, line);
}

static void send_identify_ack(struct peer *peer)
{
    peer_send(
        peer,
        "{\"type\":\"IdentifyAck\",\"heartbeat_interval_secs\":1,\"heartbeat_interval_ms\":100,\"coordinators\":[],"
        "\"desired_index\":5,\"cluster_id\":\"k\"}");
    struct text_builder desired = {0};
    text_append_format(&desired, "{\"type\":\"Desired\",%s", peer->desired + 1);
    peer_send(peer, text_builder_cstr(&desired));
    text_builder_free(&desired);
}

static void on_message(void *self, struct websocket *socket UNUSED, struct text message)
{
    struct peer *peer = self;
    struct arena arena = {0};
    struct ws_frame frame;
    if (ws_frame_read(&frame, &arena, message, NULL) != 0) {
        record(peer, "unreadable");
    } else if (frame.kind == WS_FRAME_PING) {
        peer_send(peer, "{\"type\":\"Pong\"}");
    } else if (frame.kind != WS_FRAME_PONG) {
        record_frame(peer, &frame);
        if (frame.kind == WS_FRAME_IDENTIFY) send_identify_ack(peer);
    }
    arena_free(&arena);
}

static void on_close(void *self, struct websocket *socket, unsigned code, unsigned http_status UNUSED,
                     const char *reason UNUSED)
{
    struct peer *peer = self;
    if (peer->socket == socket) peer->socket = NULL;
    peer->close_code = code;
    record(peer, "closed");
}

static void respond(struct peer *peer, struct http_request *request)
{
    struct text_builder body = {0};
    struct text path = http_request_path(request);
    if (text_ends_with(path, "/register"))
        text_append_cstr(
            &body, "{\"worker_id\":\"w-7\",\"status\":\"registered\",\"heartbeat_interval_ms\":100,\"coordinators\":[],"
                   "\"desired_index\":5,\"cluster_id\":\"k\"}");
    else
        text_append_format(&body, "{\"acknowledged\":true,\"desired_index\":5,\"desired\":%s}", peer->desired);
    http_respond(request, text_ends_with(path, "/register") ? 201 : 200, NULL, 0, "application/json",
                 text_builder_view(&body));
    text_builder_free(&body);
}

static void on_request(void *self, struct http_request *request)
{
    struct peer *peer = self;
    struct text key;
    char line[256];
    if (http_request_header(request, "x-api-key", &key)) snprintf(peer->key, sizeof peer->key, "%.*s", TEXT_ARGS(key));
    if (http_request_is_upgrade(request) && !peer->refuses_upgrade) {
        peer->socket = http_upgrade(request, &peer->socket_handler);
        return;
    }
    snprintf(line, sizeof line, "%s %.*s", http_method_name(http_request_method(request)),
             TEXT_ARGS(http_request_path(request)));
    record(peer, line);
    if (http_request_is_upgrade(request))
        http_respond(request, 404, NULL, 0, "application/json", TEXT("{}"));
    else
        respond(peer, request);
}

struct peer *peer_new(struct net_loop *loop)
{
    struct peer *peer = mem_zalloc(sizeof *peer);
    peer->loop = loop;
    peer->desired = "{\"index\":5,\"assignments\":[]}";
    peer->handler = (struct http_handler){.self = peer, .on_request = on_request, .websocket_path = WS_PATH};
    peer->socket_handler = (struct websocket_handler){.self = peer, .on_message = on_message, .on_close = on_close};
    struct http_server_options options = {.bind = "127.0.0.1"};
    INVARIANT(http_server_open(&peer->server, loop, &options, &peer->handler, NULL) == 0);
    snprintf(peer->url, sizeof peer->url, "http://127.0.0.1:%u", http_server_port(peer->server));
    return peer;
}

void peer_free(struct peer *peer)
{
    text_builder_free(&peer->received);
    free(peer);
}

bool peer_wait(struct peer *peer, const char *expected)
{
    peer->expected = expected;
    peer->has_expected = strstr(text_builder_cstr(&peer->received), expected) != NULL;
    bool is_received = net_loop_run_until(peer->loop, &peer->has_expected, TEST_TIMEOUT_MS) == 0;
    if (!is_received)
        test_fail(__FILE__, __LINE__, "timed out waiting for: %s\nreceived:\n%s", expected,
                  text_builder_cstr(&peer->received));
    return is_received;
}

/* ---- Fake pipeline host ---- */
static void report_later(void *arg)
{
    struct pipelines *p = arg;
    struct run_report report = {.pipeline_id = p->id, .epoch = p->epoch, .state = p->state};
    agent_report(p->agent, &report, false);
}

static void set_state(struct pipelines *p, const char *id, uint64_t epoch, enum run_state state)
{
    snprintf(p->id, sizeof p->id, "%s", id);
    p->epoch = epoch;
    p->state = state;
    net_loop_defer(p->loop, report_later, p);
}

static int on_run(void *self, const struct run_assignment *assignment)
{
    struct pipelines *p = self;
    text_append_format(&p->calls, "run %s %llu\n", assignment->pipeline_id, (unsigned long long)assignment->epoch);
    if (strcmp(assignment->source, "broken") == 0) return ERR_TOO_BIG;
    set_state(p, assignment->pipeline_id, assignment->epoch, RUN_RUNNING);
    return 0;
}

static void on_confirm(void *self, const struct run_assignment *assignment)
{
    struct pipelines *p = self;
    text_append_format(&p->calls, "confirm %s %llu\n", assignment->pipeline_id, (unsigned long long)assignment->epoch);
}

static bool on_end(void *self, const char *pipeline_id, uint64_t epoch, bool is_undeployed UNUSED)
{
    struct pipelines *p = self;
    text_append_format(&p->calls, "end %s %llu\n", pipeline_id, (unsigned long long)epoch);
    if (p->state == RUN_FAILED) return false;
    set_state(p, pipeline_id, epoch, RUN_STOPPED);
    return true;
}

static void on_link(void *self, bool is_up)
{
    struct pipelines *p = self;
    text_append_cstr(&p->calls, is_up ? "up\n" : "down\n");
}

static uint64_t on_states_left(void *self UNUSED)
{
    return 0;
}
static void on_forget(void *self)
{
    struct pipelines *p = self;
    text_append_cstr(&p->calls, "forget\n");
}

static void on_fill(void *self UNUSED, struct arena *arena UNUSED, struct wire_heartbeat *heartbeat)
{
    heartbeat->events_processed = 42;
}

static void on_session_end(void *self, int exit_code)
{
    struct pipelines *p = self;
    p->is_exited = true;
    p->exit_code = exit_code;
}

struct agent_work pipelines_work(struct pipelines *pipelines)
{
    return (struct agent_work){.self = pipelines,
                               .run = on_run,
                               .confirm = on_confirm,
                               .stop = on_end,
                               .set_link = on_link,
                               .reset_epochs = on_forget,
                               .fill_heartbeat = on_fill,
                               .pending_state_bytes = on_states_left,
                               .on_exit = on_session_end};
}

void pipelines_on_closed(void *pipelines)
{
    ((struct pipelines *)pipelines)->is_closed = true;
}
