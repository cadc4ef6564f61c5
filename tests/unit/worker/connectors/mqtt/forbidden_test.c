/* Tests outputs to a topic that Mosquitto's ACL denies. With MQTT 5, Mosquitto returns a reason code. With MQTT 3.1.1,
 * it acknowledges and drops the output. With max_queued_messages 0, it also disconnects right after responding, without
 * reading the acknowledgement of the input. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "tests/unit/test.h"
#include "tests/unit/worker/rig/rig.h"

#define GOOD_COUNT 20u
#define TAKEOVERS "perun_pipeline_mqtt_session_takeovers_total{group=\"grp\",pipeline=\"px\",connector=\"%s\"}"

struct kind {
    const char *version, *settings;
    bool has_separate_sink; /* If true, inputs and outputs use different brokers. */
    uint32_t dead_letters;
};
struct scene {
    /* `strict` enforces the ACL. `other` provides the inputs if has_separate_sink is set. */
    struct broker strict, other;
    const struct broker *input_broker; /* The broker that provides the inputs. */
    struct rig rig;
    struct peer in, out, dead;
    bool seen[GOOD_COUNT];
};

static void scene_open(struct scene *scene, const struct kind *kind)
{
    char acl[96], settings[192];
    *scene = (struct scene){.input_broker = kind->has_separate_sink ? &scene->other : &scene->strict};
    broker_start(&scene->other);
    (void)snprintf(acl, sizeof acl, "%s/acl", scene->other.directory);
    FILE *file = fopen(acl, "we");
    CHECK(file != NULL && fputs("topic readwrite in/#\ntopic readwrite ok\ntopic readwrite dead\n", file) > 0 &&
          fclose(file) == 0);
    (void)snprintf(settings, sizeof settings, "acl_file %s\n%s", acl, kind->settings);
    broker_start_with(&scene->strict, settings);
    rig_open_owner(&scene->rig);
    CHECK(peer_connect(&scene->in, scene->input_broker, "t-in"));
    CHECK(peer_connect(&scene->out, &scene->strict, "t-out") && peer_subscribe(&scene->out, "ok"));
    CHECK(peer_connect(&scene->dead, scene->input_broker, "t-dead") && peer_subscribe(&scene->dead, "dead"));
}
static void scene_close(struct scene *scene)
{
    peer_close(&scene->in);
    peer_close(&scene->out);
    peer_close(&scene->dead);
    rig_close(&scene->rig);
    broker_destroy(&scene->strict);
    broker_destroy(&scene->other);
}
static bool start_pipeline(struct scene *scene, const struct kind *kind, const char *id, const char *source)
{
    struct rig_start start = {.id = id,
                              .epoch = 1,
                              .source = source,
                              .broker = scene->input_broker,
                              .sink = kind->has_separate_sink ? &scene->strict : NULL,
                              .version = kind->version,
                              .dead_letter_topic = "dead"};
    scene->rig.state = RUN_STARTING;
    return rig_start(&scene->rig, &start) == 0 && rig_until_state(&scene->rig, RUN_RUNNING);
}
/* Starts the pipeline and a second one on the same brokers. The second pipeline stays connected, so a disconnect of the
 * first could be mistaken for a session takeover. */
static bool start_both(struct scene *scene, const struct kind *kind)
{
    const char *to = kind->has_separate_sink ? "sink" : "mq";
    char source[256], other_source[128];
    (void)snprintf(source, sizeof source,
                   "stream Good = Ev.from(mq, topic: \"in/good\").to(%s, topic: \"ok\")\n"
                   "stream Bad = Ev.from(mq, topic: \"in/bad\").to(%s, topic: \"forbidden\")\n",
                   to, to);
    (void)snprintf(other_source, sizeof other_source,
                   "stream Beside = Ev.from(mq, topic: \"in/beside\").to(%s, topic: \"ok\")\n", to);
    return start_pipeline(scene, kind, "p2", other_source) && start_pipeline(scene, kind, "p1", source);
}
static void publish_one_bad_and_then_good(struct scene *scene)
{
    char payload[32];
    CHECK(peer_publish(&scene->in, "in/bad", "{\"n\":0}"));
    for (unsigned n = 0; n < GOOD_COUNT; n++) {
        (void)snprintf(payload, sizeof payload, "{\"n\":%u}", n);
        CHECK(peer_publish(&scene->in, "in/good", payload));
    }
}
static unsigned count_good(struct scene *scene)
{
    struct peer_message message;
    unsigned count = 0;
    for (int i = 0; i < 4000 && count < GOOD_COUNT; i++) {
        rig_run_ms(&scene->rig, 5); /* Run the control loop, which must allow each reconnect. */
        while (peer_receive(&scene->out, &message, 1)) {
            unsigned n = (unsigned)strtoul(message.payload.data + 5, NULL, 10);
            if (n >= GOOD_COUNT) return 0;
            count += !scene->seen[n];
            scene->seen[n] = true;
        }
    }
    return count;
}
static void check_dead_letters(struct scene *scene, const struct kind *kind)
{
    struct peer_message message;
    const char *cause = strcmp(kind->version, "5") == 0 ? "\"cause\":\"not authorized\""
                                                        : "\"cause\":\"the broker disconnects on this output";
    for (uint32_t i = 0; i < kind->dead_letters; i++) {
        CHECK(peer_receive(&scene->dead, &message, TEST_TIMEOUT_MS));
        CHECK(memmem(message.payload.data, message.payload.length, "\"topic\":\"forbidden\"", 19) != NULL);
        CHECK(memmem(message.payload.data, message.payload.length, cause, strlen(cause)) != NULL);
    }
    CHECK(!peer_receive(&scene->dead, &message, 100));
    for (int i = 0; i < 4000 && rig_counts(&scene->rig, 1).errors_publish < kind->dead_letters; i++)
        rig_run_ms(&scene->rig, 5);
    CHECK_INT(rig_counts(&scene->rig, 1).errors_publish, kind->dead_letters);
}
static void check(const struct kind *kind)
{
    struct scene scene;
    char takeovers[128];
    scene_open(&scene, kind);
    CHECK(start_both(&scene, kind));
    publish_one_bad_and_then_good(&scene);
    CHECK_INT(count_good(&scene), GOOD_COUNT);
    check_dead_letters(&scene, kind);
    (void)snprintf(takeovers, sizeof takeovers, TAKEOVERS, kind->has_separate_sink ? "sink" : "mq");
    CHECK_INT(rig_metric(&scene.rig, takeovers), 0);
    scene_close(&scene);
}
TEST_EACH_CLIENT(forbidden_output_is_reported_if_possible_and_blocks_no_others)
{
    check(&(struct kind){"5", "", false, 1});
    check(&(struct kind){"5", "", true, 1});
    check(&(struct kind){"3.1.1", "", false, 0});
    check(&(struct kind){"3.1.1", "", true, 0});
}
TEST_EACH_CLIENT(disconnect_after_a_refusal_blocks_no_other_outputs)
{
    static const char disconnecting[] = "max_queued_messages 0\nmax_inflight_messages 0\n";
    /* With Paho, the input and the output are both acknowledged before the disconnect, so nothing is resent. */
    bool is_redelivered = strcmp(rig_client, "native") == 0;
    check(&(struct kind){"5", disconnecting, false, 1});
    check(&(struct kind){"5", disconnecting, true, 1});
    check(&(struct kind){"3.1.1", disconnecting, false, is_redelivered});
    check(&(struct kind){"3.1.1", disconnecting, true, 0});
}
