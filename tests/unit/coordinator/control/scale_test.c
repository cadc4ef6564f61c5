/* Runs the state machine on large states to expose quadratic behavior. The printed times are CPU times, so they are
 * comparable on a busy machine. */
#include <stdlib.h>
#include <time.h>

#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

static uint64_t cpu_us(void)
{
    return (uint64_t)clock() * 1000000 / CLOCKS_PER_SEC;
}
static uint64_t since_ms(uint64_t start_us)
{
    return (cpu_us() - start_us) / 1000;
}

static void many_workers(struct world *w, uint32_t count)
{
    world_init(w);
    for (uint32_t i = 0; i < count; i++) {
        char id[16];
        snprintf(id, sizeof id, "w%u", i);
        INVARIANT(world_join_with(w, id, 1, 4, 100000, NULL, NULL) == 0);
    }
}

TEST(failover_of_250_pipelines_takes_one_command)
{
    struct world w;
    many_workers(&w, 4);
    CHECK_INT(world_deploy(&w, 1000), 0);
    world_settle(&w);
    world_close(&w, "w0");
    struct plan_input in = {.control = w.control,
                            .liveness = &w.liveness,
                            .policy = &w.policy,
                            .now_ms = w.now_ms,
                            .wall_ms = w.wall_ms,
                            .node = 1,
                            .ids = &w.ids};
    struct command_list list = {0};
    uint64_t start_us = cpu_us();
    control_plan(&in, &list);
    uint64_t plan_us = cpu_us() - start_us;
    CHECK_INT(list.count, 1);
    CHECK_INT(list.items[0]->worker_lost.moves.count, 250);
    start_us = cpu_us();
    CHECK_INT(world_apply(&w, list.items[0]), 0);
    uint64_t apply_us = cpu_us() - start_us;
    printf("250 of 1000 pipelines: plan %u us, encode, decode and apply %u us\n", (unsigned)plan_us,
           (unsigned)apply_us);
    free(list.items);
    world_settle(&w);
    CHECK_INT(group_status(control_group(w.control, "g")), GROUP_RUNNING);
    for (uint32_t i = 1; i < 4; i++)
        CHECK(control_worker(w.control, i == 1 ? "w1" : i == 2 ? "w2" : "w3")->assigned_count <= 334);
    world_free(&w);
}

TEST(ten_thousand_groups_on_a_thousand_workers)
{
    const uint32_t each = TEST_MANY(10, 1), groups = 1000 * each;
    struct world w;
    uint64_t start_us = cpu_us();
    many_workers(&w, 1000);
    for (uint32_t i = 0; i < groups; i++) {
        char spec[128];
        snprintf(spec, sizeof spec, "{'name':'g%u','pipelines':[{'name':'p','source':'s'}]}", i);
        CHECK_INT(world_put(&w, spec, NULL), 0);
        if (i % 100 == 99) world_settle(&w); /* Start the groups in batches, as in a cluster that grows over time. */
    }
    uint64_t deploy_ms = since_ms(start_us);
    world_settle(&w);
    start_us = cpu_us();
    CHECK_STR(world_plan(&w), "");
    uint64_t idle_plan_ms = since_ms(start_us);
    start_us = cpu_us();
    struct bytes_buffer snapshot = {0};
    control_snapshot(w.control, &snapshot);
    uint64_t snapshot_ms = since_ms(start_us);
    start_us = cpu_us();
    CHECK_INT(control_restore(w.control, bytes_buffer_view(&snapshot)), 0);
    printf("%u groups, 1000 workers: deploy %u ms, idle plan %u ms, snapshot %u ms (%zu bytes), restore %u ms\n",
           groups, (unsigned)deploy_ms, (unsigned)idle_plan_ms, (unsigned)snapshot_ms, snapshot.length,
           (unsigned)since_ms(start_us));
    bytes_buffer_free(&snapshot);
    MAP_EACH (entry, &w.control->workers) CHECK_INT(((struct worker *)entry->value)->assigned_count, each);
    for (uint32_t i = 0; i < 1000; i++) {
        char id[16];
        snprintf(id, sizeof id, "w%u", i);
        world_close(&w, id);
    }
    start_us = cpu_us();
    CHECK_INT(world_run(&w), 1000);
    CHECK_INT(world_join_with(&w, "fresh", 2, 4, 100000, NULL, NULL), ERR_FULL);
    CHECK_INT(world_join_with(&w, "w0", 2, 4, 100000, NULL, NULL), 0);
    CHECK_INT(world_run(&w), TEST_MANY(5, 1));
    CHECK_INT(control_worker(w.control, "w0")->assigned_count + control_worker(w.control, "w0")->incoming_count,
              groups);
    printf("all workers lost, one returns: %u ms\n", (unsigned)since_ms(start_us));
    world_free(&w);
}
