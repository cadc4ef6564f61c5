/* A connection of a pipeline to a broker or sink, whatever drives it: MQTT by paho, MQTT by our own client, a file. The class is
 * chosen by the connector's type and its parameter `client`. Everything runs on the data thread of the pipeline.
 *
 * A connection connects when it is told to and never by itself: who may own a broker session is decided elsewhere. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/bytes.h"
#include "common/base/err.h"
#include "common/base/text.h"
#include "worker/connector/data_thread.h"

/* ---- parameters: resolved text, owned ---- */
struct connector_param {
    char *name;
    char *value;
};
struct connector_params {                /* zeroed is empty */
    struct connector_param *items;
    size_t count;
};
/* Adds a copy; "env:PERUN_SECRET_X", and "file:NAME" in secrets_dir (NULL, "": there is none), become what they name; a parameter such as ca_file
 * becomes the path of that file. ERR_NOT_FOUND, ERR_FORBIDDEN, ERR_TOO_BIG, ERR_IO with a sentence in *why. */
MUST_CHECK int connector_params_add(struct connector_params *params, struct text name, struct text value, const char *secrets_dir,
                                    struct text_builder *why);
const char *connector_param(const struct connector_params *params, const char *name, const char *fallback);
/* ERR_INVALID if two of them contradict each other; also those that were references before. */
MUST_CHECK int connector_params_agree(const struct connector_params *params, const char *type, struct text_builder *why);
/* ERR_INVALID with a sentence in *why unless it is missing (fallback) or a number from min to max. */
MUST_CHECK int connector_param_u32(const struct connector_params *params, const char *name, uint32_t fallback, uint32_t min,
                                   uint32_t max, uint32_t *out, struct text_builder *why);
/* "true", "false", "1", "0", "yes", "no". */
MUST_CHECK int connector_param_bool(const struct connector_params *params, const char *name, bool fallback, bool *out,
                                    struct text_builder *why);
bool connector_params_equal(const struct connector_params *a, const struct connector_params *b, const char *const *ignored);
struct connector_params connector_params_copy(const struct connector_params *params);
void connector_params_free(struct connector_params *params);

/* ---- what happens on a connection ---- */
struct connection;

enum connection_end {
    CONNECTION_UNREACHABLE,              /* an attempt came to nothing: nobody answered */
    CONNECTION_BUSY,                     /* it answered, but not now or not like this; worth another attempt soon */
    CONNECTION_REFUSED,                  /* the other side said no: credentials, client id, topic */
    CONNECTION_CLOSED,                   /* it was up: the other side closed it and did not say why */
    CONNECTION_GONE,                     /* it was up: closed, or the network; the client cannot tell */
    CONNECTION_CUT,                      /* it was up: closed upon a publication, perhaps for its size; then it would be by any worker */
    CONNECTION_LOST,                     /* it was up: network, silence, an error of which it spoke */
    CONNECTION_TAKEN_OVER,               /* it was up: the broker says that another client has the session */
};

static inline bool connection_end_was_up(enum connection_end end)
{
    return end >= CONNECTION_CLOSED;
}

struct connection_message {              /* borrowed for the call */
    struct text topic;
    struct bytes payload;
    uint64_t received_ns;                /* monotonic; those that came together have the same */
    uint64_t ack;                        /* for connection_class.ack */
    uint8_t qos;
    bool is_duplicate;                   /* the broker sends it again, */
    bool has_new_id;                     /* perhaps with another packet id than the first time */
    uint32_t subscription;               /* connection_filters.subscription when it was published; where the broker does not tell, that of now */
    bool is_retained;
};

struct connection_publication {          /* borrowed for the call */
    struct text topic;
    struct bytes payload;
    uint8_t qos;
    bool retain;
    uint64_t number;                     /* whoever goes on with a pipeline makes the same output with the same number; grows. 0: it has none */
};
struct connection_events {               /* borrowed until on_closed; never called inside a call of the class */
    void (*on_connected)(void *self, bool has_session);
    void (*on_ended)(void *self, enum connection_end end, const char *reason);   /* of an attempt too; may be reconnected */
    void (*on_subscribed)(void *self, int result, const char *reason);           /* 0: every filter is acknowledged */
    bool (*can_take)(void *self);        /* asked before each on_message; false stops delivery until connection_class.resume */
    void (*on_message)(void *self, const struct connection_message *message);
    void (*on_coming)(void *self, struct bytes payload);                         /* see connection.tells_ahead */
    void (*on_batch_end)(void *self);    /* after the last on_message of a turn */
    void (*on_inputs_known)(void *self, uint64_t but);   /* has_memory: all but the newest so many do not come again: their acknowledgements are read */
    void (*on_settled)(void *self, uint32_t failed);     /* publications were acknowledged, or given up; see connection.settled */
    /* Of each that on_settled will count as failed. These two may come inside publish and flush: nothing may be published from there. */
    void (*on_refused)(void *self, const struct connection_publication *publication, const char *reason);
    void (*on_reduced)(void *self, struct text topic, const char *lack);         /* a literal: the broker lacks that; it goes without, as others will */
    void (*on_room)(void *self);         /* is_full was true and no longer is */
    /* See connection_class.mark. refusal: a literal, why not all was done; NULL: it was. Bit i of `found`: the session had removed[i]. */
    void (*on_marked)(void *self, const char *refusal, uint32_t found);
    void (*on_drained)(void *self);      /* see connection_class.drain */
    /* Right before on_closed, of each publication that was not acknowledged, the oldest first. NULL: nobody wants them. */
    void (*on_left)(void *self, const struct connection_publication *publication);
    void (*on_closed)(void *self);       /* the connection is freed */
};

/* ---- the connection ---- */
struct connection_stats {                /* written by the connection, read by any thread */
    _Atomic uint64_t messages_received;
    _Atomic uint64_t messages_dropped;   /* of these, not delivered: too many waited, or the end came; counted as failed inputs */
    _Atomic uint64_t last_message_wall_ms;
    _Atomic uint64_t inflight_messages;
    _Atomic uint64_t window_exceeded;    /* inputs beyond what the broker may have under way to us */
};
struct connection_options {              /* borrowed until on_closed */
    struct data_thread *thread;
    const struct connector_params *params;
    const char *client_id;
    const char *workdir;
    bool has_dead_letters;               /* what it gives up is not lost */
    bool has_memory;                     /* inputs that come again are not handled again: their outputs are sent again */
    bool has_several_sinks;              /* the program publishes by several connections: while one is away its inputs wait, and others pass them */
    uint32_t qos_2_sinks;                /* `.to` operators of QoS 2 that publish here */
    struct connection_stats *stats;
    const struct connection_events *events;
    void *self;                          /* given to the events */
};
struct connection_filter {
    char *filter;                        /* with $share/<share>/ if there is one */
    uint8_t qos;
};
struct connection_filters {
    uint32_t subscription;               /* a number that their messages shall carry; 0: none */
    const struct connection_filter *items;
    size_t count;
    char *const *former;
    size_t former_count;
};
struct connection_marks {                /* subscriptions to topics where nobody publishes: what a session keeps for whoever has it next */
    const char *const *added;
    const char *const *removed;          /* after that */
    uint32_t added_count, removed_count; /* at most 32 each, not both 0 */
};
enum connection_close {
    CONNECTION_KEEP_SESSION,             /* what was taken in is finished and sent first, if the connection is up */
    CONNECTION_FORGET_SESSION,           /* the same, and the broker forgets this client */
    CONNECTION_ABANDON,                  /* another owner exists: nothing more is sent */
};
/* A close counts its time-out in so many ticks: if this process stands still, that is one of them, not the end. */
#define CONNECTION_CLOSE_TICKS 8u

struct connection_class {
    const char *type;                    /* connector type */
    const char *client;                  /* value of the parameter `client`; the first class of a type is its default */
    bool is_source;                      /* subscribe works */
    bool acks_early;                     /* inputs are acknowledged when they come: what is not done at the end is lost */
    bool is_local_only;                  /* only for local runs */
    /* Frees nothing of options on error. ERR_INVALID: a parameter, with a sentence in *why. */
    int (*open)(struct connection **out, const struct connection_options *options, struct text_builder *why);
    void (*connect)(struct connection *connection);                      /* one attempt: on_connected or on_ended follows */
    /* All filters at once, only when connected; then `former`, which a kept session may hold of earlier versions of the pipeline, is given
     * up: what both match is missed at no moment. Either may be empty, not both. Borrows until on_subscribed, which follows when the
     * broker has acknowledged all of it, unless the connection ends. NULL unless is_source. */
    void (*subscribe)(struct connection *connection, const struct connection_filters *filters);
    /* Only when connected and subscribed to nothing: on_drained follows once the broker's session holds nothing for us any more and
     * every input is acknowledged, unless the connection ends. NULL unless is_source. */
    void (*drain)(struct connection *connection);
    /* Only when connected, one at a time: on_marked follows, unless the connection ends. False: this connection cannot tell what it finds, and
     * nothing follows. NULL: none can. Who has this heeds connection.is_muted. */
    bool (*mark)(struct connection *connection, const struct connection_marks *marks);
    /* Copies. Works also while disconnected: what is not acknowledged is sent (again) after the next connect, in order.
     * ERR_TOO_BIG, ERR_INVALID (topic): it can never be published. */
    int (*publish)(struct connection *connection, const struct connection_publication *publication);
    bool (*is_full)(const struct connection *connection);                /* enough waits: take no more inputs */
    void (*flush)(struct connection *connection);                        /* end of a batch: write what publish has gathered */
    void (*ack)(struct connection *connection, uint64_t ack);            /* the input and all it caused is done. NULL unless is_source */
    /* Whoever may go on with the pipeline knows that outputs up to this number have arrived: the other side may pass them on, once and for all.
     * NULL: it has already. */
    void (*release)(struct connection *connection, uint64_t number);
    void (*resume)(struct connection *connection);                       /* can_take is true again. NULL unless is_source */
    void (*disconnect)(struct connection *connection);                   /* on_ended does not follow; connect may */
    /* Others to the same address fell silent: if it is up but does not answer soon, on_ended follows. NULL: it finds out by itself. */
    void (*doubt)(struct connection *connection);
    void (*close)(struct connection *connection, enum connection_close how, uint32_t timeout_ms);   /* on_closed follows */
};
struct outbox;
struct connection {                      /* first member of what a class opens */
    const struct connection_class *class;
    const char *address;                 /* of the other side, the class's: those of one address are away together. NULL: local */
    struct connection_options options;
    const struct outbox *outbox;         /* the class's: what is not settled. NULL: publications are settled at once */
    uint64_t settled;                    /* at on_settled: publications that are done, with all that were made before them */
    /* The broker session holds no publication that waits for its release but those with this number or a higher one, and gets no others by this
     * connection. 0: not known. Kept by the class; before the first connect its owner may set what the connection of a predecessor said. */
    uint64_t unreleased_from;
    uint32_t tells_ahead;                /* set by its owner: messages that are there already may be told to on_coming so many early. 0: none is */
    uint8_t qos_max;                     /* at on_subscribed: the highest that the broker grants */
    bool is_muted;                       /* set by its owner: no publication is written or released, until that is taken back and `resume` is called */
    bool was_reached;                    /* at on_ended: the other side is there and in trouble itself, so it would be for any worker */
};

extern const struct connection_class http_class;
extern const struct connection_class console_class;
extern const struct connection_class file_class;

/* False if an output is plain text, such as the result of `payload: "ON"`. Scans the whole payload. */
bool connector_payload_is_json(struct bytes payload);
