/* Tests pipeline ownership and broker sessions across epoch changes, broker restarts, takeovers, migrations and
 * updates. */
#include <stdio.h>

#include "tests/unit/test.h"
#include "tests/unit/worker/rig/rig.h"

#define PASS "stream Pass = Ev.from(mq, topic: \"in\").to(mq, topic: \"out\")"
#define TAGGED "stream Pass = Ev.from(mq, topic: \"in\").to(mq, topic: \"out2\")"

static unsigned receive_all(struct peer *peer, unsigned expected)
{
    struct peer_message message;
    unsigned count = 0;
    while (peer_receive(peer, &message, count < expected ? TEST_TIMEOUT_MS : 150)) count++;
    return count;
}
static struct rig_start start_of(const struct broker *broker, uint64_t epoch)
{
    return (struct rig_start){.epoch = epoch, .source = PASS, .broker = broker};
}

TEST_EACH_CLIENT(higher_epoch_replaces_the_runner_and_lower_epoch_is_stale)
{
    struct broker broker;
    struct rig rig;
    struct peer peer;
    broker_start(&broker);
    rig_open(&rig, HOST_LINK_UP);
    struct rig_start start = start_of(&broker, 4);
    CHECK_INT(rig_start(&rig, &start), 0);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    start.epoch = 3;
    CHECK_INT(rig_start(&rig, &start), ERR_STALE);
    start.epoch = 4;
    CHECK_INT(rig_start(&rig, &start), 0); /* Starting the same epoch again has no effect. */
    start.epoch = 5;
    start.source = TAGGED;
    rig.state = RUN_STARTING;
    CHECK_INT(rig_start(&rig, &start), 0);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    CHECK_INT(rig.epoch, 5);
    CHECK(peer_connect(&peer, &broker, "t") && peer_subscribe(&peer, "out2") && peer_publish(&peer, "in", "{}"));
    CHECK_INT(receive_all(&peer, 1), 1);
    CHECK(!host_stop(rig.host, "p1", 4, false)); /* A stop for an older epoch does not affect the new runner. */
    CHECK(host_stop(rig.host, "p1", 5, false));
    CHECK(rig_until_state(&rig, RUN_STOPPED));
    CHECK_INT(rig_start(&rig, &start), ERR_STALE); /* A stopped epoch cannot be restarted. */
    CHECK(!host_stop(rig.host, "p9", 7, false));
    start.id = "p9";
    start.epoch = 7;
    CHECK_INT(rig_start(&rig, &start), ERR_STALE); /* The stop for this epoch arrived before the start. */
    peer_close(&peer);
    rig_close(&rig);
    broker_destroy(&broker);
}
TEST_EACH_CLIENT(pipeline_reports_an_unreachable_broker_and_recovers)
{
    struct broker broker;
    struct rig rig;
    struct peer peer;
    broker_start(&broker);
    broker_stop(&broker);
    rig_open_owner(&rig);
    struct rig_start start = start_of(&broker, 1);
    CHECK_INT(rig_start(&rig, &start), 0);
    CHECK(rig_until_error(&rig, "broker 127.0.0.1:"));
    rig_run_ms(&rig, 300);
    CHECK(rig.state == RUN_STARTING && strncmp(rig.error, "broker 127.0.0.1:", 17) == 0);
    broker_restart(&broker);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    broker_stop(&broker);
    CHECK(rig_until_state(&rig, RUN_STARTING));
    CHECK(strncmp(rig.error, "broker 127.0.0.1:", 17) == 0);
    broker_restart(&broker);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    CHECK(peer_connect(&peer, &broker, "t") && peer_subscribe(&peer, "out") && peer_publish(&peer, "in", "{}"));
    CHECK_INT(receive_all(&peer, 1), 1);
    CHECK_INT(rig_metric(&rig, "perun_pipeline_mqtt_reconnects_total{group=\"grp\",pipeline=\"px\",connector=\"mq\"} "),
              1);
    peer_close(&peer);
    rig_close(&rig);
    broker_destroy(&broker);
}

/* The pipeline must stop even though the connection that would delete its broker session is refused. */
TEST_EACH_CLIENT_ALWAYS(undeploy_completes_while_the_broker_is_down)
{
    struct broker broker;
    struct rig rig;
    broker_start(&broker);
    rig_open_owner(&rig);
    broker_stop(&broker);
    struct rig_start start = start_of(&broker, 0);
    for (unsigned has_run = 0; has_run <= 1; has_run++) {
        start.epoch++;
        if (has_run) broker_restart(&broker);
        CHECK_INT(rig_start(&rig, &start), 0);
        CHECK(rig_until_state(&rig, has_run ? RUN_RUNNING : RUN_STARTING));
        if (has_run) broker_stop(&broker);
        CHECK(host_stop(rig.host, "p1", start.epoch, true));
        CHECK(rig_until_state(&rig, RUN_STOPPED));
    }
    rig_close(&rig);
    broker_destroy(&broker);
}

/* ---- Reconnecting ---- */
static bool has_requested_confirm(struct rig *rig, void *arg)
{
    return rig->confirm_requests >= *(uint32_t *)arg;
}
TEST_EACH_CLIENT_ALWAYS(reconnect_waits_for_coordinator_confirmation)
{
    struct broker broker;
    struct rig rig;
    uint32_t one = 1;
    broker_start(&broker);
    rig_open(&rig, HOST_LINK_UP);
    struct rig_start start = start_of(&broker, 1);
    CHECK_INT(rig_start(&rig, &start), 0);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    broker_stop(&broker);
    CHECK(rig_until(&rig, has_requested_confirm, &one));
    broker_restart(&broker);
    rig_run_ms(&rig, 500);
    CHECK_INT(rig.state, RUN_STARTING); /* The broker is up again, but no coordinator has confirmed ownership. */
    host_confirm(rig.host, "p1", 2); /* A confirmation for a different epoch is ignored. */
    rig_run_ms(&rig, 200);
    CHECK_INT(rig.state, RUN_STARTING);
    host_confirm(rig.host, "p1", 1);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    rig_close(&rig);
    broker_destroy(&broker);
}
TEST_EACH_CLIENT_ALWAYS(old_owner_does_not_reclaim_the_session)
{
    struct broker broker;
    struct rig old, new;
    uint32_t one = 1;
    broker_start(&broker);
    rig_open(&old, HOST_LINK_UP);
    rig_open(&new, HOST_LINK_UP);
    struct rig_start start = start_of(&broker, 1);
    CHECK_INT(rig_start(&old, &start), 0);
    CHECK(rig_until_state(&old, RUN_RUNNING));
    start.epoch = 2;
    CHECK_INT(rig_start(&new, &start), 0);
    CHECK(rig_until_state(&new, RUN_RUNNING));
    CHECK(rig_until(&old, has_requested_confirm, &one));
    rig_run_ms(&old, 300);
    CHECK(old.state != RUN_RUNNING);
    rig_run_ms(&new, 1);
    CHECK_INT(new.state, RUN_RUNNING);
    CHECK_INT(new.confirm_requests, 0);
    /* The old owner must not delete the session, which now belongs to the new owner. */
    CHECK(host_stop(old.host, "p1", 1, true));
    CHECK(rig_until_state(&old, RUN_STOPPED));
    rig_run_ms(&new, 200);
    CHECK_INT(new.state, RUN_RUNNING);
    rig_close(&old);
    rig_close(&new);
    broker_destroy(&broker);
}
TEST_EACH_CLIENT(pipeline_reconnects_after_a_broker_outage_without_a_coordinator)
{
    struct broker broker;
    struct rig rig;
    broker_start(&broker);
    rig_open(&rig, HOST_LINK_UP);
    struct rig_start start = start_of(&broker, 1);
    CHECK_INT(rig_start(&rig, &start), 0);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    host_set_link(rig.host, HOST_LINK_DOWN);
    for (int i = 0; i < 2; i++) {
        broker_stop(&broker);
        CHECK(rig_until_error(&rig, "connection refused"));
        broker_restart(&broker);
        CHECK(rig_until_state(&rig, RUN_RUNNING));
    }
    CHECK_INT(rig.confirm_requests, 0);
    rig_close(&rig);
    broker_destroy(&broker);
}
static bool has_yielded(struct rig *rig, void *arg)
{
    (void)arg;
    return rig->state != RUN_RUNNING && strstr(rig->error, "another worker may own the pipeline") != NULL;
}
/* Checks that a worker without a coordinator does not reclaim a session that another worker took over. If `is_late` is
 * set, the coordinator is lost after the takeover, while a confirmation request is pending. */
static void check_yielding(bool is_late)
{
    struct broker broker;
    struct rig old, new;
    uint32_t one = 1, confirm_requests;
    broker_start(&broker);
    rig_open(&old, HOST_LINK_UP);
    rig_open(&new, HOST_LINK_UP);
    struct rig_start start = start_of(&broker, 1);
    CHECK_INT(rig_start(&old, &start), 0);
    CHECK(rig_until_state(&old, RUN_RUNNING));
    if (!is_late) host_set_link(old.host, HOST_LINK_DOWN);
    start.epoch = 2;
    CHECK_INT(rig_start(&new, &start), 0);
    CHECK(rig_until_state(&new, RUN_RUNNING));
    if (is_late) CHECK(rig_until(&old, has_requested_confirm, &one));
    if (is_late) host_set_link(old.host, HOST_LINK_DOWN);
    CHECK(rig_until(&old, has_yielded, NULL));
    rig_run_ms(&old, 300);
    rig_run_ms(&new, 1);
    CHECK_INT(new.state, RUN_RUNNING);
    CHECK_INT(new.confirm_requests, 0); /* The new owner was never disconnected. */
    confirm_requests = old.confirm_requests + 1;
    host_set_link(old.host, HOST_LINK_UP);
    CHECK(rig_until(&old, has_requested_confirm, &confirm_requests));
    /* The old worker reconnects once a coordinator confirms its ownership, as it would after a takeover by an unrelated
     * client. */
    host_confirm(old.host, "p1", 1);
    CHECK(rig_until_state(&old, RUN_RUNNING));
    rig_close(&old);
    rig_close(&new);
    broker_destroy(&broker);
}
TEST_EACH_CLIENT(session_is_not_reclaimed_without_a_coordinator)
{
    check_yielding(false);
}
TEST_EACH_CLIENT(session_is_not_reclaimed_if_the_coordinator_fails_before_confirming)
{
    check_yielding(true);
}

/* ---- Broker sessions ---- */
static unsigned count_queued_outputs(bool delete_session, const char *version)
{
    struct broker broker;
    struct rig rig;
    struct peer in, out;
    unsigned count = 0;
    broker_start(&broker);
    rig_open_owner(&rig);
    struct rig_start start = start_of(&broker, 1);
    start.version = version;
    bool is_good = rig_start(&rig, &start) == 0 && rig_until_state(&rig, RUN_RUNNING) &&
                   host_stop(rig.host, "p1", 1, delete_session) && rig_until_state(&rig, RUN_STOPPED) &&
                   peer_connect(&in, &broker, "t-in") && peer_connect(&out, &broker, "t-out") &&
                   peer_subscribe(&out, "out");
    for (unsigned i = 0; is_good && i < 5; i++) is_good = peer_publish(&in, "in", "{}");
    start.epoch = 2;
    is_good = is_good && rig_start(&rig, &start) == 0 && rig_until_state(&rig, RUN_RUNNING);
    if (is_good) count = receive_all(&out, delete_session ? 0 : 5);
    peer_close(&in);
    peer_close(&out);
    rig_close(&rig);
    broker_destroy(&broker);
    return is_good ? count : 999;
}
TEST_EACH_CLIENT(migration_keeps_the_session_and_undeploy_deletes_it)
{
    CHECK_INT(count_queued_outputs(false, "5"), 5);
    CHECK_INT(count_queued_outputs(false, "3.1.1"), 5);
    CHECK_INT(count_queued_outputs(true, "5"), 0);
    CHECK_INT(count_queued_outputs(true, "3.1.1"), 0);
}
static bool start_next_epoch(struct rig *rig, struct rig_start *start)
{
    start->epoch++;
    rig->state = RUN_STARTING;
    return rig_start(rig, start) == 0 && rig_until_state(rig, RUN_RUNNING);
}
/* Waits until the broker has accepted at least `connections` connections and exactly one of them remains. `log` must be
 * subscribed to the broker's log (log_dest topic). */
static bool wait_for_one_client(struct peer *log, int connections)
{
    struct peer_message message;
    for (int clients = 0, all = 0; peer_receive(log, &message, TEST_TIMEOUT_MS);) {
        const char *text = (const char *)message.payload.data;
        size_t length = message.payload.length;
        bool is_connect = memmem(text, length, "New client connected", 20) != NULL;
        bool is_disconnect = memmem(text, length, " disconnected", 13) != NULL ||
                             memmem(text, length, "closed its connection", 21) != NULL;
        clients += is_connect - is_disconnect;
        all += is_connect;
        if (all >= connections && clients == 1) return true;
    }
    return false;
}
/* An unused session would keep queuing messages. The test adds the connector back at the end, and a leftover session
 * would then cause a second output for the queued message. */
TEST_EACH_CLIENT(update_deletes_the_session_of_a_removed_connector)
{
    struct broker broker;
    struct rig rig;
    struct peer peer, log;
    broker_start_with(&broker, "log_dest topic\nlog_type notice\n");
    CHECK(peer_connect(&log, &broker, "log") && peer_subscribe(&log, "$SYS/broker/log/#"));
    rig_open_owner(&rig);
    struct rig_start one = start_of(&broker, 0), both = one;
    both.sink = &broker;
    both.source = PASS "\nstream Too = Ev.from(sink, topic: \"in\").to(sink, topic: \"out\")";
    CHECK(start_next_epoch(&rig, &both));
    one.epoch = both.epoch;
    /* Expect two connections from the first version, one from the second, and one that deletes the session. */
    CHECK(start_next_epoch(&rig, &one) && wait_for_one_client(&log, 4));
    peer_close(&log);
    CHECK(host_stop(rig.host, "p1", one.epoch, false) && rig_until_state(&rig, RUN_STOPPED));
    CHECK(peer_connect(&peer, &broker, "t") && peer_subscribe(&peer, "out") && peer_publish(&peer, "in", "{}"));
    both.epoch = one.epoch;
    both.has_run = true;
    CHECK(start_next_epoch(&rig, &both));
    CHECK_INT(receive_all(&peer, 1), 1);
    CHECK(peer_publish(&peer, "in", "{}"));
    CHECK_INT(receive_all(&peer, 2), 2);
    peer_close(&peer);
    rig_close(&rig);
    broker_destroy(&broker);
}
/* Messages queued between two versions must be delivered even if the new version uses another connector first. */
TEST_EACH_CLIENT(update_that_adds_a_connector_keeps_the_existing_session)
{
    static const char alone[] = "stream Out = Ev.from(sink, topic: \"in\").to(sink, topic: \"out\")";
    struct broker broker;
    struct rig rig;
    struct peer peer;
    broker_start(&broker);
    rig_open_owner(&rig);
    struct rig_start start = start_of(&broker, 0);
    start.sink = &broker;
    start.source = alone;
    CHECK(start_next_epoch(&rig, &start) && host_stop(rig.host, "p1", start.epoch, false) &&
          rig_until_state(&rig, RUN_STOPPED));
    CHECK(peer_connect(&peer, &broker, "t") && peer_subscribe(&peer, "out") && peer_publish(&peer, "in", "{}"));
    start.keepalive = "33"; /* A different keepalive gives mq its own connection. */
    start.has_run = true;
    start.source = "stream New = Ev.from(mq, topic: \"new\").to(mq, topic: \"out\")\n"
                   "stream Out = Ev.from(sink, topic: \"in\").to(sink, topic: \"out\")";
    CHECK(start_next_epoch(&rig, &start));
    CHECK_INT(receive_all(&peer, 1), 1);
    peer_close(&peer);
    rig_close(&rig);
    broker_destroy(&broker);
}
/* Tests for a race. The draining runner removes its subscriptions on the data thread while its successor, which needs
 * that list, is being built. */
TEST(draining_runner_can_be_replaced)
{
    struct broker broker;
    struct rig rig;
    broker_start(&broker);
    rig_open_owner(&rig);
    struct rig_start start = start_of(&broker, 0);
    CHECK(start_next_epoch(&rig, &start));
    for (unsigned i = 0; i < 20; i++) {
        host_drain(rig.host, "p1", start.epoch);
        CHECK(start_next_epoch(&rig, &start));
    }
    rig_close(&rig);
    broker_destroy(&broker);
}
/* The old runner has finished draining, but the host has not processed that report when the next epoch starts. */
TEST(late_drain_report_does_not_affect_the_successor)
{
    struct broker broker;
    struct rig rig;
    rig_client = "native"; /* The native client drains faster. */
    broker_start(&broker);
    rig_open_owner(&rig);
    struct rig_start start = start_of(&broker, 0);
    CHECK(start_next_epoch(&rig, &start));
    host_drain(rig.host, "p1", start.epoch);
    uv_sleep(1000); /* Let the drain finish without running the loop, so that its report stays queued. */
    CHECK(start_next_epoch(&rig, &start));
    CHECK_INT(rig.epoch, start.epoch);
    rig_close(&rig);
    broker_destroy(&broker);
}
/* Stop commands can be duplicated. A premature "stopped" report would let the next owner connect while this runner is
 * still sending acknowledgements. */
TEST_EACH_CLIENT(repeated_stop_does_not_interrupt_closing)
{
    struct broker broker;
    struct rig rig;
    broker_start(&broker);
    rig_open(&rig, HOST_LINK_UP);
    struct rig_start start = start_of(&broker, 1);
    CHECK_INT(rig_start(&rig, &start), 0);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    CHECK(host_stop(rig.host, "p1", 1, false));
    CHECK(host_stop(rig.host, "p1", 1, false)); /* A true result means that a report will follow. */
    CHECK_INT(rig.state, RUN_RUNNING);
    CHECK(rig_until_state(&rig, RUN_STOPPED));
    CHECK(!host_stop(rig.host, "p1", 1, false));
    rig_close(&rig);
    broker_destroy(&broker);
}
TEST_EACH_CLIENT(paused_pipeline_is_prepared_but_does_not_connect)
{
    struct broker broker;
    struct rig old, new;
    struct peer peer;
    struct peer_message message;
    broker_start(&broker);
    rig_open(&old, HOST_LINK_UP);
    rig_open(&new, HOST_LINK_UP);
    struct rig_start start = start_of(&broker, 1);
    CHECK_INT(rig_start(&old, &start), 0);
    CHECK(rig_until_state(&old, RUN_RUNNING));
    start.epoch = 2;
    start.is_paused = true;
    CHECK_INT(rig_start(&new, &start), 0);
    CHECK(rig_until_state(&new, RUN_PREPARED));
    CHECK_INT(rig_start(&new, &start), 0); /* Repeating the assignment leaves the pipeline paused. */
    rig_run_ms(&new, 100);
    CHECK_INT(new.state, RUN_PREPARED);
    CHECK_INT(old.state, RUN_RUNNING);
    CHECK(host_stop(old.host, "p1", 1, false));
    CHECK(rig_until_state(&old, RUN_STOPPED));
    host_confirm(new.host, "p1", 1);
    CHECK_INT(new.state, RUN_PREPARED);
    host_confirm(new.host, "p1", 2);
    CHECK(rig_until_state(&new, RUN_RUNNING));
    CHECK(peer_connect(&peer, &broker, "t") && peer_subscribe(&peer, "out") && peer_publish(&peer, "in", "{}"));
    CHECK(peer_receive(&peer, &message, TEST_TIMEOUT_MS));
    peer_close(&peer);
    rig_close(&old);
    rig_close(&new);
    broker_destroy(&broker);
}
TEST(paused_pipeline_can_be_stopped_resumed_early_or_replaced)
{
    struct broker broker;
    struct rig rig;
    broker_start(&broker);
    rig_open(&rig, HOST_LINK_UP);
    struct rig_start start = start_of(&broker, 1);
    start.is_paused = true;
    CHECK_INT(rig_start(&rig, &start), 0);
    host_confirm(rig.host, "p1", 1); /* Resume the pipeline before its runner is built. */
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    start.epoch = 2;
    CHECK_INT(rig_start(&rig, &start), 0); /* The lower epoch stops even though the higher epoch is paused. */
    CHECK(rig_until_state(&rig, RUN_PREPARED));
    CHECK(host_stop(rig.host, "p1", 2, true));
    CHECK(rig_until_state(&rig, RUN_STOPPED));
    start.epoch = 3;
    CHECK_INT(rig_start(&rig, &start), 0);
    CHECK(rig_until_state(&rig, RUN_PREPARED));
    start.epoch = 4;
    start.is_paused = false;
    CHECK_INT(rig_start(&rig, &start), 0);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    CHECK_INT(rig.epoch, 4);
    rig_close(&rig);
    broker_destroy(&broker);
}
/* A migration must lose no outputs. With the native client, it must also produce no duplicates. Paho cannot flush its
 * acknowledgements before disconnecting, so the broker may redeliver some inputs. */
#define PAHO_UNACKNOWLEDGED_MAX 1000 /* The test broker's max_inflight_messages setting. */
TEST_EACH_CLIENT_ALWAYS(migration_under_load_loses_no_events)
{
    enum { COUNT = 3000 };
    static uint8_t seen[COUNT];
    struct broker broker;
    struct rig from, to;
    struct peer in, out;
    struct peer_message message;
    memset(seen, 0, sizeof seen);
    broker_start(&broker);
    rig_open_owner(&from);
    rig_open_owner(&to);
    struct rig_start start = start_of(&broker, 1);
    CHECK_INT(rig_start(&from, &start), 0);
    CHECK(rig_until_state(&from, RUN_RUNNING));
    CHECK(peer_connect(&in, &broker, "t-in") && peer_connect(&out, &broker, "t-out") && peer_subscribe(&out, "out"));
    for (unsigned i = 0; i < COUNT; i++) {
        char payload[32];
        (void)snprintf(payload, sizeof payload, "{\"n\":%u}", i);
        CHECK(peer_send(&in, "in", payload));
        if (i == COUNT / 2) {
            CHECK(host_stop(from.host, "p1", 1, false));
            CHECK(rig_until_state(&from, RUN_STOPPED));
            start.epoch = 2;
            CHECK_INT(rig_start(&to, &start), 0);
        }
        if (i % 64 == 0) rig_run_loop(&to, UV_RUN_NOWAIT);
    }
    CHECK(rig_until_state(&to, RUN_RUNNING));
    unsigned distinct = 0;
    while (peer_receive(&out, &message, distinct < COUNT ? TEST_TIMEOUT_MS : 150)) {
        struct text digits = text_slice(message.payload.data + 5, message.payload.length - 6);
        uint64_t n;
        CHECK_INT(text_parse_u64(digits, COUNT - 1, &n), 0);
        distinct += seen[n]++ == 0;
    }
    unsigned lost = 0, duplicates = 0;
    for (unsigned i = 0; i < COUNT; i++) {
        lost += seen[i] == 0;
        duplicates += seen[i] > 1;
    }
    CHECK_INT(lost, 0);
    CHECK(duplicates <= (strcmp(rig_client, "paho") == 0 ? PAHO_UNACKNOWLEDGED_MAX : 0));
    peer_close(&in);
    peer_close(&out);
    rig_close(&from);
    rig_close(&to);
    broker_destroy(&broker);
}

/* ---- Updates that add an unreachable broker ---- */
#define ONE_BROKER "stream Hot = Reading.from(mq, topic: \"in/#\", qos: 1).where(n > 49).to(mq, topic: \"out\")"
#define TWO_BROKERS "stream Hot = Reading.from(mq, topic: \"in/#\", qos: 1).where(n > 49).to(sink, topic: \"out\")"

static bool is_forwarded(struct peer *in, struct peer *out, const char *payload)
{
    struct peer_message message = {0};
    bool is_ok = peer_publish(in, "in/a", payload);
    while (is_ok && !text_equal(message.payload, text_of(payload))) /* Skip duplicates of earlier outputs. */
        is_ok = peer_receive(out, &message, TEST_TIMEOUT_MS);
    return is_ok;
}
TEST_EACH_CLIENT_ALWAYS(update_does_not_wait_for_its_new_broker)
{
    struct broker broker, sink;
    struct rig rig;
    struct peer in, out;
    broker_start(&broker);
    broker_start(&sink);
    broker_stop(&sink);
    rig_open_owner(&rig);
    CHECK_INT(rig_start(&rig, &(struct rig_start){.epoch = 1, .source = ONE_BROKER, .broker = &broker}), 0);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    CHECK(peer_connect(&in, &broker, "t-in") && peer_connect(&out, &broker, "t-out") && peer_subscribe(&out, "out"));
    CHECK_INT(rig_start(&rig, &(struct rig_start){.epoch = 2, .source = TWO_BROKERS, .broker = &broker, .sink = &sink}),
              0);
    /* Paho does not report why a connection failed. */
    const char *refused = strcmp(rig_client, "paho") == 0 ? "connect failure" : "connection refused";
    CHECK(rig_until_error(&rig, refused) && rig.state == RUN_STARTING && rig.epoch == 2);
    CHECK_INT(rig_start(&rig, &(struct rig_start){.epoch = 3, .source = ONE_BROKER, .broker = &broker}), 0);
    CHECK(rig_until_state(&rig, RUN_RUNNING) && rig.epoch == 3);
    CHECK(is_forwarded(&in, &out, "{\"n\":51}"));
    CHECK_INT(rig_start(&rig, &(struct rig_start){.epoch = 4, .source = TWO_BROKERS, .broker = &broker, .sink = &sink}),
              0);
    CHECK(rig_until_error(&rig, refused) && rig.state == RUN_STARTING);
    broker_restart(&sink);
    CHECK(rig_until_state(&rig, RUN_RUNNING) && rig.epoch == 4);
    peer_close(&out);
    CHECK(peer_connect(&out, &sink, "t-out") && peer_subscribe(&out, "out"));
    CHECK(is_forwarded(&in, &out, "{\"n\":53}"));
    peer_close(&in);
    peer_close(&out);
    rig_close(&rig);
    broker_destroy(&broker);
    broker_destroy(&sink);
}
TEST_EACH_CLIENT(pending_update_completes_after_both_brokers_restart)
{
    struct broker broker, sink;
    struct rig rig;
    broker_start(&broker);
    broker_start(&sink);
    broker_stop(&sink);
    rig_open_owner(&rig);
    CHECK_INT(rig_start(&rig, &(struct rig_start){.epoch = 1, .source = ONE_BROKER, .broker = &broker}), 0);
    CHECK(rig_until_state(&rig, RUN_RUNNING));
    CHECK_INT(rig_start(&rig, &(struct rig_start){.epoch = 2, .source = TWO_BROKERS, .broker = &broker, .sink = &sink}),
              0);
    CHECK(rig_until_state(&rig, RUN_STARTING));
    broker_stop(&broker);
    broker_restart(&sink);
    broker_restart(&broker);
    CHECK(rig_until_state(&rig, RUN_RUNNING) && rig.epoch == 2);
    CHECK_INT(rig_start(&rig, &(struct rig_start){.epoch = 3, .source = ONE_BROKER, .broker = &sink}), 0);
    broker_stop(&sink);
    rig_run_ms(&rig, 100);
    rig_close(&rig); /* Close the host while the update is pending or in progress. */
    broker_destroy(&broker);
    broker_destroy(&sink);
}
