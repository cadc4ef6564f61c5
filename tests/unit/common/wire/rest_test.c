/* Tests the REST form of the control protocol: registration and heartbeat requests and their responses. */
#include "common/wire/heartbeat.h"
#include "common/wire/register.h"
#include "tests/unit/test.h"

static struct json *parsed(const char *source)
{
    struct json *root = NULL;
    if (json_parse(&root, text_of(source), NULL) != 0) test_fail(__FILE__, __LINE__, "invalid JSON: %s", source);
    return root;
}

TEST(register_requires_fields_that_are_optional_in_identify)
{
    static const struct {
        const char *body, *why;
    } cases[] = {
        {"{\"worker_id\":\"w\",\"api_key\":\"\",\"capacity\":{\"cpu_cores\":1,\"pipelines_running\":0,\"max_"
         "pipelines\":1}}",
         "address is missing"},
        {"{\"worker_id\":\"w\",\"api_key\":\"\",\"address\":\"http://a\"}", "capacity is missing"},
        {"{\"worker_id\":\"w\",\"api_key\":\"\",\"address\":\"http://a\",\"capacity\":{\"cpu_cores\":1}}",
         "capacity.pipelines_running is missing"},
        {"{\"worker_id\":7,\"api_key\":\"\"}", "worker_id must be a string"},
        {"{\"worker_id\":\"w\",\"api_key\":\"\",\"labels\":{\"zone\":1}}", "labels.zone must be a string"},
        {"[]", "expected a JSON object"},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct arena arena = {0};
        struct text_builder why = {0};
        struct wire_identity identity;
        struct json *body = parsed(cases[i].body);
        CHECK(wire_register_read(&identity, &arena, body, &why) != 0);
        CHECK_STR(text_builder_cstr(&why), cases[i].why);
        json_free(body);
        text_builder_free(&why);
        arena_free(&arena);
    }
}

/* Parses `source` into `value` and checks that serializing the value reproduces `source`. */
#define CHECK_ROUND_TRIP(value, read, write, source) \
    do { \
        struct arena arena = {0}; \
        struct text_builder written = {0}; \
        struct json_writer w = json_writer_of(&written); \
        struct json *body = parsed(source); \
        CHECK_INT(read(value, &arena, body, NULL), 0); \
        json_free(body); \
        write(&w, value); \
        CHECK_STR(text_builder_cstr(&written), source); \
        text_builder_free(&written); \
        arena_free(&arena); \
    } while (0)

TEST(register_request_round_trips)
{
    static const char source[] = "{\"worker_id\":\"w\",\"api_key\":\"k\",\"address\":\"http://a:1\","
                                 "\"capacity\":{\"cpu_cores\":1,\"pipelines_running\":0,\"max_pipelines\":1}}";
    struct wire_identity identity;
    CHECK_ROUND_TRIP(&identity, wire_register_read, wire_register_write, source);
}

TEST(register_response_has_an_interval_of_at_least_one_second)
{
    static const char *const urls[] = {"http://c1:9100"};
    struct text_builder written = {0};
    struct json_writer w = json_writer_of(&written);
    wire_registered_write(&w, "w-7",
                          &(struct wire_welcome){.heartbeat_interval_ms = 200,
                                                 .coordinators = urls,
                                                 .coordinators_count = 1,
                                                 .desired_index = 5,
                                                 .cluster_id = "c"});
    CHECK_STR(text_builder_cstr(&written),
              "{\"worker_id\":\"w-7\",\"status\":\"registered\",\"heartbeat_interval_secs\":1,"
              "\"heartbeat_interval_ms\":200,\"coordinators\":[\"http://c1:9100\"],\"desired_index\":5,"
              "\"cluster_id\":\"c\"}");
    text_builder_free(&written);
}

TEST(heartbeat_response_can_include_the_desired_assignments)
{
    static const char source[] =
        "{\"acknowledged\":true,\"desired_index\":812,\"desired\":{\"index\":812,\"assignments\":[{\"pipeline_id\":"
        "\"i\","
        "\"group\":\"g\",\"name\":\"p\",\"replica\":0,\"epoch\":1,\"source\":\"s\",\"connectors\":[]}]}}";
    struct wire_heartbeat_response response;
    CHECK_ROUND_TRIP(&response, wire_heartbeat_response_read, wire_heartbeat_response_write, source);
}

TEST(rest_heartbeat_includes_pipeline_status)
{
    static const char source[] =
        "{\"events_processed\":1,\"pipelines_running\":0,\"pipeline_metrics\":[],\"incarnation\":9,"
        "\"running\":[{\"pipeline_id\":\"p\",\"epoch\":2,\"state\":\"failed\",\"error\":\"broken\"}]}";
    struct wire_heartbeat heartbeat;
    CHECK_ROUND_TRIP(&heartbeat, wire_heartbeat_read, wire_heartbeat_write, source);
    CHECK(heartbeat.has_running && heartbeat.running_count == 1);
}

TEST(memory_is_low_at_80_percent_of_the_limit)
{
    static const struct {
        uint64_t used, limit;
        bool is_low;
    } cases[] = {
        {79999, 100000, false}, {80000, 100000, true}, {80001, 100000, true},
        {0, 0, false},          {5, 0, false},         {UINT64_C(9000000000000000), UINT64_C(9007199254740991), true},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++)
        CHECK_INT(wire_memory_is_low(cases[i].used, cases[i].limit), cases[i].is_low);
}
