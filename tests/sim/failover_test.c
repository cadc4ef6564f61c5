/* Injects one fault per test and checks the resulting event trace. */
#include "coordinator/node_config.h"
#include "tests/sim/cluster.h"
#include "tests/unit/test.h"

/* Starts a converged cluster with three coordinators. The home coordinator is c1 for w1 and w4, c2 for w2, and c3 for
 * w3. */
static struct cluster *start_cluster(uint32_t workers, uint32_t pipelines, uint64_t seed)
{
    struct cluster *cluster =
        cluster_new(&(struct cluster_options){.coordinators = 3, .workers = workers, .seed = seed});
    INVARIANT(sim_run_until_leader(cluster->sim, 5000) != 0);
    sim_run_ms(cluster->sim, 1000);
    INVARIANT(cluster_deploy(cluster, "g", pipelines));
    INVARIANT(sim_run_until(cluster->sim, cluster_is_converged, cluster, 5000));
    sim_trace_clear(cluster->sim);
    return cluster;
}

static const char *leader(const struct cluster *cluster)
{
    static char name[4] = "c0";
    name[1] = (char)('0' + sim_leader(cluster->sim));
    return name;
}

static uint64_t epoch_of(const struct cluster *cluster, const char *pipeline)
{
    return group_instance(control_group(cluster_state(cluster), "g"), pipeline)->last_epoch;
}

TEST(killed_worker_fails_over_within_250_ms)
{
    struct cluster *cluster = start_cluster(3, 4, 42);
    uint64_t start_ms = sim_now_ms(cluster->sim);
    sim_kill_worker(cluster->sim, "w1");
    CHECK(sim_run_until(cluster->sim, cluster_is_converged, cluster, 1000));
    CHECK(sim_now_ms(cluster->sim) - start_ms <= 250);
    CHECK_TRACE(cluster->sim, "[1537] c1 worker_lost w1\n"
                              "[1537] c1 migration_started p0 w1>w2@2 failover\n"
                              "[1537] c1 migration_started p3 w1>w3@2 failover\n"
                              "[1560] c1 migration_completed p3 w1>w3@2\n"
                              "[1562] c1 migration_completed p0 w1>w2@2\n"
                              "[1562] c1 worker_unhealthy w1\n");
    cluster_free(cluster);
}

TEST(frozen_worker_times_out_and_rejoins_without_pipelines)
{
    struct cluster *cluster = start_cluster(3, 3, 43);
    uint64_t start_ms = sim_now_ms(cluster->sim);
    sim_hang(cluster->sim, "w2");
    sim_run_ms(cluster->sim, 800);
    CHECK_TRACE(cluster->sim, "");
    sim_run_ms(cluster->sim, 700);
    CHECK_STR(worker_status_name(control_worker(cluster_state(cluster), "w2")->status), "unhealthy");
    sim_resume(cluster->sim, "w2");
    CHECK(sim_run_until(cluster->sim, cluster_is_converged, cluster, 2000));
    CHECK(sim_now_ms(cluster->sim) - start_ms <= 2000);
    CHECK_TRACE(cluster->sim, "[2470] c1 worker_lost w2\n"
                              "[2470] c1 migration_started p1 w2>w1@2 failover\n"
                              "[2484] c1 migration_completed p1 w2>w1@2\n"
                              "[2484] c1 worker_unhealthy w2\n"
                              "[3045] c1 worker_recovered w2\n");
    cluster_free(cluster);
}

TEST(workers_of_a_killed_coordinator_reconnect_without_moving_pipelines)
{
    struct cluster *cluster = start_cluster(4, 4, 44);
    const char *victim = sim_leader(cluster->sim) == 1 ? "c2" : "c1";
    sim_kill(cluster->sim, victim);
    sim_run_ms(cluster->sim, 10000);
    CHECK(cluster_is_converged(cluster));
    CHECK_TRACE(cluster->sim, "");
    sim_restart(cluster->sim, victim);
    sim_run_ms(cluster->sim, 10000);
    CHECK(cluster_is_converged(cluster));
    for (uint32_t i = 1; i <= 4; i++) {
        char name[4] = {'w', (char)('0' + i), '\0'};
        CHECK_INT(control_worker(cluster_state(cluster), name)->coordinator, (i - 1) % 3 + 1);
    }
    cluster_free(cluster);
}

TEST(killing_the_leader_moves_no_pipelines)
{
    struct cluster *cluster = start_cluster(4, 4, 45);
    sim_kill(cluster->sim, leader(cluster));
    sim_run_ms(cluster->sim, 10000);
    CHECK(cluster_is_converged(cluster));
    CHECK_TRACE(cluster->sim, "");
    cluster_free(cluster);
}

static bool c3_leads(void *sim)
{
    return sim_leader(sim) == 3;
}

/* Kills `worker` and the leader c3 at the same time, and returns the cluster once it has converged. */
static struct cluster *killed_with_the_leader(const char *worker)
{
    struct cluster *cluster = start_cluster(3, 3, 46);
    sim_transfer_leadership(cluster->sim, 3);
    INVARIANT(sim_run_until(cluster->sim, c3_leads, cluster->sim, 1000));
    sim_run_ms(cluster->sim, 1000);
    sim_kill_worker(cluster->sim, worker);
    sim_kill(cluster->sim, "c3");
    INVARIANT(sim_run_until(cluster->sim, cluster_is_converged, cluster, 5000));
    return cluster;
}

TEST(new_leader_fails_over_a_worker_killed_with_the_old_leader)
{
    struct cluster *cluster = killed_with_the_leader("w2");
    CHECK_TRACE(cluster->sim, "[2573] c1 worker_lost w2\n"
                              "[2573] c1 migration_started p1 w2>w1@2 failover\n"
                              "[2589] c1 migration_completed p1 w2>w1@2\n"
                              "[2589] c1 worker_unhealthy w2\n");
    cluster_free(cluster);
}

TEST(worker_killed_with_its_coordinator_fails_over_after_the_grace_period)
{
    struct cluster *cluster = killed_with_the_leader("w3");
    CHECK_TRACE(cluster->sim, "[5604] c1 worker_lost w3\n"
                              "[5604] c1 migration_started p2 w3>w1@2 failover\n"
                              "[5650] c1 migration_completed p2 w3>w1@2\n"
                              "[5650] c1 worker_unhealthy w3\n");
    cluster_free(cluster);
}

TEST(restarting_all_coordinators_restarts_no_pipelines)
{
    struct cluster *cluster = start_cluster(3, 6, 47);
    sim_kill(cluster->sim, "c1");
    sim_kill(cluster->sim, "c2");
    sim_kill(cluster->sim, "c3");
    sim_run_ms(cluster->sim, 20000);
    sim_restart(cluster->sim, "c1");
    sim_restart(cluster->sim, "c2");
    sim_restart(cluster->sim, "c3");
    sim_run_ms(cluster->sim, 15000);
    CHECK(cluster_is_converged(cluster));
    CHECK_TRACE(cluster->sim, "");
    for (uint32_t i = 0; i < 6; i++) {
        char name[4] = {'p', (char)('0' + i), '\0'};
        CHECK_INT(epoch_of(cluster, name), 1);
    }
    cluster_free(cluster);
}

TEST(isolated_worker_fails_over_and_rejoins_without_pipelines)
{
    struct cluster *cluster = start_cluster(3, 3, 48);
    sim_isolate(cluster->sim, "w1");
    sim_run_ms(cluster->sim, 2000);
    sim_heal_all(cluster->sim);
    CHECK(sim_run_until(cluster->sim, cluster_is_converged, cluster, 3000));
    CHECK_TRACE(cluster->sim, "[2468] c1 worker_lost w1\n"
                              "[2468] c1 migration_started p0 w1>w2@2 failover\n"
                              "[2539] c1 migration_completed p0 w1>w2@2\n"
                              "[2539] c1 worker_unhealthy w1\n"
                              "[3547] c1 worker_recovered w1\n");
    cluster_free(cluster);
}

TEST(worker_partitioned_from_its_coordinator_connects_to_another)
{
    struct cluster *cluster = start_cluster(3, 3, 49);
    sim_partition(cluster->sim, "w1", "c1");
    sim_run_ms(cluster->sim, 5000);
    CHECK(cluster_is_converged(cluster));
    CHECK_TRACE(cluster->sim, "");
    cluster_free(cluster);
}

/* Partitions c3 and w3 from the rest of the cluster. */
static void partition(struct cluster *cluster)
{
    static const char *const minority[] = {"c3", "w3"}, *const majority[] = {"c1", "c2", "w1", "w2"};
    for (size_t i = 0; i < ARRAY_COUNT(minority); i++)
        for (size_t k = 0; k < ARRAY_COUNT(majority); k++) sim_partition(cluster->sim, minority[i], majority[k]);
}

TEST(worker_in_a_minority_partition_does_not_reclaim_its_broker_sessions)
{
    for (uint64_t seed = 60; seed < TEST_MANY(80, 63); seed++) {
        struct cluster *cluster = start_cluster(3, 6, seed);
        partition(cluster);
        sim_run_ms(cluster->sim, 20000);
        CHECK_INT(control_worker(cluster_state(cluster), "w3")->assigned_count, 0);
        for (uint32_t i = 0; i < cluster->pipelines_count; i++) CHECK(strcmp(cluster->pipelines[i].holder, "w3") != 0);
        sim_heal_all(cluster->sim);
        CHECK(sim_run_until(cluster->sim, cluster_is_converged, cluster, 5000));
        uint32_t takeovers = 0;
        for (uint32_t i = 0; i < cluster->pipelines_count; i++) takeovers += cluster->pipelines[i].takeovers;
        CHECK_INT(takeovers, 2);
        cluster_free(cluster);
    }
}

TEST(workers_leave_a_leaderless_coordinator_without_moving_pipelines)
{
    struct cluster *cluster = start_cluster(3, 3, 81);
    sim_partition(cluster->sim, "c3", "c1");
    sim_partition(cluster->sim, "c3", "c2");
    sim_run_ms(cluster->sim, 10000);
    CHECK(control_worker(cluster_state(cluster), "w3")->coordinator != 3);
    CHECK_TRACE(cluster->sim, "");
    sim_heal_all(cluster->sim);
    sim_run_ms(cluster->sim, 10000);
    CHECK(cluster_is_converged(cluster));
    CHECK_INT(control_worker(cluster_state(cluster), "w3")->coordinator, 3);
    CHECK_TRACE(cluster->sim, "");
    cluster_free(cluster);
}

TEST(leaderless_coordinator_does_not_confirm_ownership)
{
    struct cluster *cluster = start_cluster(3, 3, 80);
    struct cluster_pipeline *pipeline = NULL;
    for (uint32_t i = 0; i < cluster->pipelines_count; i++)
        if (strcmp(cluster->pipelines[i].holder, "w3") == 0) pipeline = &cluster->pipelines[i];
    partition(cluster);
    sim_run_ms(cluster->sim, 1000); /* c3 has lost the leader, but w3 is still connected to c3. */
    (void)snprintf(pipeline->holder, sizeof pipeline->holder, "w9");
    sim_run_ms(cluster->sim, 500);
    CHECK_STR(pipeline->holder, "w9");
    sim_heal_all(cluster->sim);
    CHECK(sim_run_until(cluster->sim, cluster_is_converged, cluster, 2000));
    CHECK_STR(pipeline->holder, "w3");
    cluster_free(cluster);
}

TEST(drained_worker_hands_over_all_pipelines)
{
    struct cluster *cluster = start_cluster(2, 2, 50);
    CHECK(cluster_drain(cluster, "w1"));
    sim_run_ms(cluster->sim, 500);
    CHECK(cluster_is_converged(cluster));
    CHECK_TRACE(cluster->sim, "[1544] c1 worker_draining w1\n"
                              "[1549] c1 migration_started p0 w1>w2@2 drain\n"
                              "[1615] c1 migration_completed p0 w1>w2@2\n"
                              "[1615] c1 worker_drained w1\n");
    cluster_free(cluster);
}

TEST(first_worker_to_return_after_a_total_outage_takes_over)
{
    struct cluster *cluster = start_cluster(2, 2, 53);
    sim_kill_worker(cluster->sim, "w1");
    sim_kill_worker(cluster->sim, "w2");
    sim_run_ms(cluster->sim, 6000);
    CHECK_INT(group_status(control_group(cluster_state(cluster), "g")), GROUP_FAILED);
    sim_restart(cluster->sim, "w2");
    uint64_t start_ms = sim_now_ms(cluster->sim);
    CHECK(sim_run_until(cluster->sim, cluster_is_converged, cluster, 2000));
    CHECK(sim_now_ms(cluster->sim) - start_ms <= 500);
    CHECK_TRACE(cluster->sim, "[1544] c1 worker_lost w1\n"
                              "[1544] c1 migration_started p0 w1>w2@2 failover\n"
                              "[1549] c1 worker_lost w2\n"
                              "[1549] c1 migration_failed p0 w1>w2@2 the target worker was lost\n"
                              "[1549] c1 placement_failed g/p0 w1@1\n"
                              "[1549] c1 placement_failed g/p1 w2@1\n"
                              "[6605] c1 worker_unhealthy w1\n"
                              "[6607] c1 worker_unhealthy w2\n"
                              "[7551] c1 worker_recovered w2\n"
                              "[7555] c1 placement_assigned g/p0 w2@3\n"
                              "[7555] c1 placement_assigned g/p1 w2@2\n"
                              "[7578] c1 placement_running g/p0 w2@3\n"
                              "[7601] c1 placement_running g/p1 w2@2\n");
    cluster_free(cluster);
}

TEST(only_worker_keeps_its_epochs_after_a_partition)
{
    struct cluster *cluster = start_cluster(1, 2, 52);
    sim_isolate(cluster->sim, "w1");
    sim_run_ms(cluster->sim, 5000);
    sim_heal_all(cluster->sim);
    uint64_t start_ms = sim_now_ms(cluster->sim);
    CHECK(sim_run_until(cluster->sim, cluster_is_converged, cluster, 60000));
    CHECK(sim_now_ms(cluster->sim) - start_ms <= 1000);
    CHECK_INT(epoch_of(cluster, "p0"), 1);
    cluster_free(cluster);
}

static double grace_s(char *flag, char *value)
{
    OWNED(text_builder) why = {0};
    struct coordinator_options options = {0};
    struct option_rest rest = {0};
    struct node_config config;
    struct option_sources sources = {.argc = 5, .argv = (char *[]){"--ephemeral", "--ping-misses", "80", flag, value}};
    INVARIANT(options_parse(coordinator_option_table, coordinator_option_count, &options, &sources, &rest, &why) == 0);
    INVARIANT(node_config_read(&config, &options, &why) == 0);
    double seconds = config.grace_s;
    node_config_free(&config);
    option_rest_free(&rest);
    options_free(coordinator_option_table, coordinator_option_count, &options);
    return seconds;
}

/* A shorter grace period would end before the workers of a frozen coordinator start to reconnect. */
TEST(default_reconnect_grace_outlasts_the_ping_timeout)
{
    CHECK(grace_s("--ping-interval-ms", "100") == 10);
    CHECK(grace_s("--ping-interval-ms", "10") == 3);
    CHECK(grace_s("--reconnect-grace", "0") == 0);
}
