/* Tests failure detection: when a worker is considered lost, and with which cause. */
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

/* A failure detector running on coordinator 1, and the replicated record of one worker. */
struct fixture {
    struct liveness l;
    struct worker worker;
};

static void fixture_init(struct fixture *s, uint32_t node, enum worker_transport transport)
{
    *s = (struct fixture){.worker = {.id = "w1", .session = 7, .coordinator = node, .transport = transport}};
    liveness_init(&s->l, &(struct liveness_options){.self = 1,
                                                    .silence_ms = 1000,
                                                    .heartbeat_timeout_ms = 15000,
                                                    .grace_ms = 3000,
                                                    .node_silence_ms = 3000,
                                                    .orphan_ms = 300});
    liveness_reset(&s->l, 100);
    liveness_opened(&s->l, "w1", 7, node, transport, 1000);
}

static const char *loss_cause(struct fixture *s, uint64_t now_ms)
{
    liveness_tick(&s->l, now_ms);
    return worker_reason_name(liveness_loss_cause(&s->l, &s->worker, now_ms));
}

TEST(local_worker_is_lost_on_close_silence_or_heartbeat_timeout)
{
    struct fixture s;
    fixture_init(&s, 1, TRANSPORT_WS);
    CHECK_STR(loss_cause(&s, 1999), "");
    CHECK_STR(loss_cause(&s, 2000), "pong_timeout");
    CHECK_INT(liveness_own_overdue(&s.l, 7, 2000), WORKER_REASON_PONG_TIMEOUT);
    for (uint64_t now_ms = 1500; now_ms < 16000; now_ms += 500) liveness_record_message(&s.l, 7, now_ms);
    CHECK_STR(loss_cause(&s, 15999), "");
    CHECK_STR(loss_cause(&s, 16000), "heartbeat_timeout");
    liveness_heartbeat(&s.l, 7, 5, 1, 16000);
    CHECK_STR(loss_cause(&s, 16500), "");
    CHECK_INT(liveness_session(&s.l, 7)->events_processed, 5);
    liveness_closed(&s.l, "w1", 7, 1, WORKER_REASON_CLOSED, 16600);
    liveness_closed(&s.l, "w1", 7, 1, WORKER_REASON_PONG_TIMEOUT, 16700);
    CHECK_STR(loss_cause(&s, 16600), "closed");
    liveness_opened(&s.l, "w1", 7, 1, TRANSPORT_WS, 16800);
    CHECK_STR(loss_cause(&s, 16800), "closed");
    liveness_free(&s.l);
}

static uint32_t fitted_timeout_ms(struct fixture *s, const struct control *c, uint32_t connections, uint64_t now_ms)
{
    liveness_fit_pings(&s->l, c, connections, now_ms);
    return liveness_timeout_ms(&s->l);
}

TEST(only_a_site_that_cannot_fail_over_has_the_longer_timeout)
{
    struct fixture s;
    struct control c = {.members_count = 1};
    struct worker second = {.id = "w2", .transport = TRANSPORT_WS};
    fixture_init(&s, 1, TRANSPORT_WS);
    map_put_cstr(&c.workers, "w1", &s.worker);
    map_put_cstr(&c.workers, "w2", &second);
    CHECK_INT(fitted_timeout_ms(&s, &c, 1, 1000), 1000);
    s.l.options.is_lone_site = true;
    CHECK_INT(fitted_timeout_ms(&s, &c, 1, 1000), 10000);
    CHECK_STR(loss_cause(&s, 10999), "");
    CHECK_STR(loss_cause(&s, 11000), "pong_timeout");

    /* A second connection shortens the timeout, and the earlier silence does not count. */
    CHECK_INT(fitted_timeout_ms(&s, &c, 2, 5000), 1000);
    second.session = 8;
    CHECK_INT(fitted_timeout_ms(&s, &c, 1, 5500), 1000);
    CHECK_STR(loss_cause(&s, 5999), "");
    CHECK_STR(loss_cause(&s, 6000), "pong_timeout");
    second.session = 0;
    CHECK_INT(fitted_timeout_ms(&s, &c, 1, 6000), 10000);
    c.members_count = 2;
    CHECK_INT(fitted_timeout_ms(&s, &c, 1, 6000), 1000);
    map_free(&c.workers);
    liveness_free(&s.l);
}

TEST(only_a_restarted_site_gives_its_previous_worker_no_grace_period)
{
    for (int is_lone_site = 0; is_lone_site < 2; is_lone_site++) {
        struct fixture s;
        struct control c = {0};
        fixture_init(&s, 1, TRANSPORT_WS);
        s.l.options.is_lone_site = is_lone_site;
        s.worker.session = 8; /* This process has never seen the session. */
        map_put_cstr(&c.workers, "w1", &s.worker);
        liveness_sync(&s.l, &c, 1000);
        CHECK_STR(loss_cause(&s, 1000), is_lone_site ? "coordinator_gone" : "");
        map_free(&c.workers);
        liveness_free(&s.l);
    }
}

TEST(rest_worker_is_lost_only_on_heartbeat_timeout)
{
    struct fixture s;
    fixture_init(&s, 1, TRANSPORT_REST);
    CHECK_STR(loss_cause(&s, 15999), "");
    CHECK_STR(loss_cause(&s, 16000), "heartbeat_timeout");
    liveness_free(&s.l);
}

TEST(process_exit_notice_is_overridden_by_an_open_socket_or_a_heartbeat)
{
    struct fixture s;
    fixture_init(&s, 2, TRANSPORT_REST);
    liveness_process_gone(&s.l, 7, 1500);
    CHECK_STR(loss_cause(&s, 1500), "closed");
    liveness_heartbeat(&s.l, 7, 5, 1, 1600);
    CHECK_STR(loss_cause(&s, 1600), "");
    liveness_free(&s.l);
    fixture_init(&s, 2, TRANSPORT_WS);
    liveness_process_gone(&s.l, 7, 1500);
    CHECK_STR(loss_cause(&s, 1500), "");
    liveness_node_gone(&s.l, 2, 1600);
    CHECK_STR(loss_cause(&s, 1600), "closed");
    liveness_free(&s.l);
}

TEST(failed_probe_ends_the_grace_period_only_while_the_coordinator_is_lost)
{
    struct fixture s;
    fixture_init(&s, 2, TRANSPORT_WS);
    liveness_node_contact(&s.l, 2, 1400);
    liveness_probe_failed(&s.l, 7, 1500);
    CHECK_STR(loss_cause(&s, 1500), "");
    liveness_node_contact(&s.l, 2, 1600);
    liveness_node_gone(&s.l, 2, 1650);
    CHECK_STR(loss_cause(&s, 1650), ""); /* The failure predates the last sign of life. */
    liveness_probe_failed(&s.l, 7, 1660);
    CHECK_STR(loss_cause(&s, 1660), "coordinator_gone");
    liveness_reset(&s.l, 1700);
    CHECK_STR(loss_cause(&s, 1700), "coordinator_gone"); /* A new leader uses the earlier result. */
    CHECK_STR(loss_cause(&s, 2660), ""); /* The result has expired. */
    liveness_free(&s.l);
}

TEST(worker_of_a_silent_coordinator_is_probed_until_its_ping_timeout)
{
    struct fixture s;
    fixture_init(&s, 2, TRANSPORT_WS);
    liveness_node_contact(&s.l, 2, 2000);
    CHECK(!liveness_needs_probe(&s.l, 7, 50, 2299));
    CHECK(liveness_needs_probe(&s.l, 7, 50, 2300));
    CHECK_INT(liveness_begin_probe(&s.l, 7, 2300), 700);
    CHECK(!liveness_needs_probe(&s.l, 7, 50, 2349));
    CHECK_INT(liveness_begin_probe(&s.l, 7, 3100), 250);
    liveness_free(&s.l);
}

TEST(restarted_coordinator_is_no_sign_of_life_for_its_previous_sessions)
{
    struct fixture s;
    fixture_init(&s, 2, TRANSPORT_WS);
    liveness_node_contact(&s.l, 2, 1400);
    liveness_node_gone(&s.l, 2, 1450);
    liveness_node_contact(&s.l, 2, 1900);
    liveness_node_heard(&s.l, 2, NULL, 0, 1950);
    CHECK_INT(liveness_silent_ms(&s.l, 7, 2000), 600);
    CHECK(liveness_needs_probe(&s.l, 7, 50, 2000));
    liveness_free(&s.l);
}

TEST(closing_an_older_session_is_ignored)
{
    struct fixture s;
    fixture_init(&s, 1, TRANSPORT_WS);
    liveness_closed(&s.l, "w1", 6, 2, WORKER_REASON_CLOSED, 1100);
    CHECK_STR(loss_cause(&s, 1200), "");
    s.worker.session = 6;
    CHECK_STR(loss_cause(&s, 1200), "closed");
    liveness_free(&s.l);
}

TEST(released_worker_has_a_grace_period_to_reconnect)
{
    struct fixture s;
    fixture_init(&s, 1, TRANSPORT_WS);
    liveness_released(&s.l, 7, 1500);
    liveness_released(&s.l, 7, 1600);
    CHECK_INT(liveness_own_overdue(&s.l, 7, 2500), WORKER_REASON_NONE);
    CHECK_STR(loss_cause(&s, 4499), "");
    CHECK_STR(loss_cause(&s, 4500), "coordinator_gone");
    s.worker.session = 8; /* The worker has reconnected to coordinator 2. */
    liveness_opened(&s.l, "w1", 8, 2, TRANSPORT_WS, 4500);
    CHECK_STR(loss_cause(&s, 4500), "");
    liveness_free(&s.l);
}

TEST(releasing_a_closed_session_has_no_effect)
{
    struct fixture s;
    fixture_init(&s, 1, TRANSPORT_WS);
    liveness_closed(&s.l, "w1", 7, 1, WORKER_REASON_CLOSED, 1100);
    liveness_released(&s.l, 7, 1200);
    CHECK_STR(loss_cause(&s, 1200), "closed");
    liveness_free(&s.l);
}

static void gossip(struct fixture *s, uint32_t node, bool with_session, uint64_t heartbeat_age_ms, uint64_t now_ms)
{
    struct liveness_claim claim = {.worker_id = "w1",
                                   .session = 7,
                                   .transport = TRANSPORT_WS,
                                   .heartbeat_age_ms = heartbeat_age_ms,
                                   .events_processed = 3};
    liveness_node_heard(&s->l, node, &claim, with_session, now_ms);
}

TEST(grace_period_starts_when_a_coordinator_failure_is_detected)
{
    struct fixture s;
    fixture_init(&s, 2, TRANSPORT_WS);
    gossip(&s, 2, true, 0, 2000);
    CHECK_STR(loss_cause(&s, 4999), "");
    CHECK(!liveness_node_is_gone(&s.l, 2));
    CHECK_STR(loss_cause(&s, 5000), "");
    CHECK(liveness_node_is_gone(&s.l, 2));
    CHECK_STR(loss_cause(&s, 7999), "");
    CHECK_STR(loss_cause(&s, 8000), "coordinator_gone");
    gossip(&s, 2, true, 0, 8100);
    CHECK_STR(loss_cause(&s, 8100), "");
    liveness_node_gone(&s.l, 2, 8200);
    CHECK_STR(loss_cause(&s, 11199), "");
    CHECK_STR(loss_cause(&s, 11200), "coordinator_gone");
    liveness_free(&s.l);
}

TEST(grace_period_restarts_when_this_node_is_elected)
{
    struct fixture s;
    fixture_init(&s, 2, TRANSPORT_WS);
    liveness_node_gone(&s.l, 2, 2000);
    liveness_reset(&s.l, 9000);
    CHECK_STR(loss_cause(&s, 11999), "");
    CHECK_STR(loss_cause(&s, 12000), "coordinator_gone");
    liveness_free(&s.l);
}

TEST(rest_workers_of_a_failed_coordinator_use_the_heartbeat_timeout)
{
    struct fixture s;
    fixture_init(&s, 2, TRANSPORT_REST);
    liveness_node_gone(&s.l, 2, 2000);
    CHECK_STR(loss_cause(&s, 16999), "");
    CHECK_STR(loss_cause(&s, 17000), "coordinator_gone");
    liveness_free(&s.l);
}

TEST(sessions_that_a_restarted_coordinator_no_longer_reports_expire)
{
    struct fixture s;
    fixture_init(&s, 2, TRANSPORT_WS);
    gossip(&s, 2, true, 0, 2000);
    gossip(&s, 2, false, 0, 2500);
    CHECK_STR(loss_cause(&s, 5499), "");
    gossip(&s, 2, false, 0, 5000);
    CHECK_STR(loss_cause(&s, 5500), "coordinator_gone");
    liveness_free(&s.l);
}

TEST(unclaimed_session_has_a_grace_period_and_is_confirmed_by_gossip)
{
    struct world w;
    struct fixture s;
    world_init(&w);
    fixture_init(&s, 2, TRANSPORT_WS);
    CHECK_INT(world_join(&w, "w9", 1), 0);
    control_worker(w.control, "w9")->coordinator = 3;
    s.worker = *control_worker(w.control, "w9");
    CHECK_STR(loss_cause(&s, 99999), "");
    liveness_sync(&s.l, w.control, 20000);
    CHECK_STR(loss_cause(&s, 22999), "");
    CHECK_STR(loss_cause(&s, 23000), "coordinator_gone");
    struct liveness_claim claim = {.worker_id = "w9", .session = s.worker.session, .transport = TRANSPORT_WS};
    liveness_node_heard(&s.l, 3, &claim, 1, 23000);
    CHECK_STR(loss_cause(&s, 23000), "");
    CHECK_INT(s.l.sessions.count, 2);
    liveness_closed(&s.l, "w1", 7, 2, WORKER_REASON_CLOSED, 23000);
    liveness_sync(&s.l, w.control, 82999);
    CHECK_INT(s.l.sessions.count, 2);
    liveness_sync(&s.l, w.control, 83000);
    CHECK_INT(s.l.sessions.count, 1);
    liveness_free(&s.l);
    world_free(&w);
}

TEST(remote_worker_is_lost_on_heartbeat_timeout_without_a_close_notice)
{
    struct fixture s;
    fixture_init(&s, 2, TRANSPORT_WS);
    for (uint64_t now_ms = 2000; now_ms <= 30000; now_ms += 1000) gossip(&s, 2, true, now_ms - 2000, now_ms);
    CHECK_STR(loss_cause(&s, 19999), "");
    CHECK_STR(loss_cause(&s, 20000), "heartbeat_timeout");
    liveness_free(&s.l);
}

TEST(sessions_of_a_failed_coordinator_are_pruned)
{
    struct world w;
    struct fixture s;
    world_init(&w);
    fixture_init(&s, 2, TRANSPORT_WS);
    gossip(&s, 2, true, 0, 2000);
    liveness_sync(&s.l, w.control, 90000);
    CHECK_INT(s.l.sessions.count, 1);
    liveness_node_gone(&s.l, 2, 90000);
    liveness_sync(&s.l, w.control, 90001);
    CHECK_INT(s.l.sessions.count, 0);
    liveness_free(&s.l);
    world_free(&w);
}

/* The coordinator stalls from 1500 ms to 5000 ms. It reads the worker's queued messages only after the next poll. */
TEST(coordinator_stall_does_not_mark_workers_as_lost)
{
    struct fixture s;
    fixture_init(&s, 1, TRANSPORT_WS);
    liveness_poll(&s.l, 1480);
    liveness_poll(&s.l, 1500);
    liveness_poll(&s.l, 5000);
    CHECK_STR(loss_cause(&s, 5000), "");
    CHECK_INT(liveness_own_overdue(&s.l, 7, 5000), WORKER_REASON_NONE);
    liveness_record_message(&s.l, 7, 5001);
    liveness_poll(&s.l, 5020);
    CHECK_STR(loss_cause(&s, 5020), "");
    liveness_poll(&s.l, 6001);
    CHECK_STR(loss_cause(&s, 6001), "");
    liveness_poll(&s.l, 6020);
    CHECK_STR(loss_cause(&s, 6020), "pong_timeout");
    liveness_free(&s.l);
}
