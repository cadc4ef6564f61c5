/* Tests which compiled pipelines can share a feed, and the program that their carrier gets. */
#include "common/base/mem.h"
#include "coordinator/api/routes/backup.h"
#include "coordinator/api/compile/compile.h"
#include "coordinator/control/state/sharing.h"
#include "coordinator/control/state/snapshot.h"
#include "tests/unit/coordinator/api/fixture.h"
#include "tests/unit/test.h"

#define BROKER "connector mq = mqtt(host: \"b\")\n"

/* Returns the group "g" with the pipelines p0 and p1. `feed` may be NULL. */
static struct spec *spec_of(const char *first, const char *second, const char *feed)
{
    struct spec *spec = spec_of_normal_form(
        TEXT("{\"name\":\"g\",\"pipelines\":[{\"name\":\"p0\",\"source\":\"\"},{\"name\":\"p1\",\"source\":\"\"}]}"));
    mem_replace(&spec->pipelines.items[0].source, first);
    mem_replace(&spec->pipelines.items[1].source, second);
    mem_replace(&spec->pipelines.items[1].feed_name, feed);
    return spec;
}

TEST(a_pipeline_that_needs_its_own_session_cannot_name_a_feed)
{
    static const char *const cases[][2] = {
        {"stream T = timer(1s)", "it subscribes to no topic"},
        {BROKER "stream A = E.from(mq, topic: \"t\", share: \"s\")", "it uses a shared subscription"},
        {BROKER "stream A = E.from(mq, topic: \"t\")\nstream B = E.from(mq, topic: \"u\", qos: 0)",
         "its sources differ in their QoS"},
        {BROKER "stream A = E.from(mq, topic: \"t/+\")\nstream B = E.from(mq, topic: \"+/x\")",
         "its topic filters overlap"},
        {BROKER "connector other = mqtt(host: \"c\")\nstream A = E.from(mq, topic: \"t\")\n"
                "stream B = E.from(other, topic: \"u\")",
         "it reads from several connectors"},
    };
    struct fixture f;
    fixture_init(&f);
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        OWNED(text_builder) expected = {0};
        struct compiled compiled;
        struct compile_failure why;
        struct spec *spec = spec_of(BROKER "stream A = E.from(mq, topic: \"t\")", cases[i][0], "x");
        CHECK_INT(compile_group(&compiled, f.control, spec, &why), ERR_INVALID);
        text_append_format(&expected, "Pipeline 'p1' cannot share a feed, because %s. Remove `feed: x`", cases[i][1]);
        CHECK_STR(why.message.data, expected.data);
        compile_failure_free(&why);
        spec_free(spec);
    }
    fixture_free(&f);
}

TEST(a_carrier_gets_a_valid_program_whose_secrets_a_backup_masks)
{
    struct fixture f;
    OWNED(compiled) compiled = {0};
    OWNED(text_builder) verdict = {0};
    struct compile_failure why;
    struct plan_policy policy = PLAN_POLICY_DEFAULT;
    uint32_t unplaced;
    fixture_init(&f);
    struct spec *spec = spec_of("connector mq = mqtt(port: 1884, host: \"b\", password: \"se\\\"cret\", qos: 0)\n"
                                "stream A = E.from(mq, topic: \"t\\\\/#\").to(mq, topic: \"out\", qos: 2)",
                                "connector mq = mqtt(host: \"b\", password: \"se\\\"cret\", port: 1884)\n"
                                "stream A = E.from(mq, topic: \"t\\\\/1\", qos: 0)",
                                NULL);
    CHECK_INT(compile_group(&compiled, f.control, spec, &why), 0);
    CHECK(!spec->pipelines.items[0].reads.is_direct && spec->pipelines.items[1].reads.is_direct);
    struct plan_input input = {.control = f.control, .policy = &policy, .wall_ms = f.wall_ms, .node = 1, .ids = &f.ids};
    struct command *put = plan_group_put(&input, spec, compiled.uses, NULL, NULL, VERSION_CREATE, &unplaced);
    CHECK_INT(control_apply(f.control, 1, put), 0);
    const struct instance *carrier = fixture_instance(&f, "g", "p1")->sharing.carrier;
    CHECK_STR(instance_spec(carrier)->source,
              "connector mq = mqtt(host: \"b\", password: \"se\\\"cret\", port: \"1884\")\n"
              "stream In0 = Input.from(mq, topic: \"t\\\\/#\", qos: 0)\n");
    compile_validate(&verdict, f.control, text_of(instance_spec(carrier)->source), (struct file_bundle){0});
    CHECK(text_starts_with(text_builder_view(&verdict), "{\"valid\":true"));
    OWNED(bytes_buffer) backup = {0};
    backup_hide_secrets(f.control);
    control_snapshot(f.control, &backup);
    CHECK(memmem(backup.data, backup.length, "cret", 4) == NULL);
    command_free(put);
    spec_free(spec);
    fixture_free(&f);
}
