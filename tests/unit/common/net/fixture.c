/* Implements the HTTP and WebSocket test fixture. See fixture.h. */
#include "tests/unit/common/net/fixture.h"

#include <stdlib.h>
#include <unistd.h>

#include "common/base/mem.h"

static void respond_with(struct http_request *request, unsigned status, struct text body)
{
    struct text value;
    char echo[FIXTURE_TEXT_BYTES] = "";
    if (http_request_header(request, "x-custom", &value)) snprintf(echo, sizeof echo, "%.*s", TEXT_ARGS(value));
    struct http_header header = {"x-echo", echo};
    http_respond(request, status, &header, 1, "text/plain", body);
}

static void respond_big(struct http_request *request)
{
    char *data = mem_alloc(3u << 20);
    memset(data, 'b', 3u << 20);
    respond_with(request, 200, text_slice(data, 3u << 20));
    free(data);
}

static void on_request(void *self, struct http_request *request)
{
    struct fixture *f = self;
    f->requests++;
    f->peer_requests += http_request_is_from_peer(request);
    snprintf(f->last_path, sizeof f->last_path, "%.*s", TEXT_ARGS(http_request_path(request)));
    if (http_request_is_upgrade(request)) {
        struct text key;
        if (http_request_header(request, "x-api-key", &key) && text_is(key, "wrong"))
            respond_with(request, 401, TEXT("no"));
        else
            f->socket = http_upgrade(request, &f->socket_handler);
    } else if (strcmp(f->last_path, "/hold") == 0) {
        f->pending = request;
        f->has_pending = true;
    } else if (strcmp(f->last_path, "/stream") == 0) {
        http_stream_begin(request, NULL, 0, "text/event-stream");
        f->pending = request;
        f->has_pending = true;
    } else if (strcmp(f->last_path, "/big") == 0) {
        respond_big(request);
    } else if (strcmp(f->last_path, "/nothing") == 0) {
        respond_with(request, 204, TEXT(""));
    } else {
        respond_with(request, 200, http_request_body(request));
    }
}

static void on_gone(void *self, struct http_request *request)
{
    struct fixture *f = self;
    f->disconnects += request == f->pending;
    f->pending = NULL;
    f->is_disconnected = true;
}

static void on_refuse(void *self, struct http_request *request, unsigned status UNUSED, const char *code UNUSED,
                      struct text_builder *extra_headers)
{
    struct fixture *f = self;
    (void)request;
    f->refused++;
    text_append_cstr(extra_headers, "x-request-id: r-1\r\nx-perun-node: c1\r\n");
}

static void on_message(void *self, struct websocket *socket, struct text message)
{
    struct fixture *f = self;
    f->messages++;
    f->has_message = true;
    if (text_is(message, "close 4002"))
        websocket_close(socket, 4002, "gone");
    else if (websocket_send(socket, message) != 0)
        websocket_abort(socket);
}

static void on_close(void *self, struct websocket *socket, unsigned code, unsigned http_status, const char *reason)
{
    struct fixture *f = self;
    (void)http_status;
    (void)reason;
    if (f->socket == socket) f->socket = NULL;
    f->closes++;
    f->close_code = code;
    f->is_closed = true;
}

void fixture_open_with(struct fixture *f, const struct net_loop_options *loop_options,
                       struct http_server_options server_options)
{
    *f = (struct fixture){0};
    f->handler = (struct http_handler){
        .self = f,
        .on_request = on_request,
        .on_gone = on_gone,
        .on_refuse = on_refuse,
        .websocket_path = "/ws",
        .peer_keys = &f->server_keys,
    };
    f->socket_handler = (struct websocket_handler){.self = f, .on_message = on_message, .on_close = on_close};
    INVARIANT(net_loop_open(&f->loop, loop_options) == 0);
    server_options.bind = "127.0.0.1";
    INVARIANT(http_server_open(&f->server, f->loop, &server_options, &f->handler, NULL) == 0);
    const char *scheme = server_options.tls_cert_file == NULL ? "http" : "https";
    snprintf(f->base, sizeof f->base, "%s://127.0.0.1:%u", scheme, http_server_port(f->server));
}

void fixture_open(struct fixture *f)
{
    fixture_open_with(f, NULL, (struct http_server_options){0});
}

void fixture_close(struct fixture *f)
{
    net_loop_stop(f->loop);
    net_loop_run(f->loop);
    net_loop_close(f->loop);
}

bool fixture_wait(struct fixture *f, const bool *is_done)
{
    bool is_in_time = net_loop_run_until(f->loop, is_done, TEST_TIMEOUT_MS) == 0;
    if (!is_in_time)
        fprintf(stderr,
                "timed out after %u ms: %d requests (last %s), %d refused, %d disconnects, %d messages, %d closes\n",
                TEST_TIMEOUT_MS, f->requests, f->last_path, f->refused, f->disconnects, f->messages, f->closes);
    return is_in_time;
}

static void on_done(void *arg, const struct http_response *response)
{
    struct reply *reply = arg;
    const char *echo = http_response_header(response, "x-echo");
    reply->is_done = true;
    reply->calls++;
    reply->error = response->error;
    reply->refusal = response->error_detail;
    reply->is_key_refused = response->is_key_refused;
    reply->status = response->status;
    snprintf(reply->echo, sizeof reply->echo, "%s", echo == NULL ? "" : echo);
    if (response->body.length > 0) text_append(&reply->body, response->body);
}

struct http_client_request *fixture_start(struct fixture *f, struct reply *reply, enum http_method method,
                                          const char *path, struct text body)
{
    char url[FIXTURE_TEXT_BYTES];
    snprintf(url, sizeof url, "%s%s", f->base, path);
    struct http_header header = {"x-custom", "c"};
    *reply = (struct reply){0};
    struct http_call call = {
        .method = method,
        .url = url,
        .headers = &header,
        .headers_count = 1,
        .content_type = body.length > 0 ? "text/plain" : NULL,
        .body = body,
        .is_persistent = f->is_persistent,
        .peer_keys = f->client_keys.count > 0 ? &f->client_keys : NULL,
        .timeout_ms = TEST_TIMEOUT_MS / 2,
        .on_done = on_done,
        .arg = reply,
    };
    return http_client_start(f->loop, &call);
}

void fixture_call(struct fixture *f, struct reply *reply, enum http_method method, const char *path, struct text body)
{
    fixture_start(f, reply, method, path, body);
    fixture_wait(f, &reply->is_done);
}

void reply_free(struct reply *reply)
{
    text_builder_free(&reply->body);
}

/* ---- Name lookups ---- */
static _Atomic bool are_lookups_paused;
static _Atomic unsigned paused_lookups;
static _Atomic pid_t lookup_thread;

__typeof__(uv_getaddrinfo) __real_uv_getaddrinfo, __wrap_uv_getaddrinfo;
int __wrap_uv_getaddrinfo(uv_loop_t *loop, uv_getaddrinfo_t *request, uv_getaddrinfo_cb done, const char *host,
                          const char *service, const struct addrinfo *hints)
{
    lookup_thread = gettid();
    if (are_lookups_paused) {
        paused_lookups++;
        while (are_lookups_paused) uv_sleep(1);
        paused_lookups--;
    }
    return __real_uv_getaddrinfo(loop, request, done, host, service, hints);
}

void fixture_pause_lookups(bool is_paused)
{
    are_lookups_paused = is_paused;
}

pid_t fixture_lookup_thread(void)
{
    return lookup_thread;
}

unsigned fixture_paused_lookups(void)
{
    return paused_lookups;
}
