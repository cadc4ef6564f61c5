/* Simulates faults with stateful pipelines. With one fault at a time, no state may be lost, and every pipeline must
 * make progress after the fault is repaired. */
#include "tests/sim/cluster.h"
#include "tests/unit/test.h"

#define FAULTS 6

static struct cluster *start_cluster(uint32_t workers, uint32_t pipelines, uint64_t seed)
{
    struct cluster *cluster =
        cluster_new(&(struct cluster_options){.coordinators = 3, .workers = workers, .seed = seed, .has_state = true});
    INVARIANT(sim_run_until_leader(cluster->sim, 5000) != 0);
    sim_run_ms(cluster->sim, 1000);
    INVARIANT(cluster_deploy(cluster, "g", pipelines));
    return cluster;
}

static uint32_t states_lost(const struct cluster *cluster)
{
    uint32_t sum = 0;
    for (uint32_t i = 0; i < cluster->pipelines_count; i++) sum += cluster->pipelines[i].states_lost;
    return sum;
}

TEST(standby_takes_over_from_a_killed_worker)
{
    struct cluster *cluster = start_cluster(2, 1, 42);
    CHECK(sim_run_until(cluster->sim, cluster_is_replicated, cluster, 5000));
    const struct instance *instance = group_instance(control_group(cluster_state(cluster), "g"), "p0");
    CHECK_STR(instance->standby.worker->id, "w2");
    sim_trace_clear(cluster->sim);
    sim_kill_worker(cluster->sim, "w1");
    CHECK(sim_run_until(cluster->sim, cluster_is_converged, cluster, 1000));
    CHECK_TRACE(cluster->sim, "[1843] c1 worker_lost w1\n"
                              "[1843] c1 migration_started p0 w1>w2@2 failover\n"
                              "[1854] c1 migration_completed p0 w1>w2@2\n"
                              "[1854] c1 worker_unhealthy w1\n");
    CHECK_INT(states_lost(cluster), 0);
    cluster_free(cluster);
}

static bool runs_on_w2(void *arg)
{
    const struct cluster *cluster = arg;
    return strcmp(cluster->pipelines[0].holder, "w2") == 0;
}

/* Each seed freezes the primary at a different point in the ping interval. */
TEST(standby_takes_over_from_a_frozen_worker_within_300_ms)
{
    for (uint64_t seed = 1; seed <= 20; seed++) {
        struct cluster *cluster = start_cluster(2, 1, seed);
        CHECK(sim_run_until(cluster->sim, cluster_is_replicated, cluster, 5000));
        sim_run_ms(cluster->sim, seed * 7);
        sim_hang(cluster->sim, "w1");
        CHECK(sim_run_until(cluster->sim, runs_on_w2, cluster, 300));
        cluster_repair(cluster);
        CHECK(sim_run_until(cluster->sim, cluster_is_replicated, cluster, 5000));
        /* The short freeze caused a takeover, but w1 was never declared lost. */
        CHECK_INT(control_worker(cluster_state(cluster), "w1")->lost_at_ms, 0);
        CHECK_INT(states_lost(cluster), 0);
        cluster_free(cluster);
    }
}

TEST(killing_primary_and_standby_together_reports_a_state_loss)
{
    struct cluster *cluster = start_cluster(3, 1, 43);
    CHECK(sim_run_until(cluster->sim, cluster_is_replicated, cluster, 5000));
    const struct instance *instance = group_instance(control_group(cluster_state(cluster), "g"), "p0");
    char standby[8];
    (void)snprintf(standby, sizeof standby, "%s", instance->standby.worker->id);
    sim_kill_worker(cluster->sim, "w1");
    sim_kill_worker(cluster->sim, standby);
    CHECK(sim_run_until(cluster->sim, cluster_is_converged, cluster, 20000)); /* Includes the wait for state. */
    CHECK_INT(states_lost(cluster), 1);
    CHECK_INT(group_instance(control_group(cluster_state(cluster), "g"), "p0")->states_lost, 1);
    cluster_free(cluster);
}

/* Returns true if every pipeline acknowledges new inputs within 300 ms. */
static bool all_make_progress(struct cluster *cluster)
{
    uint64_t before[CLUSTER_PIPELINES_MAX];
    bool has_progress = true;
    for (uint32_t i = 0; i < cluster->pipelines_count; i++) before[i] = cluster->pipelines[i].acknowledged;
    sim_run_ms(cluster->sim, 300);
    for (uint32_t i = 0; i < cluster->pipelines_count; i++)
        has_progress &= cluster->pipelines[i].acknowledged > before[i];
    return has_progress;
}

/* Injects one random fault and returns its description. */
static const char *one_fault(struct cluster *cluster)
{
    struct sim *sim = cluster->sim;
    struct rng *r = sim_rng(sim);
    char worker[] = {'w', (char)('1' + rng_below(r, cluster->workers)), '\0'},
         other[] = {'w', (char)('1' + rng_below(r, cluster->workers)), '\0'};
    char coordinator[] = {'c', (char)('1' + rng_below(r, cluster->coordinators)), '\0'};
    switch (rng_below(r, 8)) {
    case 0:
    case 1:
    case 2: sim_kill(sim, worker); return "killed a worker";
    case 3: sim_kill(sim, coordinator); return "killed a coordinator";
    case 4: sim_hang(sim, worker); return "froze a worker";
    case 5: sim_isolate(sim, worker); return "isolated a worker";
    case 6:
        if (strcmp(worker, other) != 0) sim_partition(sim, worker, other);
        return "partitioned two workers from each other";
    case 7: sim_partition(sim, worker, coordinator); return "partitioned a worker from a coordinator";
    }
    UNREACHABLE();
}

/* Set SIM_SEED=324 SIM_SEEDS=1 to repeat one seed, or SIM_SEEDS=10000 for a longer search. */
TEST(sequential_faults_lose_no_state)
{
    uint64_t first = test_setting("SIM_SEED", 1), count = test_setting("SIM_SEEDS", TEST_MANY(100, 20));
    for (uint64_t seed = first; seed < first + count; seed++) {
        struct cluster *cluster = start_cluster(3, 3, seed);
        const char *fault = "no fault yet";
        for (uint32_t i = 0; i <= FAULTS; i++) {
            bool is_replicated = sim_run_until(cluster->sim, cluster_is_replicated, cluster, 90000);
            if (!is_replicated || !all_make_progress(cluster) || states_lost(cluster) > 0) {
                test_fail(__FILE__, __LINE__, "%.*s\nseed %u, fault %u (%s): %u states lost; %s",
                          TEXT_ARGS(sim_trace_text(cluster->sim)), (unsigned)seed, (unsigned)i, fault,
                          (unsigned)states_lost(cluster), cluster_convergence_problem(cluster));
                break;
            }
            fault = one_fault(cluster);
            sim_run_ms(cluster->sim, rng_below(sim_rng(cluster->sim), 4000));
            cluster_repair(cluster);
        }
        cluster_free(cluster);
    }
}
