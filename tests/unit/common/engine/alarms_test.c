/* Tests alarms through outages, edits, table changes, shards and the state budget, and the interface of alarms.h. Times
 * are in seconds. An output is written as `key:transition@time`, after its topic if it has one.
 *
 * Every action is applied to two pipelines. The second is restored from a snapshot before each action, and must produce
 * the same outputs and state as the first. */
#include <inttypes.h>

#include "common/base/clock.h"
#include "common/engine/alarms.h"
#include "common/engine/operators/tables.h"
#include "common/json/scan.h"
#include "common/vpl/program/program_alarm.h"
#include "tests/unit/test.h"

struct twins {
    struct vpl_options compile;
    struct pipeline_options options;
    bool is_legacy;
    const char *csv; /* The content of the table T. */
    struct vpl_file file;
    struct program *program;
    struct pipeline *pipelines[2];
    struct text_builder outputs[2];
};
struct action {
    enum { SEND, RETAINED, WAIT, DOWN, UP, RESTART, RESTORE, STEP, LOAD, SWEEP, REMOVE, REMOVE_ALL } kind;
    uint64_t at_s;
    const char *name; /* A topic or a key. */
    const char *json;
    uint64_t to_s; /* For STEP. */
};

static void on_output(void *self, const struct pipeline_output *output)
{
    OWNED(text_builder) fields = {0};
    pipeline_output_fields(output, &fields);
    struct scan_value key = scan_member(text_builder_view(&fields), TEXT("key")),
                      transition = scan_member(text_builder_view(&fields), TEXT("transition"));
    if (output->topic.length > 0) text_append_format(self, "%.*s=", TEXT_ARGS(output->topic));
    if (key.kind != SCAN_MISSING) text_append_format(self, "%.*s:", TEXT_ARGS(key.text));
    text_append_format(self, "%.*s@%" PRId64 " ", TEXT_ARGS(transition.text), output->time_ms / 1000);
}

static const struct vpl_file *open_file(void *self, uint32_t from UNUSED, struct text path UNUSED, uint32_t *number,
                                        const char **why UNUSED)
{
    struct twins *t = self;
    *number = 1;
    t->file = (struct vpl_file){"t.csv", text_of(t->csv)};
    return &t->file;
}

static struct program *compile(struct twins *t, const char *streams)
{
    OWNED(diag_list) why = {0};
    OWNED(text_builder) source = {0};
    struct program *program = NULL;
    struct vpl_options options = t->compile;
    options.files = &(struct vpl_files){.self = t, .open = open_file};
    text_append_format(&source, "connector M = mqtt(host: \"h\")\n%s%s\n",
                       t->csv == NULL ? "" : "table T = csv(\"t.csv\")\n", streams);
    if (vpl_compile(&program, text_builder_view(&source), &options, &why) != 0)
        for (uint32_t i = 0; i < why.count; i++) fprintf(stderr, "%s: %s\n", streams, why.items[i].message);
    INVARIANT(program != NULL);
    return program;
}

static struct pipeline *create(struct twins *t, const struct program *program, uint32_t index)
{
    OWNED(diag_list) why = {0};
    struct pipeline *p;
    t->options.on_output = on_output;
    t->options.self = &t->outputs[index];
    INVARIANT(pipeline_create(&p, program, &t->options, &why) == 0);
    return p;
}

static void twins_open(struct twins *t, const char *streams)
{
    t->program = compile(t, streams);
    for (uint32_t i = 0; i < 2; i++) t->pipelines[i] = create(t, t->program, i);
}

static void twins_free(struct twins *t)
{
    for (uint32_t i = 0; i < 2; i++) {
        pipeline_free(t->pipelines[i]);
        text_builder_free(&t->outputs[i]);
    }
    program_free(t->program);
}

static void apply(struct pipeline *p, struct action a)
{
    struct pipeline_result result;
    struct metadata metadata = {.is_retained = a.kind == RETAINED};
    struct bytes payload = a.json == NULL ? bytes_of("{}", 2) : bytes_of(a.json, strlen(a.json));
    uint64_t now_ms = a.at_s * 1000;
    pipeline_set_metadata(p, &metadata);
    switch (a.kind) {
    case SEND:
    case RETAINED: pipeline_input(p, 0, text_of(a.name), payload, now_ms, &result); break;
    case WAIT: pipeline_advance(p, now_ms); break;
    case DOWN: pipeline_set_listening(p, 0, PIPELINE_NOT_LISTENING, now_ms); break;
    case UP: pipeline_set_listening(p, 0, PIPELINE_LISTENING, now_ms); break;
    case RESTART: (void)pipeline_restart(p, now_ms); break;
    case RESTORE:
        pipeline_open_gap(p, now_ms);
        (void)pipeline_restart(p, now_ms);
        pipeline_set_listening(p, 0, PIPELINE_LISTENING, now_ms);
        break;
    case STEP: pipeline_step_clock(p, now_ms, a.to_s * 1000); break;
    case LOAD: (void)pipeline_load_rows(p, TABLES_LOADABLE, 0, text_of(a.name), payload, now_ms, now_ms); break;
    case SWEEP:
        (void)pipeline_sweep_rows(p, TABLES_LOADABLE, 0, now_ms);
        (void)pipeline_mark_loaded(p, 0);
        break;
    case REMOVE: (void)alarms_remove_key(p, TEXT("A"), text_of(a.name), now_ms); break;
    case REMOVE_ALL:
        pipeline_advance(p, now_ms);
        (void)alarms_remove_edited(p, NULL, false);
        break;
    }
    pipeline_set_metadata(p, NULL);
    pipeline_batch_end(p);
}

static bool restore_twin(struct twins *t)
{
    OWNED(bytes_buffer) state = {0};
    for (uint32_t i = 0; i < 2; i++) pipeline_set_legacy(t->pipelines[i], t->is_legacy);
    pipeline_write_state(t->pipelines[1], &state);
    pipeline_free(t->pipelines[1]);
    t->pipelines[1] = create(t, t->program, 1);
    pipeline_set_legacy(t->pipelines[1], t->is_legacy);
    for (uint32_t i = 0; i < 2; i++) text_builder_clear(&t->outputs[i]);
    return pipeline_replace_state(t->pipelines[1], bytes_buffer_view(&state)) == 0;
}

static const char *common_output(struct twins *t)
{
    OWNED(bytes_buffer) first = {0}, second = {0};
    pipeline_write_state(t->pipelines[0], &first);
    pipeline_write_state(t->pipelines[1], &second);
    if (first.length != second.length || memcmp(first.data, second.data, first.length) != 0) return "the states differ";
    bool is_same = strcmp(text_builder_cstr(&t->outputs[0]), text_builder_cstr(&t->outputs[1])) == 0;
    return is_same ? text_builder_cstr(&t->outputs[0]) : "the outputs differ";
}

static const char *act(struct twins *t, struct action a)
{
    if (!restore_twin(t)) return "the snapshot was refused";
    for (uint32_t i = 0; i < 2; i++) apply(t->pipelines[i], a);
    return common_output(t);
}

static const char *edit(struct twins *t, uint64_t at_s, const char *streams)
{
    OWNED(text_builder) reason = {0};
    if (!restore_twin(t)) return "the snapshot was refused";
    struct program *program = compile(t, streams);
    for (uint32_t i = 0; i < 2; i++) {
        struct pipeline *next = create(t, program, i);
        pipeline_advance(t->pipelines[i], at_s * 1000);
        (void)alarms_remove_edited(t->pipelines[i], next, false);
        INVARIANT(pipeline_take_state(next, t->pipelines[i], &reason) == 0);
        pipeline_free(t->pipelines[i]);
        t->pipelines[i] = next;
    }
    program_free(t->program);
    t->program = program;
    return common_output(t);
}

#define EXPECT(output, ...) CHECK_STR(act(&t, (struct action){.kind = __VA_ARGS__, .to_s = 0}), output)
#define EXPECT_STEP(output, from_s, after_s) \
    CHECK_STR(act(&t, (struct action){.kind = STEP, .at_s = (from_s), .to_s = (after_s)}), output)
#define EXPECT_EDIT(output, at_s, streams) CHECK_STR(edit(&t, at_s, streams), output)
#define SOURCE(options) "stream A = E.from(M, topic: \"d/+\"" options ")"
#define KEYED SOURCE("") ".partition_by(topic(1))"
#define IN_ORDER ", allowed_lateness: 0s, idle: null"
#define TIMED(options) SOURCE(", time: ts * 1000" options) ".partition_by(topic(1))"
#define HOT "{\"t\":90}"
#define COOL "{\"t\":70}"
#define AT(ts, t) "{\"ts\":" #ts ",\"t\":" #t "}"

/* ---- Outages ---- */
TEST(an_outage_pauses_the_timers_but_not_the_reminders)
{
    OWNED(twins) t = {0};
    twins_open(&t, KEYED ".alarm(when: t > 80, clear_for: 30s, repeat: 50s)");
    EXPECT("a:raised@100 ", SEND, 100, "d/a", HOT);
    EXPECT("", SEND, 110, "d/a", COOL);
    EXPECT("", DOWN, 120);
    EXPECT("a:repeated@150 ", WAIT, 150);
    EXPECT("a:repeated@200 ", WAIT, 200);
    EXPECT("", UP, 210);
    EXPECT("", WAIT, 229);
    EXPECT("a:cleared@230 ", WAIT, 230);
}

TEST(reminders_missed_in_downtime_become_one)
{
    OWNED(twins) t = {0};
    twins_open(&t, KEYED ".alarm(clear_for: 1m, repeat: 10s)");
    EXPECT("a:raised@100 ", SEND, 100, "d/a");
    EXPECT("", RESTART, 1000);
    EXPECT("a:repeated@1000 ", UP, 1000);
    EXPECT("a:repeated@1010 ", WAIT, 1010);
}

TEST(an_outage_on_event_time_neither_raises_nor_clears)
{
    static const char *const programs[][3] = {
        {TIMED(", idle: 5s") ".alarm(absent: 60s)", "", "a:raised@1060 "},
        {TIMED(", idle: 5s") ".alarm(when: t > 80, for: 60s)", "", "a:raised@1060 "},
        {TIMED(", idle: 5s") ".where(t > 80).alarm(clear_for: 60s)", "a:raised@100 ", "a:cleared@1060 "}};
    for (size_t i = 0; i < ARRAY_COUNT(programs); i++) {
        OWNED(twins) t = {0};
        twins_open(&t, programs[i][0]);
        EXPECT(programs[i][1], SEND, 100, "d/a", AT(100, 90));
        EXPECT("", DOWN, 120);
        EXPECT("", WAIT, 1000);
        EXPECT("", UP, 1020);
        EXPECT("", SEND, 1035, "d/b", AT(1035, 70));
        EXPECT("", WAIT, 1059);
        EXPECT(programs[i][2], WAIT, 1060);
    }
}

TEST(the_backlog_of_an_outage_raises_its_alarms)
{
    OWNED(twins) t = {0};
    twins_open(&t, TIMED(", idle: 5s") ".alarm(when: t > 80, for: 60s)");
    EXPECT("", SEND, 100, "d/a", AT(100, 90));
    EXPECT("", DOWN, 110);
    EXPECT("", UP, 1000);
    EXPECT("", SEND, 1000, "d/a", AT(160, 90));
    EXPECT("", SEND, 1000, "d/a", AT(300, 70));
    EXPECT("a:raised@160 a:cleared@300 ", WAIT, 1010);
}

TEST(an_empty_window_does_not_clear_during_an_outage)
{
    OWNED(twins) t = {0};
    twins_open(&t, KEYED ".window(10s, keep: 1h).aggregate(n: count()).alarm(when: n > 0)");
    EXPECT("", SEND, 101, "d/a");
    EXPECT("a:raised@110 ", DOWN, 110);
    EXPECT("", UP, 150);
    EXPECT("a:cleared@160 ", WAIT, 160);
}

TEST(the_silence_of_a_window_does_not_count_during_an_outage)
{
    static const char *const windows[][2] = {
        {"10s", "a:raised@1020 "}, {"10s, sliding: 5s", "a:raised@1015 "}, {"last: 10s", "a:raised@1015 "}};
    for (size_t i = 0; i < 2 * ARRAY_COUNT(windows); i++) {
        OWNED(twins) t = {0};
        OWNED(text_builder) rule = {0};
        text_append_format(&rule, "%s.window(%s).aggregate(n: count()).alarm(when: n == 0)",
                           i % 2 == 0 ? KEYED : TIMED(", idle: 1s, allowed_lateness: 0s"), windows[i / 2][0]);
        twins_open(&t, rule.data);
        EXPECT("", SEND, 101, "d/a", AT(101, 0));
        EXPECT("", DOWN, 103);
        EXPECT("", WAIT, 500);
        EXPECT("", UP, 1005);
        uint64_t behind_s = i % 2 * (1005 - 103); /* Without new events, the watermark continues where it stopped. */
        EXPECT("", WAIT, 1014 + behind_s);
        EXPECT(windows[i / 2][1], WAIT, 1021 + behind_s);
        EXPECT("", WAIT, 3000);
    }
}

TEST(an_edit_connects_and_disconnects_a_trailing_window)
{
#define TRAILING KEYED ".window(last: 10s).aggregate(n: count())"
    OWNED(twins) t = {0};
    twins_open(&t, TRAILING ".where(n > 9)");
    EXPECT("", SEND, 100, "d/a");
    EXPECT("", SEND, 104, "d/a");
    EXPECT("", SEND, 108, "d/a");
    EXPECT_EDIT("", 109, TRAILING ".alarm(when: n == 2)");
    EXPECT("a:raised@110 ", WAIT, 111);
    EXPECT_EDIT("a:removed@112 ", 112, TRAILING ".where(n == 2).emit(transition: \"two\")");
    EXPECT("two@116 ", SEND, 116, "d/a");
}

/* ---- Rows with a time ---- */
#define PRICES(filter) \
    "stream P = R.from(M, topic: \"p/+\", time: ts * 1000)" filter \
    "\n" SOURCE(", time: ts * 1000") ".lookup(P, id: 1).emit(transition: to_string(P.v ?? 0))"
#define PRICE(ts, v) "{\"id\":1,\"ts\":" #ts ",\"v\":" #v "}"

TEST(a_refresh_or_an_edit_keeps_the_versions_that_are_no_longer_retained)
{
    OWNED(twins) t = {0};
    twins_open(&t, PRICES(""));
    EXPECT("", LOAD, 100, "p/a", PRICE(50, 1));
    EXPECT("", SWEEP, 100);
    EXPECT("", RETAINED, 110, "p/a", PRICE(200, 2));
    EXPECT("", RETAINED, 110, "p/a", PRICE(300, 3));
    EXPECT("", RETAINED, 110, "p/b", PRICE(400, 4));
    EXPECT("1@120 ", SEND, 120, "d/a", AT(120, 0));
    EXPECT("", LOAD, 130, "p/a", PRICE(300, 3));
    EXPECT("", SWEEP, 130);
    EXPECT_EDIT("", 140, PRICES(".where(v > 0)"));
    EXPECT("", LOAD, 140, "p/a", PRICE(300, 3));
    EXPECT("", SWEEP, 140);
    EXPECT("1@150 ", SEND, 150, "d/a", AT(150, 0));
    EXPECT("2@250 ", SEND, 250, "d/a", AT(250, 0));
    EXPECT("3@450 ", SEND, 450, "d/a", AT(450, 0));
    EXPECT("", LOAD, 460, "p/c", "{\"id\":2,\"ts\":0,\"v\":1}");
    EXPECT("", SWEEP, 460);
    EXPECT("0@470 ", SEND, 470, "d/a", AT(470, 0));
    EXPECT("3@440 ", SEND, 470, "d/a", AT(440, 0));
}

TEST(past_versions_make_room_for_new_ones_even_without_events)
{
    for (int has_events = 0; has_events <= 1; has_events++) {
        OWNED(twins) t = {.options.state_budget_bytes = 4000};
        char json[64], output[32];
        twins_open(&t, PRICES(""));
        for (uint64_t s = 100; s < 190; s++) {
            (void)snprintf(json, sizeof json, "{\"id\":1,\"ts\":%" PRIu64 ",\"v\":%" PRIu64 "}", s, s);
            (void)snprintf(output, sizeof output, "%" PRIu64 "@%" PRIu64 " ", s, s);
            EXPECT("", SEND, s, "p/a", json);
            if (has_events || s == 189) EXPECT(output, SEND, s, "d/a", json);
        }
        EXPECT("0@100 ", SEND, 190, "d/a", AT(100, 0));
        CHECK((pipeline_measure(t.pipelines[0]) == 0) == has_events);
    }
}

TEST(a_deleted_row_is_not_counted_and_is_forgotten_after_a_week)
{
    OWNED(twins) t = {0};
    twins_open(&t, PRICES(""));
    EXPECT("", SEND, 100, "p/a", PRICE(50, 1));
    EXPECT("1@100 ", SEND, 100, "d/a", AT(100, 0));
    EXPECT("", SEND, 100, "p/a", "");
    CHECK(pipeline_table(t.pipelines[0], 0).rows == 0 && pipeline_table(t.pipelines[1], 0).rows == 0);
    EXPECT("", SEND, 100, "p/a", PRICE(200, 2));
    CHECK(pipeline_table(t.pipelines[0], 0).rows == 1);
    EXPECT("2@200000 ", SEND, 200000, "d/a", AT(200000, 0));
    EXPECT("", SEND, 200000, "p/a", "");
    EXPECT("0@804799 ", SEND, 804799, "d/a", AT(804799, 0));
    EXPECT("1@60 ", SEND, 804799, "d/a", AT(60, 0));
    EXPECT("0@804800 ", SEND, 804800, "d/a", AT(804800, 0));
    EXPECT("0@60 ", SEND, 804800, "d/a", AT(60, 0));
    CHECK(pipeline_table(t.pipelines[0], 0).rows == 0 && pipeline_memory_bytes(t.pipelines[0]) == 0);
}

/* ---- Clock steps ---- */
TEST(a_clock_step_keeps_active_alarms_and_remaining_durations)
{
    OWNED(twins) t = {0};
    twins_open(&t, KEYED ".alarm(clear_for: 60s)");
    EXPECT("a:raised@1000 ", SEND, 1000, "d/a");
    EXPECT_STEP("", 1020, 500);
    EXPECT("", WAIT, 539);
    EXPECT("a:cleared@540 ", WAIT, 540);
}

TEST(a_window_that_a_clock_step_closes_has_not_been_silent)
{
    OWNED(twins) t = {0};
    twins_open(&t, KEYED ".window(10s).aggregate(n: count()).alarm(when: n == 0)");
    EXPECT("", SEND, 1001, "d/a");
    EXPECT("", WAIT, 1011);
    EXPECT_STEP("", 1012, 500);
}

TEST(the_first_empty_window_after_a_gap_clears_the_alarm)
{
    OWNED(twins) t = {0};
    twins_open(&t, KEYED ".window(10s).aggregate(n: count()).alarm(when: n > 0)");
    EXPECT("", SEND, 101, "d/a");
    EXPECT("a:raised@110 ", WAIT, 111);
    EXPECT("", RESTORE, 115);
    EXPECT("a:cleared@130 ", WAIT, 200);
}

TEST(a_retained_message_does_not_end_a_gap)
{
    OWNED(twins) t = {0};
    twins_open(&t, TIMED(IN_ORDER) ".window(10s).aggregate(t: max(t)).alarm(when: t > 80)");
    EXPECT("", SEND, 100, "d/a", AT(100, 70));
    EXPECT("", RESTORE, 1000);
    EXPECT("", RETAINED, 1000, "d/b", AT(150, 90));
    EXPECT("", SEND, 1001, "d/a", AT(1001, 90));
    EXPECT("a:raised@1010 ", SEND, 1070, "d/a", AT(1070, 90));
}

TEST(a_clock_step_back_on_event_time_only_delays_the_timers)
{
    OWNED(twins) t = {0};
    twins_open(&t, TIMED(", idle: 5s") ".alarm(clear_for: 60s)");
    EXPECT("a:raised@1000 ", SEND, 1000, "d/a", AT(1000, 0));
    EXPECT_STEP("", 1020, 500);
    EXPECT("", WAIT, 1059);
    EXPECT("a:cleared@1060 ", WAIT, 1060);
}

/* ---- Old messages ---- */
TEST(a_retained_message_can_raise_but_not_clear)
{
    OWNED(twins) t = {0};
    twins_open(&t, KEYED ".debounce(1s).alarm(when: t > 80)");
    EXPECT("", RETAINED, 100, "d/a", HOT);
    EXPECT("a:raised@101 ", RETAINED, 110, "d/a", COOL);
    EXPECT("", SEND, 120, "d/a", COOL);
    EXPECT("a:cleared@121 ", WAIT, 130);
}

TEST(a_retained_message_only_starts_the_first_timer_of_an_absence)
{
    OWNED(twins) t = {0};
    twins_open(&t, KEYED ".alarm(absent: 60s)");
    EXPECT("", RETAINED, 100, "d/a");
    EXPECT("", RETAINED, 150, "d/a");
    EXPECT("a:raised@160 ", RETAINED, 170, "d/a");
    EXPECT("a:cleared@180 ", SEND, 180, "d/a");
}

TEST(an_old_event_never_clears_however_late_it_is)
{
    OWNED(twins) t = {0};
    twins_open(&t, TIMED(IN_ORDER) ".alarm(when: t > 80, for: 10s)");
    EXPECT("", SEND, 100, "d/a", AT(100, 90));
    EXPECT("a:raised@110 ", SEND, 9000, "d/b", AT(9000, 70));
    EXPECT("", RETAINED, 9001, "d/a", AT(50, 70));
    EXPECT("a:cleared@200 ", SEND, 9002, "d/a", AT(200, 70));
}

/* ---- Late devices ---- */
TEST(an_event_runs_the_timers_of_its_key_through_an_outage)
{
    OWNED(twins) t = {0};
    twins_open(&t, TIMED(IN_ORDER) ".alarm(when: t > 80, for: 60s)");
    EXPECT("", SEND, 100, "d/a", AT(100, 90));
    EXPECT("", DOWN, 110);
    EXPECT("", UP, 1000);
    EXPECT("", SEND, 1100, "d/b", AT(1000, 70));
    EXPECT("a:raised@160 a:cleared@300 ", SEND, 1101, "d/a", AT(300, 70));
}

TEST(a_late_key_keeps_its_distance_until_a_long_silence)
{
    OWNED(twins) t = {0};
    twins_open(&t, TIMED(", idle: 5s") ".alarm(when: t > 80, for: 60s, repeat: 10m)");
    EXPECT("", SEND, 9000, "d/b", AT(9000, 70));
    EXPECT("", SEND, 9000, "d/a", AT(100, 90));
    EXPECT("", WAIT, 9059);
    EXPECT("a:raised@160 ", WAIT, 9060);
    EXPECT("a:repeated@760 ", WAIT, 9660);
    EXPECT("", WAIT, 9960);
    EXPECT("a:repeated@9961 ", WAIT, 9961);
    EXPECT("a:cleared@9961 ", SEND, 9962, "d/a", AT(200, 70));
    EXPECT("", SEND, 9962, "d/a", AT(300, 90));
    EXPECT("a:raised@9961 ", SEND, 9962, "d/a", AT(400, 90));
}

/* ---- Rows and the clock ---- */
#define ROWS "stream T = Row.from(M, topic: \"row/+\")\n"
#define LIMITED(params) KEYED ".lookup(T, id: topic(1)).alarm(" params ")"
TEST(an_old_journal_sees_the_cells_of_a_table_typed_one_by_one)
{
    OWNED(twins) t = {.csv = "id;max\n1.1;1.250\n1.10;1.000\na;1.250\nb;0,5\n", .compile.was_accepted = true};
    twins_open(&t, LIMITED("when: t > T.max"));
    t.is_legacy = true;
    EXPECT("a:raised@100 ", SEND, 100, "d/a", HOT);
    EXPECT("1.1:raised@100 ", SEND, 100, "d/1.1", "{\"t\":1.1}");
    t.is_legacy = false;
    EXPECT("a:cleared@101 ", SEND, 101, "d/a", HOT);
    EXPECT("1.1:cleared@101 ", SEND, 101, "d/1.1", "{\"t\":1100}");
    EXPECT("1.10:raised@101 ", SEND, 101, "d/1.10", "{\"t\":1100}");
}

TEST(a_deployed_rule_ignores_an_invalid_path_as_before)
{
    OWNED(twins) t = {.compile = {.was_accepted = true, .mode = VPL_SIMULATE}};
    twins_open(&t, "connector F = file(path: \"o\")\n" KEYED
                   ".alarm(when: t > 80).to(F, path: \"/o\").to(F, path: format(\"{}\", t))");
    EXPECT("a:raised@100 a:raised@100 ", SEND, 100, "d/a", HOT);
}

TEST(a_deployed_rule_keeps_the_numbers_of_a_column_that_is_now_refused)
{
    OWNED(twins) t = {.csv = "id;max\na;65,5\nb;80%\n", .compile.was_accepted = true};
    twins_open(&t, LIMITED("when: t > T.max"));
    EXPECT("a:raised@100 ", SEND, 100, "d/a", HOT);
}

#define LISTED \
    "fn is_muted(name):\n    for row in T:\n        if row.id == name:\n            return true\n    false\n" KEYED \
    ".alarm(when: t > 80 and not is_muted(topic(1)))"
TEST(an_edited_list_is_tested_against_the_held_readings)
{
    OWNED(twins) t = {.csv = "id\na\n"};
    twins_open(&t, LISTED);
    EXPECT("", SEND, 100, "d/a", HOT);
    EXPECT("b:raised@100 ", SEND, 100, "d/b", HOT);
    t.csv = "id\nb\n";
    EXPECT_EDIT("", 110, LISTED);
    EXPECT("a:raised@110 b:cleared@110 ", WAIT, 110);
}

TEST(an_edited_file_is_tested_against_the_held_readings)
{
    OWNED(twins) t = {.csv = "id,max\na,95\nb,80\n"};
    twins_open(&t, LIMITED("when: t > T.max"));
    EXPECT("", SEND, 100, "d/a", HOT);
    EXPECT("b:raised@100 ", SEND, 100, "d/b", HOT);
    t.csv = "id,max\na,80\nb,95\n";
    EXPECT_EDIT("", 200, LIMITED("when: t > T.max"));
    EXPECT("a:raised@200 b:cleared@200 ", WAIT, 200);
    EXPECT_EDIT("", 300, LIMITED("when: t > T.max - 10, for: T.max * 1s"));
    EXPECT("", WAIT, 300);
    EXPECT("b:raised@395 ", WAIT, 400);
    /* The changed part is unknown until the next event. */
    EXPECT_EDIT("", 400, LIMITED("when: t - 50 > T.max"));
    EXPECT("", WAIT, 410);
    EXPECT("a:cleared@420 ", SEND, 420, "d/a", HOT);
    EXPECT_EDIT("", 430, KEYED ".alarm(when: t > 80)");
    EXPECT("", WAIT, 440);
    /* The previous alarm has no column for held parts. */
    EXPECT_EDIT("", 450, LIMITED("when: t > T.max"));
    EXPECT("", WAIT, 460);
    EXPECT("b:cleared@470 ", SEND, 470, "d/b", HOT);
}

TEST(a_constant_delay_is_the_previous_value_of_the_expression_that_replaces_it)
{
    OWNED(twins) t = {0};
    twins_open(&t, KEYED ".alarm(when: t > 80, for: 60s, clear_for: 30s)");
    EXPECT("", SEND, 100, "d/a", HOT);
    EXPECT("a:raised@160 ", SEND, 170, "d/b", HOT);
    EXPECT("", SEND, 170, "d/a", COOL);
    EXPECT_EDIT("", 180, KEYED ".alarm(when: t > 80, for: wait * 1s, clear_for: wait * 2s)");
    EXPECT("a:cleared@200 b:raised@230 ", WAIT, 300);
}

#define MAX(id, max) "{\"id\":\"" #id "\",\"max\":" #max "}"
#define WAITING(time, filter) \
    "stream T = Row.from(M, topic: \"row/+\")" filter \
    "\n" TIMED(", allowed_lateness: 60s" time) ".lookup(T, id: topic(1)).alarm(when: t > (T.max ?? 0))"
TEST(a_refresh_reaches_an_alarm_after_the_waiting_events)
{
    OWNED(twins) t = {0};
    twins_open(&t, WAITING("", ""));
    EXPECT("", LOAD, 100, "row/a", MAX(a, 95));
    EXPECT("", LOAD, 100, "row/b", MAX(b, 95));
    EXPECT("", SWEEP, 100);
    EXPECT("", SEND, 100, "d/a", AT(100, 90));
    EXPECT("", SEND, 100, "d/b", AT(100, 90));
    /* The waiting events find the rows that are loaded again after an edit. */
    EXPECT_EDIT("", 110, WAITING("", ".where(max > 0)"));
    EXPECT("", SEND, 120, "d/b", AT(120, 90));
    EXPECT("", LOAD, 120, "row/a", MAX(a, 95));
    EXPECT("", LOAD, 120, "row/b", MAX(b, 95));
    EXPECT("", SWEEP, 120);
    EXPECT("", SEND, 200, "d/a", AT(200, 70));
    EXPECT("", LOAD, 200, "row/a", MAX(a, 80));
    EXPECT("", SWEEP, 200);
    EXPECT("", SEND, 259, "d/a", AT(259, 70));
    EXPECT("b:raised@200 ", SEND, 260, "d/a", AT(260, 70));
    CHECK(pipeline_table(t.pipelines[0], 0).rows == 1);
}

TEST(with_idle_a_row_without_a_time_applies_from_the_estimated_event_time)
{
    OWNED(twins) t = {0};
    twins_open(&t, WAITING(", idle: 5s", ""));
    EXPECT("", SEND, 100, "row/a", MAX(a, 95));
    EXPECT("", SEND, 100, "d/a", AT(100, 90));
    EXPECT("", SEND, 500, "row/a", MAX(a, 80));
    EXPECT("", SEND, 520, "row/a", MAX(a, 95));
    EXPECT("a:raised@500 a:cleared@520 ", WAIT, 600);
}

TEST(a_load_is_tested_when_it_has_ended)
{
    OWNED(twins) t = {0};
    twins_open(&t, ROWS LIMITED("when: t > (T.max ?? 100), for: 10s"));
    EXPECT("", SEND, 100, "d/a", HOT);
    EXPECT("", LOAD, 200, "row/a", "{\"id\":\"a\",\"max\":80}");
    EXPECT("", LOAD, 200, "row/b", "{\"id\":\"b\",\"max\":80}");
    EXPECT("", SWEEP, 200);
    EXPECT("", WAIT, 200);
    EXPECT("a:raised@210 ", WAIT, 210);
    EXPECT("", LOAD, 300, "row/b", "{\"id\":\"b\",\"max\":80}");
    EXPECT("", SWEEP, 300);
    EXPECT("a:cleared@300 ", WAIT, 300);
}

TEST(restored_keys_follow_their_rows_in_a_pipeline_that_has_run)
{
    OWNED(twins) t = {0}, other = {0};
    OWNED(bytes_buffer) state = {0};
    twins_open(&t, ROWS LIMITED("when: t > T.max"));
    twins_open(&other, ROWS LIMITED("when: t > T.max"));
    EXPECT("", SEND, 100, "d/a", HOT);
    EXPECT("", SEND, 100, "row/a", "{\"id\":\"a\",\"max\":95}");
    for (char topic[] = "d/b"; topic[2] <= 'c'; topic[2]++)
        apply(other.pipelines[0], (struct action){SEND, 100, topic, .json = HOT});
    pipeline_write_state(other.pipelines[0], &state);
    CHECK_INT(pipeline_replace_state(t.pipelines[0], bytes_buffer_view(&state)), 0);
    apply(t.pipelines[0], (struct action){SEND, 110, "row/c", .json = "{\"id\":\"c\",\"max\":80}"});
    CHECK_STR(text_builder_cstr(&t.outputs[0]), "c:raised@110 ");
}

/* Restores a snapshot in which the first occurrence of a number is replaced. */
static int restore_damaged(struct twins *t, int64_t number, int64_t replacement)
{
    OWNED(bytes_buffer) state = {0};
    pipeline_write_state(t->pipelines[0], &state);
    void *found = memmem(state.data, state.length, &number, sizeof number);
    INVARIANT(found != NULL);
    memcpy(found, &replacement, sizeof replacement);
    state.length -= BYTES_CRC_BYTES;
    bytes_buffer_append_crc(&state, 0);
    return pipeline_replace_state(t->pipelines[1], bytes_buffer_view(&state));
}

TEST(a_snapshot_with_an_impossible_lag_is_refused)
{
    OWNED(twins) t = {0};
    twins_open(&t, TIMED(IN_ORDER) ".alarm(when: t > 80, for: 60s)");
    EXPECT("", SEND, 9000, "d/b", AT(9000, 70));
    EXPECT("", SEND, 9000, "d/a", AT(100, 90));
    CHECK_INT(restore_damaged(&t, 8900000, 8900001), 0);
    CHECK_INT(restore_damaged(&t, 8900000, INT64_MAX), ERR_CORRUPT);
}

TEST(a_snapshot_with_unordered_row_versions_is_refused)
{
    OWNED(twins) t = {0};
    twins_open(&t, PRICES(""));
    EXPECT("", SEND, 100, "p/a", PRICE(200, 2));
    EXPECT("", SEND, 100, "p/a", PRICE(300, 3));
    CHECK_INT(restore_damaged(&t, 200000 - CLOCK_MS_MIN, 250000 - CLOCK_MS_MIN), 0);
    CHECK_INT(restore_damaged(&t, 200000 - CLOCK_MS_MIN, 350000 - CLOCK_MS_MIN), ERR_CORRUPT);
}

TEST(a_retained_message_that_cannot_clear_is_not_held)
{
    OWNED(twins) t = {0};
    twins_open(&t, ROWS LIMITED("when: t > T.max"));
    EXPECT("", RETAINED, 100, "d/a", HOT);
    EXPECT("a:raised@110 ", SEND, 110, "row/a", "{\"id\":\"a\",\"max\":80}");
    EXPECT("", RETAINED, 120, "d/a", COOL);
    EXPECT("", SEND, 130, "row/a", "{\"id\":\"a\",\"max\":81}");
    EXPECT("", WAIT, 140);
}

TEST(tests_of_the_clock_wait_for_the_end_of_an_outage_and_follow_a_clock_step)
{
    OWNED(twins) t = {0};
    twins_open(&t, KEYED ".alarm(when: t > 80 and hour(now(), \"UTC\") == 1)");
    EXPECT("", SEND, 100, "d/a", HOT);
    EXPECT("", DOWN, 3000);
    EXPECT("", UP, 4010);
    EXPECT("a:raised@4010 ", WAIT, 4010);
    EXPECT_STEP("", 4030, 1030);
    EXPECT("a:cleared@1080 ", WAIT, 1100);
}

TEST(a_row_does_not_cancel_a_transition_that_an_outage_has_postponed)
{
    static const char *const cases[][3] = {
        {"when: t > T.max, for: 60s", "", "a:raised@160 a:cleared@300 "},
        {"when: t > T.max, clear_for: 60s", "a:raised@100 ", "a:cleared@360 a:raised@400 "},
        {"when: t > T.max - 50, for: (T.max - 79) * 1m", "", "a:raised@160 "},
        {"when: t > T.max - 50, for: 60s", "", ""}};
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        OWNED(twins) t = {0};
        OWNED(text_builder) source = {0};
        text_append_format(&source, "stream T = Row.from(M, topic: \"row/+\", time: ts * 1000)\n%s.alarm(%s)",
                           TIMED(IN_ORDER) ".lookup(T, id: topic(1))", cases[i][0]);
        twins_open(&t, text_builder_cstr(&source));
        EXPECT("", SEND, 100, "row/a", "{\"id\":\"a\",\"max\":80,\"ts\":99}");
        EXPECT(cases[i][1], SEND, 100, "d/a", AT(100, 90));
        EXPECT("", DOWN, 110);
        EXPECT("", UP, 1000);
        EXPECT("", SEND, 1000, "row/a", "{\"id\":\"a\",\"max\":95,\"ts\":300}");
        EXPECT("", SEND, 1000, "row/a", "{\"id\":\"a\",\"max\":80,\"ts\":400}");
        EXPECT(cases[i][2], SEND, 1030, "d/b", AT(1030, 0));
    }
}

TEST(the_clock_does_not_cancel_a_transition_that_an_outage_has_postponed)
{
    OWNED(twins) t = {0};
    twins_open(&t, TIMED(IN_ORDER) ".alarm(when: t > 80 and hour(now(), \"UTC\") == 0, for: 5m)");
    EXPECT("", SEND, 100, "d/a", AT(100, 90));
    EXPECT("", DOWN, 110);
    EXPECT("", UP, 5000);
    EXPECT("", SEND, 5100, "d/b", AT(3000, 70));
    EXPECT("a:raised@400 a:cleared@3600 ", SEND, 5100, "d/b", AT(5000, 70));
}

TEST(a_long_jump_of_the_clock_tests_only_its_last_month)
{
    for (int is_own_event = 0; is_own_event < 2; is_own_event++) {
        OWNED(twins) t = {0};
        /* Only the second of the two days is within a month of the last event. */
        twins_open(&t, TIMED(IN_ORDER) ".alarm(when: t > 80 and floor(to_int(now()) / 86400000.0) in [10, 3010])");
        EXPECT("", SEND, 300000000, "d/b", AT(100, 70));
        if (is_own_event) EXPECT("", SEND, 300000000, "d/b", AT(261000000, 70));
        EXPECT("", SEND, 300000000, "d/a", AT(100, 90));
        EXPECT("a:raised@260064000 a:cleared@260150400 ", SEND, 300000000, is_own_event ? "d/a" : "d/b",
               AT(261000000, 90));
    }
}

TEST(the_keys_of_a_shared_row_are_tested_in_slices)
{
    static const char *const programs[] = {ROWS KEYED ".lookup(T, id: 1).alarm(when: t > T.max)",
                                           ROWS TIMED(IN_ORDER) ".lookup(T, id: 1).alarm(when: t > T.max)"};
    for (size_t i = 0; i < ARRAY_COUNT(programs); i++) {
        OWNED(twins) t = {.options.steps_per_advance = 100};
        uint32_t slices = 0;
        twins_open(&t, programs[i]);
        for (uint32_t k = 0; k < 1000; k++) {
            char topic[16];
            (void)snprintf(topic, sizeof topic, "d/%u", k);
            apply(t.pipelines[0], (struct action){SEND, 100, topic, AT(100, 90), 0});
        }
        apply(t.pipelines[0], (struct action){SEND, 110, "row/1", "{\"id\":1,\"max\":80}", 0});
        CHECK(pipeline_counters(t.pipelines[0])->outputs_terminal < 100 && pipeline_due_ms(t.pipelines[0]) <= 110000);
        while (!pipeline_catch_up(t.pipelines[0], 110000)) slices++;
        CHECK(slices >= 10 && pipeline_counters(t.pipelines[0])->outputs_terminal == 1000);
    }
}

/* ---- Edits ---- */
TEST(new_thresholds_units_and_durations_keep_the_state)
{
    OWNED(twins) t = {0};
    twins_open(&t, KEYED ".select(t).alarm(when: t > 80, for: 60s)");
    EXPECT("", SEND, 100, "d/a", HOT);
    EXPECT_EDIT("", 120, KEYED ".select(t: t * 10).alarm(when: t > 800, for: 30s, repeat: 1h)");
    EXPECT("a:raised@130 ", WAIT, 130);
    EXPECT_EDIT("", 140, KEYED ".select(t: t * 10).alarm(when: t > 950, clear: t < 750, repeat: 20s)");
    EXPECT("a:repeated@150 ", SEND, 150, "d/a", HOT);
    EXPECT("a:cleared@160 ", SEND, 160, "d/a", COOL);
}

TEST(another_key_form_or_name_removes_the_alarm)
{
#define BY(id) SOURCE("") ".emit(t, id: " id ").partition_by(id)"
    static const char *const edits[] = {BY("upper(topic(1))") ".alarm(when: t > 80)",
                                        BY("topic(1)") ".alarm(absent: 1h)", BY("topic(1)"),
                                        BY("topic(1)") "\nstream B = A.partition_by(id).alarm(when: t > 80)"};
    for (size_t i = 0; i < ARRAY_COUNT(edits); i++) {
        OWNED(twins) t = {0};
        twins_open(&t, BY("topic(1)") ".alarm(when: t > 80).to(M, topic: \"old\")");
        EXPECT("old=a:raised@100 ", SEND, 100, "d/a", HOT);
        EXPECT_EDIT("old=a:removed@120 ", 120, edits[i]);
        EXPECT("", REMOVE_ALL, 130);
    }
}

TEST(another_clock_restarts_the_timers)
{
    OWNED(twins) t = {0};
    twins_open(&t, KEYED ".alarm(when: t > 80, clear_for: 60s)");
    EXPECT("a:raised@100 ", SEND, 100, "d/a", HOT);
    EXPECT("", SEND, 110, "d/a", COOL);
    EXPECT("", DOWN, 115);
    EXPECT_EDIT("", 120, TIMED(", idle: 5s") ".alarm(when: t > 80, clear_for: 60s)");
    EXPECT("", SEND, 500, "d/b", AT(500, 70));
    EXPECT_EDIT("", 510, KEYED ".alarm(when: t > 80, clear_for: 60s)");
    EXPECT("", WAIT, 520);
    EXPECT("", WAIT, 579);
    EXPECT("a:cleared@580 ", WAIT, 580);
}

TEST(a_buffered_event_is_unknown_after_an_edit_adds_prev)
{
    OWNED(twins) t = {0};
    twins_open(&t, TIMED(", allowed_lateness: 10s, idle: null") ".alarm(when: t > 80)");
    EXPECT("", SEND, 100, "d/a", AT(100, 90));
    EXPECT_EDIT("", 101, TIMED(", allowed_lateness: 10s, idle: null") ".alarm(when: t > prev(t))");
    EXPECT("", SEND, 200, "d/a", AT(200, 90));
}

/* ---- Expected keys ---- */
#define EXPECTING KEYED ".alarm(absent: 60s, expect: T.id).to(M, topic: \"${T.zone}/${topic(1)}\")"

TEST(an_edited_file_adds_and_removes_keys)
{
    OWNED(twins) t = {.csv = "id,zone\n7,n\nb,s\n"};
    twins_open(&t, EXPECTING);
    EXPECT("", RESTART, 90);
    EXPECT("", UP, 100);
    EXPECT("n/7=7:raised@160 s/b=b:raised@160 ", WAIT, 160);
    t.csv = "id,zone\n7,n\nc,s\n";
    EXPECT_EDIT("s/b=b:removed@170 ", 170, EXPECTING);
    EXPECT("n/7=7:cleared@180 ", SEND, 180, "d/7");
    EXPECT("", SEND, 190, "d/b");
    EXPECT("n/7=7:raised@240 s/c=c:raised@240 ", WAIT, 300);
    EXPECT_EDIT("s/c=c:removed@310 ", 310, KEYED ".alarm(absent: 60s)");
    EXPECT("7:cleared@320 ", SEND, 320, "d/7");
}

TEST(rows_of_a_stream_table_start_and_end_the_watch)
{
    OWNED(twins) t = {0};
    twins_open(&t, ROWS EXPECTING);
    EXPECT("", WAIT, 10);
    EXPECT("", LOAD, 100, "row/a", "{\"id\":\"a\",\"zone\":\"n\"}");
    EXPECT("", LOAD, 100, "row/b", "{\"id\":\"b\",\"zone\":\"n\"}");
    EXPECT("", SWEEP, 100);
    EXPECT("", WAIT, 100);
    EXPECT("", SEND, 120, "row/c", "{\"id\":\"c\",\"zone\":\"s\"}");
    EXPECT("", SEND, 130, "row/a", "{\"id\":\"a\",\"zone\":\"w\"}");
    EXPECT("w/a=a:raised@160 n/b=b:raised@160 s/c=c:raised@180 ", WAIT, 200);
    EXPECT("", SEND, 210, "row/c", "");
    EXPECT("s/c=c:removed@210 ", WAIT, 210);
    EXPECT("", LOAD, 300, "row/a", "{\"id\":\"a\",\"zone\":\"w\"}");
    EXPECT("", SWEEP, 300);
    EXPECT("n/b=b:removed@300 ", WAIT, 300);
}

TEST(loading_a_table_again_removes_no_alarm)
{
    OWNED(twins) t = {0};
    twins_open(&t, ROWS KEYED ".alarm(absent: 60s, expect: T.id)");
    EXPECT("", LOAD, 100, "row/a", "{\"id\":\"a\"}");
    EXPECT("", LOAD, 100, "row/b", "{\"id\":\"b\"}");
    EXPECT("", SWEEP, 100);
    EXPECT("", WAIT, 100);
    EXPECT("a:raised@160 b:raised@160 ", WAIT, 200);
    EXPECT_EDIT("", 200,
                "stream T = Row.from(M, topic: \"row/+\").where(id != \"b\")\n" KEYED
                ".alarm(absent: 60s, expect: T.id)");
    EXPECT("", WAIT, 210);
    EXPECT("", LOAD, 220, "row/a", "{\"id\":\"a\"}");
    EXPECT("", SWEEP, 220);
    EXPECT("b:removed@220 ", WAIT, 220);
}

TEST(no_expected_key_is_timed_before_the_first_watermark)
{
    OWNED(twins) t = {.csv = "id\na\n"};
    twins_open(&t, TIMED(", idle: 5s") ".alarm(absent: 60s, expect: T.id)");
    EXPECT("", WAIT, 500);
    EXPECT("", SEND, 1000, "d/x", AT(1000, 0));
    EXPECT("a:raised@1060 ", WAIT, 1060);
}

TEST(each_filter_shard_watches_its_own_keys)
{
    static char north[] = "d/1", south[] = "d/b";
    char *shards[] = {north, south};
    for (uint32_t i = 0; i < 2; i++) {
        OWNED(twins) t = {.csv = "id\n1\nb\nc\n",
                          .compile = {.shards = shards, .shards_count = 2, .own_shard = shards[i]}};
        twins_open(&t, KEYED ".alarm(absent: 60s, expect: T.id)");
        EXPECT("", WAIT, 100);
        EXPECT(i == 0 ? "1:raised@160 " : "b:raised@160 ", WAIT, 160);
    }
}

TEST(the_replica_that_raises_an_expected_key_also_clears_it)
{
    static const char *const topics[] = {"d/1", "d/2", "d/3", "d/a", "d/b", "d/c"};
    size_t raised_bytes = 0, cleared_count = 0;
    for (uint32_t replica = 0; replica < 3; replica++) {
        OWNED(twins) t = {.csv = "id\n1\n2\n3\na\nb\nc\n",
                          .compile = {.replicas = 3, .partition_key = "topic(1)"},
                          .options = {.replica = replica, .replicas = 3, .partition_key = "topic(1)"}};
        twins_open(&t, KEYED ".alarm(absent: 60s, expect: T.id)");
        EXPECT("", WAIT, 100);
        raised_bytes += strlen(act(&t, (struct action){.kind = WAIT, .at_s = 160}));
        for (size_t i = 0; i < ARRAY_COUNT(topics); i++)
            cleared_count +=
                strstr(act(&t, (struct action){.kind = SEND, .at_s = 170, .name = topics[i]}), "cleared") != NULL;
    }
    CHECK_INT(raised_bytes, ARRAY_COUNT(topics) * strlen("a:raised@160 "));
    CHECK_INT(cleared_count, ARRAY_COUNT(topics));
}

TEST(new_replicas_import_their_active_alarms)
{
    OWNED(twins) old = {.csv = "id\na\nb\nc\nd\n"};
    OWNED(bytes_buffer) state = {0};
    OWNED(text_builder) reason = {0};
    uint64_t active = 0;
    twins_open(&old, KEYED ".alarm(absent: 60s, expect: T.id)");
    for (uint64_t at_s = 100; at_s <= 200; at_s += 100) (void)act(&old, (struct action){.kind = WAIT, .at_s = at_s});
    pipeline_write_state(old.pipelines[0], &state);
    for (uint32_t replica = 0; replica < 2; replica++) {
        OWNED(twins) t = {.csv = old.csv,
                          .compile = {.replicas = 2, .partition_key = "topic(1)"},
                          .options = {.replica = replica, .replicas = 2, .partition_key = "topic(1)"}};
        twins_open(&t, KEYED ".alarm(absent: 60s, expect: T.id)");
        for (uint32_t i = 0; i < 2; i++) {
            CHECK_INT(pipeline_import_share(t.pipelines[i], bytes_buffer_view(&state),
                                            (struct pipeline_share){.kind = SHARD_HASH}, &reason),
                      0);
            pipeline_finish_import(t.pipelines[i]);
        }
        EXPECT("", WAIT, 1000);
        pipeline_advance(t.pipelines[0], 1000000);
        active += alarms_remove_edited(t.pipelines[0], NULL, false);
    }
    CHECK_INT(active, 4);
    CHECK_STR(text_builder_cstr(&reason), "");
}

/* ---- The state budget ---- */
TEST(an_active_alarm_loses_only_its_event_at_the_budget)
{
    OWNED(twins) t = {.options.state_budget_bytes = 2000};
    OWNED(text_builder) large = {0};
    text_append_format(&large, "{\"ids\":{\"dev\":7},\"t\":70,\"pad\":\"%04000d\"}", 0);
    twins_open(&t, SOURCE("") ".partition_by([topic(1), ids.dev]).alarm(when: t > 80, clear_for: 10s)"
                              ".to(M, topic: \"${topic(1)}/${ids.dev}\")");
    EXPECT("a/7=[\"a\",7]:raised@100 ", SEND, 100, "d/a", "{\"ids\":{\"dev\":7},\"t\":90}");
    EXPECT("", SEND, 110, "d/a", large.data);
    CHECK(pipeline_memory_bytes(t.pipelines[0]) < 2000);
    EXPECT("a/7=[\"a\",7]:cleared@120 ", WAIT, 120);
}

/* ---- The interface ---- */
TEST(a_removed_key_starts_again)
{
    OWNED(twins) t = {0};
    twins_open(&t, SOURCE("") ".partition_by(id).alarm(when: true)");
    EXPECT("7:raised@100 ", SEND, 100, "d/a", "{\"id\":7}");
    EXPECT("", SEND, 100, "d/a", "{\"id\":\"7\"}");
    EXPECT("x:raised@100 ", SEND, 100, "d/a", "{\"id\":\"x\"}");
    EXPECT("7:removed@110 ", REMOVE, 110, "\"7\"");
    EXPECT("7:raised@120 ", SEND, 120, "d/a", "{\"id\":7}");
    EXPECT("x:removed@130 ", REMOVE, 130, "x");
    EXPECT("", REMOVE, 130, "x");
    EXPECT("x:raised@140 ", SEND, 140, "d/a", "{\"id\":\"x\"}");
    EXPECT("7:removed@150 x:removed@150 ", REMOVE_ALL, 150);
}

static void on_view(void *self, const struct alarm_view *view)
{
    text_append_format(self, "%.*s %.*s %s %" PRId64 " %" PRId64 " %.*s ", TEXT_ARGS(view->stream),
                       TEXT_ARGS(view->key), view->is_clearing ? "clearing" : "active", view->since_ms, view->event_ms,
                       TEXT_ARGS(alarm_view_topic(view)));
    alarm_view_labels(view, self);
    (void)alarm_view_event(view, 100, self);
    text_append_char(self, '\n');
}

TEST(listing_and_rendering_change_nothing)
{
    OWNED(twins) t = {0};
    OWNED(text_builder) listed = {0}, rendered = {0};
    bool is_source[4] = {0};
    uint64_t position = 0;
    twins_open(&t, KEYED ".alarm(when: t > 80, for: 5s, clear_for: 1h, labels: {at: topic(0)})\n"
                         "stream B = E.partition_by(topic(1)).alarm(absent: 1h)\n"
                         "stream N = merge(A, B).to(M, topic: \"${alarm}/${key}\").where(active).to(M, topic: \"x\")");
    EXPECT("", SEND, 100, "d/a", HOT);
    EXPECT("A/a=a:raised@105 x=a:raised@105 ", SEND, 110, "d/a", COOL);
    EXPECT("", SEND, 111, "d/b", HOT);
    CHECK(alarms_list(t.pipelines[0], &position, on_view, &listed));
    CHECK_STR(text_builder_cstr(&listed), "A \"a\" clearing 105000 110000 d/a {\"at\":\"d\"}" COOL "\n");
    position = 0;
    CHECK(alarms_render(t.pipelines[0], 2, 0, 112000, &position, on_output, &rendered));
    CHECK_STR(text_builder_cstr(&rendered), "A/a=a:repeated@112 ");
    CHECK_INT(pipeline_counters(t.pipelines[0])->outputs_published, 2);
    EXPECT("", WAIT, 112);
    CHECK(program_alarms_before(t.program, 2, 0, is_source) && is_source[0] && is_source[1] && !is_source[2]);
    CHECK(!program_alarms_before(t.program, 2, 2, is_source));
}

static void put_conditions(void *self, const struct alarm_view *view)
{
    alarm_view_conditions(view, true, &(struct json_writer){.out = self});
}

TEST(the_values_of_prev_are_part_of_the_state)
{
    OWNED(twins) t = {0};
    twins_open(&t, KEYED ".alarm(when: t > prev(t))");
    EXPECT("", SEND, 100, "d/a", "{\"t\":1}");
    EXPECT("a:raised@101 ", SEND, 101, "d/a", "{\"t\":2}");
    EXPECT("", SEND, 102, "d/a", "{}");
    for (uint32_t i = 0; i < ARRAY_COUNT(t.pipelines); i++) {
        OWNED(text_builder) json = {0};
        CHECK(alarms_list(t.pipelines[i], &(uint64_t){0}, put_conditions, &json));
        CHECK_STR(text_builder_cstr(&json), "\"conditions\":[{\"name\":\"when\",\"expression\":\"t > prev(t)\","
                                            "\"values\":{\"t\":2,\"prev(t)\":1}}]");
    }
}

static void count_view(void *self, const struct alarm_view *view UNUSED)
{
    (*(uint32_t *)self)++;
}

TEST(a_long_list_is_read_in_several_calls)
{
    OWNED(twins) t = {0};
    OWNED(text_builder) topic = {0};
    uint32_t count = 0, calls = 1;
    uint64_t position = 0;
    twins_open(&t, KEYED ".alarm(clear_for: 1h)");
    for (uint32_t i = 0; i < 2000; i++) {
        text_builder_clear(&topic);
        text_append_format(&topic, "d/%u", i);
        apply(t.pipelines[0], (struct action){.kind = SEND, .at_s = 100, .name = topic.data});
    }
    while (!alarms_list(t.pipelines[0], &position, count_view, &count)) calls++;
    CHECK_INT(count, 2000);
    CHECK(calls > 1);
}
