/* What pipelines and workers take in and give out a second: from what they have counted in the last seconds, picture by picture. */
#pragma once

#include "cli/client.h"
#include "common/base/map.h"

#define RATES_SAMPLES 6u                     /* workers count at moments of their own: two pictures alone would show nothing, or the double */

struct rate {
    double in, out, filtered;
};

struct rates {                               /* zeroed is empty */
    struct client_answer samples[RATES_SAMPLES];        /* GET /metrics, a ring */
    uint64_t at_ms[RATES_SAMPLES];
    size_t count;                            /* ever */
    struct rate *items;
    struct map by_name;                      /* "group/pipeline", and a worker's id -> one of items */
    struct rate all;
    uint64_t lost, rejected, repeated;
};

/* Asks for the counters of now. EXIT_DONE, or an exit code with the reason printed. */
int rates_take(struct rates *rates, struct client *client);
bool rates_are_known(const struct rates *rates);           /* after the second time */
struct rate rates_of(const struct rates *rates, const char *name);
static inline int rates_decimals(double rate) { return rate > 0 && rate < 9.95; }
void rates_free(struct rates *rates);
