/* Tests how the results of two programs are paired. A row of the report is written as `stream same/old/new/changed`. */
#include <inttypes.h>

#include "common/engine/diagnose/comparison.h"
#include "common/vpl/program/program.h"
#include "tests/unit/test.h"

#define FROM "stream S = R.from(M, topic: \"in\")"
#define FROM_TIMED(lateness) "stream S = R.from(M, topic: \"in\", time: at, allowed_lateness: " lateness ", idle: null)"
#define START_MS UINT64_C(1772323200000)
#define MUCH_MEMORY (1u << 24)

struct side {
    struct comparison *comparison;
    enum comparison_side side;
    uint64_t input;
};
struct scenario {
    const char *old, *new;
    uint32_t count, every_ms; /* Message i is {"n":i,"id":i%3,"at":ARRIVAL}. */
    size_t memory_bytes;
};

static void on_output(void *self, const struct pipeline_output *output)
{
    const struct side *s = self;
    comparison_add_output(s->comparison, s->side, s->input, output);
}

static void on_alarm(void *self, const struct alarm_change *alarm)
{
    const struct side *s = self;
    comparison_add_alarm(s->comparison, s->side, s->input, alarm);
}

static struct pipeline *create(const char *streams, struct side *side, struct program **program)
{
    OWNED(diag_list) why = {0};
    OWNED(text_builder) source = {0};
    struct pipeline *p;
    struct pipeline_options options = {.on_output = on_output, .self = side, .is_replay = true};
    text_append_format(&source, "connector M = mqtt(host: \"h\")\n%s\n", streams);
    if (vpl_compile(program, text_builder_view(&source), NULL, &why) != 0)
        for (uint32_t i = 0; i < why.count; i++) fprintf(stderr, "%s: %s\n", streams, why.items[i].message);
    INVARIANT(*program != NULL && pipeline_create(&p, *program, &options, &why) == 0);
    alarms_observe(p, on_alarm, side);
    return p;
}

static void run(struct comparison *comparison, struct scenario scenario)
{
    struct side sides[] = {{comparison, COMPARISON_OLD, 0}, {comparison, COMPARISON_NEW, 0}};
    struct program *programs[2] = {0};
    struct pipeline *pipelines[] = {create(scenario.old, &sides[0], &programs[0]),
                                    create(scenario.new, &sides[1], &programs[1])};
    for (uint32_t i = 0; i < 2 * scenario.count; i++) {
        OWNED(text_builder) json = {0};
        struct pipeline_result result;
        uint32_t n = i / 2;
        uint64_t now_ms = START_MS + (uint64_t)n * scenario.every_ms;
        sides[i % 2].input = n;
        text_append_format(&json, "{\"n\":%u,\"id\":%u,\"at\":%" PRIu64 "}", n, n % 3, now_ms);
        pipeline_input(pipelines[i % 2], 0, TEXT("in"), bytes_of(json.data, json.length), now_ms, &result);
        pipeline_batch_end(pipelines[i % 2]);
    }
    for (uint32_t i = 0; i < 2; i++) {
        pipeline_drain_reorder_buffer(pipelines[i]);
        pipeline_free(pipelines[i]);
        program_free(programs[i]);
    }
}

static void append_rows(struct text_builder *out, const struct json *rows)
{
    for (const struct json *row = json_first(rows); row != NULL; row = json_next(row)) {
        text_append_format(out, "%s %" PRIu64 "/%" PRIu64 "/%" PRIu64 "/%" PRIu64 " ",
                           json_text_or(row, "transition", json_text_or(row, "stream", "")),
                           json_u64_or(row, "same", 0), json_u64_or(row, "only_old", 0),
                           json_u64_or(row, "only_new", 0), json_u64_or(row, "changed", 0));
        for (const struct json *f = json_first(json_get(row, "fields")); f != NULL; f = json_next(f))
            text_append_format(out, "%s=%" PRIu64 " ", json_text_or(f, "name", ""), json_u64_or(f, "changed", 0));
    }
}

static void check_report(struct scenario scenario, const char *expected)
{
    OWNED(text_builder) json = {0}, summary = {0};
    struct json_writer w = json_writer_of(&json);
    struct json *report;
    struct comparison *c = comparison_create((struct comparison_options){.waiting_bytes_max = scenario.memory_bytes});
    run(c, scenario);
    comparison_finish(c);
    json_begin_object(&w);
    comparison_write(c, &w);
    json_end_object(&w);
    INVARIANT(json_parse(&report, text_builder_view(&json), NULL) == 0);
    append_rows(&summary, json_get(report, "alarms"));
    append_rows(&summary, json_get(report, "streams"));
    text_append_cstr(&summary, !comparison_is_exact(c)                  ? "inexact"
                               : json_bool_or(report, "differs", false) ? "differs"
                                                                        : "same");
    json_free(report);
    comparison_free(c);
    CHECK_STR(text_builder_cstr(&summary), expected);
}

TEST(results_of_different_inputs_in_one_millisecond_are_not_paired)
{
    check_report((struct scenario){FROM ".where(n < 6)", FROM ".where(n >= 4)", 12, 0, MUCH_MEMORY},
                 "S 2/4/6/0 differs");
}

TEST(changed_results_name_their_fields_and_ignore_their_order)
{
    check_report((struct scenario){FROM ".emit(n, id, at: now())", FROM ".emit(at: now(), id, n)", 5, 7, MUCH_MEMORY},
                 "S 5/0/0/0 same");
    check_report((struct scenario){FROM ".emit(m: {a: n, b: 1}, gone: 1).to(M, topic: \"x\")",
                                   FROM ".emit(m: {a: max(n, 2), b: 1}, added: 1).to(M, topic: \"y\")", 5, 7,
                                   MUCH_MEMORY},
                 "S 0/0/0/5 (topic)=5 m.a=2 gone=5 added=5 differs");
}

TEST(elements_of_an_array_are_paired_by_position)
{
    check_report((struct scenario){FROM ".unnest([{v: 1}, {v: 2}]).where(v == 1).emit(v)",
                                   FROM ".unnest([{v: 1}, {v: 2}]).where(v == 2).emit(v)", 3, 7, MUCH_MEMORY},
                 "S 0/3/3/0 differs");
}

TEST(windows_are_paired_by_key_although_they_close_at_different_inputs)
{
    check_report(
        (struct scenario){
            FROM_TIMED("0s") ".partition_by(id).window(10s).aggregate(v: min(n)).where(v % 3 != 0)",
            FROM_TIMED("25s") ".partition_by(id).window(10s).aggregate(v: min(n) + 300).where(v % 3 != 1)", 65, 1000,
            MUCH_MEMORY},
        "S 0/6/6/6 v=6 differs");
}

TEST(the_key_takes_precedence_over_equal_content)
{
#define BY_ID(value) FROM ".partition_by(id).window(1s).aggregate(v: " value ").emit(v)"
    check_report((struct scenario){BY_ID("max(id)"), BY_ID("max(id) + 1"), 11, 100, MUCH_MEMORY},
                 "S 0/0/0/3 v=3 differs");
    check_report(
        (struct scenario){FROM ".emit(n)", FROM ".partition_by(id).throttle(1ms).emit(n)", 9, 100, MUCH_MEMORY},
        "S 9/0/0/0 same");
}

TEST(alarm_transitions_are_compared_without_reminders)
{
    check_report((struct scenario){FROM ".alarm(when: n % 10 > 5).where(false)",
                                   FROM ".alarm(when: n % 10 > 7 or n == 2, repeat: 1s).where(false)", 21, 1000,
                                   MUCH_MEMORY},
                 "raised 0/2/3/0 cleared 2/0/1/0 differs");
}

TEST(nested_fields_are_paired_by_name_in_any_order)
{
    check_report((struct scenario){FROM ".emit(m: {z: 1, a: n, gone: 1, k: 2})",
                                   FROM ".emit(m: {k: 2, added: 1, a: n + 1, z: 1})", 2, 100, MUCH_MEMORY},
                 "S 0/0/0/2 m.a=2 m.gone=2 m.added=2 differs");
}

TEST(the_nanoseconds_that_make_points_unique_are_no_difference)
{
#define POINTS ".emit(n).to(M, topic: \"x\", format: \"influx\")"
    check_report((struct scenario){FROM POINTS, FROM ".where(n > 0)" POINTS, 5, 0, MUCH_MEMORY}, "S 4/1/0/0 differs");
}

TEST(little_memory_gives_exact_counts_unless_a_counterpart_comes_too_late)
{
    check_report(
        (struct scenario){FROM ".where(id != 0).emit(v: n)", FROM ".where(id != 1).emit(v: n - n % 2)", 6000, 1, 4096},
        "S 1000/2000/2000/1000 v=1000 differs");
#define WINDOWS ".window(1s).aggregate(v: sum(n))"
    check_report((struct scenario){FROM_TIMED("0s") WINDOWS, FROM_TIMED("1h") WINDOWS, 101, 1000, MUCH_MEMORY},
                 "S 100/0/0/0 same");
    check_report((struct scenario){FROM_TIMED("0s") WINDOWS, FROM_TIMED("1h") WINDOWS, 101, 1000, 1},
                 "S 0/100/100/0 inexact");
}
