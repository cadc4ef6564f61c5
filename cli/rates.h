/* What pipelines take in and give out a second: from what they have counted in the last seconds. */
#pragma once

#include "common/base/map.h"
#include "common/json/value.h"

#define RATES_SAMPLES 6u                     /* workers count at moments of their own: two samples alone would show nothing, or the double */

struct rate {
    double in, out, filtered;
    uint64_t filtered_count, lost, rejected, repeated;       /* since it began on its worker */
};

struct rates {                               /* zeroed is empty */
    struct map counted;                      /* "group/pipeline" -> struct counted */
    uint64_t at_ms[RATES_SAMPLES];           /* a ring */
    size_t count;                            /* of samples, ever */
};

/* One sample: the answer of GET /metrics, or an event `counters`. What it does not name has counted nothing since the last one. */
void rates_take(struct rates *rates, const struct json *sample, uint64_t now_ms);
bool rates_are_known(const struct rates *rates);           /* after the second one */
/* Zeros if it has not counted on this worker. */
struct rate rates_of(const struct rates *rates, const char *path, const char *worker);
static inline int rates_decimals(double rate) { return rate > 0 && rate < 9.95; }
void rates_free(struct rates *rates);
