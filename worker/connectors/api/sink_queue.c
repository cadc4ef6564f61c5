/* Connects a sink's outbox to the callbacks of its owner. */
#include "worker/connectors/api/sink_queue.h"

#include <stdlib.h>

#define FULL_BYTES (1u << 20)

static void on_wake(struct thread_task *task)
{
    struct sink_queue *queue = container_of(task, struct sink_queue, wake);
    bool is_last = queue->is_closed;
    queue->is_awake = is_last; /* Prevent further wake-ups while the sink is being freed. */
    if (!is_last) queue->ops->on_wake(queue);
    sink_queue_notify(queue);
    if (is_last) queue->ops->on_close(queue);
}

void sink_queue_init(struct sink_queue *queue, const struct connection_class *class,
                     const struct connection_options *options, const struct sink_queue_ops *ops)
{
    *queue = (struct sink_queue){
        .base = {.class = class, .outbox = &queue->outbox, .options = *options}, .ops = ops, .wake.run = on_wake};
}

void sink_queue_append(struct sink_queue *queue, const struct connection_publication *publication)
{
    outbox_append(&queue->outbox, publication);
    queue->was_full |= sink_queue_is_full(&queue->base);
}

bool sink_queue_is_full(const struct connection *connection)
{
    const struct sink_queue *queue = container_of(connection, const struct sink_queue, base);
    return queue->outbox.waiting > queue->ops->waiting_max || queue->outbox.waiting_bytes >= FULL_BYTES;
}

/* ---- Results ---- */

void sink_queue_deliver(struct sink_queue *queue, uint64_t position)
{
    outbox_done(&queue->outbox, position);
    queue->delivered++;
}

void sink_queue_reject(struct sink_queue *queue, uint64_t position, const char *reason)
{
    struct outbox_item item;
    outbox_get(&queue->outbox, position, &item);
    struct connection_publication publication = outbox_publication(&item);
    queue->base.options.events->on_refused(queue->base.options.self, &publication, reason);
    outbox_done(&queue->outbox, position);
    queue->rejected++;
}

void sink_queue_retry(struct sink_queue *queue, enum connection_end end, const char *reason)
{
    outbox_rewind(&queue->outbox);
    queue->was_full |= sink_queue_is_full(&queue->base);
    queue->base.options.events->on_ended(queue->base.options.self, end, reason);
}

void sink_queue_notify(struct sink_queue *queue)
{
    const struct connection_options *options = &queue->base.options;
    uint32_t delivered = queue->delivered, rejected = queue->rejected;
    queue->delivered = queue->rejected = 0;
    queue->base.settled = queue->outbox.settled;
    if (delivered + rejected > 0) options->events->on_settled(options->self, rejected);
    bool was_full = queue->was_full;
    queue->was_full = sink_queue_is_full(&queue->base);
    if (was_full && !queue->was_full) options->events->on_capacity(options->self);
}

/* ---- Lifecycle ---- */

void sink_queue_wake(struct sink_queue *queue)
{
    /* A lower limit can fill the queue without an append, and the owner may see that before the wake-up. */
    queue->was_full |= sink_queue_is_full(&queue->base);
    if (queue->is_awake) return;
    queue->is_awake = true;
    data_thread_post(queue->base.options.thread, &queue->wake);
}

void sink_queue_close(struct sink_queue *queue)
{
    queue->is_closed = true;
    sink_queue_wake(queue);
}

void sink_queue_free(struct sink_queue *queue, void *sink)
{
    struct connection_options options = queue->base.options;
    outbox_close(&queue->outbox, options.events, options.self);
    free(sink);
    options.events->on_closed(options.self);
}
