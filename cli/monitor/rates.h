/* Computes the input and output rates of pipelines, in events per second, from recent counter samples. Not
 * thread-safe. */
#pragma once

#include "common/base/map.h"
#include "common/json/value.h"

/* Number of samples to average over. Workers report on their own schedule, so two samples alone could show zero or
 * twice the true rate. */
#define RATES_SAMPLES 6u

struct rate {
    double in, out, filtered;
    uint64_t filtered_count, lost, rejected, duplicates; /* Totals since the pipeline started on its current worker. */
};

struct rates { /* A zeroed struct is empty. */
    struct map series; /* Maps "group/pipeline" to struct counter_series. */
    uint64_t at_ms[RATES_SAMPLES]; /* Ring buffer of sample times. */
    size_t count; /* Total number of samples added. */
};

/* Adds a sample, which is a GET /metrics response or a "counters" stream event. Pipelines that are absent from the
 * sample keep their previous counts. */
void rates_add_sample(struct rates *rates, const struct json *sample, uint64_t now_ms);
bool rates_are_known(const struct rates *rates); /* True once there are at least two samples. */
/* Returns the rates of a pipeline, or zeros if it has no samples from `worker`. */
struct rate rates_get(const struct rates *rates, const char *path, const char *worker);
static inline int rates_decimals(double rate)
{
    return rate > 0 && rate < 9.95;
}
void rates_free(struct rates *rates);
