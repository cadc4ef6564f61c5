/* Tests the detection of a stalled disk. */
#include "raft/stall.h"

#include "tests/unit/test.h"

#define TICK_MS 50u

struct node {
    struct stall stall;
    struct stall_sample sample;
    uint64_t now_ms;
};

static void run_ms(struct node *n, uint64_t ms)
{
    stall_update(&n->stall, n->sample, n->now_ms);
    for (uint64_t until_ms = n->now_ms + ms; n->now_ms < until_ms;)
        stall_update(&n->stall, n->sample, n->now_ms += TICK_MS);
}

static struct node idle_node(void)
{
    struct node n = {.sample = {.can_others_commit = true}, .now_ms = 1000000};
    run_ms(&n, 0);
    return n;
}

static void begin_write(struct node *n)
{
    n->sample.last_index++;
    n->sample.is_writing = true;
    run_ms(n, 0);
}

static void commit(struct node *n)
{
    stall_record_commit(&n->stall, n->sample.last_index);
}

static void end_write(struct node *n)
{
    n->sample.stored_index = n->sample.last_index;
    n->sample.is_writing = false;
    stall_record_write(&n->stall, n->now_ms);
    run_ms(n, 0);
}

static struct node withdrawn_node(void)
{
    struct node n = idle_node();
    begin_write(&n);
    commit(&n);
    run_ms(&n, STALL_MS + TICK_MS);
    INVARIANT(n.stall.is_withdrawn);
    return n;
}

TEST(a_node_withdraws_after_five_seconds_plus_twice_the_commit_time)
{
    for (uint64_t commit_ms = 0; commit_ms <= 7000; commit_ms += 3500) {
        struct node n = idle_node();
        begin_write(&n);
        run_ms(&n, commit_ms);
        commit(&n);
        run_ms(&n, 5000 + 2 * commit_ms);
        CHECK(!n.stall.is_withdrawn && !stall_should_report(&n.stall));
        run_ms(&n, TICK_MS);
        CHECK(n.stall.is_withdrawn && stall_should_report(&n.stall));
    }
}

TEST(a_hung_write_that_is_not_committed_is_only_reported)
{
    struct node n = idle_node();
    begin_write(&n);
    run_ms(&n, STALL_REPORT_MS - TICK_MS);
    CHECK(!stall_should_report(&n.stall));
    run_ms(&n, 3600000);
    CHECK(stall_should_report(&n.stall));
    CHECK_INT(n.stall.phase, STALL_NONE);
    end_write(&n);
    CHECK(!stall_should_report(&n.stall));
}

TEST(a_follower_that_catches_up_or_installs_a_snapshot_is_not_stalled)
{
    struct node n = idle_node();
    stall_record_commit(&n.stall, 1000);
    run_ms(&n, 60000);
    for (int i = 0; i < 100; i++) {
        begin_write(&n);
        run_ms(&n, 4000);
        CHECK(!stall_should_report(&n.stall));
        end_write(&n);
    }
}

TEST(a_pause_of_the_process_does_not_count_against_the_disk)
{
    struct node n = idle_node();
    begin_write(&n);
    commit(&n);
    run_ms(&n, TICK_MS);
    n.now_ms += 600000;
    run_ms(&n, TICK_MS);
    CHECK(!stall_should_report(&n.stall));
}

TEST(a_stalled_node_takes_part_only_while_the_majority_needs_it)
{
    struct node n = withdrawn_node();
    n.sample.can_others_commit = false;
    begin_write(&n);
    run_ms(&n, 600000);
    CHECK(!n.stall.is_withdrawn);
    CHECK_INT(n.stall.phase, STALL_OVERDUE);
    n.sample.can_others_commit = true;
    run_ms(&n, 0);
    CHECK(n.stall.is_withdrawn);
}

TEST(a_stall_ends_after_a_timely_write_or_an_idle_time_or_for_the_majority)
{
    struct node n = withdrawn_node();
    end_write(&n);
    run_ms(&n, STALL_MS);
    CHECK(!n.stall.is_withdrawn);
    CHECK_INT(n.stall.phase, STALL_RECOVERING);
    struct node busy = n, idle = n, needed = n;
    begin_write(&busy);
    end_write(&busy);
    CHECK_INT(busy.stall.phase, STALL_NONE);
    run_ms(&idle, TICK_MS);
    CHECK_INT(idle.stall.phase, STALL_NONE);
    needed.sample.can_others_commit = false;
    run_ms(&needed, 0);
    CHECK_INT(needed.stall.phase, STALL_NONE);
}

TEST(the_time_of_a_withdrawal_does_not_count_as_commit_time)
{
    struct node n = withdrawn_node();
    begin_write(&n);
    run_ms(&n, 600000);
    end_write(&n);
    begin_write(&n);
    commit(&n);
    run_ms(&n, STALL_MS + TICK_MS);
    CHECK(n.stall.is_withdrawn);
}

TEST(an_entry_that_is_removed_does_not_count_as_a_slow_commit)
{
    struct node n = idle_node();
    n.sample.last_index = 10;
    end_write(&n);
    n.sample.last_index = 1;
    commit(&n);
    end_write(&n);
    run_ms(&n, 600000);
    begin_write(&n);
    commit(&n);
    run_ms(&n, STALL_MS + TICK_MS);
    CHECK(n.stall.is_withdrawn);
}
