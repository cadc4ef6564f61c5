/* Tests when a state is reported and put on hold for lack of memory. */
#include "worker/runtime/health/memory_hold.h"

#include "tests/unit/test.h"

#define MIB (UINT64_C(1) << 20)

struct scene {
    struct memory_totals others; /* Without the observed pipeline. */
    struct pipeline_footprint own;
    uint64_t snapshot_percent;
    bool is_behind, is_expiring;
    uint64_t lasting_mib; /* The part of an expiring state that has no timers. */
    struct memory_hold hold;
};

static struct memory_totals totals_of(const struct scene *s)
{
    struct memory_totals totals = s->others;
    totals.state_bytes += s->own.state_bytes;
    totals.snapshot_bytes += s->own.snapshot_bytes;
    return totals;
}

/* Returns true if the pipeline is held at this size. */
static bool resize(struct scene *s, uint64_t mib)
{
    s->own.charged_bytes = s->own.state_bytes = mib * MIB;
    s->own.snapshot_bytes = mib * MIB / 100 * s->snapshot_percent;
    s->own.expiring_bytes = s->is_expiring ? (mib - s->lasting_mib) * MIB : 0;
    s->hold = memory_hold_next(s->hold, totals_of(s), s->own, s->is_behind);
    return s->hold.is_held;
}

/* Returns the size at which the hold starts. */
static int64_t grow(struct scene *s)
{
    uint64_t mib = 0;
    while (mib < 2000 && !resize(s, mib)) mib++;
    return (int64_t)mib;
}

TEST(a_growing_state_is_held_by_the_need_of_its_restart)
{
    CHECK_INT(grow(&(struct scene){.others.limit_bytes = 1000 * MIB, .snapshot_percent = 90}), 490);
    CHECK_INT(grow(&(struct scene){.others.limit_bytes = 1000 * MIB, .snapshot_percent = 40}), 665);
    CHECK_INT(grow(&(struct scene){.snapshot_percent = 90}), 2000);
}

TEST(a_state_with_timers_runs_on_to_three_quarters)
{
    CHECK_INT(grow(&(struct scene){.others.limit_bytes = 1000 * MIB, .snapshot_percent = 90, .is_expiring = true}),
              738);
}

TEST(a_window_beside_a_steady_operator_is_not_held_for_the_state_of_others)
{
    struct scene s = {.others = {.limit_bytes = 1000 * MIB, .state_bytes = 500 * MIB, .snapshot_bytes = 500 * MIB},
                      .is_expiring = true,
                      .lasting_mib = 10};
    for (uint64_t i = 0; i < 100; i++) CHECK(!resize(&s, 10 + i % 20));
    s.lasting_mib = 11;
    CHECK(resize(&s, 11));
}

TEST(states_that_are_not_loaded_yet_keep_their_memory)
{
    struct scene s = {.others = {.limit_bytes = 1000 * MIB, .reserved_bytes = 600 * MIB}, .snapshot_percent = 100};
    CHECK_INT(grow(&s), 166);
}

TEST(small_and_steady_states_run_beyond_the_limit)
{
    struct scene s = {.others = {.limit_bytes = 1000 * MIB, .state_bytes = 990 * MIB}};
    for (uint64_t mib = 0; mib < 5; mib++) CHECK(!resize(&s, mib) && !memory_is_warned(totals_of(&s), s.own));
    CHECK(!resize(&s, 100) && !resize(&s, 102) && !resize(&s, 99) && memory_is_warned(totals_of(&s), s.own));
    CHECK(resize(&s, 103));
}

TEST(a_restart_gives_a_held_state_almost_no_further_memory)
{
    struct scene s = {.others.limit_bytes = 1000 * MIB, .snapshot_percent = 90, .is_behind = true};
    CHECK(!resize(&s, 490) && resize(&s, 491));
}

TEST(the_warning_comes_long_before_the_hold)
{
    struct scene s = {.others.limit_bytes = 1000 * MIB, .snapshot_percent = 100};
    CHECK(!resize(&s, 335) && !memory_is_warned(totals_of(&s), s.own));
    CHECK(!resize(&s, 345) && memory_is_warned(totals_of(&s), s.own));
}

TEST(a_hold_ends_only_with_clearly_more_memory)
{
    struct scene s = {.others.limit_bytes = 1000 * MIB, .snapshot_percent = 90};
    uint64_t mib = (uint64_t)grow(&s);
    s.others.limit_bytes = 1040 * MIB;
    CHECK(resize(&s, mib));
    s.others.limit_bytes = 1070 * MIB;
    CHECK(!resize(&s, mib));
}
