/* Simulates planned moves. Without faults, the source disconnects from the broker before the target connects. After a
 * crash at any point, each pipeline ends up on exactly one worker. */
#include "tests/sim/cluster.h"
#include "tests/unit/test.h"

static struct cluster *start_cluster(uint32_t workers, uint32_t pipelines, uint64_t seed)
{
    struct cluster *cluster =
        cluster_new(&(struct cluster_options){.coordinators = 3, .workers = workers, .seed = seed});
    INVARIANT(sim_run_until_leader(cluster->sim, 5000) != 0);
    sim_run_ms(cluster->sim, 1000);
    INVARIANT(cluster_deploy(cluster, "g", pipelines));
    INVARIANT(sim_run_until(cluster->sim, cluster_is_converged, cluster, 5000));
    return cluster;
}

static uint32_t takeovers(const struct cluster *cluster)
{
    uint32_t sum = 0;
    for (uint32_t i = 0; i < cluster->pipelines_count; i++) sum += cluster->pipelines[i].takeovers;
    return sum;
}

TEST(planned_move_does_not_take_over_a_live_broker_connection)
{
    for (uint64_t seed = 1; seed <= TEST_MANY(50, 8); seed++) {
        struct cluster *cluster = start_cluster(3, 6, seed);
        CHECK(cluster_drain(cluster, "w1"));
        sim_run_ms(cluster->sim, 50); /* The drain is now committed, but its moves are still in progress. */
        CHECK(sim_run_until(cluster->sim, cluster_is_converged, cluster, 2000));
        CHECK_INT(control_worker(cluster_state(cluster), "w1")->assigned_count, 0);
        CHECK_INT(takeovers(cluster), 0);
        cluster_free(cluster);
    }
}

static void kill_after(struct cluster *cluster, const char *victim, uint64_t wait_ms)
{
    sim_run_ms(cluster->sim, wait_ms);
    if (victim[0] == 'l') {
        char name[4] = {'c', (char)('0' + sim_leader(cluster->sim)), '\0'};
        sim_kill(cluster->sim, name);
        sim_run_ms(cluster->sim, 3000);
        sim_restart(cluster->sim, name);
    } else {
        sim_kill_worker(cluster->sim, victim);
        sim_run_ms(cluster->sim, 3000);
        sim_restart(cluster->sim, victim);
    }
}

TEST(cluster_converges_after_a_crash_at_any_point_of_a_handover)
{
    static const char *const victims[] = {"w1", "w2", "leader"};
    for (uint64_t wait_ms = 0; wait_ms <= 120; wait_ms += TEST_MANY(4, 24)) {
        for (size_t i = 0; i < ARRAY_COUNT(victims); i++) {
            struct cluster *cluster = start_cluster(2, 4, 100 + wait_ms);
            CHECK(cluster_drain(cluster, "w1"));
            kill_after(cluster, victims[i], wait_ms);
            if (!sim_run_until(cluster->sim, cluster_is_converged, cluster, 10000))
                test_fail(__FILE__, __LINE__, "%s after %u ms: %s\n%.*s", victims[i], (unsigned)wait_ms,
                          cluster_convergence_problem(cluster), TEXT_ARGS(sim_trace_text(cluster->sim)));
            cluster_free(cluster);
        }
    }
}

TEST(target_takes_over_from_a_frozen_source)
{
    struct cluster *cluster = start_cluster(2, 2, 7);
    CHECK(cluster_drain(cluster, "w1"));
    sim_hang(cluster->sim, "w1");
    sim_run_ms(cluster->sim, 3000);
    const struct group *group = control_group(cluster_state(cluster), "g");
    for (uint32_t i = 0; i < group->instances.count; i++)
        CHECK_STR(group->instances.items[i]->current.worker->id, "w2");
    CHECK_INT(group_status(group), GROUP_RUNNING);
    sim_resume(cluster->sim, "w1");
    CHECK(sim_run_until(cluster->sim, cluster_is_converged, cluster, 5000));
    cluster_free(cluster);
}
