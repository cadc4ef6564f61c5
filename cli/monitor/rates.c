/* Computes pipeline rates from a ring buffer of counter samples. */
#include "cli/monitor/rates.h"

#include "common/base/mem.h"

struct counts {
    uint64_t in, out, filtered;
};
struct counter_series { /* Counter samples of one pipeline. */
    char *worker;
    size_t first; /* Number of the first sample since the counters were last reset by a restart or migration. */
    struct counts samples[RATES_SAMPLES];
    uint64_t lost, rejected, duplicates;
};

static void add_row(struct rates *rates, const struct json *row)
{
    OWNED(text_builder) path = {0};
    const char *worker = json_text_or(row, "worker_id", "");
    struct counts now = {json_u64_or(row, "events_in", 0), json_u64_or(row, "events_out", 0),
                         json_u64_or(row, "events_filtered", 0)};
    text_append_format(&path, "%s/%s", json_text_or(row, "group", ""), json_text_or(row, "pipeline_name", ""));
    struct counter_series *series = map_get(&rates->series, text_builder_view(&path));
    if (series == NULL) (void)map_put(&rates->series, text_builder_view(&path), series = mem_zalloc(sizeof *series));
    struct counts *sample = &series->samples[rates->count % RATES_SAMPLES];
    if (series->worker == NULL || strcmp(series->worker, worker) != 0 || now.in < sample->in) {
        mem_replace(&series->worker, worker);
        series->first = rates->count;
    }
    *sample = now;
    series->lost = json_u64_or(row, "missing", 0) + json_u64_or(row, "unaccounted", 0) + json_u64_or(row, "lost", 0);
    series->duplicates = json_u64_or(row, "repeated", 0);
    series->rejected = json_u64_or(row, "rejected", 0);
}

void rates_add_sample(struct rates *rates, const struct json *sample, uint64_t now_ms)
{
    MAP_EACH (entry, &rates->series) {
        struct counter_series *series = entry->value;
        series->samples[rates->count % RATES_SAMPLES] = series->samples[(rates->count - 1) % RATES_SAMPLES];
    }
    for (const struct json *row = json_first(json_get(sample, "pipelines")); row != NULL; row = json_next(row))
        add_row(rates, row);
    rates->at_ms[rates->count++ % RATES_SAMPLES] = now_ms;
}

bool rates_are_known(const struct rates *rates)
{
    return rates->count > 1;
}

static double per_second(uint64_t old, uint64_t new, uint64_t elapsed_ms)
{
    return elapsed_ms == 0 || new < old ? 0 : (double)(new - old) * 1000 / (double)elapsed_ms;
}

struct rate rates_get(const struct rates *rates, const char *path, const char *worker)
{
    const struct counter_series *series = map_get_cstr(&rates->series, path);
    if (series == NULL || strcmp(series->worker, worker) != 0) return (struct rate){0};
    size_t first = (rates->count - series->first > RATES_SAMPLES ? rates->count : series->first) % RATES_SAMPLES,
           last = (rates->count - 1) % RATES_SAMPLES;
    struct counts old = series->samples[first], new = series->samples[last];
    uint64_t elapsed_ms = rates->at_ms[last] - rates->at_ms[first];
    return (struct rate){per_second(old.in, new.in, elapsed_ms),
                         per_second(old.out, new.out, elapsed_ms),
                         per_second(old.filtered, new.filtered, elapsed_ms),
                         new.filtered,
                         series->lost,
                         series->rejected,
                         series->duplicates};
}

void rates_free(struct rates *rates)
{
    MAP_EACH (entry, &rates->series) {
        struct counter_series *series = entry->value;
        free(series->worker);
        free(series);
    }
    map_free(&rates->series);
}
