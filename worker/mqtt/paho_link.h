/* The side of paho: handles, option structs, and callbacks that do nothing but copy into queues and wake the data thread. paho calls
 * them on its own threads with its process-wide lock held, one at a time, which makes them one producer. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "worker/connector/connector.h"
#include "worker/connector/outbox.h"
#include "worker/mqtt/acceptance.h"
#include "worker/mqtt/options.h"
#include "worker/mqtt/paho_queue.h"

enum paho_kind {
    PAHO_CONNECTED,                      /* socket, has_session, receive_max, limits, has_subscription_ids */
    PAHO_CONNECT_FAILED,                 /* code, text */
    PAHO_LOST,                           /* code: reason of a DISCONNECT packet, 0 if the connection just ended */
    PAHO_SUBSCRIBED,                     /* code: 0, or the reason of the first refused filter; filter: which one */
    PAHO_UNSUBSCRIBED,                   /* whatever the broker says of it */
    PAHO_PUBLISHED,                      /* slot */
    PAHO_PUBLISH_FAILED,                 /* slot, code */
};
struct paho_event {
    enum paho_kind kind;
    uint32_t generation;                 /* of the handle it came from; older than the link's: stale */
    int code;
    int socket;
    uint32_t slot;
    uint32_t filter;
    uint32_t receive_max;                /* 0: not said */
    struct acceptance_limits limits;
    bool has_session;
    bool has_subscription_ids;
    char text[80];
};
struct paho_message {                    /* in front of topic and payload in the queue */
    uint64_t received_ns;
    uint32_t payload_bytes;
    uint32_t subscription;               /* identifier; 0: none */
    uint16_t topic_bytes;
    uint8_t qos;
    bool is_duplicate;
    bool is_retained;
};
struct paho_slot {                       /* what a publication under way is known by */
    struct paho_link *link;
    uint64_t position;                   /* in the outbox */
    uint32_t next_free;
};
struct paho_link {
    void *handle;                        /* MQTTAsync, or NULL */
    int socket;                          /* of the handle, as PAHO_CONNECTED told it; -1: not known */
    uint32_t generation;                 /* changes only while there is no handle */
    bool is_v5;                          /* of this handle */
    bool is_attempting;                  /* from paho_link_connect to paho_link_settle */
    uint32_t subscribing_count;
    struct paho_queue messages;
    struct paho_queue events;
    struct paho_slot *slots;
    uint32_t slots_count;
    uint32_t slot_free;                  /* head of the free list, UINT32_MAX at its end */
    struct connection_stats *stats;
    void (*wake)(struct paho_link *link);    /* any thread */
};
struct paho_connect {
    const struct mqtt_options *mqtt;
    const char *client_id;
    bool is_v5;
    bool is_clean;                       /* no session before, none after */
};

void paho_link_init(struct paho_link *link, struct connection_stats *stats, uint32_t window, void (*wake)(struct paho_link *link));
void paho_link_free(struct paho_link *link);             /* the handle is destroyed */
/* Makes a handle and starts one attempt; PAHO_CONNECTED or PAHO_CONNECT_FAILED follows in any case. */
void paho_link_connect(struct paho_link *link, const struct paho_connect *connect);
void paho_link_settle(struct paho_link *link);           /* the attempt has ended, well or badly */
/* Sends DISCONNECT if there is a connection. No callback comes after this; what they left in the queues stays. */
void paho_link_destroy(struct paho_link *link);
/* TCP acknowledges at once what has come: see link_acknowledge of tcp_link.c. */
void paho_link_acknowledge(const struct paho_link *link);
/* `subscription`: identifier, 0: none. 0, or a code of paho; then PAHO_SUBSCRIBED will not come. */
MUST_CHECK int paho_link_subscribe(struct paho_link *link, const struct connection_filter *filters, size_t count, uint32_t subscription);
/* 0, and PAHO_UNSUBSCRIBED follows unless the connection ends; or a code of paho. */
MUST_CHECK int paho_link_unsubscribe(struct paho_link *link, char *const *filters, size_t count);
enum paho_send { PAHO_SENT, PAHO_SEND_LATER, PAHO_SEND_NEVER };
enum paho_send paho_link_send(struct paho_link *link, const struct outbox_item *item);
/* Gives the slot back; returns the position of its publication. */
uint64_t paho_link_slot_take(struct paho_link *link, uint32_t slot);
void paho_link_slots_reset(struct paho_link *link);      /* after paho_link_destroy */
