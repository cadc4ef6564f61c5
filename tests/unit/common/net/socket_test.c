/* Tests the detection of peers that stop acknowledging TCP data. A socket filter simulates a dead peer by dropping
 * packets. The tests run in real time because they depend on kernel timers. */
#include <arpa/inet.h>
#include <linux/tcp.h>
#include <poll.h>
#include <sys/socket.h>
#include <unistd.h>

#include "common/base/clock.h"
#include "common/base/macros.h"
#include "tests/unit/test.h"
#include "tests/unit/dead_host.h"
#include "common/net/socket.h"

#define POLL_MS 5

struct pair {
    int local, remote;
    struct socket_silence silence;
    uint64_t written_ms;
};
static uint64_t now_ms(void)
{
    return clock_monotonic_ns() / 1000000u;
}
static void pair_open(struct pair *pair)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t length = sizeof address;
    int listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    *pair = (struct pair){.local = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0)};
    INVARIANT(bind(listener, (struct sockaddr *)&address, sizeof address) == 0 && listen(listener, 1) == 0);
    INVARIANT(getsockname(listener, (struct sockaddr *)&address, &length) == 0);
    INVARIANT(connect(pair->local, (struct sockaddr *)&address, sizeof address) == 0);
    pair->remote = accept(listener, NULL, NULL);
    (void)close(listener);
}
static void pair_close(struct pair *pair)
{
    (void)close(pair->local);
    (void)close(pair->remote);
}
static void poll_silence(struct pair *pair)
{
    socket_silence_check(&pair->silence, pair->local, pair->written_ms, now_ms());
}
static void write_some(struct pair *pair)
{
    pair->written_ms = now_ms();
    INVARIANT(send(pair->local, "some", 4, MSG_NOSIGNAL) == 4);
}
/* Polls until the connection's in-flight flag has the given value. Returns false on timeout. */
static bool wait_for_in_flight(struct pair *pair, bool is_in_flight)
{
    uint64_t end_ms = now_ms() + TEST_TIMEOUT_MS;
    for (poll_silence(pair); pair->silence.is_in_flight != is_in_flight && now_ms() < end_ms; poll_silence(pair))
        (void)poll(NULL, 0, POLL_MS);
    return pair->silence.is_in_flight == is_in_flight;
}
static bool wait_for_retransmit(struct pair *pair)
{
    uint64_t end_ms = now_ms() + TEST_TIMEOUT_MS;
    for (poll_silence(pair); !pair->silence.was_retransmitted && now_ms() < end_ms; poll_silence(pair))
        (void)poll(NULL, 0, POLL_MS);
    return pair->silence.was_retransmitted;
}
TEST(peer_is_not_silent_if_all_data_is_acknowledged)
{
    struct pair pair;
    pair_open(&pair);
    CHECK(wait_for_in_flight(&pair, false));
    write_some(&pair);
    CHECK(wait_for_in_flight(&pair, false));
    CHECK_INT(pair.silence.since_ms, 0);
    pair_close(&pair);
}
TEST(silence_starts_at_the_first_unacknowledged_write)
{
    struct pair pair;
    pair_open(&pair);
    socket_drop_incoming(pair.remote, true);
    write_some(&pair);
    poll_silence(&pair);
    uint64_t since_ms = pair.silence.since_ms;
    CHECK(pair.silence.is_in_flight);
    CHECK(since_ms >= pair.written_ms);
    CHECK(wait_for_retransmit(&pair));
    write_some(&pair);
    poll_silence(&pair);
    CHECK_INT(pair.silence.since_ms, since_ms);
    pair_close(&pair);
}
TEST(only_an_acknowledgement_ends_the_silence)
{
    struct pair pair;
    pair_open(&pair);
    socket_drop_incoming(pair.remote, true);
    write_some(&pair);
    poll_silence(&pair);
    uint64_t since_ms = pair.silence.since_ms;
    INVARIANT(send(pair.remote, "more", 4, MSG_NOSIGNAL) == 4);
    CHECK(wait_for_retransmit(&pair));
    CHECK_INT(pair.silence.since_ms, since_ms);
    socket_drop_incoming(pair.remote, false);
    CHECK(wait_for_in_flight(&pair, false));
    CHECK(!pair.silence.was_retransmitted);
    pair_close(&pair);
}
/* Sends until the peer's receive window is zero. The kernel then queues the remaining data and sends window probes. */
static void close_window(const struct pair *pair)
{
    static const uint8_t many[65536];
    struct tcp_info info = {.tcpi_snd_wnd = 1};
    socklen_t length = sizeof info;
    while (info.tcpi_snd_wnd > 0) {
        while (send(pair->local, many, sizeof many, MSG_NOSIGNAL | MSG_DONTWAIT) > 0) {
        }
        (void)poll(NULL, 0, POLL_MS);
        INVARIANT(getsockopt(pair->local, IPPROTO_TCP, TCP_INFO, &info, &length) == 0);
    }
}
TEST(peer_with_a_zero_window_is_not_silent)
{
    struct pair pair;
    pair_open(&pair);
    close_window(&pair);
    uint64_t end_ms = now_ms() + TEST_TIMEOUT_MS;
    for (poll_silence(&pair); pair.silence.since_ms != 0 && now_ms() < end_ms; poll_silence(&pair))
        (void)poll(NULL, 0, POLL_MS);
    CHECK(pair.silence.is_in_flight && !pair.silence.was_retransmitted);
    CHECK_INT(pair.silence.since_ms, 0);
    pair_close(&pair);
}
TEST(peer_with_a_zero_window_is_silent_after_a_failed_probe)
{
    struct pair pair;
    pair_open(&pair);
    close_window(&pair);
    socket_drop_incoming(pair.remote, true);
    uint64_t gone_ms = now_ms();
    CHECK(wait_for_retransmit(&pair));
    CHECK(pair.silence.since_ms >= gone_ms);
    pair_close(&pair);
}
