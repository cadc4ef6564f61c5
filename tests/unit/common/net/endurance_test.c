/* Tests that no timeout in perun or its libraries closes an active connection. The test advances the process clock
 * between requests. */
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#include "common/net/internal.h"
#include "tests/unit/common/net/fixture.h"
#include "tests/unit/common/net/identity.h"

#define STEP_S 50 /* Exceeds every timeout except the HTTP idle timeout, LIMIT_KEEPALIVE_TIMEOUT_MS. */
#define STEPS 12

static time_t clock_offset_s;

/* Overrides the C library function to shift the time, which also affects libuv and libwebsockets. */
int clock_gettime(clockid_t clock, struct timespec *out)
{
    int rc = (int)syscall(SYS_clock_gettime, clock, out);
    out->tv_sec += clock_offset_s;
    return rc;
}

struct clients {
    struct websocket *socket;
    struct net_stream *keepalive; /* Persistent HTTP connection, used for several requests. */
    int echoes, chunks, responses, closes;
    bool is_open, is_keepalive_open, has_echo, has_chunk, has_response, is_stream_done;
};

static void on_open(void *self, struct websocket *socket)
{
    struct clients *clients = self;
    clients->socket = socket;
    clients->is_open = true;
}

static void on_message(void *self, struct websocket *socket, struct text message)
{
    struct clients *clients = self;
    (void)socket;
    (void)message;
    clients->echoes++;
    clients->has_echo = true;
}

static void on_close(void *self, struct websocket *socket, unsigned code, unsigned http_status, const char *reason)
{
    (void)socket;
    (void)code;
    (void)http_status;
    (void)reason;
    ((struct clients *)self)->closes++;
}

static void on_chunk(void *arg, struct text chunk)
{
    struct clients *clients = arg;
    (void)chunk;
    clients->chunks++;
    clients->has_chunk = true;
}

static void on_stream_done(void *arg, const struct http_response *response)
{
    struct clients *clients = arg;
    clients->closes += response->error != ERR_CANCELED;
    clients->is_stream_done = true;
}

static void on_keepalive_open(void *self)
{
    ((struct clients *)self)->is_keepalive_open = true;
}

static void on_keepalive_data(void *self, struct bytes data)
{
    struct clients *clients = self;
    clients->responses += memmem(data.data, data.length, "HTTP/1.1 200", 12) != NULL;
    clients->has_response = true;
}

static void on_keepalive_closed(void *self, const char *reason UNUSED)
{
    ((struct clients *)self)->closes++;
}

static void exercise_connections(struct fixture *f, struct clients *clients)
{
    static const char request[] = "GET /x HTTP/1.1\r\nhost: a\r\n\r\n";
    clients->has_echo = clients->has_chunk = clients->has_response = false;
    CHECK_INT(websocket_send(clients->socket, TEXT("still there?")), 0);
    CHECK(fixture_wait(f, &clients->has_echo));
    http_stream_send(f->pending, TEXT("data: x\n\n"));
    CHECK(fixture_wait(f, &clients->has_chunk));
    bytes_buffer_append(net_stream_out(clients->keepalive), request, sizeof request - 1);
    net_stream_flush(clients->keepalive);
    CHECK(fixture_wait(f, &clients->has_response));
}

static void check_no_timeouts(const struct net_loop_options *loop_options, struct http_server_options server_options)
{
    static const struct net_stream_events keepalive_events = {
        .on_open = on_keepalive_open, .on_bytes = on_keepalive_data, .on_end = on_keepalive_closed};
    struct fixture f;
    struct clients clients = {0};
    struct websocket_handler handler = {
        .self = &clients, .on_open = on_open, .on_message = on_message, .on_close = on_close};
    char url[FIXTURE_TEXT_BYTES];
    fixture_open_with(&f, loop_options, server_options);
    snprintf(url, sizeof url, "ws%.60s/ws", f.base + 4);
    CHECK_INT(websocket_connect(&clients.socket, f.loop, url, NULL, 0, TEST_TIMEOUT_MS / 2, &handler), 0);
    CHECK(fixture_wait(&f, &clients.is_open));
    snprintf(url, sizeof url, "%s/stream", f.base);
    struct http_client_request *stream =
        http_client_start(f.loop, &(struct http_call){.method = HTTP_GET,
                                                      .url = url,
                                                      .timeout_ms = TEST_TIMEOUT_MS / 2,
                                                      .on_chunk = on_chunk,
                                                      .on_done = on_stream_done,
                                                      .arg = &clients});
    CHECK(fixture_wait(&f, &f.has_pending));
    struct url base;
    CHECK_INT(url_parse(&base, f.base, URL_HTTP, NULL), 0);
    clients.keepalive = loop_dial(f.loop, &base, NULL, &keepalive_events, &clients);
    CHECK(fixture_wait(&f, &clients.is_keepalive_open));
    for (int i = 0; i < STEPS && clients.closes == 0; i++) {
        exercise_connections(&f, &clients);
        clock_offset_s += STEP_S;
    }
    CHECK_INT(clients.closes, 0);
    CHECK_INT(clients.echoes, STEPS);
    CHECK_INT(clients.chunks, STEPS);
    CHECK_INT(clients.responses, STEPS);
    http_client_cancel(stream);
    CHECK(fixture_wait(&f, &clients.is_stream_done));
    net_stream_drop(clients.keepalive);
    fixture_close(&f);
}

TEST(active_connections_never_time_out)
{
    check_no_timeouts(NULL, (struct http_server_options){0});
}

TEST(active_tls_connections_never_time_out)
{
    struct identity identity;
    identity_make(&identity);
    check_no_timeouts(&(struct net_loop_options){.tls_ca_file = identity.cert}, identity_server_options(&identity));
    identity_free(&identity);
}
