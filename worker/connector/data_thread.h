/* A data thread: one libuv loop, a mailbox as its only door, and the turn-taking of connection attempts (a broker's listen backlog
 * is short: a thousand connects at once take longer than one after the other). */
#pragma once

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "common/base/list.h"
#include "common/base/rng.h"
#include "common/net/mailbox.h"

struct thread_task {                     /* a message between threads: run is called once, on the receiving loop */
    struct mailbox_item item;
    void (*run)(struct thread_task *task);
};
/* on_item of every mailbox of this folder. */
void thread_task_run(void *self, struct mailbox_item *item);

#define DATA_THREAD_CONNECTS_MAX 16u     /* of a few workers together fewer than the 100 that a broker lets wait */

struct data_thread {
    uv_loop_t loop;
    uv_thread_t id;
    struct mailbox *mailbox;
    struct rng rng;                      /* jitter; data thread only */
    struct list connect_queue;           /* of struct connect_turn */
    uint32_t connects;                   /* attempts under way */
    uint32_t large_copies;               /* of states, for standbys: under way */
    struct list gates;                   /* of brokers: see broker_gate.h */
    bool is_giving;                      /* turns: on_turn may end or request one */
    bool is_running;
};

/* The caller owns *out. */
MUST_CHECK int data_thread_start(struct data_thread **out);
static inline void data_thread_post(struct data_thread *thread, struct thread_task *task)  /* any thread; takes task */
{
    mailbox_post(thread->mailbox, &task->item);
}
/* Everything on the loop must be closed. Waits for the thread to end, which takes no longer than its current turn. */
void data_thread_join(struct data_thread *thread);

/* From now until then, for uv_timer_start: at least 1. libuv runs timers until none is due, before it reads anything: one that is due at once, armed
 * by its own callback, would be all that the thread does. */
static inline uint64_t timer_wait_ms(uint64_t then_ms, uint64_t now_ms)
{
    return then_ms > now_ms ? then_ms - now_ms : 1;
}

struct connect_turn {                    /* zeroed is idle; data thread only */
    struct list node;
    bool is_queued;
    bool is_held;
    void (*on_turn)(struct connect_turn *turn);
};
/* on_turn runs now or later; then connect_turn_end must follow. */
void connect_turn_request(struct data_thread *thread, struct connect_turn *turn);
void connect_turn_end(struct data_thread *thread, struct connect_turn *turn);              /* also cancels; idle is fine */
