/* Brokers that break the protocol, on purpose or by age: the pipeline says so, tries again, stops when told, and never crashes. */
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
    struct broker broker = { .port = script->port };
    return rig_start(rig, &(struct rig_start){ .epoch = epoch, .source = PASS, .broker = &broker });
}
static bool has_complained(struct rig *rig, void *arg)
{
    return rig->epoch == *(uint64_t *)arg && rig->error[0] != '\0';
}
static bool has_visitors(struct rig *rig, void *arg)
{
    const struct script_broker *script = arg;
    (void)rig;
    return atomic_load(&script->connections) >= 3;
}

#define BYTES(...) { (const uint8_t[]){ __VA_ARGS__ }, sizeof((const uint8_t[]){ __VA_ARGS__ }) }
static const struct { enum script_kind kind; struct bytes bytes; } hostile[] = {
    { SCRIPT_BYTES, BYTES(0x20, 3, 0, 0, 5) },                                          /* properties that are not there */
    { SCRIPT_BYTES, BYTES(0x20, 6, 0, 0, 3, 0x21, 0, 0) },                              /* receive maximum 0 */
    { SCRIPT_BYTES, BYTES(0x20, 0xff, 0xff, 0xff, 0xff, 1) },                           /* a length of five bytes */
    { SCRIPT_BYTES, BYTES(0x00, 0) },
    { SCRIPT_BYTES, BYTES(0x30, 5, 0, 1, 'a', 0, 'x') },                                /* PUBLISH before CONNACK */
    { SCRIPT_BYTES, BYTES('H', 'T', 'T', 'P', '/', '1', '.', '1', ' ', '4', '0', '0') },
    { SCRIPT_BYTES_AFTER_CONNACK, BYTES(0x20, 3, 0, 0, 0) },                            /* a second CONNACK */
    { SCRIPT_BYTES_AFTER_CONNACK, BYTES(0x90, 4, 0xff, 0xff, 0, 1, 0x90, 4, 0xff, 0xff, 0, 1) },
    { SCRIPT_BYTES_AFTER_CONNACK, BYTES(0x90, 5, 0xff, 0xff, 0, 1, 1) },                /* more answers than questions */
    { SCRIPT_BYTES_AFTER_SUBACK, BYTES(0x40, 2, 0, 1) },                                /* PUBACK of nothing */
    { SCRIPT_BYTES_AFTER_SUBACK, BYTES(0x40, 2, 0, 0) },
    { SCRIPT_BYTES_AFTER_SUBACK, BYTES(0x40, 2, 0xff, 0xff) },
    { SCRIPT_BYTES_AFTER_SUBACK, BYTES(0x36, 6, 0, 1, 'a', 0, 1, 0) },                  /* QoS 3 */
    { SCRIPT_BYTES_AFTER_SUBACK, BYTES(0x32, 6, 0, 1, 'a', 0, 0, 0) },                  /* packet id 0 */
    { SCRIPT_BYTES_AFTER_SUBACK, BYTES(0x30, 4, 0xff, 0xff, 'a', 0) },                  /* a topic longer than its packet */
    { SCRIPT_BYTES_AFTER_SUBACK, BYTES(0x30, 5, 0, 2, 0xc3, 0x28, 0) },                 /* a topic that is not UTF-8 */
    { SCRIPT_BYTES_AFTER_SUBACK, BYTES(0x30, 4, 0, 1, 0, 0) },
    { SCRIPT_BYTES_AFTER_SUBACK, BYTES(0x30, 3, 0, 0, 0) },                             /* an alias, which nobody allowed */
    { SCRIPT_BYTES_AFTER_SUBACK, BYTES(0x50, 2, 0, 1) },                                /* PUBREC of nothing */
    { SCRIPT_BYTES_AFTER_SUBACK, BYTES(0x50, 2, 4, 0) },
    { SCRIPT_BYTES_AFTER_SUBACK, BYTES(0x62, 2, 0, 0) },
    { SCRIPT_BYTES_AFTER_SUBACK, BYTES(0x70, 1, 4) },
    { SCRIPT_BYTES_AFTER_SUBACK, BYTES(0xf0, 0) },
    { SCRIPT_BYTES_AFTER_SUBACK, BYTES(0x10, 0) },
    { SCRIPT_BYTES_AFTER_SUBACK, BYTES(0xe0, 1, 0x8e) },                                /* "taken over" */
};
TEST(whatever_a_broker_breaks_the_pipeline_says_so_and_stops_when_told)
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
        if (!rig_until(&rig, has_complained, &epoch)) test_fail(__FILE__, __LINE__, "script %u: no complaint", (unsigned)i);
        CHECK(host_stop(rig.host, "p1", epoch, false));
        CHECK(rig_until_state(&rig, RUN_STOPPED));
    }
    rig_close(&rig);
    script_broker_close(&script);
}
TEST(random_bytes_at_any_moment_crash_nothing)
{
    static const uint8_t publish[] = { 0x32, 12, 0, 2, 'i', 'n', 0, 1, 0, '{', '}', ' ', ' ', ' ' };
    struct script_broker script;
    struct rig rig;
    struct rng rng;
    rig_client = "native";
    rng_init(&rng, 11);
    script_broker_open(&script);
    rig_open(&rig, HOST_LINK_UP);
    for (uint64_t epoch = 1; epoch <= 150; epoch++) {
        uint8_t bytes[512];
        for (size_t i = 0; i < sizeof bytes; i++) bytes[i] = epoch % 3 == 0 ? (uint8_t)rng_below(&rng, 256) : publish[i % sizeof publish];
        if (epoch % 3 != 0) for (int i = 0; i < 3; i++) bytes[rng_below(&rng, sizeof bytes)] = (uint8_t)rng_below(&rng, 256);
        script_broker_set(&script, (enum script_kind)(epoch % 3), bytes_of(bytes, sizeof bytes), true);
        CHECK_INT(start(&rig, &script, epoch), 0);
        CHECK(rig_until(&rig, has_complained, &epoch));
        CHECK(host_stop(rig.host, "p1", epoch, epoch % 2 == 0));
        CHECK(rig_until_state(&rig, RUN_STOPPED));
    }
    rig_close(&rig);
    script_broker_close(&script);
}
TEST(a_broken_broker_is_tried_again_with_pauses_and_used_once_it_is_sound)
{
    struct script_broker script;
    struct rig rig;
    rig_client = "native";
    script_broker_open(&script);
    script_broker_set(&script, SCRIPT_BYTES, (struct bytes)BYTES(0x20, 6, 0, 0, 3, 0x21, 0, 0), false);
    rig_open(&rig, HOST_LINK_STANDALONE);
    CHECK_INT(start(&rig, &script, 1), 0);
    CHECK(rig_until(&rig, has_visitors, &script));
    CHECK(atomic_load(&script.connections) < 6);
    script_broker_set(&script, SCRIPT_BYTES_AFTER_SUBACK, bytes_of("", 0), false);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    rig_close(&rig);
    script_broker_close(&script);
}
/* An input whose output the broker has not acknowledged when it dies. */
static const uint8_t input_1[] = { 0x32, 9, 0, 2, 'i', 'n', 0, 1, 0, '{', '}' };
static const uint8_t resumed[] = { 0x20, 3, 1, 0, 0, 0x3a, 9, 0, 2, 'i', 'n', 0, 1, 0, '{', '}' };     /* CONNACK; the input again */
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
    return rig_until(rig, has_published, &(struct published){ script, count }) && atomic_load(&script->publications) == count;
}
TEST(an_output_is_repeated_if_its_input_does_not_come_again_and_only_then)
{
    for (int comes_again = 0; comes_again <= 1; comes_again++) {
        struct script_broker script;
        struct rig rig;
        rig_client = "native";
        script_broker_open(&script);
        script_broker_set(&script, SCRIPT_BYTES_AFTER_SUBACK, bytes_of(input_1, sizeof input_1), false);
        rig_open(&rig, HOST_LINK_STANDALONE);
        CHECK_INT(start(&rig, &script, 1), 0);
        CHECK(until_published(&rig, &script, 1));
        script_broker_set(&script, SCRIPT_BYTES, bytes_of(resumed, comes_again ? sizeof resumed : RESUMED_CONNACK_BYTES), false);
        atomic_store(&script.is_hanging_up, true);
        CHECK(until_published(&rig, &script, 2));
        rig_run_ms(&rig, 200);
        CHECK_INT(atomic_load(&script.publications), 2);
        rig_close(&rig);
        script_broker_close(&script);
    }
}
static bool has_settled(struct rig *rig, void *arg)
{
    (void)arg;
    return rig_metric(rig, "perun_pipeline_mqtt_inflight_messages{group=\"grp\",pipeline=\"px\",connector=\"mq\"}") == 0;
}
/* A PUBREL would leave RabbitMQ mute. */
TEST(a_broker_without_qos_2_gets_qos_1_also_if_it_does_not_say_so)
{
    static const uint8_t input_311[] = { 0x32, 8, 0, 2, 'i', 'n', 0, 1, '{', '}' };
    for (int is_said = 0; is_said <= 1; is_said++) {
        struct script_broker script;
        struct rig rig;
        rig_client = "native";
        script_broker_open(&script);
        script_broker_set(&script, is_said ? SCRIPT_QOS_1 : SCRIPT_QOS_1_UNSAID, bytes_of(input_311, sizeof input_311), false);
        rig_open(&rig, HOST_LINK_STANDALONE);
        struct broker broker = { .port = script.port };
        const char *source = "stream Out = Reading.from(mq, topic: \"in\", qos: 1).to(mq, topic: \"out\", qos: 2)\n";
        CHECK_INT(rig_start(&rig, &(struct rig_start){ .epoch = 1, .source = source, .broker = &broker }), 0);
        CHECK(until_published(&rig, &script, 1));
        for (uint32_t times = 2; is_said && times <= 3; times++) {
            atomic_store(&script.is_hanging_up, true);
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
static bool is_not_shared(struct rig *rig, void *arg)
{
    (void)arg;
    return strstr(rig->error, "subscription refused: shared subscriptions not supported") != NULL;
}
TEST(a_shared_subscription_that_its_broker_takes_for_a_topic_is_an_error)
{
    struct script_broker script;
    struct rig rig;
    rig_client = "native";
    script_broker_open(&script);
    script_broker_set(&script, SCRIPT_QOS_1, bytes_of("", 0), false);
    rig_open(&rig, HOST_LINK_STANDALONE);
    struct broker broker = { .port = script.port };
    const char *source = "stream Out = Reading.from(mq, topic: \"in\", share: \"g\").to(mq, topic: \"out\")\n";
    CHECK_INT(rig_start(&rig, &(struct rig_start){ .epoch = 1, .source = source, .broker = &broker }), 0);
    CHECK(rig_until(&rig, is_not_shared, NULL));
    rig_close(&rig);
    script_broker_close(&script);
}
/* More inputs at once than CONNECT allowed, as some brokers send after a reconnect. */
#define FLOOD 200u
#define ALLOWED 20u
static bool has_taken(struct rig *rig, void *count)
{
    return host_totals(rig->host).events_in >= *(const uint64_t *)count;
}
static bool until_taken(struct rig *rig, uint64_t count)
{
    return rig_until(rig, has_taken, &count) && host_totals(rig->host).events_in == count;
}
TEST(more_inputs_than_the_receive_maximum_are_taken_and_counted)
{
    struct script_broker script;
    struct rig rig;
    uint8_t flood[FLOOD * sizeof input_1];
    rig_client = "native";
    for (uint32_t i = 0; i < FLOOD; i++) {
        memcpy(flood + i * sizeof input_1, input_1, sizeof input_1);
        flood[i * sizeof input_1 + 7] = (uint8_t)(i + 1);            /* the packet id */
    }
    script_broker_open(&script);
    script_broker_set(&script, SCRIPT_BYTES_AFTER_SUBACK, bytes_of(flood, sizeof flood), false);
    rig_open(&rig, HOST_LINK_STANDALONE);
    CHECK_INT(start(&rig, &script, 1), 0);
    CHECK(until_taken(&rig, FLOOD));
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    CHECK_INT(atomic_load(&script.connections), 1);
    struct host_counts counts = rig_counts(&rig, FLOOD);
    CHECK_INT(counts.events_in, FLOOD);
    CHECK_INT(counts.events_out, FLOOD);
    double exceeded = rig_metric(&rig, "perun_pipeline_mqtt_window_exceeded_total{group=\"grp\",pipeline=\"px\",connector=\"mq\"}");
    CHECK(exceeded > 0 && exceeded <= FLOOD - ALLOWED);              /* all of these, if they are read in one go */
    rig_close(&rig);
    script_broker_close(&script);
}
static bool is_silent(struct rig *rig, void *arg)
{
    (void)arg;
    return strstr(rig->error, "no answer") != NULL;
}
static bool runs_as_2(struct rig *rig, void *arg)
{
    (void)arg;
    return rig->epoch == 2 && rig->state == RUN_RUNNING;
}
TEST(a_broker_that_falls_silent_is_given_up_and_asked_again)
{
    struct script_broker script;
    struct rig rig;
    rig_client = "native";
    script_broker_open(&script);
    script_broker_set(&script, SCRIPT_MUTE, bytes_of("", 0), false);
    rig_open(&rig, HOST_LINK_STANDALONE);
    struct broker broker = { .port = script.port };
    struct rig_start idle = { .epoch = 1, .source = PASS, .broker = &broker, .answer_ms = "300" };
    CHECK_INT(rig_start(&rig, &idle), 0);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    CHECK(rig_until(&rig, is_silent, NULL));                         /* to a ping: nothing else was said */
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    struct rig_start busy = { .epoch = 2, .source = PASS, .broker = &broker, .answer_ms = "300" };
    CHECK_INT(rig_start(&rig, &busy), 0);
    CHECK(rig_until(&rig, runs_as_2, NULL));
    rig.error[0] = '\0';
    CHECK(rig_inject(&rig, "p1", "Reading", "{}"));                  /* a publication that is not acknowledged */
    CHECK(rig_until(&rig, is_silent, NULL));
    rig_close(&rig);
    script_broker_close(&script);
}
static bool has_pinged_often(struct rig *rig, void *arg)
{
    struct script_broker *script = arg;
    (void)rig;
    return atomic_load(&script->pings) >= 4;
}
/* A broker ends the connection of a client that it does not hear, and does not ask how long that client would wait itself. */
TEST(pings_go_on_however_long_an_answer_may_take)
{
    static const enum script_kind kinds[] = { SCRIPT_BYTES_AFTER_CONNACK, SCRIPT_MUTE };       /* answered; owed */
    for (size_t i = 0; i < ARRAY_COUNT(kinds); i++) {
        struct script_broker script;
        struct rig rig;
        rig_client = "native";
        script_broker_open(&script);
        script_broker_set(&script, kinds[i], bytes_of("", 0), false);
        rig_open(&rig, HOST_LINK_STANDALONE);
        struct broker broker = { .port = script.port };
        struct rig_start patient = { .epoch = 1, .source = PASS, .broker = &broker, .answer_ms = "60000", .keepalive = "1" };
        CHECK_INT(rig_start(&rig, &patient), 0);
        CHECK(rig_until(&rig, has_pinged_often, &script));
        CHECK_INT(atomic_load(&script.connections), 1);
        rig_close(&rig);
        script_broker_close(&script);
    }
}
static bool has_timed_out(struct rig *rig, void *arg)
{
    (void)arg;
    return strstr(rig->error, "connection timed out") != NULL;
}
static bool is_deaf(struct rig *rig, void *arg)
{
    struct script_broker *script = arg;
    (void)rig;
    return !atomic_load(&script->is_going_deaf);
}
TEST(a_host_that_acknowledges_no_packet_is_given_up_before_the_broker_owes_an_answer)
{
    struct script_broker script;
    struct rig rig;
    rig_client = "native";
    script_broker_open(&script);
    script_broker_set(&script, SCRIPT_MUTE, bytes_of("", 0), false);
    rig_open(&rig, HOST_LINK_STANDALONE);
    struct broker broker = { .port = script.port };
    CHECK_INT(rig_start(&rig, &(struct rig_start){ .epoch = 1, .source = PASS, .broker = &broker, .answer_ms = "60000" }), 0);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    atomic_store(&script.is_going_deaf, true);
    CHECK(rig_until(&rig, is_deaf, &script));
    CHECK(rig_inject(&rig, "p1", "Reading", "{}"));
    CHECK(rig_until(&rig, has_timed_out, NULL));
    atomic_store(&script.is_hanging_up, true);           /* it serves one at a time */
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    rig_close(&rig);
    script_broker_close(&script);
}
static bool is_silent_for_p2(struct rig *rig, void *arg)
{
    struct host_view view;
    (void)arg;
    return host_get(rig->host, "p2", &view) && view.error != NULL && strstr(view.error, "no answer") != NULL;
}
static bool both_run(struct rig *rig, void *arg)
{
    (void)arg;
    return host_running_count(rig->host) == 2;
}
TEST(one_connection_that_hears_nothing_makes_the_others_ask)
{
    struct broker broker;
    struct rig rig;
    rig_client = "native";
    broker_start(&broker);
    rig_open(&rig, HOST_LINK_STANDALONE);
    struct rig_start impatient = { .id = "p1", .epoch = 1, .source = PASS, .broker = &broker, .answer_ms = "300", .keepalive = "1" };
    struct rig_start patient = { .id = "p2", .epoch = 1, .source = PASS, .broker = &broker, .answer_ms = "60000" };     /* alone it asks after half a minute */
    CHECK(rig_start(&rig, &impatient) == 0 && rig_start(&rig, &patient) == 0);
    CHECK(rig_until(&rig, both_run, NULL));
    broker_freeze(&broker, true);
    CHECK(rig_until(&rig, is_silent_for_p2, NULL));
    broker_freeze(&broker, false);
    CHECK(rig_until(&rig, both_run, NULL));
    rig_close(&rig);
    broker_end(&broker);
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
TEST(an_attempt_that_nobody_answers_says_so_before_it_ends)
{
    struct sockaddr_in address = { .sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK) };
    socklen_t length = sizeof address;
    int listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);       /* the kernel accepts, and nobody ever speaks */
    struct rig rig;
    rig_client = "native";
    INVARIANT(bind(listener, (struct sockaddr *)&address, sizeof address) == 0 && listen(listener, 16) == 0);
    INVARIANT(getsockname(listener, (struct sockaddr *)&address, &length) == 0);
    struct broker broker = { .port = ntohs(address.sin_port) };
    rig_open(&rig, HOST_LINK_STANDALONE);
    struct rig_start start = { .epoch = 1, .source = PASS, .broker = &broker, .answer_ms = "60000" };
    CHECK_INT(rig_start(&rig, &start), 0);
    CHECK(rig_until(&rig, is_slow, NULL));
    CHECK(rig.state == RUN_STARTING && strstr(rig.error, "no answer") != NULL);
    rig_close(&rig);
    (void)close(listener);
}
static bool runs_or_complains(struct rig *rig, void *arg)
{
    (void)arg;
    return rig->error[0] != '\0' || rig->state == RUN_RUNNING;
}
TEST(a_broker_that_sends_a_backlog_before_its_answer_is_not_slow)
{
    struct script_broker script;
    struct rig rig;
    rig_client = "native";
    script_broker_open(&script);
    script_broker_set(&script, SCRIPT_BACKLOG, (struct bytes)BYTES(0x30, 5, 0, 1, 'a', 0, 'x'), false);
    rig_open(&rig, HOST_LINK_STANDALONE);
    CHECK_INT(start(&rig, &script, 1), 0);
    CHECK(rig_until(&rig, runs_or_complains, NULL));
    CHECK_INT(rig.state, RUN_RUNNING);
    CHECK_STR(rig.error, "");
    rig_close(&rig);
    script_broker_close(&script);
}
TEST(who_must_reach_its_broker_is_prepared_only_if_it_does)
{
    struct broker broker;
    struct rig rig;
    rig_client = "native";
    broker_start(&broker);
    rig_open(&rig, HOST_LINK_UP);
    struct rig_start start = { .epoch = 1, .source = PASS, .is_held = true, .must_reach = true };       /* nobody listens there */
    CHECK_INT(rig_start(&rig, &start), 0);
    CHECK(rig_until(&rig, is_refused, NULL));
    start.epoch = 2;
    start.broker = &broker;
    CHECK_INT(rig_start(&rig, &start), 0);
    CHECK(rig_until_state(&rig, RUN_PREPARED));
    host_confirm(rig.host, "p1", 2);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    rig_close(&rig);
    broker_end(&broker);
}
TEST(who_must_reach_its_broker_is_prepared_as_soon_as_it_returns)
{
    struct broker broker;
    struct rig rig;
    rig_client = "native";
    broker_start(&broker);
    broker_stop(&broker);
    rig_open(&rig, HOST_LINK_UP);
    struct rig_start start = { .epoch = 1, .source = PASS, .broker = &broker, .is_held = true, .must_reach = true };
    CHECK_INT(rig_start(&rig, &start), 0);
    CHECK(rig_until(&rig, is_refused, NULL));
    broker_restart(&broker);
    CHECK(rig_until_state(&rig, RUN_PREPARED));
    rig_close(&rig);
    broker_end(&broker);
}
TEST_EACH_CLIENT(a_broker_that_knows_only_3_1_1_is_spoken_to_in_it)
{
    static const enum script_kind kinds[] = { SCRIPT_ONLY_311, SCRIPT_ONLY_311_HANGS_UP };
    size_t count = strcmp(rig_client, "native") == 0 ? ARRAY_COUNT(kinds) : 1;       /* paho takes only a refusal as one */
    for (size_t i = 0; i < count; i++) {
        struct script_broker script;
        struct rig rig;
        script_broker_open(&script);
        script_broker_set(&script, kinds[i], bytes_of("", 0), false);
        rig_open(&rig, HOST_LINK_STANDALONE);
        CHECK_INT(start(&rig, &script, 1), 0);
        CHECK(rig_until_state(&rig, RUN_RUNNING));
        CHECK_INT(atomic_load(&script.level), 4);
        rig_close(&rig);
        script_broker_close(&script);
    }
}
