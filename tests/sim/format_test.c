/* Raises the format of a running cluster while coordinators fail. The record of a lost worker of the previous release
 * holds the format back until the test removes it. */
#include "coordinator/control/state/formats.h"
#include "tests/sim/cluster.h"
#include "tests/unit/test.h"

#define SWITCH_MS_MAX 40u /* Longer than the removal of the worker and the switch together. */

static const char *const names[] = {"", "c1", "c2", "c3"};

static struct command *new_command(const struct cluster *cluster, enum command_kind kind)
{
    return command_new(kind, sim_now_ms(cluster->sim) + SIM_WALL_MS, sim_leader(cluster->sim));
}

static void propose(const struct cluster *cluster, struct command *cmd)
{
    INVARIANT(cluster_node_propose(sim_app(cluster->sim, sim_leader(cluster->sim)), cmd) == 0);
}

static struct cluster *start_in_previous_format(uint64_t seed, uint32_t snapshot_threshold)
{
    struct cluster *cluster = cluster_new(&(struct cluster_options){
        .coordinators = 3, .workers = 3, .seed = seed, .has_state = true, .snapshot_threshold = snapshot_threshold});
    sim_kill_worker(cluster->sim, "w3");
    INVARIANT(sim_run_until_leader(cluster->sim, 5000) != 0);
    struct command *cmd = new_command(cluster, COMMAND_WORKER_JOINED);
    cmd->worker_joined = (struct command_worker_joined){.id = command_text(cmd, TEXT("w3")),
                                                        .version = command_text(cmd, TEXT("0.6.0")),
                                                        .coordinator = 1,
                                                        .session = 1};
    propose(cluster, cmd);
    sim_run_ms(cluster->sim, 3000);
    INVARIANT(cluster_deploy(cluster, "g", 2));
    INVARIANT(sim_run_until(cluster->sim, cluster_is_replicated, cluster, 60000));
    return cluster;
}

static void remove_old_worker(const struct cluster *cluster)
{
    struct command *cmd = new_command(cluster, COMMAND_WORKER_REMOVED);
    cmd->worker_removed.id = command_text(cmd, TEXT("w3"));
    propose(cluster, cmd);
}

/* True if the state and the directory of each live coordinator have `format`. */
static bool has_format(const struct cluster *cluster, uint32_t format)
{
    for (uint32_t id = 1; id <= 3; id++) {
        void *app = sim_app(cluster->sim, id);
        if (app == NULL) continue;
        if (control_format(cluster_node_control(app)) != format || sim_stored_format(names[id]) != format) return false;
    }
    return true;
}

static bool is_raised(void *cluster)
{
    return has_format(cluster, CONTROL_FORMAT);
}

static void check_end(struct cluster *cluster)
{
    cluster_repair(cluster);
    CHECK(sim_run_until(cluster->sim, is_raised, cluster, 10000));
    CHECK(sim_run_until(cluster->sim, cluster_is_replicated, cluster, 20000));
    for (uint32_t i = 0; i < cluster->pipelines_count; i++) CHECK_INT(cluster->pipelines[i].states_lost, 0);
    cluster_free(cluster);
}

TEST(format_is_raised_although_the_leader_crashes_at_any_moment_of_the_switch)
{
    uint32_t crashes_after_switch = 0;
    for (uint32_t delay_ms = 0; delay_ms < SWITCH_MS_MAX; delay_ms++) {
        struct cluster *cluster = start_in_previous_format(1, 0);
        const char *leader = names[sim_leader(cluster->sim)];
        CHECK(has_format(cluster, CONTROL_FORMAT_OLDEST));
        remove_old_worker(cluster);
        sim_run_ms(cluster->sim, delay_ms);
        crashes_after_switch += is_raised(cluster);
        sim_kill(cluster->sim, leader);
        CHECK(sim_run_until_leader(cluster->sim, 5000) != 0);
        if (control_worker(cluster_state(cluster), "w3") != NULL) remove_old_worker(cluster);
        CHECK(sim_run_until(cluster->sim, is_raised, cluster, 5000));
        check_end(cluster);
    }
    CHECK(crashes_after_switch > 0 && crashes_after_switch < SWITCH_MS_MAX);
}

TEST(member_that_is_down_during_the_switch_gets_the_format_from_the_log_or_a_snapshot)
{
    for (uint32_t snapshot_threshold = 0; snapshot_threshold <= 4; snapshot_threshold += 4) {
        struct cluster *cluster = start_in_previous_format(2, snapshot_threshold);
        const char *absent = names[sim_leader(cluster->sim) % 3 + 1];
        sim_kill(cluster->sim, absent);
        remove_old_worker(cluster);
        CHECK(sim_run_until(cluster->sim, is_raised, cluster, 5000));
        CHECK(cluster_deploy(cluster, "later", 4));
        CHECK(sim_run_until(cluster->sim, cluster_is_replicated, cluster, 20000));
        CHECK_INT(sim_stored_format(absent), CONTROL_FORMAT_OLDEST);
        check_end(cluster);
    }
}
