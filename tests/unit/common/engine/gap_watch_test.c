/* Tests the detection of lost messages from gaps in sequence numbers. */
#include "common/engine/diagnose/gap_watch.h"

#include <stdio.h>

#include "common/base/limits.h"
#include "tests/unit/test.h"

static uint64_t observe(struct gap_watch *watch, uint64_t number)
{
    return gap_watch_record(watch, TEXT("a"), number, false);
}
static uint64_t observe_redelivered(struct gap_watch *watch, uint64_t number)
{
    return gap_watch_record(watch, TEXT("a"), number, true);
}
static void check_counts(const struct gap_watch *watch, uint64_t missing, uint64_t restarts)
{
    CHECK_INT(watch->counts.missing, missing);
    CHECK_INT(watch->counts.restarts, restarts);
}

TEST(missing_numbers_are_counted_once_despite_duplicates)
{
    struct gap_watch watch = {0};
    CHECK_INT(observe(&watch, 7), 0); /* The first number only sets the baseline. */
    CHECK_INT(observe(&watch, 8), 0);
    CHECK_INT(observe(&watch, 8), 0);
    CHECK_INT(observe(&watch, 12), 3);
    for (uint64_t n = 8; n <= 12; n++) CHECK_INT(observe_redelivered(&watch, n), 0);
    /* The broker resends these messages without marking them as redelivered. */
    for (uint64_t n = 9; n <= 12; n++) CHECK_INT(observe(&watch, n), 0);
    CHECK_INT(observe(&watch, 15), 2);
    CHECK_INT(observe_redelivered(&watch, 17), 1); /* A redelivered message with a new number can still reveal a gap. */
    check_counts(&watch, 6, 0);
    gap_watch_free(&watch);
}
TEST(non_increasing_number_is_a_duplicate_unless_it_may_be_a_restart)
{
    static const uint64_t numbers[] = {5, 6, 6, 4, 7, 1, 8, 0, 1, 2}, repeated[] = {0, 0, 1, 2, 2, 2, 3, 3, 3, 3};
    struct gap_watch watch = {0};
    for (size_t i = 0; i < ARRAY_COUNT(numbers); i++) {
        (void)observe(&watch, numbers[i]);
        CHECK_INT(watch.counts.repeated, repeated[i]);
    }
    (void)observe_redelivered(&watch, 2); /* Redeliveries marked by the broker are counted by the caller instead. */
    CHECK_INT(watch.counts.repeated, 3);
    gap_watch_free(&watch);
}
TEST(topics_are_tracked_independently)
{
    struct gap_watch watch = {0};
    CHECK_INT(gap_watch_record(&watch, TEXT("a/1"), 100, false), 0);
    CHECK_INT(gap_watch_record(&watch, TEXT("a/2"), 1, false), 0);
    CHECK_INT(gap_watch_record(&watch, TEXT("a/1"), 102, false), 1);
    CHECK_INT(gap_watch_record(&watch, TEXT("a/2"), 4, false), 2);
    check_counts(&watch, 3, 0);
    gap_watch_free(&watch);
}
TEST(source_restart_is_not_a_gap)
{
    struct gap_watch watch = {0};
    for (uint64_t n = 0; n < 50; n++) (void)observe(&watch, n);
    CHECK_INT(observe(&watch, 0), 0);
    CHECK_INT(observe(&watch, 1), 0);
    check_counts(&watch, 0, 1);
    CHECK_INT(observe(&watch, 4), 2); /* After a restart, gaps are detected even below the previous maximum. */
    CHECK_INT(observe(&watch, 1), 0); /* A single low number is a duplicate, not a restart. */
    CHECK_INT(observe(&watch, 5), 0);
    CHECK_INT(observe_redelivered(&watch, 0), 0); /* Redelivered low numbers do not indicate a restart. */
    CHECK_INT(observe_redelivered(&watch, 1), 0);
    CHECK_INT(observe(&watch, 6), 0);
    check_counts(&watch, 2, 1);
    gap_watch_free(&watch);
}
TEST(implausibly_large_jump_counts_as_a_restart)
{
    struct gap_watch watch = {0};
    (void)observe(&watch, 5);
    CHECK_INT(observe(&watch, 5 + GAP_MAX + 1), GAP_MAX);
    CHECK_INT(observe(&watch, 5 + 2 * GAP_MAX + 3), 0);
    CHECK_INT(observe(&watch, (UINT64_C(1) << 53) - 1), 0);
    check_counts(&watch, GAP_MAX, 2);
    gap_watch_free(&watch);
}
TEST(topics_beyond_the_limit_are_counted_as_unnumbered)
{
    struct gap_watch watch = {0};
    char topic[32];
    for (unsigned i = 0; i <= LIMIT_SEQUENCE_TOPICS_MAX; i++) {
        int length = snprintf(topic, sizeof topic, "t/%u", i);
        CHECK_INT(gap_watch_record(&watch, text_slice(topic, (size_t)length), 1, false), 0);
        CHECK_INT(watch.counts.unnumbered, i == LIMIT_SEQUENCE_TOPICS_MAX);
    }
    CHECK_INT(gap_watch_record(&watch, TEXT("t/0"), 3, false), 1); /* Existing topics are still tracked. */
    gap_watch_free(&watch);
}
