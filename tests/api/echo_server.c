/* Echo server for tests that exercise common/net through raw sockets. It echoes HTTP requests and WebSocket messages.
 * The server prints its port at startup and exits on SIGTERM. Under AddressSanitizer, a leak or a memory error results
 * in a nonzero exit status.
 *
 * Arguments: [--port N] [--max N] [--closes print] [--cert F --key F [--client-ca F]] */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/net/http_server.h"

struct echo {
    struct net_loop *loop;
    struct http_server *server;
    struct websocket_handler socket_handler;
    uint32_t sockets;
    bool prints_closes;
};

struct delayed_response {
    struct http_request *request;
    struct net_timer *timer;
};

static void respond(struct http_request *request, unsigned status, struct text body)
{
    struct http_header header = {"x-echo", "1"};
    http_respond(request, status, &header, 1, "text/plain", body);
}

/* Echoes the method, target, path, `q` parameter, selected headers and body of the request as plain text. */
static void respond_echo(struct http_request *request)
{
    struct text_builder out = {0};
    struct text value;
    text_append_format(&out, "%s %.*s\n", http_method_name(http_request_method(request)),
                       TEXT_ARGS(http_request_target(request)));
    text_append_format(&out, "path=%.*s\n", TEXT_ARGS(http_request_path(request)));
    if (http_request_query(request, "q", &value)) text_append_format(&out, "q=%.*s\n", TEXT_ARGS(value));
    if (http_request_header(request, "x-api-key", &value))
        text_append_format(&out, "x-api-key=%.*s\n", TEXT_ARGS(value));
    if (http_request_header(request, "traceparent", &value))
        text_append_format(&out, "traceparent=%.*s\n", TEXT_ARGS(value));
    text_append_format(&out, "body=%.*s\n", TEXT_ARGS(http_request_body(request)));
    respond(request, 200, text_builder_view(&out));
    text_builder_free(&out);
}

static void respond_delayed(void *arg)
{
    struct delayed_response *delayed = arg;
    net_timer_stop(&delayed->timer);
    respond_echo(delayed->request);
    free(delayed);
}

static void schedule_response(struct echo *echo, struct http_request *request)
{
    struct delayed_response *delayed = mem_zalloc(sizeof *delayed);
    delayed->request = request;
    http_request_set_user(request, delayed);
    delayed->timer = net_timer_start(echo->loop, 100, 0, respond_delayed, delayed);
}

static void on_disconnect(void *self, struct http_request *request)
{
    struct delayed_response *delayed = http_request_user(request);
    (void)self;
    if (delayed == NULL) return;
    net_timer_stop(&delayed->timer);
    free(delayed);
}

static void respond_large(struct http_request *request, size_t length)
{
    char *data = mem_alloc(length);
    memset(data, 'x', length);
    respond(request, 200, text_slice(data, length));
    free(data);
}

static void respond_stream(struct http_request *request)
{
    http_stream_begin(request, NULL, 0, "text/event-stream");
    for (int i = 0; i < 3; i++) http_stream_send(request, TEXT("data: x\n\n"));
    http_stream_close(request);
}

static void on_request(void *self, struct http_request *request)
{
    struct echo *echo = self;
    struct text path = http_request_path(request), value;
    if (http_request_is_upgrade(request)) {
        if (http_request_header(request, "origin", &value))
            respond(request, 403, TEXT("no browsers"));
        else if (http_upgrade(request, &echo->socket_handler) != NULL)
            echo->sockets++;
    } else if (text_is(path, "/ws")) {
        respond(request, 426, TEXT("upgrade required"));
    } else if (text_is(path, "/late")) {
        schedule_response(echo, request);
    } else if (text_is(path, "/big")) {
        respond_large(request, 4u << 20);
    } else if (text_is(path, "/fat")) {
        respond_large(request, 20000);
    } else if (text_is(path, "/stream")) {
        respond_stream(request);
    } else {
        respond_echo(request);
    }
}

static void on_refuse(void *self, struct http_request *request, unsigned status UNUSED, const char *code UNUSED,
                      struct text_builder *extra_headers)
{
    struct text id;
    (void)self;
    if (!http_request_header(request, "x-request-id", &id)) id = TEXT("none");
    text_append_format(extra_headers, "x-request-id: %.*s\r\nx-perun-node: echo\r\n", TEXT_ARGS(id));
}

static void on_message(void *self, struct websocket *socket, struct text message)
{
    (void)self;
    if (text_is(message, "close 4001"))
        websocket_close(socket, 4001, "closed on request");
    else if (websocket_send(socket, message) != 0)
        websocket_abort(socket);
}

static void on_socket_close(void *self, struct websocket *socket, unsigned code, unsigned http_status,
                            const char *reason)
{
    struct echo *echo = self;
    (void)socket;
    (void)http_status;
    echo->sockets--;
    if (!echo->prints_closes) return; /* Printing is optional because the server would block on an unread pipe. */
    printf("closed %u %s\n", code, reason);
    fflush(stdout);
}

static void on_signal(void *arg, int number)
{
    (void)number;
    net_loop_stop(arg);
}

static const char *option(int argc, char **argv, const char *name)
{
    for (int i = 1; i + 1 < argc; i++)
        if (strcmp(argv[i], name) == 0) return argv[i + 1];
    return NULL;
}

int main(int argc, char **argv)
{
    struct echo echo = {0};
    uint64_t port = 0, max = 0;
    if (option(argc, argv, "--port") != NULL &&
        text_parse_u64(text_of(option(argc, argv, "--port")), 65535, &port) != 0)
        return 2;
    if (option(argc, argv, "--max") != NULL && text_parse_u64(text_of(option(argc, argv, "--max")), 65535, &max) != 0)
        return 2;
    echo.prints_closes = option(argc, argv, "--closes") != NULL;
    struct net_loop_options loop_options = {.connections_max = (uint32_t)max};
    if (net_loop_open(&echo.loop, &loop_options) != 0) return 1;
    echo.socket_handler =
        (struct websocket_handler){.self = &echo, .on_message = on_message, .on_close = on_socket_close};
    struct http_handler handler = {
        .self = &echo,
        .on_request = on_request,
        .on_gone = on_disconnect,
        .websocket_path = "/ws",
        .on_refuse = on_refuse,
    };
    struct http_server_options options = {
        .bind = "127.0.0.1",
        .port = (uint16_t)port,
        .tls_cert_file = option(argc, argv, "--cert"),
        .tls_key_file = option(argc, argv, "--key"),
        .tls_client_ca_file = option(argc, argv, "--client-ca"),
    };
    struct text_builder why = {0};
    if (http_server_open(&echo.server, echo.loop, &options, &handler, &why) != 0) {
        fprintf(stderr, "%s\n", text_builder_cstr(&why));
        return 1;
    }
    net_loop_on_signal(echo.loop, on_signal, echo.loop);
    printf("port %u\n", http_server_port(echo.server));
    fflush(stdout);
    net_loop_run(echo.loop);
    net_loop_close(echo.loop);
    printf("sockets left %u\n", echo.sockets);
    return echo.sockets == 0 ? 0 : 3;
}
