/* Tests the engine's public interface with programs compiled from VPL source. */
#include "common/engine/pipeline.h"

#include <stdio.h>

#include "common/base/err.h"
#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/vpl/program/program.h"
#include "tests/unit/test.h"

/* A pipeline under test and its outputs, recorded one per line. */
struct rig {
    struct program *program;
    struct pipeline *pipeline;
    struct diag_list why;
    struct text_builder output;
    struct pipeline_result result;
    uint64_t now_ms;
};

static void on_output(void *self, const struct pipeline_output *output)
{
    struct rig *rig = self;
    static const char *const kinds[] = {"publish", "terminal", "line"};
    text_append_format(&rig->output, "%s %.*s", kinds[output->kind], TEXT_ARGS(output->stream));
    if (output->kind == PIPELINE_OUTPUT_PUBLISH)
        text_append_format(&rig->output, " %u:%.*s q%d%s%s", output->connector, TEXT_ARGS(output->topic),
                           output->delivery, output->retain ? " r" : "", output->is_original ? " o" : "");
    text_append_format(&rig->output, " %.*s", (int)output->payload.length, (const char *)output->payload.data);
    if (output->kind != PIPELINE_OUTPUT_LINE) {
        text_append_char(&rig->output, ' ');
        pipeline_output_fields(output, &rig->output);
    }
    text_append_char(&rig->output, '\n');
}

static bool rig_open(struct rig *rig, const char *source)
{
    struct vpl_options vpl = {.mode = VPL_DEPLOY};
    struct pipeline_options options = {.on_output = on_output, .self = rig};
    *rig = (struct rig){.now_ms = 1000};
    if (vpl_compile(&rig->program, text_of(source), &vpl, &rig->why) != 0) return false;
    return pipeline_create(&rig->pipeline, rig->program, &options, &rig->why) == 0;
}

static void rig_close(struct rig *rig)
{
    pipeline_free(rig->pipeline);
    program_free(rig->program);
    diag_list_free(&rig->why);
    text_builder_free(&rig->output);
}

static const char *send_input(struct rig *rig, uint32_t connector, const char *topic, const char *payload)
{
    text_builder_clear(&rig->output);
    pipeline_input(rig->pipeline, connector, text_of(topic), bytes_of(payload, strlen(payload)), rig->now_ms,
                   &rig->result);
    pipeline_batch_end(rig->pipeline);
    return text_builder_cstr(&rig->output);
}

static bool counters_add_up(const struct rig *rig)
{
    const struct pipeline_counters *c = pipeline_counters(rig->pipeline);
    uint64_t rejected = 0;
    for (int i = 0; i < PIPELINE_REJECT_REASONS; i++) rejected += c->rejected_by_reason[i];
    return c->events_in ==
               c->events_passed + c->events_filtered + c->events_rejected + c->events_unrouted + c->events_failed &&
           rejected == c->events_rejected;
}

static const char *const simple = "connector Mq = mqtt(host: \"h\")\n"
                                  "stream S = E.from(Mq, topic: \"in/+\", dead_letter: \"dead\").where(v > 1).to(Mq, "
                                  "topic: \"out\", qos: 0, retain: true)\n";

TEST(each_input_is_counted_under_exactly_one_outcome)
{
    struct rig rig;
    CHECK(rig_open(&rig, simple));
    CHECK_STR(send_input(&rig, 0, "in/a", "{\"v\": 2}"), "publish S 0:out q0 r o {\"v\": 2} {\"v\":2}\n");
    CHECK(rig.result.outcome == PIPELINE_PASSED && rig.result.outputs == 1);
    CHECK_STR(send_input(&rig, 0, "in/a", "{\"v\":1}"), "");
    CHECK_INT(rig.result.outcome, PIPELINE_FILTERED);
    (void)send_input(&rig, 0, "in/a/b", "{\"v\":2}");
    CHECK_INT(rig.result.outcome, PIPELINE_UNROUTED);
    (void)send_input(&rig, 0, "in/a", "{\"event_type\":\"F\",\"v\":2}");
    CHECK_INT(rig.result.outcome, PIPELINE_UNROUTED);
    (void)send_input(&rig, 0, "in/a", "");
    CHECK_INT(rig.result.outcome, PIPELINE_REJECTED);
    CHECK_STR(rig.result.reason, "malformed_json");
    CHECK_TEXT(rig.result.dead_letter_topic, "dead");
    (void)send_input(&rig, 0, "in/a", "[1]");
    CHECK_STR(rig.result.reason, "not_an_object");
    (void)send_input(&rig, 0, "in/a", "{\"v\":\"\xff\"}");
    CHECK_STR(rig.result.reason, "invalid_utf8");
    const struct pipeline_counters *c = pipeline_counters(rig.pipeline);
    CHECK(counters_add_up(&rig) && c->events_in == 7 && c->events_passed == 1 && c->events_filtered == 1 &&
          c->events_unrouted == 2);
    CHECK(c->events_rejected == 3 && c->outputs_published == 1 && c->last_event_ms == 1000);
    rig_close(&rig);
}

TEST(input_fails_when_its_only_output_is_dropped)
{
    struct rig rig;
    CHECK(rig_open(&rig, "connector Mq = mqtt(host: \"h\")\n"
                         "stream S = E.from(Mq, topic: \"in\").to(Mq, topic: \"out/${v}\")\n"
                         "stream T = E.where(w == 1).to(Mq, topic: \"t\")\n"));
    (void)send_input(&rig, 0, "in", "{\"v\":[1]}");
    CHECK_INT(rig.result.outcome, PIPELINE_FAILED);
    (void)send_input(&rig, 0, "in", "{\"w\":1}");
    CHECK(rig.result.outcome == PIPELINE_PASSED && rig.result.outputs == 1);
    CHECK(counters_add_up(&rig));
    CHECK_INT(pipeline_counters(rig.pipeline)->outputs_dropped_topic, 2);
    rig_close(&rig);
}

TEST(a_stored_program_still_resets_an_item_with_null)
{
    struct rig rig = {.now_ms = 1000};
    struct text source = TEXT("stream S = E.from(Mq, topic: \"in\").emit(n: if on then (prev(n) ?? 0) + 1 else null)\n"
                              "    .to(Mq, topic: \"out\", payload: n)\nconnector Mq = mqtt(host: \"h\")\n");
    struct pipeline_options options = {.on_output = on_output, .self = &rig};
    CHECK_INT(vpl_compile(&rig.program, source, &(struct vpl_options){.was_accepted = true}, &rig.why), 0);
    CHECK(rig.program->new_error.message != NULL &&
          pipeline_create(&rig.pipeline, rig.program, &options, &rig.why) == 0);
    CHECK(strchr(send_input(&rig, 0, "in", "{\"on\":true}"), '1') != NULL);
    CHECK(strchr(send_input(&rig, 0, "in", "{\"on\":true}"), '2') != NULL);
    CHECK_STR(send_input(&rig, 0, "in", "{\"on\":false}"), "");
    CHECK(strchr(send_input(&rig, 0, "in", "{\"on\":true}"), '3') == NULL && rig.result.outputs == 1);
    CHECK_INT(pipeline_operator(rig.pipeline, pipeline_operators_count(rig.pipeline) - 1).unknown, 1);
    rig_close(&rig);
}

/* Sends the payloads a minute apart, and returns the number of outputs that contain `wanted`. */
static uint32_t count_outputs(struct rig *rig, const char *payloads, const char *wanted)
{
    uint32_t count = 0;
    for (struct text rest = text_of(payloads), payload; rest.length > 0;) {
        OWNED(text_builder) copy = {0};
        (void)text_cut(rest, ' ', &payload, &rest);
        text_append(&copy, payload);
        (void)send_input(rig, 0, "in", text_builder_cstr(&copy));
        pipeline_advance(rig->pipeline, rig->now_ms += 60000);
        count += strstr(text_builder_cstr(&rig->output), wanted) != NULL;
    }
    return count;
}

TEST(the_legacy_results_apply_only_while_they_are_selected)
{
    static const struct {
        const char *rule, *legacy, *current, *wanted;
    } cases[] = {
        {").alarm(when: a or b)", "{\"a\":true} {\"a\":false}", "{\"a\":false}", "cleared"},
        {").aggregate(i: increase(n)).where(i < 99 and i > 2 or i == 1000001)",
         "{\"n\":1} {\"n\":2} {\"n\":1000000} {\"n\":4}", "{\"n\":1000001} {\"n\":99999999} {\"n\":1000002}", "\"i\""},
        {").emit(a)", "{\"type\":\"S\",\"a\":1}", "{\"type\":\"S\",\"a\":1}", "\"a\":1"},
        {").emit(a: data.a)", "{\"type\":\"E\",\"data\":{\"a\":1}}", "{\"type\":\"E\",\"data\":{\"a\":1}}", "\"a\":1"},
        {", time: ts, allowed_lateness: 5s).changed(ts)", "{\"ts\":500} {\"ts\":500}", "{\"ts\":500}", "500"},
        {", format: \"value\").where(value == \"ON\").emit(hit: 1)", "ON\r\n", "ON\r\n", "hit"},
        {", format: \"value\").where(hour(value, \"UTC\") >= 0).emit(hit: 1)", "2026-03-05 2026-03-05T10:00",
         "2026-03-05", "hit"},
        {").to(Mq, topic: \"o\", format: \"influx\", integers: [a])", "{\"a\":\"1\"}", "{\"a\":\"1\"}", "a=1i"},
        {").partition_by(a).to(Mq, topic: \"o\", format: \"influx\")", "{\"a\":1}", "{\"a\":1}", "a_field"},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct rig rig;
        char source[256];
        (void)snprintf(source, sizeof source, "connector Mq = mqtt(host: \"h\")\nstream S = E.from(Mq, topic: \"in\"%s",
                       cases[i].rule);
        CHECK(rig_open(&rig, source));
        pipeline_set_legacy(rig.pipeline, true);
        CHECK_INT(count_outputs(&rig, cases[i].legacy, cases[i].wanted), 0);
        pipeline_set_legacy(rig.pipeline, false);
        CHECK_INT(count_outputs(&rig, cases[i].current, cases[i].wanted), 1);
        rig_close(&rig);
    }
}

TEST(the_legacy_results_include_old_and_repeated_sparkplug_wills)
{
    for (int is_legacy = 0; is_legacy < 2; is_legacy++) {
        struct rig rig;
        size_t deaths = 0;
        CHECK(rig_open(&rig, "connector Mq = mqtt(host: \"h\")\n"
                             "stream S = E.from(Mq, topic: \"spBv1.0/#\", format: \"sparkplug\").emit(kind)"));
        pipeline_set_legacy(rig.pipeline, is_legacy);
#define BD_SEQ "\022\011\012\005bdSeq\130"
        (void)send_input(&rig, 0, "spBv1.0/g/NBIRTH/n", BD_SEQ "\3");
        (void)send_input(&rig, 0, "spBv1.0/g/NBIRTH/n", BD_SEQ "\1");
        for (int i = 0; i < 3; i++)
            deaths +=
                strstr(send_input(&rig, 0, "spBv1.0/g/NDEATH/n", i == 0 ? BD_SEQ "\3" : BD_SEQ "\1"), "death") != NULL;
        CHECK_INT(deaths, is_legacy ? 3 : 1);
        rig_close(&rig);
    }
}

TEST(an_envelope_that_was_stored_with_the_legacy_results_stays_unwrapped)
{
    struct rig rig;
    CHECK(rig_open(&rig, "connector Mq = mqtt(host: \"h\")\n"
                         "stream S = E.from(Mq, topic: \"in\").delay(1s).emit(a, b: data.a)"));
    pipeline_set_legacy(rig.pipeline, true);
    (void)send_input(&rig, 0, "in", "{\"type\":\"E\",\"data\":{\"a\":1}}");
    pipeline_set_legacy(rig.pipeline, false);
    (void)send_input(&rig, 0, "in", "{\"type\":\"E\",\"data\":{\"a\":2}}");
    pipeline_advance(rig.pipeline, 5000);
    CHECK(strstr(text_builder_cstr(&rig.output), ",\"a\":1}") != NULL);
    CHECK(strstr(text_builder_cstr(&rig.output), ",\"a\":2,\"b\":2}") != NULL);
    rig_close(&rig);
}

TEST(an_envelope_is_unwrapped_if_both_levels_exceed_the_payload_limit)
{
    struct rig rig;
    OWNED(text_builder) payload = {0};
    CHECK(rig_open(&rig, "connector Mq = mqtt(host: \"h\")\nstream S = E.from(Mq, topic: \"in\").emit(a, b: data.a)"));
    text_append_format(&payload, "{\"type\":\"E\",\"data\":{\"a\":1,\"x\":\"%*s\"}}", LIMIT_PAYLOAD_BYTES_MAX / 2, "");
    CHECK(strstr(send_input(&rig, 0, "in", text_builder_cstr(&payload)), ",\"a\":1}") != NULL);
    rig_close(&rig);
}

TEST(a_key_below_data_selects_the_same_replica_with_and_without_an_envelope)
{
    struct rig rig;
    struct pipeline *replica;
    uint32_t owned = 0;
    CHECK(rig_open(&rig, "connector Mq = mqtt(host: \"h\")\nstream S = E.from(Mq, topic: \"in\").emit(id: data.id)"));
    struct pipeline_options options = {.on_output = on_output, .self = &rig, .partition_key = "data.id", .replicas = 2};
    CHECK_INT(pipeline_create(&replica, rig.program, &options, &rig.why), 0);
    for (unsigned id = 0; id < 20; id++) {
        struct pipeline_result results[2];
        for (unsigned i = 0; i < 2; i++) {
            char payload[64];
            (void)snprintf(payload, sizeof payload, "{\"type\":\"E\",\"data\":{\"id\":%u}%s}", id, i ? ",\"x\":1" : "");
            pipeline_input(replica, 0, TEXT("in"), bytes_of(payload, strlen(payload)), 1000, &results[i]);
        }
        CHECK_INT(results[0].is_for_other_replica, results[1].is_for_other_replica);
        owned += !results[0].is_for_other_replica;
    }
    CHECK(owned > 0 && owned < 20);
    pipeline_free(replica);
    rig_close(&rig);
}

TEST(an_output_over_the_payload_limit_is_dropped_and_counted)
{
    struct rig rig;
    static char payload[LIMIT_PAYLOAD_BYTES_MAX + 1];
    CHECK(rig_open(&rig, "connector Mq = mqtt(host: \"h\")\nstream S = E.from(Mq, topic: \"in\").emit(a: v, b: "
                         "v).to(Mq, topic: \"out\")\n"));
    memset(payload, 'x', sizeof payload - 1);
    memcpy(payload, "{\"v\":\"", 6);
    memcpy(payload + sizeof payload - 3, "\"}", 2);
    (void)send_input(&rig, 0, "in", payload);
    CHECK(rig.result.outcome == PIPELINE_FAILED && pipeline_counters(rig.pipeline)->outputs_dropped_size == 1 &&
          counters_add_up(&rig));
    rig_close(&rig);
}

TEST(injected_events_match_every_source_and_are_serialized)
{
    struct rig rig;
    CHECK(rig_open(
        &rig,
        "connector Mq = mqtt(host: \"h\")\n"
        "stream S = E.from(Mq, topic: \"a\").to(Mq, topic: \"s\")\nstream T = E.from(Mq, topic: \"b\").where(x == 1)\n"
        "stream U = E.where(type == \"t\")\n"));
    rig.now_ms = 0;
    const char *json = "{\"x\": 1, \"o\":{\"k\": [1.50]},\"type\":\"t\",\"event_type\":\"Z\"}";
    struct bytes fields = bytes_of(json, strlen(json));
    pipeline_inject(rig.pipeline, TEXT("E"), fields, rig.now_ms, &rig.result);
    const char *built =
        "{\"event_type\":\"E\",\"timestamp\":\"1970-01-01T00:00:00.000Z\",\"x\":1,\"o\":{\"k\":[1.50]},\"type\":\"t\"}";
    const char *tail = "{\"x\":1,\"o\":{\"k\":[1.50]},\"type\":\"t\"}";
    struct text_builder expected = {0};
    text_append_format(&expected, "publish S 0:s q1 %s %s\nterminal T %s %s\nterminal U %s %s\n", built, tail, built,
                       tail, built, tail);
    CHECK_STR(text_builder_cstr(&rig.output), text_builder_cstr(&expected));
    CHECK_INT(rig.result.outputs, 3);
    CHECK_STR(send_input(&rig, PIPELINE_INJECTED, "ignored", "{\"x\":2}"), "publish S 0:s q1 o {\"x\":2} {\"x\":2}\n");
    pipeline_inject(rig.pipeline, TEXT("E"), bytes_of(NULL, 0), rig.now_ms, &rig.result);
    CHECK_INT(rig.result.outcome, PIPELINE_PASSED);
    pipeline_inject(rig.pipeline, TEXT("Absent"), bytes_of("{}", 2), rig.now_ms, &rig.result);
    CHECK_INT(rig.result.outcome, PIPELINE_UNROUTED);
    pipeline_inject(rig.pipeline, TEXT("E"), bytes_of("[]", 2), rig.now_ms, &rig.result);
    CHECK_INT(rig.result.outcome, PIPELINE_REJECTED);
    CHECK(counters_add_up(&rig));
    text_builder_free(&expected);
    rig_close(&rig);
}

TEST(equal_filters_merge_into_one_subscription_with_the_highest_qos)
{
    struct rig rig;
    uint32_t count;
    CHECK(rig_open(&rig, "connector A = mqtt(host: \"a\", topic: \"t\", qos: 0)\nconnector B = mqtt(host: \"b\")\n"
                         "stream S = X.from(A)\nstream T = Y.from(A, topic: \"t\", qos: 1)\nstream U = Y.from(A, "
                         "topic: \"t\", share: \"g\", qos: 0)\n"
                         "stream V = Z.from(B, topic: \"t\")\n"));
    const struct program_subscription *all = pipeline_subscriptions(rig.pipeline, &count);
    CHECK_INT(count, 3);
    CHECK(all[0].connector == 0 && all[0].delivery == 1 && all[0].share.length == 0);
    CHECK_TEXT(all[1].share, "g");
    CHECK(all[1].delivery == 0 && all[2].connector == 1 && all[2].delivery == 1);
    CHECK(pipeline_is_subscribed(rig.pipeline, 0, TEXT("t")) && !pipeline_is_subscribed(rig.pipeline, 0, TEXT("u")));
    CHECK(!pipeline_is_subscribed(rig.pipeline, 2, TEXT("t")));
    rig_close(&rig);
}

TEST(filter_covered_by_another_is_not_subscribed_separately)
{
    struct rig rig;
    uint32_t count;
    CHECK(rig_open(&rig, "connector A = mqtt(host: \"a\")\nconnector B = mqtt(host: \"b\")\nstream S = X.from(A, "
                         "topic: \"t/a\", qos: 1)\n"
                         "stream T = X.from(A, topic: \"t/+\", qos: 0)\nstream U = X.from(A, topic: \"t/#\", qos: "
                         "0)\nstream V = X.from(A, topic: \"+/a\")\n"
                         "stream W = X.from(B, topic: \"t/a\")\nstream Y = X.from(A, topic: \"t/a\", share: \"g\")\n"));
    const struct program_subscription *all = pipeline_subscriptions(rig.pipeline, &count);
    CHECK_INT(count, 4);
    CHECK_TEXT(all[0].filter, "t/#");
    CHECK_INT(all[0].delivery, 1);
    CHECK_TEXT(all[1].filter, "+/a");
    CHECK(all[2].connector == 1 && text_is(all[3].share, "g"));
    rig_close(&rig);
}

TEST(global_that_evaluates_to_null_is_an_error)
{
    struct rig rig;
    CHECK(!rig_open(&rig, "let a = 1\nlet b = sqrt(0 - a)\nlet c = null\n"));
    CHECK_INT(rig.why.errors, 1);
    CHECK_STR(rig.why.items[0].code, "E042");
    CHECK_INT(rig.why.items[0].line, 2);
    rig_close(&rig);
}

static void check_hint(const char *source, const char *hint)
{
    struct rig rig;
    CHECK(!rig_open(&rig, source));
    CHECK_STR(rig.why.items[rig.why.count - 1].hint, hint);
    rig_close(&rig);
}
TEST(hint_for_a_null_global_names_the_subexpression)
{
    check_hint("let a = 3 * (2 + sqrt(0 - 1)) - len([1, 2])\n", "`sqrt` at 1:18 evaluates to null");
    check_hint("let a = 1 / 0\n", "`divide` at 1:9 evaluates to null");
    check_hint("let a = (sqrt(0 - 1) ?? 2) * [1, 2][7]\n", "`index` at 1:30 evaluates to null");
    check_hint("let a = null\nlet b = if true then max(1, a) else 2\n", "`a` at 2:29 evaluates to null");
    check_hint("fn f(x): x / 0\nlet a = max(1, f(3))\n", "`f` at 2:16 evaluates to null");
    check_hint("fn f(n): if n > 0 then f(n - 1) + f(n - 1) else 1\nlet a = f(60)\n",
               "evaluating the globals exceeded the step limit");
    check_hint("let a = {x: 1}\nlet b = a.x.y\n", "`member` at 2:9 evaluates to null");
}

TEST(pipeline_clock_is_monotonic)
{
    struct rig rig;
    CHECK(rig_open(&rig, "connector Mq = mqtt(host: \"h\")\nstream S = E.from(Mq, topic: \"in\").emit(t: now())\n"));
    (void)send_input(&rig, 0, "in", "{}");
    rig.now_ms = 500;
    CHECK_STR(send_input(&rig, 0, "in", "{}"),
              "terminal S "
              "{\"event_type\":\"S\",\"timestamp\":\"1970-01-01T00:00:01.000Z\",\"t\":\"1970-01-01T00:00:01.000Z\"}"
              " {\"t\":\"1970-01-01T00:00:01.000Z\"}\n");
    rig_close(&rig);
}

#define LINES_SENT (LIMIT_LOG_LINES_PER_S + 7)

TEST(log_lines_are_limited_per_second)
{
    struct rig rig;
    CHECK(rig_open(
        &rig,
        "connector Mq = mqtt(host: \"h\")\nstream S = E.from(Mq, topic: \"in\").print(n).to(Mq, topic: \"o\")\n"));
    for (uint32_t i = 0; i < LINES_SENT; i++) (void)send_input(&rig, 0, "in", "{}");
    CHECK_INT(pipeline_counters(rig.pipeline)->lines_dropped, LINES_SENT - LIMIT_LOG_LINES_PER_S);
    rig.now_ms += 1000;
    CHECK_STR(send_input(&rig, 0, "in", "{}"), "line S print S: null\npublish S 0:o q1 o {} {}\n");
    rig_close(&rig);
}

TEST(inspecting_outputs_does_not_affect_results)
{
    const char *source =
        "connector Mq = mqtt(host: \"h\")\nfn busy(n):\n    var s = 0\n    for i in n: s := s + len(l)\n    s\n"
        "stream S = E.from(Mq, topic: \"in\").to(Mq, topic: \"a\").to(Mq, topic: \"b\").emit(x: busy(9000)).to(Mq, "
        "topic: \"c\")\n";
    struct rig rig;
    CHECK(rig_open(&rig, source));
    struct text_builder payload = {0};
    text_append_cstr(&payload, "{\"l\":[0");
    for (int i = 0; i < 100000; i++) text_append_cstr(&payload, ",1");
    text_append_cstr(&payload, "]}");
    const char *with_taps = send_input(&rig, 0, "in", text_builder_cstr(&payload));
    CHECK(
        strstr(with_taps,
               "publish S 0:c q1 {\"event_type\":\"S\",\"timestamp\":\"1970-01-01T00:00:01.000Z\",\"x\":900009000} ") !=
        NULL);
    text_builder_free(&payload);
    rig_close(&rig);
}

TEST(source_reports_the_sequence_number_of_each_input)
{
    struct rig rig;
    CHECK(rig_open(&rig, "connector Mq = mqtt(host: \"h\", sequence: \"n\")\n"
                         "stream A = X.from(Mq, topic: \"a\", sequence: \"id\").where(v > 1).to(Mq, topic: \"out\")\n"
                         "stream B = X.from(Mq, topic: \"b\").to(Mq, topic: \"out\")\n"
                         "stream C = X.from(Mq, topic: \"c\", share: \"g\").to(Mq, topic: \"out\")\n"));
    static const struct {
        const char *topic, *payload;
        enum pipeline_sequence_status numbered;
        uint64_t number;
    } cases[] = {
        {"a", "{\"v\":0,\"id\":7}", PIPELINE_SEQUENCE_FOUND, 7}, /* A filtered event still reports its number. */
        {"a", "{\"v\":2,\"id\":9007199254740991}", PIPELINE_SEQUENCE_FOUND, PIPELINE_SEQUENCE_MAX},
        {"a", "{\"v\":2,\"id\":9007199254740992}", PIPELINE_SEQUENCE_MISSING, 0},
        {"a", "{\"v\":2,\"id\":-1}", PIPELINE_SEQUENCE_MISSING, 0},
        {"a", "{\"v\":2,\"id\":1.0}", PIPELINE_SEQUENCE_MISSING, 0},
        {"a", "{\"v\":2,\"id\":\"8\"}", PIPELINE_SEQUENCE_MISSING, 0},
        {"a", "{\"v\":2,\"n\":8}", PIPELINE_SEQUENCE_MISSING, 0},
        {"b", "{\"v\":2,\"n\":8}", PIPELINE_SEQUENCE_FOUND, 8}, /* This source uses the connector's sequence field. */
        /* Gaps are normal in a shared subscription, so its numbers are not tracked. */
        {"c", "{\"v\":2,\"n\":8}", PIPELINE_SEQUENCE_UNUSED, 0},
        {"a", "{", PIPELINE_SEQUENCE_UNUSED, 0},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        (void)send_input(&rig, 0, cases[i].topic, cases[i].payload);
        CHECK_INT(rig.result.sequence_status, cases[i].numbered);
        if (cases[i].numbered == PIPELINE_SEQUENCE_FOUND) CHECK_INT(rig.result.sequence_number, cases[i].number);
    }
    (void)send_input(&rig, PIPELINE_INJECTED, "", "{\"type\":\"X\",\"v\":2,\"id\":8}");
    CHECK_INT(rig.result.sequence_status, PIPELINE_SEQUENCE_UNUSED);
    rig_close(&rig);
}

TEST(the_wall_clock_alone_does_not_move_the_watermark)
{
    struct rig rig;
    CHECK(rig_open(&rig, "connector Mq = mqtt(host: \"h\")\n"
                         "stream S = E.from(Mq, topic: \"in\", time: ts, allowed_lateness: 1s, max_ahead: "
                         "1m, idle: null).changed(ts).emit(ts).to(Mq, topic: \"out\")\n"));
    rig.now_ms = 5000000;
    CHECK_STR(send_input(&rig, 0, "in", "{\"ts\":4990000}"), "");
    CHECK_INT(rig.result.outcome, PIPELINE_PASSED); /* The event is buffered until the watermark reaches it. */
    CHECK_STR(send_input(&rig, 0, "in", "{\"ts\":5060001}"), "");
    CHECK_STR(rig.result.reason, "time_ahead");
    CHECK_STR(send_input(&rig, 0, "in", "{\"ts\":\"\"}"), "");
    CHECK_STR(rig.result.reason, "no_time");
    CHECK_INT(pipeline_due_ms(rig.pipeline), INT64_MAX);
    pipeline_advance(rig.pipeline, rig.now_ms = 9000000);
    CHECK_STR(text_builder_cstr(&rig.output), "");
    CHECK_STR(send_input(&rig, 0, "in", "{\"ts\":5060000}"),
              "publish S 0:out q1 {\"event_type\":\"S\",\"timestamp\":\"1970-01-01T01:23:10.000Z\",\"ts\":4990000} "
              "{\"ts\":4990000}\n");
    CHECK_STR(send_input(&rig, 0, "in", "{\"ts\":4989999}"), "");
    CHECK(rig.result.outcome == PIPELINE_FILTERED && rig.result.is_late);
    const struct pipeline_counters *c = pipeline_counters(rig.pipeline);
    CHECK(counters_add_up(&rig) && c->events_late == 1 && c->events_rejected == 2 && c->last_event_ms == 9000000);
    rig_close(&rig);
}

TEST(timer_starts_with_the_clock_and_runs_in_one_replica)
{
    struct rig rig;
    CHECK(rig_open(&rig, "stream Beat = timer(10s)"));
    CHECK_INT(pipeline_due_ms(rig.pipeline), 0); /* The pipeline is due immediately so that its clock gets started. */
    pipeline_advance(rig.pipeline, 1000000007000);
    CHECK_STR(text_builder_cstr(&rig.output), "");
    CHECK_INT(pipeline_due_ms(rig.pipeline), 1000000010000);
    pipeline_advance(rig.pipeline, 1000000010000);
    CHECK_STR(text_builder_cstr(&rig.output),
              "terminal Beat {\"event_type\":\"Beat\",\"timestamp\":\"2001-09-09T01:46:50.000Z\"} {}\n");
    struct pipeline *second = NULL;
    CHECK_INT(pipeline_create(&second, rig.program, &(struct pipeline_options){.replica = 1, .replicas = 2}, &rig.why),
              0);
    pipeline_advance(second, 1000000007000);
    CHECK_INT(pipeline_due_ms(second), INT64_MAX);
    pipeline_free(second);
    rig_close(&rig);
}

TEST(changing_a_timer_restarts_it_without_reporting_a_reset)
{
    struct rig old, new;
    struct bytes_buffer state = {0};
    struct text_builder reset_message = {0};
    CHECK(rig_open(&old, "stream A = timer(10s)\nstream B = timer(10s).emit(n: (prev(n) ?? 0) + 1)"));
    CHECK(rig_open(&new, "stream A = timer(20s)\nstream B = timer(20s).emit(n: (prev(n) ?? 0) + 1)"));
    pipeline_advance(old.pipeline, 0);
    pipeline_advance(old.pipeline, 10000);
    pipeline_write_state(old.pipeline, &state);
    CHECK_INT(pipeline_read_state(new.pipeline, bytes_buffer_view(&state), &reset_message), 0);
    CHECK_STR(text_builder_cstr(&reset_message), "");
    CHECK_INT(pipeline_due_ms(new.pipeline), 0);
    text_builder_free(&reset_message);
    bytes_buffer_free(&state);
    rig_close(&old);
    rig_close(&new);
}

/* Replaces the rig's program with `source` and restores the previous state. Returns the message that describes any
 * state reset. As in a worker, each connector gets its own route. */
static const char *update(struct rig *rig, const char *source)
{
    struct bytes_buffer state = {0};
    uint32_t count;
    pipeline_write_state(rig->pipeline, &state);
    rig_close(rig);
    INVARIANT(rig_open(rig, source));
    const struct program_subscription *all = pipeline_subscriptions(rig->pipeline, &count);
    for (uint32_t i = 0; i < count; i++) pipeline_set_route(rig->pipeline, i, all[i].connector, all[i].connector);
    INVARIANT(pipeline_read_state(rig->pipeline, bytes_buffer_view(&state), &rig->output) == 0);
    bytes_buffer_free(&state);
    return text_builder_cstr(&rig->output);
}
#define MQ "connector Mq = mqtt(host: \"h\")\n"

TEST(each_reset_stream_is_listed_once_even_if_its_name_is_part_of_the_message)
{
    struct rig rig;
    CHECK(rig_open(
        &rig, "stream Total2 = E.distinct(a).changed(a)\nstream Total = E.distinct(a)\nstream update = E.distinct(a)"));
    (void)send_input(&rig, PIPELINE_INJECTED, "", "{\"event_type\":\"E\",\"a\":1}");
    CHECK_STR(
        update(&rig,
               "stream Total2 = E.distinct(b).changed(b)\nstream Total = E.distinct(b)\nstream update = E.distinct(b)"),
        "the update changed Total2, Total, update");
    rig_close(&rig);
}

TEST(buffered_events_survive_an_update_that_removes_allowed_lateness)
{
    struct rig rig;
    CHECK(rig_open(&rig,
                   MQ "stream S = E.from(Mq, topic: \"in\", time: ts, allowed_lateness: 1s).changed(v).where(v > 1)"));
    CHECK_STR(send_input(&rig, 0, "in", "{\"v\":7,\"ts\":500}"), "");
    CHECK_STR(update(&rig, MQ "stream S = E.from(Mq, topic: \"in\", time: ts).changed(v).where(v > 1)"), "");
    CHECK_STR(send_input(&rig, 0, "in", "{\"ts\":600,\"v\":0}"),
              "terminal S {\"v\":7,\"ts\":500} {\"v\":7,\"ts\":500}\n");
    rig_close(&rig);
}

TEST(clock_resets_if_an_update_resets_all_state)
{
    struct rig rig;
    CHECK(rig_open(&rig, MQ "stream S = E.from(Mq, topic: \"in\").window(1m)"));
    rig.now_ms = 9000000;
    CHECK_STR(send_input(&rig, 0, "in", "{}"), "");
    CHECK_STR(update(&rig, MQ "stream S = E.from(Mq, topic: \"in\", time: ts, max_ahead: 400d, allowed_lateness: 0s, "
                              "idle: null).window(1m)"),
              "the update changed S");
    CHECK_STR(send_input(&rig, 0, "in", "{\"ts\":5}"), "");
    rig.now_ms = 9000000000;
    CHECK_STR(send_input(&rig, 0, "in", "{\"ts\":9000000000}"), "terminal S {\"ts\":5} {\"ts\":5}\n");
    CHECK_STR(update(&rig, MQ "stream S = E.from(Mq, topic: \"in\").window(1m)"), "the update changed S");
    CHECK_STR(send_input(&rig, 0, "in", "{}"), "");
    CHECK_INT(pipeline_due_ms(rig.pipeline), 60000);
    rig_close(&rig);
}

#define RARELY_MATCHING_STREAM \
    MQ "stream A = E.from(Mq, topic: \"in\", time: ts, allowed_lateness: 0s, idle: null).where(alarm).window(1m)\n"

TEST(clock_is_preserved_for_an_unchanged_stream_with_empty_state)
{
    struct rig rig;
    CHECK(rig_open(&rig, RARELY_MATCHING_STREAM "stream B = E.window(1m)"));
    rig.now_ms = 120000;
    CHECK_STR(send_input(&rig, 0, "in", "{\"ts\":120000}"), "");
    CHECK_STR(update(&rig, RARELY_MATCHING_STREAM "stream B = E.window(2m)"), "the update changed B");
    CHECK_STR(send_input(&rig, 0, "in", "{\"ts\":8}"), "");
    CHECK(rig.result.is_late);
    rig_close(&rig);
}

TEST(a_batch_moves_the_watermark_after_its_last_event)
{
    struct rig rig;
    const char *both = "[{\"ts\":5000},{\"ts\":5001}]";
    CHECK(rig_open(&rig, MQ "stream A = E.from(Mq, topic: \"a\", time: ts, allowed_lateness: 1s).changed(ts)\n"
                            "stream B = F.from(Mq, topic: \"b\", time: ts).changed(ts)"));
    pipeline_free(rig.pipeline);
    struct pipeline_options options = {.on_output = on_output, .self = &rig, .outputs_per_advance = 1};
    CHECK_INT(pipeline_create(&rig.pipeline, rig.program, &options, &rig.why), 0);
    CHECK_STR(send_input(&rig, 0, "a", "{\"ts\":1}"), "");
    CHECK_STR(send_input(&rig, 0, "a", "{\"ts\":2}"), "");
    pipeline_input(rig.pipeline, 0, TEXT("b"), bytes_of(both, strlen(both)), 5000, &rig.result);
    CHECK(rig.result.has_more && !pipeline_is_behind(rig.pipeline));
    pipeline_next(rig.pipeline, &rig.result);
    CHECK(pipeline_is_behind(rig.pipeline));
    pipeline_drain_reorder_buffer(rig.pipeline);
    CHECK_STR(text_builder_cstr(&rig.output),
              "terminal A {\"ts\":1} {\"ts\":1}\nterminal A {\"ts\":2} {\"ts\":2}\n"
              "terminal B {\"ts\":5000} {\"ts\":5000}\nterminal B {\"ts\":5001} {\"ts\":5001}\n");
    rig_close(&rig);
}

/* Corrupts a snapshot of `program` and checks that the snapshot is rejected. The bytes `replacement` are written
 * `offset` bytes after the start of the last occurrence of `marker`. */
static void check_corrupt_snapshot(const char *program, struct bytes marker, size_t offset, struct bytes replacement)
{
    const char *payload = "{\"event_type\":\"A\",\"k\":\"some text\"}";
    struct rig rig;
    struct bytes_buffer state = {0};
    struct text_builder reset_message = {0};
    CHECK(rig_open(&rig, program));
    for (int i = 0; i < 2; i++) (void)send_input(&rig, PIPELINE_INJECTED, "", payload);
    pipeline_write_state(rig.pipeline, &state);
    uint8_t *at = state.data + state.length - marker.length;
    while (at > state.data && memcmp(at, marker.data, marker.length) != 0) at--;
    CHECK(at > state.data);
    CHECK_INT(pipeline_replace_state(rig.pipeline, bytes_buffer_view(&state)), 0);
    memcpy(at + offset, replacement.data, replacement.length);
    state.length -= BYTES_CRC_BYTES;
    bytes_buffer_append_crc(&state, 0);
    CHECK_INT(pipeline_replace_state(rig.pipeline, bytes_buffer_view(&state)), ERR_CORRUPT);
    CHECK(pipeline_has_state(rig.pipeline)); /* The pipeline keeps its existing state. */
    pipeline_free(rig.pipeline);
    CHECK_INT(pipeline_create(&rig.pipeline, rig.program, &(struct pipeline_options){0}, &rig.why), 0);
    CHECK_INT(pipeline_read_state(rig.pipeline, bytes_buffer_view(&state), &reset_message), ERR_CORRUPT);
    CHECK(!pipeline_has_state(rig.pipeline));
    text_builder_free(&reset_message);
    bytes_buffer_free(&state);
    rig_close(&rig);
}
TEST(snapshot_with_any_flipped_bit_or_missing_tail_is_rejected)
{
    struct rig rig;
    OWNED(bytes_buffer) state = {0}, after = {0};
    CHECK(rig_open(&rig, "stream S = A.window(5).aggregate(n: count())"));
    (void)send_input(&rig, PIPELINE_INJECTED, "", "{\"event_type\":\"A\"}");
    pipeline_write_state(rig.pipeline, &state);
    for (size_t at = 0; at < state.length; at++) {
        CHECK_INT(pipeline_replace_state(rig.pipeline, bytes_of(state.data, at)), ERR_CORRUPT);
        state.data[at] ^= 1;
        CHECK_INT(pipeline_replace_state(rig.pipeline, bytes_buffer_view(&state)), ERR_CORRUPT);
        state.data[at] ^= 1;
    }
    pipeline_write_state(rig.pipeline, &after);
    CHECK(after.length == state.length && memcmp(after.data, state.data, state.length) == 0);
    rig_close(&rig);
}
TEST(inconsistent_snapshot_is_rejected_entirely)
{
    const struct bytes never = bytes_of("\xff\xff\xff\xff\xff\xff\xff\x7f", 8), stored = bytes_of("some text", 9);
    /* Set a deadline on an operator that has no timers. */
    check_corrupt_snapshot("stream T = A.distinct(k)", never, 0, bytes_of("\1\0\0\0\0\0\0\0", 8));
    /* Set a deadline so far in the past that the window would fire almost endlessly. */
    check_corrupt_snapshot("stream T = A.window(1ms, keep: 1h).aggregate(n: count())",
                           bytes_of("\xe9\3\0\0\0\0\0\0", 8), 0, bytes_of("\0\0\0\0\0\0\0\x80", 8));
    /* Set an impossibly large count of zero-length rows. */
    check_corrupt_snapshot("stream T = A.window(50).aggregate(n: count())", never, 16, bytes_of("\xff\xff\xff\xff", 4));
    /* Set a step index that the sequence does not have. The index follows the run's retained value, its deadline and
     * its next comparison value. */
    check_corrupt_snapshot("stream T = A as a -> B as b .emit(k: a.k)", stored, stored.length + 16,
                           bytes_of("\x40", 1));
    /* Put invalid UTF-8 in a stored string. */
    check_corrupt_snapshot("stream T = A.window(5).aggregate(k: last(k))", stored, 0, bytes_of("\xff", 1));
}

TEST(partitioning_change_resets_state_and_reports_it)
{
    struct rig rig;
    struct pipeline *two = NULL, *three = NULL;
    struct bytes_buffer state = {0};
    struct text_builder reset_message = {0};
    struct pipeline_result result;
    CHECK(rig_open(&rig, "stream A = E.partition_by(k).window(5)\nstream B = E.partition_by(k).limit(5)"));
    CHECK_INT(
        pipeline_create(&two, rig.program, &(struct pipeline_options){.replicas = 2, .partition_key = "k"}, &rig.why),
        0);
    CHECK_INT(
        pipeline_create(&three, rig.program, &(struct pipeline_options){.replicas = 3, .partition_key = "k"}, &rig.why),
        0);
    pipeline_inject(two, TEXT("E"), bytes_of("{\"k\":1}", 7), 0, &result);
    pipeline_batch_end(two);
    pipeline_write_state(two, &state);
    CHECK_INT(pipeline_read_state(three, bytes_buffer_view(&state), &reset_message), 0);
    CHECK_STR(text_builder_cstr(&reset_message), "the update changed the partitioning of A, B");
    CHECK(!pipeline_has_state(three));
    text_builder_free(&reset_message);
    bytes_buffer_free(&state);
    pipeline_free(two);
    pipeline_free(three);
    rig_close(&rig);
}

TEST(operator_statistics_use_vpl_names)
{
    struct rig rig;
    struct text_builder words = {0};
    CHECK(rig_open(
        &rig,
        "stream A = E.window(5).aggregate(n: count()).first().limit(5).distinct().changed().debounce(1s).throttle(1s)\n"
        "stream B = E.aggregate(n: count()).where(n > prev(n)).lookup(A, n)\n"
        "stream C = E as a -> F as b .within(1m).emit(k: a.k)\n"
        "stream D = join(E, F).on(E.k == F.k).window(1m).emit(k: E.k)\n"
        "stream T = timer(10s)"));
    for (uint32_t i = 0; i < pipeline_operators_count(rig.pipeline); i++)
        text_append_format(&words, " %s", pipeline_operator(rig.pipeline, i).name);
    CHECK_STR(text_builder_cstr(&words),
              " window first limit distinct changed debounce throttle aggregate prev where lookup sequence join timer");
    text_builder_free(&words);
    rig_close(&rig);
}

TEST(each_operator_counts_its_late_events)
{
    struct rig rig;
    CHECK(rig_open(&rig, MQ "stream In = E.from(Mq, topic: \"a\", time: ts, allowed_lateness: 0s, idle: null)\n"
                            "stream W = In.window(100ms).aggregate(n: count())\nstream C = In.changed(ts)\n"));
    static const char *const events[] = {"{\"ts\":150}", "{\"ts\":140}", "{}", "{\"ts\":99}"};
    for (size_t i = 0; i < ARRAY_COUNT(events); i++) (void)send_input(&rig, 0, "a", events[i]);
    CHECK_INT(pipeline_operators_count(rig.pipeline), 3);
    /* The event without a timestamp was rejected and is not counted here. */
    for (uint32_t i = 0; i < 3; i++) {
        CHECK_INT(pipeline_operator(rig.pipeline, i).events_in, 3);
        CHECK_INT(pipeline_operator(rig.pipeline, i).late, i);
    }
    CHECK_INT(pipeline_counters(rig.pipeline)->events_late, 2);
    rig_close(&rig);
}

/* Formats the counters of all operators. For example, "S where 3 1" means three events in and one event out. */
static const char *operator_counts(struct rig *rig)
{
    text_builder_clear(&rig->output);
    for (uint32_t i = 0; i < pipeline_operators_count(rig->pipeline); i++) {
        struct pipeline_operator o = pipeline_operator(rig->pipeline, i);
        text_append_format(&rig->output, "%s%.*s %s %u %u", i == 0 ? "" : ", ", TEXT_ARGS(o.stream), o.name,
                           (unsigned)o.events_in, (unsigned)o.events_out);
    }
    return text_builder_cstr(&rig->output);
}

TEST(each_operator_counts_events_in_and_out)
{
    static const char *const source = "connector Mq = mqtt(host: \"h\")\n"
                                      "fn twice(v: int):\n    emit D(v: v)\n    emit D(v: v + 1)\n"
                                      "stream A = E.from(Mq, topic: \"in/+\").where(v > 1).where(v > 2)\n"
                                      "stream B = E.from(Mq, topic: \"in/b\").where(v > 2)\n"
                                      "stream Again = E.from(Mq, topic: \"in/+\").where(v == 2)\n"
                                      "stream Any = E.where(v < 3)\n"
                                      "stream Two = A.process(twice(v)).where(v == 4)\n"
                                      "stream Both = merge(A.where(v == 3), Any).where(v > 1)\n";
    static const char *const numbers =
        "A from 4 4, A where 4 3, A where 3 2, B from 1 1, B where 1 1, Again from 4 4, Again where 4 1, "
        "Any where 4 2, Two process 2 4, Two where 4 2, Both merge 2 1, Both where 3 2";
    struct rig rig;
    CHECK(rig_open(&rig, source));
    for (int v = 1; v <= 4; v++) {
        char payload[32];
        (void)snprintf(payload, sizeof payload, "{\"v\":%d}", v);
        (void)send_input(&rig, 0, v == 3 ? "in/b" : "in/a", payload);
    }
    (void)send_input(&rig, 0, "in/a", "{\"event_type\":\"F\",\"v\":9}");
    CHECK_STR(operator_counts(&rig), numbers);
    rig_close(&rig);
}

/* Each buffered event came from a separate input, so the events must not have to share one step budget. */
TEST(all_events_flushed_by_a_window_reach_the_next_stream)
{
    enum { COUNT = 20000 };
    struct rig rig;
    char payload[64];
    CHECK(rig_open(&rig, "connector Mq = mqtt(host: \"h\")\n"
                         "stream Held = E.from(Mq, topic: \"in\").window(1h)\n"
                         "stream Seen = Held.emit(v: v + 1).changed(v)\n"
                         "stream Last = Seen.window(20000).aggregate(n: count())\n"));
    for (unsigned i = 0; i < COUNT; i++) {
        (void)snprintf(payload, sizeof payload, "{\"v\":%u}", i);
        CHECK_STR(send_input(&rig, 0, "in", payload), "");
    }
    pipeline_advance(rig.pipeline, 3600000);
    CHECK_STR(text_builder_cstr(&rig.output),
              "terminal Last {\"event_type\":\"Last\",\"timestamp\":\"1970-01-01T01:00:00.000Z\",\"n\":20000} "
              "{\"n\":20000}\n");
    CHECK_INT(pipeline_counters(rig.pipeline)->errors_eval, 0);
    rig_close(&rig);
}

TEST(window_flush_is_not_limited_by_the_output_budget)
{
    enum { COUNT = 18, EVENT_BYTES = 1000000 }; /* The total exceeds the output limit for a single input. */
    struct rig rig;
    static char payload[EVENT_BYTES + 1];
    memset(payload, 'x', EVENT_BYTES);
    memcpy(payload, "{\"v\":\"", 6);
    memcpy(payload + EVENT_BYTES - 2, "\"}", 2);
    CHECK(rig_open(
        &rig,
        "connector Mq = mqtt(host: \"h\")\nstream S = E.from(Mq, topic: \"in\").window(1h).to(Mq, topic: \"out\")\n"));
    for (unsigned i = 0; i < COUNT; i++) CHECK_STR(send_input(&rig, 0, "in", payload), "");
    pipeline_advance(rig.pipeline, 3600000);
    CHECK_INT((int64_t)pipeline_counters(rig.pipeline)->outputs_published, COUNT);
    rig_close(&rig);
}

TEST(a_window_has_a_result_for_each_of_many_groups)
{
    enum { COUNT = 20000, GROUPS = 4000 };
    struct rig rig;
    char payload[64];
    CHECK(rig_open(
        &rig, "connector Mq = mqtt(host: \"h\")\n"
              "stream W = E.from(Mq, topic: \"in\").window(1h).partition_by(k).aggregate(k, n: count(), s: sum(v))\n"
              "stream All = W.partition_by().aggregate(n: count(), s: sum(s)).where(n == 4000)\n"));
    for (unsigned i = 0; i < COUNT; i++) {
        (void)snprintf(payload, sizeof payload, "{\"k\":%u,\"v\":1}", i * 7 % GROUPS);
        CHECK_STR(send_input(&rig, 0, "in", payload), "");
    }
    pipeline_advance(rig.pipeline, 3600000);
    CHECK(strstr(text_builder_cstr(&rig.output), "{\"n\":4000,\"s\":20000}") != NULL);
    CHECK_INT(pipeline_counters(rig.pipeline)->errors_eval, 0);
    rig_close(&rig);
}

TEST(limit_errors_in_timer_streams_are_counted)
{
    struct rig rig;
    CHECK(rig_open(&rig,
                   "fn forever(x):\n    while true:\n        x\n    x\nstream Beat = timer(10s).emit(n: forever(1))"));
    pipeline_advance(rig.pipeline, 0);
    pipeline_advance(rig.pipeline, 10000);
    CHECK_INT(pipeline_counters(rig.pipeline)->errors_eval, 1);
    rig_close(&rig);
}

/* Each replica processes only its own partitions, but every event advances the clock of all replicas. */
TEST(replicas_have_the_same_event_time)
{
    static const char *const payloads[] = {"{\"ts\":0,\"dev\":\"a\"}", "{\"ts\":1000,\"dev\":\"b\"}",
                                           "{\"ts\":2000,\"dev\":\"c\"}", "{\"ts\":3000,\"dev\":\"d\"}"};
    struct rig rig;
    struct pipeline *replicas[2];
    CHECK(rig_open(&rig, "connector Mq = mqtt(host: \"h\")\n"
                         "stream S = E.from(Mq, topic: \"in\", time: ts, allowed_lateness: 0s, idle: "
                         "null).partition_by(dev).window(1s).aggregate(dev)\n"));
    for (uint32_t i = 0; i < 2; i++) {
        struct pipeline_options options = {
            .on_output = on_output, .self = &rig, .partition_key = "dev", .replica = i, .replicas = 2};
        CHECK_INT(pipeline_create(&replicas[i], rig.program, &options, &rig.why), 0);
        for (size_t k = 0; k < ARRAY_COUNT(payloads); k++)
            pipeline_input(replicas[i], 0, TEXT("in"), bytes_of(payloads[k], strlen(payloads[k])), 5000, &rig.result);
    }
    /* Only the window of the last device is still open, regardless of its replica. */
    for (char dev = 'a'; dev <= 'd'; dev++) {
        char result[16];
        (void)snprintf(result, sizeof result, " {\"dev\":\"%c\"}", dev);
        CHECK_INT(strstr(text_builder_cstr(&rig.output), result) != NULL, dev < 'd');
    }
    for (uint32_t i = 0; i < 2; i++) pipeline_free(replicas[i]);
    rig_close(&rig);
}

/* Catching up in steps, with a snapshot and restore between steps, must produce the same outputs in the same order as
 * catching up at once. */
TEST(large_clock_jump_is_processed_in_steps)
{
    static const char *const lateness[] = {", allowed_lateness: 0s", ", allowed_lateness: 2s"};
    for (size_t variant = 0; variant < 2; variant++) {
        struct rig whole, steps;
        char source[512], payload[64];
        (void)snprintf(
            source, sizeof source,
            "connector Mq = mqtt(host: \"h\")\nstream In = E.from(Mq, topic: \"in\", time: ts%s, idle: null)\n"
            "stream W = In.partition_by(k).window(1m, sliding: 1s).aggregate(k, n: count())\nstream All = In.emit(k)\n",
            lateness[variant]);
        CHECK(rig_open(&whole, source) && rig_open(&steps, source));
        pipeline_free(steps.pipeline);
        struct pipeline_options options = {.on_output = on_output, .self = &steps, .outputs_per_advance = 7};
        CHECK_INT(pipeline_create(&steps.pipeline, steps.program, &options, &steps.why), 0);
        unsigned stops = 0;
        for (unsigned i = 0; i < 40; i++) {
            struct rig *rigs[] = {&whole, &steps};
            (void)snprintf(payload, sizeof payload, "{\"k\":%u,\"ts\":%u}", i % 5, i * 700 + i / 10 * 40000);
            for (size_t k = 0; k < 2; k++)
                pipeline_input(rigs[k]->pipeline, 0, TEXT("in"), bytes_of(payload, strlen(payload)), 1000000,
                               &rigs[k]->result);
            for (; pipeline_is_behind(steps.pipeline) && i % 3 != 0; stops++) {
                struct bytes_buffer state = {0};
                struct text_builder reset_message = {0};
                CHECK_INT(pipeline_due_ms(steps.pipeline), 0);
                pipeline_write_state(steps.pipeline, &state);
                pipeline_free(steps.pipeline);
                CHECK_INT(pipeline_create(&steps.pipeline, steps.program, &options, &steps.why), 0);
                CHECK_INT(pipeline_read_state(steps.pipeline, bytes_buffer_view(&state), &reset_message), 0);
                pipeline_advance(steps.pipeline, 1000000);
                bytes_buffer_free(&state);
            }
            if (steps.result.is_postponed)
                pipeline_input(steps.pipeline, 0, TEXT("in"), bytes_of(payload, strlen(payload)), 1000000,
                               &steps.result);
        }
        while (pipeline_is_behind(steps.pipeline)) pipeline_advance(steps.pipeline, 1000000);
        CHECK(stops > 10);
        CHECK_STR(text_builder_cstr(&steps.output), text_builder_cstr(&whole.output));
        rig_close(&whole);
        rig_close(&steps);
    }
}

TEST(aggregates_cover_all_events_of_a_large_window)
{
    struct rig rig;
    char payload[64];
    CHECK(rig_open(&rig, "connector Mq = mqtt(host: \"h\")\n"
                         "stream W = E.from(Mq, topic: \"in\").window(1h).aggregate(n: count(), s: sum(v), lo: min(v), "
                         "f: first(v), m: median(v))\n"));
    for (unsigned i = 0; i < LIMIT_WINDOW_EVENTS_MAX + 10; i++) {
        (void)snprintf(payload, sizeof payload, "{\"v\":%u}", i);
        CHECK_STR(send_input(&rig, 0, "in", payload), "");
    }
    pipeline_advance(rig.pipeline, 3600000);
    CHECK(strstr(text_builder_cstr(&rig.output), "{\"n\":100010,\"s\":5000950045,\"lo\":0,\"f\":0,\"m\":50004.5}") !=
          NULL);
    CHECK_INT((int64_t)pipeline_measure(rig.pipeline), 0);
    rig_close(&rig);
}

TEST(window_discards_panes_that_it_no_longer_needs)
{
    struct rig rig;
    CHECK(rig_open(&rig, "connector Mq = mqtt(host: \"h\")\n"
                         "stream W = E.from(Mq, topic: \"in\").window(2, sliding: 10001).aggregate(s: sum(v))\n"));
    for (unsigned i = 0; i < 10000; i++) CHECK_STR(send_input(&rig, 0, "in", "{\"v\":1}"), "");
    (void)pipeline_measure(rig.pipeline);
    CHECK(pipeline_operator(rig.pipeline, 1).bytes < 1000 && pipeline_operator(rig.pipeline, 1).bytes > 0);
    CHECK(strstr(send_input(&rig, 0, "in", "{\"v\":1}"), "{\"s\":2}") != NULL);
    rig_close(&rig);
}

/* The output omits an oversized key, so only the error counter distinguishes this case from a missing key. */
TEST(key_too_long_for_the_output_counts_as_an_error)
{
    struct rig rig;
    struct text_builder payload = {0};
    CHECK(rig_open(&rig, "connector Mq = mqtt(host: \"h\")\nstream W = E.from(Mq, topic: "
                         "\"in\").partition_by(k).aggregate(k, n: count())\n"));
    CHECK(strstr(send_input(&rig, 0, "in", "{}"), "{\"n\":1}") != NULL);
    CHECK(strstr(send_input(&rig, 0, "in", "{\"k\":{\"a\":[1]}}"), "{\"k\":{\"a\":[1]},\"n\":1}") != NULL);
    CHECK_INT(pipeline_counters(rig.pipeline)->errors_eval, 0);
    text_append_format(&payload, "{\"k\":[\"%070000d\"]}", 0);
    CHECK(strstr(send_input(&rig, 0, "in", text_builder_cstr(&payload)), "{\"n\":1}") != NULL);
    CHECK_INT(pipeline_counters(rig.pipeline)->errors_eval, 1);
    text_builder_free(&payload);
    rig_close(&rig);
}

#define MANY_KEYS 200000u
TEST(prefetching_does_not_change_the_state)
{
    struct rig rig;
    char payload[64];
    CHECK(rig_open(&rig, "connector Mq = mqtt(host: \"h\")\n"
                         "stream W = E.from(Mq, topic: \"in\").partition_by(k).window(1s).aggregate(k, n: "
                         "count()).where(k == 10 or n != 1)\n"));
    for (unsigned i = 0; i < MANY_KEYS; i++) {
        (void)snprintf(payload, sizeof payload, "{\"k\":%u}", i);
        (void)send_input(&rig, 0, "in", payload);
    }
    CHECK(pipeline_should_prefetch(rig.pipeline));
    static const char *const upcoming[] = {"{\"k\":7}", "{\"k\": 1234567890123456789012345}",
                                           "{\"x\":1,\"k\":\"press\"}", "\"k\":\xff\xff\xff\xff\xff\xff\xff\xff"};
    /* Prefetching must tolerate invalid or truncated payloads and must not change the state. */
    for (size_t i = 0; i < ARRAY_COUNT(upcoming); i++) {
        for (size_t length = strlen(upcoming[i]); length > 0; length--) {
            char *truncated = memcpy(mem_alloc(length), upcoming[i], length);
            pipeline_prefetch(rig.pipeline, bytes_of(truncated, length));
            free(truncated);
        }
    }
    CHECK_INT((int64_t)pipeline_measure(rig.pipeline), 0);
    CHECK_INT((int64_t)pipeline_operator(rig.pipeline, 1).partitions, MANY_KEYS);
    pipeline_advance(rig.pipeline, 2000);
    CHECK(strstr(text_builder_cstr(&rig.output), "{\"k\":10,\"n\":1}") != NULL);
    CHECK_INT(pipeline_counters(rig.pipeline)->outputs_terminal, 1);
    (void)pipeline_measure(rig.pipeline);
    CHECK_INT((int64_t)pipeline_operator(rig.pipeline, 1).events_out, MANY_KEYS);
    CHECK(!pipeline_has_state(rig.pipeline));
    pipeline_prefetch(rig.pipeline, bytes_of(payload, strlen(payload)));
    CHECK(!pipeline_should_prefetch(rig.pipeline));
    rig_close(&rig);
}

/* This condition allocates 64 KB per event. For 5,000 results, the total exceeds the memory budget of a single
 * input. */
#define COSTLY ".where(len(range(4000 + n)) > 0)"

TEST(results_emitted_together_do_not_share_a_memory_budget)
{
    static const char *const streams[] = {
        "In.window(1s)" COSTLY,
        "In.window(1s).partition_by(k).aggregate(n: count())" COSTLY,
        "In where n == 1 as a -> In where n == 0 as b .within(1m).emit(n: a.n)" COSTLY,
        /* These windows close when the stream Held emits its last event. */
        "Held.partition_by(k).window(2s).aggregate(n: count())" COSTLY,
    };
    for (size_t i = 0; i < ARRAY_COUNT(streams); i++) {
        struct rig rig;
        char text[256];
        (void)snprintf(text, sizeof text,
                       MQ "stream In = E.from(Mq, topic: \"in\")\n"
                          "stream Held = In.partition_by(k).throttle(1s).to(Mq, topic: \"held\")\nstream S = %s",
                       streams[i]);
        CHECK(rig_open(&rig, text));
        for (unsigned k = 0; k < 5000; k++) {
            (void)snprintf(text, sizeof text, "{\"k\":%u,\"n\":1}", k);
            (void)send_input(&rig, 0, "in", text);
        }
        (void)send_input(&rig, 0, "in", "{\"k\":0,\"n\":0}");
        pipeline_advance(rig.pipeline, 2000);
        CHECK_INT(pipeline_counters(rig.pipeline)->errors_eval, 0);
        CHECK_INT(pipeline_counters(rig.pipeline)->outputs_terminal, 5000 + (i == 0));
        rig_close(&rig);
    }
}

TEST(self_referencing_sequence_loop_captures_every_event)
{
    struct rig rig;
    CHECK(rig_open(&rig, "connector Mq = mqtt(host: \"h\")\nstream In = E.from(Mq, topic: \"in\")\n"
                         "stream S = all In where v >= a.v as a -> In where v == 0 as b .within(1m).where(len(a) > "
                         "1).emit(n: len(a))\n"));
    for (unsigned i = 0; i < 10000; i++) CHECK_STR(send_input(&rig, 0, "in", "{\"v\":1}"), "");
    CHECK_INT((int64_t)pipeline_measure(rig.pipeline), 0);
    CHECK(strstr(send_input(&rig, 0, "in", "{\"v\":0}"), "{\"n\":10000}") != NULL);
    CHECK_INT(pipeline_counters(rig.pipeline)->outputs_terminal, 1);
    rig_close(&rig);
}

/* Every event starts a run, and each run captures all later events. Separate copies would need 32 MB. */
TEST(runs_share_the_events_of_a_loop)
{
    struct rig rig;
    char text[1100];
    CHECK(rig_open(&rig, MQ "stream In = E.from(Mq, topic: \"in\")\n"
                            "stream S = In as a -> all In where v >= b[-1].v as b -> In where v == 0 "
                            ".within(1m).emit(middle: b[div(len(b), 2)].v).where(middle == 1)\n"));
    (void)snprintf(text, sizeof text, "{\"v\":1,\"s\":\"%01000d\"}", 0);
    for (unsigned i = 0; i <= 250; i++) CHECK_STR(send_input(&rig, 0, "in", text), "");
    OWNED(bytes_buffer) snapshot = {0};
    pipeline_write_state(rig.pipeline, &snapshot);
    CHECK(snapshot.length < 2000000);
    (void)send_input(&rig, 0, "in", "{\"v\":0}");
    CHECK_INT(pipeline_counters(rig.pipeline)->outputs_terminal, 250);
    CHECK_INT(pipeline_counters(rig.pipeline)->errors_eval, 0);
    rig_close(&rig);
}
