/* Tests WebSocket connections between a client and a server. */
#include "common/net/websocket_codec.h"
#include "tests/unit/common/net/fixture.h"

#include <signal.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <unistd.h>

#include "common/base/limits.h"
#include "common/base/mem.h"

/* The client side of a connection. */
struct peer {
    struct websocket_handler handler;
    struct websocket *socket;
    bool is_open, is_closed, has_message;
    int opens, closes, messages;
    unsigned code, http_status;
    size_t last_length;
    char reason[FIXTURE_TEXT_BYTES];
};

static void on_open(void *self, struct websocket *socket)
{
    struct peer *peer = self;
    (void)socket;
    peer->opens++;
    peer->is_open = true;
}

static void on_message(void *self, struct websocket *socket, struct text message)
{
    struct peer *peer = self;
    (void)socket;
    peer->messages++;
    peer->last_length = message.length;
    peer->has_message = true;
}

static void on_close(void *self, struct websocket *socket, unsigned code, unsigned http_status, const char *reason)
{
    struct peer *peer = self;
    (void)socket;
    peer->socket = NULL;
    peer->closes++;
    peer->is_closed = true;
    peer->code = code;
    peer->http_status = http_status;
    snprintf(peer->reason, sizeof peer->reason, "%s", reason);
}

static void dial(struct fixture *f, struct peer *peer, const char *path, const char *key)
{
    char url[FIXTURE_TEXT_BYTES];
    struct http_header header = {"x-api-key", key};
    *peer =
        (struct peer){.handler = {.self = peer, .on_open = on_open, .on_message = on_message, .on_close = on_close}};
    snprintf(url, sizeof url, "ws%s%s", f->base + 4, path);
    INVARIANT(websocket_connect(&peer->socket, f->loop, url, &header, 1, TEST_TIMEOUT_MS / 2, &peer->handler) == 0);
}

static bool open_pair(struct fixture *f, struct peer *peer)
{
    fixture_open(f);
    dial(f, peer, "/ws", "right");
    return fixture_wait(f, &peer->is_open) && f->socket != NULL;
}

TEST(messages_of_many_lengths_are_echoed)
{
    struct fixture f;
    struct peer peer;
    CHECK(open_pair(&f, &peer));
    static const size_t lengths[] = {0, 1, 125, 126, 65535, 65536, LIMIT_WS_MESSAGE_BYTES_MAX};
    char *data = mem_alloc(LIMIT_WS_MESSAGE_BYTES_MAX);
    memset(data, 'm', LIMIT_WS_MESSAGE_BYTES_MAX);
    for (size_t i = 0; i < ARRAY_COUNT(lengths); i++) {
        peer.has_message = false;
        CHECK_INT(websocket_send(peer.socket, text_slice(data, lengths[i])), 0);
        CHECK(fixture_wait(&f, &peer.has_message));
        CHECK_INT(peer.last_length, lengths[i]);
    }
    CHECK_INT(f.messages, ARRAY_COUNT(lengths));
    CHECK_STR(websocket_peer(f.socket), "127.0.0.1");
    CHECK_STR(websocket_local_address(peer.socket), "127.0.0.1");
    free(data);
    fixture_close(&f);
    CHECK_INT(f.closes, 1);
    CHECK_INT(peer.closes, 1);
}

TEST(close_codes_arrive_on_both_sides)
{
    struct fixture f;
    struct peer peer;
    CHECK(open_pair(&f, &peer));
    CHECK_INT(websocket_send(peer.socket, TEXT("close 4002")), 0);
    CHECK(fixture_wait(&f, &peer.is_closed));
    CHECK_INT(peer.code, 4002);
    CHECK_STR(peer.reason, "gone");
    CHECK(fixture_wait(&f, &f.is_closed));
    CHECK_INT(f.close_code, 4002);
    CHECK_INT(f.closes + peer.closes, 2);
    fixture_close(&f);
}

TEST(messages_queued_before_close_are_delivered)
{
    struct fixture f;
    struct peer peer;
    CHECK(open_pair(&f, &peer));
    for (int i = 0; i < 100; i++) CHECK_INT(websocket_send(f.socket, TEXT("last words")), 0);
    websocket_close(f.socket, 1001, "going away");
    CHECK_INT(websocket_send(f.socket, TEXT("too late")), ERR_CLOSED);
    CHECK(fixture_wait(&f, &peer.is_closed));
    CHECK_INT(peer.messages, 100);
    CHECK_INT(peer.code, 1001);
    fixture_close(&f);
}

TEST(peer_sees_close_code_1006_after_an_abort)
{
    struct fixture f;
    struct peer peer;
    CHECK(open_pair(&f, &peer));
    websocket_abort(f.socket);
    CHECK_INT(f.closes, 0); /* The callback must not run inside websocket_abort(). */
    CHECK(fixture_wait(&f, &peer.is_closed));
    CHECK_INT(peer.code, 1006);
    CHECK_INT(f.closes, 1);
    fixture_close(&f);
}

TEST(rejected_handshake_reports_the_http_status)
{
    struct fixture f;
    struct peer peer;
    fixture_open(&f);
    dial(&f, &peer, "/ws", "wrong");
    CHECK(fixture_wait(&f, &peer.is_closed));
    CHECK_INT(peer.http_status, 401);
    CHECK_INT(peer.opens, 0);
    dial(&f, &peer, "/other", "right"); /* The server treats this path as an ordinary GET request. */
    CHECK(fixture_wait(&f, &peer.is_closed));
    CHECK_INT(peer.http_status, 200);
    CHECK_INT(f.closes, 0);
    CHECK_INT(peer.closes, 1);
    fixture_close(&f);
}

TEST(connection_failure_is_reported_once)
{
    struct fixture f;
    struct peer peer;
    fixture_open(&f);
    snprintf(f.base, sizeof f.base, "http://127.0.0.1:1");
    dial(&f, &peer, "/ws", "right");
    CHECK(fixture_wait(&f, &peer.is_closed));
    CHECK_INT(peer.code, 1006);
    CHECK_INT(peer.http_status, 0);
    CHECK_STR(peer.reason, "cannot connect");
    CHECK_INT(peer.closes, 1);
    fixture_close(&f);
}

TEST(a_proxy_in_the_environment_is_ignored)
{
    struct fixture f;
    struct peer peer;
    CHECK_INT(setenv("http_proxy", "http://127.0.0.1:1", 1), 0);
    CHECK(open_pair(&f, &peer));
    CHECK_INT(unsetenv("http_proxy"), 0);
    fixture_close(&f);
}

TEST(a_proxy_may_add_large_headers_to_the_handshake_response)
{
    struct websocket_library *library = websocket_library_open(2);
    OWNED(bytes_buffer) request = {0}, response = {0}, ignored = {0};
    OWNED(text_builder) headers = {0};
    struct websocket_codec *client =
        websocket_codec_connect(library, &(struct websocket_request){.authority = "h", .target = "/"}, &request);
    struct http_head head;
    struct http_problem why;
    CHECK(http_head_read_request((char *)request.data, request.length, &head, &why));
    struct websocket_codec *server =
        websocket_codec_accept(library, http_head_value(&head, "sec-websocket-key"), &response);
    text_append_format(&headers, "set-cookie: %08000d\r\ncontent-security-policy: %08000d\r\n\r\n", 0, 0);
    websocket_codec_receive(client, bytes_of(response.data, response.length - 2), &ignored);
    websocket_codec_receive(client, bytes_of(headers.data, headers.length), &ignored);
    CHECK(websocket_codec_status(client)->is_open);
    websocket_codec_free(client);
    websocket_codec_free(server);
    websocket_library_close(library);
}

TEST(a_full_queue_is_an_error)
{
    struct fixture f;
    struct peer peer;
    CHECK(open_pair(&f, &peer));
    char *data = mem_zalloc(LIMIT_WS_MESSAGE_BYTES_MAX);
    int sent = 0, rc = 0;
    websocket_set_stall_timeout(f.socket, TEST_TIMEOUT_MS);
    while (sent < 100 && rc == 0) { /* The loop is not running, so the peer does not read. */
        rc = websocket_send(f.socket, text_slice(data, LIMIT_WS_MESSAGE_BYTES_MAX));
        sent += rc == 0;
    }
    CHECK_INT(rc, ERR_FULL);
    CHECK(websocket_unsent_bytes(f.socket) <= LIMIT_WS_QUEUE_BYTES_MAX + 1024);
    CHECK_INT(websocket_send_exempt(f.socket, text_slice(data, LIMIT_WS_MESSAGE_BYTES_MAX)), 0);
    CHECK_INT(websocket_send(f.socket, text_slice(data, LIMIT_WS_MESSAGE_BYTES_MAX)), ERR_FULL);
    free(data);
    fixture_close(&f);
}

TEST(simultaneous_large_sends_do_not_deadlock)
{
    struct fixture f;
    struct peer peer;
    CHECK(open_pair(&f, &peer));
    char *data = mem_zalloc(LIMIT_WS_MESSAGE_BYTES_MAX);
    for (int i = 0; i < 3; i++) { /* Send more than the kernel can buffer, in both directions. */
        CHECK_INT(websocket_send(f.socket, text_slice(data, LIMIT_WS_MESSAGE_BYTES_MAX)), 0);
        CHECK_INT(websocket_send(peer.socket, text_slice(data, LIMIT_WS_MESSAGE_BYTES_MAX)), 0);
    }
    while (peer.messages < 6) { /* The client receives three messages from the server and three echoes. */
        peer.has_message = false;
        CHECK(fixture_wait(&f, &peer.has_message));
    }
    CHECK_INT(f.messages, 3);
    free(data);
    fixture_close(&f);
}

TEST(stopping_the_loop_closes_every_socket_once)
{
    struct fixture f;
    struct peer peers[20];
    fixture_open(&f);
    for (size_t i = 0; i < ARRAY_COUNT(peers); i++) {
        dial(&f, &peers[i], "/ws", "right");
        if (i < 10) CHECK(fixture_wait(&f, &peers[i].is_open));
    }
    fixture_close(&f);
    for (size_t i = 0; i < ARRAY_COUNT(peers); i++) CHECK_INT(peers[i].closes, 1);
}

/* Runs in a child process. Connects, sends one message to signal readiness, and waits to be killed. */
static void run_child(const char *base)
{
    struct fixture f = {0};
    struct peer peer;
    bool never = false;
    snprintf(f.base, sizeof f.base, "%s", base);
    if (net_loop_open(&f.loop, NULL) != 0) _exit(1);
    dial(&f, &peer, "/ws", "right");
    if (!fixture_wait(&f, &peer.is_open) || websocket_send(peer.socket, TEXT("here")) != 0) _exit(1);
    (void)!net_loop_run_until(f.loop, &never, 20000);
    _exit(1);
}

TEST(killed_peer_is_detected_immediately)
{
    struct fixture f;
    fixture_open(&f);
    pid_t child = fork();
    if (child == 0) run_child(f.base);
    CHECK(fixture_wait(&f, &f.has_message));
    kill(child, SIGKILL);
    CHECK(fixture_wait(&f, &f.is_closed));
    CHECK_INT(f.close_code, 1006);
    waitpid(child, NULL, 0);
    fixture_close(&f);
}

/* Sends a message every 10 ms until a send fails or `max_count` is reached. Returns the number of messages sent. */
static int send_until_refused(struct fixture *f, int max_count, int *rc)
{
    static char data[16384];
    bool never = false;
    int sent = 0;
    *rc = 0;
    while (sent < max_count && *rc == 0) {
        *rc = websocket_send(f->socket, text_slice(data, sizeof data));
        sent += *rc == 0;
        (void)!net_loop_run_until(f->loop, &never, 10);
    }
    return sent;
}

/* Waits until the send queue is empty. On a busy machine, even a healthy peer may take longer to read than the send
 * timeout allows. */
static bool wait_until_all_is_sent(struct fixture *f)
{
    bool never = false;
    for (unsigned ms = 0; websocket_unsent_bytes(f->socket) > 0 && ms < TEST_TIMEOUT_MS; ms += 10)
        (void)!net_loop_run_until(f->loop, &never, 10);
    return websocket_unsent_bytes(f->socket) == 0;
}

TEST(send_times_out_before_the_queue_fills_if_the_peer_stops_reading)
{
    struct fixture f;
    int rc;
    fixture_open(&f);
    pid_t child = fork();
    if (child == 0) run_child(f.base);
    CHECK(fixture_wait(&f, &f.has_message));
    websocket_set_stall_timeout(f.socket, 300);
    /* Sends succeed while the peer is reading. */
    for (int i = 0; i < 100; i++) CHECK(send_until_refused(&f, 1, &rc) == 1 && wait_until_all_is_sent(&f));
    kill(child, SIGSTOP);
    CHECK(send_until_refused(&f, 1000, &rc) < 1000);
    CHECK_INT(rc, ERR_FULL);
    /* The send failed because of the timeout, not the queue size limit. */
    CHECK(websocket_unsent_bytes(f.socket) < LIMIT_WS_QUEUE_BYTES_MAX / 2);
    kill(child, SIGKILL);
    waitpid(child, NULL, 0);
    fixture_close(&f);
}
