/* Tests the backpressure notifications of a sink's queue. */
#include "worker/connectors/api/sink_queue.h"

#include "tests/unit/test.h"

static void on_settled(void *self UNUSED, uint32_t failed UNUSED)
{
}

static void on_capacity(void *count)
{
    ++*(unsigned *)count;
}

TEST(queue_that_a_lower_limit_has_filled_reports_its_capacity)
{
    unsigned capacity_reports = 0;
    struct connection_events events = {.on_settled = on_settled, .on_capacity = on_capacity};
    struct sink_queue_ops ops = {.waiting_max = 10};
    struct sink_queue queue;
    struct outbox_item item;
    sink_queue_init(&queue, NULL, &(struct connection_options){.events = &events, .self = &capacity_reports}, &ops);
    queue.is_awake = true; /* No data thread runs the wake-ups. */
    for (int i = 0; i < 5; i++) sink_queue_append(&queue, &(struct connection_publication){0});
    ops.waiting_max = 2;
    sink_queue_wake(&queue);
    CHECK(sink_queue_is_full(&queue.base));
    while (outbox_peek(&queue.outbox, &item)) {
        outbox_sent(&queue.outbox);
        sink_queue_deliver(&queue, item.position);
    }
    sink_queue_notify(&queue);
    CHECK_INT(capacity_reports, 1);
    outbox_close(&queue.outbox, &events, NULL);
}
