/* Tests a pipeline whose state is not keyed by its partition key. */
#include "tests/unit/test.h"
#include "tests/unit/worker/rig/rig.h"

static bool has_split_state(struct rig *rig, void *cause)
{
    OWNED(arena) arena = {0};
    const struct condition_report *reports;
    uint32_t count = host_list_conditions(rig->host, &arena, &reports);
    for (uint32_t i = 0; i < count; i++)
        if (reports[i].is_active && strcmp(reports[i].type, "state_split") == 0)
            return strcmp(reports[i].cause, cause) == 0;
    return false;
}

/* A coordinator of an earlier version may have accepted this pipeline. */
TEST(a_pipeline_with_the_wrong_key_keeps_running_and_reports_it)
{
    struct broker broker;
    struct rig rig;
    broker_start(&broker);
    rig_open(&rig, HOST_LINK_UP);
    struct rig_start start = {.epoch = 1,
                              .source = "stream N = Reading.from(mq, topic: \"in\").partition_by(site.id).limit(5)\n",
                              .broker = &broker,
                              .replicas = 2,
                              .partition_key = "id"};
    CHECK_INT(rig_start(&rig, &start), 0);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    CHECK(rig_until(&rig, has_split_state, (char[]){"`limit` on line 1 is not keyed by the partition key `id`"}));
    rig_close(&rig);
    broker_destroy(&broker);
}
