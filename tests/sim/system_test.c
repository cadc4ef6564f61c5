/* Tests exactly-once delivery under sequential faults, with real coordinators and workers (see system.h). */
#include <inttypes.h>
#include <stdio.h>

#include "common/base/clock.h"
#include "tests/sim/cluster.h"
#include "tests/sim/sim_wire.h"
#include "tests/sim/system.h"
#include "tests/unit/test.h"
#include "worker/connectors/mqtt/qos2.h"

#define FAULTS 8
#define PROGRAM \
    "connector mq = mqtt(host: \\\"" SYSTEM_BROKER "\\\", port: 1883)\\n" \
    "stream Out = Input.from(mq, topic: \\\"in\\\").emit(n, at: to_int(event_time()))" \
    ".emit(n, at, total: (prev(total) ?? 0) + n, times: (prev(times) ?? 0) + at).to(mq, topic: \\\"out\\\", qos: " \
    "2)\\n"
#define UNREACHABLE_OUTPUT \
    "connector away = mqtt(host: \\\"" SYSTEM_BROKER \
    "\\\", port: 1)\\nstream Never = Out.where(n < 0).to(away, topic: \\\"never\\\")\\n"

static const struct instance *pipeline_of(const struct cluster *cluster)
{
    const struct group *group = control_group(cluster_state(cluster), "g");
    return group == NULL ? NULL : group->instances.items[0];
}
static struct system_broker *broker_of(const struct cluster *cluster)
{
    return sim_model(cluster->sim, SYSTEM_BROKER);
}
static bool is_replicated(void *arg)
{
    const struct cluster *cluster = arg;
    const struct instance *instance =
        sim_leader(cluster->sim) == 0 || !sim_is_caught_up(cluster->sim) ? NULL : pipeline_of(cluster);
    if (instance == NULL || instance->status != INSTANCE_RUNNING || !instance->standby.is_in_sync) return false;
    MAP_EACH (entry, &cluster_state(cluster)->workers)
        if (!worker_is_ready(entry->value)) return false;
    return true;
}
static bool has_caught_up(void *arg)
{
    struct system_counts counts = system_broker_counts(broker_of(arg));
    return counts.inputs - counts.results < 30;
}
/* Waits until the cluster passes three consecutive health checks, so that delayed effects of the last fault are over.
 * Returns false on timeout. */
static bool wait_until_settled(struct cluster *cluster)
{
    for (uint32_t healthy_checks = 0; healthy_checks < 3; sim_run_ms(cluster->sim, 100)) {
        healthy_checks = is_replicated(cluster) && has_caught_up(cluster) ? healthy_checks + 1 : 0;
        if (!sim_run_until(cluster->sim, is_replicated, cluster, 90000) ||
            !sim_run_until(cluster->sim, has_caught_up, cluster, 90000))
            return false;
    }
    return is_replicated(cluster) || wait_until_settled(cluster);
}

static void update(struct cluster *cluster, const char *extra_source)
{
    char source[1024];
    (void)snprintf(source, sizeof source, "%s%s# %" PRIu64 "\\n", PROGRAM, extra_source, sim_now_ms(cluster->sim));
    INVARIANT(cluster_put(cluster, "g", 1, source));
}
static void migrate_with_clock(struct cluster *cluster, const char *to, int64_t clock_offset_ms)
{
    void *leader = sim_app(cluster->sim, sim_leader(cluster->sim));
    struct plan_input in = cluster_node_plan_input(leader);
    enum placement_obstacle obstacle;
    struct command *command;
    in.wall_ms += (uint64_t)clock_offset_ms;
    if (plan_migrate(&in, pipeline_of(cluster), control_worker(in.control, to), &obstacle, &command) == 0)
        (void)!cluster_node_propose(leader, command);
}
static void migrate(struct cluster *cluster, const char *to)
{
    migrate_with_clock(cluster, to, 0);
}
static void partition_from_coordinators(struct cluster *cluster, const char *worker)
{
    for (char name[] = "c1"; name[1] <= '3'; name[1]++) sim_partition(cluster->sim, worker, name);
}
/* Kills `victim` while an update waits for an unreachable broker, and then supersedes the update with a working
 * version. */
static void kill_while_an_update_waits(struct cluster *cluster, const char *victim)
{
    update(cluster, UNREACHABLE_OUTPUT);
    sim_run_ms(cluster->sim, rng_below(sim_rng(cluster->sim), 2) == 0 ? rng_below(sim_rng(cluster->sim), 20) : 1500);
    sim_kill(cluster->sim, victim);
    sim_run_ms(cluster->sim, 1000);
    update(cluster, "");
}
/* The crash can hit any step of the edit. */
static void edit(struct cluster *cluster, const char *victim)
{
    struct rng *rng = sim_rng(cluster->sim);
    update(cluster, rng_below(rng, 2) == 0 ? "" : "stream Added = Out.where(n < 0)\\n");
    if (rng_below(rng, 2) == 0) return;
    sim_run_ms(cluster->sim, rng_below(rng, 60));
    sim_kill(cluster->sim, victim);
}
static void lose_broker_and_stop(struct cluster *cluster, const char *primary)
{
    system_broker_disconnect(broker_of(cluster));
    sim_run_ms(cluster->sim, rng_below(sim_rng(cluster->sim), 150));
    sim_hang(cluster->sim, primary);
}
/* Delays a reconnection that a coordinator has approved, so that it reaches the broker after the standby has taken
 * over. */
static void connect_too_late(struct cluster *cluster, const char *primary)
{
    struct sim *sim = cluster->sim;
    sim_partition_one_way(sim, primary, SYSTEM_BROKER);
    sim_run_ms(sim, 20);
    system_broker_disconnect(broker_of(cluster));
    sim_run_ms(sim, 150);
    partition_from_coordinators(cluster, primary);
    sim_run_ms(sim, 400 + rng_below(sim_rng(sim), 1000));
    sim_heal_all(sim);
    partition_from_coordinators(cluster, primary);
}
/* Kills all coordinators and then the standby. The primary must wait. */
static void lose_coordinators_and_standby(struct cluster *cluster, const char *standby)
{
    for (char name[] = "c1"; name[1] <= '3'; name[1]++) sim_kill(cluster->sim, name);
    sim_run_ms(cluster->sim, rng_below(sim_rng(cluster->sim), 1500));
    sim_kill(cluster->sim, standby);
    sim_run_ms(cluster->sim, 100);
    uint64_t before = system_broker_counts(broker_of(cluster)).results;
    sim_run_ms(cluster->sim, 200);
    if (system_broker_counts(broker_of(cluster)).results > before)
        sim_violation(cluster->sim, "the primary continued before the loss of its standby was recorded");
}
/* Cuts the replication link while the primary cannot reach the coordinators. The coordinators promote the standby at
 * about the same time or later. */
static void lose_standby_while_partitioned(struct cluster *cluster, const char *primary, const char *standby)
{
    partition_from_coordinators(cluster, primary);
    sim_run_ms(cluster->sim, rng_below(sim_rng(cluster->sim), 350));
    sim_reset(cluster->sim, primary, standby);
    sim_run_ms(cluster->sim, rng_below(sim_rng(cluster->sim), 2500));
    sim_heal_all(cluster->sim);
}
static void fault(struct cluster *cluster)
{
    struct sim *sim = cluster->sim;
    const struct instance *instance = pipeline_of(cluster);
    char primary[4], standby[4], third[] = "w1", coordinator[] = {'c', (char)('1' + rng_below(sim_rng(sim), 3)), '\0'};
    (void)snprintf(primary, sizeof primary, "%s", instance->current.worker->id);
    (void)snprintf(standby, sizeof standby, "%s", instance->standby.worker->id);
    while (strcmp(third, primary) == 0 || strcmp(third, standby) == 0) third[1]++;
    const char *victim = rng_below(sim_rng(sim), 3) == 0 ? standby : primary;
    unsigned choice = (unsigned)rng_below(sim_rng(sim), 20);
    sim_trace(sim, "test", "fault %u, victim %s, primary %s, standby %s", choice, victim, primary, standby);
    switch (choice) {
    case 0:
    case 1: sim_kill(sim, victim); return;
    case 2:
    case 3: sim_hang(sim, victim); return;
    case 4: sim_isolate(sim, victim); return;
    case 5: sim_partition(sim, primary, standby); return;
    case 6: sim_partition(sim, primary, SYSTEM_BROKER); return;
    case 7: partition_from_coordinators(cluster, victim); return;
    case 8: system_broker_disconnect(broker_of(cluster)); return;
    case 9:
        sim_kill(sim, coordinator);
        sim_kill(sim, victim);
        return;
    case 10: migrate(cluster, victim == standby ? third : standby); return;
    case 11:
        migrate(cluster, victim == standby ? third : standby);
        sim_run_ms(sim, rng_below(sim_rng(sim), 40));
        sim_kill(sim, primary);
        return;
    case 12: edit(cluster, victim); return;
    case 13: kill_while_an_update_waits(cluster, victim); return;
    case 14: lose_broker_and_stop(cluster, primary); return;
    case 15: connect_too_late(cluster, primary); return;
    case 16: lose_coordinators_and_standby(cluster, standby); return;
    case 17: sim_reset(sim, primary, standby); return;
    case 18:
    case 19: lose_standby_while_partitioned(cluster, primary, standby); return;
    }
    UNREACHABLE();
}

static bool is_done(void *arg)
{
    struct system_counts counts = system_broker_counts(broker_of(arg));
    return counts.results == counts.inputs && counts.acknowledged == counts.inputs;
}
/* Injects a series of faults. Returns false if the cluster did not recover, did not process all inputs, or lost
 * state. */
static bool run_faults(struct cluster *cluster)
{
    for (uint32_t i = 0; i < FAULTS; i++) {
        if (!wait_until_settled(cluster)) return false;
        fault(cluster);
        sim_run_ms(cluster->sim,
                   rng_below(sim_rng(cluster->sim), rng_below(sim_rng(cluster->sim), 3) == 0 ? 4000 : 400));
        cluster_repair(cluster);
    }
    system_broker_set_load(broker_of(cluster), false);
    return wait_until_settled(cluster) && sim_run_until(cluster->sim, is_done, cluster, 90000) &&
           pipeline_of(cluster)->states_lost == 0;
}

/* Set SIM_SEED=324 SIM_SEEDS=1 to repeat one seed, or SIM_SEEDS=10000 for a longer search. With even seeds, the broker
 * reuses packet ids as early as possible. */
TEST(results_are_correct_and_delivered_exactly_once_under_faults)
{
    uint64_t first = test_setting("SIM_SEED", 1), count = test_setting("SIM_SEEDS", TEST_MANY(30, 6));
    struct system_counts sum = {0};
    for (uint64_t seed = first; seed < first + count; seed++) {
        struct cluster_options options = {
            .coordinators = 3, .workers = SYSTEM_WORKERS + 1, .seed = seed, .model = &system_model};
        struct cluster *cluster = cluster_new(&options);
        if (seed % 2 == 0) system_broker_reuse_ids(broker_of(cluster));
        INVARIANT(sim_run_until_leader(cluster->sim, 5000) != 0);
        sim_run_ms(cluster->sim, 2000);
        update(cluster, "");
        if (!run_faults(cluster))
            test_fail(__FILE__, __LINE__, "%.*s\nseed %u: the pipeline stalled or lost state",
                      TEXT_ARGS(sim_trace_text(cluster->sim)), (unsigned)seed);
        struct system_counts counts = system_broker_counts(broker_of(cluster));
        sum.results += counts.results;
        sum.inputs_repeated += counts.inputs_repeated;
        sum.results_repeated += counts.results_repeated;
        cluster_free(cluster);
    }
    printf("%" PRIu64 " faults, %" PRIu64 " results; %" PRIu64 " inputs and %" PRIu64 " results were sent again\n",
           count * FAULTS, sum.results, sum.inputs_repeated, sum.results_repeated);
    CHECK(count == 1 || (sum.inputs_repeated > 0 && sum.results_repeated > 0));
}

/* Inputs never pause. If `Silent` fired, the broker would report a repeated result. */
TEST(an_outage_is_not_mistaken_for_silence)
{
    struct cluster *cluster = cluster_new(
        &(struct cluster_options){.coordinators = 3, .workers = SYSTEM_WORKERS + 1, .seed = 1, .model = &system_model});
    INVARIANT(sim_run_until_leader(cluster->sim, 5000) != 0);
    sim_run_ms(cluster->sim, 2000);
    update(cluster, "stream Silent = Out.debounce(2500ms).to(mq, topic: \\\"out\\\", qos: 2)\\n");
    CHECK(wait_until_settled(cluster));
    for (char worker[] = "w1"; worker[1] <= '3'; worker[1]++) sim_partition(cluster->sim, worker, SYSTEM_BROKER);
    sim_run_ms(cluster->sim, 3000);
    sim_kill(cluster->sim, pipeline_of(cluster)->current.worker->id);
    sim_run_ms(cluster->sim, 3000);
    cluster_repair(cluster);
    CHECK(wait_until_settled(cluster));
    CHECK_INT(pipeline_of(cluster)->states_lost, 0);
    cluster_free(cluster);
}

static uint64_t releases_after_crash(struct cluster *cluster)
{
    uint64_t before = system_broker_counts(broker_of(cluster)).unmatched_releases;
    char primary[4];
    (void)snprintf(primary, sizeof primary, "%s", pipeline_of(cluster)->current.worker->id);
    sim_kill(cluster->sim, primary);
    sim_run_ms(cluster->sim, 1000);
    cluster_repair(cluster);
    INVARIANT(wait_until_settled(cluster));
    return system_broker_counts(broker_of(cluster)).unmatched_releases - before;
}
/* Releasing every possible packet id would send the broker 64,000 packets when a worker with 1,000 pipelines fails. */
TEST(standby_releases_only_packet_ids_that_may_be_pending)
{
    struct cluster *cluster = cluster_new(
        &(struct cluster_options){.coordinators = 3, .workers = SYSTEM_WORKERS + 1, .seed = 1, .model = &system_model});
    INVARIANT(sim_run_until_leader(cluster->sim, 5000) != 0);
    sim_run_ms(cluster->sim, 2000);
    update(cluster, "");
    CHECK(wait_until_settled(cluster));
    system_broker_set_load(broker_of(cluster), false);
    CHECK(sim_run_until(cluster->sim, is_done, cluster, 90000) && wait_until_settled(cluster));
    system_broker_add_input(broker_of(cluster));
    CHECK(sim_run_until(cluster->sim, is_done, cluster, 90000) && wait_until_settled(cluster));
    /* The last result is released again, because the primary replicated nothing after it. */
    CHECK_INT(releases_after_crash(cluster), 1);
    /* The new standby is notified of completed releases even without a new result. */
    CHECK_INT(releases_after_crash(cluster), 0);
    /* After a reconnect, the broker may have restored an older session, so any packet id may be pending. */
    system_broker_disconnect(broker_of(cluster));
    sim_run_ms(cluster->sim, 1000);
    CHECK(wait_until_settled(cluster));
    CHECK_INT(releases_after_crash(cluster), 2 * QOS2_SLOTS);
    system_broker_add_input(broker_of(cluster));
    CHECK(sim_run_until(cluster->sim, is_done, cluster, 90000));
    cluster_free(cluster);
}

/* A one-way partition blocks the primary's last PUBREL packets, while the broker's responses to later results still
 * arrive. */
TEST(standby_repeats_unacknowledged_releases)
{
    struct cluster *cluster = cluster_new(
        &(struct cluster_options){.coordinators = 3, .workers = SYSTEM_WORKERS + 1, .seed = 1, .model = &system_model});
    INVARIANT(sim_run_until_leader(cluster->sim, 5000) != 0);
    sim_run_ms(cluster->sim, 2000);
    update(cluster, "");
    CHECK(wait_until_settled(cluster));
    for (uint32_t i = 0; i < TEST_MANY(40, 10); i++) {
        sim_partition_one_way(cluster->sim, pipeline_of(cluster)->current.worker->id, SYSTEM_BROKER);
        sim_run_ms(cluster->sim, 20);
        (void)releases_after_crash(cluster);
    }
    system_broker_set_load(broker_of(cluster), false);
    CHECK(sim_run_until(cluster->sim, is_done, cluster, 90000));
    cluster_free(cluster);
}

/* ---- Moves whose source cannot replicate while it processes inputs ---- */
struct move {
    struct cluster *cluster;
    char primary[4], standby[4], third[4];
};
static struct move start_move_test(uint64_t seed)
{
    struct cluster *cluster = cluster_new(&(struct cluster_options){
        .coordinators = 3, .workers = SYSTEM_WORKERS + 1, .seed = seed, .model = &system_model});
    struct move m = {.cluster = cluster, .third = "w1"};
    INVARIANT(sim_run_until_leader(cluster->sim, 5000) != 0);
    sim_run_ms(cluster->sim, 2000);
    update(cluster, "");
    INVARIANT(wait_until_settled(cluster));
    (void)snprintf(m.primary, sizeof m.primary, "%s", pipeline_of(cluster)->current.worker->id);
    (void)snprintf(m.standby, sizeof m.standby, "%s", pipeline_of(cluster)->standby.worker->id);
    while (strcmp(m.third, m.primary) == 0 || strcmp(m.third, m.standby) == 0) m.third[1]++;
    return m;
}
static bool is_served(void *cluster)
{
    return instance_awaits_copy(pipeline_of(cluster));
}
static bool is_source_stopping(void *cluster)
{
    return handover_is_stop_requested(pipeline_of(cluster));
}
static bool is_urgent(void *cluster)
{
    return instance_is_move_urgent(pipeline_of(cluster));
}
static bool is_running(void *cluster)
{
    return pipeline_of(cluster)->status == INSTANCE_RUNNING;
}
static void finish_move_test(const struct move *m, const char *worker)
{
    CHECK(sim_run_until(m->cluster->sim, is_running, m->cluster, 20000));
    CHECK_STR(pipeline_of(m->cluster)->current.worker->id, worker);
    sim_run_ms(m->cluster->sim, 500);
    system_broker_set_load(broker_of(m->cluster), false);
    CHECK(sim_run_until(m->cluster->sim, is_done, m->cluster, 90000));
    CHECK_INT(pipeline_of(m->cluster)->states_lost, 0);
    cluster_free(m->cluster);
}
static void update_on_third(struct move *m)
{
    memcpy(m->cluster->affinity, m->third, sizeof m->third);
    update(m->cluster, "stream Added = Out.limit(1)\\n");
    CHECK(sim_run_until(m->cluster->sim, is_served, m->cluster, 5000));
}

TEST(update_that_changes_the_worker_keeps_every_input)
{
    for (uint64_t seed = 1; seed <= TEST_MANY(10, 2); seed++) {
        struct move m = start_move_test(seed);
        update_on_third(&m);
        finish_move_test(&m, m.third);
    }
}

TEST(stopped_source_resumes_if_it_cannot_serve_the_target)
{
    for (uint64_t seed = 1; seed <= TEST_MANY(10, 2); seed++) {
        struct move m = start_move_test(seed);
        update_on_third(&m);
        if (seed % 2 == 0)
            sim_kill(m.cluster->sim, m.third);
        else
            sim_partition(m.cluster->sim, m.primary, m.third);
        sim_run_ms(m.cluster->sim, 30000);
        finish_move_test(&m, m.primary);
    }
}

TEST(promoted_target_serves_the_state_back_if_it_cannot_connect)
{
    for (uint64_t seed = 1; seed <= TEST_MANY(10, 2); seed++) {
        struct move m = start_move_test(seed);
        migrate(m.cluster, m.third);
        CHECK(sim_run_until(m.cluster->sim, is_source_stopping, m.cluster, 5000));
        sim_partition(m.cluster->sim, m.third, SYSTEM_BROKER);
        CHECK(sim_run_until(m.cluster->sim, is_served, m.cluster, 20000));
        finish_move_test(&m, m.primary);
    }
}

TEST(drain_pauses_the_input_after_a_failed_attempt)
{
    for (uint64_t seed = 1; seed <= TEST_MANY(10, 2); seed++) {
        struct move m = start_move_test(seed);
        struct sim *sim = m.cluster->sim;
        sim_partition(sim, m.primary, m.third);
        sim_kill(sim, m.standby);
        sim_run_ms(sim, 2000);
        CHECK(cluster_drain(m.cluster, m.primary) && sim_run_until(sim, is_urgent, m.cluster, 60000));
        sim_run_ms(sim, 500);
        uint64_t results = system_broker_counts(broker_of(m.cluster)).results;
        sim_run_ms(sim, 500);
        CHECK_INT(system_broker_counts(broker_of(m.cluster)).results, results);
        sim_heal_all(sim);
        finish_move_test(&m, m.third);
    }
}

/* ---- Loss of a machine that runs a coordinator and a worker ---- */
enum loss { LOSS_KILL, LOSS_FREEZE, LOSS_NETWORK, LOSSES };
struct machine_case {
    enum loss loss;
    bool has_primary; /* Otherwise the machine's worker is the standby. */
    bool has_leader;
    bool is_shared; /* The other worker of the pair is connected to the machine's coordinator too. */
    bool is_idle;
};
#define MACHINE_CASES (LOSSES * 16u)
struct machine {
    struct cluster *cluster;
    char coordinator[4], worker[4], peer[4];
    uint64_t results; /* The number of results that has_new_result waits for. */
};

static struct machine_case machine_case(uint32_t n)
{
    return (struct machine_case){(enum loss)(n / 16), n & 1, n & 2, n & 4, n & 8};
}
/* A worker continues with the next coordinator, and returns home only after 5 s. */
static void share_a_coordinator(struct cluster *cluster)
{
    uint32_t a = pipeline_of(cluster)->current.worker->coordinator,
             b = pipeline_of(cluster)->standby.worker->coordinator;
    char name[] = {'c', (char)('0' + (a % 3 + 1 == b ? a : b)), '\0'};
    sim_kill(cluster->sim, name);
    sim_run_ms(cluster->sim, 300);
    cluster_repair(cluster);
    INVARIANT(wait_until_settled(cluster));
}
static struct machine start_machines(struct machine_case test, uint64_t seed)
{
    struct cluster *cluster = cluster_new(&(struct cluster_options){
        .coordinators = 3, .workers = SYSTEM_WORKERS + 1, .seed = seed, .model = &system_model});
    struct machine m = {.cluster = cluster};
    INVARIANT(sim_run_until_leader(cluster->sim, 5000) != 0);
    sim_run_ms(cluster->sim, 2000);
    update(cluster, "");
    INVARIANT(wait_until_settled(cluster));
    if (test.is_shared) share_a_coordinator(cluster);
    const struct instance *instance = pipeline_of(cluster);
    const struct worker *worker = test.has_primary ? instance->current.worker : instance->standby.worker,
                        *peer = test.has_primary ? instance->standby.worker : instance->current.worker;
    uint32_t node = worker->coordinator, leader = test.has_leader ? node : node % 3 + 1;
    (void)snprintf(m.coordinator, sizeof m.coordinator, "c%u", node % 10);
    (void)snprintf(m.worker, sizeof m.worker, "%s", worker->id);
    (void)snprintf(m.peer, sizeof m.peer, "%s", peer->id);
    if (sim_leader(cluster->sim) != leader) sim_transfer_leadership(cluster->sim, leader);
    system_broker_set_load(broker_of(cluster), !test.is_idle);
    sim_run_ms(cluster->sim, 500 + rng_below(sim_rng(cluster->sim), 100));
    INVARIANT(sim_leader(cluster->sim) == leader && (peer->coordinator == node) == test.is_shared);
    sim_trace_clear(cluster->sim);
    return m;
}
/* A machine without a network still connects its own processes to each other. */
static void lose_process(const struct machine *m, enum loss loss, const char *name)
{
    static const char *const all[] = {"c1", "c2", "c3", "w1", "w2", "w3", SYSTEM_BROKER};
    if (loss == LOSS_KILL) sim_kill(m->cluster->sim, name);
    if (loss == LOSS_FREEZE) sim_hang(m->cluster->sim, name);
    for (size_t i = 0; loss == LOSS_NETWORK && i < ARRAY_COUNT(all); i++)
        if (strcmp(all[i], m->coordinator) != 0 && strcmp(all[i], m->worker) != 0)
            sim_partition(m->cluster->sim, name, all[i]);
}
static bool has_new_result(void *arg)
{
    const struct machine *m = arg;
    return system_broker_counts(broker_of(m->cluster)).results >= m->results;
}
static bool has_failed_over(void *arg)
{
    const struct machine *m = arg;
    const struct instance *instance = pipeline_of(m->cluster);
    return instance->status == INSTANCE_RUNNING && strcmp(instance->current.worker->id, m->peer) == 0;
}
static bool is_traced(const struct machine *m, const char *part)
{
    struct text trace = sim_trace_text(m->cluster->sim);
    return trace.length > 0 && memmem(trace.data, trace.length, part, strlen(part)) != NULL;
}
/* Repairs the cluster, and fails the test unless `is_ok` is set and every input had exactly one result. */
static void finish_machines(struct machine *m, bool is_ok, uint32_t number)
{
    cluster_repair(m->cluster);
    system_broker_set_load(broker_of(m->cluster), false);
    if (!is_ok || !wait_until_settled(m->cluster) || !sim_run_until(m->cluster->sim, is_done, m->cluster, 90000) ||
        pipeline_of(m->cluster)->states_lost > 0)
        test_fail(__FILE__, __LINE__, "%.*s\ncase %u failed", TEXT_ARGS(sim_trace_text(m->cluster->sim)), number);
    cluster_free(m->cluster);
}

/* The reconnect grace is 3 s. An idle pipeline fails over without waiting for an input. */
TEST(pipeline_continues_soon_after_the_loss_of_a_machine)
{
    for (uint32_t n = 0; n < MACHINE_CASES; n++) {
        struct machine_case test = machine_case(n);
        struct machine m = start_machines(test, test_setting("SIM_SEED", 1) + n);
        struct sim *sim = m.cluster->sim;
        uint64_t fault_ms = sim_now_ms(sim), limit_ms = test.loss == LOSS_KILL ? 300 : 1500;
        sim_trace(sim, "test", "loses %s and %s", m.coordinator, m.worker);
        lose_process(&m, test.loss, m.coordinator);
        lose_process(&m, test.loss, m.worker);
        bool is_ok = sim_run_until(sim, has_failed_over, &m, limit_ms);
        system_broker_add_input(broker_of(m.cluster));
        /* Up to 20 results may have been in flight before the fault. */
        m.results = system_broker_counts(broker_of(m.cluster)).results + (test.is_idle ? 1 : 21);
        is_ok = is_ok && sim_run_until(sim, has_new_result, &m, limit_ms) && sim_now_ms(sim) - fault_ms <= limit_ms;
        /* The recorded outage starts at the last Raft message before the fault. */
        sim_run_ms(sim, 500);
        const struct worker *lost = control_worker(cluster_state(m.cluster), m.worker);
        uint64_t start_ms = worker_outage_start_ms(lost) - SIM_WALL_MS;
        is_ok = is_ok && worker_is_lost(lost) && start_ms + 300 >= fault_ms && start_ms <= fault_ms + 10;
        finish_machines(&m, is_ok, n);
    }
}

TEST(losing_only_a_coordinator_moves_nothing)
{
    for (uint32_t n = 0; n < MACHINE_CASES; n++) {
        struct machine_case test = machine_case(n);
        if (test.is_idle) continue;
        struct machine m = start_machines(test, test_setting("SIM_SEED", 1) + n);
        lose_process(&m, test.loss, m.coordinator);
        if (test.loss == LOSS_NETWORK) sim_partition(m.cluster->sim, m.coordinator, m.worker);
        sim_run_ms(m.cluster->sim, 4000);
        finish_machines(&m, !is_traced(&m, "migration_") && !is_traced(&m, "standby_") && !is_traced(&m, "worker_"), n);
    }
}

/* The standby's coordinator also loses the primary's coordinator and has the primary probed. The leader is in contact
 * with both machines and ignores the result. */
TEST(a_broken_link_between_two_machines_does_not_promote_the_standby)
{
    struct machine m = start_machines((struct machine_case){.has_primary = true}, 1);
    struct sim *sim = m.cluster->sim;
    uint32_t other = control_worker(cluster_state(m.cluster), m.peer)->coordinator,
             third = 6 - other - (uint32_t)(m.coordinator[1] - '0');
    if (sim_leader(sim) != third) sim_transfer_leadership(sim, third);
    sim_run_ms(sim, 500);
    sim_partition(sim, m.coordinator, (char[]){'c', (char)('0' + other), '\0'});
    sim_partition(sim, m.worker, m.peer);
    sim_run_ms(sim, 5000);
    finish_machines(&m, is_traced(&m, "standby_failed") && !is_traced(&m, "migration_") && !is_traced(&m, "worker_"),
                    0);
}

/* ---- Clock steps ---- */
#define STEPS 25
#define GRID_MS 10000 /* All times of the timers are multiples of this. */
#define TIMERS 5u
#define TICK(number, arguments) \
    "stream T" #number " = timer(" arguments ").emit(timer: " #number ", at: to_int(event_time()))" \
    ".to(mq, topic: \\\"out\\\", qos: 2, expires: null)\\n"
#define SCHEDULE \
    TICK(1, "1d, at: \\\"06:00\\\", zone: \\\"UTC\\\"") \
    TICK(2, "1d, at: \\\"05:59\\\", zone: \\\"UTC\\\"") TICK(3, "1h") TICK(4, "1m") TICK(5, "10s")
#define WINDOWS "stream Windows = Out.window(20s).aggregate(windowed: count()).to(mq, topic: \\\"out\\\", qos: 2)\\n"

static const struct {
    int64_t period_ms, offset_ms;
} schedule[TIMERS] = {{86400000, 21600000}, {86400000, 21540000}, {3600000, 0}, {60000, 0}, {10000, 0}};

/* The rules of "Clock steps" in the VPL reference, for timers that see each step at once. */
struct clock_model {
    struct cluster *cluster;
    bool has_inputs; /* The pipeline also has inputs, and counts them in windows of 20 s. */
    int64_t offset_ms;
    int64_t held_ms; /* The program clock is never before this time. */
    int64_t next_ms[TIMERS], left_ms[TIMERS], done_ms[TIMERS];
    bool has_fired[TIMERS];
    struct bytes_buffer ticks;
};
static int64_t wall_of(const struct clock_model *m)
{
    return (int64_t)sim_now_ms(m->cluster->sim) + SIM_WALL_MS + m->offset_ms;
}
static int64_t time_after(uint32_t timer, int64_t ms)
{
    int64_t period_ms = schedule[timer].period_ms;
    return ms + period_ms - (ms + period_ms - schedule[timer].offset_ms) % period_ms;
}
static void model_run(struct clock_model *m)
{
    for (;;) {
        uint32_t first = 0;
        for (uint32_t i = 1; i < TIMERS; i++) first = m->next_ms[i] < m->next_ms[first] ? i : first;
        if (m->next_ms[first] > wall_of(m)) return;
        bytes_buffer_append(&m->ticks, &(struct system_tick){first + 1, m->next_ms[first]}, sizeof(struct system_tick));
        for (uint32_t i = 0; i < TIMERS && m->next_ms[first] < m->left_ms[first]; i++)
            if (i != first && schedule[i].period_ms <= schedule[first].period_ms) m->done_ms[i] = 0;
        m->next_ms[first] += schedule[first].period_ms;
        m->has_fired[first] = true;
    }
}
static void set_clocks(struct clock_model *m, int64_t to_ms)
{
    m->offset_ms += to_ms - wall_of(m);
    for (char number = '1'; number <= '3'; number++) {
        sim_set_clock(m->cluster->sim, (char[]){'c', number, '\0'}, m->offset_ms);
        sim_set_clock(m->cluster->sim, (char[]){'w', number, '\0'}, m->offset_ms);
    }
}
static void step_clocks(struct clock_model *m, int64_t to_ms)
{
    model_run(m);
    sim_trace(m->cluster->sim, "test", "clock step from %" PRId64 " to %" PRId64, wall_of(m), to_ms);
    int64_t from_ms = clock_later(wall_of(m), m->held_ms), window_ms = from_ms / 20000 * 20000;
    set_clocks(m, to_ms);
    if (m->has_inputs && to_ms < window_ms && window_ms <= to_ms + 10000) to_ms = window_ms;
    m->held_ms = to_ms;
    for (uint32_t i = 0; i < TIMERS; i++) {
        int64_t period_ms = schedule[i].period_ms, last_ms = m->next_ms[i] - period_ms;
        int64_t after_ms = time_after(i, to_ms), wait_ms = period_ms < 900000 ? period_ms : 900000;
        if (to_ms >= m->next_ms[i]) {
            bool is_return = after_ms - period_ms == m->done_ms[i] && m->done_ms[i] - from_ms > wait_ms;
            m->next_ms[i] = is_return ? after_ms : after_ms - period_ms;
            m->has_fired[i] = true;
        } else if (to_ms < last_ms && (!m->has_fired[i] || last_ms - to_ms > wait_ms)) {
            if (m->has_fired[i]) m->left_ms[i] = m->done_ms[i] = last_ms;
            m->next_ms[i] = after_ms;
            m->has_fired[i] = false;
        }
    }
}
/* A pipeline notices a step up to a second later. The model is exact only if no timer is due in that second. */
static bool is_between_ticks(int64_t ms)
{
    return ms % GRID_MS >= 1500 && ms % GRID_MS <= 6000;
}
static bool can_step(void *m)
{
    return is_between_ticks(wall_of(m));
}
/* Returns a time near 06:00, near an earlier reading, just after 1970, or at a distance of up to 17 years. */
static int64_t draw_time(const struct clock_model *m, int64_t earlier_ms)
{
    struct rng *rng = sim_rng(m->cluster->sim);
    for (;;) {
        uint64_t kind = rng_below(rng, 12);
        int64_t size_ms = (int64_t)rng_below(rng, UINT64_C(256) << rng_below(rng, kind < 8 ? 14 : 32));
        int64_t base_ms = kind == 0 ? 0 : kind < 3 ? earlier_ms : kind < 5 ? time_after(0, wall_of(m)) : wall_of(m);
        int64_t to_ms = rng_below(rng, 2) == 0 ? base_ms + size_ms : base_ms - size_ms;
        if (to_ms >= 0 && is_between_ticks(to_ms)) return to_ms;
    }
}
static void deploy_schedule(const struct clock_model *m)
{
    struct cluster *cluster = m->cluster;
    if (m->has_inputs)
        update(cluster, SCHEDULE WINDOWS);
    else
        INVARIANT(cluster_put(cluster, "g", 1, "connector mq = mqtt(host: \\\"" SYSTEM_BROKER "\\\")\\n" SCHEDULE));
}
static void disturb(const struct clock_model *m)
{
    struct cluster *cluster = m->cluster;
    const struct instance *instance = pipeline_of(cluster);
    switch (rng_below(sim_rng(cluster->sim), 8)) {
    case 0: sim_kill(cluster->sim, instance->current.worker->id); break;
    case 1: sim_hang(cluster->sim, instance->current.worker->id); break;
    case 2: migrate_with_clock(cluster, instance->standby.worker->id, m->offset_ms); break;
    case 3: deploy_schedule(m); break;
    default: break;
    }
    sim_run_ms(cluster->sim, 2000 + rng_below(sim_rng(cluster->sim), 3000));
    cluster_repair(cluster);
}
static bool run_steps(struct clock_model *m)
{
    struct sim *sim = m->cluster->sim;
    int64_t earlier_ms = wall_of(m);
    for (uint32_t i = 0; i < STEPS; i++) {
        if (!wait_until_settled(m->cluster) || !sim_run_until(sim, can_step, m, GRID_MS)) return false;
        int64_t from_ms = wall_of(m), to_ms = draw_time(m, earlier_ms);
        step_clocks(m, to_ms);
        /* A step forward that the primary does not live to notice is downtime for its successor. */
        if (to_ms > from_ms) sim_run_ms(sim, 1200);
        for (uint64_t n = rng_below(sim_rng(sim), 3); m->has_inputs && n > 0; n--)
            system_broker_add_input(broker_of(m->cluster));
        disturb(m);
        earlier_ms = from_ms;
    }
    sim_run_ms(sim, 4 * GRID_MS);
    if (!wait_until_settled(m->cluster) || !sim_run_until(sim, can_step, m, GRID_MS)) return false;
    model_run(m);
    return true;
}

TEST(timers_match_a_model_through_clock_steps_and_failovers)
{
    uint64_t first = test_setting("SIM_SEED", 1), count = test_setting("SIM_SEEDS", TEST_MANY(8, 2));
    for (uint64_t seed = first; seed < first + count; seed++) {
        struct clock_model m = {
            .cluster = cluster_new(&(struct cluster_options){
                .coordinators = 3, .workers = SYSTEM_WORKERS + 1, .seed = seed, .model = &system_model}),
            .has_inputs = seed % 2 == 1};
        struct sim *sim = m.cluster->sim;
        system_broker_set_load(broker_of(m.cluster), false);
        INVARIANT(sim_run_until_leader(sim, 5000) != 0);
        sim_run_ms(sim, 2000);
        set_clocks(&m, INT64_C(1800000001000));
        for (uint32_t i = 0; i < TIMERS; i++) m.next_ms[i] = time_after(i, wall_of(&m));
        deploy_schedule(&m);
        bool has_run = run_steps(&m);
        struct bytes got = system_broker_ticks(broker_of(m.cluster)), expected = bytes_buffer_view(&m.ticks);
        struct system_tick a = {0}, b = {0};
        while ((got.length > 0 || expected.length > 0) && a.timer == b.timer && a.at_ms == b.at_ms) {
            if (!bytes_take(&got, &a, sizeof a)) a = (struct system_tick){0};
            if (!bytes_take(&expected, &b, sizeof b)) b = (struct system_tick){0};
        }
        if (!has_run || a.timer != b.timer || a.at_ms != b.at_ms)
            test_fail(__FILE__, __LINE__, "%.*s\nseed %u: timer %u fired for %" PRId64 ", expected %u for %" PRId64,
                      TEXT_ARGS(sim_trace_text(sim)), (unsigned)seed, (unsigned)a.timer, a.at_ms, (unsigned)b.timer,
                      b.at_ms);
        struct system_counts counts = system_broker_counts(broker_of(m.cluster));
        CHECK_INT(counts.windowed, counts.inputs);
        CHECK_INT(pipeline_of(m.cluster)->states_lost, 0);
        bytes_buffer_free(&m.ticks);
        cluster_free(m.cluster);
    }
}
