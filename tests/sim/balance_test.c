/* Simulates automatic rebalancing after a worker rejoins. */
#include "tests/sim/cluster.h"
#include "tests/unit/test.h"

#define AFTER_MS 300000u

TEST(leader_change_does_not_delay_rebalancing_to_a_rejoined_worker)
{
    struct cluster *cluster = cluster_new(&(struct cluster_options){.coordinators = 3, .workers = 3, .seed = 7});
    INVARIANT(sim_run_until_leader(cluster->sim, 5000) != 0);
    sim_run_ms(cluster->sim, 1000);
    INVARIANT(cluster_deploy(cluster, "g", 6) && sim_run_until(cluster->sim, cluster_is_converged, cluster, 5000));
    sim_kill_worker(cluster->sim, "w3");
    CHECK(sim_run_until(cluster->sim, cluster_is_converged, cluster, 5000));
    sim_restart(cluster->sim, "w3");
    sim_run_ms(cluster->sim, AFTER_MS - 10000);
    CHECK_INT(control_worker(cluster_state(cluster), "w3")->assigned_count, 0);
    char leader[4];
    snprintf(leader, sizeof leader, "c%u", sim_leader(cluster->sim));
    sim_kill(cluster->sim, leader);
    sim_run_ms(cluster->sim, 1000);
    sim_restart(cluster->sim, leader);
    sim_trace_clear(cluster->sim);
    sim_run_ms(cluster->sim, 30000);
    CHECK(cluster_is_converged(cluster));
    CHECK_TRACE(cluster->sim, "[310004] c2 migration_started p0 w1>w3@2 rebalance\n"
                              "[310004] c2 migration_started p1 w2>w3@2 rebalance\n"
                              "[310067] c2 migration_completed p1 w2>w3@2\n"
                              "[310110] c2 migration_completed p0 w1>w3@2\n");
    cluster_free(cluster);
}
