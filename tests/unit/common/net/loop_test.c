/* Tests the event loop: timers, deferred calls, signals and mailboxes. */
#include "common/net/loop.h"
#include "tests/unit/test.h"

#include <signal.h>

#include "common/base/mem.h"
#include "common/net/mailbox.h"

#include <stdlib.h>

struct trace {
    struct net_loop *loop;
    struct net_timer *timer;
    int calls;
    bool is_done;
};

static void count_and_stop(void *arg)
{
    struct trace *trace = arg;
    if (++trace->calls < 3) return;
    net_timer_stop(&trace->timer);
    trace->is_done = true;
}

TEST(a_timer_repeats_until_it_is_stopped_inside_its_callback)
{
    struct trace trace = {0};
    CHECK_INT(net_loop_open(&trace.loop, NULL), 0);
    trace.timer = net_timer_start(trace.loop, 1, 1, count_and_stop, &trace);
    CHECK_INT(net_loop_run_until(trace.loop, &trace.is_done, TEST_TIMEOUT_MS), 0);
    CHECK_INT(trace.calls, 3);
    CHECK(trace.timer == NULL);
    net_loop_run(trace.loop); /* Returns immediately because no timer is active. */
    net_loop_close(trace.loop);
}

static void count(void *arg)
{
    struct trace *trace = arg;
    trace->calls++;
}

static void defer_again(void *arg)
{
    struct trace *trace = arg;
    net_loop_defer(trace->loop, count, trace);
    trace->calls += 10;
}

TEST(deferred_calls_run_in_the_next_iteration)
{
    struct trace trace = {0};
    CHECK_INT(net_loop_open(&trace.loop, NULL), 0);
    net_loop_defer(trace.loop, defer_again, &trace);
    CHECK_INT(trace.calls, 0);
    uv_run(net_loop_uv(trace.loop), UV_RUN_NOWAIT);
    CHECK_INT(trace.calls, 10);
    net_loop_run(trace.loop);
    CHECK_INT(trace.calls, 11);
    net_loop_close(trace.loop);
}

TEST(run_until_times_out_if_the_flag_is_never_set)
{
    struct trace trace = {0};
    CHECK_INT(net_loop_open(&trace.loop, NULL), 0);
    CHECK_INT(net_loop_run_until(trace.loop, &trace.is_done, 10), ERR_TIMEOUT);
    net_loop_close(trace.loop);
}

static void set_done(void *arg)
{
    *(bool *)arg = true;
}
TEST(run_until_sees_a_flag_set_by_a_timer_before_blocking)
{
    struct trace trace = {0};
    bool is_late = false;
    CHECK_INT(net_loop_open(&trace.loop, NULL), 0);
    struct net_timer *late = net_timer_start(trace.loop, 10000, 0, set_done, &is_late);
    /* Let the loop finish its own startup work. */
    for (int i = 0; i < 10; i++) uv_run(net_loop_uv(trace.loop), UV_RUN_NOWAIT);
    struct net_timer *now = net_timer_start(trace.loop, 0, 0, set_done, &trace.is_done);
    CHECK_INT(net_loop_run_until(trace.loop, &trace.is_done, TEST_TIMEOUT_MS), 0);
    CHECK(!is_late);
    net_timer_stop(&now);
    net_timer_stop(&late);
    net_loop_close(trace.loop);
}

TEST(a_loop_with_a_running_timer_stops_and_closes)
{
    struct trace trace = {0};
    CHECK_INT(net_loop_open(&trace.loop, NULL), 0);
    trace.timer = net_timer_start(trace.loop, TEST_TIMEOUT_MS, TEST_TIMEOUT_MS, count, &trace);
    net_loop_stop(trace.loop);
    net_loop_run(trace.loop);
    CHECK_INT(trace.calls, 0);
    net_loop_close(trace.loop); /* Closing the loop also frees the timer. */
}

static void on_signal(void *arg, int number)
{
    struct trace *trace = arg;
    trace->calls = number;
    trace->is_done = true;
}

TEST(signals_arrive_on_the_loop)
{
    struct trace trace = {0};
    CHECK_INT(net_loop_open(&trace.loop, NULL), 0);
    net_loop_on_signal(trace.loop, on_signal, &trace);
    raise(SIGHUP);
    CHECK_INT(net_loop_run_until(trace.loop, &trace.is_done, TEST_TIMEOUT_MS), 0);
    CHECK_INT(trace.calls, SIGHUP);
    net_loop_close(trace.loop);
}

TEST(two_loops_can_coexist)
{
    struct net_loop *a, *b;
    CHECK_INT(net_loop_open(&a, NULL), 0);
    CHECK_INT(net_loop_open(&b, NULL), 0);
    net_loop_close(a);
    net_loop_close(b);
}

/* ---- Mailbox ---- */
#define POSTERS 3
#define POSTS 2000

struct message {
    struct mailbox_item item;
    int poster, number;
};
struct receiver {
    struct mailbox *mailbox;
    int next[POSTERS];
    int total, out_of_order;
    bool is_done, is_closed;
};
struct poster {
    struct receiver *receiver;
    int number;
};

static void on_item(void *self, struct mailbox_item *item)
{
    struct receiver *receiver = self;
    struct message *message = container_of(item, struct message, item);
    receiver->out_of_order += message->number != receiver->next[message->poster]++;
    receiver->is_done = ++receiver->total == POSTERS * POSTS;
    free(message);
}

static void run_poster(void *arg)
{
    struct poster *poster = arg;
    for (int i = 0; i < POSTS; i++) {
        struct message *message = mem_zalloc(sizeof *message);
        message->poster = poster->number;
        message->number = i;
        mailbox_post(poster->receiver->mailbox, &message->item);
    }
}

static void on_mailbox_closed(void *arg)
{
    *(bool *)arg = true;
}

TEST(mailbox_preserves_the_order_of_each_posting_thread)
{
    struct net_loop *loop;
    struct receiver receiver = {0};
    CHECK_INT(net_loop_open(&loop, NULL), 0);
    CHECK_INT(mailbox_open(&receiver.mailbox, net_loop_uv(loop), on_item, &receiver), 0);
    uv_thread_t threads[POSTERS];
    struct poster posters[POSTERS];
    for (int i = 0; i < POSTERS; i++) {
        posters[i] = (struct poster){.receiver = &receiver, .number = i};
        CHECK_INT(uv_thread_create(&threads[i], run_poster, &posters[i]), 0);
    }
    CHECK_INT(net_loop_run_until(loop, &receiver.is_done, TEST_TIMEOUT_MS), 0);
    for (int i = 0; i < POSTERS; i++) uv_thread_join(&threads[i]);
    CHECK_INT(receiver.total, POSTERS * POSTS);
    CHECK_INT(receiver.out_of_order, 0);
    struct message *last = mem_zalloc(sizeof *last);
    last->number = POSTS;
    mailbox_post(receiver.mailbox, &last->item);
    mailbox_close(receiver.mailbox, on_mailbox_closed, &receiver.is_closed);
    CHECK_INT(receiver.total, POSTERS * POSTS + 1); /* Closing the mailbox delivers the remaining items. */
    CHECK_INT(net_loop_run_until(loop, &receiver.is_closed, TEST_TIMEOUT_MS), 0);
    net_loop_close(loop);
}
