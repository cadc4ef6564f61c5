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
    CHECK_INT(net_loop_run_until(trace.loop, &trace.is_done, TEST_PATIENCE_MS), 0);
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
    CHECK_INT(net_loop_run_until(trace.loop, &trace.is_done, TEST_PATIENCE_MS), 0);
    CHECK(!is_late);
    net_timer_stop(&now);
    net_timer_stop(&late);
    net_loop_close(trace.loop);
}

TEST(a_loop_with_a_running_timer_stops_and_closes)
{
    struct trace trace = {0};
    CHECK_INT(net_loop_open(&trace.loop, NULL), 0);
    trace.timer = net_timer_start(trace.loop, TEST_PATIENCE_MS, TEST_PATIENCE_MS, count, &trace);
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
    CHECK_INT(net_loop_run_until(trace.loop, &trace.is_done, TEST_PATIENCE_MS), 0);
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

struct letter {
    struct mailbox_item item;
    int poster, number;
};
struct office {
    struct mailbox *mailbox;
    int next[POSTERS];
    int total, disorder;
    bool is_done, is_closed;
};
struct poster {
    struct office *office;
    int number;
};

static void on_item(void *self, struct mailbox_item *item)
{
    struct office *office = self;
    struct letter *letter = container_of(item, struct letter, item);
    office->disorder += letter->number != office->next[letter->poster]++;
    office->is_done = ++office->total == POSTERS * POSTS;
    free(letter);
}

static void run_poster(void *arg)
{
    struct poster *poster = arg;
    for (int i = 0; i < POSTS; i++) {
        struct letter *letter = mem_zalloc(sizeof *letter);
        letter->poster = poster->number;
        letter->number = i;
        mailbox_post(poster->office->mailbox, &letter->item);
    }
}

static void on_mailbox_closed(void *arg)
{
    *(bool *)arg = true;
}

TEST(mailbox_preserves_the_order_of_each_posting_thread)
{
    struct net_loop *loop;
    struct office office = {0};
    CHECK_INT(net_loop_open(&loop, NULL), 0);
    CHECK_INT(mailbox_open(&office.mailbox, net_loop_uv(loop), on_item, &office), 0);
    uv_thread_t threads[POSTERS];
    struct poster posters[POSTERS];
    for (int i = 0; i < POSTERS; i++) {
        posters[i] = (struct poster){ .office = &office, .number = i };
        CHECK_INT(uv_thread_create(&threads[i], run_poster, &posters[i]), 0);
    }
    CHECK_INT(net_loop_run_until(loop, &office.is_done, TEST_PATIENCE_MS), 0);
    for (int i = 0; i < POSTERS; i++) uv_thread_join(&threads[i]);
    CHECK_INT(office.total, POSTERS * POSTS);
    CHECK_INT(office.disorder, 0);
    struct letter *last = mem_zalloc(sizeof *last);
    last->number = POSTS;
    mailbox_post(office.mailbox, &last->item);
    mailbox_close(office.mailbox, on_mailbox_closed, &office.is_closed);
    CHECK_INT(office.total, POSTERS * POSTS + 1); /* Closing the mailbox delivers the remaining items. */
    CHECK_INT(net_loop_run_until(loop, &office.is_closed, TEST_PATIENCE_MS), 0);
    net_loop_close(loop);
}
