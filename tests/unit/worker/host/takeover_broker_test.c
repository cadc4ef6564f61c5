/* Tests session takeover detection against Mosquitto. With MQTT 3.1.1, it closes the old connection without giving a
 * reason. With MQTT 5, that depends on its version. */
#include <stdio.h>
#include <string.h>

#include "tests/unit/test.h"
#include "tests/unit/worker/rig/rig.h"

#define PASS "stream Pass = Ev.from(mq, topic: \"in\").to(mq, topic: \"out\")"
#define TAKEOVERS "perun_pipeline_mqtt_session_takeovers_total{group=\"grp\",pipeline=\"px\",connector=\"mq\"}"

static bool reports_takeover(struct rig *rig, void *arg)
{
    (void)arg;
    return strstr(rig->error, "another client uses the client id perun-p1") != NULL;
}
static bool has_recovered(struct rig *rig, void *arg)
{
    (void)arg;
    return rig->state == RUN_RUNNING && rig->error[0] == '\0';
}
static bool has_reported_since(struct rig *rig, void *arg)
{
    return rig->reports != *(uint32_t *)arg;
}
/* Connects with the pipeline's client id. Returns true once the host reports a status change. */
static bool take_over_session(struct rig *rig, const struct broker *broker, struct peer *intruder)
{
    uint32_t reports = rig->reports;
    return peer_connect(intruder, broker, "perun-p1") && rig_until(rig, has_reported_since, &reports);
}

static void check_second_takeover(const char *version)
{
    bool is_silent = strcmp(version, "3.1.1") == 0;
    struct broker broker;
    struct rig rig;
    struct peer intruder, second_intruder;
    rig_client = "native";
    broker_start(&broker);
    rig_open_owner(&rig);
    CHECK_INT(rig_start(&rig, &(struct rig_start){.epoch = 1, .source = PASS, .broker = &broker, .version = version}),
              0);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    CHECK(take_over_session(&rig, &broker, &intruder));
    /* A single disconnect without a reason could also be a broker restart. */
    int counted = rig_metric(&rig, TAKEOVERS) != 0;
    CHECK(!is_silent || (counted == 0 && !reports_takeover(&rig, NULL)));
    CHECK(rig_until(&rig, has_recovered, NULL));
    uint64_t before_ms = uv_now(&rig.loop);
    CHECK(take_over_session(&rig, &broker, &second_intruder));
    CHECK(rig_until(&rig, reports_takeover, NULL));
    CHECK_INT(rig_metric(&rig, TAKEOVERS), counted + 1);
    CHECK(rig_until(&rig, has_recovered, NULL));
    /* The delay is 1 s. Allow for the difference between the clocks of the two event loops. */
    CHECK(uv_now(&rig.loop) - before_ms >= 900);
    peer_close(&intruder);
    peer_close(&second_intruder);
    rig_close(&rig);
    broker_destroy(&broker);
}
TEST(second_takeover_is_reported_and_delays_the_reconnect)
{
    check_second_takeover("3.1.1");
    check_second_takeover("5");
}
TEST(first_takeover_is_counted_if_another_connection_stays_up)
{
    struct broker broker;
    struct rig rig;
    struct peer intruder;
    rig_client = "native";
    broker_start(&broker);
    rig_open_owner(&rig);
    CHECK_INT(rig_start(&rig, &(struct rig_start){.id = "p2", .epoch = 1, .source = PASS, .broker = &broker}), 0);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    rig.state = RUN_STARTING;
    CHECK_INT(rig_start(&rig, &(struct rig_start){.epoch = 1, .source = PASS, .broker = &broker}), 0);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    CHECK(take_over_session(&rig, &broker, &intruder));
    CHECK(rig_until(&rig, has_recovered, NULL));
    CHECK_INT(rig_metric(&rig, TAKEOVERS), 1);
    peer_close(&intruder);
    rig_close(&rig);
    broker_destroy(&broker);
}
TEST(real_broker_restart_is_not_counted_as_a_takeover)
{
    struct broker broker;
    struct rig rig;
    rig_client = "native";
    broker_start(&broker);
    rig_open_owner(&rig);
    CHECK_INT(rig_start(&rig, &(struct rig_start){.epoch = 1, .source = PASS, .broker = &broker}), 0);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    for (int i = 0; i < 3; i++) {
        broker_stop(&broker);
        CHECK(rig_until_error(&rig, "connection refused")); /* Wait until a reconnect attempt has failed. */
        broker_restart(&broker);
        CHECK(rig_until(&rig, has_recovered, NULL));
    }
    CHECK_INT(rig_metric(&rig, TAKEOVERS), 0);
    rig_close(&rig);
    broker_destroy(&broker);
}
