/* Tests how the session connects, detects dead connections and switches between coordinators. */
#include "tests/unit/worker/agent/session_run.h"

static struct run *connected(const char *urls)
{
    struct run *run = run_new(urls);
    run_ack(run, 1);
    run_clear(run);
    return run;
}

TEST(session_connects_to_the_home_coordinator_and_identifies)
{
    struct run *run = run_new("http://c1/ http://c2");
    CHECK_TRACE(run, "[0] dial 1 http://c1\n");
    run_opened(run, 1);
    CHECK_TRACE(run, "[0] send 1 Identify 100\n");
    run->now_ms = 3;
    run_frame(run, 1, ACK);
    CHECK_TRACE(run, "[3] log-registered http://c1\n[3] log-identified http://c1\n[3] link-up\n");
    struct session_view view = session_get_view(run->session);
    CHECK_INT(view.transport, SESSION_TRANSPORT_WS);
    CHECK_STR(view.coordinator, "http://c1");
    CHECK_INT(view.switches, 0);
    CHECK(!view.has_desired);
    run_free(run);
}

TEST(session_tries_all_coordinators_then_backs_off_up_to_one_second)
{
    struct run *run = run_new("http://c1 http://c2");
    run_closed(run, 1, 1006, 0);
    run_closed(run, 2, 1006, 0);
    CHECK_TRACE(run, "[0] dial 1 http://c1\n[0] dial 2 http://c2\n[0] log-unreachable (no coordinator responds)\n");
    uint64_t waits_max[] = {200, 400, 800, 1000, 1000};
    uint32_t link = 2;
    for (size_t i = 0; i < ARRAY_COUNT(waits_max); i++) {
        uint64_t wait_ms = session_wakeup_ms(run->session) - run->now_ms;
        CHECK(wait_ms >= waits_max[i] / 2 && wait_ms <= waits_max[i]);
        run_until_ms(run, run->now_ms + wait_ms);
        run_closed(run, ++link, 1006, 0);
        if (i + 1 < ARRAY_COUNT(waits_max)) run_closed(run, ++link, 1006, 0);
    }
    run_free(run);
}

TEST(leaderless_coordinators_are_retried_without_rest_fallback)
{
    struct run *run = run_new("http://c1 http://c2");
    run_closed(run, 1, 1006, 421);
    run_closed(run, 2, 1006, 0);
    CHECK_TRACE(
        run,
        "[0] dial 1 http://c1\n[0] dial 2 http://c2\n[0] log-unreachable (no reachable coordinator has a leader)\n");
    for (uint32_t link = 3; link < 20; link += 2) {
        run_until_ms(run, session_wakeup_ms(run->session));
        run_closed(run, link, 1006, 421);
        run_closed(run, link + 1, 1006, 0);
    }
    CHECK(strstr(text_builder_cstr(&run->trace), "register") == NULL);
    run_free(run);
}

TEST(session_sends_periodic_heartbeats_and_pings_when_idle)
{
    struct run *run = connected("http://c1");
    for (uint64_t ms = 200; ms <= 1400; ms += 200) {
        run_until_ms(run, ms);
        run_frame(run, 1, "{\"type\":\"HeartbeatAck\"}");
    }
    CHECK_TRACE(
        run,
        "[250] send 1 Ping\n[500] send 1 Ping\n[750] send 1 Ping\n[1000] send 1 Heartbeat 0\n[1250] send 1 Ping\n");
    run_frame(run, 1, "{\"type\":\"Ping\"}");
    CHECK_TRACE(run, "[1400] send 1 Pong\n");
    run_free(run);
}

TEST(connection_closes_after_four_silent_ping_intervals)
{
    struct run *run = connected("http://c1 http://c2");
    run_until_ms(run, 100);
    run_event(run, (struct session_event){.kind = SESSION_NOISE, .link = 1});
    run_until_ms(run, 1100);
    CHECK_TRACE(run,
                "[250] send 1 Ping\n[500] send 1 Ping\n[750] send 1 Ping\n[1000] send 1 Heartbeat 0\n"
                "[1100] close 1 4003 (silent)\n[1100] log-disconnected http://c1 (silent)\n[1100] dial 2 http://c2\n");
    run_free(run);
}

TEST(ping_factor_of_the_last_identify_ack_scales_the_pings_and_the_timeout)
{
    static const char slow[] = "{\"type\":\"IdentifyAck\",\"heartbeat_interval_secs\":1,\"ping_factor\":10,"
                               "\"coordinators\":[],\"desired_index\":5,\"cluster_id\":\"k\"}";
    struct run *run = connected("http://c1 http://c2");
    run_frame(run, 1, slow);
    run_until_ms(run, 2600);
    CHECK_TRACE(run, "[1000] send 1 Heartbeat 0\n[2000] send 1 Heartbeat 0\n");
    run_frame(run, 1, ACK);
    run_until_ms(run, 3600);
    CHECK_TRACE(run, "[2600] send 1 Ping\n[2850] send 1 Ping\n[3000] send 1 Heartbeat 0\n[3250] send 1 Ping\n"
                     "[3500] send 1 Ping\n[3600] close 1 4003 (silent)\n[3600] log-disconnected http://c1 (silent)\n"
                     "[3600] dial 2 http://c2\n");
    run_free(run);
}

TEST(session_reconnects_to_discovered_coordinators_in_order)
{
    struct run *run = connected("http://c1");
    run->now_ms = 10;
    run_closed(run, 1, 1006, 0);
    run_closed(run, 2, 1006, 0);
    run_ack(run, 3);
    CHECK_TRACE(run,
                "[10] log-disconnected http://c1 (connection closed)\n[10] dial 2 http://c2\n[10] dial 3 http://c3\n"
                "[10] send 3 Identify 100\n[10] log-identified http://c3\n");
    CHECK_INT(session_get_view(run->session).switches, 1);
    run_free(run);
}

TEST(link_is_down_only_after_all_coordinators_fail)
{
    struct run *run = connected("http://c1 http://c2 http://c3");
    run_closed(run, 1, 1001, 0);
    run_closed(run, 2, 1006, 0);
    run_closed(run, 3, 1006, 0);
    run_clear(run);
    run_closed(run, 4, 1006, 0);
    CHECK_TRACE(run, "[0] log-unreachable (no coordinator responds)\n[0] link-down\n");
    CHECK_INT(session_get_view(run->session).transport, SESSION_TRANSPORT_NONE);
    run_free(run);
}

/* Returns a session that runs "p" through link 2, and whose link 3 to the home coordinator is acknowledged. */
static struct run *returning_home(void)
{
    struct run *run = connected("http://c1");
    struct run_report report = {.pipeline_id = "p", .epoch = 1, .state = RUN_RUNNING, .sessions = "the sessions"};
    run_closed(run, 1, 1006, 0);
    run_ack(run, 2);
    run_frame(run, 2, DESIRED("5", ASSIGNMENT("p", "1")));
    run_event(run, (struct session_event){.kind = SESSION_INSTANCE, .report = &report});
    run_event(run, (struct session_event){.kind = SESSION_PROBED, .http_status = 200});
    run_ack(run, 3);
    run_clear(run);
    return run;
}

TEST(a_report_stays_intact_if_the_same_step_starts_a_new_epoch)
{
    struct run *run = returning_home();
    run_frame(run, 3, DESIRED("6", ASSIGNMENT("p", "2")));
    CHECK_INT(run->effects.count, 4);
    CHECK_INT(run->effects.items[2].frame.kind, WS_FRAME_REPORT);
    CHECK_STR(run->effects.items[2].frame.report.sessions, "the sessions");
    CHECK_INT(run->effects.items[3].kind, SESSION_EFFECT_RUN);
    run_free(run);
}

TEST(a_logged_url_stays_intact_if_the_same_step_closes_its_link)
{
    struct run *run = returning_home();
    run_event(run, (struct session_event){.kind = SESSION_STOP});
    run->now_ms = 3000;
    run_closed(run, 2, 1006, 0);
    CHECK_INT(run->effects.items[0].kind, SESSION_EFFECT_LOG_IDENTIFIED);
    CHECK_STR(run->effects.items[0].url, "http://c1");
    CHECK_INT(run->effects.items[run->effects.count - 1].kind, SESSION_EFFECT_EXIT);
    run_free(run);
}

TEST(session_returns_home_before_closing_the_old_socket)
{
    struct run *run = connected("http://c1");
    run_closed(run, 1, 1006, 0);
    run_ack(run, 2);
    run_clear(run);
    for (uint64_t ms = 200; ms <= 5000; ms += 200) {
        run_until_ms(run, ms);
        run_frame(run, 2, "{\"type\":\"Pong\"}");
    }
    run_clear(run);
    run->now_ms = 5001;
    run_event(run, (struct session_event){.kind = SESSION_PROBED, .http_status = 503});
    CHECK_TRACE(run, "");
    for (uint64_t ms = 5200; ms <= 10000; ms += 200) {
        run_until_ms(run, ms);
        run_frame(run, 2, "{\"type\":\"Pong\"}");
    }
    run_clear(run);
    run_event(run, (struct session_event){.kind = SESSION_PROBED, .http_status = 200});
    run_opened(run, 3);
    run_frame(run, 3, ACK);
    CHECK_TRACE(run, "[10000] dial 3 http://c1\n[10000] send 3 Identify 100\n");
    CHECK_STR(session_get_view(run->session).coordinator, "http://c2");
    run->now_ms = 10020;
    run_frame(run, 3, DESIRED("5", ASSIGNMENT("p", "1")));
    CHECK_TRACE(
        run,
        "[10020] close 2 1001 (switched to the home coordinator)\n[10020] log-identified http://c1\n[10020] run p 1\n");
    run_closed(run, 2, 4001, 0);
    CHECK_TRACE(run, "");
    CHECK_STR(session_get_view(run->session).coordinator, "http://c1");
    run_free(run);
}

TEST(return_home_is_abandoned_if_home_goes_silent)
{
    struct run *run = connected("http://c1");
    run_closed(run, 1, 1006, 0);
    run_ack(run, 2);
    run_event(run, (struct session_event){.kind = SESSION_PROBED, .http_status = 200});
    run_ack(run, 3);
    run_clear(run);
    for (uint64_t ms = 200; ms <= 1600; ms += 200) {
        run_until_ms(run, ms);
        run_frame(run, 2, "{\"type\":\"Pong\"}");
    }
    CHECK(strstr(text_builder_cstr(&run->trace), "[1500] close 3 4003 (silent)\n") != NULL);
    CHECK_STR(session_get_view(run->session).coordinator, "http://c2");
    run_free(run);
}

/* Keeps `link` alive, and returns the time of the next probe of the home coordinator. */
static uint64_t next_probe_ms(struct run *run, uint32_t link)
{
    do {
        run_clear(run);
        run_until_ms(run, run->now_ms + 100);
        run_frame(run, link, "{\"type\":\"Pong\"}");
    } while (strstr(text_builder_cstr(&run->trace), "probe") == NULL && run->now_ms < 100000);
    return run->now_ms;
}

TEST(home_is_avoided_for_a_minute_only_if_its_disk_stalled)
{
    static const struct {
        unsigned code;
        uint64_t probe_ms;
    } cases[] = {{1001, 5000}, {1006, 5000}, {4004, 60000}};
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct run *run = connected("http://c1 http://c2");
        run_closed(run, 1, cases[i].code, 0);
        run_ack(run, 2);
        CHECK_INT(next_probe_ms(run, 2), cases[i].probe_ms);
        run_free(run);
    }
}

TEST(home_is_not_avoided_if_another_coordinator_stalls)
{
    struct run *run = connected("http://c1 http://c2 http://c3");
    run_closed(run, 1, 1006, 0);
    run_ack(run, 2);
    run_closed(run, 2, 4004, 0);
    run_ack(run, 3);
    CHECK_INT(next_probe_ms(run, 3), 5000);
    run_free(run);
}

TEST(home_is_avoided_if_it_was_too_slow_to_accept_the_worker)
{
    struct run *run = connected("http://c1");
    run_closed(run, 1, 1006, 0);
    run_ack(run, 2);
    run_event(run, (struct session_event){.kind = SESSION_PROBED, .http_status = 200});
    run_ack(run, 3);
    CHECK_INT(next_probe_ms(run, 2), 61500);
    run_free(run);
}

TEST(avoided_home_is_tried_after_the_other_coordinators)
{
    struct run *run = connected("http://c1 http://c2");
    run_closed(run, 1, 4004, 0);
    run_closed(run, 2, 1006, 0);
    run_ack(run, 3);
    run_clear(run);
    for (uint32_t link = 3; link <= 5; link++) run_closed(run, link, 1006, 0);
    CHECK_TRACE(run, "[0] log-disconnected http://c3 (connection closed)\n"
                     "[0] dial 4 http://c2\n[0] dial 5 http://c3\n[0] dial 6 http://c1\n");
    run_free(run);
}

TEST(superseded_error_during_the_return_home_is_harmless)
{
    struct run *run = connected("http://c1");
    run_closed(run, 1, 1006, 0);
    run_ack(run, 2);
    run_event(run, (struct session_event){.kind = SESSION_PROBED, .http_status = 200});
    run_ack(run, 3);
    run_clear(run);
    run_frame(run, 2, "{\"type\":\"Error\",\"message\":\"newer\",\"code\":\"superseded\"}");
    run_frame(run, 2, "{\"type\":\"Bye\",\"code\":4001,\"message\":\"newer\"}");
    CHECK_TRACE(run, "[0] close 2 1006\n[0] log-identified http://c1\n");
    run_free(run);
}

TEST(return_home_continues_if_the_old_connection_closes)
{
    struct run *run = connected("http://c1");
    run_closed(run, 1, 1006, 0);
    run_ack(run, 2);
    run_event(run, (struct session_event){.kind = SESSION_PROBED, .http_status = 200});
    run_opened(run, 3);
    run_clear(run);
    run_closed(run, 2, 4001, 0);
    run_frame(run, 3, ACK);
    CHECK_TRACE(run, "[0] log-disconnected http://c2 (connection closed)\n[0] log-identified http://c1\n");
    run_free(run);
}

TEST(identify_timeout_moves_to_the_next_coordinator)
{
    struct run *run = run_new("http://c1 http://c2");
    run_opened(run, 1);
    run_clear(run);
    run_until_ms(run, 1500);
    CHECK_TRACE(run, "[1500] close 1 4003 (silent)\n[1500] dial 2 http://c2\n");
    run_free(run);
}

TEST(bye_message_closes_the_connection)
{
    struct run *run = connected("http://c1 http://c2");
    run_frame(run, 1, "{\"type\":\"Bye\",\"code\":1001,\"message\":\"going away\"}");
    CHECK_TRACE(run, "[0] close 1 1006\n[0] log-disconnected http://c1 (going away)\n[0] dial 2 http://c2\n");
    run_closed(run, 1, 1001, 0);
    CHECK_TRACE(run, "");
    run_free(run);
}

TEST(stale_incarnation_is_raised_on_first_identify)
{
    struct run *run = run_new("http://c1");
    run_opened(run, 1);
    run_clear(run);
    run_frame(run, 1, "{\"type\":\"Error\",\"message\":\"old\",\"code\":\"stale_incarnation\",\"incarnation\":500}");
    CHECK_TRACE(run, "[0] send 1 Identify 501\n");
    CHECK_INT(session_get_view(run->session).incarnation, 501);
    run_free(run);
}

TEST(stale_incarnation_is_raised_after_identify_ack)
{
    struct run *run = connected("http://c1");
    run_frame(run, 1, "{\"type\":\"Error\",\"message\":\"old\",\"code\":\"stale_incarnation\",\"incarnation\":500}");
    run_frame(run, 1, "{\"type\":\"Bye\",\"code\":4001,\"message\":\"old\"}");
    CHECK_TRACE(
        run, "[0] send 1 Identify 501\n[0] close 1 1006\n[0] log-disconnected http://c1 (old)\n[0] dial 2 http://c2\n");
    run_opened(run, 2);
    CHECK_TRACE(run, "[0] send 2 Identify 501\n");
    run_free(run);
}

TEST(superseded_worker_stops_pipelines_and_exits_with_status_5)
{
    struct run *run = connected("http://c1");
    run_frame(run, 1, DESIRED("5", ASSIGNMENT("p", "1")));
    run_closed(run, 1, 4001, 0);
    run_opened(run, 2);
    run_clear(run);
    run_frame(run, 2, "{\"type\":\"Error\",\"message\":\"old\",\"code\":\"stale_incarnation\",\"incarnation\":500}");
    CHECK_TRACE(run, "[0] log-superseded http://c1 (another process is running with this worker id)\n[0] end p 1\n");
    run_instance(run, "p", 1, RUN_STOPPED, false);
    CHECK_TRACE(run, "[0] close 2 1001 (going away)\n[0] exit 5\n");
    CHECK(session_wakeup_ms(run->session) == UINT64_MAX);
    run_free(run);
}

TEST(deleted_worker_stops_pipelines_and_exits_with_status_5)
{
    struct run *run = connected("http://c1");
    run_frame(run, 1, DESIRED("5", ASSIGNMENT("p", "1")));
    run_clear(run);
    run_closed(run, 1, 4002, 0);
    CHECK_TRACE(run, "[0] log-superseded http://c1 (this worker was deleted from the cluster)\n[0] end p 1\n");
    run_until_ms(run, 3000);
    CHECK_TRACE(run, "[3000] exit 5\n");
    run_free(run);
}

TEST(shutdown_reports_stopped_pipelines_before_closing)
{
    struct run *run = connected("http://c1");
    run_frame(run, 1, DESIRED("5", ASSIGNMENT("p", "1") "," ASSIGNMENT("q", "2")));
    run_clear(run);
    run_event(run, (struct session_event){.kind = SESSION_STOP});
    CHECK_TRACE(run, "[0] end p 1\n[0] end q 2\n");
    run_instance(run, "q", 2, RUN_STOPPED, false);
    run_frame(run, 1, ASSIGN("6", ASSIGNMENT("r", "1")));
    run_instance(run, "p", 1, RUN_STOPPED, false);
    CHECK_TRACE(
        run, "[0] send 1 Report q 2 stopped\n[0] send 1 Report p 1 stopped\n[0] close 1 1001 (going away)\n[0] exit\n");
    run_free(run);
}

TEST(rejected_api_key_is_logged_and_retried)
{
    struct run *run = run_new("http://c1");
    run_clear(run);
    run_closed(run, 1, 1006, 401);
    CHECK_TRACE(run,
                "[0] log-refused http://c1 (the coordinator does not accept the API key; set a valid --api-key)\n");
    run_until_ms(run, 200);
    CHECK(strstr(text_builder_cstr(&run->trace), "dial 2 http://c1") != NULL);
    run_free(run);
}

TEST(immediate_heartbeat_restarts_the_heartbeat_interval)
{
    struct run *run = run_new("http://c1 http://c2");
    run_ack(run, 1);
    run_until_ms(run, 200);
    run_clear(run);
    run_event(run, (struct session_event){.kind = SESSION_PULSE});
    CHECK_TRACE(run, "[200] send 1 Heartbeat 0\n");
    for (uint64_t at_ms = 400; at_ms <= 1000; at_ms += 200) {
        run_until_ms(run, at_ms);
        run_frame(run, 1, "{\"type\":\"Pong\"}");
    }
    CHECK(strstr(text_builder_cstr(&run->trace), "Heartbeat") == NULL);
    run_until_ms(run, 1200);
    CHECK(strstr(text_builder_cstr(&run->trace), "[1200] send 1 Heartbeat 0\n") != NULL);
    run_free(run);
}
