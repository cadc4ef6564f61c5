/* Tests that control protocol messages round-trip and that invalid messages produce the expected errors. */
#include "common/base/limits.h"
#include "common/wire/ws_frame.h"
#include "tests/unit/test.h"

static void check_round_trip(const char *file, int line, const char *source)
{
    struct arena arena = {0};
    struct text_builder why = {0}, written = {0};
    struct ws_frame frame;
    int rc = ws_frame_read(&frame, &arena, text_of(source), &why);
    if (rc != 0)
        test_fail(file, line, "%s: %s", source, text_builder_cstr(&why));
    else
        ws_frame_write(&written, &frame);
    test_check_text(file, line, "frame", text_builder_view(&written), text_of(source));
    text_builder_free(&written);
    text_builder_free(&why);
    arena_free(&arena);
}
#define CHECK_ROUND_TRIP(source) check_round_trip(__FILE__, __LINE__, source)

static void check_refused(const char *file, int line, const char *source, const char *expected)
{
    struct arena arena = {0};
    struct text_builder why = {0};
    struct ws_frame frame;
    if (ws_frame_read(&frame, &arena, text_of(source), &why) == 0) test_fail(file, line, "accepted: %s", source);
    test_check_text(file, line, "why", text_builder_view(&why), text_of(expected));
    text_builder_free(&why);
    arena_free(&arena);
}
#define CHECK_REFUSED(source, expected) check_refused(__FILE__, __LINE__, source, expected)

TEST(every_message_type_round_trips)
{
    CHECK_ROUND_TRIP("{\"type\":\"Identify\",\"worker_id\":\"w-7\",\"api_key\":\"k\",\"incarnation\":1767225600123,"
                     "\"address\":\"http://10.0.0.7:9000\","
                     "\"labels\":{\"zone\":\"a\"},\"version\":9,\"release\":\"1.0.0\","
                     "\"capacity\":{\"cpu_cores\":8,\"pipelines_running\":1,\"max_pipelines\":100},"
                     "\"running\":[{\"pipeline_id\":\"77ab\",\"epoch\":4,\"state\":\"running\"}]}");
    CHECK_ROUND_TRIP("{\"type\":\"Identify\",\"worker_id\":\"w-7\",\"api_key\":\"\"}");
    CHECK_ROUND_TRIP(
        "{\"type\":\"IdentifyAck\",\"heartbeat_interval_secs\":3,\"heartbeat_interval_ms\":3000,"
        "\"coordinators\":[\"http://c1:9100\",\"http://c2:9100\"],\"desired_index\":812,\"cluster_id\":\"e0c4\"}");
    CHECK_ROUND_TRIP("{\"type\":\"Heartbeat\",\"events_processed\":9,\"pipelines_running\":1,\"pipeline_metrics\":[],"
                     "\"desired_index\":812}");
    CHECK_ROUND_TRIP("{\"type\":\"Heartbeat\",\"events_processed\":9,\"pipelines_running\":1,\"pipeline_metrics\":[],"
                     "\"memory_used_bytes\":81,\"memory_limit_bytes\":100}");
    CHECK_ROUND_TRIP(
        "{\"type\":\"Heartbeat\",\"events_processed\":9,\"pipelines_running\":1,\"pipeline_metrics\":[{\"pipeline_"
        "name\":\"px\","
        "\"group\":\"grp\",\"events_in\":9,\"events_out\":4,\"events_filtered\":3,\"errors\":1,\"rejected\":1,"
        "\"missing\":2,"
        "\"unaccounted\":7,\"lost\":3,\"sessions_lost\":1,"
        "\"connector_health\":[{\"connector_name\":\"mq\",\"connector_type\":\"mqtt\","
        "\"connected\":false,\"last_error\":\"refused\",\"messages_received\":5,\"seconds_since_last_message\":2}]}]}");
    CHECK_ROUND_TRIP("{\"type\":\"HeartbeatAck\"}");
    CHECK_ROUND_TRIP("{\"type\":\"Ping\"}");
    CHECK_ROUND_TRIP("{\"type\":\"Pong\"}");
    CHECK_ROUND_TRIP("{\"type\":\"Bye\",\"code\":1001,\"message\":\"going away\"}");
    CHECK_ROUND_TRIP("{\"type\":\"Error\",\"message\":\"Invalid API key\",\"code\":\"invalid_api_key\"}");
    CHECK_ROUND_TRIP("{\"type\":\"Error\",\"message\":\"old\",\"code\":\"stale_incarnation\",\"incarnation\":7}");
    CHECK_ROUND_TRIP("{\"type\":\"Revoke\",\"index\":820,\"pipeline_id\":\"77ab\",\"epoch\":4}");
    CHECK_ROUND_TRIP("{\"type\":\"Report\",\"pipeline_id\":\"9d02\",\"epoch\":2,\"state\":\"running\",\"seq\":9,"
                     "\"sessions_lost\":1}");
    CHECK_ROUND_TRIP(
        "{\"type\":\"Report\",\"pipeline_id\":\"9d02\",\"epoch\":2,\"state\":\"failed\",\"error\":\"line 1\"}");
}

TEST(assignments_round_trip)
{
    CHECK_ROUND_TRIP(
        "{\"type\":\"Desired\",\"index\":812,\"assignments\":[{\"pipeline_id\":\"77ab\",\"group\":\"grp\",\"name\":"
        "\"px\",\"replica\":0,"
        "\"epoch\":4,\"source\":\"stream A = B\",\"connectors\":[{\"name\":\"mq\",\"connector_type\":\"mqtt\","
        "\"params\":{\"host\":\"b1\",\"port\":\"1883\"}}]}]}");
    CHECK_ROUND_TRIP("{\"type\":\"Desired\",\"index\":0,\"assignments\":[],\"more\":true}");
    CHECK_ROUND_TRIP(
        "{\"type\":\"Assign\",\"index\":815,\"assignment\":{\"pipeline_id\":\"9d02\",\"group\":\"grp\",\"name\":\"py#"
        "1\",\"replica\":1,"
        "\"epoch\":2,\"source\":\"s\",\"connectors\":[],\"version\":3,\"replicas\":2,\"partition_key\":\"id\","
        "\"dead_letter\":{\"connector\":\"mq\",\"topic\":\"dl\"},\"has_run\":true,"
        "\"sessions\":\"{}\"}"
        "}");
}

TEST(unknown_types_and_fields_are_ignored_and_null_is_missing)
{
    struct arena arena = {0};
    struct ws_frame frame;
    CHECK_INT(ws_frame_read(&frame, &arena, TEXT("{\"type\":\"Later\",\"x\":{}}"), NULL), 0);
    CHECK_INT(frame.kind, WS_FRAME_UNKNOWN);
    CHECK_INT(
        ws_frame_read(&frame, &arena,
                      TEXT("{\"x\":[1],\"type\":\"Identify\",\"worker_id\":\"w\",\"api_key\":\"\",\"address\":null,"
                           "\"labels\":null,\"capacity\":null,\"running\":null,\"version\":null}"),
                      NULL),
        0);
    CHECK(frame.identify.address == NULL && !frame.identify.has_labels && !frame.identify.has_capacity);
    CHECK(frame.identify.running_count == 0 && frame.identify.version == NULL);
    CHECK_INT(ws_frame_read(&frame, &arena,
                            TEXT("{\"type\":\"IdentifyAck\",\"heartbeat_interval_secs\":2,\"coordinators\":[],"
                                 "\"desired_index\":0,\"cluster_id\":\"c\"}"),
                            NULL),
              0);
    CHECK_INT(frame.identify_ack.heartbeat_interval_ms, 2000);
    arena_free(&arena);
}

TEST(errors_name_the_invalid_field_or_position)
{
    CHECK_REFUSED("{", "unexpected end of input at line 1, column 2");
    CHECK_REFUSED("[]", "expected a JSON object");
    CHECK_REFUSED("{}", "type is missing");
    CHECK_REFUSED("{\"type\":1}", "type must be a string");
    CHECK_REFUSED("{\"type\":\"Ping\",\"type\":\"Pong\"}", "duplicate key at line 1, column 16");
    CHECK_REFUSED("{\"type\":\"Identify\",\"api_key\":\"\"}", "worker_id is missing");
    CHECK_REFUSED("{\"type\":\"Identify\",\"worker_id\":\"a b\",\"api_key\":\"\"}",
                  "worker_id must start with a letter or digit, contain only letters, digits, '_', '.' or '-', "
                  "and have at most 128 characters");
    CHECK_REFUSED("{\"type\":\"Identify\",\"worker_id\":\"w\",\"api_key\":\"\",\"address\":\"10.0.0.7\"}",
                  "address must be a URL such as http://10.0.0.7:9000, without a path");
    CHECK_REFUSED("{\"type\":\"Identify\",\"worker_id\":\"w\",\"api_key\":\"\",\"capacity\":{\"cpu_cores\":1,"
                  "\"pipelines_running\":-1}}",
                  "capacity.pipelines_running must be an integer from 0 to 4294967295");
    CHECK_REFUSED(
        "{\"type\":\"Identify\",\"worker_id\":\"w\",\"api_key\":\"\",\"running\":[{\"pipeline_id\":\"p\",\"epoch\":1,"
        "\"state\":\"running\"},{\"pipeline_id\":\"p\",\"epoch\":0}]}",
        "running[1].epoch must be an integer from 1 to 9007199254740991");
    CHECK_REFUSED("{\"type\":\"Identify\",\"worker_id\":\"w\",\"api_key\":\"\",\"running\":[1]}",
                  "running[0] must be an object");
    CHECK_REFUSED("{\"type\":\"Heartbeat\",\"pipelines_running\":1}", "events_processed is missing");
    CHECK_REFUSED("{\"type\":\"Heartbeat\",\"events_processed\":\"many\",\"pipelines_running\":1}",
                  "events_processed must be an integer");
    CHECK_REFUSED("{\"type\":\"Heartbeat\",\"events_processed\":1,\"pipelines_running\":1,\"pipeline_metrics\":{}}",
                  "pipeline_metrics must be a list");
    CHECK_REFUSED("{\"type\":\"Report\",\"pipeline_id\":\"p\",\"epoch\":1,\"state\":\"Running\"}",
                  "state must be starting, running, failed, stopped, fenced, prepared or drained");
    CHECK_REFUSED("{\"type\":\"Revoke\",\"index\":1.5,\"pipeline_id\":\"p\",\"epoch\":1}",
                  "index must be an integer from 0 to 9007199254740991");
    CHECK_REFUSED("{\"type\":\"Assign\",\"index\":1}", "assignment is missing");
    CHECK_REFUSED("{\"type\":\"Assign\",\"index\":1,\"assignment\":[]}", "assignment must be an object");
    CHECK_REFUSED(
        "{\"type\":\"Assign\",\"index\":1,\"assignment\":{\"pipeline_id\":\"p\",\"group\":\"g\",\"name\":\"\"}}",
        "assignment.name must not be empty");
    CHECK_REFUSED("{\"type\":\"Assign\",\"index\":1,\"assignment\":{\"pipeline_id\":\"p\",\"group\":\"g\",\"name\":"
                  "\"n\",\"epoch\":1,"
                  "\"replicas\":2,\"replica\":2}}",
                  "assignment.replica must be an integer from 0 to 1");
}

TEST(connector_parameters_are_converted_to_strings)
{
    struct arena arena = {0};
    struct ws_frame frame;
    CHECK_INT(
        ws_frame_read(&frame, &arena,
                      TEXT("{\"type\":\"Assign\",\"index\":1,\"assignment\":{\"pipeline_id\":\"p\",\"group\":\"g\","
                           "\"name\":\"n\",\"epoch\":1,\"replica\":0,\"source\":\"\",\"connectors\":[{\"name\":\"m\","
                           "\"connector_type\":\"mqtt\",\"params\":{\"port\":1883,\"tls\":true}}]}}"),
                      NULL),
        0);
    const struct connector_def *connector = &frame.assign.assignment.connectors[0];
    CHECK_INT(connector->params_count, 2);
    CHECK_STR(connector->params[0].value, "1883");
    CHECK_STR(connector->params[1].value, "true");
    CHECK_INT(frame.assign.assignment.replicas, 1);
    arena_free(&arena);
}

TEST(coordinator_urls_become_websocket_urls)
{
    struct text_builder url = {0};
    CHECK(ws_url_of("http://c1:9100", &url));
    CHECK_STR(text_builder_cstr(&url), "ws://c1:9100/api/v1/cluster/ws");
    text_builder_clear(&url);
    CHECK(ws_url_of("https://c1/", &url));
    CHECK_STR(text_builder_cstr(&url), "wss://c1/api/v1/cluster/ws");
    CHECK(!ws_url_of("c1:9100", &url));
    CHECK(!ws_url_of("http://", &url));
    text_builder_free(&url);
}

TEST(large_heartbeat_is_split_into_small_messages)
{
    char error[600];
    memset(error, 'e', sizeof error - 1);
    error[sizeof error - 1] = '\0';
    struct wire_connector_health health = {.connector_name = "mq", .connector_type = "mqtt", .last_error = error};
    struct wire_pipeline_metrics pipelines[1500];
    for (uint32_t i = 0; i < ARRAY_COUNT(pipelines); i++)
        pipelines[i] = (struct wire_pipeline_metrics){
            .pipeline_name = "px", .group = "grp", .events_in = i, .health = &health, .health_count = 1};
    struct wire_heartbeat whole = {.events_processed = 9,
                                   .has_desired_index = true,
                                   .pipelines = pipelines,
                                   .pipelines_count = ARRAY_COUNT(pipelines)};
    struct ws_frame part = {.kind = WS_FRAME_HEARTBEAT};
    struct text_builder message = {0};
    uint32_t at = 0, messages = 0;
    while (at < whole.pipelines_count) {
        CHECK_INT(wire_heartbeat_part(&whole, at, &part.heartbeat), at + part.heartbeat.pipelines_count);
        CHECK_INT(part.heartbeat.pipelines[0].events_in, at);
        CHECK_INT(part.heartbeat.events_processed, 9);
        CHECK_INT(part.heartbeat.has_desired_index, at == 0);
        at += part.heartbeat.pipelines_count;
        text_builder_clear(&message);
        ws_frame_write(&message, &part);
        CHECK(message.length < LIMIT_TELEMETRY_BYTES + 1000);
        messages++;
    }
    CHECK(messages > 10);
    text_builder_free(&message);
    whole.pipelines_count = 0;
    CHECK_INT(wire_heartbeat_part(&whole, 0, &part.heartbeat), 0);
}
