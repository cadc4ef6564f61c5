/* Simulates Raft membership changes while members crash. */
#include "tests/sim/cluster.h"
#include "tests/unit/test.h"

#define SEEDS 20u

static void crash_random_member(struct cluster *cluster, uint32_t count)
{
    struct sim *sim = cluster->sim;
    char name[4] = {'c', (char)('1' + rng_below(sim_rng(sim), count)), '\0'};
    if (!sim_is_alive(sim, name)) return;
    sim_run_ms(sim, rng_below(sim_rng(sim), 300));
    sim_kill(sim, name);
    sim_run_ms(sim, rng_below(sim_rng(sim), 1000));
    sim_restart(sim, name);
}

/* Adds or removes a member. Retries because the proposal may be lost when the leader crashes. */
static void change(struct cluster *cluster, uint32_t node, bool is_added)
{
    for (uint32_t i = 0; i < 20; i++) {
        if (sim_run_until_leader(cluster->sim, 5000) != 0 &&
            (control_member(cluster_state(cluster), node) != NULL) == is_added)
            break;
        (void)cluster_change_members(cluster, node, is_added);
        crash_random_member(cluster, 5);
    }
}

static uint32_t voters(struct cluster *cluster)
{
    struct replog_status status = {0};
    uint32_t leader = sim_leader(cluster->sim);
    if (leader != 0) sim_status(cluster->sim, leader, &status);
    return status.voters_count;
}

static bool has_five_voters(void *cluster)
{
    return voters(cluster) == 5 && cluster_is_converged(cluster);
}

static bool has_three_voters(void *cluster)
{
    return voters(cluster) == 3 && cluster_is_converged(cluster);
}

static void wait_or_fail(struct cluster *cluster, bool (*is_true)(void *arg), uint64_t seed)
{
    if (!sim_run_until(cluster->sim, is_true, cluster, 20000))
        test_fail(__FILE__, __LINE__, "seed %u: %u voters, %s\n%.*s", (unsigned)seed, voters(cluster),
                  cluster_convergence_problem(cluster), TEXT_ARGS(sim_trace_text(cluster->sim)));
}

/* Grows the Raft cluster to five members and then removes two, which may include the leader. */
static void grow_and_shrink(uint64_t seed)
{
    struct cluster *cluster = cluster_new(&(struct cluster_options){
        .coordinators = 3, .spares = 2, .workers = 3, .seed = seed, .snapshot_threshold = 60});
    struct sim *sim = cluster->sim;
    INVARIANT(cluster_deploy(cluster, "g", 4));
    sim_restart(sim, "c4");
    sim_restart(sim, "c5");
    for (uint32_t node = 4; node <= 5; node++) {
        change(cluster, node, true);
    }
    wait_or_fail(cluster, has_five_voters, seed);
    uint32_t first = 1 + (uint32_t)rng_below(sim_rng(sim), 5), second = first % 5 + 1;
    for (uint32_t i = 0; i < 2; i++) {
        change(cluster, i == 0 ? first : second, false);
    }
    sim_run_ms(sim, 3000);
    char removed[2][4] = {{'c', (char)('0' + first)}, {'c', (char)('0' + second)}};
    for (uint32_t i = 0; i < 2; i++) sim_kill(sim, removed[i]);
    wait_or_fail(cluster, has_three_voters, seed);
    cluster_free(cluster);
}

TEST(raft_cluster_grows_and_shrinks_while_members_crash)
{
    uint64_t first = test_setting("SIM_SEED", 1), count = test_setting("SIM_SEEDS", SEEDS);
    for (uint64_t seed = first; seed < first + count; seed++) grow_and_shrink(seed);
}
