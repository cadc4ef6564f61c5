/* Tests when an input is acknowledged if its output uses the same connection. */
#include "tests/unit/test.h"
#include "worker/runtime/input/acks.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/runner_data.h"
#include "worker/runtime/sessions/channel.h"

static uint32_t acks;

static void count_ack(struct connection *connection UNUSED, uint64_t ack UNUSED)
{
    acks++;
}

static void flush(struct connection *connection UNUSED)
{
}

TEST(ack_waits_for_its_output_unless_the_sink_orders_them)
{
    for (uint32_t orders_acks = 0; orders_acks <= 1; orders_acks++) {
        struct connection_class class = {.source = &(struct source_ops){.ack = count_ack},
                                         .sink = &(struct sink_ops){.flush = flush, .orders_acks = orders_acks}};
        struct channel_data data = {.connection = &(struct connection){0}, .published = 1, .published_for = 1};
        struct channel channel = {.class = &class, .data = &data};
        struct runner runner = {
            .channels = (struct channel *[]){&channel}, .channels_count = 1, .data = &(struct runner_data){.cause = 1}};
        channel.runner = &runner;
        acks = 0;
        channel_acknowledge(&channel, 7);
        runner_release_acks(&runner);
        CHECK_INT(acks, orders_acks);
        data.settled = 1;
        runner_release_acks(&runner);
        CHECK_INT(acks, 1);
        channel_drop_acks(&channel);
    }
}

TEST(inputs_without_an_ack_share_a_record_that_waits_for_all_their_outputs)
{
    struct connection_class class = {.source = &(struct source_ops){.ack = count_ack},
                                     .sink = &(struct sink_ops){.flush = flush}};
    struct channel_data data = {.connection = &(struct connection){0}, .published = 1, .published_for = 1};
    struct channel channel = {.class = &class, .data = &data};
    struct runner runner = {
        .channels = (struct channel *[]){&channel}, .channels_count = 1, .data = &(struct runner_data){.cause = 1}};
    channel.runner = &runner;
    channel_acknowledge(&channel, ACK_NONE);
    size_t record_bytes = data.waiting_acks.length;
    runner.data->cause = 2; /* The second input has no output. */
    channel_acknowledge(&channel, ACK_NONE);
    runner_release_acks(&runner);
    CHECK(record_bytes > 0 && data.waiting_acks.length == record_bytes);
    data.settled = 1;
    runner_release_acks(&runner);
    CHECK_INT(data.waiting_acks.length, 0);
    channel_drop_acks(&channel);
}
