/* Tests recomputing. Every result that is not marked as incomplete must equal a result of a pipeline that missed no
 * input. */
#include "common/vpl/program/recompute.h"

#include "common/base/clock.h"
#include "common/base/map.h"
#include "common/base/rng.h"
#include "common/engine/pipeline.h"
#include "tests/unit/test.h"

#define CONNECTORS \
    "connector mq = mqtt(host: \"h\")\nconnector db = postgres(host: \"h\")\nconnector web = http(url: " \
    "\"http://h\")\n"
#define SOURCE "stream In = E.from(mq, topic: \"in\")\n"
#define TIMED_SOURCE \
    "stream In = E.from(mq, topic: \"in\", time: ts, allowed_lateness: 3s, max_ahead: 2s, idle: null)\n"
#define UPSERT ".to(db, table: \"t\", upsert: [\"k\"])\n"
#define OUT "stream Out = In.partition_by(k)"
#define SUM ".aggregate(k, v: sum(v))"
#define START_MS INT64_C(1700000000000)

static struct program *compile(const char *source, const char *streams)
{
    OWNED(text_builder) text = {0};
    OWNED(diag_list) why = {0};
    struct program *program = NULL;
    text_append_format(&text, CONNECTORS "%s%s", source, streams);
    return vpl_compile(&program, text_builder_view(&text), NULL, &why) == 0 ? program : NULL;
}

/* Returns the message up to the fix, or "". The result is valid until the next call. */
static const char *refusal_of(const char *streams, const char *connector)
{
    static struct text_builder why;
    uint32_t index;
    struct program *program = compile(SOURCE, streams);
    if (program == NULL) return "invalid program";
    text_builder_clear(&why);
    if (recompute_check(program, text_of(connector), &index, &why) != 0) why.data[strcspn(why.data, ",;")] = '\0';
    program_free(program);
    return text_builder_cstr(&why);
}

TEST(only_sinks_that_replace_rows_are_accepted)
{
    CHECK_STR(refusal_of(OUT ".to(mq, topic: \"t\")", "mq"),
              "`to` in stream Out (line 5) cannot replace earlier results");
    CHECK_STR(refusal_of(OUT ".to(mq, topic: \"t\")", "db"), "no `to` of the program uses this connector");
    CHECK_STR(refusal_of(OUT ".to(db, table: \"t\")", "db"), "`to` in stream Out (line 5) inserts rows");
    CHECK_STR(refusal_of(OUT ".to(web)", "web"), "`to` in stream Out (line 5) cannot replace earlier results");
    CHECK_STR(refusal_of(OUT ".to(web, format: \"influx\")", "web"),
              "`to` in stream Out (line 5) gives each point a unique time");
    CHECK_STR(refusal_of(OUT ".to(web, format: \"influx\", time: ts)", "web"), "");
    CHECK_STR(refusal_of(OUT ".window(1m)" SUM ".to(web, format: \"influx\")", "web"), "");
}

struct run {
    struct pipeline *pipeline;
    struct map results; /* The complete results. */
    uint64_t incomplete;
};

static void on_output(void *self, const struct pipeline_output *output)
{
    struct run *run = self;
    run->incomplete += output->is_incomplete;
    if (!output->is_incomplete)
        (void)map_put(&run->results, text_slice((const char *)output->payload.data, output->payload.length), run);
}

static void run_free(struct run *run)
{
    pipeline_free(run->pipeline);
    map_free(&run->results);
}

/* Passes on 600 s of events. With `has_gaps`, the start, the end and a period in between are missing. */
static void replay(struct run *run, const struct program *program, uint64_t seed, bool has_gaps)
{
    OWNED(diag_list) why = {0};
    OWNED(text_builder) payload = {0};
    struct rng rng;
    struct pipeline_result result;
    rng_init(&rng, seed);
    INVARIANT(pipeline_create(&run->pipeline, program, &(struct pipeline_options){.on_output = on_output, .self = run},
                              &why) == 0);
    int64_t shift_ms = START_MS + (int64_t)(rng_next(&rng) % 30000);
    int64_t gaps[][2] = {{0, shift_ms + 50000},
                         {shift_ms + 250000, shift_ms + 262000},
                         {shift_ms + 500000, CLOCK_MS_MAX},
                         {CLOCK_MS_MAX, 0}};
    int64_t missing_until_ms = 0;
    for (int64_t now_ms = START_MS, gap = 0; now_ms < START_MS + 600000;
         now_ms += 1 + (int64_t)(rng_next(&rng) % 900)) {
        uint64_t bits = rng_next(&rng);
        text_builder_clear(&payload);
        text_append_format(&payload, "{\"k\":%d,\"v\":%d,\"ts\":%lld}", (int)(bits % 4), (int)((bits >> 8) % 1000) + 1,
                           (long long)now_ms + 2000 - (long long)((bits >> 32) % 4500));
        if (has_gaps && now_ms >= gaps[gap][0]) {
            pipeline_advance(run->pipeline, (uint64_t)gaps[gap][0]);
            pipeline_miss_inputs(run->pipeline, missing_until_ms = gaps[gap++][1]);
        }
        if (now_ms <= missing_until_ms) continue;
        pipeline_input(run->pipeline, 0, TEXT("in"), bytes_of(payload.data, payload.length), (uint64_t)now_ms, &result);
        pipeline_batch_end(run->pipeline);
    }
    while (pipeline_fire_next_timer(run->pipeline)) pipeline_batch_end(run->pipeline);
}

TEST(complete_results_around_gaps_equal_those_without_gaps)
{
    static const char *const programs[] = {
        OUT ".window(10s)" SUM UPSERT,
        OUT ".window(20s, sliding: 5s)" SUM UPSERT,
        OUT ".window(session: 4s)" SUM UPSERT,
        OUT ".window(last: 7s)" SUM UPSERT,
        OUT ".window(10s, keep: 30s).aggregate(k, v: increase(v, strict: true), w: integral(v))" UPSERT,
        OUT ".emit(k, v: v - prev(v))" UPSERT,
        "stream Out = In.window(10s).partition_by(k)" SUM UPSERT,
        "stream A = In.partition_by(k).window(5s)" SUM
        ".where(v > 900)\nstream Out = A.partition_by(k).window(30s)" SUM UPSERT,
        "stream A = In.partition_by(k).window(session: 3s)" SUM
        "\nstream Out = A.partition_by().window(20s).aggregate(v: sum(v))" UPSERT,
        "stream A = In.partition_by(k).window(2s)" SUM
        "\nstream Out = A.partition_by(k).window(session: 3s)" SUM UPSERT,
        "stream A = In.partition_by(k).window(10s)" SUM "\nstream B = In.where(v > 500).partition_by(k).window(10s)" SUM
        "\nstream Out = join(A, B).on(k).emit(k: A.k, v: A.v - B.v)" UPSERT,
    };
    for (uint32_t i = 0; i < 2 * ARRAY_COUNT(programs); i++) {
        OWNED(text_builder) why = {0};
        uint32_t connector;
        struct program *program = compile(i % 2 == 0 ? SOURCE : TIMED_SOURCE, programs[i / 2]);
        if (program == NULL || recompute_check(program, TEXT("db"), &connector, &why) != 0)
            CHECK_STR(text_builder_cstr(&why), programs[i / 2]);
        for (uint64_t seed = 1; seed <= 6; seed++) {
            OWNED(run) whole = {0}, part = {0};
            replay(&whole, program, seed, false);
            replay(&part, program, seed, true);
            CHECK(whole.incomplete == 0 && part.incomplete > 0 && 3 * part.results.count > whole.results.count);
            MAP_EACH (entry, &part.results)
                if (map_get_cstr(&whole.results, entry->key) == NULL) CHECK_STR(entry->key, programs[i / 2]);
        }
        program_free(program);
    }
}

#define UPDATE_MS (START_MS + 205000)

/* Passes on a reading of one of four counters every 700 ms. */
static void run_counters(struct run *run, int64_t from_ms, int64_t until_ms)
{
    OWNED(text_builder) payload = {0};
    struct pipeline_result result;
    for (int64_t n = 0, now_ms = START_MS; now_ms < until_ms; n++, now_ms += 700) {
        if (now_ms < from_ms) continue;
        text_builder_clear(&payload);
        text_append_format(&payload, "{\"k\":%d,\"v\":%lld,\"w\":%lld,\"ts\":%lld}", (int)(n % 4), (long long)(n * n),
                           (long long)(7 * n), (long long)now_ms);
        pipeline_input(run->pipeline, 0, TEXT("in"), bytes_of(payload.data, payload.length), (uint64_t)now_ms, &result);
        pipeline_batch_end(run->pipeline);
    }
}

static void open_run(struct run *run, const struct program *program)
{
    OWNED(diag_list) why = {0};
    struct pipeline_options options = {.on_output = on_output, .self = run, .omits_early_results = true};
    INVARIANT(program != NULL && pipeline_create(&run->pipeline, program, &options, &why) == 0);
}

#define INCREASE(field) OUT ".window(10s).aggregate(k, v: increase(" field "))"
#define TOTAL "In.partition_by(k)" SUM

TEST(results_after_a_snapshot_equal_those_of_a_program_that_always_ran)
{
    static const struct {
        const char *before, *after, *reset;
        uint64_t skipped; /* One window of the four keys has 4 results. A new counter also needs four readings. */
    } cases[] = {
        {INCREASE("v") ".emit(k, v: -v)", INCREASE("v"), "", 4},
        {INCREASE("v"), OUT ".window(10s, early: 2s).aggregate(k, v: increase(v))", "", 4},
        {INCREASE("w"), INCREASE("v"), "the update changed Out", 10},
        {OUT ".emit(k)", INCREASE("v"), "", 10},
        {"stream Out = " TOTAL ".emit(k, v: -v)", "stream Out = " TOTAL, "", 0},
        {OUT ".alarm(when: v > 1000 and v < 200000)", OUT ".alarm(when: v > 1000 and v < 200000)", "", 0},
        {"stream Other = " TOTAL, "stream Out = " TOTAL, "the update changed Out", 0},
        {OUT ".aggregate(k, n: count())", OUT ".aggregate(k, n: count(), v: sum(v))", "the update changed Out", 0},
    };
    for (uint32_t i = 0; i < 2 * ARRAY_COUNT(cases); i++) {
        OWNED(bytes_buffer) state = {0};
        OWNED(text_builder) reset = {0};
        struct run wrong = {0}, whole = {0}, part = {0};
        const char *source =
            i % 2 == 0
                ? SOURCE
                : "stream In = E.from(mq, topic: \"in\", time: ts, max_ahead: 1s, allowed_lateness: 0s, idle: null)\n";
        struct program *before = compile(source, cases[i / 2].before), *after = compile(source, cases[i / 2].after);
        open_run(&wrong, before);
        open_run(&whole, after);
        open_run(&part, after);
        run_counters(&wrong, START_MS, UPDATE_MS);
        run_counters(&whole, START_MS, UPDATE_MS);
        map_free(&whole.results);
        run_counters(&whole, UPDATE_MS, START_MS + 400000);
        pipeline_write_state(wrong.pipeline, &state);
        CHECK_INT(pipeline_read_past_state(part.pipeline, bytes_buffer_view(&state), UPDATE_MS, &reset), 0);
        pipeline_mark_open_windows(part.pipeline, UPDATE_MS);
        run_counters(&part, UPDATE_MS, START_MS + 400000);
        CHECK_STR(text_builder_cstr(&reset), cases[i / 2].reset);
        CHECK_INT(part.incomplete, cases[i / 2].skipped);
        CHECK(part.results.count > 0 && part.results.count + part.incomplete == whole.results.count);
        bool is_total_reset = reset.length > 0 && part.incomplete == 0;
        MAP_EACH (entry, &part.results)
            if ((map_get_cstr(&whole.results, entry->key) == NULL) != is_total_reset)
                CHECK_STR(entry->key, cases[i / 2].after);
        run_free(&wrong);
        run_free(&whole);
        run_free(&part);
        program_free(before);
        program_free(after);
    }
}
