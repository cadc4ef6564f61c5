/* Tests the replicated log under crashes, freezes and partitions. All nodes must agree, and no acknowledged command may
 * be lost. */
#include <stdlib.h>

#include "tests/sim/sim_counter.h"
#include "tests/unit/test.h"

struct tally {
    uint64_t acknowledged; /* Sum of the amounts whose proposals succeeded. */
    uint64_t proposed; /* Sum of all proposed amounts. */
    unsigned responses;
};

struct addition {
    struct tally *tally;
    uint64_t amount;
};

static void on_added(void *arg, int status, uint64_t index, int result)
{
    struct addition *addition = arg;
    (void)index, (void)result;
    addition->tally->responses++;
    if (status == 0) addition->tally->acknowledged += addition->amount;
    addition->amount = 0;
}

static uint64_t value_of(struct sim *sim, uint32_t node)
{
    return ((struct sim_counter *)sim_app(sim, node))->value;
}

static bool is_caught_up(void *sim)
{
    return sim_leader(sim) != 0 && sim_is_caught_up(sim);
}

TEST(single_node_elects_itself_and_applies_commands)
{
    struct sim *sim = sim_new(&(struct sim_options){.coordinators = 1, .seed = 1});
    CHECK_INT(sim_run_until_leader(sim, 1000), 1);
    CHECK_INT(sim_counter_add(sim, 1, 5, NULL, NULL), 0);
    sim_run_ms(sim, 100);
    CHECK_INT(value_of(sim, 1), 5);
    sim_free(sim);
}

TEST(killed_leader_is_replaced_before_the_election_timeout)
{
    struct sim *sim = sim_new(&(struct sim_options){.coordinators = 3, .seed = 7});
    uint32_t first = sim_run_until_leader(sim, 3000);
    CHECK(first != 0);
    CHECK_INT(sim_counter_add(sim, first, 3, NULL, NULL), 0);
    CHECK(sim_run_until(sim, is_caught_up, sim, 1000));
    char name[] = {'c', (char)('0' + first), '\0'};
    uint64_t killed_ms = sim_now_ms(sim);
    sim_kill(sim, name);
    uint32_t second = sim_run_until_leader(sim, 3000);
    CHECK(second != 0 && second != first);
    CHECK(sim_now_ms(sim) - killed_ms < 100);
    CHECK_INT(value_of(sim, second), 3);
    sim_restart(sim, name);
    CHECK(sim_run_until(sim, is_caught_up, sim, 3000));
    CHECK_INT(value_of(sim, first), 3);
    sim_free(sim);
}

TEST(isolated_leader_steps_down_and_discards_uncommitted_entries)
{
    struct sim *sim = sim_new(&(struct sim_options){.coordinators = 3, .seed = 11});
    uint32_t first = sim_run_until_leader(sim, 3000);
    char name[] = {'c', (char)('0' + first), '\0'};
    sim_isolate(sim, name);
    CHECK_INT(sim_counter_add(sim, first, 100, NULL, NULL), 0); /* This entry cannot be replicated. */
    sim_run_ms(sim, 2000);
    uint32_t second = sim_leader(sim);
    CHECK(second != 0 && second != first);
    CHECK_INT(sim_counter_add(sim, second, 1, NULL, NULL), 0);
    sim_heal_all(sim);
    sim_run_ms(sim, 2000);
    CHECK(sim_is_caught_up(sim));
    CHECK_INT(value_of(sim, first), 1);
    sim_free(sim);
}

TEST(frozen_leader_is_replaced_and_steps_down_when_resumed)
{
    struct sim *sim = sim_new(&(struct sim_options){.coordinators = 3, .seed = 5});
    uint32_t first = sim_run_until_leader(sim, 3000);
    char name[] = {'c', (char)('0' + first), '\0'};
    sim_run_ms(sim, 500);
    sim_hang(sim, name);
    sim_run_ms(sim, 1500);
    CHECK(sim_leader(sim) != first);
    sim_resume(sim, name);
    sim_run_ms(sim, 500);
    CHECK(sim_leader(sim) != first);
    CHECK(sim_is_caught_up(sim));
    sim_free(sim);
}

/* Kills the leader. Only `candidate` can win the election, because `voter` lacks an entry. The voter grants the
 * pre-vote, and then needs `sync_ms` to store its vote. */
static void start_slow_election(struct sim *sim, char candidate[3], char voter[3], uint64_t sync_ms)
{
    INVARIANT(sim_run_until(sim, is_caught_up, sim, 3000));
    uint32_t first = sim_leader(sim);
    char leader[] = {'c', (char)('0' + first), '\0'};
    (void)snprintf(candidate, 3, "c%u", 1 + first % 3);
    (void)snprintf(voter, 3, "c%u", 1 + (first + 1) % 3);
    sim_run_ms(sim, 1000);
    sim_partition(sim, leader, voter);
    INVARIANT(sim_counter_add(sim, first, 1, NULL, NULL) == 0);
    sim_run_ms(sim, 100);
    sim_slow_disk(sim, voter, SIM_FOREVER_MS, sync_ms);
    sim_kill(sim, leader);
}

TEST(election_backoff_ends_when_a_voter_reconnects)
{
    for (uint64_t away_ms = 62000; away_ms < 80000; away_ms += 4000) {
        char candidate[3], voter[3];
        /* The candidate closes the voter's silent connection, and keeps its own. */
        struct sim *sim = sim_new(&(struct sim_options){.coordinators = 3, .seed = 3});
        start_slow_election(sim, candidate, voter, away_ms);
        CHECK_INT(sim_run_until_leader(sim, away_ms - 100), 0);
        CHECK(sim_run_until_leader(sim, 2000) != 0);
        sim_free(sim);

        /* Only the candidate's connection breaks. */
        sim = sim_new(&(struct sim_options){.coordinators = 3, .seed = 3});
        start_slow_election(sim, candidate, voter, 2000);
        sim_run_ms(sim, 1000);
        sim_block_port(sim, candidate, voter, 9101, true);
        CHECK_INT(sim_run_until_leader(sim, away_ms), 0);
        sim_heal_all(sim);
        CHECK(sim_run_until_leader(sim, 2000) != 0);
        sim_free(sim);
    }
}

static void random_fault(struct sim *sim)
{
    char name[] = {'c', (char)('1' + rng_below(sim_rng(sim), 3)), '\0'};
    switch (rng_below(sim_rng(sim), 5)) {
    case 0: sim_kill(sim, name); break;
    case 1: sim_hang(sim, name); break;
    case 2: sim_isolate(sim, name); break;
    default: break;
    }
    sim_run_ms(sim, rng_below(sim_rng(sim), 1500));
    sim_resume(sim, name);
    sim_restart(sim, name);
    sim_heal_all(sim);
}

static void add_some(struct sim *sim, struct tally *tally, struct addition *additions, unsigned count)
{
    for (unsigned i = 0; i < count; i++) {
        uint32_t leader = sim_leader(sim);
        additions[i] = (struct addition){.tally = tally, .amount = 1 + i % 7};
        if (leader == 0 || sim_counter_add(sim, leader, additions[i].amount, on_added, &additions[i]) != 0) continue;
        tally->proposed += additions[i].amount;
        if (rng_below(sim_rng(sim), 3) == 0) sim_run_ms(sim, rng_below(sim_rng(sim), 6));
    }
}

#define ROUNDS 25
#define ADDITIONS 20

static void run_seed(uint64_t seed, struct text_builder *trace)
{
    struct sim *sim = sim_new(&(struct sim_options){.coordinators = 3, .seed = seed, .snapshot_threshold = 40});
    struct tally tally = {0};
    struct addition *additions = calloc(ROUNDS * ADDITIONS, sizeof *additions);
    for (unsigned round = 0; round < ROUNDS; round++) {
        (void)sim_run_until_leader(sim, 3000);
        add_some(sim, &tally, additions + round * ADDITIONS, ADDITIONS);
        random_fault(sim);
    }
    bool is_converged = sim_run_until(sim, is_caught_up, sim, 10000);
    sim_run_ms(sim, 1000);
    uint64_t value = is_converged ? value_of(sim, sim_leader(sim)) : 0;
    CHECK(is_converged);
    CHECK(value >= tally.acknowledged && value <= tally.proposed);
    CHECK(tally.acknowledged > 0);
    for (uint32_t id = 1; id <= 3; id++) CHECK_INT(value_of(sim, id), value);
    if (trace != NULL) text_append(trace, sim_trace_text(sim));
    sim_free(sim);
    free(additions);
}

/* Set SIM_SEED=324 SIM_SEEDS=1 to repeat one seed, or SIM_SEEDS=10000 for a longer search. */
TEST(acknowledged_commands_survive_random_faults)
{
    uint64_t first = test_setting("SIM_SEED", 1), count = test_setting("SIM_SEEDS", 40);
    for (uint64_t seed = first; seed < first + count; seed++) run_seed(seed, NULL);
}

TEST(the_same_seed_gives_the_same_trace)
{
    struct text_builder first = {0}, second = {0}, other = {0};
    for (uint64_t seed = 99; seed <= 100; seed++) { /* A single run may have too few elections to compare. */
        run_seed(seed, &first);
        run_seed(seed, &second);
        run_seed(seed + 2, &other);
    }
    CHECK(first.length > 100);
    CHECK_TEXT(text_builder_view(&second), text_builder_cstr(&first));
    CHECK(!text_equal(text_builder_view(&first), text_builder_view(&other)));
    text_builder_free(&first);
    text_builder_free(&second);
    text_builder_free(&other);
}
