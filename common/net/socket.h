/* Operations on a TCP socket that libuv lacks. Private to common/net. The simulator replaces this module. Functions
 * without a result ignore errors, because the next read reports a broken socket. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

#define SOCKET_ADDRESS_BYTES 46 /* INET6_ADDRSTRLEN */

void socket_set_option(int fd, int level, int option, int value);
/* Writes the remote or the local IP address, or "" if it is unknown. */
void socket_address(int fd, bool is_remote, char out[SOCKET_ADDRESS_BYTES]);
ssize_t socket_read(int fd, void *buffer, size_t bytes_max); /* Like read(2). */
void socket_shut_down_output(int fd);
int socket_duplicate(int fd); /* Returns -1 if no descriptor is available. */
void socket_close(int fd);
bool socket_took_last_descriptor(int fd); /* True if the process cannot open another file. */
uint64_t socket_acked_bytes(int fd); /* The total that the peer has acknowledged. */
uint32_t socket_min_rtt_us(int fd); /* The shortest recent round-trip time, or 0 if it is unknown. */

/* Detects a peer that has stopped acknowledging TCP segments. Zero-initialize before the first check. */
struct socket_silence {
    uint64_t acked_bytes;
    uint64_t since_ms; /* Start of the current wait for an acknowledgement, or 0 if none is expected. */
    bool is_in_flight; /* Data is unsent or unacknowledged, so another check is needed. */
    bool was_retransmitted; /* The kernel has retransmitted without success. Until then, the peer may just be slow. */
};
/* Updates *silence with one TCP_INFO query. written_ms is the time of the last write, on the same clock as now_ms. */
void socket_silence_check(struct socket_silence *silence, int fd, uint64_t written_ms, uint64_t now_ms);
size_t socket_unread_bytes(int fd);
