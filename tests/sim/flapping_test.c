/* Simulates a worker that crashes and restarts repeatedly. */
#include "tests/sim/cluster.h"
#include "tests/unit/test.h"

#define PERIOD_MS 300
#define TIMES 200
#define MOVES_MAX 3u

static uint64_t last_epoch(const struct cluster *cluster, const char *pipeline)
{
    return group_instance(control_group(cluster_state(cluster), "g"), pipeline)->last_epoch;
}

static bool is_w1_flapping(const struct cluster *cluster)
{
    return worker_is_flapping(control_worker(cluster_state(cluster), "w1"));
}

/* Restarts w1 repeatedly and kills the leader halfway through. The next leader must still treat w1 as flapping. */
static void flap(uint64_t seed)
{
    struct cluster *cluster = cluster_new(&(struct cluster_options){.coordinators = 3, .workers = 4, .seed = seed});
    INVARIANT(sim_run_until_leader(cluster->sim, 5000) != 0);
    sim_run_ms(cluster->sim, 1000);
    INVARIANT(cluster_deploy(cluster, "g", 8) && sim_run_until(cluster->sim, cluster_is_converged, cluster, 5000));
    for (uint32_t i = 0; i < TIMES; i++) {
        char leader[4] = "";
        if (i == TIMES / 2) snprintf(leader, sizeof leader, "c%u", sim_leader(cluster->sim));
        sim_kill_worker(cluster->sim, "w1");
        sim_run_ms(cluster->sim, 30);
        sim_restart(cluster->sim, "w1");
        if (leader[0] != '\0') sim_kill(cluster->sim, leader);
        sim_run_ms(cluster->sim, PERIOD_MS);
        if (leader[0] != '\0') sim_restart(cluster->sim, leader);
    }
    CHECK(is_w1_flapping(cluster));
    CHECK_INT(control_worker(cluster_state(cluster), "w1")->assigned_count, 0);
    char name[8];
    for (uint32_t i = 0; i < 8; i++) {
        snprintf(name, sizeof name, "p%u", i);
        CHECK(last_epoch(cluster, name) <= 1 + MOVES_MAX);
    }
    sim_run_ms(cluster->sim, WORKER_STABLE_MS + 1000);
    CHECK(!is_w1_flapping(cluster));
    CHECK(sim_run_until(cluster->sim, cluster_is_converged, cluster, 5000));
    cluster_free(cluster);
}

TEST(flapping_worker_causes_at_most_three_moves_per_pipeline)
{
    for (uint64_t seed = 1; seed <= TEST_MANY(5, 1); seed++) flap(seed);
}
