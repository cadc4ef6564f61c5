/* Tests the rules that end a group, against a simulated broker with a window. */
#include "worker/replication/commit_group.h"

#include "tests/unit/test.h"

struct scene {
    struct commit_group group;
    struct source_window window;
    uint64_t now_ms, opened_ms;
    uint32_t groups, timeouts, inputs;
};

static void end_group(struct scene *s)
{
    commit_group_end(&s->group);
    s->window.unacked = 0;
    s->groups++;
}

/* The broker sends one input every `every_ms` unless its window is full. A commit takes no time. */
static void run(struct scene *s, uint32_t broker_window, uint64_t every_ms, uint64_t duration_ms)
{
    s->groups = s->timeouts = s->inputs = 0;
    for (uint64_t end_ms = s->now_ms + duration_ms; s->now_ms < end_ms; s->now_ms++) {
        if (s->now_ms % every_ms == 0 && s->window.unacked < broker_window) {
            if (s->group.inputs == 0) s->opened_ms = s->now_ms;
            commit_group_add_input(&s->group, &s->window, s->now_ms);
            s->inputs++;
        }
        if (commit_group_is_due(&s->group, false)) {
            end_group(s);
        } else if (s->group.inputs > 0 && s->now_ms >= s->opened_ms + COMMIT_GROUP_MS) {
            commit_group_on_timeout(&s->group, s->now_ms);
            end_group(s);
            s->timeouts++;
        }
    }
}

TEST(a_waiting_action_or_a_large_record_ends_a_group)
{
    struct commit_group group = {.bytes = COMMIT_GROUP_BYTES - 1};
    CHECK(!commit_group_is_due(&group, false));
    group.bytes++;
    CHECK(commit_group_is_due(&group, false));
    commit_group_end(&group);
    group.is_urgent = true;
    CHECK(commit_group_is_due(&group, false));
    commit_group_end(&group);
    CHECK(!commit_group_is_due(&group, false));
}

TEST(many_rows_end_a_group_before_they_stop_the_inputs)
{
    struct commit_group group = {.outputs = COMMIT_GROUP_OUTPUTS - 1};
    CHECK(!commit_group_is_due(&group, true));
    group.outputs++;
    CHECK(commit_group_is_due(&group, true));
    commit_group_end(&group);
    CHECK(!commit_group_is_due(&group, true));
}

TEST(a_row_ends_the_group_of_a_source_with_a_narrow_window)
{
    struct commit_group group = {.has_narrow_source = true};
    CHECK(!commit_group_is_due(&group, true));
    group.outputs++;
    CHECK(commit_group_is_due(&group, true));
}

TEST(only_inputs_with_acknowledgements_hasten_a_sync)
{
    struct commit_group group = {0};
    struct source_window window = {0};
    for (uint32_t i = 0; i < COMMIT_GROUP_INPUTS; i++) commit_group_add_input(&group, NULL, 0);
    CHECK(commit_group_is_due(&group, false) && !commit_group_is_due(&group, true));
    for (uint32_t i = 0; i < COMMIT_GROUP_INPUTS; i++) commit_group_add_input(&group, &window, 0);
    CHECK(commit_group_is_due(&group, true));
}

TEST(a_window_counts_as_full_only_at_its_peak)
{
    struct source_window window = {.unacked = COMMIT_GROUP_INPUTS, .peak = COMMIT_GROUP_INPUTS};
    source_window_on_synced(&window, 1);
    window.unacked = window.peak = 20;
    source_window_on_synced(&window, 10);
    window.unacked--;
    source_window_on_synced(&window, 100);
    CHECK(window.full_ms == 10);
}

static uint64_t commit(struct source_window *window, uint32_t inputs, uint64_t now_ms)
{
    struct commit_group group = {0};
    for (uint32_t i = 0; i < inputs; i++) commit_group_add_input(&group, window, now_ms);
    window->released = window->unacked;
    window->unacked = 0;
    return source_window_on_committed(window, false, now_ms);
}

TEST(only_a_window_that_stays_full_reports_its_commit_time)
{
    struct source_window limited = {0}, steady = {0}, growing = {0};
    CHECK(commit(&limited, 20, 0) + commit(&limited, 20, 100) + commit(&limited, 0, 150) == 0);
    CHECK_INT(commit(&limited, 20, 200), 100);
    for (uint32_t i = 0; i < 30; i++) {
        CHECK_INT(commit(&steady, 50 - (i % 3 == 2), i * 100), 0);
        CHECK_INT(commit(&growing, 50 + i, i * 100), 0);
    }
}

TEST(a_narrow_window_is_also_full_if_it_is_spread_over_commits)
{
    struct source_window limited = {.peak = 20}, calm = {.peak = 20};
    uint64_t commit_ms = 0;
    for (uint32_t i = 0; i < 14; i++) {
        limited.released = i % 2 == 0 ? 7 : 13;
        calm.released = 6;
        commit_ms += source_window_on_committed(&limited, true, i * 20);
        CHECK_INT(source_window_on_committed(&calm, true, i * 20), 0);
    }
    CHECK_INT(commit_ms, 20);
}

TEST(groups_have_16_inputs_if_the_window_allows_it)
{
    struct scene s = {0};
    run(&s, 20, 2, 3200);
    CHECK_INT(s.inputs, 1600);
    CHECK_INT(s.groups, 100);
    CHECK_INT(s.timeouts, 0);
}

TEST(a_small_window_causes_one_timeout_per_period)
{
    for (uint32_t window = 1; window < COMMIT_GROUP_INPUTS; window++) {
        struct scene s = {0};
        run(&s, window, 1, 63000); /* Periods of 1, 2, 4, 8, 16 and 32 s. */
        CHECK_INT(s.timeouts, 6);
        CHECK(s.inputs >= 63000 - 6 * COMMIT_GROUP_MS);
        CHECK(s.groups <= s.inputs / window + 1);
        run(&s, window, 1, 600000);
        CHECK_INT(s.timeouts, 10);
    }
}

TEST(a_gap_in_fast_traffic_does_not_shrink_the_groups)
{
    struct scene s = {0};
    run(&s, 20, 1, 17);
    run(&s, 0, 1, 100);
    CHECK_INT(s.timeouts, 1);
    run(&s, 20, 1, 800);
    CHECK_INT(s.groups, 50);
}

TEST(groups_grow_again_after_slow_traffic)
{
    struct scene s = {0};
    run(&s, 20, 100, 500);
    CHECK_INT(s.timeouts, 1);
    run(&s, 20, 1, 1000);
    run(&s, 20, 1, 1600);
    CHECK_INT(s.groups, 100);
}

TEST(a_broker_that_exceeds_its_window_once_is_slowed_for_one_period)
{
    struct scene s = {.group = {.limited_until_ms = 60000, .limited_ms = 60000}};
    commit_group_on_connected(&s.group, &s.window);
    for (int i = 0; i < 1000; i++) commit_group_add_input(&s.group, &s.window, 0);
    run(&s, 5, 1, 1200);
    run(&s, 5, 1, 1000);
    CHECK_INT(s.timeouts, 0);
    CHECK_INT(s.inputs, 1000);
}

TEST(each_source_has_its_own_window)
{
    struct commit_group group = {0};
    struct source_window small = {0}, large = {0};
    commit_group_add_input(&group, &small, 0);
    for (int i = 0; i < 10; i++) commit_group_add_input(&group, &large, 0);
    commit_group_on_timeout(&group, COMMIT_GROUP_MS);
    commit_group_end(&group);
    small.unacked = large.unacked = 0;
    commit_group_add_input(&group, &large, 60);
    CHECK(!commit_group_is_due(&group, false));
    commit_group_add_input(&group, &small, 60);
    CHECK(commit_group_is_due(&group, false));
}

TEST(inputs_without_acknowledgements_start_no_limited_period)
{
    struct commit_group group = {0};
    commit_group_add_input(&group, NULL, 0);
    commit_group_on_timeout(&group, COMMIT_GROUP_MS);
    CHECK_INT(group.limited_ms, 0);
}
