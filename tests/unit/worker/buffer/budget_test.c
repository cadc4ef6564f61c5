/* The disk budget on a virtual clock. Sizes are in MiB. */
#include "worker/buffer/budget.h"

#include "tests/unit/test.h"

#define MIB (INT64_C(1) << 20)
#define MINUTE_MS 60000u

struct disk {
    struct disk_budget budget;
    int64_t size, foreign, backlogs, states; /* In bytes. */
    uint64_t now_ms;
};

static struct disk disk_of(int64_t size)
{
    return (struct disk){.budget = DISK_BUDGET_INITIAL, .size = size * MIB, .now_ms = 12345};
}

/* The backlogs grow by `growth` per second, and are cut to the budget. Returns their size. */
static int64_t run(struct disk *d, uint64_t for_ms, int64_t growth)
{
    for (uint64_t end_ms = d->now_ms + for_ms; d->now_ms < end_ms; d->now_ms += 1000) {
        struct disk_sample sample = {.free = d->size - d->foreign - d->backlogs - d->states,
                                     .backlogs = d->backlogs,
                                     .journals = d->states,
                                     .states = d->states};
        disk_budget_update(&d->budget, sample, d->now_ms);
        d->backlogs += growth * MIB;
        if (d->backlogs <= d->budget.backlog_bytes) continue;
        d->backlogs = d->budget.backlog_bytes;
        d->budget.may_shrink = true;
    }
    return d->backlogs / MIB;
}

TEST(backlogs_take_the_disk_except_the_reserve)
{
    struct disk d = disk_of(9256);
    int64_t size = run(&d, 60 * MINUTE_MS, 10);
    CHECK(size >= 7990 && size <= 8010);
}

TEST(a_disk_smaller_than_the_reserve_still_holds_a_backlog)
{
    struct disk d = disk_of(200);
    CHECK_INT(run(&d, 20 * MINUTE_MS, 1), 64);
}

TEST(space_that_another_program_takes_costs_the_backlog_only_after_minutes)
{
    for (uint64_t before_ms = MINUTE_MS; before_ms < 20 * MINUTE_MS; before_ms += 37000) {
        struct disk d = disk_of(2000);
        d.backlogs = 1000 * MIB;
        CHECK_INT(run(&d, before_ms, 0), 1000);
        d.foreign = 1000 * MIB;
        CHECK_INT(run(&d, BUDGET_PATIENCE_MS - 1000, 0), 1000);
        int64_t size = run(&d, 2 * BUDGET_PATIENCE_MS, 0);
        CHECK(size > 600 && size < 700);
    }
}

TEST(repeated_short_losses_of_space_cost_nothing)
{
    struct disk d = disk_of(2000);
    d.backlogs = 1000 * MIB;
    for (int i = 0; i < 40; i++) {
        d.foreign = i % 2 * 1000 * MIB;
        CHECK_INT(run(&d, i % 2 == 1 ? 4 * MINUTE_MS : 3000, 0), 1000);
    }
}

TEST(a_growing_state_cuts_the_backlog_at_once)
{
    struct disk d = disk_of(2000);
    int64_t before = run(&d, 10 * MINUTE_MS, 10);
    d.states = 100 * MIB;
    CHECK(run(&d, 1000, 0) <= before - 200);
}

TEST(a_backlog_from_before_the_start_is_cut_only_once_it_grows)
{
    struct disk d = disk_of(1100);
    d.foreign = 1000 * MIB; /* The journal has not been replayed yet. */
    (void)run(&d, 3000, 0);
    d.backlogs = d.foreign;
    d.foreign = 0;
    disk_budget_adopt(&d.budget, d.backlogs, 0);
    CHECK_INT(run(&d, 60 * MINUTE_MS, 0), 1000);
    CHECK(run(&d, 20 * MINUTE_MS, 1) < 760);
}

TEST(only_the_largest_backlogs_give_way)
{
    struct backlog_size sizes[] = {{10 * MIB, false}, {500 * MIB, false}, {300 * MIB, false}};
    CHECK_INT(budget_share(sizes, 3, 810 * MIB), BUDGET_UNLIMITED);
    CHECK_INT(budget_share(sizes, 3, 710 * MIB), 400 * MIB);
    CHECK_INT(budget_share(sizes, 3, 410 * MIB), 200 * MIB);
    sizes[1].is_fixed = true;
    CHECK_INT(budget_share(sizes, 3, 710 * MIB), 200 * MIB);
    CHECK_INT(budget_share(sizes, 3, 410 * MIB) / MIB, 21);
}
