/* Simulates rolling updates. Instances are updated one at a time, and a rollout ends even if a worker or the leader
 * crashes. */
#include "common/json/value.h"
#include "tests/sim/cluster.h"
#include "tests/unit/test.h"

#define PIPELINES 6u

static struct cluster *start_cluster(uint64_t seed, uint32_t fail_percent)
{
    struct cluster *cluster = cluster_new(&(struct cluster_options){
        .coordinators = 3, .workers = 3, .seed = seed, .fail_percent = fail_percent, .has_state = seed % 3 == 2});
    INVARIANT(sim_run_until_leader(cluster->sim, 5000) != 0);
    sim_run_ms(cluster->sim, 1000);
    INVARIANT(cluster_deploy(cluster, "g", PIPELINES));
    INVARIANT(sim_run_until(cluster->sim, cluster_is_converged, cluster, 60000));
    return cluster;
}

static struct spec *updated_spec(void)
{
    struct text_builder text = {0}, why = {0};
    struct json *root;
    struct json_error error;
    struct spec *spec;
    text_append_cstr(&text, "{\"name\":\"g\",\"pipelines\":[");
    for (uint32_t i = 0; i < PIPELINES; i++)
        text_append_format(&text, "%s{\"name\":\"p%u\",\"source\":\"new\"}", i == 0 ? "" : ",", i);
    text_append_cstr(&text, "]}");
    INVARIANT(json_parse(&root, text_builder_view(&text), &error) == 0);
    INVARIANT(spec_parse(&spec, root, NULL, &why) == 0);
    json_free(root);
    text_builder_free(&text);
    text_builder_free(&why);
    return spec;
}

static const struct group *group(const struct cluster *cluster)
{
    return control_group(cluster_state(cluster), "g");
}

static void update(struct cluster *cluster)
{
    void *app = sim_app(cluster->sim, sim_leader(cluster->sim));
    struct plan_input in = cluster_node_plan_input(app);
    struct spec *spec = updated_spec();
    uint32_t unplaced;
    INVARIANT(cluster_node_propose(
                  app, plan_group_put(&in, spec, NULL, NULL, group(cluster), VERSION_UPDATE, &unplaced)) == 0);
    spec_free(spec);
}

static uint32_t count_started(const struct cluster *cluster)
{
    uint32_t started = 0;
    for (uint32_t i = 0; i < group(cluster)->instances.count; i++)
        started += group(cluster)->instances.items[i]->roll == ROLL_STARTED;
    return started;
}

static bool is_finished(void *cluster)
{
    return group(cluster)->last_version == 2 && group(cluster)->rollout.state != ROLLOUT_ROLLING &&
           cluster_is_converged(cluster);
}

/* Checks that every instance runs the new version. */
static void check_active_version(const struct cluster *cluster)
{
    CHECK_INT(group(cluster)->version, 2);
    CHECK_INT(group(cluster)->instances.count, PIPELINES);
    for (uint32_t i = 0; i < PIPELINES; i++) {
        CHECK_STR(instance_spec(group(cluster)->instances.items[i])->source, "new");
        CHECK(group(cluster)->instances.items[i]->roll == ROLL_NONE);
    }
}

TEST(rollout_updates_one_instance_at_a_time)
{
    struct cluster *cluster = start_cluster(1, 0);
    update(cluster);
    while (!is_finished(cluster)) {
        sim_run_ms(cluster->sim, 1);
        CHECK(count_started(cluster) <= 1);
        if (sim_now_ms(cluster->sim) > 60000) break;
    }
    CHECK_STR(rollout_state_name(group(cluster)->rollout.state), "done");
    CHECK_INT(group(cluster)->rollout.done, PIPELINES);
    check_active_version(cluster);
    cluster_free(cluster);
}

TEST(rollout_completes_after_a_crash_at_any_point)
{
    for (uint64_t seed = 1; seed <= TEST_MANY(60, 8); seed++) {
        struct cluster *cluster = start_cluster(seed, 0);
        char name[4] = {'w', '1', '\0'};
        update(cluster);
        sim_run_ms(cluster->sim, 5 + rng_below(sim_rng(cluster->sim), 120));
        if (seed % 2 == 0) {
            name[0] = 'c';
            name[1] = (char)('0' + sim_leader(cluster->sim));
        }
        if (name[1] == '0') name[1] = '1';
        sim_kill(cluster->sim, name);
        sim_run_ms(cluster->sim, 3000);
        sim_restart(cluster->sim, name);
        sim_run_ms(cluster->sim, 3000);
        /* Resubmit the update if it was lost with the leader. */
        if (group(cluster)->last_version == 1) update(cluster);
        CHECK(sim_run_until(cluster->sim, is_finished, cluster, 120000));
        CHECK_STR(rollout_state_name(group(cluster)->rollout.state), "done");
        check_active_version(cluster);
        cluster_free(cluster);
    }
}

/* ---- Updates that wait for a broker ---- */
static void random_fault(struct cluster *cluster)
{
    struct sim *sim = cluster->sim;
    char name[4] = {'w', (char)('1' + rng_below(sim_rng(sim), cluster->workers)), '\0'};
    switch (rng_below(sim_rng(sim), 4)) {
    case 0: (void)cluster_drain(cluster, name); return;
    case 1:
        sim_kill(sim, name);
        sim_run_ms(sim, rng_below(sim_rng(sim), 3000));
        sim_restart(sim, name);
        return;
    case 2:
        sim_hang(sim, name);
        sim_run_ms(sim, 3000);
        sim_resume(sim, name);
        return;
    default:
        name[0] = 'c';
        sim_kill(sim, name);
        sim_run_ms(sim, 1000);
        sim_restart(sim, name);
        return;
    }
}
TEST(update_stays_through_faults_and_an_outage_longer_than_every_timeout)
{
    uint64_t first = test_setting("SIM_SEED", 1), count = test_setting("SIM_SEEDS", 30);
    for (uint64_t seed = first; seed < first + count; seed++) {
        struct cluster *cluster = start_cluster(seed, 0);
        cluster->unreachable_source = "new";
        update(cluster);
        sim_run_ms(cluster->sim, 100 + rng_below(sim_rng(cluster->sim), 2000));
        random_fault(cluster);
        sim_run_ms(cluster->sim, 45000);
        cluster->unreachable_source = NULL;
        CHECK(sim_run_until(cluster->sim, is_finished, cluster, 60000));
        check_active_version(cluster);
        cluster_free(cluster);
    }
}

TEST(failed_start_is_retried_with_the_new_version)
{
    for (uint64_t seed = 1; seed <= TEST_MANY(40, 12); seed++) {
        struct cluster *cluster = start_cluster(seed, 10);
        update(cluster);
        CHECK(sim_run_until(cluster->sim, is_finished, cluster, 200000));
        check_active_version(cluster);
        cluster_free(cluster);
    }
}
