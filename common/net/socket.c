/* System calls on TCP sockets. */
#include "common/net/socket.h"

#include <arpa/inet.h>
#include <fcntl.h>
#include <linux/tcp.h> /* For tcpi_bytes_acked. Conflicts with <netinet/tcp.h>, so do not include <uv.h> here. */
#include <netinet/in.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <unistd.h>

void socket_set_option(int fd, int level, int option, int value)
{
    (void)setsockopt(fd, level, option, &value, sizeof value);
}

void socket_address(int fd, bool is_remote, char out[SOCKET_ADDRESS_BYTES])
{
    union {
        struct sockaddr any;
        struct sockaddr_in v4;
        struct sockaddr_in6 v6;
    } name = {.v6 = {0}};
    socklen_t length = sizeof name;
    int rc = is_remote ? getpeername(fd, &name.any, &length) : getsockname(fd, &name.any, &length);
    const void *address = name.any.sa_family == AF_INET ? (const void *)&name.v4.sin_addr : &name.v6.sin6_addr;
    if (rc != 0 || inet_ntop(name.any.sa_family, address, out, SOCKET_ADDRESS_BYTES) == NULL) out[0] = '\0';
}

ssize_t socket_read(int fd, void *buffer, size_t bytes_max)
{
    return read(fd, buffer, bytes_max);
}

void socket_shut_down_output(int fd)
{
    (void)shutdown(fd, SHUT_WR);
}

int socket_duplicate(int fd)
{
    return fcntl(fd, F_DUPFD_CLOEXEC, 0);
}

void socket_close(int fd)
{
    (void)close(fd);
}

bool socket_took_last_descriptor(int fd)
{
    int spare = socket_duplicate(fd);
    if (spare >= 0) socket_close(spare);
    return spare < 0;
}

static struct tcp_info info_of(int fd)
{
    struct tcp_info info = {0};
    socklen_t length = sizeof info;
    (void)getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &length);
    return info;
}

uint64_t socket_acked_bytes(int fd)
{
    return info_of(fd).tcpi_bytes_acked;
}

size_t socket_unread_bytes(int fd)
{
    int bytes = 0;
    return ioctl(fd, FIONREAD, &bytes) == 0 ? (size_t)bytes : 0;
}

uint32_t socket_min_rtt_us(int fd)
{
    uint32_t rtt_us = info_of(fd).tcpi_min_rtt;
    return rtt_us == UINT32_MAX ? 0 : rtt_us;
}

/* Only acknowledged bytes count as progress, because the peer's retransmissions still arrive during a one-way
 * partition. While the peer's receive window is closed, unanswered window probes count instead. One missed probe is
 * tolerated because of net.ipv4.tcp_invalid_ratelimit. */
void socket_silence_check(struct socket_silence *silence, int fd, uint64_t written_ms, uint64_t now_ms)
{
    struct tcp_info info = info_of(fd);
    silence->is_in_flight = info.tcpi_unacked > 0 || info.tcpi_notsent_bytes > 0;
    silence->was_retransmitted = info.tcpi_unacked > 0 ? info.tcpi_retransmits > 0 : info.tcpi_probes > 1;
    if (info.tcpi_unacked == 0) {
        if (info.tcpi_probes == 0)
            silence->since_ms = 0;
        else if (silence->since_ms < now_ms - info.tcpi_last_ack_recv)
            silence->since_ms = now_ms;
    } else if (silence->since_ms == 0 || info.tcpi_bytes_acked != silence->acked_bytes) {
        uint64_t acked_ms = now_ms - info.tcpi_last_ack_recv;
        silence->since_ms = acked_ms > written_ms ? acked_ms : written_ms;
    }
    silence->acked_bytes = info.tcpi_bytes_acked;
}
