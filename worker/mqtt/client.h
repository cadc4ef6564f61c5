/* Inside of our own MQTT client (`client: "native"`): client.c connects, sends and closes, client_read.c takes what the broker sends. */
#pragma once

#include <stdatomic.h>

#include "worker/connector/connector.h"
#include "worker/connector/outbox.h"
#include "worker/connector/tcp_link.h"
#include "worker/mqtt/acceptance.h"
#include "worker/mqtt/codec.h"
#include "worker/mqtt/once.h"
#include "worker/mqtt/options.h"
#include "worker/mqtt/pace.h"

/* Of inputs that wait for room: more than the default `inflight` of the largest. Beyond it, see client_is_deaf. */
#define CLIENT_PAUSED_BYTES_MAX (32u << 20)
/* Publications use others: up to 1000, and from ONCE_FIRST_ID. RabbitMQ counts on from here, or from 1 behind the highest id, though that is under way. */
#define CLIENT_SUBSCRIBE_ID 1001u
#define CLIENT_UNSUBSCRIBE_ID 1002u
#define CLIENT_MARK_ID 1003u
#define CLIENT_UNMARK_ID 1004u

enum client_phase {
    CLIENT_IDLE,
    CLIENT_CONNECTING,
    CLIENT_UP,
    CLIENT_EMPTYING,                     /* closing: takes no inputs, waits for acknowledgements of its outputs */
    CLIENT_LEAVING,                      /* closing: DISCONNECT is written, the broker ends the connection when it has read it */
    CLIENT_FAREWELL,                     /* closing: a clean start that ends the session */
    CLIENT_CLOSED
};

struct client_answer {                   /* PUBACK, PUBREC */
    uint16_t id;                         /* 0: none */
    uint8_t code;
    bool is_puback;
};
struct waiting_ack {                     /* of an input whose outputs wait for the window, or for the broker's answer: see once.h */
    uint16_t id;
    bool is_qos_2;                       /* PUBREC, not PUBACK */
    uint64_t after;                      /* goes out when so many publications are written */
};
/* Is the broker's session empty? It sends what it has before it answers a ping; so it is when two answers in a row follow upon nothing
 * else, with nothing of ours unacknowledged in between. Two, because not every broker queues and answers in one place. */
struct client_drain {
    bool is_on;
    uint32_t idle_answers;
    uint64_t inputs;                     /* when the question went out; UINT64_MAX: none of ours is out */
    uint64_t ask_at_ms;                  /* loop time of the next; 0: one is out */
};
/* Which inputs do not come again? What is unacknowledged comes first after a reconnect, before the first answer to a ping. Then: all that were
 * acknowledged in front of a ping that is answered. */
struct client_known {
    uint32_t answers;                    /* PINGRESPs until that of the ping that went for it; 0: none is out */
    uint64_t asked;                      /* inputs taken when it went */
    uint64_t inputs;                     /* of the connection, so many do not come again */
    uint64_t asked_ms;
};
struct client_marking {                  /* connection_class.mark */
    uint32_t added, removed;             /* so many answers are due */
    uint32_t found;
    uint8_t refused;                     /* the first reason; 0: none */
    bool lacks_v5;                       /* this connection could not do it */
};
/* RabbitMQ before 3.13 serves a new connection before it has ended the one that had the session, so what that one had not acknowledged comes behind newer
 * inputs. Who remembers inputs therefore connects twice: the first connection only evicts the other one, takes nothing, and leaves in order. */
enum client_eviction_phase {
    EVICTION_NONE,
    EVICTION_STAYING,                    /* the broker ends the other connection meanwhile */
    EVICTION_LEAVING,                    /* DISCONNECT is written */
    EVICTION_DONE,                       /* this is the second connection */
};
struct client_eviction {
    enum client_eviction_phase phase;
    uint32_t fresh_count;
    uint64_t fresh[32];                  /* hashes of what came first on the first connection: no repetitions, whatever the second says. RabbitMQ sends 10 */
};
struct mqtt_client {
    struct connection base;
    struct mqtt_options mqtt;
    struct tls_context *tls;             /* NULL: plain TCP */
    struct outbox outbox;
    struct tcp_link *link;               /* NULL unless connecting or up */
    enum client_phase phase;
    enum connection_close how;
    bool is_v5;                          /* of this or the next attempt */
    bool has_answered;                   /* CONNACK came */
    bool was_full;
    bool is_paused;
    bool is_subscribing;                 /* SUBACK is due */
    bool is_unsubscribing;               /* UNSUBACK is due */
    uint8_t refused;                     /* reason of the first filter that SUBACK refuses; 0: none */
    uint32_t close_ticks;                /* that have passed */
    uint32_t pings;                      /* PINGRESPs that are due */
    uint32_t deaf_pings;                 /* the first of them: sent while nothing was read, only to keep the connection */
    uint64_t doubt_ms;                   /* since when it is in doubt whether the broker is there; 0: it is not */
    bool is_last_look;                   /* the answer is late: what has arrived is read once more */
    uint32_t filters_count;              /* it must answer so many */
    uint8_t qos_asked;                   /* the highest of them */
    bool is_asking_qos_2;                /* the last one is there for its answer */
    bool is_sharing;                     /* with others: some are shared subscriptions */
    uint32_t subscription;               /* what the filters of now are known by */
    bool has_subscription_ids;           /* the broker tells by which one a message came */
    struct client_drain drain;
    struct client_marking marking;
    struct client_eviction eviction;
    uint64_t inputs;                     /* PUBLISH packets taken on this connection */
    struct client_known known;
    uint32_t unacked;                    /* of these, not acknowledged by us; QoS 1 and 2 */
    bool is_awaiting;                    /* some were of QoS 1 or 2: the broker waits when `inflight` are not acknowledged */
    bool has_new_ids;                    /* the broker seems to number its messages anew on each connection, as RabbitMQ does */
    uint32_t acks_unsent;                /* acknowledgements written and not flushed: the broker cannot know of them */
    struct acceptance acceptance;        /* of publications by the broker */
    struct client_answer doubtful;       /* it may hang up on what it has just refused, or on one that went alone: counts with its next answer */
    uint16_t input;                      /* packet id of the input of which publications of now come; 0: of none */
    bool is_input_repeated, is_input_done;   /* it came again; it was acknowledged when it was handled */
    uint32_t generation;                 /* of the connection; acks of earlier ones mean nothing */
    uint64_t released;                   /* outputs up to this number may be */
    bool has_unnumbered;                 /* it was given a publication of QoS 2 without a number */
    uint32_t window;
    uint32_t places;                     /* for publications that are not acknowledged */
    struct once once;                    /* publications of QoS 2 */
    uint64_t *positions;                 /* of QoS 1, by packet id - 1: which publication it names */
    uint16_t *free_ids;
    uint32_t free_ids_count;
    uint64_t added, written;             /* publications since this connection came up */
    uint64_t pinged;                     /* `written` at the last ping */
    struct bytes_buffer rx;              /* begin of a packet that has not arrived whole */
    size_t skip_bytes;                   /* rest of an oversized packet */
    size_t used_bytes;                   /* paused: handled already, at the front of rx */
    size_t waiting_bytes;                /* paused: these, and whole inputs behind them */
    struct bytes_buffer waiting_acks;    /* of struct waiting_ack, oldest first */
    uint32_t incomplete;                 /* inputs of QoS 2 that are acknowledged, and PUBREL is due */
    struct bytes_buffer waiting_completes;       /* of packet ids: inputs of QoS 2 that the broker may forget when their outputs are released */
    uint32_t settled, failed;            /* publications to report */
    uint32_t messages;                   /* of this turn */
    struct pace pace;                    /* of reading */
    uint64_t read_ms, sent_ms;           /* loop times of the last bytes */
    uint64_t taken_ns;                   /* when the packets at hand were taken up */
    uint64_t owed_ms;                    /* since when the broker owes an answer; 0: it owes none */
    uint64_t look_ms;                    /* for when the timer is set while up */
    uv_timer_t timer;
    uv_timer_t pace_timer;               /* runs while messages gather in the kernel */
    struct thread_task wake;
    bool is_awake;
    bool is_ending_turn;                 /* client_turn_end is about to tell what was settled */
};

static inline struct mqtt_client *client_of(struct connection *connection)
{
    return container_of(connection, struct mqtt_client, base);
}
static inline bool client_is_evicting(const struct mqtt_client *c)
{
    return c->eviction.phase == EVICTION_STAYING || c->eviction.phase == EVICTION_LEAVING;
}
static inline bool client_is_up(const struct mqtt_client *c)
{
    return c->phase == CLIENT_UP || c->phase == CLIENT_EMPTYING;
}
/* As many inputs are taken and known to the broker as can be told apart, see once.h. */
static inline bool client_has_many(const struct mqtt_client *c)
{
    return c->once.rows > 0 && c->unacked + c->incomplete >= ONCE_INPUTS_MAX;
}
/* SUBSCRIBE or UNSUBSCRIBE wait for their answers. */
static inline bool client_is_asking(const struct mqtt_client *c)
{
    return c->is_subscribing || c->is_unsubscribing;
}
static inline uint64_t client_now_ms(const struct mqtt_client *c)
{
    return uv_now(&c->base.options.thread->loop);
}

/* ---- client.c ---- */
bool client_is_full(const struct connection *connection);
/* So many inputs wait that nothing more is read. Never while an answer is needed: it stands behind whatever else the broker has sent. Inputs of QoS 0
 * are dropped then; of the others there are `inflight`, or what a broker sends that does not mind it. */
bool client_is_deaf(const struct mqtt_client *c);
/* The connection is over and on_ended says so; while closing it is the end of the close. */
void client_end(struct mqtt_client *c, enum connection_end end, const char *why);
bool client_try_other_version(struct mqtt_client *c);    /* the broker has refused this one. True: the next attempt is under way */
bool client_evict(struct mqtt_client *c);                /* CONNACK says that the session is there. True: this connection is only the first of two */
void client_finish(struct mqtt_client *c);
void client_ping(struct mqtt_client *c);                    /* written, not yet sent */
void client_release(void *self, uint16_t id);            /* PUBREL of an output */
void client_on_done(struct mqtt_client *c, uint64_t position);
void client_on_released(struct mqtt_client *c, uint16_t id);             /* PUBREL of an input */
void client_watch(struct mqtt_client *c);                /* up: sets the timer to the next ping or missing answer */
/* After packets were handled: outputs and acknowledgements leave in one write, and what happened is told. */
void client_turn_end(struct mqtt_client *c);
void client_close_step(struct mqtt_client *c);
void client_set_pace(struct mqtt_client *c);             /* does what c->pace says now */

void client_drain_answered(struct mqtt_client *c);       /* PINGRESP */
void client_known_answered(struct mqtt_client *c);

void client_wake(struct mqtt_client *c);

/* ---- client_read.c ---- */
void client_on_bytes(void *self, struct bytes bytes);    /* tcp_link_events.on_bytes */
void client_take_rest(struct mqtt_client *c);            /* the sinks have room again */
