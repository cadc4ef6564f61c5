/* A fake MQTT broker for fault injection. It can send arbitrary bytes, refuse MQTT 5 or stop responding. It runs on its
 * own thread and serves one connection at a time. */
#pragma once

#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "common/base/bytes.h"

enum script_kind {
    SCRIPT_BYTES, /* Sends `bytes` in response to CONNECT. */
    SCRIPT_BYTES_AFTER_CONNACK,
    SCRIPT_BYTES_AFTER_SUBACK,
    SCRIPT_ONLY_311, /* Refuses MQTT 5 with a CONNACK error and accepts MQTT 3.1.1. */
    SCRIPT_ONLY_311_DISCONNECTS, /* Refuses MQTT 5 by closing the connection and accepts MQTT 3.1.1. */
    SCRIPT_QUEUED, /* Sends `bytes`, pauses for over two seconds, then sends SUBACK. */
    SCRIPT_MUTE, /* Responds only to CONNECT and SUBSCRIBE. */
    /* Imitates RabbitMQ. Supports MQTT 3.1.1 with persistent sessions, grants QoS 1 and treats every publication as QoS
     * 1. */
    SCRIPT_QOS_1,
    SCRIPT_QOS_1_UNANNOUNCED, /* Like SCRIPT_QOS_1, but claims to grant QoS 2. */
};
struct script_broker {
    uint16_t port;
    int listener;
    pthread_t thread;
    pthread_mutex_t mutex; /* Protects kind, bytes, bytes_count and is_closing_after. */
    enum script_kind kind;
    uint8_t bytes[4096];
    size_t bytes_count;
    bool is_closing_after; /* If true, the broker disconnects after sending `bytes`. */
    bool has_session; /* True once a client has connected. Used only by the broker thread. */
    _Atomic bool is_stopping;
    _Atomic bool should_disconnect; /* Set this flag to close the current connection. The broker thread clears it. */
    /* Set this flag to drop all incoming packets on the current connection. The broker thread clears it when done. */
    _Atomic bool should_drop_packets;
    _Atomic uint32_t connections;
    _Atomic uint32_t pings;
    /* Number of PUBLISH packets received. Only the SCRIPT_QOS_1 variants acknowledge them. */
    _Atomic uint32_t publications;
    _Atomic uint32_t releases; /* Number of PUBREL packets received. */
    _Atomic uint32_t level; /* Protocol level of the last CONNECT (4 or 5). */
};
void script_broker_open(struct script_broker *broker);
void script_broker_set(struct script_broker *broker, enum script_kind kind, struct bytes bytes, bool is_closing_after);
void script_broker_close(struct script_broker *broker);
