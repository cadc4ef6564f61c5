/* Simulates a dead host at one end of a TCP connection. */
#pragma once

#include <netinet/in.h>
#include <stdbool.h>
#include <stdint.h>
#include <sys/socket.h>

#include "common/base/macros.h"

/* While `is_dropping`, the socket's incoming packets are dropped before TCP acknowledges them. */
static inline void socket_drop_incoming(int fd, bool is_dropping)
{
    /* No packet has this TTL. Unlike a socket filter, the option needs no privileges. */
    int ttl_min = is_dropping ? UINT8_MAX : 0;
    INVARIANT(setsockopt(fd, IPPROTO_IP, IP_MINTTL, &ttl_min, sizeof ttl_min) == 0);
}
