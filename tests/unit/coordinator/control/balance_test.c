/* Tests automatic rebalancing. A lasting imbalance moves pipelines, and a temporary imbalance does not. */
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

#define AFTER_MS 300000u

/* Runs the planner once per second for `ms` milliseconds. Returns the number of migrations started. */
static uint32_t run_for(struct world *w, uint64_t ms)
{
    size_t before = w->control->migrations.count;
    for (uint64_t i = 0; i < ms / 1000; i++) {
        world_advance(w, 1000);
        world_run(w);
        world_settle(w);
    }
    return (uint32_t)(w->control->migrations.count - before);
}

static uint32_t load(const struct world *w, const char *id)
{
    return control_worker(w->control, id)->assigned_count;
}

/* Sets up w1 and w2 with 6 pipelines each, and w3, which has just rejoined and has no pipelines. */
static void setup_rejoined_worker(struct world *w)
{
    world_init(w);
    INVARIANT(world_join(w, "w1", 1) == 0 && world_join(w, "w2", 1) == 0 && world_join(w, "w3", 1) == 0 &&
              world_deploy(w, 12) == 0);
    world_settle(w);
    world_advance(w, 10000);
    world_close(w, "w3");
    world_run(w);
    world_settle(w);
    INVARIANT(load(w, "w1") == 6 && load(w, "w2") == 6 && world_join(w, "w3", 2) == 0);
}

TEST(rejoined_worker_gets_pipelines_after_the_balance_delay)
{
    struct world w;
    setup_rejoined_worker(&w);
    CHECK_INT(run_for(&w, AFTER_MS - 1000), 0);
    CHECK_INT(run_for(&w, 20000), 3); /* The remaining imbalance is too small for a fourth move. */
    CHECK(load(&w, "w1") + load(&w, "w2") == 9 && load(&w, "w3") == 3);
    CHECK_INT(run_for(&w, 3 * AFTER_MS), 0);
    world_free(&w);
}

static void complete_move(struct world *w, const struct instance *instance)
{
    const char *source = instance->current.worker->id, *target = instance->target.worker->id;
    uint64_t epoch = instance->target.epoch;
    CHECK_INT(world_report(w, target, "g", instance->name, epoch, RUN_PREPARED), 0);
    CHECK_INT(world_report_primary(w, instance->name, epoch, 0), 0);
    CHECK_INT(world_report(w, source, "g", instance->name, instance->current.epoch, RUN_STOPPED), 0);
    CHECK_INT(world_report_feed(w, target, instance, epoch, 0, 0), 0);
}

/* Completes moves and standby syncs, as the workers of stateful pipelines do. */
static void settle_feeds(struct world *w)
{
    for (int round = 0; round < 4; round++) {
        world_run(w);
        MAP_EACH (entry, &w->control->instances) {
            const struct instance *instance = entry->value;
            if (instance->target.worker != NULL) complete_move(w, instance);
            CHECK_INT(world_report_primary(w, instance->name, instance->standby.epoch, 0), 0);
        }
    }
    CHECK(list_is_empty(&w->control->standbys_wanted));
}

TEST(rolling_restart_and_rebalance_keep_the_primaries_even)
{
    static const char *const ids[] = {"w1", "w2", "w3", "w4", "w5", "w6"};
    struct world w;
    world_init(&w);
    for (size_t i = 0; i < ARRAY_COUNT(ids); i++) CHECK_INT(world_join(&w, ids[i], 1), 0);
    CHECK_INT(world_deploy(&w, 24), 0);
    settle_feeds(&w);
    for (size_t i = 0; i < ARRAY_COUNT(ids); i++) {
        CHECK_INT(world_drain(&w, ids[i], WORKER_REASON_DRAIN, 0), 0);
        settle_feeds(&w);
        CHECK(load(&w, ids[i]) == 0 && world_lose(&w, ids[i]) == 0 && world_join(&w, ids[i], 2) == 0);
        for (size_t k = 0; k < ARRAY_COUNT(ids); k++) CHECK(load(&w, ids[k]) <= 6);
    }
    for (uint32_t seconds = 0; seconds < AFTER_MS / 1000 + 20; seconds++) {
        world_advance(&w, 1000);
        settle_feeds(&w);
    }
    for (size_t i = 0; i < ARRAY_COUNT(ids); i++) CHECK(load(&w, ids[i]) >= 3 && load(&w, ids[i]) <= 5);
    world_free(&w);
}

TEST(loss_of_a_worker_spreads_its_stateful_pipelines)
{
    static const char *const ids[] = {"w1", "w2", "w3", "w4"};
    for (size_t lost = 0; lost < ARRAY_COUNT(ids); lost++) {
        struct world w;
        world_init(&w);
        for (size_t i = 0; i < ARRAY_COUNT(ids); i++) CHECK_INT(world_join(&w, ids[i], 1), 0);
        CHECK_INT(world_deploy(&w, 12), 0);
        settle_feeds(&w);
        world_close(&w, ids[lost]);
        settle_feeds(&w);
        for (size_t i = 0; i < ARRAY_COUNT(ids); i++) CHECK_INT(load(&w, ids[i]), i == lost ? 0 : 4);
        world_free(&w);
    }
}

TEST(unstable_worker_gets_no_pipelines_from_rebalancing)
{
    struct world w;
    setup_rejoined_worker(&w);
    for (uint32_t i = 0; i < 20; i++) {
        CHECK_INT(run_for(&w, AFTER_MS - 10000), 0);
        world_close(&w, "w3");
        world_run(&w);
        CHECK_INT(world_join(&w, "w3", 3 + i), 0);
    }
    world_free(&w);
}

TEST(automatic_rebalancing_can_be_disabled)
{
    struct world w;
    setup_rejoined_worker(&w);
    w.policy.balance_after_ms = 0;
    CHECK_INT(run_for(&w, 3 * AFTER_MS), 0);
    CHECK_INT(load(&w, "w3"), 0);
    world_free(&w);
}

TEST(small_imbalance_moves_no_pipelines)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_join(&w, "w2", 1) == 0 && world_deploy(&w, 10) == 0);
    world_settle(&w);
    CHECK_INT(
        world_put(&w,
                  "{'name':'h','pipelines':[{'name':'a','source':'s','worker_selector':{}},{'name':'b','source':'s'}]}",
                  NULL),
        0);
    world_settle(&w);
    CHECK_INT(world_put(&w, "{'name':'i','pipelines':[{'name':'a','source':'s','worker_affinity':'w1'}]}", NULL), 0);
    world_settle(&w);
    CHECK(load(&w, "w1") == 7 && load(&w, "w2") == 6);
    CHECK_INT(run_for(&w, 2 * AFTER_MS), 0);
    world_free(&w);
}

TEST(rebalancing_moves_pipelines_in_batches)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_deploy(&w, 90) == 0);
    world_settle(&w);
    CHECK_INT(world_join(&w, "w2", 1), 0);
    world_advance(&w, AFTER_MS);
    CHECK_INT(world_run(&w), 1);
    CHECK_INT(w.control->migrations_open, 10);
    world_settle(&w);
    CHECK_INT(run_for(&w, 60000), 30); /* Rebalancing stops at 50 and 40 pipelines, which differ by at most 25%. */
    CHECK_INT(load(&w, "w2"), 40);
    world_free(&w);
}

TEST(rebalancing_keeps_replicas_on_separate_workers)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_join(&w, "w2", 1) == 0);
    CHECK_INT(world_put(&w, "{'name':'g','pipelines':[{'name':'p','source':'s','replicas':2}]}", NULL), 0);
    CHECK_INT(world_put(&w,
                        "{'name':'h','pipelines':[{'name':'a','source':'s','worker_affinity':'w1'},{'name':'b','source'"
                        ":'s','worker_affinity':'w1'},"
                        "{'name':'c','source':'s','worker_affinity':'w1'}]}",
                        NULL),
              0);
    world_settle(&w);
    CHECK(load(&w, "w1") == 4 && load(&w, "w2") == 1);
    /* Pipelines a, b and c have an affinity for w1. p#0 cannot move because w2 already runs p#1. */
    CHECK_INT(run_for(&w, 2 * AFTER_MS), 0);
    struct plan_input in = {.control = w.control, .policy = &w.policy, .wall_ms = w.wall_ms, .node = 1, .ids = &w.ids};
    CHECK(plan_rebalance(&in) == NULL);
    world_free(&w);
}
