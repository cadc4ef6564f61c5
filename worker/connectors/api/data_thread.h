/* A data thread runs one libuv loop. Other threads communicate with it only through its mailbox.
 *
 * The thread also limits concurrent connection attempts. Brokers have a short accept queue, so a thousand
 * simultaneous attempts would take longer than queued ones. */
#pragma once

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "common/base/list.h"
#include "common/base/rng.h"
#include "common/net/mailbox.h"

struct thread_task { /* A message between threads. The receiving loop calls `run` once. */
    struct mailbox_item item;
    void (*run)(struct thread_task *task);
};
/* The on_item callback for mailboxes that carry a struct thread_task. */
void thread_task_run(void *self, struct mailbox_item *item);

#define DATA_THREAD_CONNECTS_MAX 16u /* Keeps several workers together below a typical accept queue of 100. */

#define SYNC_SLOW_MS 1000u /* Health reports a batch of syncs that takes this long. */
#define SYNC_SLOW_HOLD_MS 10000u

/* Mosquitto drops packets once 1,000 wait for a socket, even if the client's window allows more. */
struct impatient_source {
    struct list node; /* The owner calls list_init, and removes it before it drops `link`. */
    const struct net_stream *link;
};

struct sync_batch { /* See worker/replication/sync_batch.h. All times are loop times. */
    uv_idle_t idle;
    struct list tasks;
    uint64_t opened_ms;
    size_t bytes; /* The size of the tasks at the end of the previous loop iteration. */
    uint64_t duration_ms; /* The time for which the previous batch waited for the disk. */
    /* The longest duration in a series of batches that took at least SYNC_SLOW_MS. The series ends at slow_until_ms,
     * after SYNC_SLOW_HOLD_MS without such a batch. */
    uint64_t slow_ms, slow_until_ms;
    struct list sources; /* The connections that lose inputs if they are not read, as struct impatient_source. */
    void (*announce)(void *self); /* Makes the worker send timed_sync_withdrawals to the coordinators now. */
    void *self;
};

struct data_thread {
    uv_loop_t loop;
    uv_thread_t id;
    struct mailbox *mailbox;
    struct rng rng; /* Source of jitter. Data thread only. */
    const char *spill_dir; /* Directory for spill_push, or NULL. Borrowed, and set before the first task is posted. */
    struct send_windows *send_windows; /* See send_window.h. Borrowed, and set before the first task is posted. */
    bool watches_drops; /* See source_ops.drops_topic. Set before the first task is posted. */
    uint32_t sync_interval_ms; /* The delay from a journal write to its sync. Set before the first task is posted. */
    struct sync_batch syncs;
    struct list connect_queue; /* List of struct connect_permit. */
    uint32_t connects; /* Connection attempts in progress. */
    uint32_t large_snapshots; /* Large snapshot transfers to standbys in progress. */
    struct list breakers; /* One circuit breaker per broker. See circuit_breaker.h. */
    struct list loaders; /* The MQTT loaders that other loads can join. */
    bool is_granting; /* Reentrancy guard, because on_granted may release or request a permit. */
    bool is_running;
};

/* Like uv_thread_create, but blocks all signals, so that only the control loop receives them. */
int thread_create_without_signals(uv_thread_t *id, uv_thread_cb run, void *arg);

/* Starts a thread, which the caller must free with data_thread_join. Returns ERR_IO on failure. */
MUST_CHECK int data_thread_start(struct data_thread **out);
/* Thread-safe. Takes ownership of the task. */
static inline void data_thread_post(struct data_thread *thread, struct thread_task *task)
{
    mailbox_post(thread->mailbox, &task->item);
}
/* Stops and frees the thread. All handles on its loop must already be closed. Blocks until the current loop iteration
 * ends. */
void data_thread_join(struct data_thread *thread);

/* Returns the timeout for uv_timer_start, which is at least 1 ms. libuv runs all due timers before it polls for I/O, so
 * a timer that rearms itself with a zero timeout would starve the loop. */
static inline uint64_t timer_wait_ms(uint64_t then_ms, uint64_t now_ms)
{
    return then_ms > now_ms ? then_ms - now_ms : 1;
}

/* Returns the time until the next multiple of period_ms. Timers that use it share one wake-up of their thread. */
static inline uint64_t timer_aligned_ms(uint64_t period_ms, uint64_t now_ms)
{
    return period_ms - now_ms % period_ms;
}

struct connect_permit { /* Permission for one connection attempt. Idle when zeroed. Data thread only. */
    struct list node;
    bool is_queued;
    bool is_granted;
    void (*on_granted)(struct connect_permit *permit);
};
/* Requests a permit. on_granted may run before this function returns. The caller must later call
 * connect_permit_release. */
void connect_permit_request(struct data_thread *thread, struct connect_permit *permit);
/* Releases the permit or cancels the request. Safe to call on an idle permit. */
void connect_permit_release(struct data_thread *thread, struct connect_permit *permit);
