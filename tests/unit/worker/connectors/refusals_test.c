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
        if (refusals_on_refused(all, output_at(rank), ++all->requests, REFUSAL_OF_CONTENT, *now_ms += 1000))
            return count;
    return 0;
}

static void refuse_then_accept_next(struct refusals *all, uint16_t rank, uint64_t now_ms)
{
    CHECK(!refusals_on_refused(all, output_at(rank), ++all->requests, REFUSAL_OF_CONTENT, now_ms));
    refusals_on_accepted(all, output_at(rank + 1), ++all->requests, now_ms);
}

TEST(an_output_of_the_same_burst_counts_only_if_it_is_accepted_after_the_refusal)
{
    for (uint32_t is_after = 0; is_after < 2; is_after++) {
        struct refusals all = {.requests = 3};
        uint64_t now_ms = 1;
        if (!is_after) refusals_on_accepted(&all, output_at(3), 3, now_ms);
        CHECK(!refusals_on_refused(&all, output_at(2), 2, REFUSAL_OF_CONTENT, now_ms));
        if (is_after) refusals_on_accepted(&all, output_at(3), 3, now_ms);
        CHECK_INT(refuse(&all, 2, &now_ms), is_after ? 5 : 0);
        refusals_free(&all);
    }
}

TEST(the_evidence_against_one_output_does_not_apply_to_those_that_were_never_sent)
{
    struct refusals all = {0};
    uint64_t now_ms = 1;
    CHECK(!refusals_on_refused(&all, output_at(1), ++all.requests, REFUSAL_OF_CONTENT, now_ms));
    refusals_on_accepted(&all, output_at(100), ++all.requests, now_ms);
    CHECK(refuse(&all, 1, &now_ms) == 5);
    CHECK(refuse(&all, 2, &now_ms) == 0);
    refusals_free(&all);
}

TEST(an_expiring_output_needs_one_strike)
{
    struct refusals all = {0};
    refuse_then_accept_next(&all, 1, 1);
    CHECK(refusals_on_refused(&all, output_at(1), ++all.requests, REFUSAL_OF_EXPIRING, 2));
    refusals_free(&all);
}

TEST(an_outage_that_begins_within_a_burst_discards_nothing)
{
    for (uint32_t is_acceptance_last = 0; is_acceptance_last < 2; is_acceptance_last++) {
        struct refusals all = {.requests = 3};
        uint64_t now_ms = 1;
        if (!is_acceptance_last) refusals_on_accepted(&all, output_at(2), 2, now_ms);
        CHECK(!refusals_on_refused(&all, output_at(1), 1, REFUSAL_OF_CONTENT, now_ms));
        CHECK(!refusals_on_refused(&all, output_at(3), 3, REFUSAL_OF_CONTENT, now_ms));
        if (is_acceptance_last) refusals_on_accepted(&all, output_at(2), 2, now_ms);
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
    refusals_on_accepted(&all, output_at(7), ++all.requests, now_ms);
    for (uint16_t rank = 9; rank <= 11; rank += 2) {
        refuse_then_accept_next(&all, rank, now_ms);
        CHECK(refuse(&all, rank, &now_ms) == 5);
    }
    refusals_free(&all);
}

TEST(a_preview_is_forgotten_if_its_rank_passes_to_another_output)
{
    struct refusals all = {0};
    refusals_on_preview_accepted(&all, (struct refusals_preview){output_at(9), .identity = 90}, ++all.requests);
    CHECK(refusals_was_previewed(&all, 9, 90) && !refusals_was_previewed(&all, 9, 91));
}
