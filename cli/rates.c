/* Computes pipeline rates from a ring buffer of counter samples. */
#include "cli/rates.h"

#include "common/base/mem.h"

struct counts {
    uint64_t in, out, filtered;
};
struct counted { /* Counter samples of one pipeline. */
    char *worker;
    size_t first; /* Number of the first sample since the counters were last reset by a restart or migration. */
    struct counts samples[RATES_SAMPLES];
    uint64_t lost, rejected, repeated;
};

static void take_row(struct rates *rates, const struct json *row)
{
    OWNED(text_builder) path = { 0 };
    const char *worker = json_text_or(row, "worker_id", "");
    struct counts now = { json_u64_or(row, "events_in", 0), json_u64_or(row, "events_out", 0), json_u64_or(row, "events_filtered", 0) };
    text_append_format(&path, "%s/%s", json_text_or(row, "group", ""), json_text_or(row, "pipeline_name", ""));
    struct counted *counted = map_get(&rates->counted, text_builder_view(&path));
    if (counted == NULL) (void)map_put(&rates->counted, text_builder_view(&path), counted = mem_zalloc(sizeof *counted));
    struct counts *sample = &counted->samples[rates->count % RATES_SAMPLES];
    if (counted->worker == NULL || strcmp(counted->worker, worker) != 0 || now.in < sample->in) {
        mem_replace(&counted->worker, worker);
        counted->first = rates->count;
    }
    *sample = now;
    counted->lost = json_u64_or(row, "missing", 0) + json_u64_or(row, "unaccounted", 0) + json_u64_or(row, "lost", 0);
    counted->repeated = json_u64_or(row, "repeated", 0);
    counted->rejected = json_u64_or(row, "rejected", 0);
}

void rates_take(struct rates *rates, const struct json *sample, uint64_t now_ms)
{
    MAP_EACH(entry, &rates->counted) {
        struct counted *counted = entry->value;
        counted->samples[rates->count % RATES_SAMPLES] = counted->samples[(rates->count - 1) % RATES_SAMPLES];
    }
    for (const struct json *row = json_first(json_get(sample, "pipelines")); row != NULL; row = json_next(row)) take_row(rates, row);
    rates->at_ms[rates->count++ % RATES_SAMPLES] = now_ms;
}

bool rates_are_known(const struct rates *rates)
{
    return rates->count > 1;
}

static double per_second(uint64_t old, uint64_t new, uint64_t passed_ms)
{
    return passed_ms == 0 || new < old ? 0 : (double)(new - old) * 1000 / (double)passed_ms;
}

struct rate rates_of(const struct rates *rates, const char *path, const char *worker)
{
    const struct counted *counted = map_get_cstr(&rates->counted, path);
    if (counted == NULL || strcmp(counted->worker, worker) != 0) return (struct rate){ 0 };
    size_t first = (rates->count - counted->first > RATES_SAMPLES ? rates->count : counted->first) % RATES_SAMPLES, last = (rates->count - 1) % RATES_SAMPLES;
    struct counts old = counted->samples[first], new = counted->samples[last];
    uint64_t passed_ms = rates->at_ms[last] - rates->at_ms[first];
    return (struct rate){ per_second(old.in, new.in, passed_ms), per_second(old.out, new.out, passed_ms), per_second(old.filtered, new.filtered, passed_ms),
                          new.filtered, counted->lost, counted->rejected, counted->repeated };
}

void rates_free(struct rates *rates)
{
    MAP_EACH(entry, &rates->counted) {
        struct counted *counted = entry->value;
        free(counted->worker);
        free(counted);
    }
    map_free(&rates->counted);
}
