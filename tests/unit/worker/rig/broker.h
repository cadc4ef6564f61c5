/* A real mosquitto of the test's own on a loopback port, and a small blocking MQTT 3.1.1 client to look at it from the other side. */
#pragma once

#include <stdbool.h>
#include <stdint.h>
#include <sys/types.h>

#include "common/base/bytes.h"
#include "common/base/text.h"

/* ---- the broker ---- */
struct broker {
    uint16_t port;
    uint16_t plain_port;                 /* of broker_start_tls */
    pid_t pid;                           /* 0: not running */
    char folder[64];                     /* its configuration and sessions */
};
/* Everybody may do everything. Sessions survive broker_stop. */
void broker_start(struct broker *broker);
void broker_start_guarded(struct broker *broker, const char *username, const char *password);
void broker_start_refusing(struct broker *broker);   /* every subscription is refused */
/* TLS on `port` with a certificate for 127.0.0.1 by an authority of its own (folder/ca.pem), plain TCP on `plain_port`; user u, password p. */
void broker_start_tls(struct broker *broker);
void broker_start_tls_asking(struct broker *broker);     /* the same, for clients with a certificate */
/* Lines of mosquitto.conf, each with its newline; everybody may do everything. */
void broker_start_with(struct broker *broker, const char *settings);
void broker_freeze(struct broker *broker, bool is_frozen);       /* SIGSTOP, SIGCONT */
void broker_stop(struct broker *broker);             /* SIGTERM, waits for the end; one that stays ends the test run */
void broker_restart(struct broker *broker);          /* after broker_stop: same port, same sessions; it answers when this returns */
void broker_end(struct broker *broker);              /* stops it and removes its folder */

/* ---- the other side ---- */
struct peer {
    int fd;                              /* -1: not connected */
    uint16_t next_id;
    struct bytes_buffer input;
};
struct peer_message {                    /* borrowed until the next call */
    struct text topic;
    struct text payload;
};
/* False if the broker refuses. */
bool peer_connect(struct peer *peer, const struct broker *broker, const char *client_id);
bool peer_subscribe(struct peer *peer, const char *filter);
/* QoS 1: true when the broker has acknowledged it, and so has all that was sent before. */
bool peer_publish(struct peer *peer, const char *topic, const char *payload);
bool peer_publish_bytes(struct peer *peer, const char *topic, struct bytes payload);
/* Sends without waiting for the acknowledgement; peer_receive and peer_publish read it. */
bool peer_send(struct peer *peer, const char *topic, const char *payload);
/* The next message within timeout_ms, acknowledged; false if none came. */
bool peer_receive(struct peer *peer, struct peer_message *out, unsigned timeout_ms);
void peer_close(struct peer *peer);
