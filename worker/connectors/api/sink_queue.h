/* The protocol-independent part of a sink. It queues outputs, applies backpressure, reports results to the owner and
 * completes the close. A sink embeds the struct, and only sends outputs and classifies the results:
 *
 * - To send, take any number of outputs with outbox_peek and outbox_sent.
 * - Pass each final result to sink_queue_deliver or sink_queue_reject, in any order.
 * - After a temporary failure, call sink_queue_retry. The runtime reconnects with a backoff.
 *
 * All functions run on the data thread. */
#pragma once

#include "worker/connectors/api/outbox.h"

struct sink_queue;

struct sink_queue_ops {
    /* The number of unsent outputs above which the sink applies backpressure. A close has to send these. */
    uint32_t waiting_max;
    /* Runs after sink_queue_wake, outside any call from the owner, so it may invoke connection_events. */
    void (*on_wake)(struct sink_queue *queue);
    /* Runs once after sink_queue_close. Releases the sink's resources and then calls sink_queue_free, possibly later.
     */
    void (*on_close)(struct sink_queue *queue);
};

struct sink_queue {
    struct connection base;
    struct outbox outbox;
    /* The remaining fields are private. */
    const struct sink_queue_ops *ops;
    uint32_t delivered, rejected; /* Not yet reported through on_settled. */
    bool was_full;
    bool is_awake, is_closed;
    struct thread_task wake;
};

void sink_queue_init(struct sink_queue *queue, const struct connection_class *class,
                     const struct connection_options *options, const struct sink_queue_ops *ops);
void sink_queue_append(struct sink_queue *queue, const struct connection_publication *publication); /* Copies it. */
bool sink_queue_is_full(const struct connection *connection); /* Implements sink_ops.is_full. */

/* These settle the sent output at `position`. A rejected output becomes a dead letter. Follow them with
 * sink_queue_notify, or with sink_queue_wake inside a call from the owner. */
void sink_queue_deliver(struct sink_queue *queue, uint64_t position);
void sink_queue_reject(struct sink_queue *queue, uint64_t position, const char *reason);
/* Queues the unsettled outputs for resending and calls on_ended. Not allowed inside a call from the owner. */
void sink_queue_retry(struct sink_queue *queue, enum connection_end end, const char *reason);

void sink_queue_notify(struct sink_queue *queue); /* Calls on_settled and on_capacity if they are due. */
void sink_queue_wake(struct sink_queue *queue); /* Schedules ops->on_wake and sink_queue_notify. */

void sink_queue_close(struct sink_queue *queue); /* Schedules the last notification and ops->on_close. */
/* Reports the undelivered outputs, frees the allocation `sink` that contains the queue, and calls on_closed. */
void sink_queue_free(struct sink_queue *queue, void *sink);
