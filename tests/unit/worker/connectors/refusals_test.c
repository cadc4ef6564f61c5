/* Tests which sequences of responses discard an output. In each test, the key of an output equals its rank. */
#include "worker/connectors/api/refusals.h"

#include "tests/unit/test.h"

static struct refusals_output output_at(uint16_t rank)
{
    return (struct refusals_output){.rank = rank, .key = rank};
}

/* Refuses an output once per second. Returns the number of refusals until the dead letter, or 0 if there is none. */
static uint32_t refuse(struct refusals *all, uint16_t rank, uint64_t *now_ms)
{
    for (uint32_t count = 1; count <= 20; count++)
        if (refusals_on_refused(all, output_at(rank), ++all->requests, false, *now_ms += 1000)) return count;
    return 0;
}

static void refuse_then_accept_next(struct refusals *all, uint16_t rank, uint64_t now_ms)
{
    CHECK(!refusals_on_refused(all, output_at(rank), ++all->requests, false, now_ms));
    refusals_on_accepted(all, output_at(rank + 1), ++all->requests);
}

TEST(a_later_output_of_the_same_burst_is_a_witness)
{
    struct refusals all = {.requests = 3};
    uint64_t now_ms = 1;
    refusals_on_accepted(&all, output_at(3), 3);
    CHECK(!refusals_on_refused(&all, output_at(2), 2, false, now_ms));
    CHECK(refuse(&all, 2, &now_ms) == 5);
    refusals_free(&all);
}

TEST(an_outage_that_begins_within_a_burst_discards_nothing)
{
    for (uint32_t is_acceptance_last = 0; is_acceptance_last < 2; is_acceptance_last++) {
        struct refusals all = {.requests = 3};
        uint64_t now_ms = 1;
        if (!is_acceptance_last) refusals_on_accepted(&all, output_at(2), 2);
        CHECK(!refusals_on_refused(&all, output_at(1), 1, false, now_ms));
        CHECK(!refusals_on_refused(&all, output_at(3), 3, false, now_ms));
        if (is_acceptance_last) refusals_on_accepted(&all, output_at(2), 2);
        CHECK(refuse(&all, 1, &now_ms) == 0 && refusals_is_outage(&all, now_ms));
        refusals_free(&all);
    }
}

TEST(one_strike_suffices_only_while_the_peer_is_known_to_be_selective)
{
    struct refusals all = {0};
    uint64_t now_ms = 1;
    refuse_then_accept_next(&all, 1, now_ms);
    CHECK(refuse(&all, 1, &now_ms) == 5);
    refuse_then_accept_next(&all, 3, now_ms);
    CHECK(refuse(&all, 3, &now_ms) == 1);
    refuse_then_accept_next(&all, 5, now_ms += 61000);
    CHECK(refuse(&all, 5, &now_ms) == 5);
    /* The peer accepts an output that it has refused. */
    refuse_then_accept_next(&all, 7, now_ms);
    refusals_on_accepted(&all, output_at(7), ++all.requests);
    refuse_then_accept_next(&all, 9, now_ms);
    CHECK(refuse(&all, 9, &now_ms) == 5);
    refusals_free(&all);
}

TEST(a_preview_is_forgotten_if_its_rank_passes_to_another_output)
{
    struct refusals all = {0};
    refusals_on_preview_accepted(&all, (struct refusals_preview){output_at(9), .identity = 90}, ++all.requests, false);
    CHECK(refusals_was_previewed(&all, 9, 90) && !refusals_was_previewed(&all, 9, 91));
}
