/* Tests flapping detection. A worker that is lost repeatedly gets no new pipelines until its connection is stable. */
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

static const struct worker *worker(struct world *w, const char *id)
{
    return control_worker(w->control, id);
}

/* Kills the worker after `uptime_ms` and immediately restarts it as a new process. */
static void restart_after(struct world *w, const char *id, uint64_t uptime_ms)
{
    world_advance(w, uptime_ms);
    world_close(w, id);
    world_run(w);
    world_settle(w);
    CHECK_INT(world_join(w, id, worker(w, id)->incarnation + 1), 0);
}

static void make_flapping(struct world *w, const char *id)
{
    for (uint32_t i = 0; i < WORKER_FLAPS; i++) restart_after(w, id, 300);
    CHECK(worker_is_flapping(worker(w, id)));
    struct control_counts counts;
    control_count(w->control, &counts);
    CHECK_INT(counts.workers_flapping, 1);
}

TEST(third_quick_loss_marks_a_worker_as_flapping_and_records_one_event)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_join(&w, "w2", 1) == 0);
    for (uint32_t i = 1; i <= 2 * WORKER_FLAPS; i++) {
        world_advance(&w, 300);
        CHECK_INT(world_lose(&w, "w1"), 0);
        CHECK_STR(world_events(&w),
                  i == WORKER_FLAPS ? "worker_lost worker_flapping worker_unhealthy" : "worker_lost worker_unhealthy");
        CHECK_INT(worker_is_flapping(worker(&w, "w1")), i >= WORKER_FLAPS);
        CHECK_INT(world_join(&w, "w1", 1 + i), 0);
    }
    CHECK(!worker_is_flapping(worker(&w, "w2")));
    world_free(&w);
}

TEST(loss_counts_as_a_flap_only_below_the_stability_threshold)
{
    static const struct {
        uint64_t uptime_ms;
        bool is_short;
    } cases[] = {{WORKER_STABLE_MS - 1, true}, {WORKER_STABLE_MS, false}, {WORKER_STABLE_MS + 1, false}};
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct world w;
        world_init(&w);
        CHECK_INT(world_join(&w, "w1", 1), 0);
        for (uint32_t k = 0; k + 1 < WORKER_FLAPS; k++) restart_after(&w, "w1", 300);
        restart_after(&w, "w1", cases[i].uptime_ms);
        CHECK_INT(worker_is_flapping(worker(&w, "w1")), cases[i].is_short);
        CHECK_INT(worker(&w, "w1")->flap_count, cases[i].is_short ? WORKER_FLAPS : 0);
        world_free(&w);
    }
}

TEST(coordinator_failure_does_not_count_as_a_flap)
{
    struct world w;
    world_init(&w);
    CHECK_INT(world_join(&w, "w1", 1), 0);
    for (uint32_t i = 0; i < 2 * WORKER_FLAPS; i++) {
        struct command *cmd = world_command(&w, COMMAND_WORKER_LOST);
        cmd->worker_lost = (struct command_worker_lost){.id = command_text(cmd, TEXT("w1")),
                                                        .incarnation = 1,
                                                        .session = worker(&w, "w1")->session,
                                                        .cause = WORKER_REASON_COORDINATOR_GONE};
        CHECK_INT(world_apply(&w, cmd), 0);
        CHECK_INT(world_join(&w, "w1", 1), 0);
    }
    CHECK_INT(worker(&w, "w1")->flap_count, 0);
    world_free(&w);
}

TEST(flapping_worker_gets_no_new_pipelines_until_it_is_stable)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_join(&w, "w2", 1) == 0);
    make_flapping(&w, "w1");
    CHECK_INT(world_deploy(&w, 2), 0);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w2@1");
    CHECK_STR(world_show(&w, "p1"), "p1 Deploying w2@1");
    enum placement_obstacle obstacle;
    struct command *cmd = NULL;
    struct plan_input in = {.control = w.control, .policy = &w.policy, .ids = &w.ids};
    CHECK_INT(plan_migrate(&in, world_instance(&w, "p0"), worker(&w, "w1"), &obstacle, &cmd), ERR_REFUSED);
    CHECK_STR(placement_obstacle_text(obstacle), "flapping");
    CHECK(plan_rebalance(&in) == NULL);
    world_settle(&w);
    world_advance(&w, WORKER_STABLE_MS - 1);
    CHECK_STR(world_plan(&w), "");
    world_advance(&w, 1);
    CHECK_INT(world_run(&w), 1);
    CHECK_STR(world_events(&w), "worker_stable");
    cmd = plan_rebalance(&in);
    CHECK(cmd != NULL && cmd->assigned.moves.count == 1);
    command_free(cmd);
    world_free(&w);
}

TEST(failover_avoids_a_flapping_worker_even_if_stable_workers_are_full)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_join_with(&w, "w2", 1, 4, 1, NULL, NULL) == 0 &&
          world_join(&w, "w3", 1) == 0);
    make_flapping(&w, "w1");
    CHECK_INT(world_deploy(&w, 2), 0);
    world_settle(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w2@1");
    CHECK_STR(world_show(&w, "p1"), "p1 Running w3@1");
    world_close(&w, "w3");
    world_run(&w);
    CHECK_STR(world_show(&w, "p1"), "p1 Failed w3@1"); /* The only stable worker, w2, is full. */
    world_advance(&w, WORKER_STABLE_MS);
    world_run(&w);
    CHECK_STR(world_show(&w, "p1"), "p1 Deploying w1@2");
    world_free(&w);
}

TEST(flapping_worker_is_used_if_no_stable_worker_is_ready)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_deploy(&w, 1) == 0);
    world_settle(&w);
    make_flapping(&w, "w1");
    world_run(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w1@4");
    world_settle(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Running w1@4");
    world_free(&w);
}

TEST(restart_before_the_loss_is_detected_counts_as_a_flap)
{
    struct world w;
    world_init(&w);
    CHECK(world_join(&w, "w1", 1) == 0 && world_deploy(&w, 1) == 0 && world_join(&w, "w2", 1) == 0);
    world_settle(&w);
    for (uint64_t incarnation = 2; incarnation < 2 + WORKER_FLAPS; incarnation++) {
        world_advance(&w, 300);
        CHECK_INT(world_join(&w, "w1", incarnation), 0);
    }
    CHECK(worker_is_flapping(worker(&w, "w1")));
    world_run(&w);
    CHECK_STR(world_show(&w, "p0"), "p0 Deploying w2@4");
    world_free(&w);
}

TEST(worker_stable_command_for_an_earlier_join_is_stale)
{
    struct world w;
    world_init(&w);
    CHECK_INT(world_join(&w, "w1", 1), 0);
    make_flapping(&w, "w1");
    struct command *cmd = world_command(&w, COMMAND_WORKER_STABLE);
    cmd->worker_stable = (struct command_worker_stable){.id = command_text(cmd, TEXT("w1")),
                                                        .joined_at_ms = worker(&w, "w1")->joined_at_ms - 1};
    CHECK_INT(world_apply(&w, cmd), ERR_STALE);
    cmd = world_command(&w, COMMAND_WORKER_STABLE);
    cmd->worker_stable.id = command_text(cmd, TEXT("w9"));
    CHECK_INT(world_apply(&w, cmd), ERR_NOT_FOUND);
    CHECK(worker_is_flapping(worker(&w, "w1")));
    world_free(&w);
}
