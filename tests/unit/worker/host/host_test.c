/* Tests the host against a real broker: event counters, dead letters, injection and error reports. */
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "tests/unit/test.h"
#include "tests/unit/worker/rig/rig.h"

#define FILTER "stream Hot = Reading.from(mq, topic: \"in/#\").where(n > 49).to(mq, topic: \"out\")"

static bool publish_numbers(struct peer *peer, unsigned from, unsigned to)
{
    for (unsigned n = from; n < to; n++) {
        char payload[64];
        (void)snprintf(payload, sizeof payload, "{\"n\":%u,\"seq\":%u}", n % 100, n);
        if (!peer_publish(peer, "in/a", payload)) return false;
    }
    return true;
}
/* Waits for `expected` messages and briefly for any extra ones. Returns the number received. */
static unsigned receive_all(struct peer *peer, unsigned expected)
{
    struct peer_message message;
    unsigned count = 0;
    while (peer_receive(peer, &message, count < expected ? TEST_TIMEOUT_MS : 100)) count++;
    return count;
}

TEST_EACH_CLIENT(each_matching_input_produces_one_output)
{
    enum { COUNT = 2000 };
    struct broker broker;
    struct rig rig;
    struct peer in, out;
    broker_start(&broker);
    rig_open_owner(&rig);
    CHECK_INT(rig_start(&rig, &(struct rig_start){.epoch = 1, .source = FILTER, .broker = &broker}), 0);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    CHECK(peer_connect(&in, &broker, "t-in") && peer_connect(&out, &broker, "t-out") && peer_subscribe(&out, "out"));
    CHECK(publish_numbers(&in, 0, COUNT));
    CHECK_INT(receive_all(&out, COUNT / 2), COUNT / 2);
    struct host_counts counts = rig_counts(&rig, COUNT);
    CHECK_INT(counts.events_in, COUNT);
    CHECK_INT(counts.events_matched, COUNT / 2);
    CHECK_INT(counts.events_filtered, COUNT / 2);
    CHECK_INT(counts.events_out, COUNT / 2);
    CHECK_INT(counts.events_in_flight, 0);
    CHECK_INT(counts_sum(&counts), counts.events_in);
    CHECK_INT(rig_metric(&rig, "perun_pipeline_up{group=\"grp\",pipeline=\"px\"} "), 1);
    CHECK_INT(rig_metric(&rig, "perun_pipeline_events_in_total{group=\"grp\",pipeline=\"px\"} "), COUNT);
    CHECK_INT(rig_metric(&rig, "perun_pipeline_events_unaccounted{group=\"grp\",pipeline=\"px\"} "), 0);
    CHECK_INT(rig_metric(&rig, "perun_pipeline_mqtt_connected{group=\"grp\",pipeline=\"px\",connector=\"mq\"} "), 1);
    CHECK_INT(rig_metric(&rig, "perun_pipeline_processing_duration_seconds_count{group=\"grp\",pipeline=\"px\"} "),
              COUNT);
    peer_close(&in);
    peer_close(&out);
    rig_close(&rig);
    broker_destroy(&broker);
}
TEST_EACH_CLIENT(forwarded_payload_is_unchanged)
{
    struct broker broker;
    struct rig rig;
    struct peer in, out;
    struct peer_message message;
    broker_start(&broker);
    rig_open_owner(&rig);
    CHECK_INT(rig_start(&rig, &(struct rig_start){.epoch = 1, .source = FILTER, .broker = &broker, .version = "3.1.1"}),
              0);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    CHECK(peer_connect(&in, &broker, "t-in") && peer_connect(&out, &broker, "t-out") && peer_subscribe(&out, "out"));
    CHECK(peer_publish(&in, "in/b", " { \"n\" : 50 , \"id\":1700000000000000001, \"x\":\"\\u00e9\" } "));
    CHECK(peer_receive(&out, &message, TEST_TIMEOUT_MS));
    CHECK_TEXT(message.payload, " { \"n\" : 50 , \"id\":1700000000000000001, \"x\":\"\\u00e9\" } ");
    peer_close(&in);
    peer_close(&out);
    rig_close(&rig);
    broker_destroy(&broker);
}
TEST_EACH_CLIENT(undecodable_inputs_become_dead_letters)
{
    struct broker broker;
    struct rig rig;
    struct peer in, out;
    struct peer_message message;
    broker_start(&broker);
    rig_open_owner(&rig);
    CHECK_INT(
        rig_start(&rig,
                  &(struct rig_start){.epoch = 1, .source = FILTER, .broker = &broker, .dead_letter_topic = "dead"}),
        0);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    CHECK(peer_connect(&in, &broker, "t-in") && peer_connect(&out, &broker, "t-out") && peer_subscribe(&out, "dead"));
    CHECK(peer_publish(&in, "in/1", "{x"));
    CHECK(peer_publish(&in, "in/1", "[1]"));
    CHECK(peer_publish(&in, "in/1", "{\"n\":\"\xFF\"}"));
    CHECK(peer_publish(&in, "in/1", ""));
    CHECK(peer_publish(&in, "in/1", "{\"n\":99}"));
    CHECK(peer_receive(&out, &message, TEST_TIMEOUT_MS));
    CHECK(text_starts_with(
        message.payload,
        "{\"reason\":\"malformed_json\",\"topic\":\"in/1\",\"pipeline\":\"grp/px\",\"worker\":\"w-1\",\"at\":\""));
    CHECK(text_ends_with(message.payload, "\",\"payload\":\"e3g=\",\"truncated\":false}"));
    CHECK_INT(receive_all(&out, 3), 3);
    struct host_counts counts = rig_counts(&rig, 5);
    CHECK_INT(counts.events_in, 5);
    CHECK_INT(counts.events_matched, 1);
    CHECK_INT(counts.events_dead_lettered, 4);
    CHECK_INT(counts.dead_letters[HOST_NOT_AN_OBJECT], 1);
    CHECK_INT(counts.dead_letters[HOST_INVALID_UTF8], 1);
    CHECK_INT(counts.dead_letters[HOST_MALFORMED_JSON], 2);
    CHECK_INT(counts_sum(&counts), counts.events_in);
    peer_close(&in);
    peer_close(&out);
    rig_close(&rig);
    broker_destroy(&broker);
}
TEST_EACH_CLIENT(outputs_of_injected_events_reach_the_sink)
{
    struct broker broker;
    struct rig rig;
    struct peer out;
    struct peer_message message;
    broker_start(&broker);
    rig_open_owner(&rig);
    CHECK_INT(rig_start(&rig, &(struct rig_start){.epoch = 1, .source = FILTER, .broker = &broker}), 0);
    struct host_event early = {.type = TEXT("Reading"), .fields = TEXT("{}")};
    CHECK_INT(host_inject(rig.host, "p1", (struct host_request){0}, &early, 1, NULL, NULL), ERR_BUSY);
    CHECK_INT(host_inject(rig.host, "p2", (struct host_request){0}, &early, 1, NULL, NULL), ERR_NOT_FOUND);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    CHECK(peer_connect(&out, &broker, "t-out") && peer_subscribe(&out, "out"));
    CHECK(rig_inject(&rig, "p1", "Reading", "{\"n\":77,\"s\":\"a\"}"));
    CHECK_INT(rig.accepted, 1);
    CHECK_STR(text_builder_cstr(&rig.outputs), "Reading {\"n\":77,\"s\":\"a\"}\n");
    CHECK(peer_receive(&out, &message, TEST_TIMEOUT_MS));
    CHECK(rig_inject(&rig, "p1", "Reading", "{\"n\":7}"));
    CHECK_STR(text_builder_cstr(&rig.outputs), "");
    struct host_counts counts = rig_counts(&rig, 2);
    CHECK_INT(counts.events_in, 2);
    CHECK_INT(counts.events_matched, 1);
    CHECK_INT(counts.events_filtered, 1);
    peer_close(&out);
    rig_close(&rig);
    broker_destroy(&broker);
}

/* ---- Failures ---- */
TEST(invalid_program_fails_with_its_first_diagnostic)
{
    struct rig rig;
    rig_open_owner(&rig);
    CHECK_INT(rig_start(&rig, &(struct rig_start){.epoch = 1, .source = "stream A = B.from(nowhere, topic: \"x\")"}),
              0);
    CHECK(rig_until_state(&rig, RUN_FAILED));
    CHECK(strncmp(rig.error, "line 1, column ", 15) == 0);
    CHECK(strstr(rig.error, "E030") != NULL);
    CHECK(host_stop(rig.host, "p1", 1, true));
    CHECK(rig_until_state(&rig, RUN_STOPPED));
    rig_close(&rig);
}
TEST_EACH_CLIENT_ALWAYS(wrong_password_is_reported_as_a_failure)
{
    struct broker guarded;
    struct rig rig;
    broker_start_with_password(&guarded, "u", "right");
    for (unsigned i = 0; i < 2; i++) {
        rig_open_owner(&rig);
        struct rig_start start = {.epoch = 1,
                                  .source = FILTER,
                                  .broker = &guarded,
                                  .username = "u",
                                  .password = "wrong",
                                  .version = i == 0 ? "5" : "3.1.1"};
        CHECK_INT(rig_start(&rig, &start), 0);
        CHECK(rig_until_state(&rig, RUN_FAILED));
        CHECK(strstr(rig.error, "bad user name or password") != NULL || strstr(rig.error, "not authorized") != NULL);
        start.epoch = 2;
        start.password = "right";
        CHECK_INT(rig_start(&rig, &start), 0);
        CHECK(rig_until_state(&rig, RUN_RUNNING));
        rig_close(&rig);
    }
    broker_destroy(&guarded);
}
TEST_EACH_CLIENT_ALWAYS(refused_subscription_is_reported_as_a_failure)
{
    static const char *const versions[] = {"5", "3.1.1"};
    struct broker broker;
    broker_start_refusing(&broker);
    for (unsigned i = 0; i < 2; i++) {
        struct rig rig;
        rig_open_owner(&rig);
        CHECK_INT(
            rig_start(&rig,
                      &(struct rig_start){.epoch = 1, .source = FILTER, .broker = &broker, .version = versions[i]}),
            0);
        CHECK(rig_until_state(&rig, RUN_FAILED));
        CHECK(strstr(rig.error, "subscription refused: ") != NULL);
        rig_close(&rig);
    }
    broker_destroy(&broker);
}
TEST(missing_secret_is_named_in_the_error)
{
    struct broker broker;
    struct rig rig;
    broker_start(&broker);
    rig_open_owner(&rig);
    CHECK_INT(rig_start(&rig,
                        &(struct rig_start){
                            .epoch = 1, .source = FILTER, .broker = &broker, .password = "env:PERUN_SECRET_NOT_SET"}),
              0);
    CHECK(rig_until_state(&rig, RUN_FAILED));
    CHECK_STR(rig.error, "connector mq: environment variable PERUN_SECRET_NOT_SET is not set");
    rig_close(&rig);
    broker_destroy(&broker);
}

static bool has_lost_its_session(struct rig *rig)
{
    struct host_view view;
    return host_get(rig->host, "p1", &view) && view.sessions_lost == 1;
}
/* Restarts the broker without its sessions. Returns when the data thread has detected the session loss but the control
 * loop has not yet reported it. */
static void lose_session(struct rig *rig, struct broker *broker)
{
    broker_start(broker);
    rig_open_owner(rig);
    CHECK_INT(rig_start(rig, &(struct rig_start){.epoch = 1, .source = FILTER, .broker = broker}), 0);
    CHECK(rig_until_state(rig, RUN_RUNNING));
    broker_stop(broker);
    CHECK(rig_until_state(rig, RUN_STARTING));
    char sessions[128];
    (void)snprintf(sessions, sizeof sessions, "%s/mosquitto.db", broker->directory);
    CHECK_INT(unlink(sessions), 0);
    broker_restart(broker);
    for (unsigned i = 0; i < TEST_TIMEOUT_MS && !has_lost_its_session(rig); i++) (void)poll(NULL, 0, 1);
    CHECK(has_lost_its_session(rig));
    CHECK_INT(rig->sessions_lost, 0);
}
TEST_EACH_CLIENT(session_loss_is_included_in_the_stop_report)
{
    struct broker broker;
    struct rig rig;
    lose_session(&rig, &broker);
    CHECK(host_stop(rig.host, "p1", 1, false) && rig_until_state(&rig, RUN_STOPPED));
    CHECK(rig.epoch == 1 && rig.sessions_lost == 1);
    rig_close(&rig);
    broker_destroy(&broker);
}
TEST_EACH_CLIENT(unreported_session_loss_is_carried_to_the_next_epoch)
{
    struct broker broker;
    struct rig rig;
    lose_session(&rig, &broker);
    CHECK_INT(rig_start(&rig, &(struct rig_start){.epoch = 2, .source = FILTER, .broker = &broker}), 0);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    CHECK(rig.epoch == 2 && rig.sessions_lost == 1);
    rig_close(&rig);
    broker_destroy(&broker);
}
