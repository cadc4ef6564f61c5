/* Tests which copy of a pipeline's state may start, how long it is awaited and when it is released. */
#include "coordinator/control/state/copies.h"
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

#define CHECK_PLANNED(w, expected) \
    do { \
        (void)world_run(w); \
        CHECK_STR(world_show(w, "p0"), expected); \
    } while (0)

static const struct command_listing of_standby = {.held_epoch = 2, .generation = 1, .epoch = 1, .index = 5};

/* p0 runs on w1 at epoch 1, w2 is its confirmed standby at epoch 2, and w3 is idle. */
static const struct instance *start_pair(struct world *w, bool has_disks)
{
    world_init(w);
    w->has_disks = has_disks;
    INVARIANT(world_join(w, "w1", 1) == 0 && world_deploy(w, 1) == 0);
    INVARIANT(world_join(w, "w2", 1) == 0 && world_join(w, "w3", 1) == 0);
    INVARIANT(world_report_primary(w, "p0", 0, 0) == 0 && world_run(w) == 1 &&
              world_report_primary(w, "p0", 2, 0) == 0);
    return world_instance(w, "p0");
}

/* The standby is lost first, so that it is not promoted. */
static const struct instance *lose_pair(struct world *w, bool has_disks)
{
    const struct instance *instance = start_pair(w, has_disks);
    INVARIANT(world_lose(w, "w2") == 0 && world_lose(w, "w1") == 0);
    (void)world_run(w);
    return instance;
}

static void finish(struct world *w, uint64_t states_lost)
{
    CHECK_INT(world_instance(w, "p0")->states_lost, states_lost);
    CHECK(world_survives_snapshot(w));
    world_free(w);
}

static void check_wait(struct world *w, uint64_t wait_ms)
{
    world_advance(w, wait_ms - 1);
    CHECK_PLANNED(w, "p0 WaitingForState -@1");
    world_advance(w, 1);
    CHECK_PLANNED(w, "p0 Deploying w3@3");
    CHECK(!copies_are_needed(world_instance(w, "p0")));
    finish(w, 1);
}

TEST(wait_names_the_missing_workers_and_is_shorter_without_disks)
{
    struct world w;
    CHECK_STR(lose_pair(&w, true)->error, "waiting for workers that may have the pipeline's state: w1, w2");
    check_wait(&w, 120000);
    (void)lose_pair(&w, false);
    check_wait(&w, 15000);
}

TEST(wait_counts_only_with_a_leader_and_a_worker)
{
    struct world w;
    (void)lose_pair(&w, true);
    world_advance(&w, 120000);
    liveness_reset(&w.liveness, w.now_ms);
    check_wait(&w, 120000);
    (void)lose_pair(&w, true);
    CHECK_INT(world_lose(&w, "w3"), 0);
    world_advance(&w, 120000);
    CHECK_INT(world_join(&w, "w3", 2), 0);
    check_wait(&w, 120000);
}

TEST(wait_does_not_expire_while_workers_of_another_version_are_rejected)
{
    struct world w;
    (void)lose_pair(&w, true);
    world_advance(&w, 120000);
    w.liveness.incompatible_ms = w.now_ms;
    check_wait(&w, 60000);
}

TEST(primary_that_reconnects_continues_at_its_epoch)
{
    struct world w;
    (void)lose_pair(&w, false);
    CHECK_INT(world_join(&w, "w1", 1), 0);
    CHECK_PLANNED(&w, "p0 Deploying w1@1");
    finish(&w, 0);
}

TEST(restarted_standby_starts_unless_the_primary_has_reported_its_loss)
{
    struct world w;
    const struct instance *instance = lose_pair(&w, true);
    CHECK_INT(world_join(&w, "w2", 2), 0);
    CHECK_PLANNED(&w, "p0 Deploying w2@3");
    CHECK_STR(instance->copies.primary.worker, "w2");
    CHECK_INT(world_claim(&w, RUN_CLAIM_NOT_IN_SYNC), 0);
    CHECK_PLANNED(&w, "p0 WaitingForState -@3");
    CHECK_STR(instance->copies.primary.worker, "w1");
    finish(&w, 0);
    (void)start_pair(&w, true);
    CHECK(world_lose(&w, "w2") == 0 && world_report_primary(&w, "p0", 0, 2) == 0 && world_lose(&w, "w1") == 0);
    CHECK_INT(world_join(&w, "w2", 2), 0);
    CHECK_PLANNED(&w, "p0 WaitingForState w1@1");
    finish(&w, 0);
}

/* Neither worker can read its copy. */
static void block_pair(struct world *w)
{
    const struct instance *instance = start_pair(w, true);
    CHECK(world_join(w, "w1", 2) == 0 && world_claim(w, RUN_CLAIM_UNREADABLE) == 0);
    CHECK_PLANNED(w, "p0 Deploying w2@4");
    CHECK_INT(world_claim(w, RUN_CLAIM_UNREADABLE), 0);
    CHECK_INT(world_list(w, "w1", (struct command_listing){.obstacle = "p0.journal: Permission denied"}), 0);
    CHECK_PLANNED(w, "p0 WaitingForState -@4");
    CHECK_STR(instance->error, "worker w1 cannot read p0.journal: Permission denied");
}

TEST(unreadable_copies_stay_in_sync_and_outlast_the_default_wait)
{
    struct world w;
    block_pair(&w);
    world_advance(&w, 3600000);
    CHECK_PLANNED(&w, "p0 WaitingForState -@4");
    CHECK(world_survives_snapshot(&w));
    struct command_listing of_primary = {.held_epoch = 1, .generation = 1, .epoch = 1, .is_intact = true};
    CHECK_INT(world_list(&w, "w1", of_primary), 0);
    CHECK_PLANNED(&w, "p0 Deploying w1@5");
    finish(&w, 0);
    block_pair(&w);
    of_primary.held_epoch = 2;
    CHECK_INT(world_list(&w, "w2", of_primary), 0);
    CHECK_PLANNED(&w, "p0 Deploying w2@5");
    finish(&w, 0);
}

TEST(promotion_is_not_undone_if_the_new_primary_has_run)
{
    struct world w;
    const struct instance *instance = lose_pair(&w, true);
    CHECK_INT(world_join(&w, "w2", 2), 0);
    CHECK_PLANNED(&w, "p0 Deploying w2@3");
    CHECK(world_report_primary(&w, "p0", 0, 0) == 0 && world_join(&w, "w2", 3) == 0);
    CHECK_INT(world_claim(&w, RUN_CLAIM_UNREADABLE), 0);
    CHECK_STR(instance->copies.primary.worker, "w2");
    finish(&w, 0);
}

TEST(damaged_primary_falls_back_to_the_standby_and_then_to_the_newest_copy)
{
    struct world w;
    const struct instance *instance = start_pair(&w, true);
    CHECK(world_join(&w, "w1", 2) == 0 && world_claim(&w, RUN_CLAIM_NO_COPY) == 0);
    CHECK_PLANNED(&w, "p0 Deploying w2@4");
    CHECK_INT(world_claim(&w, RUN_CLAIM_NO_COPY), 0);
    CHECK_INT(world_list(&w, "w2", of_standby), 0);
    CHECK_PLANNED(&w, "p0 WaitingForState -@4");
    CHECK_INT(instance->states_lost, 0);
    CHECK_INT(world_list(&w, "w1", (struct command_listing){.held_epoch = 1, .generation = 1, .epoch = 1, .index = 6}),
              0);
    CHECK_PLANNED(&w, "p0 Deploying w1@5");
    CHECK_INT(world_claim(&w, RUN_CLAIM_READY), 0);
    CHECK_INT(instance->copies.generation, 5);
    finish(&w, 1);
}

TEST(restarted_diskless_workers_are_not_awaited)
{
    struct world w;
    const struct instance *instance = lose_pair(&w, false);
    CHECK(world_join(&w, "w1", 2) == 0 && world_join(&w, "w2", 2) == 0);
    (void)world_run(&w);
    CHECK_INT(instance->status, INSTANCE_DEPLOYING);
    finish(&w, 1);
}

/* Both copies are stopped, and their workers may not run the pipeline. */
static const struct instance *serve_from_drained_pair(struct world *w)
{
    const struct instance *instance = lose_pair(w, true);
    INVARIANT(world_join(w, "w1", 2) == 0 && world_join(w, "w2", 2) == 0);
    INVARIANT(world_drain(w, "w1", WORKER_REASON_DRAIN, 0) == 0 && world_drain(w, "w2", WORKER_REASON_DRAIN, 0) == 0);
    INVARIANT(world_report(w, "w1", "g", "p0", instance->current.epoch, RUN_FAILED) == 0);
    world_advance(w, 1000);
    (void)world_run(w);
    INVARIANT(instance_is_served_by(instance, control_worker(w->control, "w1")));
    return instance;
}

TEST(drained_worker_serves_its_copy_until_one_entry_promotes_the_target)
{
    struct world w;
    const struct instance *instance = serve_from_drained_pair(&w);
    CHECK(world_survives_snapshot(&w));
    CHECK_INT(world_report(&w, "w1", "g", "p0", 1, RUN_STALE), 0); /* A report from an earlier epoch is ignored. */
    CHECK(instance_is_served_by(instance, control_worker(w.control, "w1")));
    CHECK_INT(world_report_server(&w, instance, RUN_PREPARED, instance->last_epoch, 0), 0);
    CHECK_STR(instance->copies.primary.worker, "w3");
    CHECK_STR(instance->copies.previous.worker, "w1");
    CHECK(!instance_awaits_copy(instance));
    finish(&w, 0);
}

TEST(stopped_standby_serves_if_the_primary_cannot)
{
    enum { LINK_FAILS, HAS_NO_COPY, IS_LOST, CASES };
    for (int fault = 0; fault < CASES; fault++) {
        struct world w;
        const struct instance *instance = serve_from_drained_pair(&w);
        CHECK_INT(fault == LINK_FAILS    ? world_report_server(&w, instance, RUN_PREPARED, 0, instance->last_epoch)
                  : fault == HAS_NO_COPY ? world_report_server(&w, instance, RUN_STALE, 0, 0)
                                         : world_lose(&w, "w1"),
                  0);
        (void)world_run(&w);
        world_advance(&w, 2000);
        (void)world_run(&w);
        CHECK(instance_is_served_by(instance, control_worker(w.control, "w2")));
        /* The other copy stays in sync, so the attempts alternate. */
        CHECK(copy_role_is(&instance->copies.standby, "w1") == (fault == LINK_FAILS));
        finish(&w, 0);
    }
}

TEST(a_stateless_pipeline_does_not_release_the_copy_of_another_cluster)
{
    struct world w;
    struct instance *instance = (struct instance *)(uintptr_t)start_pair(&w, true);
    struct run_copy copy = {.pipeline_id = instance->pipeline_id, .cluster_id = "another", .is_on_disk = true};
    instance->copies.released_on_disk = 1;
    CHECK_INT(world_join(&w, "w3", 1), 0);
    CHECK(copy_is_released(w.control, control_worker(w.control, "w3"), &copy));
    instance->has_feed = false;
    CHECK(!copy_is_released(w.control, control_worker(w.control, "w3"), &copy));
    world_free(&w);
}

TEST(copy_on_disk_is_released_only_by_a_confirmed_standby_with_a_disk)
{
    for (int has_disk = 0; has_disk < 2; has_disk++) {
        struct world w;
        const struct instance *instance = start_pair(&w, true);
        const struct worker *spare = control_worker(w.control, "w2");
        struct run_copy copy = {.pipeline_id = instance->pipeline_id, .held_epoch = 2, .is_on_disk = true};
        w.has_disks = has_disk;
        CHECK(world_join(&w, "w3", 2) == 0 && world_report_primary(&w, "p0", 0, 2) == 0);
        CHECK_PLANNED(&w, "p0 Running w1@1~w3@3");
        CHECK(!copy_is_released(w.control, spare, &copy));
        CHECK_INT(world_report_primary(&w, "p0", 3, 0), 0);
        CHECK_INT(copy_is_released(w.control, spare, &copy), has_disk);
        copy.held_epoch = 4;
        CHECK(!copy_is_released(w.control, spare, &copy));
        CHECK(!copy_is_released(w.control, spare, &(struct run_copy){.pipeline_id = "x", .cluster_id = "another"}));
        finish(&w, 0);
    }
}
