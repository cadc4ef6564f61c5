/* Tests net_stream on real sockets: read thresholds, TCP acknowledgements and dead peer detection. */
#include <arpa/inet.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/socket.h>
#include <unistd.h>

#include "common/base/macros.h"
#include "tests/unit/loop_until.h"
#include "tests/unit/test.h"
#include "tests/unit/dead_host.h"
#include "common/net/stream.h"

/* A net_stream and the server side of its connection. */
struct wire {
    uv_loop_t loop;
    struct net_stream *link;
    int listener, fd;
    bool is_open, is_closed;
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
    wire->is_closed = true;
    net_stream_drop(wire->link);
    wire->link = NULL;
}
static const struct net_stream_events wire_events = {
    .on_open = on_open, .on_bytes = on_bytes, .on_drained = on_drained, .on_end = on_end};

static bool is_open(void *arg)
{
    return ((struct wire *)arg)->is_open;
}
static void wire_open(struct wire *wire, uint32_t silence_ms)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t length = sizeof address;
    *wire = (struct wire){.listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0)};
    INVARIANT(bind(wire->listener, (struct sockaddr *)&address, sizeof address) == 0 && listen(wire->listener, 1) == 0);
    INVARIANT(getsockname(wire->listener, (struct sockaddr *)&address, &length) == 0);
    INVARIANT(uv_loop_init(&wire->loop) == 0);
    struct net_stream_target target = {
        .host = "127.0.0.1", .port = ntohs(address.sin_port), .silence_ms = silence_ms, .has_prompt_acks = true};
    wire->link = net_stream_open(&wire->loop, &target, &wire_events, wire);
    INVARIANT(loop_until(&wire->loop, is_open, wire, TEST_TIMEOUT_MS));
    wire->fd = accept(wire->listener, NULL, NULL);
}
static bool has_received(void *arg)
{
    struct wire *wire = arg;
    return wire->bytes >= wire->bytes_awaited || wire->is_closed;
}
/* Runs the loop until a total of `bytes` has been received or the connection closes. Returns false after timeout_ms. */
static bool wire_until(struct wire *wire, size_t bytes, uint64_t timeout_ms)
{
    wire->bytes_awaited = bytes;
    return loop_until(&wire->loop, has_received, wire, timeout_ms);
}
static void wire_close(struct wire *wire)
{
    net_stream_drop(wire->link);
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
    net_stream_set_read_threshold(wire.link, 1000);
    CHECK(wire_send(&wire, 999));
    CHECK(!wire_until(&wire, 1, 100));
    CHECK(wire_send(&wire, 1) && wire_until(&wire, 1, TEST_TIMEOUT_MS));
    CHECK_INT(wire.bytes, 1000);
    CHECK(wire_send(&wire, 1));
    CHECK(!wire_until(&wire, 1001, 100));
    net_stream_set_read_threshold(wire.link, 1);
    CHECK(wire_until(&wire, 1001, TEST_TIMEOUT_MS));
    CHECK(wire_send(&wire, 1) && wire_until(&wire, 1002, TEST_TIMEOUT_MS));
    wire_close(&wire);
}
TEST(close_is_detected_below_the_read_threshold)
{
    struct wire wire;
    wire_open(&wire, 0);
    net_stream_set_read_threshold(wire.link, 1000);
    CHECK(wire_send(&wire, 10));
    (void)close(wire.fd);
    wire.fd = -1;
    CHECK(wire_until(&wire, SIZE_MAX, TEST_TIMEOUT_MS));
    CHECK_INT(wire.bytes, 10);
    wire_close(&wire);
}
/* Returns the link's socket by searching this process for the peer of `fd`, or -1 if there is none. */
static int other_end_of(int fd)
{
    struct sockaddr_in peer_address, found;
    socklen_t length = sizeof peer_address;
    INVARIANT(getpeername(fd, (struct sockaddr *)&peer_address, &length) == 0);
    for (int other = 0; other < 1024; other++) {
        length = sizeof found;
        if (getsockname(other, (struct sockaddr *)&found, &length) == 0 && length == sizeof found &&
            found.sin_family == AF_INET && found.sin_port == peer_address.sin_port)
            return other;
    }
    return -1;
}
static int has_delayed_acks(int fd)
{
    int is_quick = -1;
    socklen_t length = sizeof is_quick;
    INVARIANT(getsockopt(fd, IPPROTO_TCP, TCP_QUICKACK, &is_quick, &length) == 0);
    return !is_quick;
}
static bool has_quick_acks(void *fd)
{
    return !has_delayed_acks(*(int *)fd);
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
        CHECK(has_delayed_acks(fd));
        CHECK(wire_send(&wire, 1) && wire_until(&wire, round, TEST_TIMEOUT_MS));
        CHECK(loop_until(&wire.loop, has_quick_acks, &fd, TEST_TIMEOUT_MS));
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
    struct bytes_buffer *out = net_stream_out(wire.link);
    memset(bytes_buffer_reserve(out, MANY_BYTES), 0, MANY_BYTES);
    out->length = MANY_BYTES;
    net_stream_flush(wire.link);
    CHECK(!wire_until(&wire, SIZE_MAX, 7 * SILENCE_MS));
    while (received < MANY_BYTES && !wire.is_closed) {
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
    socket_drop_incoming(wire.fd, true);
    CHECK(wire_until(&wire, SIZE_MAX, TEST_TIMEOUT_MS));
    wire_close(&wire);
}
