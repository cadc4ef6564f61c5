/* Tests TLS connections to a real broker, including certificate verification and authentication. */
#include <stdio.h>
#include <string.h>

#include "tests/unit/test.h"
#include "tests/unit/worker/rig/rig.h"

#define PASS "stream Out = Reading.from(mq, topic: \"in\").to(mq, topic: \"out\")\n"

TEST_EACH_CLIENT_ALWAYS(tls_with_a_password_delivers_every_message_once)
{
    enum { COUNT = 500 };
    struct broker broker;
    struct rig rig;
    struct peer in, out;
    struct peer_message message;
    char ca_file[96];
    broker_start_tls(&broker);
    struct broker plain = broker;
    plain.port = broker.plain_port;
    (void)snprintf(ca_file, sizeof ca_file, "%s/ca.pem", broker.directory);
    rig_open_owner(&rig);
    CHECK_INT(
        rig_start(
            &rig,
            &(struct rig_start){
                .epoch = 1, .source = PASS, .broker = &broker, .ca_file = ca_file, .username = "u", .password = "p"}),
        0);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    CHECK(peer_connect(&in, &plain, "t-in") && peer_connect(&out, &plain, "t-out") && peer_subscribe(&out, "out"));
    for (unsigned i = 0; i < COUNT; i++) CHECK(peer_publish(&in, "in", "{\"n\":1}"));
    unsigned count = 0;
    while (peer_receive(&out, &message, count < COUNT ? TEST_TIMEOUT_MS : 100)) count++;
    CHECK_INT(count, COUNT);
    CHECK(host_stop(rig.host, "p1", 1, false));
    CHECK(rig_until_state(&rig, RUN_STOPPED));
    peer_close(&in);
    peer_close(&out);
    rig_close(&rig);
    broker_destroy(&broker);
}
TEST_EACH_CLIENT_ALWAYS(untrusted_broker_certificate_is_rejected)
{
    struct broker broker, other;
    struct rig rig;
    char ca_file[96], error[] = "signed by an unknown certificate authority";
    broker_start_tls(&broker);
    broker_start_tls(&other);
    (void)snprintf(ca_file, sizeof ca_file, "%s/ca.pem", other.directory);
    rig_open_owner(&rig);
    CHECK_INT(rig_start(&rig, &(struct rig_start){.epoch = 1, .source = PASS, .broker = &broker, .ca_file = ca_file}),
              0);
    CHECK(rig_until_error(&rig, error));
    rig_close(&rig);
    broker_destroy(&broker);
    broker_destroy(&other);
}
TEST_EACH_CLIENT_ALWAYS(missing_client_certificate_is_reported_as_the_cause)
{
    struct broker broker;
    struct rig rig;
    char ca_file[96], error[] = "the peer requires a client certificate";
    broker_start_mtls(&broker);
    (void)snprintf(ca_file, sizeof ca_file, "%s/ca.pem", broker.directory);
    rig_open_owner(&rig);
    CHECK_INT(rig_start(&rig, &(struct rig_start){.epoch = 1, .source = PASS, .broker = &broker, .ca_file = ca_file}),
              0);
    CHECK(rig_until_error(&rig, error));
    rig_close(&rig);
    broker_destroy(&broker);
}
TEST(wrong_password_missing_ca_file_and_plaintext_broker_are_reported)
{
    struct broker broker, plain;
    struct rig rig;
    char ca_file[96], missing[] = "ca_file: cannot read the file", not_tls[] = "TLS: ";
    rig_client = "native";
    broker_start_tls(&broker);
    plain = broker;
    plain.port = broker.plain_port;
    (void)snprintf(ca_file, sizeof ca_file, "%s/ca.pem", broker.directory);
    rig_open_owner(&rig);
    CHECK_INT(
        rig_start(
            &rig,
            &(struct rig_start){
                .epoch = 1, .source = PASS, .broker = &broker, .ca_file = ca_file, .username = "u", .password = "x"}),
        0);
    CHECK(rig_until_state(&rig, RUN_FAILED));
    CHECK_INT(
        rig_start(&rig,
                  &(struct rig_start){.epoch = 2, .source = PASS, .broker = &broker, .ca_file = "/nowhere/ca.pem"}),
        0);
    CHECK(rig_until_error(&rig, missing));
    CHECK_INT(rig_start(&rig, &(struct rig_start){.epoch = 3, .source = PASS, .broker = &plain, .ca_file = ca_file}),
              0);
    CHECK(rig_until_error(&rig, not_tls));
    rig_close(&rig);
    broker_destroy(&broker);
}
