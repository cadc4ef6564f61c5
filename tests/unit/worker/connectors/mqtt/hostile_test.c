/* Tests the client against malicious, outdated and unresponsive brokers. The pipeline must report the error, retry,
 * stop on request and never crash. */
#include <arpa/inet.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "common/base/rng.h"
#include "tests/unit/test.h"
#include "tests/unit/worker/rig/rig.h"
#include "tests/unit/worker/rig/script_broker.h"

#define PASS "stream Out = Reading.from(mq, topic: \"in\").to(mq, topic: \"out\")\n"

static int start(struct rig *rig, const struct script_broker *script, uint64_t epoch)
{
    struct broker broker = {.port = script->port};
    return rig_start(rig, &(struct rig_start){.epoch = epoch, .source = PASS, .broker = &broker});
}
static bool has_error(struct rig *rig, void *arg)
{
    return rig->epoch == *(uint64_t *)arg && rig->error[0] != '\0';
}
static bool has_three_connections(struct rig *rig, void *arg)
{
    const struct script_broker *script = arg;
    (void)rig;
    return atomic_load(&script->connections) >= 3;
}

#define BYTES(...) \
    { \
        (const uint8_t[]){__VA_ARGS__}, sizeof((const uint8_t[]){__VA_ARGS__}) \
    }
static const struct {
    enum script_kind kind;
    struct bytes bytes;
} hostile[] = {
    {SCRIPT_BYTES, BYTES(0x20, 3, 0, 0, 5)}, /* CONNACK with truncated properties. */
    {SCRIPT_BYTES, BYTES(0x20, 6, 0, 0, 3, 0x21, 0, 0)}, /* CONNACK with a Receive Maximum of 0. */
    {SCRIPT_BYTES, BYTES(0x20, 0xff, 0xff, 0xff, 0xff, 1)}, /* Remaining Length encoded in five bytes. */
    {SCRIPT_BYTES, BYTES(0x00, 0)},
    {SCRIPT_BYTES, BYTES(0x30, 5, 0, 1, 'a', 0, 'x')}, /* PUBLISH before CONNACK. */
    {SCRIPT_BYTES, BYTES('H', 'T', 'T', 'P', '/', '1', '.', '1', ' ', '4', '0', '0')},
    {SCRIPT_BYTES_AFTER_CONNACK, BYTES(0x20, 3, 0, 0, 0)}, /* A second CONNACK. */
    /* SUBACK with more reason codes than filters. */
    {SCRIPT_BYTES_AFTER_CONNACK, BYTES(0x90, 5, 0x03, 0xe9, 0, 1, 1)},
    {SCRIPT_BYTES_AFTER_SUBACK, BYTES(0x40, 2, 0, 0)},
    {SCRIPT_BYTES_AFTER_SUBACK, BYTES(0x36, 6, 0, 1, 'a', 0, 1, 0)}, /* PUBLISH with QoS 3. */
    {SCRIPT_BYTES_AFTER_SUBACK, BYTES(0x32, 6, 0, 1, 'a', 0, 0, 0)}, /* PUBLISH with packet id 0. */
    {SCRIPT_BYTES_AFTER_SUBACK, BYTES(0x30, 4, 0xff, 0xff, 'a', 0)}, /* The topic length exceeds the packet size. */
    {SCRIPT_BYTES_AFTER_SUBACK, BYTES(0x30, 5, 0, 2, 0xc3, 0x28, 0)}, /* The topic is not valid UTF-8. */
    {SCRIPT_BYTES_AFTER_SUBACK, BYTES(0x30, 4, 0, 1, 0, 0)},
    {SCRIPT_BYTES_AFTER_SUBACK, BYTES(0x30, 3, 0, 0, 0)}, /* Empty topic, although topic aliases are disabled. */
    {SCRIPT_BYTES_AFTER_SUBACK, BYTES(0x62, 2, 0, 0)},
    {SCRIPT_BYTES_AFTER_SUBACK, BYTES(0x70, 1, 4)},
    {SCRIPT_BYTES_AFTER_SUBACK, BYTES(0xf0, 0)},
    {SCRIPT_BYTES_AFTER_SUBACK, BYTES(0x10, 0)},
    {SCRIPT_BYTES_AFTER_SUBACK, BYTES(0xe0, 1, 0x8e)}, /* DISCONNECT with the reason "Session taken over". */
};
TEST(protocol_violations_are_reported_and_the_pipeline_can_be_stopped)
{
    struct script_broker script;
    struct rig rig;
    rig_client = "native";
    script_broker_open(&script);
    rig_open(&rig, HOST_LINK_UP);
    for (uint64_t i = 0; i < ARRAY_COUNT(hostile); i++) {
        uint64_t epoch = i + 1;
        script_broker_set(&script, hostile[i].kind, hostile[i].bytes, false);
        CHECK_INT(start(&rig, &script, epoch), 0);
        if (!rig_until(&rig, has_error, &epoch))
            test_fail(__FILE__, __LINE__, "script %u: no error was reported", (unsigned)i);
        CHECK(host_stop(rig.host, "p1", epoch, false));
        CHECK(rig_until_state(&rig, RUN_STOPPED));
    }
    rig_close(&rig);
    script_broker_close(&script);
}
TEST(random_bytes_do_not_crash_the_client)
{
    static const uint8_t publish[] = {0x32, 12, 0, 2, 'i', 'n', 0, 1, 0, '{', '}', ' ', ' ', ' '};
    struct script_broker script;
    struct rig rig;
    struct rng rng;
    rig_client = "native";
    rng_init(&rng, 11);
    script_broker_open(&script);
    rig_open(&rig, HOST_LINK_UP);
    for (uint64_t epoch = 1; epoch <= 150; epoch++) {
        uint8_t bytes[512];
        for (size_t i = 0; i < sizeof bytes; i++)
            bytes[i] = epoch % 3 == 0 ? (uint8_t)rng_below(&rng, 256) : publish[i % sizeof publish];
        if (epoch % 3 != 0)
            for (int i = 0; i < 3; i++) bytes[rng_below(&rng, sizeof bytes)] = (uint8_t)rng_below(&rng, 256);
        script_broker_set(&script, (enum script_kind)(epoch % 3), bytes_of(bytes, sizeof bytes), true);
        CHECK_INT(start(&rig, &script, epoch), 0);
        CHECK(rig_until(&rig, has_error, &epoch));
        CHECK(host_stop(rig.host, "p1", epoch, epoch % 2 == 0));
        CHECK(rig_until_state(&rig, RUN_STOPPED));
    }
    rig_close(&rig);
    script_broker_close(&script);
}
TEST(faulty_broker_is_retried_with_backoff_until_it_recovers)
{
    struct script_broker script;
    struct rig rig;
    rig_client = "native";
    script_broker_open(&script);
    script_broker_set(&script, SCRIPT_BYTES, (struct bytes)BYTES(0x20, 6, 0, 0, 3, 0x21, 0, 0), false);
    rig_open_owner(&rig);
    CHECK_INT(start(&rig, &script, 1), 0);
    CHECK(rig_until(&rig, has_three_connections, &script));
    CHECK(atomic_load(&script.connections) < 6);
    script_broker_set(&script, SCRIPT_BYTES_AFTER_SUBACK, bytes_of("", 0), false);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    rig_close(&rig);
    script_broker_close(&script);
}
/* A QoS 1 input with packet id 1. The scripted broker never acknowledges the resulting output. */
static const uint8_t input_1[] = {0x32, 9, 0, 2, 'i', 'n', 0, 1, 0, '{', '}'};
/* A CONNACK with Session Present, followed by the redelivery of input_1. */
static const uint8_t resumed[] = {0x20, 3, 1, 0, 0, 0x3a, 9, 0, 2, 'i', 'n', 0, 1, 0, '{', '}'};
#define RESUMED_CONNACK_BYTES 5u

struct published {
    const struct script_broker *script;
    uint32_t count;
};
static bool has_published(struct rig *rig, void *arg)
{
    const struct published *published = arg;
    (void)rig;
    return atomic_load(&published->script->publications) >= published->count;
}
static bool until_published(struct rig *rig, const struct script_broker *script, uint32_t count)
{
    return rig_until(rig, has_published, &(struct published){script, count}) &&
           atomic_load(&script->publications) == count;
}
TEST(output_is_resent_only_if_its_input_is_not_redelivered)
{
    for (int is_redelivered = 0; is_redelivered <= 1; is_redelivered++) {
        struct script_broker script;
        struct rig rig;
        rig_client = "native";
        script_broker_open(&script);
        script_broker_set(&script, SCRIPT_BYTES_AFTER_SUBACK, bytes_of(input_1, sizeof input_1), false);
        rig_open_owner(&rig);
        CHECK_INT(start(&rig, &script, 1), 0);
        CHECK(until_published(&rig, &script, 1));
        script_broker_set(&script, SCRIPT_BYTES,
                          bytes_of(resumed, is_redelivered ? sizeof resumed : RESUMED_CONNACK_BYTES), false);
        atomic_store(&script.should_disconnect, true);
        CHECK(until_published(&rig, &script, 2));
        rig_run_ms(&rig, 200);
        CHECK_INT(atomic_load(&script.publications), 2);
        rig_close(&rig);
        script_broker_close(&script);
    }
}
TEST(acknowledgements_for_unknown_packet_ids_are_ignored)
{
    static const uint8_t types[] = {0x40, 0x50, 0x70, 0x90, 0xb0};
    static const uint16_t ids[] = {1, 1001, 1003, 1024, 1060, 4095, 4096, UINT16_MAX};
    OWNED(bytes_buffer) bytes = {0};
    struct script_broker script;
    struct rig rig;
    for (const uint8_t *type = types; type < types + ARRAY_COUNT(types); type++)
        for (const uint16_t *id = ids; id < ids + ARRAY_COUNT(ids); id++)
            bytes_buffer_append(&bytes, (const uint8_t[]){*type, 4, (uint8_t)(*id >> 8), (uint8_t)*id, 0, 0}, 6);
    bytes_buffer_append(&bytes, input_1, sizeof input_1);
    rig_client = "native";
    script_broker_open(&script);
    script_broker_set(&script, SCRIPT_BYTES_AFTER_SUBACK, bytes_buffer_view(&bytes), false);
    rig_open_owner(&rig);
    CHECK_INT(start(&rig, &script, 1), 0);
    CHECK(until_published(&rig, &script, 1));
    CHECK_INT(atomic_load(&script.connections), 1);
    CHECK_INT(atomic_load(&script.releases), 0);
    rig_close(&rig);
    script_broker_close(&script);
}
static bool has_settled(struct rig *rig, void *arg)
{
    (void)arg;
    return rig_metric(rig, "perun_pipeline_mqtt_inflight_messages{group=\"grp\",pipeline=\"px\",connector=\"mq\"}") ==
           0;
}
/* RabbitMQ stops responding after it receives a PUBREL. */
TEST(qos2_is_downgraded_even_if_the_broker_does_not_announce_its_limit)
{
    static const uint8_t input_311[] = {0x32, 8, 0, 2, 'i', 'n', 0, 1, '{', '}'};
    for (int is_announced = 0; is_announced <= 1; is_announced++) {
        struct script_broker script;
        struct rig rig;
        rig_client = "native";
        script_broker_open(&script);
        script_broker_set(&script, is_announced ? SCRIPT_QOS_1 : SCRIPT_QOS_1_UNANNOUNCED,
                          bytes_of(input_311, sizeof input_311), false);
        rig_open_owner(&rig);
        struct broker broker = {.port = script.port};
        const char *source = "stream Out = Reading.from(mq, topic: \"in\", qos: 1).to(mq, topic: \"out\", qos: 2)\n";
        CHECK_INT(rig_start(&rig, &(struct rig_start){.epoch = 1, .source = source, .broker = &broker}), 0);
        CHECK(until_published(&rig, &script, 1));
        for (uint32_t times = 2; is_announced && times <= 3; times++) {
            atomic_store(&script.should_disconnect, true);
            CHECK(until_published(&rig, &script, times));
        }
        CHECK(rig_until(&rig, has_settled, NULL));
        rig_run_ms(&rig, 50);
        CHECK_INT(rig.state, RUN_RUNNING);
        CHECK_INT(atomic_load(&script.releases), 0);
        rig_close(&rig);
        script_broker_close(&script);
    }
}
TEST(unsupported_shared_subscription_is_an_error)
{
    struct script_broker script;
    struct rig rig;
    rig_client = "native";
    script_broker_open(&script);
    script_broker_set(&script, SCRIPT_QOS_1, bytes_of("", 0), false);
    rig_open_owner(&rig);
    struct broker broker = {.port = script.port};
    const char *source = "stream Out = Reading.from(mq, topic: \"in\", share: \"g\").to(mq, topic: \"out\")\n";
    CHECK_INT(rig_start(&rig, &(struct rig_start){.epoch = 1, .source = source, .broker = &broker}), 0);
    CHECK(rig_until_error(&rig, "subscription refused: shared subscriptions not supported"));
    rig_close(&rig);
    script_broker_close(&script);
}
/* After a reconnect, some brokers send more inputs than the client's Receive Maximum allows. */
#define FLOOD 200u
#define ALLOWED 20u
static bool has_received(struct rig *rig, void *count)
{
    return host_totals(rig->host).events_in >= *(const uint64_t *)count;
}
static bool until_received(struct rig *rig, uint64_t count)
{
    return rig_until(rig, has_received, &count) && host_totals(rig->host).events_in == count;
}
TEST(inputs_beyond_the_receive_maximum_are_processed_and_counted)
{
    struct script_broker script;
    struct rig rig;
    uint8_t flood[FLOOD * sizeof input_1];
    rig_client = "native";
    for (uint32_t i = 0; i < FLOOD; i++) {
        memcpy(flood + i * sizeof input_1, input_1, sizeof input_1);
        flood[i * sizeof input_1 + 7] = (uint8_t)(i + 1); /* Set the packet id. */
    }
    script_broker_open(&script);
    script_broker_set(&script, SCRIPT_BYTES_AFTER_SUBACK, bytes_of(flood, sizeof flood), false);
    rig_open_owner(&rig);
    struct broker broker = {.port = script.port};
    CHECK_INT(rig_start(&rig, &(struct rig_start){.epoch = 1, .source = PASS, .broker = &broker, .inflight = "20"}), 0);
    CHECK(until_received(&rig, FLOOD));
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    CHECK_INT(atomic_load(&script.connections), 1);
    struct host_counts counts = rig_counts(&rig, FLOOD);
    CHECK_INT(counts.events_in, FLOOD);
    CHECK_INT(counts.events_out, FLOOD);
    double exceeded =
        rig_metric(&rig, "perun_pipeline_mqtt_window_exceeded_total{group=\"grp\",pipeline=\"px\",connector=\"mq\"}");
    /* The count reaches its maximum if all inputs arrive in one read. */
    CHECK(exceeded > 0 && exceeded <= FLOOD - ALLOWED);
    rig_close(&rig);
    script_broker_close(&script);
}
static bool is_epoch_2_running(struct rig *rig, void *arg)
{
    (void)arg;
    return rig->epoch == 2 && rig->state == RUN_RUNNING;
}
TEST(unresponsive_broker_causes_a_timeout_and_a_reconnect)
{
    struct script_broker script;
    struct rig rig;
    rig_client = "native";
    script_broker_open(&script);
    script_broker_set(&script, SCRIPT_MUTE, bytes_of("", 0), false);
    rig_open_owner(&rig);
    struct broker broker = {.port = script.port};
    struct rig_start idle = {.epoch = 1, .source = PASS, .broker = &broker, .response_timeout_ms = "300"};
    CHECK_INT(rig_start(&rig, &idle), 0);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    CHECK(rig_until_error(&rig, "no response")); /* The connection is idle, so a ping times out. */
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    struct rig_start busy = {.epoch = 2, .source = PASS, .broker = &broker, .response_timeout_ms = "300"};
    CHECK_INT(rig_start(&rig, &busy), 0);
    CHECK(rig_until(&rig, is_epoch_2_running, NULL));
    rig.error[0] = '\0';
    CHECK(rig_inject(&rig, "p1", "Reading", "{}")); /* This time, the acknowledgement of a publication times out. */
    CHECK(rig_until_error(&rig, "no response"));
    rig_close(&rig);
    script_broker_close(&script);
}
static bool has_pinged_often(struct rig *rig, void *arg)
{
    struct script_broker *script = arg;
    (void)rig;
    return atomic_load(&script->pings) >= 4;
}
/* The broker enforces the keepalive interval regardless of the client's response timeout. */
TEST(keepalive_pings_continue_with_a_long_response_timeout)
{
    /* The first broker responds to pings, and the second does not. */
    static const enum script_kind kinds[] = {SCRIPT_BYTES_AFTER_CONNACK, SCRIPT_MUTE};
    for (size_t i = 0; i < ARRAY_COUNT(kinds); i++) {
        struct script_broker script;
        struct rig rig;
        rig_client = "native";
        script_broker_open(&script);
        script_broker_set(&script, kinds[i], bytes_of("", 0), false);
        rig_open_owner(&rig);
        struct broker broker = {.port = script.port};
        struct rig_start long_timeout = {
            .epoch = 1, .source = PASS, .broker = &broker, .response_timeout_ms = "60000", .keepalive = "1"};
        CHECK_INT(rig_start(&rig, &long_timeout), 0);
        CHECK(rig_until(&rig, has_pinged_often, &script));
        CHECK_INT(atomic_load(&script.connections), 1);
        rig_close(&rig);
        script_broker_close(&script);
    }
}
static bool is_dropping_packets(struct rig *rig, void *arg)
{
    struct script_broker *script = arg;
    (void)rig;
    return !atomic_load(&script->should_drop_packets);
}
TEST(dead_host_is_detected_before_the_response_timeout)
{
    struct script_broker script;
    struct rig rig;
    rig_client = "native";
    script_broker_open(&script);
    script_broker_set(&script, SCRIPT_MUTE, bytes_of("", 0), false);
    rig_open_owner(&rig);
    struct broker broker = {.port = script.port};
    CHECK_INT(
        rig_start(&rig,
                  &(struct rig_start){.epoch = 1, .source = PASS, .broker = &broker, .response_timeout_ms = "60000"}),
        0);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    atomic_store(&script.should_drop_packets, true);
    CHECK(rig_until(&rig, is_dropping_packets, &script));
    CHECK(rig_inject(&rig, "p1", "Reading", "{}"));
    CHECK(rig_until_error(&rig, "connection timed out"));
    /* Close the old connection, because the scripted broker serves only one at a time. */
    atomic_store(&script.should_disconnect, true);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    rig_close(&rig);
    script_broker_close(&script);
}
static bool is_silent_for_p2(struct rig *rig, void *arg)
{
    struct host_view view;
    (void)arg;
    return host_get(rig->host, "p2", &view) && view.error != NULL && strstr(view.error, "no response") != NULL;
}
static bool both_run(struct rig *rig, void *arg)
{
    (void)arg;
    return host_running_count(rig->host) == 2;
}
TEST(timeout_on_one_connection_triggers_checks_on_the_others)
{
    struct broker broker;
    struct rig rig;
    rig_client = "native";
    broker_start(&broker);
    rig_open_owner(&rig);
    struct rig_start short_timeout = {
        .id = "p1", .epoch = 1, .source = PASS, .broker = &broker, .response_timeout_ms = "300", .keepalive = "1"};
    /* On its own, this connection would not send a ping for 30 s. */
    struct rig_start long_timeout = {
        .id = "p2", .epoch = 1, .source = PASS, .broker = &broker, .response_timeout_ms = "60000"};
    CHECK(rig_start(&rig, &short_timeout) == 0 && rig_start(&rig, &long_timeout) == 0);
    CHECK(rig_until(&rig, both_run, NULL));
    broker_freeze(&broker, true);
    CHECK(rig_until(&rig, is_silent_for_p2, NULL));
    broker_freeze(&broker, false);
    CHECK(rig_until(&rig, both_run, NULL));
    rig_close(&rig);
    broker_destroy(&broker);
}
static bool is_refused(struct rig *rig, void *arg)
{
    (void)arg;
    return rig->state == RUN_STARTING && strstr(rig->error, "connection refused") != NULL;
}
static bool is_slow(struct rig *rig, void *arg)
{
    (void)arg;
    return rig->error[0] != '\0';
}
TEST(slow_connect_is_reported_before_it_times_out)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t length = sizeof address;
    /* The kernel completes the TCP handshake, but the socket never responds. */
    int listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    struct rig rig;
    rig_client = "native";
    INVARIANT(bind(listener, (struct sockaddr *)&address, sizeof address) == 0 && listen(listener, 16) == 0);
    INVARIANT(getsockname(listener, (struct sockaddr *)&address, &length) == 0);
    struct broker broker = {.port = ntohs(address.sin_port)};
    rig_open_owner(&rig);
    struct rig_start start = {.epoch = 1, .source = PASS, .broker = &broker, .response_timeout_ms = "60000"};
    CHECK_INT(rig_start(&rig, &start), 0);
    CHECK(rig_until(&rig, is_slow, NULL));
    CHECK(rig.state == RUN_STARTING && strstr(rig.error, "no response") != NULL);
    rig_close(&rig);
    (void)close(listener);
}
static bool is_running_or_has_error(struct rig *rig, void *arg)
{
    (void)arg;
    return rig->error[0] != '\0' || rig->state == RUN_RUNNING;
}
TEST(backlog_before_suback_is_not_reported_as_slow)
{
    struct script_broker script;
    struct rig rig;
    rig_client = "native";
    script_broker_open(&script);
    script_broker_set(&script, SCRIPT_QUEUED, (struct bytes)BYTES(0x30, 5, 0, 1, 'a', 0, 'x'), false);
    rig_open_owner(&rig);
    CHECK_INT(start(&rig, &script, 1), 0);
    CHECK(rig_until(&rig, is_running_or_has_error, NULL));
    CHECK_INT(rig.state, RUN_RUNNING);
    CHECK_STR(rig.error, "");
    rig_close(&rig);
    script_broker_close(&script);
}
TEST(preflight_succeeds_only_if_the_broker_is_reachable)
{
    struct broker broker;
    struct rig rig;
    rig_client = "native";
    broker_start(&broker);
    rig_open(&rig, HOST_LINK_UP);
    /* Without .broker, the rig uses a closed port. */
    struct rig_start start = {.epoch = 1, .source = PASS, .is_paused = true, .must_reach = true};
    CHECK_INT(rig_start(&rig, &start), 0);
    CHECK(rig_until(&rig, is_refused, NULL));
    start.epoch = 2;
    start.broker = &broker;
    CHECK_INT(rig_start(&rig, &start), 0);
    CHECK(rig_until_state(&rig, RUN_PREPARED));
    host_confirm(rig.host, "p1", 2);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    rig_close(&rig);
    broker_destroy(&broker);
}
TEST(preflight_succeeds_when_the_broker_recovers)
{
    struct broker broker;
    struct rig rig;
    rig_client = "native";
    broker_start(&broker);
    broker_stop(&broker);
    rig_open(&rig, HOST_LINK_UP);
    struct rig_start start = {.epoch = 1, .source = PASS, .broker = &broker, .is_paused = true, .must_reach = true};
    CHECK_INT(rig_start(&rig, &start), 0);
    CHECK(rig_until(&rig, is_refused, NULL));
    broker_restart(&broker);
    CHECK(rig_until_state(&rig, RUN_PREPARED));
    rig_close(&rig);
    broker_destroy(&broker);
}
TEST_CLIENTS(client_falls_back_to_mqtt_3_1_1, true, false) /* The scripted broker has no WebSocket listener. */
{
    static const enum script_kind kinds[] = {SCRIPT_ONLY_311, SCRIPT_ONLY_311_DISCONNECTS};
    /* Paho falls back only after an explicit refusal. */
    size_t count = strcmp(rig_client, "native") == 0 ? ARRAY_COUNT(kinds) : 1;
    for (size_t i = 0; i < count; i++) {
        struct script_broker script;
        struct rig rig;
        script_broker_open(&script);
        script_broker_set(&script, kinds[i], bytes_of("", 0), false);
        rig_open_owner(&rig);
        CHECK_INT(start(&rig, &script, 1), 0);
        CHECK(rig_until_state(&rig, RUN_RUNNING));
        CHECK_INT(atomic_load(&script.level), 4);
        rig_close(&rig);
        script_broker_close(&script);
    }
}
