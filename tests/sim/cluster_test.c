/* Injects overlapping random crashes, freezes and network partitions, then checks that every pipeline runs on exactly
 * one worker. Odd seeds use stateful pipelines with standbys. */
#include <stdlib.h>

#include "tests/sim/cluster.h"
#include "tests/unit/test.h"

#define FAULTS 20
/* A slower recovery means that an event was missed and only a planner timeout repaired the cluster. */
#define CONVERGE_MS_MAX 25000u

static const char *random_name(struct sim *sim, char kind, uint32_t count)
{
    static char names[2][4], *name;
    /* Alternate between two buffers so that a caller can use two names at once. */
    name = name == names[0] ? names[1] : names[0];
    name[0] = kind;
    name[1] = (char)('1' + rng_below(sim_rng(sim), count));
    return name;
}

static const char *random_actor(struct cluster *cluster)
{
    return rng_below(sim_rng(cluster->sim), 3) == 0 ? random_name(cluster->sim, 'c', cluster->coordinators)
                                                    : random_name(cluster->sim, 'w', cluster->workers);
}

/* Erases a random coordinator's disk. Does nothing unless all coordinators are up-to-date voters, so that no committed
 * entry is lost. */
static void wipe(struct cluster *cluster)
{
    struct sim *sim = cluster->sim;
    struct replog_status status = {0};
    if (sim_leader(sim) == 0 || !sim_is_caught_up(sim)) return;
    sim_status(sim, sim_leader(sim), &status);
    for (uint32_t i = 1; i <= cluster->coordinators; i++) {
        struct replog_status member;
        sim_status(sim, i, &member);
        if (member.applied_index == 0 || member.role == REPLOG_SPARE) return;
    }
    if (status.voters_count != cluster->coordinators) return;
    const char *name = random_name(sim, 'c', cluster->coordinators);
    sim_kill(sim, name);
    sim_wipe(sim, name);
    sim_restart(sim, name);
}

static void fault(struct cluster *cluster)
{
    struct sim *sim = cluster->sim;
    char worker[4];
    snprintf(worker, sizeof worker, "%s", random_name(sim, 'w', cluster->workers));
    switch (rng_below(sim_rng(sim), 15)) {
    case 0:
    case 1:
    case 2: sim_kill(sim, random_actor(cluster)); break;
    case 3: sim_hang(sim, random_actor(cluster)); break;
    case 4: sim_isolate(sim, random_actor(cluster)); break;
    case 5: sim_partition(sim, worker, random_name(sim, 'c', cluster->coordinators)); break;
    case 6:
    case 7:
    case 8: sim_restart(sim, random_actor(cluster)); break;
    case 9: sim_resume(sim, random_actor(cluster)); break;
    case 10: sim_heal_all(sim); break;
    case 11: wipe(cluster); break;
    case 12: sim_partition_one_way(sim, random_actor(cluster), random_name(sim, 'c', cluster->coordinators)); break;
    case 13: sim_set_clock(sim, random_actor(cluster), (int64_t)rng_below(sim_rng(sim), 20000) - 10000); break;
    case 14: (void)(rng_below(sim_rng(sim), 4) == 0 && cluster_drain(cluster, worker)); break;
    }
    sim_run_ms(sim, rng_below(sim_rng(sim), 1200));
}

/* Runs one seed. Returns the time in milliseconds that the cluster took to converge, or UINT64_MAX if it did not. */
static uint64_t run_seed(uint64_t seed, struct text_builder *trace)
{
    struct cluster *cluster = cluster_new(&(struct cluster_options){.coordinators = 3,
                                                                    .workers = 5,
                                                                    .seed = seed,
                                                                    .fail_percent = 5,
                                                                    .has_state = seed % 2 == 1,
                                                                    .snapshot_threshold = 60});
    struct sim *sim = cluster->sim;
    sim_run_ms(sim, 1500);
    bool is_deployed = cluster_deploy(cluster, "g", 6);
    for (uint32_t i = 0; i < FAULTS; i++) fault(cluster);
    cluster_repair(cluster);
    cluster->fail_percent = 0; /* A failed start is a fault too, and its backoff can exceed the time to converge. */
    uint64_t start_ms = sim_now_ms(sim);
    bool is_converged = is_deployed && sim_run_until(sim, cluster_is_converged, cluster, CONVERGE_MS_MAX);
    uint64_t took_ms = is_converged ? sim_now_ms(sim) - start_ms : UINT64_MAX;
    if (!is_converged)
        test_fail(__FILE__, __LINE__, "%.*s\nseed %u: %s", TEXT_ARGS(sim_trace_text(sim)), (unsigned)seed,
                  is_deployed ? cluster_convergence_problem(cluster) : "not deployed");
    if (is_converged) {
        uint64_t hash = control_hash(cluster_state(cluster));
        for (uint32_t i = 1; i <= cluster->coordinators; i++)
            if (control_hash(cluster_node_control(sim_app(sim, i))) != hash)
                test_fail(__FILE__, __LINE__, "seed %u: the state of c%u differs from the leader's", (unsigned)seed, i);
    }
    if (trace != NULL) text_append(trace, sim_trace_text(sim));
    cluster_free(cluster);
    return took_ms;
}

/* Set SIM_SEED=324 SIM_SEEDS=1 to repeat one seed, or SIM_SEEDS=10000 for a longer search. */
TEST(cluster_converges_after_random_faults)
{
    uint64_t first = test_setting("SIM_SEED", 1), count = test_setting("SIM_SEEDS", 100), worst_ms = 0;
    for (uint64_t seed = first; seed < first + count; seed++) {
        uint64_t took_ms = run_seed(seed, NULL);
        CHECK(took_ms != UINT64_MAX);
        if (took_ms > worst_ms) worst_ms = took_ms;
    }
    printf("%u runs with %d faults each, slowest convergence %u ms\n", (unsigned)count, FAULTS, (unsigned)worst_ms);
}

TEST(cluster_simulation_is_deterministic)
{
    struct text_builder first = {0}, second = {0};
    run_seed(99, &first);
    run_seed(99, &second);
    CHECK(first.length > 100);
    CHECK_TEXT(text_builder_view(&second), text_builder_cstr(&first));
    text_builder_free(&first);
    text_builder_free(&second);
}
