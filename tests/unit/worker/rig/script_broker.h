/* A broker that does what a script says, whatever a client makes of it: bytes in place of answers, versions refused, silence. */
#pragma once

#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "common/base/bytes.h"

enum script_kind {
    SCRIPT_BYTES,                        /* `bytes` in answer to CONNECT */
    SCRIPT_BYTES_AFTER_CONNACK,
    SCRIPT_BYTES_AFTER_SUBACK,
    SCRIPT_ONLY_311,                     /* a version 5 CONNECT is refused, 3.1.1 is served */
    SCRIPT_ONLY_311_HANGS_UP,            /* the same, refused by closing */
    SCRIPT_BACKLOG,                      /* sends `bytes`, pauses for over two seconds, then sends the SUBACK */
    SCRIPT_MUTE,                         /* CONNECT and SUBSCRIBE are answered, and then nothing more */
    SCRIPT_QOS_1,                        /* 3.1.1, sessions are kept; grants QoS 1 and takes everything as that, as RabbitMQ does */
    SCRIPT_QOS_1_UNSAID,                 /* the same, but it grants QoS 2 */
};
struct script_broker {
    uint16_t port;
    int listener;
    pthread_t thread;
    pthread_mutex_t mutex;               /* guards the script */
    enum script_kind kind;
    uint8_t bytes[4096];
    size_t bytes_count;
    bool is_closing_after;               /* hangs up after `bytes` */
    bool has_session;                    /* a client was here; the thread's own */
    _Atomic bool is_stopping;
    _Atomic bool is_hanging_up;          /* ends the connection of now; becomes false when it is done */
    _Atomic bool is_going_deaf;          /* makes the connection of now deaf; becomes false when it is */
    _Atomic uint32_t connections;
    _Atomic uint32_t pings;
    _Atomic uint32_t publications;       /* that clients sent; only SCRIPT_QOS_1 acknowledges them */
    _Atomic uint32_t releases;           /* PUBREL */
    _Atomic uint32_t level;              /* of the last CONNECT: 4 or 5 */
};
void script_broker_open(struct script_broker *broker);
void script_broker_set(struct script_broker *broker, enum script_kind kind, struct bytes bytes, bool is_closing_after);
void script_broker_close(struct script_broker *broker);
/* What arrives for this socket is thrown away unseen and unacknowledged, as by a host that is gone. */
void socket_deafen(int fd, bool is_deaf);
