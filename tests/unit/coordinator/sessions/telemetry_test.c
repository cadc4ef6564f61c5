/* Tests the collection of worker metrics and their exchange between coordinators. */
#include "common/base/rng.h"
#include "coordinator/sessions/telemetry.h"

#include <stdlib.h>

#include "tests/unit/coordinator/sessions/state.h"
#include "tests/unit/test.h"

#define ROW_OF(worker) \
    "{\"pipeline_name\":\"p\",\"group\":\"grp\",\"worker_id\":\"" worker "\",\"events_in\":9,\"events_out\":4," \
    "\"events_filtered\":5,\"errors\":0,\"rejected\":0,\"missing\":2,\"unaccounted\":0,\"repeated\":0,\"lost\":0," \
    "\"sessions_lost\":0,\"connector_health\":[" \
    "{\"connector_name\":\"mq\",\"connector_type\":\"mqtt\",\"connected\":true,\"source\":false," \
    "\"has_live_message\":false,\"last_error\":null,\"messages_received\":3,\"seconds_since_last_message\":1}]}"

static const struct wire_connector_health health = {.connector_name = "mq",
                                                    .connector_type = "mqtt",
                                                    .is_connected = true,
                                                    .messages_received = 3,
                                                    .seconds_since_last_message = 1};
static const struct wire_pipeline_metrics metrics = {.pipeline_name = "p",
                                                     .group = "grp",
                                                     .events_in = 9,
                                                     .events_out = 4,
                                                     .events_filtered = 5,
                                                     .missing = 2,
                                                     .health = &health,
                                                     .health_count = 1};
static const struct wire_heartbeat heartbeat = {
    .events_processed = 9, .pipelines_running = 1, .pipelines = &metrics, .pipelines_count = 1};

TEST(totals_use_the_latest_heartbeat_of_each_worker)
{
    struct telemetry telemetry = {0};
    telemetry_heartbeat(&telemetry, "w-1", 1, &heartbeat, 10);
    telemetry_set_totals(&telemetry, "w-2", 2, 5, 1, 10);
    telemetry_set_totals(&telemetry, "w-2", 2, 7, 1, 20);
    CHECK_INT(telemetry_total_events(&telemetry), 16);
    telemetry_free(&telemetry);
}

/* Sets up the workers w-1 and w-2 and deploys pipeline p on w-1. */
static const struct instance *deploy(struct state *state)
{
    state_init(state);
    state_join(state, "w-1", 1);
    state_deploy(state, "grp");
    state_join(state, "w-2", 1);
    return group_instance(control_group(state->control, "grp"), "p");
}

TEST(pipeline_metrics_come_from_its_current_worker)
{
    struct telemetry telemetry = {0};
    struct state state;
    const struct instance *instance = deploy(&state);
    telemetry_heartbeat(&telemetry, "w-2", 1, &heartbeat, 10);
    CHECK(telemetry_row(&telemetry, instance) == NULL);
    telemetry_heartbeat(&telemetry, "w-1", 1, &heartbeat, 10);
    CHECK_STR(telemetry_row(&telemetry, instance)->json, ROW_OF("w-1"));
    telemetry_prune(&telemetry, state.control);
    telemetry_prune(&telemetry, state.control);
    CHECK_STR(telemetry_row(&telemetry, instance)->json, ROW_OF("w-1"));
    CHECK_INT(telemetry_worker(&telemetry, "w-2")->rows.count, 0);
    telemetry_free(&telemetry);
    state_free(&state);
}

TEST(row_revision_ignores_elapsed_time)
{
    struct telemetry telemetry = {0};
    struct state state;
    const struct instance *instance = deploy(&state);
    struct wire_connector_health later = health;
    struct wire_pipeline_metrics row = metrics;
    struct wire_heartbeat next = {.pipelines = &row, .pipelines_count = 1};
    telemetry_heartbeat(&telemetry, "w-1", 1, &heartbeat, 10);
    uint64_t first = telemetry_row(&telemetry, instance)->revision;
    later.seconds_since_last_message = 10;
    row.health = &later;
    telemetry_heartbeat(&telemetry, "w-1", 1, &next, 20);
    CHECK_INT(telemetry_row(&telemetry, instance)->revision, first);
    CHECK(strstr(telemetry_row(&telemetry, instance)->json, "last_message\":10") != NULL);
    later.is_connected = false;
    telemetry_heartbeat(&telemetry, "w-1", 1, &next, 30);
    CHECK(telemetry_row(&telemetry, instance)->revision > first);
    CHECK_INT(telemetry_row(&telemetry, instance)->revision, telemetry.revision);
    telemetry_free(&telemetry);
    state_free(&state);
}

TEST(omitting_idle_metrics_does_not_change_the_rows)
{
    struct telemetry full = {0}, sparse = {0};
    struct state state;
    struct rng rng;
    const struct instance *instance = deploy(&state);
    struct wire_connector_health connectors[] = {health, health};
    struct wire_pipeline_metrics row = metrics;
    struct wire_idleness sent = {0};
    uint32_t omitted = 0;
    uint64_t *counters[] = {&row.events_in, &row.lost, &row.sessions_lost, &connectors[1].messages_received};
    rng_init(&rng, 1);
    row.health = connectors;
    row.health_count = 2;
    for (uint64_t now_ms = 3000; now_ms < 3000000; now_ms += 3000) {
        struct wire_heartbeat next = {.pipelines = &row, .pipelines_count = 1};
        uint64_t change = rng_below(&rng, 100);
        for (int i = 0; i < 2; i++) connectors[i].seconds_since_last_message += 3;
        if (change < 4) ++*counters[change];
        if (change == 3) connectors[1].seconds_since_last_message = 0;
        connectors[0].is_connected ^= change == 4;
        if (change == 5) connectors[0].last_error = connectors[0].last_error == NULL ? "refused" : NULL;
        telemetry_heartbeat(&full, "w-1", 1, &next, now_ms);
        wire_heartbeat_omit_idle(&next, &sent, now_ms);
        omitted += next.pipelines_count == 0;
        telemetry_heartbeat(&sparse, "w-1", 1, &next, now_ms);
        CHECK_STR(telemetry_row(&sparse, instance)->json, telemetry_row(&full, instance)->json);
        CHECK_INT(telemetry_row(&sparse, instance)->reading.at_ms, now_ms);
        CHECK_INT(sparse.revision, full.revision);
    }
    CHECK(omitted > 700);
    telemetry_free(&full);
    telemetry_free(&sparse);
    state_free(&state);
}

struct receiver {
    struct telemetry telemetry;
    int messages;
    size_t bytes_max;
};

static void on_message(void *arg, struct text message)
{
    struct receiver *receiver = arg;
    struct json *root;
    receiver->messages++;
    if (message.length > receiver->bytes_max) receiver->bytes_max = message.length;
    CHECK_INT(json_parse(&root, message, NULL), 0);
    telemetry_import(&receiver->telemetry, root, 0);
    json_free(root);
}

TEST(export_sends_all_local_rows_in_bounded_messages)
{
    struct telemetry telemetry = {0};
    struct receiver receiver = {0};
    struct state state;
    char name[32];
    struct wire_pipeline_metrics one = metrics;
    struct wire_heartbeat big = {.pipelines = &one, .pipelines_count = 1};
    const struct instance *instance = deploy(&state);
    telemetry_heartbeat(&telemetry, "w-1", 1, &heartbeat, 10);
    /* w-2 is connected to coordinator 2, so coordinator 1 does not export it. */
    telemetry_heartbeat(&telemetry, "w-2", 2, &heartbeat, 10);
    one.pipeline_name = name;
    for (int i = 0; i < 5000; i++) {
        snprintf(name, sizeof name, "p%d", i);
        telemetry_heartbeat(&telemetry, "w-1", 1, &big, 10);
    }
    telemetry_export(&telemetry, 1, on_message, &receiver);
    CHECK(receiver.messages > 10);
    CHECK(receiver.bytes_max < LIMIT_TELEMETRY_BYTES + 1000);
    CHECK_INT(telemetry_worker(&receiver.telemetry, "w-1")->rows.count, 5001);
    CHECK(telemetry_worker(&receiver.telemetry, "w-2") == NULL);
    CHECK_STR(telemetry_row(&receiver.telemetry, instance)->json, ROW_OF("w-1"));
    telemetry_free(&receiver.telemetry);
    telemetry_free(&telemetry);
    state_free(&state);
}

TEST(unknown_workers_are_pruned)
{
    struct telemetry telemetry = {0};
    struct state state;
    state_init(&state);
    state_join(&state, "w-2", 1);
    telemetry_set_totals(&telemetry, "w-1", 1, 9, 1, 10);
    telemetry_set_totals(&telemetry, "w-2", 2, 7, 1, 10);
    telemetry_set_totals(&telemetry, "w-3", 2, 5, 1, 10);
    telemetry_prune(&telemetry, state.control);
    CHECK(telemetry_worker(&telemetry, "w-1") == NULL && telemetry_worker(&telemetry, "w-3") == NULL);
    CHECK_INT(telemetry_total_events(&telemetry), 7);
    telemetry_free(&telemetry);
    state_free(&state);
}

TEST(event_rate_is_computed_between_two_samples)
{
    struct telemetry telemetry = {0};
    telemetry_set_totals(&telemetry, "w-1", 1, 100, 1, 1);
    telemetry_sample(&telemetry, 1000);
    CHECK(telemetry.events_per_second == 0);
    telemetry_set_totals(&telemetry, "w-1", 1, 400, 1, 2);
    telemetry_sample(&telemetry, 3000);
    CHECK(telemetry.events_per_second == 150);
    /* A restart resets the counter, which must not produce a negative rate. */
    telemetry_set_totals(&telemetry, "w-1", 1, 10, 1, 3);
    telemetry_sample(&telemetry, 4000);
    CHECK(telemetry.events_per_second == 0);
    telemetry_free(&telemetry);
}
