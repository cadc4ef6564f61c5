/* Tests the detection of silent sources and vanished fields with many shapes of traffic, in simulated time. */
#include "common/engine/diagnose/cadence.h"

#include <math.h>

#include "common/base/macros.h"
#include "common/base/rng.h"
#include "common/engine/diagnose/field_watch.h"
#include "common/engine/diagnose/silence_watch.h"
#include "common/engine/pipeline.h"
#include "common/vpl/program/program.h"
#include "tests/unit/test.h"

#define PERIOD_MS 900u
#define MINUTE_MS UINT64_C(60000)
#define HOUR_MS (60 * MINUTE_MS)

/* ---- Series of arrivals ---- */

struct series {
    struct cadence cadence;
    uint64_t now_ms;
    uint32_t alarms;
};

static void arrive_after(struct series *s, uint64_t gap_ms)
{
    s->now_ms += (gap_ms / PERIOD_MS + 1) * PERIOD_MS;
    s->alarms += cadence_is_overdue(&s->cadence, s->now_ms);
    cadence_arrive(&s->cadence, s->now_ms, 1);
}

static void arrive_for(struct series *s, uint64_t duration_ms, uint64_t gap_ms)
{
    for (uint64_t end_ms = s->now_ms + duration_ms; s->now_ms < end_ms;) arrive_after(s, gap_ms);
}

/* Returns the silence after which the series would be overdue, or UINT64_MAX if a year is not enough. */
static uint64_t limit_ms(const struct series *s)
{
    for (uint64_t silence_ms = 45000; silence_ms < 365 * 24 * HOUR_MS; silence_ms *= 2)
        if (cadence_is_overdue(&s->cadence, s->now_ms + silence_ms)) return silence_ms;
    return UINT64_MAX;
}

static double uniform(struct rng *rng)
{
    return ((double)rng_below(rng, 1000000) + 0.5) / 1000000;
}

TEST(a_periodic_series_is_overdue_after_45_seconds_or_a_few_periods)
{
    static const uint64_t gaps_ms[] = {0, 1000, 5000, 10000, 30000, MINUTE_MS, 15 * MINUTE_MS, 24 * HOUR_MS};
    for (size_t i = 0; i < ARRAY_COUNT(gaps_ms); i++) {
        struct series s = {0};
        for (int n = 0; n < 16; n++) arrive_after(&s, gaps_ms[i]);
        CHECK(s.alarms == 0 && !cadence_is_overdue(&s.cadence, s.now_ms + 3 * gaps_ms[i]));
        CHECK(limit_ms(&s) <= (gaps_ms[i] <= 10000 ? 45000 : 8 * gaps_ms[i]));
    }
}

TEST(lost_messages_and_jitter_neither_raise_nor_prevent_an_alarm)
{
    struct series s = {0};
    struct rng rng;
    rng_init(&rng, 1);
    for (int n = 1; n <= 5001; n++) arrive_after(&s, (n % 100 == 0 ? 2 : 1) * MINUTE_MS + rng_below(&rng, 5000));
    CHECK(s.alarms == 0 && limit_ms(&s) <= 12 * MINUTE_MS);
}

TEST(random_arrivals_raise_no_alarm)
{
    static const double means_ms[] = {300, 2000, 5000, 10000, 30000, 120000, 3600000};
    for (uint64_t seed = 0; seed < 10 * ARRAY_COUNT(means_ms); seed++) {
        struct series s = {0};
        struct rng rng;
        rng_init(&rng, seed);
        double mean_ms = means_ms[seed % ARRAY_COUNT(means_ms)];
        for (int n = 0; n < 5000; n++) arrive_after(&s, (uint64_t)(-mean_ms * log(uniform(&rng))));
        CHECK_INT(s.alarms, 0);
    }
}

TEST(short_bursts_with_any_pauses_raise_no_alarm)
{
    for (uint64_t seed = 0; seed < 20; seed++) {
        struct series s = {0};
        struct rng rng;
        rng_init(&rng, seed);
        for (int n = 0; n < 500; n++) {
            arrive_for(&s, rng_below(&rng, 8000), 0);
            arrive_after(&s, (uint64_t)(15000 * pow(5000, uniform(&rng))));
        }
        CHECK(s.alarms <= 1);
    }
}

TEST(a_single_burst_is_not_steady)
{
    struct series s = {0};
    arrive_for(&s, 10000, 0);
    CHECK(limit_ms(&s) == UINT64_MAX);
}

TEST(shifts_are_learned_from_the_second_night_on)
{
    struct series s = {0};
    for (int day = 0; day < 28; day++) {
        if (day % 7 < 5) arrive_for(&s, 8 * HOUR_MS, 5000);
        s.now_ms += (day % 7 < 5 ? 16 : 24) * HOUR_MS;
    }
    CHECK_INT(s.alarms, 2);
}

TEST(one_outage_does_not_delay_the_detection_of_the_next)
{
    struct series s = {0};
    arrive_for(&s, MINUTE_MS, 0);
    arrive_after(&s, HOUR_MS);
    CHECK(s.alarms == 1 && limit_ms(&s) == 45000);
}

TEST(a_pause_is_forgotten)
{
    struct series s = {0};
    arrive_for(&s, MINUTE_MS, 0);
    arrive_after(&s, 30000);
    CHECK_INT(limit_ms(&s), 180000);
    arrive_for(&s, HOUR_MS, 0);
    CHECK_INT(limit_ms(&s), 45000);
}

/* ---- Pipelines ---- */

#define FROM "connector mq = mqtt(host: \"x\")\nstream In = E.from(mq, topic: \"in\")\n"

struct site {
    struct program *program;
    struct pipeline *pipeline;
    struct silence_watch silence;
    struct text_builder silent, vanished; /* The results of the last period. */
    uint32_t alarms; /* Periods with a vanished field. */
    bool is_explained;
};

static void ignore_output(void *self, const struct pipeline_output *output)
{
    (void)self;
    (void)output;
}

static bool site_open(struct site *s, const char *source)
{
    OWNED(diag_list) why = {0};
    *s = (struct site){0};
    if (vpl_compile(&s->program, text_of(source), &(struct vpl_options){.mode = VPL_DEPLOY}, &why) != 0 ||
        pipeline_create(&s->pipeline, s->program, &(struct pipeline_options){.on_output = ignore_output}, &why) != 0)
        return false;
    field_watch_sample(s->pipeline, PERIOD_MS);
    return true;
}

static void site_close(struct site *s)
{
    silence_watch_free(&s->silence);
    pipeline_free(s->pipeline);
    program_free(s->program);
    text_builder_free(&s->silent);
    text_builder_free(&s->vanished);
}

/* Sends `events` copies of the payload in each of the periods. */
static void run(struct site *s, uint32_t periods, uint32_t events, const char *payload)
{
    struct pipeline_result result;
    while (periods-- > 0) {
        for (uint32_t i = 0; i < events; i++)
            pipeline_input(s->pipeline, 0, TEXT("in"), bytes_of(payload, strlen(payload)), 1000, &result);
        pipeline_batch_end(s->pipeline);
        text_builder_clear(&s->silent);
        text_builder_clear(&s->vanished);
        (void)silence_watch_check(&s->silence, s->pipeline, PERIOD_MS, s->is_explained, &s->silent);
        s->alarms += field_watch_describe(s->pipeline, FIELD_VANISHED, &s->vanished);
        field_watch_sample(s->pipeline, PERIOD_MS);
    }
}

TEST(a_silent_source_is_reported_unless_the_silence_is_explained)
{
    struct site s;
    CHECK(site_open(&s, FROM "stream S = In.where(v > 1)"));
    run(&s, 1000, 0, "");
    run(&s, 20, 1, "{\"v\":1}");
    s.is_explained = true;
    run(&s, 1000, 0, "");
    s.is_explained = false;
    run(&s, 49, 0, "");
    CHECK_STR(text_builder_cstr(&s.silent), "");
    run(&s, 1, 0, "");
    CHECK_STR(text_builder_cstr(&s.silent), "stream In, topic in");
    run(&s, 1, 1, "{\"v\":1}");
    CHECK(s.silent.length == 0 && s.alarms == 0);
    site_close(&s);
}

TEST(a_field_that_vanishes_is_reported_until_it_returns)
{
    static const struct {
        const char *source, *after, *expected;
    } cases[] = {
        {FROM "stream S = In.where(level < 20)", "{\"Level\":1}",
         "stream S reads `level`, but the events have `Level`"},
        {FROM "stream S = In.alarm(when: level < 20)", "{}", "stream S reads `level`"},
        {FROM "stream S = In.window(9).aggregate(n: max(level))", "{\"level\":null}", "stream S reads `level`"},
        {FROM "stream S = In.where(tank.level < 20)", "{\"tank\":{}}", "stream S reads `tank.level`"},
        {FROM "stream S = In as a -> In where level < 0 as b .within(1s)", "{}", "stream In lacks `level`"},
        {FROM "stream S = In.where((level ?? 0) < 20)", "{}", ""},
        {FROM "stream S = In.where((depth ?? level) < 20)", "{\"depth\":1}", ""},
        {FROM "stream S = In.where(coalesce(level, 0) < 20)", "{}", ""},
        {FROM "stream S = In.where(level is not null and level < 20)", "{}", ""},
        {FROM "stream S = In.where(other < 20)", "{\"other\":1}", ""},
    };
    static const char before[] = "{\"level\":1,\"other\":1,\"tank\":{\"level\":1}}";
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct site s;
        CHECK(site_open(&s, cases[i].source));
        for (int outage = 0; outage < 2; outage++) {
            run(&s, 20, 2, before);
            run(&s, 45, 2, cases[i].after);
            CHECK_STR(text_builder_cstr(&s.vanished), "");
            run(&s, 10, 2, cases[i].after);
            CHECK_STR(text_builder_cstr(&s.vanished), cases[i].expected);
            run(&s, 1, 1, before);
            CHECK_STR(text_builder_cstr(&s.vanished), "");
        }
        site_close(&s);
    }
}

TEST(a_field_that_was_not_yet_steady_is_reported_only_if_renamed)
{
    static const struct {
        const char *after, *expected;
    } cases[] = {{"{\"Level\":1}", "stream S reads `level`, but the events have `Level`"}, {"{\"depth\":1}", ""}};
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct site s;
        CHECK(site_open(&s, FROM "stream S = In.where(level < 20)"));
        run(&s, 3, 1, "{\"level\":1}");
        run(&s, 45, 1, cases[i].after);
        CHECK(s.alarms == 0);
        run(&s, 10, 1, cases[i].after);
        CHECK_STR(text_builder_cstr(&s.vanished), cases[i].expected);
        run(&s, 1, 1, "{\"level\":1}");
        CHECK_STR(text_builder_cstr(&s.vanished), "");
        site_close(&s);
    }
}

TEST(a_field_that_comes_and_goes_is_optional)
{
    static const struct {
        uint32_t absent, present, events;
    } shapes[] = {{1, 1, 1}, {5, 20, 20}, {30, 2, 64}, {200, 60, 5}};
    for (size_t i = 0; i < ARRAY_COUNT(shapes); i++) {
        struct site s;
        CHECK(site_open(&s, FROM "stream S = In.where(fault > 0)"));
        for (int n = 0; n < 20; n++) {
            run(&s, shapes[i].absent, 1, "{}");
            run(&s, shapes[i].present, shapes[i].events, "{\"fault\":0}");
        }
        run(&s, 3000, 1, "{}");
        CHECK_INT(s.alarms, 0);
        site_close(&s);
    }
}

/* Replaces the pipeline with one that has only its field history. */
static bool restart(struct site *s, const char *source)
{
    OWNED(bytes_buffer) history = {0};
    field_watch_save(s->pipeline, &history);
    site_close(s);
    if (!site_open(s, source)) return false;
    field_watch_restore(s->pipeline, bytes_buffer_view(&history));
    return true;
}

#define LEVEL FROM "stream S = In.where(level < 20)"

TEST(a_field_that_vanishes_during_a_restart_is_reported_unless_the_rule_has_adapted)
{
    static const struct {
        const char *source, *expected;
    } cases[] = {
        {LEVEL, "stream S reads `level`"},
        {FROM "stream T = In.where(rare > 1).alarm(when: level < 5)", "stream T reads `level`"},
        {FROM "stream S = In.where(depth < 20)", ""},
        {FROM "stream S = In.where((level ?? depth) < 20)", ""},
        {"connector mq = mqtt(host: \"x\")\nstream S = E.from(mq, topic: \"+\").where(level < 20)", ""},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct site s;
        CHECK(site_open(&s, LEVEL));
        run(&s, 20, 1, "{\"level\":1}");
        CHECK(restart(&s, cases[i].source) && restart(&s, cases[i].source));
        run(&s, 1000, 0, "");
        run(&s, 49, 1, "{\"depth\":1}");
        CHECK_INT(s.alarms, 0);
        run(&s, 2, 1, "{\"depth\":1}");
        CHECK_STR(text_builder_cstr(&s.vanished), cases[i].expected);
        CHECK(restart(&s, cases[i].source));
        run(&s, 1, 0, "");
        CHECK_STR(text_builder_cstr(&s.vanished), cases[i].expected);
        run(&s, 1, 1, "{\"level\":1}");
        CHECK_STR(text_builder_cstr(&s.vanished), "");
        site_close(&s);
    }
}

TEST(restarts_do_not_change_which_fields_are_reported)
{
    for (uint64_t seed = 0; seed < 20; seed++) {
        struct site running, restarted;
        struct rng rng;
        rng_init(&rng, seed);
        CHECK(site_open(&running, LEVEL) && site_open(&restarted, LEVEL));
        for (int n = 0; n < 40; n++) {
            bool has_field = rng_below(&rng, 20) < seed;
            uint32_t periods = 1 + (uint32_t)rng_below(&rng, 80);
            run(&running, periods, 2, has_field ? "{\"level\":1}" : "{}");
            run(&restarted, periods, 2, has_field ? "{\"level\":1}" : "{}");
            CHECK_INT(restarted.alarms, running.alarms);
            CHECK(restart(&restarted, LEVEL));
            running.alarms = 0;
        }
        site_close(&running);
        site_close(&restarted);
    }
}

TEST(the_digest_settles_even_if_a_field_is_almost_optional)
{
    struct site s;
    CHECK(site_open(&s, LEVEL));
    uint64_t digest = field_watch_digest(s.pipeline);
    run(&s, 20, 1, "{\"level\":1}");
    CHECK(field_watch_digest(s.pipeline) != digest);
    run(&s, 2, 1, "{}");
    for (uint32_t n = 0; n < 3000; n++) {
        digest = field_watch_digest(s.pipeline);
        run(&s, 1, 1, n % 10 == 5 ? "{}" : "{\"level\":1}");
        CHECK(n < 1000 || field_watch_digest(s.pipeline) == digest);
    }
    site_close(&s);
}

TEST(a_table_is_optional_if_the_rule_expects_null)
{
    static const struct {
        const char *test;
        bool is_optional;
    } cases[] = {{"T is null", true},        {"T is not null", true},           {"T.until is null", true},
                 {"v > (T.max ?? 9)", true}, {"v > coalesce(T.max, 9)", true},  {"not T.muted", false},
                 {"T == null", true},        {"v > T.max or w is null", false}, {"T.muted", false}};
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct site s;
        OWNED(text_builder) source = {0};
        text_append_format(&source, FROM "stream T = L.from(mq, topic: \"t\")\nstream S = In.lookup(T, id).where(%s)",
                           cases[i].test);
        CHECK(site_open(&s, source.data));
        CHECK_STR(field_watch_is_table_optional(s.program, TEXT("T")) == cases[i].is_optional ? "" : cases[i].test, "");
        site_close(&s);
    }
}
