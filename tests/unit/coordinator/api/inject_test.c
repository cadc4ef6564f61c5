/* Tests the routing of injected events and the compilation of pipeline groups. */
#include <stdlib.h>

#include "common/base/mem.h"
#include "common/model/partition.h"
#include "coordinator/api/compile/compile.h"
#include "coordinator/api/worker_calls/inject.h"
#include "tests/unit/coordinator/api/fixture.h"
#include "tests/unit/test.h"

#define SPEC \
    "{\"name\":\"grp\",\"pipelines\":[{\"name\":\"a\",\"source\":\"stream A = " \
    "B\"},{\"name\":\"b\",\"source\":\"stream A = B\",\"replicas\":3," \
    "\"partition_key\":\"k\"}],\"routes\":[{\"from_pipeline\":\"_external\",\"to_pipeline\":\"b\",\"event_types\":[" \
    "\"Temp*\",\"X\"]}]}"

TEST(first_matching_route_wins_and_unmatched_types_go_to_the_first_pipeline)
{
    struct fixture f;
    fixture_init(&f);
    fixture_join(&f, "w-1", "http://127.0.0.1:9");
    fixture_group(&f, SPEC, NULL);
    const struct group *group = control_group(f.control, "grp");
    CHECK_INT(inject_pipeline(group, TEXT("Temperature")), 1);
    CHECK_INT(inject_pipeline(group, TEXT("X")), 1);
    CHECK_INT(inject_pipeline(group, TEXT("XX")), 0);
    CHECK_INT(inject_pipeline(group, TEXT("")), 0);
    CHECK(inject_runner(inject_instance(group, 0, 0)) == NULL);
    fixture_report(&f, inject_instance(group, 0, 0)->pipeline_id, "w-1", 1, RUN_RUNNING, NULL);
    CHECK_STR(inject_runner(inject_instance(group, 0, 0))->id, "w-1");
    CHECK(inject_instance(group, 1, 3) == NULL);
    fixture_free(&f);
}

TEST(injection_waits_for_a_starting_pipeline_but_not_for_a_paused_one)
{
    struct fixture f;
    fixture_init(&f);
    fixture_join(&f, "w-1", "http://127.0.0.1:9");
    fixture_group(&f, SPEC, NULL);
    struct group *group = control_group(f.control, "grp");
    text_list_add(&group->paused_pipelines, group->spec->pipelines.items[0].name);
    CHECK(inject_obstacle(inject_instance(group, 0, 0)) != NULL);
    CHECK(!inject_should_wait(inject_instance(group, 0, 0)));
    CHECK(inject_should_wait(inject_instance(group, 1, 0)));
    fixture_free(&f);
}

TEST(same_key_value_always_goes_to_the_same_replica)
{
    struct fixture f;
    struct json *fields = NULL, *without = NULL;
    struct json_error why;
    fixture_init(&f);
    fixture_join(&f, "w-1", "http://127.0.0.1:9");
    fixture_group(&f, SPEC, NULL);
    const struct spec_pipeline *pipeline = &control_group(f.control, "grp")->spec->pipelines.items[1];
    CHECK_INT(json_parse(&fields, TEXT("{\"k\":\"device-1\",\"x\":1}"), &why), 0);
    CHECK_INT(json_parse(&without, TEXT("{\"x\":1}"), &why), 0);
    for (uint64_t sequence = 0; sequence < 5; sequence++)
        CHECK_INT(inject_replica(pipeline, fields, sequence), inject_replica(pipeline, fields, 0));
    for (uint64_t sequence = 0; sequence < 5; sequence++)
        CHECK_INT(inject_replica(pipeline, without, sequence), sequence % 3);
    CHECK_INT(inject_replica(pipeline, NULL, 4), 1);
    json_free(fields);
    json_free(without);
    fixture_free(&f);
}

TEST(consecutive_large_ids_are_spread_like_the_events_of_a_broker)
{
    struct spec_pipeline pipeline = {.replicas = 3, .partition_key = (char[]){"k"}};
    uint32_t used = 0;
    for (uint64_t id = UINT64_C(0xA800000000000000); id < UINT64_C(0xA800000000000020); id++) {
        OWNED(text_builder) text = {0};
        struct json *fields = NULL;
        text_append_format(&text, "{\"k\":%llu}", (unsigned long long)id);
        CHECK_INT(json_parse(&fields, text_builder_view(&text), &(struct json_error){0}), 0);
        uint32_t replica = inject_replica(&pipeline, fields, 0);
        CHECK_INT(replica, partition_of_large(id, 3));
        used |= 1u << replica;
        json_free(fields);
    }
    CHECK_INT(used, 7);
    CHECK_INT(partition_of_large(UINT64_C(10000000000000000000), 1000), partition_of_number(1e19, 1000));
}

TEST(compiling_a_group_lists_the_cluster_connectors_it_uses)
{
    struct fixture f;
    struct compiled compiled;
    struct compile_failure why;
    struct json *json = NULL;
    struct json_error error;
    struct text_builder text = {0};
    struct spec *spec = NULL;
    fixture_init(&f);
    fixture_connector(&f, "{\"name\":\"mq\",\"connector_type\":\"mqtt\",\"params\":{\"host\":\"b1\"}}");
    CHECK_INT(json_parse(&json,
                         TEXT("{\"name\":\"g\",\"pipelines\":[{\"name\":\"p\",\"source\":\"stream A = B.from(mq, "
                              "topic: \\\"in/#\\\")\\n\"}],"
                              "\"dead_letter\":{\"connector\":\"mq\",\"topic\":\"dead\"}}"),
                         &error),
              0);
    CHECK_INT(spec_parse(&spec, json, NULL, &text), 0);
    CHECK_INT(compile_group(&compiled, f.control, spec, &why), 0);
    CHECK_INT(compiled.uses[0].count, 1);
    CHECK_STR(compiled.uses[0].connectors[0], "mq");
    compiled_free(&compiled);
    free(spec->dead_letter_topic);
    spec->dead_letter_topic = mem_strdup("in/dead");
    CHECK_INT(compile_group(&compiled, f.control, spec, &why), ERR_INVALID);
    CHECK(why.is_spec);
    compile_failure_free(&why);
    spec_free(spec);
    json_free(json);
    fixture_free(&f);
}
