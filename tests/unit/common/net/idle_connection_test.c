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
    struct answer answer;
    struct http_client_request *call;
    int listener;
};

static void scene_open(struct scene *s)
{
    struct sockaddr_in address = { .sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK) };
    socklen_t length = sizeof address;
    *s = (struct scene){ .listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0) };
    INVARIANT(bind(s->listener, (struct sockaddr *)&address, length) == 0 && listen(s->listener, 4) == 0);
    INVARIANT(getsockname(s->listener, (struct sockaddr *)&address, &length) == 0);
    fixture_open(&s->f);
    s->f.is_persistent = true;
    snprintf(s->f.base, sizeof s->f.base, "http://127.0.0.1:%u", ntohs(address.sin_port));
}

static void scene_close(struct scene *s)
{
    answer_free(&s->answer);
    fixture_close(&s->f);
    close(s->listener);
}

static void run_until_readable(struct scene *s, int fd)
{
    static const bool never = false;
    uint64_t end_ms = clock_monotonic_ms() + TEST_PATIENCE_MS;
    while (poll(&(struct pollfd){ .fd = fd, .events = POLLIN }, 1, 0) == 0) {
        INVARIANT(clock_monotonic_ms() < end_ms);
        INVARIANT(net_loop_run_until(s->f.loop, &never, 1) == ERR_TIMEOUT);
    }
}

/* Sends a request and reads it from the server-side socket `fd`. If `fd` is -1, accepts a new connection. Returns the
 * socket. */
static int ask(struct scene *s, int fd)
{
    char request[512];
    answer_free(&s->answer);
    s->call = fixture_start(&s->f, &s->answer, HTTP_GET, "/", TEXT(""));
    if (fd < 0) {
        run_until_readable(s, s->listener);
        fd = accept4(s->listener, NULL, NULL, SOCK_CLOEXEC);
    }
    run_until_readable(s, fd);
    INVARIANT(read(fd, request, sizeof request) > 0);
    return fd;
}

static void say(int fd, const char *bytes)
{
    INVARIANT(write(fd, bytes, strlen(bytes)) == (ssize_t)strlen(bytes));
}

static bool is_answered(struct scene *s, int fd, const char *answer)
{
    say(fd, answer);
    return fixture_wait(&s->f, &s->answer.is_done) && s->answer.error == 0 && strcmp(text_builder_cstr(&s->answer.body), "ok") == 0;
}

/* Returns true if the client closes the connection without sending more data. Closes `fd`. */
static bool has_ended(struct scene *s, int fd)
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
        fd = ask(&s, fd);
        CHECK(is_answered(&s, fd, OK));
    }
    s.f.is_persistent = false;
    int other = ask(&s, -1);
    CHECK(is_answered(&s, other, OK) && has_ended(&s, other));
    CHECK(has_ended(&s, fd));
    scene_close(&s);
}

TEST(connection_is_not_reused_after_a_close_header_or_extra_data)
{
    static const char *const answers[] = { "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 2\r\n\r\nok",
                                           "HTTP/1.0 200 OK\r\ncontent-length: 2\r\n\r\nok", OK OK };
    struct scene s;
    scene_open(&s);
    for (size_t i = 0; i < ARRAY_COUNT(answers); i++) {
        int fd = ask(&s, -1);
        CHECK(is_answered(&s, fd, answers[i]));
        int next = ask(&s, -1);
        CHECK(has_ended(&s, fd));
        CHECK(is_answered(&s, next, OK));
        if (i % 2 == 0) say(next, OK); /* Send unsolicited data on the idle connection. */
        else shutdown(next, SHUT_WR);
        CHECK(has_ended(&s, next));
    }
    scene_close(&s);
}

TEST(failed_request_is_not_retried_and_its_connection_is_closed)
{
    struct scene s;
    scene_open(&s);
    for (int is_canceled = 0; is_canceled < 2; is_canceled++) {
        int fd = ask(&s, -1);
        CHECK(is_answered(&s, fd, OK));
        (void)ask(&s, fd);
        if (is_canceled) http_client_cancel(s.call);
        else shutdown(fd, SHUT_WR);
        CHECK(fixture_wait(&s.f, &s.answer.is_done));
        CHECK_INT(s.answer.error, is_canceled ? ERR_CANCELED : ERR_CLOSED);
        CHECK(has_ended(&s, fd));
    }
    int fd = ask(&s, -1);
    CHECK(is_answered(&s, fd, OK));
    scene_close(&s); /* Shut down while an idle connection is still open. */
    close(fd);
}
