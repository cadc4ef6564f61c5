/* Wraps a Paho handle. The functions in this header run on the data thread. The Paho callbacks only copy data into
 * queues and wake that thread. Paho runs them on its own threads under a process-wide lock, so they act as a single
 * producer. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "worker/connectors/api/connector.h"
#include "worker/connectors/api/credential_files.h"
#include "worker/connectors/mqtt/mqtt_outbox.h"
#include "worker/connectors/mqtt/publish_limits.h"
#include "worker/connectors/mqtt/options.h"
#include "worker/connectors/paho/paho_queue.h"

enum paho_kind {
    PAHO_CONNECTED, /* Sets has_session, has_subscription_ids, receive_max and limits. */
    PAHO_CONNECT_FAILED, /* Sets code and text. */
    PAHO_LOST, /* `code` is the DISCONNECT reason, or 0 if there was no DISCONNECT packet. */
    PAHO_SUBSCRIBED, /* `code` is 0 on success. Otherwise `code` and `filter` describe the first rejected filter. */
    PAHO_UNSUBSCRIBED, /* Reported on both success and failure. Sets codes and position. */
    PAHO_PING_RESPONSE,
    PAHO_PUBLISHED, /* Sets slot. */
    PAHO_PUBLISH_FAILED, /* Sets slot and code. */
};
struct paho_event {
    enum paho_kind kind;
    uint32_t generation; /* The event is stale if this differs from paho_link.generation. */
    int code;
    uint32_t slot;
    uint32_t filter;
    uint32_t receive_max; /* 0 if not announced. */
    struct broker_limits limits;
    bool has_session, has_subscription_ids;
    uint8_t codes[MQTT_FILTERS_PER_REQUEST], codes_count; /* Set only for several filters, and only with MQTT 5. */
    uint64_t position; /* The position of the last message before the response. */
    char text[80];
};
struct paho_message { /* Header of a queue record. The topic, the payload and the headers follow. */
    uint64_t received_ns;
    uint64_t position; /* Counts the link's messages from 1. */
    struct output_id origin;
    uint32_t generation; /* See paho_event. */
    uint32_t subscription, subscriptions_count; /* See mqtt_publish. */
    uint32_t payload_bytes, headers_bytes;
    uint16_t topic_bytes;
    uint8_t qos;
    bool is_duplicate;
    bool is_retained;
};
struct paho_slot { /* The callback context of a publication in flight. */
    struct paho_link *link;
    uint64_t position; /* Outbox position. */
    uint32_t next_free;
    uint8_t qos; /* As sent. */
};
struct paho_link {
    void *handle; /* MQTTAsync, or NULL */
    uint32_t generation; /* Changes only while there is no handle. */
    bool is_v5; /* The handle uses MQTT 5. */
    bool needs_headers;
    uint32_t subscribing_count;
    uint64_t position; /* The position of the latest message. Only callbacks use it. */
    uint8_t alpn[256]; /* A length byte and the protocol name. */
    struct credential_files files; /* Paho reads them on its own thread, while a handle exists. */
    struct paho_queue messages;
    struct paho_queue events;
    struct paho_slot *slots;
    uint32_t slots_count;
    uint32_t slot_free; /* Head of the free list. UINT32_MAX terminates the list. */
    struct connection_stats *stats;
    void (*wake)(struct paho_link *link); /* May be called on any thread. */
};
struct paho_connect {
    const struct connector_params *params;
    const struct mqtt_options *mqtt;
    const char *client_id;
    bool is_v5;
    bool is_clean; /* Start without a session and leave none behind. */
};

void paho_link_init(struct paho_link *link, struct connection_stats *stats, uint32_t window,
                    void (*wake)(struct paho_link *link));
void paho_link_free(struct paho_link *link); /* The handle must already be destroyed. */
/* Creates a handle and starts one attempt, which always results in PAHO_CONNECTED or PAHO_CONNECT_FAILED. */
void paho_link_connect(struct paho_link *link, const struct paho_connect *connect);
/* Destroys the handle, sending DISCONNECT if connected. No callback runs afterwards. Queued records are preserved. */
void paho_link_destroy(struct paho_link *link);
/* Returns 0 or a Paho error code. PAHO_SUBSCRIBED follows only on success. `id` is the subscription identifier,
 * or 0 for none. */
MUST_CHECK int paho_link_subscribe(struct paho_link *link, const struct connection_filter *filters, size_t count,
                                   uint32_t id);
/* Returns 0 or a Paho error code. On success, PAHO_UNSUBSCRIBED follows unless the connection ends. */
MUST_CHECK int paho_link_unsubscribe(struct paho_link *link, char *const *filters, size_t count);
/* Paho cannot send PINGREQ on demand, so this unsubscribes from an unused filter instead. Returns 0 or a Paho error
 * code. On success, PAHO_PING_RESPONSE follows unless the connection ends. */
MUST_CHECK int paho_link_ping(struct paho_link *link);
enum paho_send { PAHO_SENT, PAHO_SEND_LATER, PAHO_SEND_NEVER };
enum paho_send paho_link_send(struct paho_link *link, const struct outbox_item *item);
/* Frees the slot and returns the outbox position of its publication. */
uint64_t paho_link_slot_release(struct paho_link *link, uint32_t slot);
void paho_link_slots_reset(struct paho_link *link); /* Frees all slots. Call after paho_link_destroy. */
