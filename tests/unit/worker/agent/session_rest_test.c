/* Tests the session's fallback to REST and its return to WebSocket. */
#include "tests/unit/worker/agent/session_run.h"

#include <stdlib.h>

static void respond_to_register(struct run *run, unsigned status, const char *code, uint64_t incarnation)
{
    static const char *const urls[] = {"http://c1"};
    struct wire_welcome welcome = {.heartbeat_interval_ms = 1000,
                                   .coordinators = urls,
                                   .coordinators_count = 1,
                                   .desired_index = 5,
                                   .cluster_id = "k"};
    run_event(run, (struct session_event){.kind = SESSION_REGISTERED,
                                          .http_status = status,
                                          .error_code = code,
                                          .incarnation = incarnation,
                                          .welcome = status == 201 ? &welcome : NULL});
}

static void respond_to_heartbeat(struct run *run, unsigned status, const struct wire_desired *desired)
{
    struct wire_heartbeat_response response = {.desired_index = 5, .has_desired = desired != NULL};
    if (desired != NULL) response.desired = *desired;
    run_event(run,
              (struct session_event){.kind = SESSION_HEARTBEAT_ANSWERED, .http_status = status, .response = &response});
}

static struct run *connected_over_rest(void)
{
    struct run *run = run_new("http://c1");
    run_closed(run, 1, 1006, 404);
    respond_to_register(run, 201, NULL, 0);
    run_clear(run);
    return run;
}

TEST(a_refused_upgrade_falls_back_to_rest)
{
    struct run *run = run_new("http://c1");
    run_closed(run, 1, 1006, 404);
    CHECK_TRACE(run, "[0] dial 1 http://c1\n[0] log-unreachable (no coordinator accepts a WebSocket connection)\n[0] "
                     "register http://c1 Identify 100\n");
    respond_to_register(run, 201, NULL, 0);
    CHECK_TRACE(run, "[0] log-registered http://c1\n[0] link-up\n");
    CHECK_INT(session_get_view(run->session).transport, SESSION_TRANSPORT_REST);
    run_until_ms(run, 0);
    CHECK_TRACE(run, "[0] heartbeat http://c1 Heartbeat 0\n");
    run_free(run);
}

TEST(assignment_from_a_heartbeat_response_is_started_and_reported)
{
    struct run *run = connected_over_rest();
    run_until_ms(run, 0);
    struct run_assignment assignment = {.pipeline_id = "p", .group = "g", .name = "p", .epoch = 3};
    respond_to_heartbeat(run, 200,
                         &(struct wire_desired){.index = 5, .assignments = &assignment, .assignments_count = 1});
    run_clear(run);
    run->now_ms = 40;
    run_instance(run, "p", 3, RUN_RUNNING, false);
    run_until_ms(run, 900);
    CHECK_TRACE(run, "[40] heartbeat http://c1 Heartbeat 5 p:3:running\n");
    respond_to_heartbeat(run, 200, NULL);
    run_until_ms(run, 2000);
    CHECK_TRACE(run, "[1000] dial 2 http://c1\n[1040] heartbeat http://c1 Heartbeat 5 p:3:running\n");
    run_free(run);
}

TEST(websocket_is_retried_with_backoff_and_replaces_rest)
{
    static const uint64_t expected[] = {1000, 3000, 7000, 11000, 15000};
    struct run *run = connected_over_rest();
    uint32_t link = 2;
    for (size_t i = 0; i < ARRAY_COUNT(expected); i++) {
        while (run->now_ms < expected[i]) {
            run_clear(run);
            run_until_ms(run, run->now_ms + 500);
            respond_to_heartbeat(run, 200, NULL);
        }
        CHECK(strstr(text_builder_cstr(&run->trace), "dial ") != NULL);
        if (i + 1 < ARRAY_COUNT(expected)) run_closed(run, link++, 1006, 404);
    }
    run_clear(run);
    run_ack(run, link);
    CHECK_TRACE(run, "[15000] send 6 Identify 100\n[15000] log-identified http://c1\n");
    CHECK_INT(session_get_view(run->session).transport, SESSION_TRANSPORT_WS);
    run_free(run);
}

TEST(rest_registers_again_on_404_and_reconnects_on_failure)
{
    struct run *run = connected_over_rest();
    run_until_ms(run, 0);
    run_clear(run);
    respond_to_heartbeat(run, 404, NULL);
    CHECK_TRACE(run, "[0] register http://c1 Identify 100\n");
    respond_to_register(run, 0, NULL, 0);
    CHECK_TRACE(run, "[0] dial 2 http://c1\n");
    run_free(run);
    run = connected_over_rest();
    run_until_ms(run, 0);
    run_clear(run);
    respond_to_heartbeat(run, 0, NULL);
    CHECK_TRACE(run, "[0] log-disconnected http://c1 (heartbeat failed)\n[0] dial 2 http://c1\n");
    run_free(run);
}

TEST(deleted_or_superseded_rest_worker_exits_with_status_5)
{
    struct run *run = connected_over_rest();
    run_until_ms(run, 0);
    run_clear(run);
    respond_to_heartbeat(run, 410, NULL);
    CHECK_TRACE(run, "[0] log-superseded http://c1 (this worker was deleted from the cluster)\n[0] exit 5\n");
    run_free(run);
    run = connected_over_rest();
    run_until_ms(run, 0);
    run_clear(run);
    respond_to_heartbeat(run, 409, NULL);
    CHECK_TRACE(run, "[0] log-superseded http://c1 (another process is running with this worker id)\n[0] exit 5\n");
    run_free(run);
}

TEST(stale_incarnation_is_raised_over_rest)
{
    struct run *run = run_new("http://c1");
    run_closed(run, 1, 1006, 404);
    run_clear(run);
    respond_to_register(run, 409, "stale_incarnation", 900);
    CHECK_TRACE(run, "[0] register http://c1 Identify 901\n");
    run_free(run);
}

TEST(rest_is_tried_after_five_rounds_of_connection_failures)
{
    struct run *run = run_new("http://c1");
    for (uint32_t link = 1; link <= 4; link++) {
        run_closed(run, link, 1006, 0);
        run_until_ms(run, session_wakeup_ms(run->session));
    }
    CHECK(strstr(text_builder_cstr(&run->trace), "register") == NULL);
    run_closed(run, 5, 1006, 0);
    CHECK(strstr(text_builder_cstr(&run->trace), "register http://c1 Identify 100") != NULL);
    run_free(run);
}

#define INSTANCE_COUNT 2000u

static void mark_reported(const struct run *run, bool reported[INSTANCE_COUNT])
{
    for (uint32_t i = 0; i < run->effects.count; i++) {
        const struct session_effect *effect = &run->effects.items[i];
        if (effect->kind != SESSION_EFFECT_HEARTBEAT) continue;
        CHECK(effect->frame.heartbeat.running_count < 130);
        for (uint32_t n = 0; n < effect->frame.heartbeat.running_count; n++)
            reported[strtoul(effect->frame.heartbeat.running[n].pipeline_id + 1, NULL, 10)] = true;
    }
}

/* The error messages of the 2,000 instances total 8 MB, which is too much for one heartbeat. */
TEST(many_instances_are_reported_across_several_heartbeats)
{
    struct run *run = connected_over_rest();
    struct run_assignment assignments[INSTANCE_COUNT];
    char ids[INSTANCE_COUNT][8], error[4000];
    bool reported[INSTANCE_COUNT] = {false};
    memset(error, 'e', sizeof error - 1);
    error[sizeof error - 1] = '\0';
    for (uint32_t i = 0; i < INSTANCE_COUNT; i++) {
        snprintf(ids[i], sizeof ids[i], "p%u", i);
        assignments[i] = (struct run_assignment){.pipeline_id = ids[i], .group = "g", .name = "p", .epoch = 1};
    }
    respond_to_heartbeat(
        run, 200, &(struct wire_desired){.index = 5, .assignments = assignments, .assignments_count = INSTANCE_COUNT});
    for (uint32_t i = 0; i < INSTANCE_COUNT; i++) {
        struct run_report report = {.pipeline_id = ids[i], .epoch = 1, .state = RUN_STARTING, .error = error};
        run_event(run, (struct session_event){.kind = SESSION_INSTANCE, .report = &report});
    }
    for (int i = 0; i < 20; i++) {
        respond_to_heartbeat(run, 200, NULL);
        mark_reported(run, reported);
        run_event(run, (struct session_event){.kind = SESSION_TICK});
        mark_reported(run, reported);
    }
    for (uint32_t i = 0; i < INSTANCE_COUNT; i++) CHECK(reported[i]);
    run_free(run);
}
