/* Tests the advisory marks of totals, and the effects of corrections.
 *
 * A script consists of these steps:
 * - `5` sends an event with v = 5, and `~5` sends it as a correction.
 * - `@7` advances the time to second 7.
 * - `(` and `)` begin and end an outage, and `!` reports a lost session.
 * - `|` applies the edit that `<<old|new>>` marks in the program.
 * The expected output lists the fields of the results, with `*` for `_incomplete`. Each script runs a second time with
 * the state passing through a snapshot before each step. */
#include <stdlib.h>

#include "common/base/tzdata.h"
#include "common/engine/pipeline.h"
#include "common/vpl/program/program.h"
#include "tests/unit/test.h"

#define START_MS UINT64_C(1800000000000) /* A multiple of one hour. */
#define MARK ",\"_incomplete\":true}"

struct scenario {
    const char *program; /* The operators of stream S, or whole streams. They read stream A. */
    const char *script, *output;
};
struct rig {
    const struct scenario *scenario;
    const char *time; /* Further arguments of the source. */
    struct program *program;
    struct pipeline *pipeline;
    uint64_t now_ms;
    struct text_builder output;
};

static void on_output(void *self, const struct pipeline_output *output)
{
    struct rig *rig = self;
    OWNED(text_builder) fields = {0};
    struct text payload = text_slice((const char *)output->payload.data, output->payload.length);
    if (output->has_event_payload && !output->is_original)
        pipeline_output_fields(output, &fields);
    else
        text_append(&fields, payload);
    struct text text = text_builder_view(&fields);
    bool is_marked = text_ends_with(text, MARK);
    if (is_marked != text_ends_with(payload, MARK)) text_append_cstr(&rig->output, " (the payload differs)");
    if (is_marked) text.length -= strlen(MARK);
    text_append_char(&rig->output, ' ');
    for (size_t i = 0; i < text.length; i++)
        if (strchr("\"{}", text.data[i]) == NULL) text_append_char(&rig->output, text.data[i]);
    if (is_marked) text_append_char(&rig->output, '*');
}

static struct program *compile(const struct rig *rig, bool is_edited)
{
    OWNED(text_builder) source = {0};
    OWNED(diag_list) why = {0};
    struct program *program = NULL;
    const char *rest = rig->scenario->program;
    text_append_format(&source,
                       "connector mq = mqtt(host: \"h\")\nconnector web = http(url: \"http://h\")\n"
                       "stream A = E.from(mq, topic: \"in\"%s)\n%s",
                       rig->time, rest[0] == '.' ? "stream S = A" : "");
    for (const char *open; (open = strstr(rest, "<<")) != NULL;) {
        const char *bar = strchr(open, '|'), *close = strstr(bar, ">>"), *from = is_edited ? bar + 1 : open + 2;
        text_append(&source, text_slice(rest, (size_t)(open - rest)));
        text_append(&source, text_slice(from, (size_t)((is_edited ? close : bar) - from)));
        rest = close + 2;
    }
    text_append_cstr(&source, rest);
    struct vpl_options options = {.mode = VPL_DEPLOY, .zones = &tzdata};
    if (vpl_compile(&program, text_builder_view(&source), &options, &why) != 0)
        for (uint32_t i = 0; i < why.count; i++) fprintf(stderr, "%s: %s\n", source.data, why.items[i].message);
    INVARIANT(program != NULL);
    return program;
}

/* Passes the state to a new pipeline of the current program, as a worker does. */
static void restart(struct rig *rig, bool uses_snapshot)
{
    OWNED(bytes_buffer) state = {0}, resets = {0};
    OWNED(text_builder) reason = {0};
    OWNED(diag_list) why = {0};
    struct pipeline *before = rig->pipeline;
    struct pipeline_options options = {.on_output = on_output, .self = rig};
    INVARIANT(pipeline_create(&rig->pipeline, rig->program, &options, &why) == 0);
    if (before == NULL) return;
    pipeline_write_state(before, &state);
    INVARIANT((uses_snapshot ? pipeline_read_state(rig->pipeline, bytes_buffer_view(&state), &reason)
                             : pipeline_take_state(rig->pipeline, before, &reason)) == 0);
    pipeline_take_resets(rig->pipeline, &resets);
    pipeline_note_reset(rig->pipeline, bytes_buffer_view(&resets), rig->now_ms);
    pipeline_free(before);
}

static void send_event(struct rig *rig, const char *v, bool is_correction)
{
    OWNED(text_builder) json = {0};
    struct pipeline_result result;
    struct metadata metadata = {.is_retained = true, .is_correction = true};
    text_append_format(&json, "{\"k\":1,\"id\":1,\"v\":%lu,\"ts\":%" PRIu64 "}", strtoul(v, NULL, 10), rig->now_ms);
    if (is_correction) pipeline_set_metadata(rig->pipeline, &metadata);
    pipeline_input(rig->pipeline, 0, TEXT("in"), bytes_of(json.data, json.length), rig->now_ms, &result);
    pipeline_set_metadata(rig->pipeline, NULL);
}

static void run_step(struct rig *rig, const char *step, bool uses_snapshots)
{
    static const char outages[] = "()!"; /* In the order of enum pipeline_outage. */
    struct program *before = rig->program;
    if (*step == '@') {
        rig->now_ms = START_MS + 1000 * strtoul(step + 1, NULL, 10);
        pipeline_advance(rig->pipeline, rig->now_ms);
    } else if (*step == '|') {
        rig->program = compile(rig, true);
        restart(rig, uses_snapshots);
        program_free(before);
    } else if (strchr(outages, *step) != NULL) {
        pipeline_note_outage(rig->pipeline, (enum pipeline_outage)(strchr(outages, *step) - outages), rig->now_ms,
                             rig->now_ms);
    } else {
        send_event(rig, step + (*step == '~'), *step == '~');
    }
    pipeline_batch_end(rig->pipeline);
}

static uint32_t count_failures(const struct scenario *scenarios, size_t count, const char *time)
{
    uint32_t failures = 0;
    for (size_t i = 0; i < 2 * count; i++) {
        struct rig rig = {.scenario = &scenarios[i / 2], .time = time, .now_ms = START_MS};
        bool uses_snapshots = i % 2 == 1;
        rig.program = compile(&rig, false);
        restart(&rig, false);
        for (const char *at = rig.scenario->script; *at != '\0'; at += strcspn(at, " "), at += *at == ' ') {
            if (uses_snapshots) restart(&rig, true);
            run_step(&rig, at, uses_snapshots);
        }
        const char *output = text_builder_cstr(&rig.output) + (rig.output.length > 0);
        if (strcmp(output, rig.scenario->output) != 0) {
            fprintf(stderr, "%s%s%s\n  got      %s\n  expected %s\n", rig.scenario->program, time,
                    uses_snapshots ? ", with snapshots" : "", output, rig.scenario->output);
            failures++;
        }
        text_builder_free(&rig.output);
        pipeline_free(rig.pipeline);
        program_free(rig.program);
    }
    return failures;
}

#define CHECK_SCENARIOS(scenarios, time) CHECK_INT(count_failures(scenarios, ARRAY_COUNT(scenarios), time), 0)
#define EVENT_TIME ", time: ts, allowed_lateness: 0s, idle: null"
#define SUM ".aggregate(s: sum(v))"
#define TEN ".window(10s)" SUM
#define ALARM ".alarm(when: v > 5).emit(t: transition)"

/* ---- Marks ---- */

TEST(an_outage_marks_the_time_windows_that_it_overlaps)
{
    static const struct scenario scenarios[] = {
        {TEN, "1 @11 2 ( @14 ) 3 @21 4 @31 0", "s:1 s:5* s:4"},
        {TEN, "1 ( @2 ) 2 @11 0", "s:3"},
        {TEN, "@1 1 ( @3 ) @4 ( @6 ) 2 @11 0", "s:3"},
        {TEN, "@1 1 ( @15 ) 2 @21 4 @31 0", "s:1* s:2* s:4"},
        {TEN, "@1 1 ! @2 2 @11 4 @21 0", "s:3* s:4"},
        {".window(20s, sliding: 10s)" SUM, "@1 1 ! @2 0 @11 2 @21 4 @31 0", "s:1* s:3* s:6"},
        {".window(last: 10s)" SUM, "@1 1 @2 ! @3 2 @20 4 @21 0", "s:1 s:3* s:4 s:4"},
    };
    CHECK_SCENARIOS(scenarios, "");
    CHECK_INT(count_failures(scenarios, ARRAY_COUNT(scenarios) - 1, EVENT_TIME), 0);
}

TEST(on_event_time_the_mark_lasts_until_the_first_new_event)
{
    static const struct scenario scenarios[] = {
        {TEN, "@1 1 ! @11 2 @21 4 @31 0", "s:1* s:2* s:4"},
        {TEN, "@1 1 ! @2 ~9 @11 2 @21 4 @31 0", "s:1* s:2* s:4"},
    };
    CHECK_SCENARIOS(scenarios, EVENT_TIME);
}

TEST(an_outage_marks_sessions_and_state_windows_but_no_count_window_or_running_total)
{
    static const struct scenario scenarios[] = {
        {".window(session: 5s)" SUM, "@1 1 ! 2 @20 4 @30", "s:3* s:4"},
        {".window(session: 5s)" SUM, "@1 ! @3 1 @20 4 @30", "s:1* s:4"},
        {".window(while: v)" SUM, "@1 1 ! 1 2 3", "s:2* s:2"},
        {".window(10s, early: 4s)" SUM, "@1 1 @5 ! @11 2 @15", "s:1 s:1* s:1* s:2"},
        {".window(2)" SUM, "@1 1 ! 2", "s:3"},
        {SUM, "@1 1 ! 2", "s:1 s:3"},
        {".window(latest_by: id, keep: 1h)" SUM, "@1 1 ! 2", "s:1 s:2"},
        {".window(10s).emit(v)", "@1 1 ! @11", "v:1"},
    };
    CHECK_SCENARIOS(scenarios, "");
}

#define AFTER_TEN(operators) "stream T = A.window(10s).aggregate(v: sum(v))\nstream S = T" operators

TEST(the_mark_follows_a_total_downstream)
{
    static const struct scenario scenarios[] = {
        {AFTER_TEN(".window(20s)" SUM), "@1 1 ! @11 2 @21 4 @41", "s:3* s:4"},
        {AFTER_TEN(".window(2)" SUM), "@1 1 ! @11 2 @21 4 @31 4 @41", "s:3* s:8"},
        {AFTER_TEN(".delay(1m)"), "@1 1 ! @11 2 @90", "v:1* v:2"},
        {AFTER_TEN(".window(latest_by: 1 + 0 * v, keep: 1h)" SUM), "@1 1 ! @11 2 @21", "s:1* s:2"},
    };
    CHECK_SCENARIOS(scenarios, "");
}

TEST(a_marked_total_is_never_withheld_and_still_clears_an_alarm)
{
    static const struct scenario scenarios[] = {
        {AFTER_TEN(ALARM), "@1 9 @11 1 ! @21", "t:raised t:cleared"},
        {AFTER_TEN(".to(mq, topic: \"o\")"), "@1 1 ! @11", "v:1*"},
        {AFTER_TEN(".to(mq, topic: \"o\", payload: v)"), "@1 1 ! @11", "1"},
        {AFTER_TEN(".to(mq, topic: \"o\", payload: [v])"), "@1 1 ! @11", "[1]"},
        {AFTER_TEN(".to(mq, topic: \"o\", payload: {kwh: v})"), "@1 1 ! @11", "kwh:1*"},
        {AFTER_TEN(".to(web)"), "@1 1 ! @11", "v:1*"},
        {AFTER_TEN(".to(web, payload: {kwh: v})"), "@1 1 ! @11", "kwh:1"},
    };
    CHECK_SCENARIOS(scenarios, "");
}

#define BY_EDITED_KEY ".partition_by(<<k|id>>).window(10s).aggregate(v: sum(v)).emit(v)"

TEST(an_edit_marks_only_the_windows_that_depend_on_the_reset_state)
{
    static const struct scenario scenarios[] = {
        {BY_EDITED_KEY, "@1 1 @2 | 2 @11 4 @21 0", "v:2* v:4"},
        {BY_EDITED_KEY, "@1 1 @2 | @11 4 @21 0", "v:4"},
        {BY_EDITED_KEY, "@2 | 2 @11 0", "v:2"},
        {TEN ".where(s > <<0|1>>)", "@1 1 @2 | 2 @11 0", "s:3"},
        {"stream B = A" BY_EDITED_KEY "\nstream S = A" TEN, "@1 1 @2 | 2 @11 0", "v:2* s:3"},
        {"stream B = A" BY_EDITED_KEY "\nstream S = B.partition_by(1).window(20s)" SUM ".emit(s)",
         "@1 1 @2 | 2 @11 4 @21 1 @41 0", "s:6* s:1"},
        /* The reset operator follows the window in the same stream. */
        {TEN ".changed(<<s|s + 1>>)", "@1 1 @11 2 @12 | @21 0", "s:1 s:2"},
    };
    CHECK_SCENARIOS(scenarios, "");
    CHECK_SCENARIOS(scenarios, EVENT_TIME);
}

/* ---- Corrections ---- */

TEST(a_correction_updates_the_current_state)
{
    static const struct scenario scenarios[] = {
        {ALARM, "9 ~1 ~9", "t:raised t:cleared t:raised"},
        {".alarm(when: v > 5, for: 5s).emit(t: transition)", "~9 @10 ~1", "t:raised t:cleared"},
        {".debounce(1s)" ALARM, "9 @2 ~1 @4", "t:raised t:cleared"},
        {".delay(1s)" ALARM, "9 @2 ~1 @4", "t:raised t:cleared"},
        {".throttle(5s)" ALARM, "9 @1 ~1 @20 ~9", "t:raised t:cleared t:raised"},
        {".changed(v).emit(v)", "1 ~2 2 ~2", "v:1 v:2"},
        {".changed(v).delay(1s).emit(v)", "1 ~2 @2", "v:1 v:2"},
        {".aggregate(v: last(v))", "1 ~2", "v:1 v:2"},
        {".window(latest_by: id, keep: 1h)" SUM, "1 ~2", "s:1 s:2"},
        {".emit(p: prev(v) ?? 0)", "1 ~2 3", "p:0 p:2"},
        {"stream T = A.where(v > 5)\nstream S = A.where(v < 5).lookup(T, k).emit(t: T.v)", "7 1 ~8 1", "t:7 t:8"},
    };
    CHECK_SCENARIOS(scenarios, "");
}

TEST(a_correction_is_neither_published_nor_counted)
{
    static const struct scenario scenarios[] = {
        {".emit(v)", "1 ~2 3", "v:1 v:3"},
        {".to(mq, topic: \"o\", payload: v)", "1 ~2 3", "1 3"},
        {".debounce(1s).emit(v)", "1 @2 ~2 @4", "v:1"},
        {".delay(1s).emit(v)", "1 ~2 @4", "v:1"},
        {TEN, "1 ~2 @11", "s:1"},
        {TEN, "1 @9 ~2 @11", "s:1"},
        {SUM, "1 ~2 4", "s:1 s:5"},
        {".emit(s: (prev(s) ?? 0) + v)", "1 ~2 4", "s:1 s:5"},
        {".distinct(v).emit(v)", "~1 1", "v:1"},
        {".limit(1).emit(v)", "~1 2", "v:2"},
        {"stream S = A as a -> A as b .within(1m).emit(a: a.v, b: b.v)", "1 ~2 3", "a:1,b:3"},
        {"stream L = A.where(v > 5)\nstream R = A.where(v < 5)\nstream S = join(L, R).on(k).window(1m).emit(l: L.v)",
         "~7 1 8", "l:8"},
        {".alarm(absent: 5s).emit(t: transition)", "1 @6 ~1 @7", "t:raised"},
        {".alarm(clear_for: 5s).emit(t: transition)", "~1 @10", ""},
    };
    CHECK_SCENARIOS(scenarios, "");
}

#define INCREASE ".window(10s).aggregate(i: increase(v, strict: true))"

TEST(only_the_alarm_transitions_of_a_correction_are_counted)
{
    static const struct scenario scenarios[] = {
        {INCREASE, "100 @1 ~90 @2 101 @11", "i:1"},
        {".changed(v)" INCREASE, "100 @1 ~90 @2 101 @11", "i:1"},
        {".changed(v).delay(1s)" INCREASE, "100 @1 ~90 @2 101 @11", "i:1"},
        {"stream L = A.aggregate(v: last(v))\nstream S = L" INCREASE, "100 @1 ~90 @2 101 @11", "i:1"},
        {"stream L = A" ALARM "\nstream S = L.window(10s).aggregate(n: count())", "9 ~1 @11", "n:2"},
        {"stream L = A" ALARM ".delay(1s)\nstream S = L.window(10s).aggregate(n: count())", "9 ~1 @11", "n:2"},
    };
    CHECK_SCENARIOS(scenarios, "");
}

TEST(a_correction_neither_delays_nor_swallows_a_live_event)
{
    static const struct scenario scenarios[] = {
        {".throttle(5s).emit(v)", "~1 2", "v:2"},
        {".throttle(5s).emit(v)", "1 2 ~3 @10", "v:1 v:3"},
        {".throttle(5s).emit(v)", "1 ~2 ~3 @10", "v:1"},
        {".debounce(5s).emit(v)", "1 ~2 ~3 @10", "v:3"},
    };
    CHECK_SCENARIOS(scenarios, "");
}
