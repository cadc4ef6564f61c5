#include "cli/rates.h"

#include "common/base/clock.h"
#include "common/base/mem.h"

static void append_name(struct text_builder *out, const struct json *row)
{
    text_builder_clear(out);
    text_append_format(out, "%s/%s", json_text_or(row, "group", ""), json_text_or(row, "pipeline_name", ""));
}

/* It counts from 0 again where it has begun anew. */
static double per_second(const struct json *before, const struct json *now, const char *counter, double seconds)
{
    uint64_t old = json_u64_or(before, counter, 0), new = json_u64_or(now, counter, 0);
    return before == NULL || new < old ? 0 : (double)(new - old) / seconds;
}

static void add(struct rate *to, struct rate rate)
{
    to->in += rate.in;
    to->out += rate.out;
}

static void compute(struct rates *rates, const struct json *before, const struct json *now, double seconds)
{
    OWNED(text_builder) name = { 0 };
    struct map old = { 0 };
    size_t used = 0;
    for (const struct json *row = json_first(before); row != NULL; row = json_next(row)) {
        append_name(&name, row);
        (void)map_put_cstr(&old, text_builder_cstr(&name), (void *)(uintptr_t)row);
    }
    rates->items = mem_zalloc_array(2 * (size_t)json_count(now), sizeof *rates->items);          /* at most one worker for each pipeline */
    for (const struct json *row = json_first(now); row != NULL; row = json_next(row)) {
        const char *worker = json_text_or(row, "worker_id", "");
        append_name(&name, row);
        const struct json *former = map_get_cstr(&old, text_builder_cstr(&name));
        struct rate *own = &rates->items[used++], *of_worker = map_get_cstr(&rates->by_name, worker);
        *own = (struct rate){ per_second(former, row, "events_in", seconds), per_second(former, row, "events_out", seconds),
                              per_second(former, row, "events_filtered", seconds) };
        (void)map_put_cstr(&rates->by_name, text_builder_cstr(&name), own);
        if (of_worker == NULL) (void)map_put_cstr(&rates->by_name, worker, of_worker = &rates->items[used++]);
        add(of_worker, *own);
        add(&rates->all, *own);
        rates->lost += json_u64_or(row, "missing", 0) + json_u64_or(row, "unaccounted", 0) + json_u64_or(row, "lost", 0);
        rates->rejected += json_u64_or(row, "rejected", 0);
    }
    map_free(&old);
}

static void forget(struct rates *rates)
{
    free(rates->items);
    map_free(&rates->by_name);
    rates->items = NULL;
    rates->by_name = (struct map){ 0 };
    rates->all = (struct rate){ 0 };
    rates->lost = rates->rejected = 0;
}

int rates_take(struct rates *rates, struct client *client)
{
    struct client_answer answer = { 0 };
    int exit_code = client_do(client, HTTP_GET, "/metrics", NULL, &answer);
    if (exit_code != EXIT_DONE) return exit_code;
    size_t at = rates->count++ % RATES_SAMPLES, oldest = rates->count > RATES_SAMPLES ? rates->count % RATES_SAMPLES : 0;
    client_answer_free(&rates->samples[at]);
    rates->samples[at] = answer;
    rates->at_ms[at] = clock_monotonic_ms();
    uint64_t passed_ms = rates->at_ms[at] - rates->at_ms[oldest];
    forget(rates);
    compute(rates, json_get(rates->samples[oldest].json, "pipelines"), json_get(answer.json, "pipelines"), passed_ms == 0 ? 1 : (double)passed_ms / 1000);
    return EXIT_DONE;
}

bool rates_are_known(const struct rates *rates)
{
    return rates->count > 1;
}

struct rate rates_of(const struct rates *rates, const char *name)
{
    const struct rate *found = map_get_cstr(&rates->by_name, name);
    return found == NULL ? (struct rate){ 0 } : *found;
}

void rates_free(struct rates *rates)
{
    forget(rates);
    for (size_t i = 0; i < RATES_SAMPLES; i++) client_answer_free(&rates->samples[i]);
}
