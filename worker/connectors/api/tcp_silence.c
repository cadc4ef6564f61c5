/* Detects an unresponsive peer from TCP_INFO. Only acknowledged bytes count as progress, because the peer's
 * retransmissions still arrive during a one-way partition.
 *
 * While the peer's receive window is closed, unanswered window probes count instead. One missed probe is tolerated
 * because of net.ipv4.tcp_invalid_ratelimit. */
#include "worker/connectors/api/tcp_silence.h"

#include <linux/tcp.h> /* Needed for tcpi_bytes_acked. Conflicts with netinet/tcp.h, so do not include uv.h here. */
#include <netinet/in.h>
#include <sys/socket.h>

void tcp_silence_check(struct tcp_silence *silence, int fd, uint64_t written_ms, uint64_t now_ms)
{
    struct tcp_info info = {0};
    socklen_t length = sizeof info;
    (void)getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &length);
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

uint32_t tcp_min_rtt_us(int fd)
{
    struct tcp_info info = {0};
    socklen_t length = sizeof info;
    (void)getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &length);
    return info.tcpi_min_rtt == UINT32_MAX ? 0 : info.tcpi_min_rtt;
}
