/* Tests how programs map to broker sessions. An update must not lose events, even if connectors are renamed.
 * Overlapping topic filters must not duplicate events. */
#include <stdio.h>
#include <stdlib.h>

#include "tests/unit/test.h"
#include "tests/unit/worker/rig/rig.h"

#define OF_MQ "stream X = Ev.from(mq, topic: \"in/a/+\").to(mq, topic: \"x\")\n"
#define OF_SINK "stream X = Ev.from(sink, topic: \"in/a/+\").to(sink, topic: \"x\")\n"

struct scene {
    struct broker broker;
    struct rig rig;
    struct peer in, out;
    struct rig_start start;
};
static void scene_open(struct scene *scene, const char *version, const char *outputs)
{
    *scene = (struct scene){.start = {.broker = &scene->broker, .sink = &scene->broker, .version = version}};
    broker_start(&scene->broker);
    rig_open_owner(&scene->rig);
    CHECK(peer_connect(&scene->in, &scene->broker, "t-in") && peer_connect(&scene->out, &scene->broker, "t-out") &&
          peer_subscribe(&scene->out, outputs));
}
static void scene_close(struct scene *scene)
{
    peer_close(&scene->in);
    peer_close(&scene->out);
    rig_close(&scene->rig);
    broker_destroy(&scene->broker);
}
static bool run(struct scene *scene, const char *source)
{
    scene->start.source = source;
    scene->start.epoch++;
    scene->rig.state = RUN_STARTING;
    return rig_start(&scene->rig, &scene->start) == 0 && rig_until_state(&scene->rig, RUN_RUNNING);
}
/* Waits for `expected` messages on `topic` and briefly for any extra ones. Returns the number received. */
static unsigned count(struct scene *scene, const char *topic, unsigned expected)
{
    struct peer_message message;
    unsigned found = 0;
    while (peer_receive(&scene->out, &message, found < expected ? TEST_TIMEOUT_MS : 150))
        found += text_is(message.topic, topic);
    return found;
}

TEST_EACH_CLIENT(renamed_connector_keeps_its_session)
{
    struct scene scene;
    scene_open(&scene, NULL, "x");
    CHECK(run(&scene, OF_MQ) && host_stop(scene.rig.host, "p1", scene.start.epoch, false) &&
          rig_until_state(&scene.rig, RUN_STOPPED));
    CHECK(peer_publish(&scene.in, "in/a/1", "{}"));
    CHECK(run(&scene, OF_SINK));
    CHECK_INT(count(&scene, "x", 1), 1);
    scene_close(&scene);
}
static void check_overlapping(const char *version)
{
    struct scene scene;
    scene_open(&scene, version, "+");
    CHECK(run(&scene, OF_MQ "stream Y = Ev.from(mq, topic: \"in/+/1\").to(mq, topic: \"y\")\n"
                            "stream Z = Ev.from(mq, topic: \"in/+/+\").to(mq, topic: \"z\")\n"
                            "stream W = Ev.from(mq, topic: \"+/a/1\").to(mq, topic: \"w\")\n"
                            "stream V = Ev.from(sink, topic: \"in/#\").where(v).to(sink, topic: \"v\")"));
    CHECK(peer_publish(&scene.in, "in/a/1", "{\"v\":true}"));
    struct peer_message message;
    unsigned all[128] = {0};
    for (unsigned i = 0; i < 6 && peer_receive(&scene.out, &message, i < 5 ? TEST_TIMEOUT_MS : 150); i++)
        all[message.topic.data[0] & 127]++;
    CHECK(all['x'] == 1 && all['y'] == 1 && all['z'] == 1 && all['w'] == 1 && all['v'] == 1);
    scene_close(&scene);
}
/* Streams E and D read by event type from any source. A message without a type field is an Ev for two filters and a Da
 * for the third. */
TEST_EACH_CLIENT(overlapping_filters_deliver_once_to_streams_that_read_by_type)
{
    struct scene scene;
    struct peer_message message;
    unsigned all[128] = {0};
    scene_open(&scene, NULL, "+");
    CHECK(run(&scene, OF_MQ "stream Y = Ev.from(mq, topic: \"in/+/1\").to(mq, topic: \"y\")\n"
                            "stream Z = Da.from(mq, topic: \"+/a/1\").to(mq, topic: \"z\")\n"
                            "stream E = Ev.where(v).to(mq, topic: \"e\")\n"
                            "stream D = Da.where(v).to(mq, topic: \"d\")"));
    CHECK(peer_publish(&scene.in, "in/a/1", "{\"v\":true}") &&
          peer_publish(&scene.in, "in/a/1", "{\"event_type\":\"Ev\",\"v\":true}"));
    for (unsigned i = 0; i < 9 && peer_receive(&scene.out, &message, i < 8 ? TEST_TIMEOUT_MS : 150); i++)
        all[message.topic.data[0] & 127]++;
    CHECK(all['x'] == 2 && all['y'] == 2 && all['z'] == 1 && all['e'] == 2 && all['d'] == 1);
    scene_close(&scene);
}
TEST_EACH_CLIENT(overlapping_filters_deliver_once_to_each_stream)
{
    check_overlapping("5");
    check_overlapping("3.1.1");
}
/* Queues five events in two sessions with overlapping filters, then updates the program to `next`. Each stream must
 * receive each event once, including streams that read by event type. */
static void check_queued(const char *next, unsigned expected)
{
    struct scene scene;
    scene_open(&scene, NULL, "x");
    CHECK(run(&scene, OF_MQ "stream Y = Ev.from(mq, topic: \"in/+/1\").to(mq, topic: \"y\")\n"));
    scene.start.has_run = true;
    CHECK(host_stop(scene.rig.host, "p1", scene.start.epoch, false) && rig_until_state(&scene.rig, RUN_STOPPED));
    for (int i = 0; i < 5; i++) CHECK(peer_publish(&scene.in, "in/a/1", "{\"event_type\":\"Ev\"}"));
    CHECK(run(&scene, next));
    CHECK_INT(count(&scene, "x", expected), expected);
    scene_close(&scene);
}
TEST_EACH_CLIENT(backlog_is_delivered_once_after_an_overlapping_filter_is_removed)
{
    check_queued(OF_MQ, 5);
    check_queued(OF_MQ "stream Y = Ev.from(mq, topic: \"in/+/2\").to(mq, topic: \"y\")\n", 5);
    check_queued(OF_MQ "stream Y = Ev.from(mq, topic: \"in/+/2\").to(mq, topic: \"y\")\n"
                       "stream E = Ev.where(true).to(mq, topic: \"x\")\n",
                 10);
}
/* Queues five events and a sixth with a later timestamp at the broker of mq, then updates the program from `before` to
 * `next`. The connector `sink` uses a different broker. */
static void check_two_brokers(const char *before, const char *next, unsigned expected)
{
    struct scene scene;
    struct broker other = {0};
    scene_open(&scene, NULL, "x");
    broker_start(&other);
    scene.start.sink = &other;
    CHECK(run(&scene, before));
    scene.start.has_run = true;
    CHECK(host_stop(scene.rig.host, "p1", scene.start.epoch, false) && rig_until_state(&scene.rig, RUN_STOPPED));
    for (int i = 0; i < 5; i++) CHECK(peer_publish(&scene.in, "in/a/1", "{\"event_type\":\"Ev\",\"ts\":1000}"));
    CHECK(peer_publish(&scene.in, "in/a/1", "{\"event_type\":\"Ev\",\"ts\":9000,\"is_last\":true}"));
    CHECK(run(&scene, next));
    CHECK_INT(count(&scene, "x", expected), expected);
    scene_close(&scene);
    broker_destroy(&other);
}
#define FROM(name, connector, filter, more) \
    "stream " name " = Ev.from(" connector ", topic: \"" filter "\"" more ").to(mq, topic: \"x\")\n"
#define OF_BOTH FROM("C", "mq", "c", "") FROM("Y", "sink", "in/a/+", ", qos: 0")
TEST_EACH_CLIENT(backlog_does_not_reach_the_streams_of_another_broker)
{
    check_two_brokers(OF_MQ OF_BOTH, OF_BOTH, 0);
    check_two_brokers(OF_MQ FROM("Y", "sink", "in/b", ""), FROM("Y", "sink", "in/#", ""), 0);
    check_two_brokers(OF_MQ, OF_MQ FROM("Y", "sink", "in/a/+", ""), 6);
}
TEST_EACH_CLIENT_ALWAYS(backlog_at_the_previous_broker_address_is_drained)
{
    const char *source =
        "stream X = Ev.from(mq, topic: \"in/a/+\").to(sink, topic: \"x\")\n" FROM("Y", "sink", "in/b", "");
    struct scene scene;
    struct broker first = {0}, second = {0};
    struct peer in;
    scene_open(&scene, NULL, "x");
    broker_start(&first);
    broker_start(&second);
    scene.start.broker = &first;
    CHECK(run(&scene, source) && host_stop(scene.rig.host, "p1", scene.start.epoch, false) &&
          rig_until_state(&scene.rig, RUN_STOPPED));
    CHECK(peer_connect(&in, &first, "t-in") && peer_publish(&in, "in/a/1", "{}"));
    scene.start.broker = &second;
    scene.start.has_run = true;
    CHECK(run(&scene, source));
    CHECK_INT(count(&scene, "x", 1), 1);
    peer_close(&in);
    scene_close(&scene);
    broker_destroy(&first);
    broker_destroy(&second);
}
/* The retired first version had the new filter, but the second version's session has the queued events. */
TEST(backlog_is_not_withheld_because_of_an_older_version)
{
    struct scene scene;
    const char *wide = FROM("X", "mq", "in/#", "");
    scene_open(&scene, NULL, "x");
    scene.start.has_run = true;
    CHECK(run(&scene, wide));
    char *first = scene.rig.sessions;
    scene.rig.sessions = NULL;
    CHECK(host_stop(scene.rig.host, "p1", 1, true) && rig_until_state(&scene.rig, RUN_STOPPED));
    CHECK(run(&scene, "stream Y = Ev.from(mq, topic: \"in/+/2\").to(mq, topic: \"y\")\n" OF_MQ));
    CHECK(host_stop(scene.rig.host, "p1", 2, false) && rig_until_state(&scene.rig, RUN_STOPPED));
    struct text_builder list = {0};
    text_append_format(&list, "%s-%s", scene.rig.sessions, first);
    free(first);
    free(scene.rig.sessions);
    scene.rig.sessions = text_builder_take(&list);
    CHECK(peer_publish(&scene.in, "in/a/1", "{}"));
    CHECK(run(&scene, FROM("Z", "mq", "in/#", "")));
    CHECK_INT(count(&scene, "x", 1), 1);
    scene_close(&scene);
}
TEST(version_subscribes_only_after_its_sessions_are_recorded)
{
    struct scene scene;
    scene_open(&scene, NULL, "x");
    scene.start.cluster_id = "c";
    const char *const sources[] = {OF_MQ, FROM("X", "mq", "in/b/+", "")}, *const topics[] = {"in/a/1", "in/b/1"};
    for (uint32_t i = 0; i < 2; i++) {
        uint32_t reports = scene.rig.reports;
        scene.start.source = sources[i];
        scene.start.epoch++;
        CHECK_INT(rig_start(&scene.rig, &scene.start), 0);
        while (scene.rig.reports == reports) rig_run_loop(&scene.rig, UV_RUN_ONCE);
        CHECK(scene.rig.state == RUN_STARTING && strstr(scene.rig.sessions, i == 0 ? "in/a/+" : "in/b/+") != NULL);
        CHECK(peer_publish(&scene.in, topics[0], "{}") && peer_publish(&scene.in, topics[1], "{}"));
        CHECK_INT(count(&scene, "x", i), i); /* The previous version keeps running. */
        CHECK(rig_start(&scene.rig, &scene.start) == 0 && rig_until_state(&scene.rig, RUN_RUNNING));
        CHECK(peer_publish(&scene.in, topics[i], "{}"));
        CHECK_INT(count(&scene, "x", 1), 1);
    }
    scene_close(&scene);
}
#define TIMED ", time: ts, allowed_lateness: 1s"
#define TIMED_X FROM("X", "mq", "in/a/+", TIMED)
TEST_EACH_CLIENT(backlog_of_a_retired_session_is_processed_with_event_time)
{
    check_two_brokers(TIMED_X, TIMED_X FROM("Y", "sink", "in/a/+", TIMED), 6);
    /* The backlog is in the third session, and the update needs only two. */
    check_two_brokers(FROM("A", "mq", "in/+/2", TIMED) FROM("B", "mq", "+/a/2", TIMED) FROM("X", "mq", "in/a/#", TIMED),
                      TIMED_X FROM("Y", "mq", "in/+/1", TIMED) "stream E = Ev.where(true).to(mq, topic: \"x\")\n", 18);
}
/* Cycles through programs that need different sessions. Every event published during the updates must reach topic x. */
static void check_updates(const char *version)
{
    static const char *const programs[] = {
        OF_MQ,
        OF_SINK,
        "stream Y = Ev.from(mq, topic: \"in/+/1\").to(mq, topic: \"y\")\n" OF_MQ,
        "stream Y = Ev.from(mq, topic: \"in/a/1\").to(mq, topic: \"y\")\n" OF_SINK,
        "stream X = Ev.from(sink, topic: \"in/#\").to(mq, topic: \"x\")\n",
    };
    enum { UPDATES = 20, EACH = 50 };
    static uint8_t seen[UPDATES * EACH];
    struct scene scene;
    struct peer_message message;
    unsigned sent = 0, lost = 0, distinct = 0;
    memset(seen, 0, sizeof seen);
    scene_open(&scene, version, "x");
    scene.start.keepalive = "33"; /* A different keepalive prevents mq from sharing connections with sink. */
    CHECK(run(&scene, OF_MQ));
    for (unsigned i = 0; i < UPDATES; i++) {
        scene.start.source = programs[(i * 7 + i / 5 + 1) % ARRAY_COUNT(programs)];
        scene.start.epoch++;
        scene.rig.state = RUN_STARTING;
        CHECK_INT(rig_start(&scene.rig, &scene.start), 0);
        for (unsigned k = 0; k < EACH; k++) {
            char payload[32];
            (void)snprintf(payload, sizeof payload, "{\"n\":%u}", sent++);
            CHECK(peer_publish(&scene.in, "in/a/1", payload));
            rig_run_loop(&scene.rig, UV_RUN_NOWAIT);
        }
        CHECK(rig_until_state(&scene.rig, RUN_RUNNING));
    }
    while (distinct < sent && peer_receive(&scene.out, &message, TEST_TIMEOUT_MS)) {
        uint64_t n;
        if (!text_is(message.topic, "x")) continue;
        CHECK_INT(text_parse_u64(text_slice(message.payload.data + 5, message.payload.length - 6), sent - 1, &n), 0);
        distinct += seen[n]++ == 0;
    }
    for (unsigned i = 0; i < sent; i++) lost += seen[i] == 0;
    CHECK_INT(lost, 0);
    scene_close(&scene);
}
TEST_EACH_CLIENT(updates_lose_no_events)
{
    check_updates("5");
    check_updates("3.1.1");
}
/* Each overlapping filter needs its own connection and broker session, so their number is limited. */
TEST(too_many_overlapping_filters_are_rejected)
{
    struct rig rig;
    struct text_builder source = {0};
    rig_open_owner(&rig);
    /* Use wildcards for four of eight levels. No filter covers another, but all match a/a/a/a/a/a/a/a. */
    for (unsigned mask = 0; mask < 256; mask++) {
        if (__builtin_popcount(mask) != 4) continue;
        text_append_format(&source, "stream S%u = Ev.from(mq, topic: \"", mask);
        for (unsigned k = 0; k < 8; k++)
            text_append_format(&source, "%s%s", k == 0 ? "" : "/", (mask >> k & 1u) != 0 ? "+" : "a");
        text_append_cstr(&source, "\")\n");
    }
    CHECK_INT(rig_start(&rig, &(struct rig_start){.epoch = 1, .source = text_builder_cstr(&source)}), 0);
    CHECK(rig_until_state(&rig, RUN_FAILED) && strstr(rig.error, "and each needs its own connection") != NULL);
    text_builder_free(&source);
    rig_close(&rig);
}
