/* What a kernel gives to a process, on virtual time: a loop to be called from, ports, and byte streams. sim_net makes common/net of it, and
 * sim_uv the part of libuv that raft/ and workers use.
 *
 * A stream is TCP: nothing of it is lost or overtakes. What is cut arrives when it is healed; what a stopped process is sent waits for it, and
 * a connection to it opens all the same, because kernels do that; the streams of a dead process end. */
#pragma once

#include "common/net/internal.h"
#include "tests/sim/sim_internal.h"

struct virtual_loop {
    struct net_loop loop;                /* as common/net sees it; its `uv` is what users of libuv see */
    struct list node;                    /* of all loops of the simulation */
    struct sim_actor *actor;
    struct list calls;                   /* struct wire_call, to be made */
    struct list prepares;                /* struct wire_prepare */
    bool has_turn;                       /* an event for the tasks is scheduled */
    bool is_dead;
};

struct virtual_loop *wire_loop_new(void);                            /* of the actor that was entered last */
void wire_loop_free(struct virtual_loop *loop);                      /* when the simulation ends */
struct virtual_loop *wire_loop_of(const uv_loop_t *loop);
/* Before anything of the product is called from outside, and after it. */
void wire_enter(struct virtual_loop *loop);
void wire_leave(void);

/* ---- calls at a time ---- */
struct wire_call {
    struct list node;
    struct virtual_loop *loop;
    void (*run)(void *arg);              /* NULL: made, or taken back; its event frees it */
    void *arg;
    bool is_timer;                       /* of a dead process only what is due comes; everything else that is under way ends */
};
struct wire_call *wire_call(struct virtual_loop *loop, uint64_t after_ms, bool is_timer, void (*run)(void *arg), void *arg);
void wire_take_back(struct wire_call **call);
/* Of a dead process: makes the next call; false: there is none. */
bool wire_end_one(struct virtual_loop *loop);
void wire_end_first_timer(struct virtual_loop *loop);                /* the one that was set first, though it is not due */

/* ---- what happens at the end of each turn of a loop ---- */
struct wire_prepare {
    struct list node;
    void (*run)(void *arg);
    void *arg;
};

/* ---- streams ---- */
struct wire_events {                     /* of one end */
    void (*on_data)(void *self, struct bytes data);
    void (*on_end)(void *self);          /* the last that it hears */
    bool (*is_reading)(const void *self);
};
struct wire_stream {                     /* one end; kept until the simulation ends, so that late events find it */
    uint32_t at;                         /* in the list of all */
    struct sim_actor *actor;
    uint32_t life;
    struct wire_stream *peer;
    const struct wire_events *events;    /* NULL: not accepted yet */
    void *self;
    uint32_t patience_ms;                /* given up when what it sends arrives nowhere for so long; 0: never */
    struct list incoming;
    uint64_t last_arrival_ms;
    bool has_event;                      /* one is scheduled for `incoming` */
    bool is_over;                        /* this end is gone: what comes is thrown away */
    bool has_said_end;
};
void wire_attach(struct wire_stream *stream, const struct wire_events *events, void *self);
/* To the other end; what is written in the same millisecond travels together. */
void wire_send(struct wire_stream *stream, const void *data, size_t length, bool is_end);
void wire_close(struct wire_stream *stream);
void wire_reset(const struct sim_actor *a, const struct sim_actor *b);           /* all streams between them */
bool wire_is_stuck(const struct wire_stream *stream);                /* what it sent waits for a cut network */
struct wire_stream *wire_stream_at(int at);
#define WIRE_FIRST_FD (1 << 24)          /* for uv_tcp_open: this and `at` stand for a stream */

struct wire_port {
    struct list node;
    struct virtual_loop *loop;
    uint16_t port;
    void (*on_accept)(void *self, struct wire_stream *stream);
    void *self;
};
void wire_listen(struct wire_port *port, struct virtual_loop *loop, uint16_t number, void (*on_accept)(void *self, struct wire_stream *stream), void *self);

/* stream NULL: refused. */
typedef void (*wire_dialled_fn)(void *self, struct wire_stream *stream);
struct wire_dial *wire_dial(struct virtual_loop *loop, struct sim_actor *to, uint16_t port, wire_dialled_fn on_done, void *self);
void wire_give_up(struct wire_dial *dial);                           /* on_done never comes */

struct sim_actor *wire_actor(const char *name);                      /* NULL: there is none */
struct sim *wire_sim(void);
/* The process of an actor is gone: nothing leaves it any more, and its streams end. */
void wire_kill(struct sim_actor *actor);
void wire_begin(struct sim *sim);
void wire_end(void);
