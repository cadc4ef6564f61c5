/* Tests connection reuse in the HTTP client. The server is a raw socket, so the test can see which connection carries
 * each request. */
#include "tests/unit/common/net/fixture.h"

#include <arpa/inet.h>
#include <poll.h>
#include <sys/socket.h>
#include <unistd.h>

#include "common/base/clock.h"

#define OK "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok"

struct scene {
    struct fixture f;
    struct reply reply;
    struct http_client_request *call;
    int listener;
};

static void scene_open(struct scene *s)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t length = sizeof address;
    *s = (struct scene){.listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0)};
    INVARIANT(bind(s->listener, (struct sockaddr *)&address, length) == 0 && listen(s->listener, 4) == 0);
    INVARIANT(getsockname(s->listener, (struct sockaddr *)&address, &length) == 0);
    fixture_open(&s->f);
    s->f.is_persistent = true;
    snprintf(s->f.base, sizeof s->f.base, "http://127.0.0.1:%u", ntohs(address.sin_port));
}

static void scene_close(struct scene *s)
{
    reply_free(&s->reply);
    fixture_close(&s->f);
    close(s->listener);
}

static void run_until_readable(struct scene *s, int fd)
{
    static const bool never = false;
    uint64_t end_ms = clock_monotonic_ms() + TEST_TIMEOUT_MS;
    while (poll(&(struct pollfd){.fd = fd, .events = POLLIN}, 1, 0) == 0) {
        INVARIANT(clock_monotonic_ms() < end_ms);
        INVARIANT(net_loop_run_until(s->f.loop, &never, 1) == ERR_TIMEOUT);
    }
}

/* Sends a request and reads it from the server-side socket `fd`. If `fd` is -1, accepts a new connection. Returns the
 * socket. */
static int send_request(struct scene *s, int fd)
{
    char request[512];
    reply_free(&s->reply);
    s->call = fixture_start(&s->f, &s->reply, HTTP_GET, "/", TEXT(""));
    if (fd < 0) {
        run_until_readable(s, s->listener);
        fd = accept4(s->listener, NULL, NULL, SOCK_CLOEXEC);
    }
    run_until_readable(s, fd);
    INVARIANT(read(fd, request, sizeof request) > 0);
    return fd;
}

static void write_string(int fd, const char *bytes)
{
    INVARIANT(write(fd, bytes, strlen(bytes)) == (ssize_t)strlen(bytes));
}

static bool respond_and_check(struct scene *s, int fd, const char *reply)
{
    write_string(fd, reply);
    return fixture_wait(&s->f, &s->reply.is_done) && s->reply.error == 0 &&
           strcmp(text_builder_cstr(&s->reply.body), "ok") == 0;
}

/* Returns true if the client closes the connection without sending more data. Closes `fd`. */
static bool is_closed_by_client(struct scene *s, int fd)
{
    char byte;
    run_until_readable(s, fd);
    bool is_end = read(fd, &byte, 1) == 0;
    close(fd);
    return is_end;
}

TEST(persistent_requests_share_a_connection_until_the_idle_timeout)
{
    struct scene s;
    scene_open(&s);
    int fd = -1;
    for (int i = 0; i < 3; i++) {
        fd = send_request(&s, fd);
        CHECK(respond_and_check(&s, fd, OK));
    }
    s.f.is_persistent = false;
    int other = send_request(&s, -1);
    CHECK(respond_and_check(&s, other, OK) && is_closed_by_client(&s, other));
    CHECK(is_closed_by_client(&s, fd));
    scene_close(&s);
}

TEST(connection_is_not_reused_after_a_close_header_or_extra_data)
{
    static const char *const responses[] = {"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 2\r\n\r\nok",
                                            "HTTP/1.0 200 OK\r\ncontent-length: 2\r\n\r\nok", OK OK};
    struct scene s;
    scene_open(&s);
    for (size_t i = 0; i < ARRAY_COUNT(responses); i++) {
        int fd = send_request(&s, -1);
        CHECK(respond_and_check(&s, fd, responses[i]));
        int next = send_request(&s, -1);
        CHECK(is_closed_by_client(&s, fd));
        CHECK(respond_and_check(&s, next, OK));
        if (i % 2 == 0)
            write_string(next, OK); /* Send unsolicited data on the idle connection. */
        else
            shutdown(next, SHUT_WR);
        CHECK(is_closed_by_client(&s, next));
    }
    scene_close(&s);
}

TEST(failed_request_is_not_retried_and_its_connection_is_closed)
{
    struct scene s;
    scene_open(&s);
    for (int is_canceled = 0; is_canceled < 2; is_canceled++) {
        int fd = send_request(&s, -1);
        CHECK(respond_and_check(&s, fd, OK));
        (void)send_request(&s, fd);
        if (is_canceled)
            http_client_cancel(s.call);
        else
            shutdown(fd, SHUT_WR);
        CHECK(fixture_wait(&s.f, &s.reply.is_done));
        CHECK_INT(s.reply.error, is_canceled ? ERR_CANCELED : ERR_CLOSED);
        CHECK(is_closed_by_client(&s, fd));
    }
    int fd = send_request(&s, -1);
    CHECK(respond_and_check(&s, fd, OK));
    scene_close(&s); /* Shut down while an idle connection is still open. */
    close(fd);
}

TEST(a_call_that_waits_for_its_lookup_takes_the_connection_of_a_finished_call)
{
    struct scene s;
    struct reply second = {0};
    scene_open(&s);
    memcpy(s.f.base, "http://localhost", strlen("http://127.0.0.1"));
    int fd = send_request(&s, -1);
    fixture_pause_lookups(true);
    (void)fixture_start(&s.f, &second, HTTP_GET, "/", TEXT(""));
    bool is_answered = respond_and_check(&s, fd, OK);
    run_until_readable(&s, fd);
    write_string(fd, OK);
    is_answered &= fixture_wait(&s.f, &second.is_done) && second.error == 0;
    fixture_pause_lookups(false);
    CHECK(is_answered);
    close(fd);
    reply_free(&second);
    scene_close(&s);
}
