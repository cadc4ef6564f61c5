/* Tests how the session applies Desired, Assign and Revoke commands by epoch and Raft index, and how it reports
 * status. */
#include "tests/unit/worker/agent/session_run.h"

#include <stdio.h>

static struct run *connected(void)
{
    struct run *run = run_new("http://c1 http://c2");
    run_ack(run, 1);
    run_clear(run);
    return run;
}

static struct run *running(void)
{
    struct run *run = connected();
    run_frame(run, 1, DESIRED("5", ASSIGNMENT("p", "2")));
    run_instance(run, "p", 2, RUN_RUNNING, false);
    run_clear(run);
    return run;
}

TEST(desired_set_starts_new_pipelines_and_stops_missing_ones)
{
    struct run *run = connected();
    run_frame(run, 1, DESIRED("5", ASSIGNMENT("p", "2") "," ASSIGNMENT("q", "1")));
    CHECK_TRACE(run, "[0] run p 2\n[0] run q 1\n");
    run_instance(run, "p", 2, RUN_RUNNING, false);
    CHECK_TRACE(run, "[0] send 1 Report p 2 running\n");
    run_frame(run, 1, DESIRED("6", ASSIGNMENT("q", "1") "," ASSIGNMENT("r", "1")));
    CHECK_TRACE(run, "[0] confirm q 1\n[0] run r 1\n[0] end p 2\n");
    CHECK_INT(session_get_view(run->session).desired_index, 6);
    CHECK(session_get_view(run->session).has_desired);
    run_free(run);
}

TEST(desired_set_can_span_several_messages)
{
    struct run *run = running();
    run_frame(run, 1, DESIRED_PART("6", ASSIGNMENT("q", "1")));
    run_frame(run, 1, DESIRED_PART("6", ""));
    CHECK_INT(session_get_view(run->session).desired_index, 5);
    run_frame(run, 1, DESIRED("6", ASSIGNMENT("r", "1")));
    CHECK_TRACE(run, "[0] run q 1\n[0] run r 1\n[0] end p 2\n");
    run_frame(run, 1, DESIRED_PART("7", ASSIGNMENT("q", "1")));
    run_frame(run, 1, DESIRED("8", ASSIGNMENT("r", "1")));
    CHECK_TRACE(run, "[0] confirm q 1\n[0] confirm r 1\n[0] end p 2\n[0] end q 1\n");
    run_free(run);
}

/* The worker missed the Revoke for a deleted pipeline. The pipeline's broker session must still be deleted. */
TEST(deleted_pipeline_is_stopped_as_undeployed)
{
    struct run *run = running();
    run_frame(run, 1, ASSIGN("6", ASSIGNMENT("q", "1")));
    run_clear(run);
    run_frame(run, 1, DESIRED_WITHOUT("7", "", "p"));
    CHECK_TRACE(run, "[0] end p 2 undeployed\n[0] end q 1\n");
    run_free(run);
}

/* The desired set at index 6 predates the assignment of q at index 7. */
TEST(stale_desired_set_does_not_undeploy_a_newer_assignment)
{
    struct run *run = running();
    run_frame(run, 1, ASSIGN("7", ASSIGNMENT("q", "1")));
    run_clear(run);
    run_frame(run, 1, DESIRED_WITHOUT("6", ASSIGNMENT("p", "2"), "q"));
    CHECK_TRACE(run, "[0] confirm p 2\n");
    run_frame(run, 1, DESIRED("8", ASSIGNMENT("p", "2")));
    CHECK_TRACE(run, "[0] confirm p 2\n[0] end q 1\n");
    run_free(run);
}

/* The original cluster may still need the pipeline's broker session. */
TEST(different_cluster_does_not_undeploy_pipelines)
{
    struct run *run = running();
    run_closed(run, 1, 1006, 0);
    run_opened(run, 2);
    run_frame(run, 2,
              "{\"type\":\"IdentifyAck\",\"heartbeat_interval_ms\":1000,\"coordinators\":[],\"desired_index\":1,"
              "\"cluster_id\":\"other\"}");
    run_clear(run);
    run_frame(run, 2, DESIRED_WITHOUT("9", "", "p"));
    CHECK_TRACE(run, "[0] end p 2\n");
    run_free(run);
}

TEST(older_indices_and_epochs_are_ignored)
{
    struct run *run = running();
    run_frame(run, 1, DESIRED("4", ""));
    run_frame(run, 1, ASSIGN("4", ASSIGNMENT("x", "1")));
    run_frame(run, 1, REVOKE("4", "p", "2"));
    run_frame(run, 1, ASSIGN("6", ASSIGNMENT("p", "1")));
    run_frame(run, 1, REVOKE("6", "p", "1"));
    CHECK_TRACE(run, "");
    CHECK_INT(session_get_view(run->session).desired_index, 6);
    run_frame(run, 1, DESIRED("7", ASSIGNMENT("p", "1")));
    CHECK_TRACE(run, "");
    run_free(run);
}

TEST(higher_epoch_restarts_the_pipeline_and_old_reports_are_dropped)
{
    struct run *run = running();
    run_frame(run, 1, ASSIGN("6", ASSIGNMENT("p", "3")));
    run_instance(run, "p", 2, RUN_STOPPED, false);
    run_instance(run, "p", 3, RUN_RUNNING, false);
    CHECK_TRACE(run, "[0] run p 3\n[0] send 1 Report p 3 running\n");
    run_free(run);
}

TEST(state_needs_a_handover_until_the_pipeline_stops)
{
    struct run *run = running();
    struct run_report report = {.pipeline_id = "p", .epoch = 2, .state = RUN_RUNNING, .has_feed = true};
    CHECK_INT(session_get_view(run->session).instances_with_state, 0);
    run_event(run, (struct session_event){.kind = SESSION_INSTANCE, .report = &report});
    run_frame(run, 1, ASSIGN("6", ASSIGNMENT("p", "3")));
    CHECK_INT(session_get_view(run->session).instances_with_state, 1);
    run_instance(run, "p", 3, RUN_STARTING, false);
    CHECK_INT(session_get_view(run->session).instances_with_state, 1);
    run_instance(run, "p", 3, RUN_STOPPED, false);
    run_frame(run, 1, ASSIGN("7", ASSIGNMENT("p", "4")));
    CHECK_INT(session_get_view(run->session).instances_with_state, 0);
    run_free(run);
}

TEST(stop_of_a_stateful_pipeline_is_part_of_its_handover)
{
    struct run *run = running();
    struct run_report report = {.pipeline_id = "p", .epoch = 2, .state = RUN_RUNNING, .has_feed = true};
    run_event(run, (struct session_event){.kind = SESSION_INSTANCE, .report = &report});
    CHECK(!session_get_view(run->session).is_handing_over);
    run_frame(run, 1, REVOKE("6", "p", "2"));
    CHECK(session_get_view(run->session).is_handing_over);
    run_frame(run, 1, ASSIGN("7", ASSIGNMENT("p", "3")));
    CHECK(!session_get_view(run->session).is_handing_over);
    run_free(run);
}

TEST(revoked_epoch_is_never_restarted)
{
    struct run *run = running();
    run_frame(run, 1, REVOKE("6", "p", "2"));
    run_instance(run, "p", 2, RUN_STOPPED, false);
    CHECK_TRACE(run, "[0] end p 2\n[0] send 1 Report p 2 stopped\n");
    run_frame(run, 1, REVOKE("6", "p", "2"));
    run_frame(run, 1, ASSIGN("7", ASSIGNMENT("p", "2")));
    run_frame(run, 1, REVOKE("8", "unknown", "9"));
    run_frame(run, 1, ASSIGN("9", ASSIGNMENT("unknown", "9")));
    CHECK_TRACE(run,
                "[0] send 1 Report p 2 stopped\n[0] send 1 Report p 2 stopped\n[0] send 1 Report unknown 9 stopped\n"
                "[0] run unknown 9\n");
    run_frame(run, 1, ASSIGN("9", ASSIGNMENT("p", "3")));
    CHECK_TRACE(run, "[0] run p 3\n");
    run_free(run);
}

TEST(paused_assignment_is_confirmed_only_when_resumed)
{
    struct run *run = connected();
    run_frame(run, 1, DESIRED("5", PAUSED("p", "2")));
    CHECK_TRACE(run, "[0] run p 2\n");
    run_instance(run, "p", 2, RUN_PREPARED, false);
    CHECK_TRACE(run, "[0] send 1 Report p 2 prepared\n");
    run_frame(run, 1, DESIRED("5", PAUSED("p", "2")));
    run_frame(run, 1, ASSIGN("6", PAUSED("p", "2")));
    CHECK_TRACE(run, "");
    run_frame(run, 1, ASSIGN("7", ASSIGNMENT("p", "2")));
    CHECK_TRACE(run, "[0] confirm p 2\n");
    run_free(run);
}

TEST(new_coordinator_receives_the_status_of_every_instance)
{
    struct run *run = running();
    run_frame(run, 1, ASSIGN("6", ASSIGNMENT("q", "1")));
    run_instance(run, "q", 1, RUN_FAILED, false);
    run_frame(run, 1, ASSIGN("7", ASSIGNMENT("r", "4")));
    run_frame(run, 1, REVOKE("8", "r", "4"));
    run_closed(run, 1, 1006, 0);
    run_instance(run, "r", 4, RUN_STOPPED, false);
    run_clear(run);
    run_ack(run, 2);
    CHECK_TRACE(run, "[0] send 2 Identify 100 p:2:running q:1:failed\n[0] log-identified http://c2\n"
                     "[0] send 2 Report p 2 running\n[0] send 2 Report q 1 failed\n[0] send 2 Report r 4 stopped\n");
    run_frame(run, 2, DESIRED("8", ASSIGNMENT("p", "2") "," ASSIGNMENT("q", "1")));
    CHECK_TRACE(run, "[0] confirm p 2\n[0] confirm q 1\n");
    run_free(run);
}

TEST(pipelines_keep_running_without_a_coordinator)
{
    struct run *run = running();
    run_closed(run, 1, 1006, 0);
    run_closed(run, 2, 1006, 0);
    run_closed(run, 3, 1006, 0);
    run_closed(run, 4, 1006, 0);
    run_until_ms(run, 20);
    CHECK_TRACE(run, "[0] log-disconnected http://c1 (connection closed)\n[0] dial 2 http://c2\n[0] dial 3 "
                     "http://c3\n[0] dial 4 http://c1\n"
                     "[0] log-unreachable (no coordinator responds)\n[0] link-down\n");
    CHECK_INT(session_get_view(run->session).instances[RUN_RUNNING], 1);
    run_free(run);
}

TEST(confirmation_is_requested_until_it_arrives)
{
    struct run *run = running();
    run_instance(run, "p", 2, RUN_STARTING, true);
    CHECK_TRACE(run, "[0] send 1 Report p 2 starting\n");
    run_until_ms(run, 360);
    CHECK_TRACE(run, "[100] send 1 Heartbeat 0\n[350] send 1 Ping\n[350] send 1 Heartbeat 0\n");
    run_frame(run, 1, DESIRED("5", ASSIGNMENT("p", "2")));
    CHECK_TRACE(run, "[360] confirm p 2\n");
    run_until_ms(run, 599);
    CHECK_TRACE(run, "");
    run_free(run);
}

TEST(fenced_instance_is_reported_and_restarts_when_reassigned)
{
    struct run *run = running();
    run_instance(run, "p", 2, RUN_FENCED, false);
    CHECK_TRACE(run, "[0] send 1 Report p 2 fenced\n");
    CHECK_INT(session_get_view(run->session).fenced, 1);
    run_frame(run, 1, DESIRED("6", ASSIGNMENT("p", "3")));
    CHECK_TRACE(run, "[0] run p 3\n");
    run_free(run);
}

TEST(another_cluster_resets_indices_and_epochs)
{
    struct run *run = running();
    run_closed(run, 1, 1006, 0);
    run_opened(run, 2);
    run_clear(run);
    run_frame(run, 2,
              "{\"type\":\"IdentifyAck\",\"heartbeat_interval_ms\":1000,\"coordinators\":[],\"desired_index\":1,"
              "\"cluster_id\":\"other\"}");
    run_frame(run, 2, DESIRED("1", ASSIGNMENT("p", "1")));
    CHECK_TRACE(run, "[0] forget-epochs\n[0] log-identified http://c2\n[0] send 2 Report p 2 running\n[0] run p 1\n");
    run_free(run);
}

/* ---- Reordered commands ---- */
#define COMMAND_COUNT 5

static void play(struct run *run, const char *const *commands, const uint32_t *at)
{
    for (uint32_t i = 0; i < COMMAND_COUNT; i++) {
        run_frame(run, 1, commands[at[i]]);
        run_frame(run, 1, commands[at[i]]); /* Deliver each command twice. */
    }
}

static bool next_permutation(uint32_t *at)
{
    int i = COMMAND_COUNT - 2, j = COMMAND_COUNT - 1;
    while (i >= 0 && at[i] >= at[i + 1]) i--;
    if (i < 0) return false;
    while (at[j] <= at[i]) j--;
    uint32_t swapped = at[i];
    at[i] = at[j], at[j] = swapped;
    for (int a = i + 1, b = COMMAND_COUNT - 1; a < b; a++, b--) swapped = at[a], at[a] = at[b], at[b] = swapped;
    return true;
}

/* For each pipeline, the command with the highest index wins. p, r and t keep running. q and s are either stopped or
 * never started. */
TEST(reordered_and_duplicated_commands_converge)
{
    static const char *const commands[COMMAND_COUNT] = {
        DESIRED("6", ASSIGNMENT("p", "2") "," ASSIGNMENT("q", "1")), ASSIGN("7", ASSIGNMENT("r", "4")),
        REVOKE("8", "q", "1"), ASSIGN("5", ASSIGNMENT("s", "1")), ASSIGN("9", ASSIGNMENT("t", "2"))};
    uint32_t at[COMMAND_COUNT] = {0, 1, 2, 3, 4}, sequences = 0;
    do {
        struct run *run = running();
        play(run, commands, at);
        struct session_view view = session_get_view(run->session);
        char permutation[COMMAND_COUNT + 1] = {0};
        for (uint32_t i = 0; i < COMMAND_COUNT; i++) permutation[i] = (char)('0' + at[i]);
        bool q_ends = strstr(text_builder_cstr(&run->trace), "end q 1") != NULL,
             q_runs = strstr(text_builder_cstr(&run->trace), "run q 1") != NULL;
        bool s_ends = strstr(text_builder_cstr(&run->trace), "end s 1") != NULL,
             s_runs = strstr(text_builder_cstr(&run->trace), "run s 1") != NULL;
        bool is_right = view.desired_index == 9 && q_ends == q_runs && s_ends == s_runs &&
                        strstr(text_builder_cstr(&run->trace), "end p") == NULL &&
                        strstr(text_builder_cstr(&run->trace), "run r 4") != NULL &&
                        strstr(text_builder_cstr(&run->trace), "end r") == NULL &&
                        strstr(text_builder_cstr(&run->trace), "run t 2") != NULL &&
                        strstr(text_builder_cstr(&run->trace), "end t") == NULL;
        CHECK_STR(is_right ? "" : permutation, "");
        /* The Assign of s at index 5 is stale because the full set at index 6 arrived first. */
        if (sequences == 0) CHECK_INT(view.stale_commands, 2);
        run_free(run);
        sequences++;
    } while (next_permutation(at));
    CHECK_INT(sequences, 120);
}

TEST(commands_before_identify_ack_are_ignored_and_counted)
{
    struct run *run = run_new("http://c1 http://c2");
    run_event(run, (struct session_event){.kind = SESSION_START});
    run_opened(run, 1);
    run_clear(run);
    run_frame(run, 1, DESIRED("5", ASSIGNMENT("p", "2")));
    run_frame(run, 1, ASSIGN("6", ASSIGNMENT("q", "1")));
    run_frame(run, 1, REVOKE("7", "p", "2"));
    CHECK_TRACE(run, "");
    CHECK_INT(session_get_view(run->session).early_commands, 3);
    run_ack(run, 1);
    run_clear(run);
    run_frame(run, 1, DESIRED("7", ASSIGNMENT("q", "1")));
    CHECK_TRACE(run, "[0] run q 1\n");
    run_free(run);
}

/* A worker runs for months, so the records of stopped pipelines must not accumulate. */
TEST(records_of_stopped_pipelines_expire)
{
    struct run *run = running();
    size_t before = 0;
    for (unsigned i = 1; i <= 20000; i++) {
        char json[256], id[16];
        (void)snprintf(id, sizeof id, "q%u", i);
        (void)snprintf(json, sizeof json, ASSIGN("%u", ASSIGNMENT("%s", "1")), 10 + i, id, id);
        run->now_ms += 200;
        run_frame(run, 1, json);
        run_instance(run, id, 1, RUN_STOPPED, false);
        run_clear(run);
        if (i == 5000) before = test_heap_bytes();
    }
    CHECK(test_heap_bytes() < before + (1u << 18));
    run_frame(run, 1, ASSIGN("6", ASSIGNMENT("p", "1")));
    CHECK_TRACE(run, ""); /* The running pipeline's epoch has not expired, so the lower epoch is ignored. */
    run_free(run);
}
