/* Tests that no timeout in perun or its libraries closes an active connection. The test advances the process clock
 * between requests. */
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#include "common/net/connection.h"
#include "tests/unit/common/net/fixture.h"
#include "tests/unit/common/net/identity.h"

#define STEP_S 50 /* Exceeds every timeout except the HTTP idle timeout, LIMIT_KEEPALIVE_TIMEOUT_MS. */
#define STEPS 12

static time_t turned_s;

/* Overrides the C library function to shift the time, which also affects libuv and libwebsockets. */
int clock_gettime(clockid_t clock, struct timespec *out)
{
    int rc = (int)syscall(SYS_clock_gettime, clock, out);
    out->tv_sec += turned_s;
    return rc;
}

struct uses {
    struct websocket *socket;
    struct connection *kept; /* Persistent HTTP connection, used for several requests. */
    int echoes, pieces, answers, ends;
    bool is_open, has_echo, has_piece, has_answer, is_over;
};

static void on_open(void *self, struct websocket *socket)
{
    struct uses *uses = self;
    uses->socket = socket;
    uses->is_open = true;
}

static void on_message(void *self, struct websocket *socket, struct text message)
{
    struct uses *uses = self;
    (void)socket;
    (void)message;
    uses->echoes++;
    uses->has_echo = true;
}

static void on_close(void *self, struct websocket *socket, unsigned code, unsigned http_status, const char *reason)
{
    (void)socket;
    (void)code;
    (void)http_status;
    (void)reason;
    ((struct uses *)self)->ends++;
}

static void on_piece(void *arg, struct text piece)
{
    struct uses *uses = arg;
    (void)piece;
    uses->pieces++;
    uses->has_piece = true;
}

static void on_stream_over(void *arg, const struct http_response *response)
{
    struct uses *uses = arg;
    uses->ends += response->error != ERR_CANCELED;
    uses->is_over = true;
}

static void on_kept_open(void *self)
{
    (void)self;
}

static void on_kept_data(void *self, struct bytes data)
{
    struct uses *uses = self;
    uses->answers += memmem(data.data, data.length, "HTTP/1.1 200", 12) != NULL;
    uses->has_answer = true;
}

static void on_kept_closed(void *self)
{
    ((struct uses *)self)->ends++;
}

static void use_all(struct fixture *f, struct uses *uses)
{
    static const char request[] = "GET /x HTTP/1.1\r\nhost: a\r\n\r\n";
    uses->has_echo = uses->has_piece = uses->has_answer = false;
    CHECK_INT(websocket_send(uses->socket, TEXT("still there?")), 0);
    CHECK(fixture_wait(f, &uses->has_echo));
    http_stream_send(f->held, TEXT("data: x\n\n"));
    CHECK(fixture_wait(f, &uses->has_piece));
    connection_write(uses->kept, request, sizeof request - 1);
    CHECK(fixture_wait(f, &uses->has_answer));
}

static void live_long(const struct net_loop_options *loop_options, struct http_server_options server_options)
{
    static const struct connection_events kept_events = { .on_open = on_kept_open, .on_data = on_kept_data, .on_closed = on_kept_closed };
    struct fixture f;
    struct uses uses = { 0 };
    struct websocket_handler handler = { .self = &uses, .on_open = on_open, .on_message = on_message, .on_close = on_close };
    char url[FIXTURE_TEXT_BYTES];
    fixture_open_with(&f, loop_options, server_options);
    snprintf(url, sizeof url, "ws%s/ws", f.base + 4);
    CHECK_INT(websocket_connect(&uses.socket, f.loop, url, NULL, 0, TEST_PATIENCE_MS / 2, &handler), 0);
    CHECK(fixture_wait(&f, &uses.is_open));
    snprintf(url, sizeof url, "%s/stream", f.base);
    struct http_client_request *stream = http_client_start(f.loop, &(struct http_call){
        .method = HTTP_GET, .url = url, .timeout_ms = TEST_PATIENCE_MS / 2, .on_piece = on_piece, .on_done = on_stream_over, .arg = &uses });
    CHECK(fixture_wait(&f, &f.is_held));
    uses.kept = connection_new(f.loop, &kept_events, &uses);
    connection_dial(uses.kept, "127.0.0.1", http_server_port(f.server), server_options.tls_cert_file != NULL);
    CHECK(fixture_wait(&f, &uses.kept->was_open));
    for (int i = 0; i < STEPS && uses.ends == 0; i++) {
        use_all(&f, &uses);
        turned_s += STEP_S;
    }
    CHECK_INT(uses.ends, 0);
    CHECK_INT(uses.echoes, STEPS);
    CHECK_INT(uses.pieces, STEPS);
    CHECK_INT(uses.answers, STEPS);
    http_client_cancel(stream);
    CHECK(fixture_wait(&f, &uses.is_over));
    connection_abort(uses.kept);
    fixture_close(&f);
}

TEST(active_connections_never_time_out)
{
    live_long(NULL, (struct http_server_options){ 0 });
}

TEST(active_tls_connections_never_time_out)
{
    struct identity identity;
    identity_make(&identity);
    live_long(&(struct net_loop_options){ .tls_ca_file = identity.cert }, identity_serving(&identity));
    identity_free(&identity);
}
