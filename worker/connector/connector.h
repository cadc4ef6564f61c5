/* The interface between a pipeline and a broker or sink. The connector's type and its `client` parameter select the
 * implementation (struct connection_class). All operations and callbacks run on the pipeline's data thread.
 *
 * A connection never connects or reconnects by itself, because the host decides which worker may own a broker
 * session. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/bytes.h"
#include "common/base/err.h"
#include "common/base/text.h"
#include "worker/connector/data_thread.h"

/* ---- Connector parameters ---- */
struct connector_param {
    char *name;
    char *value;
};
struct connector_params { /* Owns its strings. A zeroed struct is empty. */
    struct connector_param *items;
    size_t count;
};
/* Adds a copy of a parameter and resolves secret references. "env:PERUN_SECRET_X" becomes the value of the variable.
 * "file:NAME" becomes the content of that file in secrets_dir, or its path for file parameters such as ca_file.
 * secrets_dir may be NULL or empty. Returns ERR_NOT_FOUND, ERR_FORBIDDEN, ERR_TOO_BIG or ERR_IO with a message in
 * *why. */
MUST_CHECK int connector_params_add(struct connector_params *params, struct text name, struct text value,
                                    const char *secrets_dir, struct text_builder *why);
const char *connector_param(const struct connector_params *params, const char *name, const char *fallback);
/* Returns ERR_INVALID if two parameters conflict. The check includes values that were resolved from secrets. */
MUST_CHECK int connector_params_check_conflicts(const struct connector_params *params, const char *type,
                                                struct text_builder *why);
/* Reads an integer parameter, or `fallback` if it is missing. Returns ERR_INVALID with a message in *why if the value
 * is not a number from min to max. */
MUST_CHECK int connector_param_u32(const struct connector_params *params, const char *name, uint32_t fallback,
                                   uint32_t min, uint32_t max, uint32_t *out, struct text_builder *why);
/* Reads a boolean parameter. Accepts "true", "false", "1", "0", "yes" and "no". */
MUST_CHECK int connector_param_bool(const struct connector_params *params, const char *name, bool fallback, bool *out,
                                    struct text_builder *why);
bool connector_params_equal(const struct connector_params *a, const struct connector_params *b,
                            const char *const *ignored);
struct connector_params connector_params_copy(const struct connector_params *params);
void connector_params_free(struct connector_params *params);

/* ---- Connection events ---- */
struct connection;

enum connection_end {
    CONNECTION_UNREACHABLE, /* The attempt failed because the peer did not respond. */
    CONNECTION_BUSY, /* The attempt failed with a temporary error. Retry soon. */
    CONNECTION_REFUSED, /* The peer rejected the credentials, client id or topic. */
    CONNECTION_CLOSED, /* The peer closed an established connection without giving a reason. */
    /* An established connection ended, and the client cannot distinguish a close from a network failure. */
    CONNECTION_GONE,
    /* The broker disconnected because of a publication, such as an oversized one. A failover would not help. */
    CONNECTION_PUBLISH_REJECTED,
    CONNECTION_LOST, /* An established connection ended with a network error, a timeout or an error from the peer. */
    CONNECTION_TAKEN_OVER, /* The broker reported that another client took over the session. */
};

static inline bool connection_end_was_up(enum connection_end end)
{
    return end >= CONNECTION_CLOSED;
}

struct connection_message { /* Valid only during the callback. */
    struct text topic;
    struct bytes payload;
    uint64_t received_ns; /* Monotonic time. Messages from one read share the same value. */
    uint64_t ack; /* Token to pass to connection_class.ack. */
    uint8_t qos;
    bool is_duplicate; /* The broker is redelivering this message. */
    bool has_new_id; /* A redelivery may have a different packet id than the original. */
    /* The subscription identifier at the time of publication, or the current one if the broker does not support
     * identifiers. */
    uint32_t subscription;
    bool is_retained;
};

struct connection_publication { /* Valid only during the call. */
    struct text topic;
    struct bytes payload;
    uint8_t qos;
    bool retain;
    /* Increasing output number, or 0 if unnumbered. After a takeover, the same output gets the same number. */
    uint64_t number;
};
/* Callbacks to the connection's owner. The struct must stay valid until on_closed. Unless noted otherwise, callbacks
 * never run inside a call to the connection class. */
struct connection_events {
    void (*on_connected)(void *self, bool has_session);
    /* The connection ended or an attempt failed. The owner may call connect again. */
    void (*on_ended)(void *self, enum connection_end end, const char *reason);
    /* `result` is 0 if the broker accepted every filter. */
    void (*on_subscribed)(void *self, int result, const char *reason);
    /* Called before each on_message. Returning false pauses delivery until connection_class.resume. */
    bool (*can_take)(void *self);
    void (*on_message)(void *self, const struct connection_message *message);
    void (*on_lookahead)(void *self, struct bytes payload); /* See connection.lookahead. */
    void (*on_batch_end)(void *self); /* Called after the last on_message of a batch. */
    /* Stateful pipelines only. The broker has read the acknowledgements of all inputs except the newest
     * `unconfirmed_count`, so the older inputs will not be redelivered. */
    void (*on_acks_confirmed)(void *self, uint64_t unconfirmed_count);
    /* Publications were acknowledged or discarded. See connection.settled. */
    void (*on_settled)(void *self, uint32_t failed);
    /* Called for each publication that on_settled will count as failed. on_refused and on_downgraded may run inside
     * publish and flush, so they must not publish. */
    void (*on_refused)(void *self, const struct connection_publication *publication, const char *reason);
    /* The broker does not support `feature` (a static string). This output and later ones are sent without it. */
    void (*on_downgraded)(void *self, struct text topic, const char *feature);
    void (*on_capacity)(void *self); /* is_full changed from true to false. */
    /* Completes connection_class.mark. `refusal` is a static error message, or NULL on success. Bit i of `found` is set
     * if the session contained removed[i]. */
    void (*on_marked)(void *self, const char *refusal, uint32_t found);
    void (*on_drained)(void *self); /* Completes connection_class.drain. */
    /* Called just before on_closed for each unacknowledged publication, oldest first. May be NULL. */
    void (*on_undelivered)(void *self, const struct connection_publication *publication);
    void (*on_closed)(void *self); /* The connection has been freed. */
};

/* ---- Connections ---- */
struct connection_stats { /* Written by the connection. Any thread may read. */
    _Atomic uint64_t messages_received;
    /* Received messages that were dropped on queue overflow or close. They count as failed inputs. */
    _Atomic uint64_t messages_dropped;
    _Atomic uint64_t last_message_wall_ms;
    _Atomic uint64_t inflight_messages;
    _Atomic uint64_t window_exceeded; /* Inputs that the broker sent in excess of the client's Receive Maximum. */
};
struct connection_options { /* All pointers must stay valid until on_closed. */
    struct data_thread *thread;
    const struct connector_params *params;
    const char *client_id;
    const char *workdir;
    bool has_dead_letters; /* Discarded outputs become dead letters. */
    bool is_stateful; /* The pipeline skips redelivered inputs, so the connection must resend their outputs. */
    /* The program publishes on several connections. While one is down, its inputs stay unacknowledged and other inputs
     * overtake them. */
    bool has_several_sinks;
    uint32_t qos_2_sinks; /* Number of QoS 2 `.to` operators that publish on this connection. */
    struct connection_stats *stats;
    const struct connection_events *events;
    void *self; /* First argument of every callback. */
};
struct connection_filter {
    char *filter; /* Includes the $share/<share>/ prefix for a shared subscription. */
    uint8_t qos;
};
struct connection_filters {
    uint32_t subscription; /* MQTT 5 subscription identifier, or 0 for none. */
    const struct connection_filter *items;
    size_t count;
    char *const *previous;
    size_t previous_count;
};
/* Marks are subscriptions to unused topics. They store flags in the broker session for its next owner. */
struct connection_marks {
    const char *const *added;
    const char *const *removed; /* Removed after the additions. */
    uint32_t added_count, removed_count; /* At most 32 each. At least one must be nonzero. */
};
enum connection_close {
    CONNECTION_KEEP_SESSION, /* If connected, finish the accepted inputs and send their outputs first. */
    CONNECTION_DELETE_SESSION, /* Like CONNECTION_KEEP_SESSION, but also delete the broker session. */
    CONNECTION_ABANDON, /* Send nothing more, because the pipeline has another owner. */
};
/* The close timeout is counted in ticks, so that a stall of this process uses up one tick instead of the whole
 * timeout. */
#define CONNECTION_CLOSE_TICKS 8u

struct connection_class {
    const char *type; /* Connector type. */
    const char *client; /* Value of the `client` parameter. The first class of a type is the default. */
    bool is_source; /* Supports subscribe. */
    /* Inputs are acknowledged on arrival, so unprocessed inputs are lost when the connection is freed. */
    bool acks_early;
    bool is_local_only; /* Available only in local runs. */
    /* Creates an unconnected connection. Returns ERR_INVALID with a message in *why if a parameter is invalid. Never
     * frees anything in `options`. */
    int (*open)(struct connection **out, const struct connection_options *options, struct text_builder *why);
    /* Starts one attempt, which completes with on_connected or on_ended. */
    void (*connect)(struct connection *connection);
    /* Subscribes to filters->items, then unsubscribes from filters->previous, which earlier versions of the pipeline
     * may have left in the session. This order ensures that no message matching both lists is missed. At least one list
     * must be non-empty, and the connection must be up.
     *
     * Completes with on_subscribed unless the connection ends, and borrows the filters until then. NULL unless
     * is_source. */
    void (*subscribe)(struct connection *connection, const struct connection_filters *filters);
    /* Calls on_drained when the broker session is empty and every input is acknowledged, unless the connection ends
     * first. The connection must be up and have no subscriptions. NULL unless is_source. */
    void (*drain)(struct connection *connection);
    /* Adds and removes session marks. The connection must be up, and only one request may be pending. Completes with
     * on_marked unless the connection ends. Returns false, without a callback, if this connection cannot detect which
     * marks existed. May be NULL. A class that implements this operation must honor connection.is_muted. */
    bool (*mark)(struct connection *connection, const struct connection_marks *marks);
    /* Queues a copy of the publication, even while disconnected. Unacknowledged publications are sent in order after
     * the next connect. Returns ERR_TOO_BIG for an oversized payload and ERR_INVALID for an invalid topic. Both errors
     * are permanent. */
    int (*publish)(struct connection *connection, const struct connection_publication *publication);
    /* True if the owner must apply backpressure to its inputs. */
    bool (*is_full)(const struct connection *connection);
    void (*flush)(struct connection *connection); /* Writes the queued publications at the end of a batch. */
    /* Acknowledges a fully processed input. NULL unless is_source. */
    void (*ack)(struct connection *connection, uint64_t ack);
    /* Lets the broker forward the QoS 2 outputs up to `number`. Call this only after their delivery has been
     * replicated. NULL if the class does not defer the release. */
    void (*release)(struct connection *connection, uint64_t number);
    void (*resume)(struct connection *connection); /* Call when can_take is true again. NULL unless is_source. */
    /* Disconnects without calling on_ended. The owner may connect again. */
    void (*disconnect)(struct connection *connection);
    /* Called when other connections to the same address have timed out. If the peer does not respond promptly, on_ended
     * follows. May be NULL. */
    void (*check_liveness)(struct connection *connection);
    /* Completes with on_closed. */
    void (*close)(struct connection *connection, enum connection_close how, uint32_t timeout_ms);
};
struct outbox;
struct connection { /* The first member of each implementation's struct. */
    const struct connection_class *class;
    /* Peer address, owned by the class, or NULL. Connections with the same address share a circuit breaker. */
    const char *address;
    struct connection_options options;
    /* Unsettled publications, owned by the class. NULL if publications settle immediately. */
    const struct outbox *outbox;
    uint64_t settled; /* Number of publications settled so far, up to the first unsettled one. Valid in on_settled. */
    /* Lower bound on the numbers of the outputs that await PUBREL in the broker session, or 0 if unknown. The class
     * maintains this field. Before the first connect, the owner may set it to the value from the previous owner's
     * connection. */
    uint64_t unreleased_from;
    /* Set by the owner. Buffered messages may be passed to on_lookahead this many messages early. 0 disables
     * lookahead. */
    uint32_t lookahead;
    uint8_t qos_max; /* Highest QoS that the broker grants. Valid in on_subscribed. */
    bool is_muted; /* Set by the owner to stop sending and releasing publications. Call `resume` after clearing it. */
    bool was_reached; /* Valid in on_ended. The peer is reachable but failing, so a failover would not help. */
};

extern const struct connection_class http_class;
extern const struct connection_class console_class;
extern const struct connection_class file_class;

/* False if an output is plain text, such as the result of `payload: "ON"`. Scans the whole payload. */
bool connector_payload_is_json(struct bytes payload);
