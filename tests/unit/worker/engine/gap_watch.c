/* Gaps in numbered streams. */
#include "worker/engine/gap_watch.h"

#include <stdio.h>

#include "common/base/limits.h"
#include "tests/unit/test.h"

static uint64_t take(struct gap_watch *watch, uint64_t number)
{
    return gap_watch_take(watch, TEXT("a"), number, false);
}
static uint64_t take_again(struct gap_watch *watch, uint64_t number)
{
    return gap_watch_take(watch, TEXT("a"), number, true);
}
static void check_counts(const struct gap_watch *watch, uint64_t missing, uint64_t restarts)
{
    CHECK_INT(watch->counts.missing, missing);
    CHECK_INT(watch->counts.restarts, restarts);
}

TEST(each_missing_number_counts_once_and_repetitions_do_not)
{
    struct gap_watch watch = { 0 };
    CHECK_INT(take(&watch, 7), 0);                       /* what was before is not known */
    CHECK_INT(take(&watch, 8), 0);
    CHECK_INT(take(&watch, 8), 0);
    CHECK_INT(take(&watch, 12), 3);
    for (uint64_t n = 8; n <= 12; n++) CHECK_INT(take_again(&watch, n), 0);
    for (uint64_t n = 9; n <= 12; n++) CHECK_INT(take(&watch, n), 0);    /* a broker that forgot what it had delivered */
    CHECK_INT(take(&watch, 15), 2);
    CHECK_INT(take_again(&watch, 17), 1);                /* sent again, but it had never come */
    check_counts(&watch, 6, 0);
    gap_watch_free(&watch);
}
TEST(a_number_that_is_not_higher_is_repeated_unless_it_is_a_beginning)
{
    static const uint64_t numbers[] = { 5, 6, 6, 4, 7, 1, 8, 0, 1, 2 }, repeated[] = { 0, 0, 1, 2, 2, 2, 3, 3, 3, 3 };
    struct gap_watch watch = { 0 };
    for (size_t i = 0; i < ARRAY_COUNT(numbers); i++) {
        (void)take(&watch, numbers[i]);
        CHECK_INT(watch.counts.repeated, repeated[i]);
    }
    (void)take_again(&watch, 2);                         /* who hears the broker counts that */
    CHECK_INT(watch.counts.repeated, 3);
    gap_watch_free(&watch);
}
TEST(topics_count_on_their_own)
{
    struct gap_watch watch = { 0 };
    CHECK_INT(gap_watch_take(&watch, TEXT("a/1"), 100, false), 0);
    CHECK_INT(gap_watch_take(&watch, TEXT("a/2"), 1, false), 0);
    CHECK_INT(gap_watch_take(&watch, TEXT("a/1"), 102, false), 1);
    CHECK_INT(gap_watch_take(&watch, TEXT("a/2"), 4, false), 2);
    check_counts(&watch, 3, 0);
    gap_watch_free(&watch);
}
TEST(a_source_that_begins_anew_is_a_restart_and_no_gap)
{
    struct gap_watch watch = { 0 };
    for (uint64_t n = 0; n < 50; n++) (void)take(&watch, n);
    CHECK_INT(take(&watch, 0), 0);
    CHECK_INT(take(&watch, 1), 0);
    check_counts(&watch, 0, 1);
    CHECK_INT(take(&watch, 4), 2);                       /* counted at once, far below the old numbers */
    CHECK_INT(take(&watch, 1), 0);                       /* one alone is a repetition */
    CHECK_INT(take(&watch, 5), 0);
    CHECK_INT(take_again(&watch, 0), 0);                 /* so are those that the broker calls repetitions */
    CHECK_INT(take_again(&watch, 1), 0);
    CHECK_INT(take(&watch, 6), 0);
    check_counts(&watch, 2, 1);
    gap_watch_free(&watch);
}
TEST(a_jump_that_can_be_no_loss_is_a_restart)
{
    struct gap_watch watch = { 0 };
    (void)take(&watch, 5);
    CHECK_INT(take(&watch, 5 + GAP_MAX + 1), GAP_MAX);
    CHECK_INT(take(&watch, 5 + 2 * GAP_MAX + 3), 0);
    CHECK_INT(take(&watch, (UINT64_C(1) << 53) - 1), 0);
    check_counts(&watch, GAP_MAX, 2);
    gap_watch_free(&watch);
}
TEST(beyond_the_limit_of_topics_inputs_count_as_not_watched)
{
    struct gap_watch watch = { 0 };
    char topic[32];
    for (unsigned i = 0; i <= LIMIT_SEQUENCE_TOPICS_MAX; i++) {
        int length = snprintf(topic, sizeof topic, "t/%u", i);
        CHECK_INT(gap_watch_take(&watch, text_slice(topic, (size_t)length), 1, false), 0);
        CHECK_INT(watch.counts.unnumbered, i == LIMIT_SEQUENCE_TOPICS_MAX);
    }
    CHECK_INT(gap_watch_take(&watch, TEXT("t/0"), 3, false), 1);    /* those it knows go on */
    gap_watch_free(&watch);
}
