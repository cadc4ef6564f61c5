/* Tests how a batch of syncs measures the disk. */
#include "worker/replication/sync_batch.h"

#include "tests/unit/test.h"

static void stall(struct sync_task *task UNUSED)
{
    uv_sleep(SYNC_SLOW_MS);
}

static void ignore(struct sync_task *task UNUSED)
{
}

TEST(a_stall_is_reported_although_the_next_sync_is_fast)
{
    struct data_thread thread = {0};
    struct sync_task tasks[] = {{.run = stall, .done = ignore}, {.run = ignore, .done = ignore}};
    CHECK(uv_loop_init(&thread.loop) == 0 && uv_idle_init(&thread.loop, &thread.syncs.idle) == 0);
    list_init(&thread.syncs.tasks);
    for (size_t i = 0; i < ARRAY_COUNT(tasks); i++) {
        list_init(&tasks[i].node);
        sync_batch_add(&thread, &tasks[i]);
    }
    (void)uv_run(&thread.loop, UV_RUN_DEFAULT);
    CHECK(thread.syncs.slow_ms >= SYNC_SLOW_MS);
    uv_close((uv_handle_t *)&thread.syncs.idle, NULL);
    (void)uv_run(&thread.loop, UV_RUN_DEFAULT);
    CHECK(uv_loop_close(&thread.loop) == 0);
}
