/* Tests the rate history with a simulated clock. */
#include "coordinator/sessions/rate_history.h"

#include "tests/unit/test.h"

static void record(struct rate_history *history, const char *pipeline, const char *worker, uint64_t in, uint64_t now_ms)
{
    rate_history_record(history, "g", pipeline, worker, &(struct rate_reading){now_ms, {in, in / 2, 0}});
    rate_history_advance(history, now_ms);
}

/* True if `field` has `count` values that start at `first` and grow by `increment`. */
static bool has_rates(const struct rate_history *history, const char *pipeline, const char *field, uint32_t count,
                      uint64_t first, uint64_t increment)
{
    OWNED(text_builder) actual = {0};
    OWNED(text_builder) expected = {0};
    struct json_writer w = json_writer_of(&actual);
    rate_history_write(history, pipeline == NULL ? NULL : "g", pipeline, history->step_start_ms, &w);
    w = json_writer_of(&expected);
    json_field_array(&w, field);
    for (uint32_t i = 0; i < count; i++) json_put_f64(&w, (double)(first + i * increment));
    json_end_array(&w);
    return strstr(text_builder_cstr(&actual), text_builder_cstr(&expected)) != NULL;
}

TEST(a_steady_rate_is_flat_although_heartbeats_do_not_align_with_steps)
{
    OWNED(rate_history) history = {0};
    for (uint64_t now_ms = 1000; now_ms < 64000; now_ms += 1300) {
        record(&history, "a", "w1", 1000000 + now_ms / 10, now_ms);
        record(&history, "b", "w2", now_ms / 50, now_ms);
    }
    CHECK(has_rates(&history, "a", "in", 12, 100, 0));
    CHECK(has_rates(&history, "b", "out", 12, 10, 0));
    CHECK(has_rates(&history, NULL, "in", 12, 120, 0));
    CHECK(has_rates(&history, "unreported", "in", 12, 0, 0));
}

TEST(a_restart_or_move_causes_no_spike)
{
    OWNED(rate_history) history = {0};
    for (uint64_t s = 1; s <= 7; s++) record(&history, "a", "w1", 500 + s * 10, s * 1000);
    for (uint64_t s = 8; s <= 12; s++) record(&history, "a", "w1", s * 10, s * 1000);
    for (uint64_t s = 13; s <= 21; s++) record(&history, "a", "w2", 90000 + s * 10, s * 1000);
    CHECK(has_rates(&history, "a", "in", 4, 10, 0));
}

TEST(a_late_report_fills_the_steps_that_it_covers)
{
    OWNED(rate_history) history = {0};
    for (uint64_t s = 1; s <= 41; s++) {
        if (s < 8 || s > 32) record(&history, "a", "w1", s * 10, s * 1000);
        rate_history_advance(&history, s * 1000);
    }
    CHECK(has_rates(&history, "a", "in", 8, 10, 0));
    CHECK(has_rates(&history, NULL, "in", 8, 10, 0));
}

TEST(only_the_last_15_minutes_are_stored)
{
    OWNED(rate_history) history = {0};
    uint64_t total = 0;
    record(&history, "deleted", "w1", 0, 1000);
    for (uint64_t step = 0; step <= 200; step++) {
        total += step * 5;
        record(&history, "a", "w1", total, 1000 + step * 5000);
    }
    CHECK(has_rates(&history, "a", "in", 180, 21, 1));
    CHECK(has_rates(&history, NULL, "in", 180, 21, 1));
    CHECK(history.series.count == 1);
}
