/* Tests the watermark, outages and clock steps. Times in this file are in seconds.
 *
 * Every action is applied to two pipelines. The second is restored from a snapshot before each action, and must produce
 * the same outputs and state as the first. */
#include <inttypes.h>

#include "common/vpl/program/program.h"
#include "tests/unit/test.h"
#include "common/engine/alarms.h"
#include "common/engine/pipeline.h"
#include "common/engine/streams.h"

struct twins {
    struct program *program;
    struct pipeline_options options;
    struct pipeline *pipelines[2];
    struct text_builder outputs[2];
};
struct action {
    enum { SEND, WAIT, LISTEN, RESTART, RESTORE, STEP, REPORT } kind;
    uint64_t at_s;
    uint32_t route;
    uint64_t value; /* The event time, the listening state, the time after the step or the observed time. */
    uint32_t key; /* Also the partition of an event. */
    const char *partitions; /* For REPORT, one character per partition of the topic "a". A 'b' marks a backlog. */
};

static void on_output(void *self, const struct pipeline_output *output)
{
    text_append_format(self, "%.*s@%" PRId64, TEXT_ARGS(output->stream), output->time_ms / 1000);
    if (!output->is_original) pipeline_output_fields(output, self);
    text_append_char(self, ' ');
}

static void create(struct twins *t, uint32_t index)
{
    OWNED(diag_list) why = {0};
    uint32_t count;
    pipeline_free(t->pipelines[index]);
    t->options.on_output = on_output;
    t->options.self = &t->outputs[index];
    INVARIANT(pipeline_create(&t->pipelines[index], t->program, &t->options, &why) == 0);
    (void)pipeline_subscriptions(t->pipelines[index], &count);
    for (uint32_t i = 0; i < count; i++) pipeline_set_route(t->pipelines[index], i, i, i);
}

static void twins_open(struct twins *t, const char *streams)
{
    OWNED(diag_list) why = {0};
    OWNED(text_builder) source = {0};
    text_append_format(&source, "connector M = mqtt(host: \"h\")\n%s\n", streams);
    INVARIANT(vpl_compile(&t->program, text_builder_view(&source), NULL, &why) == 0);
    create(t, 0);
    create(t, 1);
}

static void twins_free(struct twins *t)
{
    for (uint32_t i = 0; i < 2; i++) {
        pipeline_free(t->pipelines[i]);
        text_builder_free(&t->outputs[i]);
    }
    program_free(t->program);
}

static void report(struct pipeline *p, struct action a)
{
    OWNED(bytes_buffer) list = {0};
    for (uint32_t i = 0; a.partitions[i] != '\0'; i++) {
        struct partition_status item = {text_hash(BYTES_HASH_SEED, TEXT("a")), i, a.partitions[i] == 'b'};
        bytes_buffer_append(&list, &item, sizeof item);
    }
    struct partition_report report = {bytes_buffer_view(&list), a.value * 1000};
    if (pipeline_needs_report(p, a.route, report)) pipeline_report_partitions(p, a.route, report, a.at_s * 1000);
}

static void apply(struct pipeline *p, struct action a, struct text_builder *output)
{
    OWNED(text_builder) json = {0};
    struct pipeline_result result = {0};
    uint64_t now_ms = a.at_s * 1000;
    text_builder_clear(output);
    text_append_format(&json, "{\"ts\":%" PRIu64 ",\"k\":%u}", a.value * 1000, a.key);
    switch (a.kind) {
    case REPORT: report(p, a); break;
    case SEND:
        pipeline_set_partition(p, a.key);
        pipeline_input(p, a.route, text_of(a.route == 0 ? "a" : "b"), bytes_of(json.data, json.length), now_ms,
                       &result);
        break;
    case WAIT: pipeline_advance(p, now_ms); break;
    case LISTEN: pipeline_set_listening(p, a.route, (enum pipeline_listening)a.value, now_ms); break;
    case RESTART: (void)pipeline_restart(p, now_ms); break;
    case RESTORE:
        pipeline_open_gap(p, now_ms);
        (void)pipeline_restart(p, now_ms);
        for (uint32_t route = 0; route < 2; route++) pipeline_set_listening(p, route, PIPELINE_LISTENING, now_ms);
        break;
    case STEP: pipeline_step_clock(p, now_ms, a.value * 1000); break;
    }
    if (result.is_late) text_append_cstr(output, "late");
    if (result.outcome == PIPELINE_REJECTED) text_append_cstr(output, result.reason);
    pipeline_batch_end(p);
}

static const char *act(struct twins *t, struct action a)
{
    OWNED(bytes_buffer) before = {0}, first = {0}, second = {0};
    pipeline_write_state(t->pipelines[1], &before);
    create(t, 1);
    if (pipeline_replace_state(t->pipelines[1], bytes_buffer_view(&before)) != 0) return "the snapshot was refused";
    for (uint32_t i = 0; i < 2; i++) apply(t->pipelines[i], a, &t->outputs[i]);
    pipeline_write_state(t->pipelines[0], &first);
    pipeline_write_state(t->pipelines[1], &second);
    if (first.length != second.length || memcmp(first.data, second.data, first.length) != 0) return "the states differ";
    bool is_same = strcmp(text_builder_cstr(&t->outputs[0]), text_builder_cstr(&t->outputs[1])) == 0;
    return is_same ? text_builder_cstr(&t->outputs[0]) : "the outputs differ";
}
#define EXPECT(output, ...) CHECK_STR(act(&t, (struct action){.kind = __VA_ARGS__}), output)
#define EXPECT_DUE(ms) CHECK_INT(pipeline_due_ms(t.pipelines[0]), ms)
#define IN_ORDER ", allowed_lateness: 0s, idle: null"
#define TIMED(options) "stream In = A.from(M, topic: \"a\", time: ts" options ")\n"
#define UNTIMED "stream In = A.from(M, topic: \"a\")\n"
#define COUNT ".window(10s).aggregate(n: count())\n"
#define RAISED "{\"transition\":\"raised\"} "
#define CLEARED "{\"transition\":\"cleared\"} "

/* ---- Event time ---- */
TEST(a_fast_device_cannot_close_a_window_before_the_wall_clock)
{
    OWNED(twins) t = {0};
    twins_open(&t, TIMED(", allowed_lateness: 1s, idle: null") "stream W = In" COUNT);
    EXPECT("", SEND, 101, 0, 130);
    EXPECT("", SEND, 102, 0, 102);
    EXPECT_DUE(111000);
    EXPECT("W@110{\"n\":1} ", WAIT, 111);
    EXPECT("late", SEND, 112, 0, 109);
    CHECK_INT(pipeline_operator(t.pipelines[0], 1).late, 1);
    EXPECT("", WAIT, 500);
}

TEST(the_slowest_busy_connection_holds_the_watermark)
{
    OWNED(twins) t = {0};
    twins_open(&t,
               TIMED(IN_ORDER) "stream Other = B.from(M, topic: \"b\", time: ts)\nstream W = merge(In, Other)" COUNT);
    EXPECT("", SEND, 100, 0, 50);
    EXPECT("", SEND, 100, 1, 5);
    EXPECT("W@10{\"n\":1} ", SEND, 100, 1, 15);
    EXPECT("", LISTEN, 101, 0, PIPELINE_QUIET);
    EXPECT("", WAIT, 101);
    EXPECT("", LISTEN, 101, 1, PIPELINE_QUIET);
    EXPECT("W@20{\"n\":1} ", WAIT, 101);
}

#define KAFKA(options) "connector K = kafka(brokers: \"h\")\nstream In = A.from(K, topic: \"a\", time: ts" options ")\n"

TEST(the_slowest_partition_holds_the_watermark_until_it_is_idle)
{
    OWNED(twins) t = {0};
    twins_open(&t, KAFKA(IN_ORDER) "stream W = In" COUNT);
    EXPECT("", REPORT, 1000, .partitions = "..");
    EXPECT("", SEND, 1000, 0, 25, 0);
    EXPECT("", SEND, 1000, 0, 5, 1);
    EXPECT("W@10{\"n\":1} ", SEND, 1000, 0, 15, 1);
    EXPECT("", REPORT, 1001, 0, 1, .partitions = "..");
    EXPECT("", REPORT, 1060, 0, 59, .partitions = "..");
    EXPECT("", SEND, 1060, 0, 26, 0);
    EXPECT("", WAIT, 2000); /* Only observed time counts. */
    EXPECT("", REPORT, 2100, 0, 100, .partitions = ".b");
    EXPECT("W@20{\"n\":1} ", REPORT, 2101, 0, 1, .partitions = "..");
    EXPECT("late", SEND, 2102, 0, 16, 1);
    EXPECT("", SEND, 2102, 0, 35, 0);
    EXPECT("W@30{\"n\":2} ", SEND, 2102, 0, 31, 1);
}

TEST(a_new_shard_waits_for_the_slowest_partition_before_its_first_report)
{
    OWNED(twins) t = {0};
    OWNED(bytes_buffer) state = {0};
    OWNED(text_builder) reset = {0};
    twins_open(&t, KAFKA(IN_ORDER) "stream W = In" COUNT);
    EXPECT("", REPORT, 1000, .partitions = "..");
    EXPECT("", SEND, 1000, 0, 25, 0);
    EXPECT("", SEND, 1000, 0, 5, 1);
    pipeline_write_state(t.pipelines[0], &state);
    for (uint32_t i = 0; i < 2; i++) {
        create(&t, i);
        CHECK_INT(pipeline_import_share(t.pipelines[i], bytes_buffer_view(&state), (struct pipeline_share){0}, &reset),
                  0);
        pipeline_finish_import(t.pipelines[i]);
    }
    EXPECT("", WAIT, 1001);
    EXPECT("", REPORT, 1001, .partitions = "..");
    EXPECT("", SEND, 1001, 0, 6, 1);
    EXPECT("W@10{\"n\":2} ", SEND, 1001, 0, 15, 1);
}

TEST(added_partitions_and_backlogs_hold_the_watermark)
{
    OWNED(twins) t = {0};
    twins_open(&t, KAFKA(IN_ORDER) "stream W = In" COUNT);
    EXPECT("", SEND, 1000, 0, 5); /* Older journals have no reports. */
    EXPECT("W@10{\"n\":1} ", SEND, 1000, 0, 15);
    EXPECT("", REPORT, 1000, .partitions = ".");
    EXPECT("", SEND, 1000, 0, 16, 0);
    EXPECT("", REPORT, 1000, .partitions = "..");
    EXPECT("", SEND, 1000, 0, 25, 0);
    CHECK_INT(pipeline_time_progress(t.pipelines[0]).slowest_partition, 1);
    EXPECT("W@20{\"n\":2} ", REPORT, 1060, 0, 60, .partitions = "..");
    EXPECT("", REPORT, 1061, .partitions = ".b");
    EXPECT("", SEND, 1061, 0, 35, 0);
    EXPECT("", SEND, 1061, 0, 27, 1);
    EXPECT("", REPORT, 1062, 0, 1, .partitions = "..");
    EXPECT("W@30{\"n\":2} ", REPORT, 1122, 0, 60, .partitions = "..");
    EXPECT_DUE(INT64_MAX);
}

TEST(idle_applies_to_partitions_before_the_wall_clock_takes_over)
{
    OWNED(twins) t = {0};
    twins_open(&t, KAFKA(", idle: 5s, allowed_lateness: 0s") "stream W = In" COUNT);
    EXPECT("", REPORT, 1000, .partitions = ".b");
    EXPECT("", SEND, 1000, 0, 1, 0);
    EXPECT("", REPORT, 1001, 0, 1, .partitions = ".b");
    EXPECT("", REPORT, 1020, 0, 19, .partitions = ".b");
    EXPECT_DUE(INT64_MAX);
    EXPECT("", REPORT, 1024, 0, 4, .partitions = "..");
    EXPECT("W@10{\"n\":1} ", REPORT, 1025, 0, 1, .partitions = "..");
}

TEST(a_quiet_connection_holds_the_watermark_until_its_partitions_are_idle)
{
    OWNED(twins) t = {0};
    twins_open(&t,
               KAFKA(IN_ORDER) "stream Other = B.from(M, topic: \"b\", time: ts)\nstream W = merge(In, Other)" COUNT);
    EXPECT("", REPORT, 1000, .partitions = ".");
    EXPECT("", SEND, 1000, 0, 5);
    EXPECT("", LISTEN, 1001, 0, PIPELINE_QUIET);
    EXPECT("", SEND, 1001, 1, 15);
    EXPECT("", REPORT, 1001, 0, 1, .partitions = ".");
    EXPECT("W@10{\"n\":1} ", REPORT, 1061, 0, 60, .partitions = ".");
}

TEST(the_watermark_waits_for_the_backlog_after_an_outage)
{
    OWNED(twins) t = {0};
    twins_open(&t, TIMED(IN_ORDER) "stream W = In" COUNT);
    EXPECT("", SEND, 101, 0, 101);
    EXPECT("", RESTART, 200);
    EXPECT("", LISTEN, 200, 0, PIPELINE_LISTENING);
    EXPECT("", SEND, 200, 0, 200);
    EXPECT("", SEND, 209, 0, 105);
    EXPECT_DUE(210000);
    EXPECT("W@110{\"n\":2} ", WAIT, 210);
}

TEST(idle_counts_only_listening_time)
{
    OWNED(twins) t = {0};
    twins_open(&t, TIMED(", idle: 5s, allowed_lateness: 0s") "stream D = In.debounce(20s)");
    EXPECT("", SEND, 100, 0, 50);
    EXPECT_DUE(120000);
    EXPECT("", LISTEN, 104, 0, PIPELINE_NOT_LISTENING);
    EXPECT("", LISTEN, 300, 0, PIPELINE_QUIET);
    EXPECT("", WAIT, 315);
    EXPECT("D@50 ", WAIT, 316);
}

TEST(the_watermark_waits_after_a_step_back)
{
    OWNED(twins) t = {0};
    twins_open(&t, TIMED(IN_ORDER) "stream W = In" COUNT);
    EXPECT("", SEND, 901, 0, 901);
    EXPECT("", STEP, 902, 0, 100);
    EXPECT("late", SEND, 101, 0, 101);
    EXPECT("", SEND, 101, 0, 903);
    EXPECT("", SEND, 108, 0, 910);
    EXPECT("W@910{\"n\":2} ", WAIT, 910);
}

TEST(an_event_from_the_future_waits_and_moves_no_watermark)
{
    OWNED(twins) t = {0};
    twins_open(&t, TIMED(IN_ORDER ", max_ahead: 1h") "stream W = In" COUNT "stream P = In.changed(k).emit(k)");
    EXPECT("", SEND, 100, 0, 161, 7);
    EXPECT("time_ahead", SEND, 100, 0, 3701);
    EXPECT("P@95{\"k\":1} ", SEND, 200, 0, 95, 1);
    EXPECT("W@100{\"n\":1} P@161{\"k\":7} W@170{\"n\":1} ", SEND, 200, 0, 200, 7);
    EXPECT("", SEND, 200, 0, 900, 8);
    text_builder_clear(&t.outputs[0]);
    pipeline_drain_reorder_buffer(t.pipelines[0]);
    CHECK_STR(text_builder_cstr(&t.outputs[0]), "");
    pipeline_flush(t.pipelines[0]);
    CHECK_STR(text_builder_cstr(&t.outputs[0]), "W@210{\"n\":1} P@900{\"k\":8} W@900{\"n\":1} ");
}

TEST(events_from_the_future_get_half_of_the_budget_and_force_nothing)
{
    OWNED(twins) t = {.options.state_budget_bytes = 16384};
    twins_open(&t, TIMED(", allowed_lateness: 1d, idle: null") "stream S = In.changed(ts)");
    uint64_t count = 0;
    while (count < 1000 && act(&t, (struct action){SEND, 5000, 0, .value = 9000 + count})[0] == '\0') count++;
    CHECK_STR(text_builder_cstr(&t.outputs[0]), "time_ahead");
    CHECK(count > 0 && pipeline_memory_bytes(t.pipelines[0]) * 10 < 16384 * 6);
    for (uint64_t s = 10; s <= 4000; s += 10) (void)act(&t, (struct action){SEND, 5000, 0, .value = s});
    const struct pipeline_counters *c = pipeline_counters(t.pipelines[0]);
    CHECK(c->watermark_forced > 0 && c->events_late == 0 && c->events_rejected == 1);
    CHECK(pipeline_time_progress(t.pipelines[0]).watermark_ms <= 4000000);
}

TEST(a_source_that_also_feeds_a_table_gets_half_of_the_budget_for_the_future)
{
    OWNED(twins) t = {.options.state_budget_bytes = 16384};
    twins_open(&t,
               TIMED(IN_ORDER) "stream S = In.changed(ts)\nstream L = X.from(M, topic: \"b\", time: ts).lookup(In, k)");
    uint64_t count = 0;
    while (count < 1000 && act(&t, (struct action){SEND, 5000, 0, .value = 9000 + count})[0] == '\0') count++;
    CHECK_STR(text_builder_cstr(&t.outputs[0]), "time_ahead");
    CHECK(count > 0 && pipeline_memory_bytes(t.pipelines[0]) * 10 < 16384 * 6);
}

TEST(the_only_device_gets_its_results_a_minute_after_the_time_of_its_events)
{
    OWNED(twins) t = {0};
    twins_open(&t, TIMED(IN_ORDER) "stream W = In" COUNT "stream A = In.alarm(when: k > 0).emit(k)");
    EXPECT("", SEND, 101, 0, 3701, 1);
    EXPECT("", SEND, 115, 0, 3715, 1);
    EXPECT("", WAIT, 3760);
    CHECK(pipeline_time_progress(t.pipelines[0]).watermark_ms < 0);
    EXPECT("A@3701{\"k\":1} ", WAIT, 3761);
    EXPECT("W@3710{\"n\":1} ", WAIT, 9000);
    EXPECT("", SEND, 9000, 0, 12600, 1);
    EXPECT("", WAIT, 12659);
    EXPECT("W@3720{\"n\":1} ", WAIT, 12660);
}

TEST(idle_continues_after_the_last_event_from_the_future)
{
    OWNED(twins) t = {0};
    twins_open(&t, TIMED(", idle: 30s, allowed_lateness: 0s") "stream W = In" COUNT);
    EXPECT("", SEND, 101, 0, 3701);
    EXPECT("", WAIT, 3790);
    EXPECT("W@3710{\"n\":1} ", WAIT, 3791);
}

TEST(an_event_from_the_future_makes_no_slow_device_and_no_backlog_late)
{
    OWNED(twins) t = {0};
    twins_open(&t, TIMED(IN_ORDER) "stream W = In" COUNT);
    EXPECT("", SEND, 1000, 0, 1105);
    EXPECT("", SEND, 1001, 0, 401);
    EXPECT("W@410{\"n\":1} ", SEND, 1745, 0, 1101);
    EXPECT("", LISTEN, 1746, 0, PIPELINE_NOT_LISTENING);
    EXPECT("", LISTEN, 9000, 0, PIPELINE_LISTENING);
    EXPECT("", SEND, 9001, 0, 9135);
    EXPECT("", SEND, 9050, 0, 1102);
    EXPECT("", WAIT, 9117);
    EXPECT("W@1110{\"n\":3} ", WAIT, 9118);
    /* After an hour, the lag of the silent device no longer counts. */
    EXPECT("", SEND, 9118, 0, 9300);
    EXPECT("", WAIT, 12649);
    EXPECT("W@9140{\"n\":1} ", WAIT, 12650);
}

TEST(a_timer_is_due_when_events_from_the_future_reach_it)
{
    static const uint64_t other_s[] = {0, 1000, 4000}, due_s[] = {5070, 5070, 5160};
    for (uint32_t i = 0; i < 3; i++) {
        OWNED(twins) t = {0};
        twins_open(&t, TIMED(IN_ORDER) "stream W = In.where(k > 0)" COUNT);
        if (i > 0) EXPECT("", SEND, other_s[i], 0, other_s[i] - 90);
        EXPECT("", SEND, 4000, 0, 5001, 1);
        EXPECT("", SEND, 4000, 0, 5020);
        CHECK(watermark_reaches_at(&t.pipelines[0]->watermark, 5010000) == (int64_t)due_s[i] * 1000);
        EXPECT("", WAIT, due_s[i] - 1);
        EXPECT("W@5010{\"n\":1} ", WAIT, due_s[i]);
    }
}

#define TODAY 1800000000
TEST(a_gateway_that_boots_in_the_past_loses_nothing)
{
    /* Without state, the clock starts in 1970. With state, it is a month behind. */
    for (uint32_t has_state = 0; has_state < 2; has_state++) {
        OWNED(twins) t = {0};
        uint64_t boot_s = has_state ? TODAY - 30 * 86400 : 5;
        twins_open(&t, TIMED(IN_ORDER) "stream W = In" COUNT);
        if (has_state) EXPECT("", WAIT, TODAY - 3600);
        EXPECT("", RESTART, boot_s);
        EXPECT("", LISTEN, boot_s, 0, PIPELINE_LISTENING);
        EXPECT("", SEND, boot_s + 1, 0, TODAY + 1);
        EXPECT("", SEND, boot_s + 11, 0, TODAY + 11);
        EXPECT("", STEP, boot_s + 30, 0, TODAY + 30);
        EXPECT("W@1800000010{\"n\":1} W@1800000020{\"n\":1} ", SEND, TODAY + 31, 0, TODAY + 31);
    }
}

TEST(a_wrong_date_at_a_restart_silences_no_alarm_after_its_correction)
{
    for (uint32_t is_ahead = 0; is_ahead < 2; is_ahead++) {
        OWNED(twins) t = {0};
        uint64_t wrong_s = is_ahead ? TODAY + 365 * 86400 : 5;
        twins_open(
            &t, TIMED(IN_ORDER) "stream One = In.where(k == 1)\n"
                                "stream A = One.alarm(absent: 30s).emit(transition)\n"
                                "stream W = One.window(10s).aggregate(n: count()).alarm(when: n > 0).emit(transition)\n"
                                "stream L = One.window(last: 15s).aggregate(n: count()).alarm(when: n > 0)"
                                ".emit(transition)");
        EXPECT("L@1800000001" RAISED, SEND, TODAY + 1, 0, TODAY + 1, 1);
        EXPECT("", RESTART, wrong_s);
        EXPECT("", LISTEN, wrong_s, 0, PIPELINE_LISTENING);
        if (is_ahead) {
            EXPECT("W@1800000010" RAISED, SEND, wrong_s + 100, 0, TODAY + 100);
            EXPECT("", STEP, wrong_s + 100, 0, TODAY + 100);
        } else {
            EXPECT("", RESTART, TODAY + 100);
            EXPECT("", LISTEN, TODAY + 100, 0, PIPELINE_LISTENING);
            EXPECT("W@1800000010" RAISED, SEND, TODAY + 160, 0, TODAY + 100);
        }
        EXPECT("W@1800000170" CLEARED "L@1800000175" CLEARED "A@1800000190" RAISED, SEND, TODAY + 300, 0, TODAY + 300);
    }
}

TEST(a_wrong_date_of_the_wall_clock_does_not_let_a_fast_device_move_the_watermark)
{
    OWNED(twins) t = {0};
    twins_open(&t, TIMED(IN_ORDER) "stream W = In" COUNT);
    EXPECT("", STEP, 100, 0, TODAY);
    EXPECT("", STEP, TODAY, 0, 100);
    EXPECT("", SEND, 100, 0, 4000);
    EXPECT("", SEND, 111, 0, 109);
}

TEST(a_tight_budget_forces_the_watermark_and_loses_nothing)
{
    static const char *const programs[] = {TIMED(", allowed_lateness: 1d, idle: null") "stream S = In.changed(ts)",
                                           TIMED(", allowed_lateness: 1d, idle: null") "stream S = In" COUNT};
    for (size_t i = 0; i < ARRAY_COUNT(programs); i++) {
        OWNED(twins) t = {.options.state_budget_bytes = 4096};
        twins_open(&t, programs[i]);
        for (uint64_t s = 10; s <= 4000; s += 10) {
            const char *output = act(&t, (struct action){.kind = SEND, 5000, 0, s});
            CHECK(output[0] == '\0' || output[0] == 'S');
        }
        pipeline_flush(t.pipelines[0]);
        const struct pipeline_counters *c = pipeline_counters(t.pipelines[0]);
        CHECK(c->watermark_forced > 0 && c->events_late == 0 && pipeline_measure(t.pipelines[0]) == 0);
        CHECK_INT(c->outputs_terminal, 400);
    }
}

/* ---- Processing time ---- */
#define SILENCE \
    UNTIMED "stream D = In.debounce(20s)\nstream S = In.window(session: 20s).aggregate(n: count())\n" \
            "stream N = In as a .not(In where k == 9).within(20s).emit(k: a.k)\n"

TEST(silence_timers_pause_while_their_connection_is_not_listening)
{
    OWNED(twins) t = {0};
    twins_open(&t, SILENCE "stream W = In" COUNT "stream Other = B.from(M, topic: \"b\").debounce(20s)");
    EXPECT("", SEND, 100, 0);
    EXPECT("", SEND, 100, 1);
    EXPECT("", LISTEN, 105, 0, PIPELINE_NOT_LISTENING);
    EXPECT("W@110{\"n\":1} Other@100 ", WAIT, 400);
    EXPECT("", LISTEN, 500, 0, PIPELINE_LISTENING);
    EXPECT("", WAIT, 514);
    EXPECT("D@100 S@515{\"n\":1} N@515{\"k\":0} ", WAIT, 516);
}

#define HELD "stream H = In.window(10s, keep: 15s).aggregate(a: integral(k), s: sum(k), i: increase(k), n: count())\n"

TEST(an_outage_neither_expires_a_held_value_nor_reports_totals_of_zero)
{
    OWNED(twins) t = {0};
    twins_open(&t, UNTIMED HELD "stream L = In.window(latest_by: k, keep: 15s).aggregate(n: count())");
    EXPECT("L@100{\"n\":1} ", SEND, 100, 0, 0, 2);
    EXPECT("", LISTEN, 105, 0, PIPELINE_NOT_LISTENING);
    EXPECT("H@110{\"a\":20.0,\"s\":2,\"i\":0,\"n\":1} H@120{\"a\":20.0,\"n\":0} H@130{\"a\":20.0,\"n\":0} ", WAIT, 131);
    EXPECT("", LISTEN, 133, 0, PIPELINE_LISTENING);
    EXPECT("H@140{\"a\":20.0,\"n\":0} L@143{\"n\":0} H@150{\"a\":6.0,\"n\":0} ", WAIT, 500);
    CHECK_INT(pipeline_operator(t.pipelines[0], 1).expired, 1);
}

TEST(a_held_value_keeps_its_remaining_time_across_clock_steps)
{
    OWNED(twins) t = {0};
    twins_open(&t, UNTIMED "stream H = In.window(10s, keep: 15s).aggregate(a: integral(k))");
    EXPECT("", SEND, 100, 0, 0, 2);
    EXPECT("", LISTEN, 103, 0, PIPELINE_NOT_LISTENING);
    EXPECT("H@110{\"a\":6.0} ", STEP, 103, 0, 2000000005);
    EXPECT("H@2000000010{\"a\":2.0} ", STEP, 2000000006, 0, 52);
    EXPECT("", LISTEN, 52, 0, PIPELINE_LISTENING);
    EXPECT("H@60{\"a\":16.0} H@70{\"a\":8.0} ", WAIT, 500);
}

TEST(early_results_realign_after_a_clock_step)
{
    OWNED(twins) t = {0};
    twins_open(&t, UNTIMED "stream E = In.window(100s, early: 10s).aggregate(n: count())");
    EXPECT("", SEND, 100, 0);
    EXPECT("", STEP, 105, 0, 155);
    EXPECT("E@160{\"n\":1} ", WAIT, 161);
    EXPECT("E@200{\"n\":1} ", STEP, 162, 0, 30);
    EXPECT("", WAIT, 500);
}

TEST(delayed_events_ignore_outages)
{
    OWNED(twins) t = {0};
    twins_open(&t, UNTIMED "stream D = In.delay(10s).delay(10s)\nstream W = In.window(1h).aggregate(n: count())");
    EXPECT("", SEND, 100, 0);
    EXPECT("", SEND, 105, 0);
    EXPECT("", SEND, 115, 0);
    EXPECT("", LISTEN, 116, 0, PIPELINE_NOT_LISTENING);
    EXPECT("D@100 ", WAIT, 121);
    EXPECT("D@105 D@115 ", WAIT, 200);
}

TEST(a_delayed_removal_of_an_alarm_is_released_at_the_end)
{
    OWNED(twins) t = {0};
    twins_open(&t, UNTIMED "stream A = In.alarm(when: k > 0).delay(10s).emit(transition)");
    EXPECT("", SEND, 100, 0, 0, 1);
    pipeline_advance(t.pipelines[0], 101000);
    CHECK_INT(alarms_remove_edited(t.pipelines[0], NULL, false), 1);
    CHECK_STR(text_builder_cstr(&t.outputs[0]), "A@100{\"transition\":\"raised\"} A@101{\"transition\":\"removed\"} ");
}

TEST(an_outer_join_waits_for_partners_that_an_outage_delays)
{
    OWNED(twins) t = {0};
    twins_open(&t, UNTIMED "stream Pay = B.from(M, topic: \"b\")\n"
                           "stream J = join(In, Pay?).on(k).window(20s).emit(k: In.k, paid: Pay.k)");
    EXPECT("", SEND, 100, 0, 0, 1);
    EXPECT("", SEND, 100, 0, 0, 2);
    EXPECT("", LISTEN, 105, 1, PIPELINE_NOT_LISTENING);
    EXPECT("", WAIT, 400);
    EXPECT("", LISTEN, 500, 1, PIPELINE_LISTENING);
    EXPECT("J@501{\"k\":1,\"paid\":1} ", SEND, 501, 1, 0, 1);
    EXPECT("J@515{\"k\":2} ", WAIT, 516);
}

TEST(an_event_during_a_pause_starts_a_full_timeout)
{
    OWNED(twins) t = {0};
    twins_open(&t, SILENCE);
    EXPECT("", RESTART, 50);
    EXPECT("", SEND, 100, 0);
    EXPECT("", SEND, 200, 0, 0, 1);
    EXPECT("", LISTEN, 500, 0, PIPELINE_LISTENING);
    EXPECT("D@200 S@520{\"n\":2} N@520{\"k\":0} N@520{\"k\":1} ", WAIT, 521);
}

TEST(timeouts_keep_their_remaining_duration_across_steps_and_restarts)
{
    OWNED(twins) t = {0};
    twins_open(&t, SILENCE "stream F = In.window(20s, align: \"first\").aggregate(n: count())");
    EXPECT("", SEND, 100, 0);
    EXPECT("", STEP, 105, 0, 9000);
    EXPECT("", STEP, 9005, 0, 700);
    EXPECT("", RESTART, 50);
    EXPECT("", LISTEN, 50, 0, PIPELINE_LISTENING);
    EXPECT("", WAIT, 59);
    EXPECT("F@60{\"n\":1} D@100 S@60{\"n\":1} N@60{\"k\":0} ", WAIT, 61);
}

TEST(joins_and_sequences_span_a_step)
{
    OWNED(twins) t = {0};
    twins_open(&t, UNTIMED "stream Other = B.from(M, topic: \"b\")\n"
                           "stream J = join(In, Other).on(k).window(10s).emit(k)\n"
                           "stream Q = all In as a -> Other as b .within(10s).emit(n: len(a))");
    EXPECT("", SEND, 100, 0);
    EXPECT("", SEND, 106, 0);
    EXPECT("", STEP, 107, 0, 9000);
    EXPECT("J@9005{\"k\":0} Q@9005{\"n\":1} ", SEND, 9005, 1);
    EXPECT("", STEP, 9005, 0, 50);
    EXPECT("", SEND, 55, 1);
}

TEST(a_small_step_back_reopens_no_window_and_repeats_no_timer)
{
    OWNED(twins) t = {0};
    twins_open(&t, UNTIMED "stream W = In.window(100s).aggregate(n: count())\nstream T = timer(100s).emit()");
    EXPECT("", SEND, 195, 0);
    EXPECT("W@200{\"n\":1} T@200{} ", SEND, 201, 0);
    EXPECT("", STEP, 202, 0, 194);
    EXPECT("", SEND, 196, 0);
    EXPECT("W@300{\"n\":2} T@300{} ", WAIT, 300);
}

TEST(a_missed_time_enters_the_window_of_that_time)
{
    OWNED(twins) t = {0};
    twins_open(&t, "stream Slow = timer(1000s).emit()\nstream Fast = timer(300s).emit()\n"
                   "stream W = merge(Slow, Fast).window(100s).aggregate(n: count())");
    EXPECT("", WAIT, 950);
    EXPECT("W@5100{\"n\":1} ", STEP, 960, 0, 5450);
    EXPECT("W@5500{\"n\":1} ", WAIT, 5500);
}

TEST(a_clock_that_returns_repeats_only_the_time_that_ends_a_repeated_command)
{
    OWNED(twins) t = {0};
    twins_open(&t, "stream On = timer(1d, at: \"01:00\", zone: \"UTC\").emit()\n"
                   "stream Off = timer(1d, at: \"02:00\", zone: \"UTC\").emit()");
    EXPECT("", WAIT, 86400);
    EXPECT("On@90000{} Off@93600{} ", WAIT, 95000);
    EXPECT("", STEP, 95000, 0, 100);
    EXPECT("", STEP, 110, 0, 95010);
    EXPECT("", STEP, 95020, 0, 100);
    EXPECT("", RESTART, 95030);
    EXPECT("On@3600{} Off@7200{} On@90000{} Off@93600{} ", WAIT, 95030);
    EXPECT("", STEP, 95040, 0, 3590);
    EXPECT("On@3600{} ", WAIT, 3600);
    EXPECT("Off@93600{} ", STEP, 3610, 0, 95060);
}

TEST(a_time_that_fired_under_a_wrong_clock_fires_again_after_a_small_step_over_it)
{
    OWNED(twins) t = {0};
    twins_open(&t, "stream On = timer(1d, at: \"06:00\", zone: \"UTC\").emit()");
    EXPECT("", WAIT, 10000);
    EXPECT("On@21600{} ", STEP, 10000, 0, 24400);
    EXPECT("", STEP, 24410, 0, 10010);
    EXPECT("On@21600{} ", STEP, 21599, 0, 21602);
    EXPECT("", STEP, 21610, 0, 100);
    EXPECT("", RESTART, 21700);
    EXPECT("", WAIT, 21700);
}

TEST(downtime_fires_only_the_last_of_more_than_1000_periods)
{
    OWNED(twins) t = {0};
    twins_open(&t, "stream T = timer(1s).aggregate(n: count()).where(n >= 1000).emit(n)");
    EXPECT("", WAIT, 100);
    EXPECT("T@1100{\"n\":1000} ", WAIT, 1100);
    EXPECT("T@2101{\"n\":1001} ", WAIT, 2101);
}

TEST(a_step_closes_the_windows_that_do_not_contain_the_new_time)
{
    OWNED(twins) t = {0};
    twins_open(&t, UNTIMED "stream W = In" COUNT "stream Each = W.emit(n)\n"
                           "stream Hour = W.window(1h).aggregate(n: sum(n))\nstream T = timer(1000s).emit()");
    EXPECT("", SEND, 105, 0);
    EXPECT("", STEP, 106, 0, 102);
    EXPECT("Each@110{\"n\":1} T@2000{} ", STEP, 103, 0, 2500);
    EXPECT("", SEND, 2501, 0);
    EXPECT("Each@2510{\"n\":1} ", STEP, 2502, 0, 1500);
    EXPECT("T@3000{} Hour@3600{\"n\":2} ", WAIT, 3600);
}

/* ---- Incomplete results ---- */
/* Exhausts the budget at 1001 s, so that key 100 is rejected. */
static void overload(struct twins *t, const char *streams)
{
    t->options.state_budget_bytes = 1024;
    twins_open(t, streams);
    for (uint32_t key = 80; key <= 100; key++) (void)act(t, (struct action){.kind = SEND, 1001, 0, 0, key});
}

TEST(incomplete_marks_follow_a_forward_clock_step)
{
    OWNED(twins) t = {0};
    overload(&t,
             UNTIMED "stream K = In.partition_by(k).throttle(1s)\n"
                     "stream S = K.partition_by().window(last: 20s).aggregate(k, n: count()).where(k == 1).emit(k)");
    EXPECT("", STEP, 1005, 0, 5005);
    EXPECT("S@5006{\"k\":1,\"_incomplete\":true} ", SEND, 5006, 0, 0, 1);
    EXPECT("S@5030{\"k\":1} ", SEND, 5030, 0, 0, 1);
}

TEST(a_clock_step_does_not_mark_other_keys_permanently)
{
    OWNED(twins) t = {0};
    overload(&t, UNTIMED "stream S = In.partition_by(k).window(10s).aggregate(k).where(k == 1).limit(5).emit(k)");
    EXPECT("", STEP, 1005, 0, 1003);
    EXPECT("", SEND, 1021, 0, 0, 1);
    EXPECT("S@1030{\"k\":1} ", WAIT, 1030);
}

TEST(incomplete_marks_expire_after_a_backward_clock_step)
{
    OWNED(twins) t = {0};
    overload(&t, UNTIMED "stream S = In.partition_by(k).window(10s).aggregate(k, n: count()).where(k == 100).emit(n)");
    EXPECT("", STEP, 1005, 0, 105);
    EXPECT("", SEND, 121, 0, 0, 100);
    EXPECT("S@130{\"n\":1} ", WAIT, 130);
}

TEST(a_forced_watermark_marks_the_results_of_ordered_operators)
{
    OWNED(twins) t = {.options.state_budget_bytes = 4096};
    twins_open(&t, TIMED(", allowed_lateness: 1d, idle: null") "stream S = In.window(last: 1m).aggregate(n: count())");
    const char *output = "";
    for (uint64_t s = 10; s <= 4000 && output[0] == '\0'; s += 10)
        output = act(&t, (struct action){.kind = SEND, 5000, 0, s});
    CHECK(strstr(output, "S@10{\"n\":1,\"_incomplete\":true}") == output);
}

/* ---- Batches ---- */
/* ---- Gaps ---- */
#define MARK ",\"_incomplete\":true} "
#define METER(length) ".window(" length ", keep: 1h).aggregate(a: time_avg(k), i: increase(k))\n"

TEST(windows_that_end_in_a_gap_emit_nothing_and_pass_on_nothing)
{
    OWNED(twins) t = {0};
    twins_open(&t, UNTIMED "stream S = In" METER("10s") "stream L = In.window(200s).aggregate(i: increase(k))");
    EXPECT("", SEND, 5, 0, 0, 50);
    EXPECT("", RESTORE, 135);
    EXPECT("", SEND, 136, 0, 0, 70);
    EXPECT("S@140{\"a\":70.0,\"i\":0" MARK, SEND, 140, 0, 0, 71);
    EXPECT("S@150{\"a\":71.0,\"i\":1} ", WAIT, 150);
    CHECK(strstr(act(&t, (struct action){WAIT, .at_s = 200}), "L@200{\"i\":21" MARK) != NULL);
}

TEST(a_counter_without_an_open_window_keeps_its_mark_only_if_no_window_ends_in_the_gap)
{
    static const char *const results[] = {"S@30{\"i\":20" MARK, "S@40{\"i\":0" MARK};
    for (uint64_t i = 0; i < 2; i++) {
        OWNED(twins) t = {0};
        twins_open(&t, UNTIMED "stream S = In.window(10s).aggregate(i: increase(k))");
        EXPECT("", SEND, 5, 0, 0, 50);
        EXPECT("S@10{\"i\":0} ", WAIT, 21);
        EXPECT("", RESTORE, 25 + 10 * i);
        EXPECT("", SEND, 26 + 10 * i, 0, 0, 70);
        EXPECT(results[i], WAIT, 100);
    }
}

TEST(a_gap_on_event_time_ends_at_the_first_new_event)
{
    OWNED(twins) t = {0};
    twins_open(&t, TIMED(", allowed_lateness: 5s, idle: null") "stream S = In" METER("10s"));
    EXPECT("", SEND, 8, 0, 8, 50);
    EXPECT("", RESTORE, 1000);
    EXPECT("", SEND, 1020, 0, 7, 50);
    EXPECT("", SEND, 1020, 0, 5000, 90);
    EXPECT("", SEND, 1020, 0, 535, 70);
    EXPECT("S@540{\"a\":70.0,\"i\":0" MARK "S@550{\"a\":70.0} ", SEND, 1020, 0, 555, 72);
}

TEST(a_gap_marks_what_is_derived_from_it_but_nothing_permanently)
{
    OWNED(twins) t = {0};
    twins_open(&t, UNTIMED "stream S = In.window(20s, sliding: 10s).aggregate(n: count())\n"
                           "stream R = S.window(10s).aggregate(n: max(n))\n"
                           "stream E = In.window(session: 100s).aggregate(n: count())");
    EXPECT("", SEND, 5, 0);
    EXPECT("", RESTORE, 105);
    EXPECT("", SEND, 106, 0);
    EXPECT("R@110{\"n\":1" MARK, SEND, 111, 0);
    EXPECT("R@120{\"n\":2" MARK "R@130{\"n\":1} E@211{\"n\":3" MARK, SEND, 300, 0);
    EXPECT("R@310{\"n\":1} R@320{\"n\":1} E@400{\"n\":1} ", WAIT, 400);
}

TEST(a_gap_marks_the_windows_within_the_allowed_lateness_after_it)
{
    OWNED(twins) t = {0};
    twins_open(&t, TIMED(", allowed_lateness: 8s, idle: null") "stream W = In" COUNT);
    EXPECT("", RESTORE, 1000);
    EXPECT("", SEND, 1020, 0, 535);
    EXPECT("", SEND, 1020, 0, 545);
    EXPECT("W@540{\"n\":1" MARK, SEND, 1020, 0, 555);
    EXPECT("W@550{\"n\":1" MARK "W@560{\"n\":1} ", SEND, 1020, 0, 600);
}

TEST(a_timer_that_tests_absence_emits_nothing_in_a_gap_and_is_marked_after_it)
{
    static const char *const programs[] = {UNTIMED, TIMED(IN_ORDER), TIMED(", allowed_lateness: 3s, idle: null")};
    static const char *const rules[] = {"A.debounce(100s).emit(k)", "A as a .not(B).within(100s).emit(k: a.k)",
                                        "join(A, B?).on(A.k == B.k).window(100s).emit(k: A.k)"};
    for (size_t i = 0; i < 2 * 3 * ARRAY_COUNT(rules); i++) {
        OWNED(twins) t = {0};
        OWNED(text_builder) source = {0};
        uint64_t end_s = i % 2 == 0 ? 500 : 150;
        text_append_format(&source, "%sstream A = In.where(k == 1)\nstream B = In.where(k == 2)\nstream S = %s",
                           programs[i / 2 % 3], rules[i / 6]);
        twins_open(&t, text_builder_cstr(&source));
        EXPECT("", SEND, 100, 0, 100, 1);
        EXPECT("", RESTORE, end_s);
        EXPECT("", SEND, end_s, 0, end_s);
        const char *result = act(&t, (struct action){SEND, 1000, 0, .value = 1000});
        CHECK_STR(result[0] == 'S' ? strchr(result, '{') : result, end_s == 500 ? "" : "{\"k\":1" MARK);
        EXPECT("", SEND, 1000, 0, 1000, 1);
        CHECK(strstr(act(&t, (struct action){SEND, 2000, 0, .value = 2000}), "{\"k\":1} ") != NULL);
    }
}

TEST(a_gap_marks_one_weighted_session)
{
    OWNED(twins) t = {0};
    twins_open(&t, UNTIMED "stream S = In.window(session: 100s).aggregate(i: increase(k))");
    EXPECT("", SEND, 5, 0, 0, 1);
    EXPECT("", RESTORE, 500);
    EXPECT("", SEND, 501, 0, 0, 2);
    EXPECT("S@601{\"i\":1" MARK, SEND, 700, 0, 0, 3);
    EXPECT("S@800{\"i\":1} ", WAIT, 800);
}

/* Sends an event every 10 s, whose `k` is a digit of `inputs`. A '|' is a restore and a '-' is silence. Returns the
 * value `r` of each result, with a '!' if it is marked. */
static const char *run_with_gap(const char *source, const char *rule, const char *inputs, struct text_builder *out)
{
    OWNED(twins) t = {0};
    OWNED(text_builder) program = {0};
    text_append_format(&program, "%sstream A = In.where(k == 1)\nstream B = In.where(k == 2)\nstream S = %s", source,
                       rule);
    twins_open(&t, text_builder_cstr(&program));
    for (uint64_t i = 0, s = 1000; i <= strlen(inputs); i++, s += 10) {
        if (inputs[i] == '-') continue;
        struct action a = {inputs[i] == '|' ? RESTORE : SEND, s, 0, s, .key = (uint32_t)(inputs[i] - '0')};
        const char *at = act(&t, inputs[i] == '\0' ? (struct action){WAIT, .at_s = s + 1000} : a);
        if (strncmp(at, "the ", 4) == 0) return "the twins differ";
        while ((at = strstr(at, "\"r\":")) != NULL) {
            size_t length = strcspn(at += 4, ",}");
            text_append_format(out, "%.*s%s ", (int)length, at, at[length] == ',' ? "!" : "");
        }
    }
    return text_builder_cstr(out);
}

TEST(a_gap_marks_the_results_that_span_it_and_no_later_ones)
{
    static const char *const cases[][3] = {
        {"In.window(4).aggregate(r: sum(k))", "12|891111", "20! 4 "},
        {"In.window(2).aggregate(r: sum(k))", "12|89", "3 17 "},
        {"In.window(2).aggregate(r: increase(k))", "12|5678", "1 4! 2 "},
        {"In.window(3, sliding: 1).aggregate(r: sum(k))", "111|2222", "3 4! 5! 6 6 "},
        {"In.partition_by().window(3, sliding: 1).partition_by(k > 0).aggregate(r: sum(k))", "111|2222",
         "3 4! 5! 6 6 "},
        {"In.window(while: k).aggregate(r: count())", "1|1234", "2! 1 1 "},
        {"In.window(while: k).aggregate(r: count())", "1|2234", "1! 2! 1 "},
        {"A.window(session: 25s).aggregate(r: count())", "0|010001000", "1! 1 "},
        {"A.window(latest_by: ts, keep: 25s).aggregate(r: count())", "0|1000100000", "1! 0 1 0 "},
        {"In.emit(r: k - prev(k, 2))", "11|567", "4! 5! 2 "},
        {"In.select(x, v: if k > 0 then k else null).emit(r: v - prev(v), x: prev(x))", "1|056", "4! 1 "},
        {"In.emit(r: latest(k))", "1|5", "1 5 "},
        {"In.aggregate(r: count())", "1|1", "1 2 "},
        {"A as a -> B as b .not(In where k == 3).emit(r: 1)", "1|1212", "1! 1 1 "},
        {"A as a -> B as b .within(1h).once().emit(r: 1)", "1|212", "1! 1 "},
        {"all A as a -> B .within(35s).emit(r: len(a))", "1|111112", "3 "},
        {"A -> all B as b .emit(r: len(b))", "1|22", "1! 2 "},
        {"join(A, B).on(to_string(A.k * 0) == to_string(B.k * 0)).window(1h).emit(r: 1)", "1|21", "1! 1 "},
        {"join(A, B?).on(A.ts == B.ts).window(25s).emit(r: 1)", "0|10001000", "1! 1 "},
        /* A marked result passes its mark on. */
        {"In.window(2).aggregate(k: sum(k))\nstream R = S.window(2).aggregate(r: sum(k))", "1|1111111", "4! 4 "},
        {"In.window(2).aggregate(k: sum(k))\nstream R = S.delay(10s).emit(r: k)", "1|1110", "2! 2 "},
        {"In.window(2).aggregate(k: sum(k))\nstream R = S -> S .emit(r: 1)", "1|11111", "1! 1 "},
    };
    for (size_t i = 0; i < 2 * ARRAY_COUNT(cases); i++) {
        OWNED(text_builder) out = {0};
        const char *const *c = cases[i / 2];
        CHECK_STR(run_with_gap(i % 2 == 0 ? UNTIMED : TIMED(IN_ORDER), c[0], c[1], &out), c[2]);
    }
}

TEST(a_gap_does_not_keep_an_alarm_on_latest_values_active_for_a_long_keep)
{
    OWNED(twins) t = {0};
    twins_open(&t, UNTIMED "stream V = In.emit(k, before: prev(k))\n" /* Its first result after the gap is marked. */
                           "stream S = V.window(latest_by: k > 0, keep: 1d).aggregate(r: sum(k))\n"
                           "stream A = S.alarm(when: r > 5).emit(transition)");
    EXPECT("A@100" RAISED, SEND, 100, 0, 0, 9);
    EXPECT("", RESTORE, 500);
    EXPECT("", SEND, 510, 0, 0, 1);
    EXPECT("", SEND, 1405, 0, 0, 1);
    EXPECT("A@1415" CLEARED, SEND, 1415, 0, 0, 1);
}

TEST(a_gap_marks_the_results_of_the_events_that_wait_for_the_watermark)
{
    OWNED(text_builder) out = {0};
    CHECK_STR(run_with_gap(TIMED(", allowed_lateness: 45s, idle: null"), "A.window(2).aggregate(r: sum(k))",
                           "111|1000011000000", &out),
              "2! 2! 2 ");
}

TEST(a_checkpoint_opens_a_gap_unless_no_input_is_missing)
{
    static const struct {
        const char *source;
        uint64_t lost_s, next_s, restores;
        const char *results;
    } cases[] = {
        {UNTIMED, 0, 200, 1, "W@110{\"n\":1} "},
        {UNTIMED, 105, 200, 1, ""},
        {UNTIMED, 105, 200, 2, ""},
        {TIMED(IN_ORDER), 150, 150, 1, "W@110{\"n\":1} "},
        {TIMED(IN_ORDER), 150, 150, 2, "W@110{\"n\":1} "},
        {TIMED(IN_ORDER), 150, 151, 1, ""},
        {TIMED(", allowed_lateness: 5s, idle: null"), 150, 120, 1, "W@110{\"n\":1} "},
        {TIMED(", allowed_lateness: 5s, idle: null"), 150, 148, 1, ""},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        OWNED(twins) t = {0};
        OWNED(text_builder) source = {0};
        OWNED(bytes_buffer) saved = {0};
        text_append_format(&source, "%sstream W = In" COUNT, cases[i].source);
        twins_open(&t, text_builder_cstr(&source));
        EXPECT("", SEND, 101, 0, 101);
        pipeline_write_state(t.pipelines[0], &saved);
        if (cases[i].lost_s > 0) (void)act(&t, (struct action){SEND, cases[i].lost_s, 0, .value = cases[i].lost_s});
        for (uint64_t n = 0; n < 2 * cases[i].restores; n++)
            CHECK(pipeline_restore_checkpoint(t.pipelines[n % 2], bytes_buffer_view(&saved), 200000) == 0);
        EXPECT(cases[i].results, SEND, 200, 0, cases[i].next_s);
    }
}

TEST(a_gap_follows_the_correction_of_a_wrong_clock)
{
    OWNED(twins) t = {0};
    twins_open(&t, UNTIMED "stream W = In" COUNT);
    EXPECT("", RESTORE, 9005);
    EXPECT("", STEP, 9005, 0, 105);
    EXPECT("", SEND, 111, 0);
    EXPECT("W@120{\"n\":1} ", WAIT, 120);
}

TEST(the_timers_of_alarms_restart_after_a_gap)
{
    static const char *const programs[] = {UNTIMED, TIMED(IN_ORDER), TIMED(", allowed_lateness: 3s, idle: null")};
    for (size_t i = 0; i < ARRAY_COUNT(programs); i++) {
        OWNED(twins) t = {0};
        OWNED(text_builder) source = {0};
        text_append_format(&source, "%sstream S = In.alarm(when: k > 0, for: 60s).emit(k)", programs[i]);
        twins_open(&t, text_builder_cstr(&source));
        EXPECT("", SEND, 100, 0, 100, 1);
        if (i < 2) EXPECT("", SEND, 150, 0, 150, 1);
        EXPECT("", RESTORE, 1000);
        EXPECT("", SEND, 1000, 0, 1000, 1);
        EXPECT("", SEND, 1059, 0, 1059, 1);
        EXPECT("S@1060{\"k\":1} ", SEND, 1070, 0, 1070, 1);
    }
}

TEST(a_resumed_array_continues_in_time_order)
{
    OWNED(twins) t = {0};
    struct pipeline_result result;
    struct text json = TEXT("[{\"ts\":3000},{\"ts\":1000},{\"ts\":4000},{\"ts\":2000}]");
    twins_open(&t, TIMED(IN_ORDER) "stream S = In.where(ts > 0)");
    pipeline_input(t.pipelines[0], 0, TEXT("a"), bytes_of(json.data, json.length), 9000, &result);
    struct pipeline_bookmark bookmark = pipeline_suspend(t.pipelines[0]);
    CHECK(pipeline_seek(t.pipelines[1], 0, TEXT("a"), bytes_of(json.data, json.length), 9000, bookmark));
    while (result.has_more) pipeline_next(t.pipelines[1], &result);
    CHECK_STR(text_builder_cstr(&t.outputs[0]), "S@1 ");
    CHECK_STR(text_builder_cstr(&t.outputs[1]), "S@2 S@3 S@4 ");
}
