/* Tests which active alarms are reported because the events of their key cannot clear them. */
#include "common/engine/diagnose/stuck_alarms.h"

#include "common/engine/alarms.h"
#include "common/vpl/program/program.h"
#include "tests/unit/test.h"

#define PREFIX "stream A, line 2: an active alarm cannot clear, because "

struct rule {
    struct program *program;
    struct pipeline *pipeline;
    struct text_builder cause;
};

static void ignore_output(void *self UNUSED, const struct pipeline_output *output UNUSED)
{
}

static bool rule_open(struct rule *r, const char *arguments)
{
    OWNED(diag_list) why = {0};
    OWNED(text_builder) source = {0};
    *r = (struct rule){0};
    text_append_format(&source,
                       "connector mq = mqtt(host: \"x\")\n"
                       "stream A = E.from(mq, topic: \"+\").partition_by(topic(0)).alarm(%s)",
                       arguments);
    return vpl_compile(&r->program, text_builder_view(&source), &(struct vpl_options){.mode = VPL_DEPLOY}, &why) == 0 &&
           pipeline_create(&r->pipeline, r->program, &(struct pipeline_options){.on_output = ignore_output}, &why) == 0;
}

static void rule_free(struct rule *r)
{
    pipeline_free(r->pipeline);
    program_free(r->program);
    text_builder_free(&r->cause);
}

/* Sends copies of the payload, and returns the cause without its prefix, or "" if no alarm is stuck. */
static const char *send_events(struct rule *r, const char *key, uint32_t count, const char *payload)
{
    struct pipeline_result result;
    while (count-- > 0) pipeline_input(r->pipeline, 0, text_of(key), bytes_of(payload, strlen(payload)), 1000, &result);
    pipeline_batch_end(r->pipeline);
    text_builder_clear(&r->cause);
    if (!stuck_alarms_describe(r->pipeline, &r->cause)) return "";
    return r->cause.data + (text_starts_with(text_builder_view(&r->cause), PREFIX) ? strlen(PREFIX) : 0);
}

TEST(ten_incomplete_events_of_an_active_key_are_reported)
{
    static const char when_b[] = "`when` is unknown for events without `b`";
    static const struct {
        const char *arguments, *raising, *later, *expected;
    } cases[] = {
        {"when: a or b", "{\"b\":true}", "{\"a\":false}", when_b},
        {"when: a or b", "{\"b\":true}", "{\"a\":false,\"b\":null}", when_b},
        {"when: a or b or c.d", "{\"b\":true}", "{\"a\":false}", "`when` is unknown for events without `b` or `c.d`"},
        {"when: a and b", "{\"a\":true,\"b\":true}", "{\"a\":true}", when_b},
        {"when: not (a and b)", "{\"b\":false}", "{\"a\":true}", when_b},
        {"when: max([a, b]) > 80", "{\"a\":90}", "{\"a\":20}", when_b},
        {"when: a > 80, clear: a < 70 and b", "{\"a\":90}", "{\"a\":20}", "`clear` is unknown for events without `b`"},
        {"when: latest(a), clear: latest(b) or latest(c)", "{\"a\":true}", "{\"a\":false,\"c\":false}",
         "`clear` is unknown for events without `latest(b)`"},
        /* The alarm is inactive, confirmed or cleared. */
        {"when: a or b", "{\"a\":false}", "{\"a\":false}", ""},
        {"when: a or b", "{\"a\":true}", "{\"a\":false}", ""},
        {"when: a > 80 or b > hour(now(), \"UTC\")", "{\"a\":90}", "{\"a\":20}", ""},
        {"when: latest(a) or latest(b)", "{\"a\":true}", "{\"a\":false}", ""},
        {"when: a or b, for: 1h", "{\"a\":true}", "{\"a\":false}", ""},
        {"when: a or b", "{\"a\":true}", "{\"a\":true}", ""},
        {"when: a and b", "{\"a\":true,\"b\":true}", "{\"a\":false}", ""},
        {"when: (a ?? false) or ((b > 80) ?? false)", "{\"a\":true}", "{\"a\":false}", ""},
        /* The events are about something else. */
        {"when: a or b", "{\"a\":true}", "{\"battery\":9}", ""},
        {"when: a > 80, clear: reset", "{\"a\":90}", "{\"a\":20}", ""},
        {"when: a > latest(b)", "{\"a\":90,\"b\":80}", "{\"battery\":9}", ""},
        /* The alarm holds the values of a device that sends only changes. */
        {"when: latest(a) and latest(b)", "{\"a\":true,\"b\":true}", "{\"a\":true}", ""},
        {"when: a > hour(now(), \"UTC\") and b > hour(now(), \"UTC\")", "{\"a\":90,\"b\":90}", "{\"a\":91}", ""},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        OWNED(rule) r = {0};
        CHECK(rule_open(&r, cases[i].arguments));
        CHECK_STR(send_events(&r, "k", 1, cases[i].raising), "");
        CHECK_STR(send_events(&r, "k", 9, cases[i].later), "");
        CHECK_STR(send_events(&r, "k", 1, cases[i].later), cases[i].expected);
    }
}

TEST(only_a_known_result_of_the_same_key_ends_the_report)
{
    OWNED(rule) r = {0};
    CHECK(rule_open(&r, "when: a or b"));
    for (int round = 0; round < 2; round++) {
        CHECK_STR(send_events(&r, "k", 1, "{\"b\":true}"), "");
        CHECK_STR(send_events(&r, "k", 9, "{\"a\":false}"), "");
        CHECK_STR(send_events(&r, "k", 50, "{\"battery\":9}"), "");
        CHECK(*send_events(&r, "k", 1, "{\"a\":false}") != '\0');
        CHECK(*send_events(&r, "k", 50, "{\"battery\":9}") != '\0');
        CHECK(*send_events(&r, "other", 1, "{\"a\":false,\"b\":false}") != '\0');
    }
    CHECK_STR(send_events(&r, "k", 1, "{\"a\":false,\"b\":false}"), "");
}

TEST(an_alarm_that_is_clearing_is_not_stuck)
{
    OWNED(rule) r = {0};
    CHECK(rule_open(&r, "when: a or b, clear_for: 1h"));
    CHECK_STR(send_events(&r, "k", 1, "{\"a\":true}"), "");
    CHECK_STR(send_events(&r, "k", 1, "{\"a\":false,\"b\":false}"), "");
    CHECK_STR(send_events(&r, "k", 20, "{\"a\":false}"), "");
}
