/* Tests tcp_link on real sockets: read thresholds, TCP acknowledgements and dead peer detection. */
#include <arpa/inet.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/socket.h>
#include <unistd.h>

#include "common/base/macros.h"
#include "tests/unit/loop_until.h"
#include "tests/unit/test.h"
#include "tests/unit/worker/rig/script_broker.h"
#include "worker/connector/tcp_link.h"

/* A tcp_link and the server side of its connection. */
struct wire {
    uv_loop_t loop;
    struct tcp_link *link;
    int listener, fd;
    bool is_open, is_over;
    size_t bytes, bytes_awaited;
};
static void on_open(void *self)
{
    ((struct wire *)self)->is_open = true;
}
static void on_bytes(void *self, struct bytes bytes)
{
    ((struct wire *)self)->bytes += bytes.length;
}
static void on_drained(void *self)
{
    (void)self;
}
static void on_end(void *self, const char *reason)
{
    struct wire *wire = self;
    (void)reason;
    wire->is_over = true;
    tcp_link_drop(wire->link);
    wire->link = NULL;
}
static const struct tcp_link_events wire_events = { .on_open = on_open, .on_bytes = on_bytes, .on_drained = on_drained, .on_end = on_end };

static bool is_open(void *arg)
{
    return ((struct wire *)arg)->is_open;
}
static void wire_open(struct wire *wire, uint32_t silence_ms)
{
    struct sockaddr_in address = { .sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK) };
    socklen_t length = sizeof address;
    *wire = (struct wire){ .listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0) };
    INVARIANT(bind(wire->listener, (struct sockaddr *)&address, sizeof address) == 0 && listen(wire->listener, 1) == 0);
    INVARIANT(getsockname(wire->listener, (struct sockaddr *)&address, &length) == 0);
    INVARIANT(uv_loop_init(&wire->loop) == 0);
    struct tcp_link_target target = { .host = "127.0.0.1", .port = ntohs(address.sin_port), .silence_ms = silence_ms };
    wire->link = tcp_link_open(&wire->loop, &target, &wire_events, wire);
    INVARIANT(loop_until(&wire->loop, is_open, wire, TEST_PATIENCE_MS));
    wire->fd = accept(wire->listener, NULL, NULL);
}
static bool has_come(void *arg)
{
    struct wire *wire = arg;
    return wire->bytes >= wire->bytes_awaited || wire->is_over;
}
/* Runs the loop until a total of `bytes` has been received or the connection closes. Returns false after timeout_ms. */
static bool wire_until(struct wire *wire, size_t bytes, uint64_t timeout_ms)
{
    wire->bytes_awaited = bytes;
    return loop_until(&wire->loop, has_come, wire, timeout_ms);
}
static void wire_close(struct wire *wire)
{
    tcp_link_drop(wire->link);
    (void)uv_run(&wire->loop, UV_RUN_DEFAULT);
    INVARIANT(uv_loop_close(&wire->loop) == 0);
    if (wire->fd >= 0) (void)close(wire->fd);
    (void)close(wire->listener);
}
static bool wire_send(const struct wire *wire, size_t length)
{
    static const uint8_t data[4096];
    return send(wire->fd, data, length, MSG_NOSIGNAL) == (ssize_t)length;
}
TEST(reads_wait_until_the_threshold_is_reached_or_lowered)
{
    struct wire wire;
    wire_open(&wire, 0);
    tcp_link_gather(wire.link, 1000);
    CHECK(wire_send(&wire, 999));
    CHECK(!wire_until(&wire, 1, 100));
    CHECK(wire_send(&wire, 1) && wire_until(&wire, 1, TEST_PATIENCE_MS));
    CHECK_INT(wire.bytes, 1000);
    CHECK(wire_send(&wire, 1));
    CHECK(!wire_until(&wire, 1001, 100));
    tcp_link_gather(wire.link, 1);
    CHECK(wire_until(&wire, 1001, TEST_PATIENCE_MS));
    CHECK(wire_send(&wire, 1) && wire_until(&wire, 1002, TEST_PATIENCE_MS));
    wire_close(&wire);
}
TEST(close_is_detected_below_the_read_threshold)
{
    struct wire wire;
    wire_open(&wire, 0);
    tcp_link_gather(wire.link, 1000);
    CHECK(wire_send(&wire, 10));
    (void)close(wire.fd);
    wire.fd = -1;
    CHECK(wire_until(&wire, SIZE_MAX, TEST_PATIENCE_MS));
    CHECK_INT(wire.bytes, 10);
    wire_close(&wire);
}
/* Returns the link's socket by searching this process for the peer of `fd`, or -1 if there is none. */
static int other_end_of(int fd)
{
    struct sockaddr_in wanted, found;
    socklen_t length = sizeof wanted;
    INVARIANT(getpeername(fd, (struct sockaddr *)&wanted, &length) == 0);
    for (int other = 0; other < 1024; other++) {
        length = sizeof found;
        if (getsockname(other, (struct sockaddr *)&found, &length) == 0 && length == sizeof found && found.sin_family == AF_INET
            && found.sin_port == wanted.sin_port) return other;
    }
    return -1;
}
static int puts_acknowledgements_off(int fd)
{
    int is_quick = -1;
    socklen_t length = sizeof is_quick;
    INVARIANT(getsockopt(fd, IPPROTO_TCP, TCP_QUICKACK, &is_quick, &length) == 0);
    return !is_quick;
}
static bool acknowledges(void *fd)
{
    return !puts_acknowledgements_off(*(int *)fd);
}
TEST(tcp_ack_is_not_delayed_when_nothing_is_sent_back)
{
    struct wire wire;
    wire_open(&wire, 0);
    int fd = other_end_of(wire.fd);
    CHECK(fd >= 0);
    for (size_t round = 1; round <= 5; round++) {
        int no = 0;
        /* Enable delayed ACKs, as the kernel does after a few request-response exchanges. */
        CHECK(setsockopt(fd, IPPROTO_TCP, TCP_QUICKACK, &no, sizeof no) == 0);
        CHECK(puts_acknowledgements_off(fd));
        CHECK(wire_send(&wire, 1) && wire_until(&wire, round, TEST_PATIENCE_MS));
        CHECK(loop_until(&wire.loop, acknowledges, &fd, TEST_PATIENCE_MS));
    }
    wire_close(&wire);
}
#define SILENCE_MS 300
#define MANY_BYTES (16u << 20) /* Larger than the kernel's send and receive buffers combined. */

TEST(live_peer_that_stops_reading_stays_connected)
{
    static uint8_t sink[1 << 20];
    struct wire wire;
    size_t received = 0;
    wire_open(&wire, SILENCE_MS);
    struct bytes_buffer *out = tcp_link_out(wire.link);
    memset(bytes_buffer_reserve(out, MANY_BYTES), 0, MANY_BYTES);
    out->length = MANY_BYTES;
    tcp_link_flush(wire.link);
    CHECK(!wire_until(&wire, SIZE_MAX, 7 * SILENCE_MS));
    while (received < MANY_BYTES && !wire.is_over) {
        ssize_t got = recv(wire.fd, sink, sizeof sink, MSG_DONTWAIT);
        if (got > 0) received += (size_t)got;
        (void)uv_run(&wire.loop, UV_RUN_NOWAIT);
    }
    CHECK_INT(received, MANY_BYTES);
    wire_close(&wire);
}
TEST(dead_peer_is_detected_on_an_idle_connection)
{
    struct wire wire;
    wire_open(&wire, SILENCE_MS);
    socket_deafen(wire.fd, true);
    CHECK(wire_until(&wire, SIZE_MAX, TEST_PATIENCE_MS));
    wire_close(&wire);
}
