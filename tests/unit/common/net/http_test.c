/* Tests the HTTP server and client against each other. */
#include "tests/unit/common/net/fixture.h"

#include <arpa/inet.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/net/mailbox.h"

TEST(server_responds_to_every_method)
{
    struct fixture f;
    struct reply reply;
    fixture_open(&f);
    static const enum http_method methods[] = {HTTP_GET, HTTP_POST, HTTP_PUT, HTTP_DELETE, HTTP_PATCH, HTTP_OPTIONS};
    for (size_t i = 0; i < ARRAY_COUNT(methods); i++) {
        fixture_call(&f, &reply, methods[i], "/a%20b?x", TEXT("body"));
        CHECK_INT(reply.error, 0);
        CHECK_INT(reply.status, 200);
        CHECK_STR(text_builder_cstr(&reply.body), "body");
        CHECK_STR(reply.echo, "c");
        CHECK_STR(f.last_path, "/a b");
        reply_free(&reply);
    }
    fixture_call(&f, &reply, HTTP_POST, "/", TEXT(""));
    CHECK_INT(reply.status, 200);
    reply_free(&reply);
    fixture_call(&f, &reply, HTTP_HEAD, "/", TEXT(""));
    CHECK_INT(reply.status, 200);
    CHECK_INT(reply.body.length, 0);
    reply_free(&reply);
    fixture_call(&f, &reply, HTTP_GET, "/nothing", TEXT(""));
    CHECK_INT(reply.status, 204);
    CHECK_INT(f.requests, 9);
    reply_free(&reply);
    fixture_close(&f);
}

TEST(large_request_and_response_bodies_are_transferred)
{
    struct fixture f;
    struct reply reply;
    fixture_open(&f);
    char *data = mem_alloc(LIMIT_BODY_BYTES_MAX);
    memset(data, 'x', LIMIT_BODY_BYTES_MAX);
    fixture_call(&f, &reply, HTTP_POST, "/", text_slice(data, LIMIT_BODY_BYTES_MAX));
    CHECK_INT(reply.status, 200);
    CHECK_INT(reply.body.length, LIMIT_BODY_BYTES_MAX);
    reply_free(&reply);
    fixture_call(&f, &reply, HTTP_GET, "/big", TEXT(""));
    CHECK_INT(reply.body.length, 3 << 20);
    reply_free(&reply);
    free(data);
    fixture_close(&f);
}

TEST(a_body_over_the_limit_gets_413_with_the_limit)
{
    struct fixture f;
    struct reply reply;
    fixture_open(&f);
    char *data = mem_zalloc(LIMIT_BODY_BYTES_MAX + 1);
    fixture_call(&f, &reply, HTTP_POST, "/", text_slice(data, LIMIT_BODY_BYTES_MAX + 1));
    CHECK_INT(reply.error, 0);
    CHECK_INT(reply.status, 413);
    CHECK_STR(text_builder_cstr(&reply.body),
              "{\"error\":\"the request body exceeds the size "
              "limit\",\"code\":\"body_too_large\",\"request_id\":\"r-1\",\"limit_bytes\":1048576}");
    CHECK_INT(f.requests, 0);
    CHECK_INT(f.refused, 1);
    reply_free(&reply);
    free(data);
    fixture_close(&f);
}

TEST(response_can_be_deferred)
{
    struct fixture f;
    struct reply reply;
    fixture_open(&f);
    fixture_start(&f, &reply, HTTP_GET, "/hold", TEXT(""));
    CHECK(fixture_wait(&f, &f.has_pending));
    CHECK_INT(http_server_connections(f.server), 1);
    CHECK_STR(http_request_peer(f.pending), "127.0.0.1");
    http_respond(f.pending, 202, NULL, 0, NULL, TEXT("late"));
    CHECK(fixture_wait(&f, &reply.is_done));
    CHECK_INT(reply.status, 202);
    CHECK_STR(text_builder_cstr(&reply.body), "late");
    CHECK_INT(f.disconnects, 0);
    reply_free(&reply);
    fixture_close(&f);
}

TEST(client_disconnect_is_reported_once)
{
    struct fixture f;
    struct reply reply;
    fixture_open(&f);
    struct http_client_request *request = fixture_start(&f, &reply, HTTP_GET, "/hold", TEXT(""));
    CHECK(fixture_wait(&f, &f.has_pending));
    http_client_cancel(request);
    CHECK_INT(reply.calls, 0); /* The callback must not run inside http_client_cancel(). */
    CHECK(fixture_wait(&f, &f.is_disconnected));
    CHECK_INT(f.disconnects, 1);
    CHECK_INT(reply.calls, 1);
    CHECK_INT(reply.error, ERR_CANCELED);
    fixture_close(&f);
    CHECK_INT(f.disconnects, 1);
}

TEST(detached_request_stays_readable_after_the_client_disconnects)
{
    struct fixture f;
    struct reply reply;
    struct text value;
    fixture_open(&f);
    struct http_client_request *request = fixture_start(&f, &reply, HTTP_POST, "/hold?force=a%20b", TEXT("body"));
    CHECK(fixture_wait(&f, &f.has_pending));
    struct http_request *detached = http_request_take(f.pending);
    http_request_take_body(detached, f.pending);
    http_client_cancel(request);
    CHECK(fixture_wait(&f, &f.is_disconnected));
    CHECK(http_request_method(detached) == HTTP_POST && text_is(http_request_path(detached), "/hold") &&
          text_is(http_request_body(detached), "body"));
    CHECK(http_request_query(detached, "force", &value) && text_is(value, "a b"));
    CHECK(http_request_header(detached, "host", &value) && value.length > 0);
    http_request_free(detached);
    fixture_close(&f);
}

TEST(pending_request_is_canceled_when_the_loop_stops)
{
    struct fixture f;
    struct reply reply;
    fixture_open(&f);
    fixture_start(&f, &reply, HTTP_GET, "/hold", TEXT(""));
    CHECK(fixture_wait(&f, &f.has_pending));
    fixture_close(&f);
    CHECK_INT(f.disconnects, 1);
    CHECK_INT(reply.error, ERR_CANCELED);
}

TEST(client_reports_timeout_unreachable_and_invalid_url)
{
    struct fixture f;
    struct reply reply = {0}, unreachable = {0}, unresolved = {0};
    fixture_open(&f);
    fixture_start(&f, &reply, HTTP_GET, "/hold", TEXT(""));
    CHECK(fixture_wait(&f, &f.has_pending));
    snprintf(f.base, sizeof f.base, "http://127.0.0.1:1");
    fixture_call(&f, &unreachable, HTTP_GET, "/", TEXT(""));
    CHECK_INT(unreachable.error, ERR_UNREACHABLE);
    CHECK_INT(unreachable.status, 0);
    snprintf(f.base, sizeof f.base, "no url");
    fixture_call(&f, &unresolved, HTTP_GET, "/", TEXT(""));
    CHECK_INT(unresolved.error, ERR_INVALID);
    CHECK(fixture_wait(&f, &reply.is_done));
    CHECK_INT(reply.error, ERR_TIMEOUT);
    fixture_close(&f);
}

static void on_chunk(void *arg, struct text chunk)
{
    struct reply *reply = arg;
    text_append(&reply->body, chunk);
    reply->chunks++;
    reply->is_done = reply->body.length >= 10;
}

static void on_stream_done(void *arg, const struct http_response *response)
{
    struct reply *reply = arg;
    reply->calls++;
    reply->error = response->error;
    reply->status = response->status;
    reply->is_done = true;
}

TEST(streamed_response_arrives_incrementally_and_ends)
{
    struct fixture f;
    struct reply reply = {0};
    fixture_open(&f);
    snprintf(f.base + strlen(f.base), 8, "/stream");
    http_client_start(f.loop, &(struct http_call){.method = HTTP_GET,
                                                  .url = f.base,
                                                  .timeout_ms = TEST_TIMEOUT_MS / 2,
                                                  .on_chunk = on_chunk,
                                                  .on_done = on_stream_done,
                                                  .arg = &reply});
    CHECK(fixture_wait(&f, &f.has_pending));
    http_stream_send(f.pending, TEXT("01234"));
    http_stream_send(f.pending, TEXT("56789"));
    CHECK(fixture_wait(&f, &reply.is_done));
    CHECK_STR(text_builder_cstr(&reply.body), "0123456789");
    reply.is_done = false;
    http_stream_close(f.pending);
    CHECK(fixture_wait(&f, &reply.is_done));
    CHECK_INT(reply.error, 0);
    CHECK_INT(reply.status, 200);
    CHECK_INT(f.disconnects, 0);
    reply_free(&reply);
    fixture_close(&f);
}

static int raw_client(const struct fixture *f)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(http_server_port(f->server))};
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    INVARIANT(connect(fd, (struct sockaddr *)&address, sizeof address) == 0);
    return fd;
}

TEST(stream_reports_its_unsent_bytes)
{
    struct fixture f;
    fixture_open(&f);
    int fd = raw_client(&f); /* This client never reads. */
    CHECK(write(fd, "GET /stream HTTP/1.1\r\nHost: h\r\n\r\n", 34) == 34);
    CHECK(fixture_wait(&f, &f.has_pending));
    CHECK_INT(http_stream_unsent_bytes(f.pending), 0);
    static char chunk[1 << 20];
    for (int i = 0; i < 16; i++) http_stream_send(f.pending, text_slice(chunk, sizeof chunk));
    CHECK(http_stream_unsent_bytes(f.pending) > 4u << 20 && http_stream_unsent_bytes(f.pending) < 17u << 20);
    close(fd);
    CHECK(fixture_wait(&f, &f.is_disconnected));
    CHECK_INT(f.disconnects, 1);
    fixture_close(&f);
}

TEST(draining_server_completes_pending_requests)
{
    struct fixture f;
    struct reply reply, refused = {0};
    fixture_open(&f);
    fixture_start(&f, &reply, HTTP_GET, "/hold", TEXT(""));
    CHECK(fixture_wait(&f, &f.has_pending));
    http_server_drain(f.server);
    fixture_call(&f, &refused, HTTP_GET, "/", TEXT(""));
    CHECK_INT(refused.error, ERR_UNREACHABLE);
    http_respond(f.pending, 200, NULL, 0, NULL, TEXT("done"));
    CHECK(fixture_wait(&f, &reply.is_done));
    CHECK_INT(reply.status, 200);
    reply_free(&reply);
    fixture_close(&f);
}

static void set_done(void *arg)
{
    *(bool *)arg = true;
}

TEST(closed_server_releases_its_port_immediately)
{
    struct fixture f;
    struct reply reply;
    bool is_closed = false;
    fixture_open(&f);
    fixture_call(&f, &reply, HTTP_GET, "/", TEXT(""));
    uint16_t port = http_server_port(f.server);
    http_server_close(f.server, set_done, &is_closed);
    struct http_server *second;
    struct text_builder why = {0};
    struct http_server_options options = {.bind = "127.0.0.1", .port = port};
    CHECK_INT(http_server_open(&second, f.loop, &options, &f.handler, &why), 0);
    CHECK(fixture_wait(&f, &is_closed));
    struct http_server *third;
    CHECK_INT(http_server_open(&third, f.loop, &options, &f.handler, &why), ERR_IO);
    CHECK(strstr(text_builder_cstr(&why), "Address already in use") != NULL);
    text_builder_clear(&why);
    options.bind = "localhost";
    CHECK_INT(http_server_open(&third, f.loop, &options, &f.handler, &why), ERR_INVALID);
    CHECK(strstr(text_builder_cstr(&why), "must be an IP address") != NULL);
    text_builder_free(&why);
    reply_free(&reply);
    fixture_close(&f);
}

TEST(host_names_are_resolved)
{
    struct fixture f;
    struct reply reply;
    fixture_open(&f);
    /* The client tries ::1 first, where the connection is refused. */
    snprintf(f.base, sizeof f.base, "http://localhost:%u", http_server_port(f.server));
    fixture_call(&f, &reply, HTTP_GET, "/", TEXT(""));
    CHECK_INT(reply.status, 200);
    reply_free(&reply);
    fixture_close(&f);
}

TEST(a_call_in_flight_does_not_outlive_its_loop)
{
    struct fixture f;
    struct reply reply;
    fixture_open(&f);
    snprintf(f.base, sizeof f.base, "http://a-name-that-does-not-exist.invalid");
    fixture_start(&f, &reply, HTTP_GET, "/", TEXT(""));
    fixture_close(&f);
    CHECK_INT(reply.calls, 1);
    CHECK_INT(reply.error, ERR_CANCELED);
}

/* ---- Server and client on separate threads ---- */
#define CALLS 200

struct caller {
    char url[FIXTURE_TEXT_BYTES];
    struct net_loop *loop;
    int succeeded, remaining;
    bool is_done;
    struct mailbox *mailbox; /* Mailbox of the server's event loop. */
    struct mailbox_item item;
};

static void on_call_done(void *arg, const struct http_response *response)
{
    struct caller *caller = arg;
    caller->succeeded += response->error == 0 && response->status == 200 && text_is(response->body, "ping");
    caller->is_done = --caller->remaining == 0;
}

static void run_caller(void *arg)
{
    struct caller *caller = arg;
    INVARIANT(net_loop_open(&caller->loop, NULL) == 0);
    caller->remaining = CALLS;
    for (int i = 0; i < CALLS; i++)
        http_client_start(caller->loop, &(struct http_call){.method = HTTP_POST,
                                                            .url = caller->url,
                                                            .body = TEXT("ping"),
                                                            .timeout_ms = TEST_TIMEOUT_MS / 2,
                                                            .on_done = on_call_done,
                                                            .arg = caller});
    (void)!net_loop_run_until(caller->loop, &caller->is_done, TEST_TIMEOUT_MS);
    net_loop_close(caller->loop);
    mailbox_post(caller->mailbox, &caller->item);
}

static void on_caller_ready(void *self, struct mailbox_item *item)
{
    (void)item;
    *(bool *)self = true;
}

TEST(loops_on_separate_threads_are_independent)
{
    struct fixture f;
    struct caller caller = {0};
    bool is_ready = false;
    fixture_open(&f);
    snprintf(caller.url, sizeof caller.url, "%s/", f.base);
    CHECK_INT(mailbox_open(&caller.mailbox, net_loop_uv(f.loop), on_caller_ready, &is_ready), 0);
    uv_thread_t thread;
    CHECK_INT(uv_thread_create(&thread, run_caller, &caller), 0);
    CHECK_INT(net_loop_run_until(f.loop, &is_ready, TEST_TIMEOUT_MS), 0);
    uv_thread_join(&thread);
    CHECK_INT(caller.succeeded, CALLS);
    CHECK_INT(f.requests, CALLS);
    mailbox_close(caller.mailbox, NULL, NULL);
    fixture_close(&f);
}

static void start_late(void *arg)
{
    struct fixture *f = arg;
    static struct reply reply;
    struct websocket *socket;
    struct http_server *server;
    struct http_server_options options = {.bind = "127.0.0.1"};
    fixture_start(f, &reply, HTTP_GET, "/", TEXT(""));
    f->messages = websocket_connect(&socket, f->loop, "ws://127.0.0.1:1/", NULL, 0, 1000, &f->socket_handler);
    f->closes = http_server_open(&server, f->loop, &options, &f->handler, NULL);
}

TEST(stopping_loop_rejects_new_connections_and_servers)
{
    struct fixture f;
    fixture_open(&f);
    net_loop_stop(f.loop);
    net_loop_defer(f.loop, start_late, &f);
    fixture_close(&f);
    CHECK_INT(f.messages, ERR_CLOSED);
    CHECK_INT(f.closes, ERR_CLOSED);
    CHECK_INT(f.requests, 0);
}
