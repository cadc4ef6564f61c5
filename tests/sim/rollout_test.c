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

/* Checks that every instance runs the group's active version. */
static void check_active_version(const struct cluster *cluster)
{
    const char *wanted = group(cluster)->version == 2 ? "new" : group(cluster)->spec->pipelines.items[0].source;
    CHECK_INT(group(cluster)->instances.count, PIPELINES);
    for (uint32_t i = 0; i < PIPELINES; i++) {
        CHECK_STR(instance_spec(group(cluster)->instances.items[i])->source, wanted);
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
#define IDLE_MS_MAX 3000u /* Longest allowed pipeline downtime, well below the update timeout. */

static const char *idle_pipeline(struct cluster *cluster)
{
    for (uint32_t i = 0; i < cluster->pipelines_count; i++)
        if (cluster->pipelines[i].holder[0] == '\0') return cluster->pipelines[i].pipeline_id;
    return NULL;
}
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
/* With even seeds the broker becomes reachable and the update completes. With odd seeds the update is rolled back. */
TEST(previous_program_survives_faults_while_an_update_waits)
{
    uint64_t first = test_setting("SIM_SEED", 1), count = test_setting("SIM_SEEDS", 60), longest_ms = 0;
    for (uint64_t seed = first; seed < first + count; seed++) {
        struct cluster *cluster = start_cluster(seed, 0);
        cluster->unreachable_source = "new";
        update(cluster);
        sim_run_ms(cluster->sim, rng_below(sim_rng(cluster->sim), 2000));
        random_fault(cluster);
        for (uint64_t idle_ms = 0; sim_now_ms(cluster->sim) < 60000 && !is_finished(cluster);
             sim_run_ms(cluster->sim, 20)) {
            idle_ms = idle_pipeline(cluster) == NULL ? 0 : idle_ms + 20;
            if (idle_ms > longest_ms) longest_ms = idle_ms;
            if (idle_ms > IDLE_MS_MAX) {
                test_fail(__FILE__, __LINE__, "%.*s\nseed %u: pipeline %s was down for too long",
                          TEXT_ARGS(sim_trace_text(cluster->sim)), (unsigned)seed, idle_pipeline(cluster));
                break;
            }
            if (seed % 2 == 0 && sim_now_ms(cluster->sim) > 20000) cluster->unreachable_source = NULL;
        }
        CHECK(sim_run_until(cluster->sim, is_finished, cluster, 60000));
        CHECK_STR(rollout_state_name(group(cluster)->rollout.state), seed % 2 == 0 ? "done" : "rolled_back");
        check_active_version(cluster);
        cluster_free(cluster);
    }
    printf("%u waiting updates, longest pipeline downtime %u ms\n", (unsigned)count, (unsigned)longest_ms);
}

TEST(failed_start_rolls_back_the_whole_group)
{
    uint32_t rolled_back = 0;
    for (uint64_t seed = 1; seed <= TEST_MANY(40, 12); seed++) {
        struct cluster *cluster = start_cluster(seed, 10);
        update(cluster);
        CHECK(sim_run_until(cluster->sim, is_finished, cluster, 200000));
        rolled_back += group(cluster)->rollout.state == ROLLOUT_ROLLED_BACK;
        check_active_version(cluster);
        cluster_free(cluster);
    }
    /* The seeds must cover both completed and rolled-back updates. */
    CHECK(rolled_back > 2 && rolled_back < TEST_MANY(40, 12) - 2);
}
