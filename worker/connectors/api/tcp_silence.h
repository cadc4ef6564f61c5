/* Detects a peer that has stopped acknowledging TCP segments. Each check costs one TCP_INFO query. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

struct tcp_silence { /* Zero-initialize before the first check. */
    uint64_t acked_bytes;
    uint64_t since_ms; /* Start of the current wait for an acknowledgement, or 0 if none is expected. */
    bool is_in_flight; /* Data is unsent or unacknowledged, so another check is needed. */
    bool was_retransmitted; /* The kernel has retransmitted without success. Until then, the peer may just be slow. */
};
/* Updates *silence from the socket. written_ms is the time of the last write, on the same clock as now_ms. */
void tcp_silence_check(struct tcp_silence *silence, int fd, uint64_t written_ms, uint64_t now_ms);
uint32_t tcp_min_rtt_us(int fd); /* The shortest recent round-trip time, or 0 if it is unknown. */
