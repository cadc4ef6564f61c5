/* The operations of a connector that delivers inputs. Results arrive through struct connection_events. */
#pragma once

#include "worker/connectors/api/loader.h"
#include "worker/connectors/api/session.h"

struct connection;
struct progress;

/* Tracks which inputs the state of a pipeline with a feed contains. These functions must be deterministic and do no
 * I/O, because they also run on the standby and in a forked snapshot writer. */
struct progress_ops {
    struct progress *(*create)(void);
    /* Records an input. Returns false for a redelivery that the state already contains. */
    bool (*advance)(struct progress *progress, const struct connection_message *message);
    /* Records the origin of an input that has one. Returns false if its publisher has repeated it. NULL if the source
     * reads no origins. */
    bool (*add_origin)(struct progress *progress, const struct connection_message *message);
    void (*on_connected)(struct progress *progress); /* Later inputs belong to a new connection. */
    void (*trim)(struct progress *progress, uint64_t unconfirmed_count); /* See on_acks_confirmed. */
    void (*save)(const struct progress *progress, struct bytes_buffer *out);
    /* Replaces the progress, or resets it if `saved` is empty. Returns false if `saved` is malformed. */
    bool (*load)(struct progress *progress, struct bytes saved);
    void (*free)(struct progress *progress);
};

struct connection_filters {
    const struct connection_filter *items;
    size_t count;
    char *const *previous;
    size_t previous_count;
};

struct source_ops {
    /* Subscribes to filters->items, then unsubscribes from filters->previous. This order ensures that no message
     * matching both lists is missed. At least one list must be non-empty, and the connection must be up. Completes
     * with on_subscribed unless the connection ends, and borrows the filters until then. */
    void (*subscribe)(struct connection *connection, const struct connection_filters *filters);
    void (*ack)(struct connection *connection, uint64_t ack); /* Acknowledges inputs in arrival order. */
    void (*resume)(struct connection *connection); /* Call when can_take is true again. */
    /* True if inputs wait for can_take, or if the peer must wait for acknowledgements. Called once per health
     * check. May be NULL. */
    bool (*has_lag)(struct connection *connection);
    /* Starts a round trip to the peer. on_quiet follows if the response arrives before any input. Returns false and
     * sends nothing while an input is unacknowledged or an earlier ping is unanswered. */
    bool (*ping)(struct connection *connection);
    /* True if the owner has received every input that the peer had for it at the monotonic time `since_ns`. Otherwise
     * starts a round trip to find that out, so the caller must poll. May be NULL. */
    bool (*is_caught_up)(struct connection *connection, uint64_t since_ns);
    /* Calls on_drained when the session is empty and every input is acknowledged, unless the connection ends first.
     * The connection must be up and have no subscriptions. */
    void (*drain)(struct connection *connection);
    /* Starts reading the peer's stored messages. Returns NULL with a message in *why if the parameters are invalid.
     * NULL if the peer stores none. */
    struct loader *(*load)(const struct load_request *request, struct text_builder *why);
    /* Inputs are acknowledged on arrival, so unprocessed inputs are lost when the connection is freed. */
    bool acks_early;
    const char *dropped_fix; /* Advice for the user when connection_stats.messages_dropped grows. */
    const char *drops_topic; /* The topic on which the peer publishes its count of dropped messages, or NULL. */
    const struct session_ops *sessions;
    const struct progress_ops *progress;
};
