/* Converts counter readings to rates, and stores them in ring buffers. */
#include "coordinator/sessions/rate_history.h"

#include <math.h>

#include "common/base/bytes.h"
#include "common/base/mem.h"

struct series {
    uint64_t worker_hash, read_ms, counts[RATE_KINDS]; /* The previous reading. */
    /* The increase in the open step, and the time that its readings span. Dividing by the step length instead would
     * make a steady rate jump whenever a step contains one heartbeat more or less. */
    uint64_t increase[RATE_KINDS], span_ms;
    uint32_t unreported_steps; /* Consecutive closed steps without a reading. */
    float (*rates)[RATE_KINDS]; /* RATE_HISTORY_STEPS rows. NULL until the pipeline has had an event. */
};

static const char *series_key(struct text_builder *out, const char *group, const char *pipeline)
{
    text_append_format(out, "%s/%s", group, pipeline);
    return text_builder_cstr(out);
}

static void series_free(struct series *series)
{
    free(series->rates);
    free(series);
}

void rate_history_record(struct rate_history *history, const char *group, const char *pipeline, const char *worker_id,
                         const struct rate_reading *reading)
{
    OWNED(text_builder) key = {0};
    uint64_t worker_hash = bytes_hash(BYTES_HASH_SEED, worker_id, strlen(worker_id));
    struct series *series = map_get_cstr(&history->series, series_key(&key, group, pipeline));
    bool is_continued = series != NULL && series->worker_hash == worker_hash;
    if (series == NULL) {
        series = mem_zalloc(sizeof *series);
        (void)map_put_cstr(&history->series, text_builder_cstr(&key), series);
    }
    for (int kind = 0; kind < RATE_KINDS; kind++) is_continued &= reading->counts[kind] >= series->counts[kind];
    for (int kind = 0; kind < RATE_KINDS; kind++) {
        if (is_continued) series->increase[kind] += reading->counts[kind] - series->counts[kind];
        series->counts[kind] = reading->counts[kind];
    }
    if (is_continued)
        series->span_ms += reading->at_ms - series->read_ms;
    else
        series->unreported_steps = 0;
    series->worker_hash = worker_hash;
    series->read_ms = reading->at_ms;
}

static void series_store(struct series *series, size_t index, float totals[RATE_KINDS])
{
    for (int kind = 0; kind < RATE_KINDS; kind++) {
        float rate = series->span_ms == 0 ? 0 : (float)series->increase[kind] * 1000 / (float)series->span_ms;
        if (rate > 0 && series->rates == NULL) series->rates = mem_zalloc(RATE_HISTORY_STEPS * sizeof *series->rates);
        if (series->rates != NULL) series->rates[index][kind] = rate;
        totals[kind] += rate;
    }
}

/* A late report covers the steps that had no reading, so its rate is also stored for them. */
static void series_close_step(struct series *series, struct rate_history *history, size_t index)
{
    uint32_t covered = series->span_ms == 0 ? 0 : series->unreported_steps;
    for (uint32_t back = 0; back <= covered && back < RATE_HISTORY_STEPS; back++) {
        size_t at = (index + RATE_HISTORY_STEPS - back) % RATE_HISTORY_STEPS;
        series_store(series, at, history->totals[at]);
    }
    series->unreported_steps = series->span_ms == 0 ? series->unreported_steps + 1 : 0;
    memset(series->increase, 0, sizeof series->increase);
    series->span_ms = 0;
}

static void close_step(struct rate_history *history)
{
    size_t index = history->steps_count++ % RATE_HISTORY_STEPS;
    history->step_start_ms += RATE_HISTORY_STEP_MS;
    memset(history->totals[index], 0, sizeof history->totals[index]);
    MAP_EACH (entry, &history->series) {
        struct series *series = entry->value;
        series_close_step(series, history, index);
        if (series->read_ms + (uint64_t)RATE_HISTORY_STEPS * RATE_HISTORY_STEP_MS < history->step_start_ms)
            series_free(map_remove(&history->series, text_slice(entry->key, entry->key_length)));
    }
}

void rate_history_advance(struct rate_history *history, uint64_t now_ms)
{
    if (history->step_start_ms == 0) history->step_start_ms = now_ms;
    while (now_ms >= history->step_start_ms + RATE_HISTORY_STEP_MS) close_step(history);
}

void rate_history_write(const struct rate_history *history, const char *group, const char *pipeline, uint64_t now_ms,
                        struct json_writer *w)
{
    static const char *const names[RATE_KINDS] = {"in", "out", "errors"};
    OWNED(text_builder) key = {0};
    const struct series *series =
        group == NULL ? NULL : map_get_cstr(&history->series, series_key(&key, group, pipeline));
    uint64_t first = history->steps_count > RATE_HISTORY_STEPS ? history->steps_count - RATE_HISTORY_STEPS : 0;
    json_begin_object(w);
    json_field_u64(w, "step_ms", RATE_HISTORY_STEP_MS);
    json_field_u64(w, "age_ms", history->steps_count == 0 ? 0 : now_ms - history->step_start_ms);
    for (int kind = 0; kind < RATE_KINDS; kind++) {
        json_field_array(w, names[kind]);
        for (uint64_t step = first; step < history->steps_count; step++) {
            size_t index = step % RATE_HISTORY_STEPS;
            float rate = group == NULL ? history->totals[index][kind] : 0;
            if (series != NULL && series->rates != NULL) rate = series->rates[index][kind];
            json_put_f64(w, round((double)rate * 100) / 100);
        }
        json_end_array(w);
    }
    json_end_object(w);
}

void rate_history_free(struct rate_history *history)
{
    MAP_EACH (entry, &history->series) series_free(entry->value);
    map_free(&history->series);
    *history = (struct rate_history){0};
}
