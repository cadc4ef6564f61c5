/* A session is the part of a channel that the peer stores between connections: its identity and its subscriptions. */
#pragma once

#include "worker/connectors/api/record.h"

struct connection_class;
struct connector_params;

struct connection_filter {
    char *filter; /* In the connector's own syntax. Owned. */
    uint32_t topic_at; /* Offset of the program's topic filter within `filter`. */
    uint8_t delivery; /* An enum delivery. */
    bool skips_stored; /* A loader reads the stored messages, so the subscription does not need them. */
    bool has_read_stored; /* A replaced shard has received the stored messages, so they are not requested again. */
    bool repeats_stored; /* The stored messages are requested even if the session has this subscription. */
    bool may_hide_retain; /* The session may have this subscription without Retain As Published. */
    bool was_subscribed; /* The pipeline has run with this filter or with an overlapping one that it replaces. */
    /* An earlier connection has subscribed to the same filter, and has received its stored messages. */
    bool is_in_session;
    const char *refusal; /* Why the peer has refused this filter of a shared feed, or NULL. Static. */
    bool expects_commits; /* Logs only. Predecessors have read all topics of the filter, so `start` does not apply. */
    /* Logs only. If `shards` is not 0, the source reads the partitions whose number modulo `shards` is `shard`. */
    uint32_t shard, shards;
    int64_t start_ms; /* Logs only. See program_from.start_ms. */
};

struct source_session { /* Owns its strings. A zeroed struct is empty. */
    const struct connection_class *class; /* Set before any of the session_ops is called. */
    char *id; /* Stays the same across workers and versions of the pipeline. */
    char *readers; /* The ids of the shard's predecessors, followed by run_history.readers. May be NULL. */
    uint32_t tag; /* Distinguishes the source sessions of a pipeline. Its first session has the tag 0. */
    /* Hashes of the address, and of the address plus user name. 0 if the channel is not a source. */
    uint32_t address, broker;
    bool is_persistent; /* The peer queues messages while no client is connected. */
    struct connection_filter *filters;
    uint32_t filters_count;
    char **previous_filters; /* Filters of earlier versions that the peer may still store. */
    uint32_t previous_filters_count;
};

void source_session_add_filter(struct source_session *session, struct connection_filter filter); /* Takes the string. */
/* Records a copy of an earlier version's filter, unless the session already lists it. */
void source_session_add_previous_filter(struct source_session *session, const char *filter);
void source_session_mark_subscribed(struct source_session *session); /* Sets was_subscribed of all filters. */
void source_session_set_in_session(struct source_session *session, bool is_in_session); /* Affects all filters. */
/* Returns the first filter that matches the MQTT topic, or NULL. */
const struct connection_filter *source_session_find_filter(const struct source_session *session, struct text topic);
void source_session_retire_filters(struct source_session *session); /* Marks all current filters for unsubscription. */
bool source_session_has_same_filters(const struct source_session *a, const struct source_session *b);
bool source_session_is_shared(const struct source_session *session); /* True if it has a shared subscription. */
void source_session_free(struct source_session *session);

struct session_request {
    struct source_session *session; /* NULL for a channel of another connector type. */
    const struct connector_params *params;
    const char *connector;
};

/* Plans sessions while a runner is built. These functions do no I/O and run on any thread. */
struct session_ops {
    bool (*filters_conflict)(struct text a, struct text b); /* True if the filters need separate sessions. */
    /* Adds a subscription. Sessions with the same non-empty `group` divide the messages among themselves. */
    void (*add_filter)(struct source_session *session, struct text filter, struct text group, enum delivery delivery);
    void (*locate)(struct source_session *session,
                   const struct connector_params *params); /* Sets address and broker. */
    /* Sets id, address, broker and is_persistent. Receives all channels of a runner after their filters are added.
     */
    void (*identify)(const struct session_request *requests, uint32_t count, const char *pipeline_id, bool keeps_ids);
    /* Returns the start of every session id, which borrows from `params`. NULL unless the ids are client ids. */
    const char *(*client_id_prefix)(const struct connector_params *params);
};

bool connection_has_client_id(const struct connection_class *class);
/* Appends a random session id for a connection that belongs to no pipeline. A peer may admit only ids with the
 * connector's prefix. */
void session_append_random_id(struct text_builder *out, const struct connection_class *class,
                              const struct connector_params *params);
