/* Tests rescaling with a partition key. Messages queued at the broker must be partitioned by the replica count that
 * applied when they were published. */
#include <stdio.h>

#include "common/base/partition.h"
#include "tests/unit/test.h"
#include "tests/unit/worker/rig/rig.h"

#define COUNT 100u /* Number of events per step. */

struct scene {
    struct broker broker;
    struct rig rig;
    struct peer in, out;
    uint64_t epoch;
    const char *version;
    unsigned sent;
};
static void scene_open(struct scene *scene, const char *version)
{
    *scene = (struct scene){.version = version};
    broker_start(&scene->broker);
    rig_open(&scene->rig, HOST_LINK_STANDALONE);
    CHECK(peer_connect(&scene->in, &scene->broker, "t-in") && peer_connect(&scene->out, &scene->broker, "t-out"));
    CHECK(peer_subscribe(&scene->out, "out"));
}
static void scene_close(struct scene *scene)
{
    peer_close(&scene->in);
    peer_close(&scene->out);
    rig_close(&scene->rig);
    broker_destroy(&scene->broker);
}
/* Starts replica 0 of `replicas`. `key` is the partition key, or NULL for an unpartitioned pipeline. */
static void run(struct scene *scene, uint32_t replicas, const char *key)
{
    struct rig_start start = {.epoch = ++scene->epoch,
                              .source = "stream Out = Reading.from(mq, topic: \"in\").to(mq, topic: \"out\")\n",
                              .broker = &scene->broker,
                              .version = scene->version,
                              .replicas = replicas,
                              .partition_key = key};
    CHECK_INT(rig_start(&scene->rig, &start), 0);
    CHECK(rig_until_state(&scene->rig, RUN_RUNNING));
}
static void stop(struct scene *scene)
{
    CHECK(host_stop(scene->rig.host, "p1", scene->epoch, false) && rig_until_state(&scene->rig, RUN_STOPPED));
}
static void send_step(struct scene *scene)
{
    for (unsigned i = 0; i < COUNT; i++) {
        char payload[32];
        (void)snprintf(payload, sizeof payload, "{\"n\":%u}", scene->sent++);
        /* Wait for PUBACK, so that the broker has the message before the test continues. */
        CHECK(peer_publish(&scene->in, "in", payload));
    }
}
/* Expects the events of the step that starts at `first` and that belong to replica 0 of `replicas`. */
static void expect(struct scene *scene, unsigned first, uint32_t replicas)
{
    for (unsigned n = first; n < first + COUNT; n++) {
        char payload[32];
        struct peer_message message;
        if (partition_of_number(n, replicas) != 0) continue;
        (void)snprintf(payload, sizeof payload, "{\"n\":%u}", n);
        CHECK(peer_receive(&scene->out, &message, TEST_TIMEOUT_MS));
        CHECK_TEXT(message.payload, payload);
    }
}
static void expect_no_more(struct scene *scene)
{
    struct peer_message message;
    CHECK(!peer_receive(&scene->out, &message, 100));
}

TEST_EACH_CLIENT(backlog_uses_the_replica_count_at_publish_time)
{
    struct scene scene;
    scene_open(&scene, NULL);
    run(&scene, 1, NULL);
    stop(&scene);
    send_step(&scene); /* These events are published without partitioning, so replica 0 must process all of them. */
    run(&scene, 2, "n");
    expect(&scene, 0, 1);
    stop(&scene);
    send_step(&scene);
    run(&scene, 5, "n");
    expect(&scene, COUNT, 2);
    send_step(&scene);
    expect(&scene, 2 * COUNT, 5);
    stop(&scene);
    send_step(&scene);
    run(&scene, 1, "n");
    expect(&scene, 3 * COUNT, 5);
    send_step(&scene);
    expect(&scene, 4 * COUNT, 1);
    expect_no_more(&scene);
    scene_close(&scene);
}
TEST_EACH_CLIENT(backlog_uses_the_current_replica_count_without_subscription_ids)
{
    struct scene scene;
    scene_open(&scene, "3.1.1");
    run(&scene, 2, "n");
    stop(&scene);
    send_step(&scene);
    run(&scene, 5, "n");
    expect(&scene, 0, 5);
    expect_no_more(&scene);
    scene_close(&scene);
}

TEST(replica_stays_at_the_rescale_barrier_until_it_is_reassigned_without_one)
{
    struct scene scene;
    rig_client = "native";
    scene_open(&scene, NULL);
    struct rig_start start = {
        .epoch = ++scene.epoch,
        .broker = &scene.broker,
        .replicas = 5,
        .partition_key = "n",
        .source = "stream Out = Reading.from(mq, topic: \"in\").partition_by(n).limit(1).to(mq, topic: \"out\")\n",
        .rescale = {.phase = RUN_BARRIER_PENDING, .id = 7, .from = 2, .to = 2, .topic = RUN_BARRIER_TOPICS "p1/7"}};
    CHECK_INT(rig_start(&scene.rig, &start), 0);
    CHECK(rig_until_state(&scene.rig, RUN_RUNNING));
    send_step(&scene);
    expect(&scene, 0, 2);
    CHECK(peer_publish(&scene.in, start.rescale.topic, "[]"));
    send_step(&scene);
    expect_no_more(&scene);

    scene.rig.state = RUN_STARTING;
    start.epoch = ++scene.epoch;
    CHECK_INT(rig_start(&scene.rig, &start), 0);
    CHECK(rig_until_state(&scene.rig, RUN_RUNNING));
    expect_no_more(&scene);

    scene.rig.state = RUN_STARTING;
    start.epoch = ++scene.epoch;
    start.replicas = 2;
    start.rescale = (struct run_barrier){0};
    CHECK_INT(rig_start(&scene.rig, &start), 0);
    CHECK(rig_until_state(&scene.rig, RUN_RUNNING));
    expect(&scene, COUNT, 2);
    expect_no_more(&scene);
    scene_close(&scene);
}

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

/* Version 0.2.0 accepted this pipeline. */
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
