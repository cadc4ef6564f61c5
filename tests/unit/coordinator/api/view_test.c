/* Tests the JSON representations that the REST API returns. */
#include "coordinator/api/views/view.h"
#include "tests/unit/coordinator/api/fixture.h"
#include "tests/unit/test.h"

#define SPEC \
    "{\"name\":\"grp\",\"pipelines\":[{\"name\":\"px\",\"source\":\"stream A = " \
    "B\"},{\"name\":\"py\",\"source\":\"stream C = D\",\"replicas\":2}]," \
    "\"routes\":[{\"from_pipeline\":\"px\",\"to_pipeline\":\"py\",\"event_types\":[\"A*\"]}]}"

static void fill(struct fixture *f)
{
    fixture_init(f);
    fixture_join(f, "w-7", "http://10.0.0.7:9000");
    fixture_connector(f, "{\"name\":\"mq\",\"connector_type\":\"mqtt\",\"params\":{\"host\":\"b1\",\"port\":1883,"
                         "\"password\":\"secret\",\"ca_file\":\"/x\"}}");
    fixture_group(f, SPEC, "mq");
    fixture_report(f, fixture_instance(f, "grp", "px")->pipeline_id, "w-7", 1, RUN_RUNNING, NULL);
    fixture_report(f, fixture_instance(f, "grp", "py#0")->pipeline_id, "w-7", 1, RUN_FAILED, "no \"broker\"");
}

TEST(worker_view_omits_the_api_key)
{
    struct fixture f;
    struct telemetry telemetry = {0};
    struct text_builder out = {0};
    struct json_writer w = json_writer_of(&out);
    fill(&f);
    telemetry_set_totals(&telemetry, "w-7", 1, 1200, 2, 5);
    telemetry_memory(&telemetry, "w-7", 81, 100);
    view_worker(&w, control_worker(f.control, "w-7"), &telemetry);
    CHECK_STR(text_builder_cstr(&out),
              "{\"id\":\"w-7\",\"address\":\"http://"
              "10.0.0.7:9000\",\"status\":\"ready\",\"pipelines_running\":1,\"max_pipelines\":100,"
              "\"capacity_used\":3,\"cpu_cores\":8,"
              "\"assigned_pipelines\":[\"px\",\"py#0\",\"py#1\"],\"events_processed\":1200,\"memory_used_bytes\":81,"
              "\"memory_limit_bytes\":100,"
              "\"status_reason\":null,"
              "\"status_since\":\"2026-03-01T10:00:01.000Z\",\"flapping\":false,\"incarnation\":1767225600123,"
              "\"coordinator\":1,\"transport\":\"ws\","
              "\"labels\":{},\"version\":\"1.0.0\",\"registered_at\":\"2026-03-01T10:00:01.000Z\"}");
    text_builder_free(&out);
    telemetry_free(&telemetry);
    fixture_free(&f);
}

TEST(connector_secrets_are_masked)
{
    struct fixture f;
    struct text_builder out = {0};
    struct json_writer w = json_writer_of(&out);
    fill(&f);
    connector_spec_write(&w, &control_connector(f.control, "mq")->spec, false);
    CHECK_STR(text_builder_cstr(&out), "{\"name\":\"mq\",\"connector_type\":\"mqtt\",\"params\":{\"ca_file\":\"/"
                                       "x\",\"host\":\"b1\",\"password\":\"***\","
                                       "\"port\":\"1883\"}}");
    text_builder_free(&out);
    fixture_free(&f);
}

#define STATELESS(health, conditions) \
    ",\"paused\":false,\"has_state\":false,\"states_lost\":0,\"health\":\"" health "\",\"conditions\":[" conditions \
    "],\"standby\":" \
    "null"
#define NOT_RUNNING(pipeline, second, cause) \
    "{\"type\":\"not_running\",\"group\":\"grp\",\"pipeline\":\"" pipeline "\",\"severity\":\"failing\"," \
    "\"since\":\"2026-03-01T10:00:" second ".000Z\",\"count\":0,\"unit\":null," \
    "\"problem\":\"pipeline has failed or does not start\",\"cause\":" cause "," \
    "\"impact\":\"the pipeline produces no output; its events queue at the broker\"," \
    "\"fix\":\"correct what the cause names, such as a password, a connector or the program, and apply any changed " \
    "file; only if the last update caused the failure, undo it with: " \
    "perun rollback grp\",\"acknowledgeable\":false,\"alert\":\"PerunPipelineNotRunning\"}"
#define HEALTHY STATELESS("healthy", "")
#define FAILED STATELESS("failing", NOT_RUNNING("py#0", "05", "\"no \\\"broker\\\"\""))
#define OVERDUE STATELESS("failing", NOT_RUNNING("py#1", "03", "null"))
TEST(group_view_shows_running_and_failed_pipelines)
{
    struct fixture f;
    struct text_builder out = {0}, expected = {0};
    struct json_writer w = json_writer_of(&out);
    fill(&f);
    const struct group *group = control_group(f.control, "grp");
    view_group(&w, f.control, group);
    text_append_format(
        &expected,
        "{\"id\":\"%s\",\"name\":\"grp\",\"status\":\"deploying\",\"version\":1,\"health\":\"failing\","
        "\"pipeline_count\":2,\"placements\":["
        "{\"pipeline_name\":\"px\",\"worker_id\":\"w-7\",\"worker_address\":\"http://"
        "10.0.0.7:9000\",\"pipeline_id\":\"%s\","
        "\"status\":\"Running\",\"epoch\":1,\"version\":1,\"since\":\"2026-03-01T10:00:04.000Z\",\"target_worker_id\":"
        "null,\"feed_id\":null,"
        "\"error\":null" HEALTHY "},"
        "{\"pipeline_name\":\"py#0\",\"worker_id\":\"w-7\",\"worker_address\":\"http://"
        "10.0.0.7:9000\",\"pipeline_id\":\"%s\","
        "\"status\":\"Failed\",\"epoch\":1,\"version\":1,\"since\":\"2026-03-01T10:00:05.000Z\","
        "\"target_worker_id\":null,\"feed_id\":null,\"error\":\"no \\\"broker\\\"\"" FAILED "},"
        "{\"pipeline_name\":\"py#1\",\"worker_id\":\"w-7\",\"worker_address\":\"http://"
        "10.0.0.7:9000\",\"pipeline_id\":\"%s\","
        "\"status\":\"Deploying\",\"epoch\":1,\"version\":1,\"since\":\"2026-03-01T10:00:03.000Z\",\"target_worker_"
        "id\":null,\"feed_id\":null,"
        "\"error\":null" OVERDUE "}],"
        "\"sources\":{\"px\":\"stream A = B\",\"py\":\"stream C = D\"},\"rollout\":null,\"diagnostics\":[],"
        "\"created_at\":\"2026-03-01T10:00:03.000Z\",\"updated_at\":\"2026-03-01T10:00:03.000Z\",\"paused\":false}",
        group->id, group->instances.items[0]->pipeline_id, group->instances.items[1]->pipeline_id,
        group->instances.items[2]->pipeline_id);
    CHECK_STR(text_builder_cstr(&out), text_builder_cstr(&expected));
    text_builder_free(&out);
    text_builder_free(&expected);
    fixture_free(&f);
}

TEST(topology_lists_a_route_once_regardless_of_replica_count)
{
    struct fixture f;
    struct text_builder out = {0};
    struct json_writer w = json_writer_of(&out);
    struct json *root = NULL;
    struct json_error why;
    fill(&f);
    view_topology(&w, f.control, NULL);
    CHECK_INT(json_parse(&root, text_builder_view(&out), &why), 0);
    CHECK_INT(json_count(json_get(root, "routes")), 1);
    const struct json *route = json_first(json_get(root, "routes"));
    CHECK_STR(json_text_or(route, "source_pipeline", ""), "px");
    CHECK_STR(json_text_or(route, "target_pipeline", ""), "py#0");
    const struct json *worker = json_first(json_get(root, "workers"));
    CHECK_INT(json_count(json_get(worker, "pipeline_groups")), 1);
    json_free(root);
    text_builder_free(&out);
    fixture_free(&f);
}

TEST(history_event_view_has_the_expected_fields)
{
    struct fixture f;
    struct text_builder out = {0};
    struct json_writer w = json_writer_of(&out);
    fill(&f);
    view_event(&w, f.control, 0);
    struct json *root = NULL;
    struct json_error why;
    CHECK_INT(json_parse(&root, text_builder_view(&out), &why), 0);
    CHECK_STR(json_text_or(root, "kind", ""), "worker_registered");
    CHECK_STR(json_text_or(json_get(root, "subject"), "id", ""), "w-7");
    CHECK_STR(json_text_or(root, "actor", ""), "system");
    CHECK_STR(json_text_or(root, "at", ""), "2026-03-01T10:00:01.000Z");
    CHECK(json_is(json_get(root, "request_id"), JSON_NULL));
    CHECK(json_is(json_get(root, "detail"), JSON_OBJECT));
    json_free(root);
    text_builder_free(&out);
    fixture_free(&f);
}
