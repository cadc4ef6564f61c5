#include "cli/rates.h"

#include "common/base/clock.h"
#include "common/base/mem.h"

static void append_name(struct text_builder *out, const struct json *row)
{
    text_builder_clear(out);
    text_append_format(out, "%s/%s", json_text_or(row, "group", ""), json_text_or(row, "pipeline_name", ""));
}

struct begin {                               /* the oldest row of a pipeline from which it has counted on to the newest */
    const struct json *row;
    uint64_t at_ms;
};

/* It counts from 0 again where it has begun anew. The caller owns the result: one for each row of the newest sample. */
static struct begin *find_begins(const struct rates *rates, const struct json *now)
{
    OWNED(text_builder) name = { 0 };
    struct map by_name = { 0 };
    struct begin *begins = mem_zalloc_array((size_t)json_count(now) + 1, sizeof *begins), *next = begins;
    for (size_t age = 0; age < RATES_SAMPLES && age < rates->count; age++) {
        size_t at = (rates->count - 1 - age) % RATES_SAMPLES;
        for (const struct json *row = json_first(json_get(rates->samples[at].json, "pipelines")); row != NULL; row = json_next(row)) {
            append_name(&name, row);
            if (age == 0) (void)map_put_cstr(&by_name, text_builder_cstr(&name), next++);
            struct begin *begin = map_get_cstr(&by_name, text_builder_cstr(&name));
            if (begin == NULL) continue;
            bool is_same = json_equal(json_get(row, "worker_id"), json_get(begin->row, "worker_id")) &&
                           json_u64_or(row, "events_in", 0) <= json_u64_or(begin->row, "events_in", 0);
            if (age == 0 || is_same) *begin = (struct begin){ row, rates->at_ms[at] };
        }
    }
    map_free(&by_name);
    return begins;
}

static double per_second(const struct begin *begin, const struct json *now, const char *counter, uint64_t now_ms)
{
    uint64_t old = json_u64_or(begin->row, counter, 0), new = json_u64_or(now, counter, 0);
    return now_ms == begin->at_ms || new < old ? 0 : (double)(new - old) * 1000 / (double)(now_ms - begin->at_ms);
}

static void add(struct rate *to, struct rate rate)
{
    to->in += rate.in;
    to->out += rate.out;
}

static void compute(struct rates *rates, const struct json *now, uint64_t now_ms)
{
    OWNED(text_builder) name = { 0 };
    struct begin *begins = find_begins(rates, now), *next = begins;
    size_t used = 0;
    rates->items = mem_zalloc_array(2 * (size_t)json_count(now), sizeof *rates->items);          /* at most one worker for each pipeline */
    for (const struct json *row = json_first(now); row != NULL; row = json_next(row)) {
        const char *worker = json_text_or(row, "worker_id", "");
        append_name(&name, row);
        const struct begin *former = next++;
        struct rate *own = &rates->items[used++], *of_worker = map_get_cstr(&rates->by_name, worker);
        *own = (struct rate){ per_second(former, row, "events_in", now_ms), per_second(former, row, "events_out", now_ms),
                              per_second(former, row, "events_filtered", now_ms) };
        (void)map_put_cstr(&rates->by_name, text_builder_cstr(&name), own);
        if (of_worker == NULL) (void)map_put_cstr(&rates->by_name, worker, of_worker = &rates->items[used++]);
        add(of_worker, *own);
        add(&rates->all, *own);
        rates->lost += json_u64_or(row, "missing", 0) + json_u64_or(row, "unaccounted", 0) + json_u64_or(row, "lost", 0);
        rates->repeated += json_u64_or(row, "repeated", 0);
        rates->rejected += json_u64_or(row, "rejected", 0);
    }
    free(begins);
}

static void forget(struct rates *rates)
{
    free(rates->items);
    map_free(&rates->by_name);
    rates->items = NULL;
    rates->by_name = (struct map){ 0 };
    rates->all = (struct rate){ 0 };
    rates->lost = rates->rejected = rates->repeated = 0;
}

int rates_take(struct rates *rates, struct client *client)
{
    struct client_answer answer = { 0 };
    int exit_code = client_do(client, HTTP_GET, "/metrics", NULL, &answer);
    if (exit_code != EXIT_DONE) return exit_code;
    size_t at = rates->count++ % RATES_SAMPLES;
    client_answer_free(&rates->samples[at]);
    rates->samples[at] = answer;
    rates->at_ms[at] = clock_monotonic_ms();
    forget(rates);
    compute(rates, json_get(answer.json, "pipelines"), rates->at_ms[at]);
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
