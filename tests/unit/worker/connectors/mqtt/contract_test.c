/* Tests the delivery guarantees of the MQTT clients against real brokers: payload sizes, backpressure, sinks on another
 * broker, sessions and broker limits. */
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "common/base/clock.h"
#include "common/base/limits.h"
#include "common/base/mem.h"
#include "tests/unit/test.h"
#include "tests/unit/worker/rig/rig.h"

#define PASS "stream Out = Reading.from(mq, topic: \"in\").to(mq, topic: \"out\")\n"
#define TO_SINK "stream Out = Reading.from(mq, topic: \"in\").to(sink, topic: \"out\")\n"
#define COUNT_MAX 4000u

/* A source broker, an optional sink broker, a host, a publisher and a subscriber. */
struct scene {
    struct broker broker, sink;
    struct rig rig;
    struct peer in, out;
    uint8_t seen[COUNT_MAX];
};
static struct rig_start start_of(const struct scene *scene, uint64_t epoch)
{
    bool has_sink = scene->sink.pid != 0;
    return (struct rig_start){.epoch = epoch,
                              .source = has_sink ? TO_SINK : PASS,
                              .broker = &scene->broker,
                              .sink = has_sink ? &scene->sink : NULL};
}
static void scene_open(struct scene *scene, const char *sink_settings)
{
    *scene = (struct scene){0};
    broker_start(&scene->broker);
    if (sink_settings != NULL) broker_start_with(&scene->sink, sink_settings);
    rig_open_owner(&scene->rig);
    const struct broker *last = sink_settings == NULL ? &scene->broker : &scene->sink;
    CHECK(peer_connect(&scene->in, &scene->broker, "t-in") && peer_connect(&scene->out, last, "t-out"));
    CHECK(peer_subscribe(&scene->out, "out"));
}
static bool scene_start(struct scene *scene, struct rig_start start)
{
    return rig_start(&scene->rig, &start) == 0 && rig_until_state(&scene->rig, RUN_RUNNING);
}
static bool scene_stop(struct scene *scene, uint64_t epoch)
{
    return host_stop(scene->rig.host, "p1", epoch, false) && rig_until_state(&scene->rig, RUN_STOPPED);
}
static void scene_close(struct scene *scene)
{
    peer_close(&scene->in);
    peer_close(&scene->out);
    if (scene->rig.host != NULL) rig_close(&scene->rig);
    broker_destroy(&scene->broker);
    if (scene->sink.port != 0) broker_destroy(&scene->sink);
}
static bool send_numbers(struct scene *scene, unsigned from, unsigned to)
{
    for (unsigned n = from; n < to; n++) {
        char payload[32];
        (void)snprintf(payload, sizeof payload, "{\"n\":%u}", n);
        if (!peer_send(&scene->in, "in", payload)) return false;
    }
    return true;
}
/* Counts the outputs in scene->seen by event number. Waits until `expected` events have each arrived `times` times, and
 * briefly for any extra ones. */
static void collect_times(struct scene *scene, unsigned expected, unsigned times)
{
    struct peer_message message;
    for (unsigned count = 0; peer_receive(&scene->out, &message, count < expected * times ? TEST_TIMEOUT_MS : 200);) {
        uint64_t n;
        CHECK(message.payload.length > 6);
        CHECK_INT(text_parse_u64(text_slice(message.payload.data + 5, message.payload.length - 6), COUNT_MAX - 1, &n),
                  0);
        count += scene->seen[n]++ < times;
    }
}
static void collect(struct scene *scene, unsigned expected)
{
    collect_times(scene, expected, 1);
}
static unsigned missing(const struct scene *scene, unsigned count)
{
    unsigned result = 0;
    for (unsigned i = 0; i < count; i++) result += scene->seen[i] == 0;
    return result;
}
static unsigned duplicates(const struct scene *scene)
{
    unsigned result = 0;
    for (unsigned i = 0; i < COUNT_MAX; i++) result += scene->seen[i] > 1;
    return result;
}

/* ---- Payload sizes ---- */
/* Returns a JSON object of exactly `length` bytes. The caller must free it. */
static struct bytes object_of(size_t length)
{
    char *text = malloc(length);
    INVARIANT(text != NULL);
    memset(text, 'x', length);
    memcpy(text, "{\"s\":\"", 6);
    memcpy(text + length - 2, "\"}", 2);
    return bytes_of(text, length);
}
TEST_EACH_CLIENT_ALWAYS(payloads_of_any_size_are_processed_or_dead_lettered_and_acknowledged)
{
    static const size_t sizes[] = {0, LIMIT_PAYLOAD_BYTES_MAX + 1, 3u << 20, 12, LIMIT_PAYLOAD_BYTES_MAX};
    struct scene scene;
    struct peer_message message;
    struct peer dead;
    scene_open(&scene, NULL);
    struct rig_start start = start_of(&scene, 1);
    start.dead_letter_topic = "dead";
    CHECK(scene_start(&scene, start));
    CHECK(peer_connect(&dead, &scene.broker, "t-dead") && peer_subscribe(&dead, "dead"));
    for (size_t i = 0; i < ARRAY_COUNT(sizes); i++) {
        struct bytes payload = sizes[i] < 12 ? bytes_of("", 0) : object_of(sizes[i]);
        CHECK(peer_publish_bytes(&scene.in, "in", payload));
        if (sizes[i] >= 12) free((void *)(uintptr_t)payload.data);
    }
    CHECK(peer_receive(&scene.out, &message, TEST_TIMEOUT_MS));
    CHECK_INT(message.payload.length, 12);
    CHECK(peer_receive(&scene.out, &message, TEST_TIMEOUT_MS));
    CHECK_INT(message.payload.length, LIMIT_PAYLOAD_BYTES_MAX);
    CHECK(peer_receive(&dead, &message, TEST_TIMEOUT_MS) &&
          text_starts_with(message.payload, "{\"reason\":\"malformed_json\""));
    for (int i = 0; i < 2; i++) {
        CHECK(peer_receive(&dead, &message, TEST_TIMEOUT_MS) &&
              text_starts_with(message.payload, "{\"reason\":\"too_large\""));
        CHECK(message.payload.length < 100000 && text_ends_with(message.payload, "\"truncated\":true}"));
    }
    struct host_counts counts = rig_counts(&scene.rig, 5);
    CHECK_INT(counts.events_dead_lettered, 3);
    CHECK_INT(counts.events_matched, 2);
    CHECK_INT(counts_sum(&counts), counts.events_in);
    CHECK(scene_stop(&scene, 1));
    start.epoch = 2;
    CHECK(scene_start(&scene, start));
    /* All inputs were acknowledged, so none is redelivered. */
    CHECK(!peer_receive(&scene.out, &message, 200) && !peer_receive(&dead, &message, 50));
    peer_close(&dead);
    scene_close(&scene);
}

/* ---- Backpressure ---- */
TEST_EACH_CLIENT(window_of_one_delivers_every_message_once)
{
    struct scene scene;
    scene_open(&scene, NULL);
    struct rig_start start = start_of(&scene, 1);
    start.window = start.inflight = "1";
    CHECK(scene_start(&scene, start));
    CHECK(send_numbers(&scene, 0, 1000));
    collect(&scene, 1000);
    CHECK_INT(missing(&scene, 1000), 0);
    CHECK_INT(duplicates(&scene), 0);
    scene_close(&scene);
}
TEST_EACH_CLIENT_ALWAYS(stalled_sink_applies_backpressure_without_loss)
{
    struct scene scene;
    scene_open(&scene, "");
    struct rig_start start = start_of(&scene, 1);
    /* Avoid a response timeout, because reconnecting to the sink would cause duplicates. */
    start.response_timeout_ms = "60000";
    CHECK(scene_start(&scene, start));
    CHECK(send_numbers(&scene, 0, 100));
    broker_freeze(&scene.sink, true);
    CHECK(send_numbers(&scene, 100, 3000));
    rig_run_ms(&scene.rig, 300);
    broker_freeze(&scene.sink, false);
    collect(&scene, 3000);
    CHECK_INT(missing(&scene, 3000), 0);
    CHECK_INT(duplicates(&scene), 0);
    struct host_counts counts = rig_counts(&scene.rig, 3000);
    CHECK_INT(counts.events_out, 3000);
    CHECK_INT(counts_sum(&counts), counts.events_in);
    scene_close(&scene);
}
TEST(source_resumes_when_the_sink_returns_to_a_large_backlog)
{
    struct scene scene;
    rig_client = "native";
    scene_open(&scene, "");
    struct rig_start start = start_of(&scene, 1);
    start.inflight = "1000";
    CHECK_INT(rig_start(&scene.rig, &start), 0);
    CHECK(rig_until_state(&scene.rig, RUN_RUNNING));
    broker_stop(&scene.sink);
    CHECK(send_numbers(&scene, 0, 3000));
    CHECK_INT(rig_counts(&scene.rig, 1000).events_out, 1000);
    broker_restart(&scene.sink);
    CHECK_INT(rig_counts(&scene.rig, 3000).events_out, 3000);
    scene_close(&scene);
}
TEST(source_resumes_when_the_sink_dies_with_a_full_window)
{
    struct scene scene;
    rig_client = "native";
    scene_open(&scene, "");
    struct rig_start start = start_of(&scene, 1);
    start.inflight = "1000";
    start.response_timeout_ms = "60000";
    CHECK(scene_start(&scene, start));
    broker_freeze(&scene.sink, true);
    CHECK(send_numbers(&scene, 0, 1200));
    /* 256 outputs fill the sink's in-flight window, and one more is queued. */
    CHECK_INT(rig_counts(&scene.rig, 257).events_out, 257);
    CHECK(kill(scene.sink.pid, SIGKILL) == 0);
    broker_stop(&scene.sink);
    CHECK_INT(rig_counts(&scene.rig, 1000).events_out, 1000);
    broker_restart(&scene.sink);
    CHECK_INT(rig_counts(&scene.rig, 1200).events_out, 1200);
    scene_close(&scene);
}
/* Acknowledgements arrive on the same socket as inputs. Large inputs that wait for window capacity must not prevent the
 * client from reading them. */
TEST(large_inputs_do_not_deadlock_a_full_window)
{
    struct scene scene;
    rig_client = "native";
    scene_open(&scene, NULL);
    struct rig_start start = start_of(&scene, 1);
    start.window = "1";
    CHECK(scene_start(&scene, start));
    struct bytes large = object_of(LIMIT_PAYLOAD_BYTES_MAX), huge = object_of(5u << 20);
    for (int i = 0; i < 30; i++) CHECK(peer_publish_bytes(&scene.in, "in", i % 5 == 4 ? huge : large));
    struct peer_message message;
    for (int i = 0; i < 24; i++)
        CHECK(peer_receive(&scene.out, &message, TEST_TIMEOUT_MS) && message.payload.length == LIMIT_PAYLOAD_BYTES_MAX);
    CHECK(!peer_receive(&scene.out, &message, 100));
    struct host_counts counts = rig_counts(&scene.rig, 30);
    CHECK_INT(counts.dead_letters[HOST_TOO_LARGE], 6);
    free((void *)(uintptr_t)large.data);
    free((void *)(uintptr_t)huge.data);
    scene_close(&scene);
}

/* ---- Outputs to another broker ---- */
TEST(input_is_acknowledged_only_after_the_sink_broker_has_its_output)
{
    struct scene scene;
    rig_client = "native";
    scene_open(&scene, "");
    CHECK(scene_start(&scene, start_of(&scene, 1)));
    CHECK(send_numbers(&scene, 0, 10));
    collect(&scene, 10);
    peer_close(&scene.out);
    broker_stop(&scene.sink);
    CHECK(send_numbers(&scene, 10, 15));
    CHECK_INT(rig_counts(&scene.rig, 15).events_out, 15);
    rig_close(&scene.rig); /* Closing the host discards the last five outputs, which were not delivered. */
    broker_restart(&scene.sink);
    CHECK(peer_connect(&scene.out, &scene.sink, "t-out") && peer_subscribe(&scene.out, "out"));
    rig_open_owner(&scene.rig);
    CHECK(scene_start(&scene, start_of(&scene, 2)));
    collect(&scene, 5);
    CHECK_INT(missing(&scene, 15), 0);
    CHECK_INT(duplicates(&scene), 0);
    scene_close(&scene);
}
static bool has_source(struct rig *rig, void *arg)
{
    struct host_view view;
    (void)arg;
    if (!host_get(rig->host, "p1", &view)) return false;
    for (size_t i = 0; i < view.connections_count; i++)
        if (strcmp(view.connections[i].connector_name, "mq") == 0) return view.connections[i].is_connected;
    return false;
}
/* The sink's CA file is missing on this worker. The inputs must stay at the broker until the pipeline moves or its
 * connector is fixed. */
TEST(an_input_is_not_acknowledged_while_its_sink_cannot_be_opened)
{
    struct scene scene;
    rig_client = "native";
    scene_open(&scene, "");
    struct rig_start start = start_of(&scene, 1);
    start.sink_ca_file = "/nowhere/ca.pem";
    CHECK(rig_start(&scene.rig, &start) == 0 && rig_until_state(&scene.rig, RUN_FAILED) &&
          rig_until(&scene.rig, has_source, NULL));
    CHECK(send_numbers(&scene, 0, 30));
    CHECK_INT(scene.rig.state, RUN_FAILED);
    CHECK(scene_start(&scene, start_of(&scene, 2)));
    collect(&scene, 30);
    CHECK_INT(missing(&scene, 30), 0);
    CHECK_INT(duplicates(&scene), 0);
    scene_close(&scene);
}
/* Maximum time that a stop waits for the sink broker. If the test machine stalls for longer, inputs may be
 * redelivered. */
#define SETTLE_MS 4000u
TEST(migration_waits_for_the_sink_broker_and_causes_no_duplicates)
{
    struct scene scene;
    unsigned slow_stops = 0;
    rig_client = "native";
    scene_open(&scene, "");
    CHECK(scene_start(&scene, start_of(&scene, 1)));
    for (unsigned epoch = 1; epoch <= 20; epoch++) {
        CHECK(send_numbers(&scene, (epoch - 1) * 200, epoch * 200));
        uint64_t began_ms = clock_monotonic_ms();
        CHECK(scene_stop(&scene, epoch));
        slow_stops += clock_monotonic_ms() - began_ms >= SETTLE_MS;
        CHECK(scene_start(&scene, start_of(&scene, epoch + 1)));
    }
    collect(&scene, 4000);
    CHECK_INT(missing(&scene, 4000), 0);
    if (slow_stops == 0) CHECK_INT(duplicates(&scene), 0);
    scene_close(&scene);
}
TEST(close_times_out_if_the_sink_broker_is_stalled)
{
    struct scene scene;
    rig_client = "native";
    scene_open(&scene, "");
    CHECK(scene_start(&scene, start_of(&scene, 1)));
    broker_freeze(&scene.sink, true);
    CHECK(send_numbers(&scene, 0, 10));
    CHECK_INT(rig_counts(&scene.rig, 10).events_out, 10);
    CHECK(scene_stop(&scene, 1));
    broker_freeze(&scene.sink, false);
    CHECK(scene_start(&scene, start_of(&scene, 2)));
    collect(&scene, 10);
    CHECK_INT(missing(&scene, 10), 0);
    scene_close(&scene);
}

/* ---- Broker sessions ---- */
static bool waits_for_its_broker(struct rig *rig, void *arg)
{
    (void)arg;
    return rig->state == RUN_STARTING;
}
TEST_EACH_CLIENT_ALWAYS(session_loss_is_counted_only_if_the_broker_lost_the_session)
{
    static const char lost[] =
        "perun_pipeline_mqtt_sessions_lost_total{group=\"grp\",pipeline=\"px\",connector=\"mq\"}";
    struct scene scene;
    char sessions[96];
    scene_open(&scene, NULL);
    CHECK(scene_start(&scene, start_of(&scene, 1)));
    for (int is_session_lost = 0; is_session_lost <= 1; is_session_lost++) {
        broker_stop(&scene.broker);
        CHECK(rig_until(&scene.rig, waits_for_its_broker, NULL));
        (void)snprintf(sessions, sizeof sessions, "%s/mosquitto.db", scene.broker.directory);
        if (is_session_lost) CHECK_INT(unlink(sessions), 0);
        broker_restart(&scene.broker);
        CHECK(rig_until_state(&scene.rig, RUN_RUNNING));
        CHECK_INT(rig_metric(&scene.rig, lost), is_session_lost);
    }
    scene_close(&scene);
}

/* ---- Sequence numbers ---- */
/* Gap detection restarts with each runner. A full broker queue drops the newest messages, so the new runner first
 * receives the queued messages and then sees the gap. */
TEST_EACH_CLIENT(messages_dropped_between_runners_are_counted_as_gaps)
{
    struct scene scene = {0};
    struct peer_message message = {0};
    /* Also limit in-flight messages, because the broker may be slow to notice the disconnect. */
    broker_start_with(&scene.broker, "max_queued_bytes 500\nmax_inflight_messages 20\n");
    rig_open_owner(&scene.rig);
    CHECK(peer_connect(&scene.in, &scene.broker, "t-in") && peer_connect(&scene.out, &scene.broker, "t-out") &&
          peer_subscribe(&scene.out, "out"));
    struct rig_start start = {
        .epoch = 1,
        .broker = &scene.broker,
        .source =
            "stream Out = Reading.from(mq, topic: \"in\", sequence: \"n\").where(n >= 200).to(mq, topic: \"out\")\n"};
    CHECK(scene_start(&scene, start));
    CHECK(scene_stop(&scene, 1)); /* The first runner received no input, so nothing is redelivered. */
    /* The acknowledged publish confirms that the broker has received all 200 messages. */
    CHECK(send_numbers(&scene, 0, 200) && peer_publish(&scene.in, "elsewhere", ""));
    start.epoch = 2;
    CHECK(scene_start(&scene, start));
    char last[32];
    unsigned published = 200;
    do { /* Retry, because the broker may drop new messages until its queue has drained. */
        (void)snprintf(last, sizeof last, "{\"n\":%u}", published++);
        CHECK(peer_publish(&scene.in, "in", last));
        while (peer_receive(&scene.out, &message, 1000) && !text_is(message.payload, last)) {
        }
    } while (!text_is(message.payload, last) && published < 220);
    CHECK_TEXT(message.payload, last);
    /* The counters are updated shortly after the outputs are sent. */
    struct host_counts counts = rig_counts(&scene.rig, 1);
    for (int i = 0; i < 4000 && counts.events_in + counts.input_gaps < published; i++) {
        rig_run_ms(&scene.rig, 5);
        counts = rig_counts(&scene.rig, 1);
    }
    CHECK(counts.input_gaps > 0);
    CHECK_INT(counts.events_in + counts.input_gaps, published);
    scene_close(&scene);
}

/* ---- Broker limits ---- */
static bool wait_for_discards(struct scene *scene, uint64_t count)
{
    for (int i = 0; i < 8000 && rig_counts(&scene->rig, 1).errors_publish < count; i++) rig_run_ms(&scene->rig, 5);
    return rig_counts(&scene->rig, 1).errors_publish == count && rig_until_state(&scene->rig, RUN_RUNNING);
}
/* Sends two oversized outputs and expects the client to count `detected` of them as publish errors. */
static void check_too_large(const char *settings, const char *version, uint64_t detected)
{
    struct scene scene;
    struct peer_message message;
    scene_open(&scene, settings);
    struct rig_start start = start_of(&scene, 1);
    start.version = version;
    CHECK(scene_start(&scene, start));
    struct bytes large = object_of(3000), small = object_of(1000);
    CHECK(peer_publish_bytes(&scene.in, "in", large) && peer_publish_bytes(&scene.in, "in", small));
    CHECK(wait_for_discards(&scene, detected / 2));
    CHECK(peer_receive(&scene.out, &message, TEST_TIMEOUT_MS));
    CHECK_INT(message.payload.length, 1000);
    CHECK(peer_publish_bytes(&scene.in, "in", large) && peer_publish_bytes(&scene.in, "in", small));
    CHECK(wait_for_discards(&scene, detected));
    CHECK(peer_receive(&scene.out, &message, TEST_TIMEOUT_MS));
    CHECK(!peer_receive(&scene.out, &message, 100));
    CHECK_INT(rig_counts(&scene.rig, 4).errors_publish, detected);
    free((void *)(uintptr_t)large.data);
    free((void *)(uintptr_t)small.data);
    scene_close(&scene);
}
TEST_EACH_CLIENT(output_above_the_packet_size_limit_is_discarded_and_counted)
{
    check_too_large("max_packet_size 2000\n", "5", 2);
    /* The broker disconnects without a reason code. It does not enforce this limit on WebSocket listeners. */
    if (!broker_uses_websocket) check_too_large("max_packet_size 2000\n", "3.1.1", 2);
    check_too_large("message_size_limit 2000\n", "5", 2);
    /* The broker acknowledges the output and silently drops it. */
    check_too_large("message_size_limit 2000\n", "3.1.1", 0);
}
/* Sends an oversized output to the source broker. On each reconnect, the broker redelivers the offending input and all
 * later inputs. */
static void check_too_large_for_source(const char *sink_qos)
{
    struct scene scene = {0};
    struct peer_message message;
    char source[256];
    broker_start_with(&scene.broker, "max_packet_size 2000\n");
    rig_open_owner(&scene.rig);
    CHECK(peer_connect(&scene.in, &scene.broker, "t-in") && peer_connect(&scene.out, &scene.broker, "t-out") &&
          peer_subscribe(&scene.out, "out"));
    (void)snprintf(source, sizeof source,
                   "stream Twice = Reading.from(mq, topic: \"in\").emit(a: s, b: s).to(mq, topic: \"out\", qos: %s)\n",
                   sink_qos);
    struct rig_start start = {.epoch = 1, .source = source, .broker = &scene.broker, .version = "3.1.1"}, other = start;
    other.id = "p2";
    other.source = "stream Other = Reading.from(mq, topic: \"other\")";
    CHECK(rig_start(&scene.rig, &other) == 0 && rig_until_state(&scene.rig, RUN_RUNNING));
    scene.rig.state = RUN_STARTING;
    CHECK(scene_start(&scene, start));
    struct bytes large = object_of(1500);
    CHECK(peer_publish_bytes(&scene.in, "in", large));
    for (int i = 0; i < 30; i++) CHECK(peer_publish(&scene.in, "in", "{\"s\":1}"));
    CHECK(wait_for_discards(&scene, 1));
    for (int i = 0; i < 30; i++)
        CHECK(peer_receive(&scene.out, &message, TEST_TIMEOUT_MS) && message.payload.length < 200);
    CHECK(!peer_receive(&scene.out, &message, 100));
    CHECK_INT(rig_metric(&scene.rig,
                         "perun_pipeline_mqtt_session_takeovers_total{group=\"grp\",pipeline=\"px\",connector=\"mq\"}"),
              0);
    free((void *)(uintptr_t)large.data);
    scene_close(&scene);
}
TEST(output_that_causes_disconnects_is_discarded_and_its_input_acknowledged)
{
    rig_client = "native";
    check_too_large_for_source("1");
    check_too_large_for_source("0");
}
/* The sink broker supports neither retained messages nor QoS 1. The outputs must still be delivered. */
TEST_EACH_CLIENT_ALWAYS(outputs_are_downgraded_to_the_features_of_the_broker)
{
    struct scene scene = {0};
    struct peer_message message;
    broker_start(&scene.broker);
    broker_start_with(&scene.sink, "retain_available false\nmax_qos 0\n");
    rig_open_owner(&scene.rig);
    CHECK(peer_connect(&scene.in, &scene.broker, "t-in") && peer_connect(&scene.out, &scene.sink, "t-out") &&
          peer_subscribe(&scene.out, "out"));
    struct rig_start start = start_of(&scene, 1);
    start.source = "stream Out = Reading.from(mq, topic: \"in\").to(sink, topic: \"out\", retain: true)\n";
    CHECK(scene_start(&scene, start));
    for (int i = 0; i < 3; i++)
        CHECK(peer_publish(&scene.in, "in", "{\"n\":1}") && peer_receive(&scene.out, &message, TEST_TIMEOUT_MS));
    CHECK_INT(rig_counts(&scene.rig, 3).errors_publish, 0);
    scene_close(&scene);
}
/* With MQTT 3.1.1, a broker that does not support retained messages disconnects when it receives one. No other output
 * may be discarded as a result, regardless of its size. */
TEST_EACH_CLIENT(discarding_an_output_does_not_affect_other_streams)
{
    struct scene scene = {0};
    struct peer_message message;
    broker_start_with(&scene.broker, "retain_available false\n");
    rig_open_owner(&scene.rig);
    CHECK(peer_connect(&scene.in, &scene.broker, "t-in") && peer_connect(&scene.out, &scene.broker, "t-out") &&
          peer_subscribe(&scene.out, "out"));
    struct rig_start start = start_of(&scene, 1);
    start.version = "3.1.1";
    start.source = "stream Bad = Reading.from(mq, topic: \"in/bad\").to(mq, topic: \"kept\", retain: true)\n"
                   "stream Good = Reading.from(mq, topic: \"in/good\").to(mq, topic: \"out\")\n";
    CHECK(scene_start(&scene, start));
    struct bytes large = object_of(3000);
    CHECK(peer_publish(&scene.in, "in/bad", "{}") && peer_publish_bytes(&scene.in, "in/good", large) &&
          peer_publish(&scene.in, "in/good", "{}"));
    CHECK(wait_for_discards(&scene, 1));
    CHECK(peer_receive(&scene.out, &message, TEST_TIMEOUT_MS) && message.payload.length == 3000);
    /* A disconnect may duplicate the large output. */
    while (message.payload.length == 3000) CHECK(peer_receive(&scene.out, &message, TEST_TIMEOUT_MS));
    CHECK_INT(message.payload.length, 2);
    struct host_counts counts = rig_counts(&scene.rig, 3);
    CHECK_INT(counts.errors_publish, 1);
    /* The output counts as lost because there is no dead letter topic. */
    CHECK(counts.outputs_refused == 1 && counts.lost == 1);
    free((void *)(uintptr_t)large.data);
    scene_close(&scene);
}
/* The sink broker's ACL denies the output topic. The dead letter contains the cause and is published before the input
 * is complete. */
TEST_EACH_CLIENT_ALWAYS(refused_output_becomes_a_dead_letter_with_its_cause)
{
    struct scene scene = {0};
    struct peer dead;
    struct peer_message message;
    char acl[96], settings[128];
    broker_start(&scene.broker);
    (void)snprintf(acl, sizeof acl, "%s/acl", scene.broker.directory);
    FILE *file = fopen(acl, "we");
    CHECK(file != NULL && fputs("topic readwrite in\ntopic readwrite dead\n", file) > 0 && fclose(file) == 0);
    (void)snprintf(settings, sizeof settings, "acl_file %s\n", acl);
    broker_start_with(&scene.sink, settings);
    rig_open_owner(&scene.rig);
    CHECK(peer_connect(&scene.in, &scene.broker, "t-in") && peer_connect(&scene.out, &scene.broker, "t-out"));
    CHECK(peer_connect(&dead, &scene.broker, "t-dead") && peer_subscribe(&dead, "dead"));
    struct rig_start start = start_of(&scene, 1);
    start.dead_letter_topic = "dead";
    CHECK(scene_start(&scene, start));
    CHECK(peer_publish(&scene.in, "in", "{\"n\":1}"));
    CHECK(peer_receive(&dead, &message, TEST_TIMEOUT_MS));
    static const char expected[] = "{\"reason\":\"output_refused\",\"cause\":\"not "
                                   "authorized\",\"connector\":\"sink\",\"topic\":\"out\",\"pipeline\":\"grp/px\"";
    CHECK(text_starts_with(message.payload, expected) &&
          memmem(message.payload.data, message.payload.length, "eyJuIjoxfQ==", 12) != NULL);
    CHECK(wait_for_discards(&scene, 1));
    struct host_counts counts = rig_counts(&scene.rig, 1);
    CHECK(host_outputs(&counts) == 0 && counts.lost == 0);
    peer_close(&dead);
    scene_close(&scene);
}
static bool is_starting(struct rig *rig, void *arg)
{
    (void)arg;
    return rig->state == RUN_STARTING;
}
/* Each output is retained on its own topic and survives restarts, so the retained messages show which outputs were
 * delivered. */
TEST_EACH_CLIENT(repeated_broker_restarts_discard_no_outputs)
{
    struct scene scene;
    scene_open(&scene, "");
    struct rig_start start = start_of(&scene, 1);
    start.version = "3.1.1";
    start.source = "stream Out = Reading.from(mq, topic: \"in\").to(sink, topic: \"all/${n}\", retain: true)\n";
    CHECK(scene_start(&scene, start));
    for (unsigned round = 0; round < 8; round++) {
        CHECK(send_numbers(&scene, round * 100, round * 100 + 100));
        broker_stop(&scene.sink);
        CHECK(rig_until(&scene.rig, is_starting, NULL));
        broker_restart(&scene.sink);
        CHECK(rig_until_state(&scene.rig, RUN_RUNNING));
    }
    CHECK_INT(rig_counts(&scene.rig, 800).errors_publish, 0);
    peer_close(&scene.out); /* A new subscriber receives both the retained outputs and those still in flight. */
    CHECK(peer_connect(&scene.out, &scene.sink, "t-out") && peer_subscribe(&scene.out, "all/#"));
    collect(&scene, 800);
    CHECK_INT(missing(&scene, 800), 0);
    scene_close(&scene);
}
/* The pipeline publishes the retained message itself and also subscribes to its topic. */
TEST_EACH_CLIENT_ALWAYS(retained_message_is_not_redelivered_to_the_next_owner)
{
    struct scene scene;
    scene_open(&scene, NULL);
    struct rig_start start = start_of(&scene, 1);
    char source[256]; /* Each client has its own topic, because the clients can share a broker. */
    (void)snprintf(source, sizeof source,
                   "stream Keep = Reading.from(mq, topic: \"in\").to(mq, topic: \"kept/%s\", retain: true)\n"
                   "stream Out = Kept.from(mq, topic: \"kept/%s\").to(mq, topic: \"out\")\n",
                   rig_client, rig_client);
    start.source = source;
    CHECK(scene_start(&scene, start) && send_numbers(&scene, 0, 1));
    CHECK_INT(rig_counts(&scene.rig, 2).events_out, 2);
    CHECK(scene_stop(&scene, 1));
    start.epoch = 2;
    CHECK(scene_start(&scene, start) && send_numbers(&scene, 1, 2));
    collect(&scene, 2);
    CHECK(scene.seen[0] == 1 && scene.seen[1] == 1);
    scene_close(&scene);
}
TEST_EACH_CLIENT(topic_with_a_hundred_levels_is_supported)
{
    struct broker broker;
    struct rig rig;
    struct peer peer;
    struct peer_message message;
    char topic[512] = "deep";
    for (unsigned level = 1; level < 100; level++)
        (void)snprintf(topic + strlen(topic), sizeof topic - strlen(topic), "/%u", level);
    broker_start(&broker);
    rig_open_owner(&rig);
    struct rig_start start = {
        .epoch = 1, .source = "stream Out = Ev.from(mq, topic: \"deep/#\").to(mq, topic: \"out\")", .broker = &broker};
    CHECK_INT(rig_start(&rig, &start), 0);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    CHECK(peer_connect(&peer, &broker, "t") && peer_subscribe(&peer, "out") && peer_publish(&peer, topic, "{\"n\":1}"));
    CHECK(peer_receive(&peer, &message, TEST_TIMEOUT_MS));
    CHECK(text_is(message.payload, "{\"n\":1}"));
    struct host_counts counts = rig_counts(&rig, 1);
    CHECK_INT(counts.events_matched, 1);
    peer_close(&peer);
    rig_close(&rig);
    broker_destroy(&broker);
}
/* With MQTT 5 a broker sends a message once for each subscription that matches. */
TEST_EACH_CLIENT(nested_filters_deliver_a_message_once)
{
    struct scene scene;
    scene_open(&scene, NULL);
    struct rig_start start = start_of(&scene, 1);
    start.source = PASS "stream All = Reading.from(mq, topic: \"in/#\").where(n < 0)\n";
    CHECK(scene_start(&scene, start) && send_numbers(&scene, 0, 50));
    collect(&scene, 50);
    CHECK_INT(missing(&scene, 50), 0);
    CHECK_INT(duplicates(&scene), 0);
    scene_close(&scene);
}
TEST_EACH_CLIENT(two_connectors_to_one_broker_each_receive_the_message)
{
    struct scene scene;
    scene_open(&scene, NULL);
    struct rig_start start = start_of(&scene, 1);
    start.sink = &scene.broker;
    start.source = PASS "stream Too = Reading.from(sink, topic: \"in\").to(sink, topic: \"out\")\nstream Own = "
                        "Reading.from(sink, topic: \"own\")\n";
    CHECK(scene_start(&scene, start) && send_numbers(&scene, 0, 50));
    collect_times(&scene, 50, 2);
    for (unsigned n = 0; n < 50; n++) CHECK_INT(scene.seen[n], 2);
    scene_close(&scene);
}
