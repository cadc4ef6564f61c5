/* Derives delivery guarantees from a program and the capabilities of its connectors. A guarantee is a lower bound that
 * holds through a worker crash, under the assumptions in docs/concepts/guarantees.md. */
#pragma once

#include "common/vpl/program/feed.h"

enum guarantee_level { /* From weakest to strongest. */
                       GUARANTEE_UNKNOWN,
                       GUARANTEE_BEST_EFFORT, /* Results can be lost, and they can be duplicated. */
                       GUARANTEE_AT_LEAST_ONCE,
                       GUARANTEE_EXACTLY_ONCE
};

struct guarantee {
    enum guarantee_level level;
    const char *reason; /* Static. Explains the limit, or gives a condition for exactly once. May be NULL. */
};

struct guarantee_path { /* Borrows from the program. */
    const struct program_from *source; /* NULL for a timer. */
    const struct program_stream *stream; /* The stream that contains the sink. */
    const struct program_sink *sink;
    struct guarantee guarantee;
    /* Set by guarantee_limit_to_brokers, and otherwise NULL. */
    const struct program_connector *limited_by; /* Its broker has lowered the guarantee. */
    const struct program_connector *unverified; /* The guarantee assumes more of its broker than is known. */
    const char *exception; /* Static. The messages to which the guarantee does not apply. */
};

#define GUARANTEE_PATHS_MAX 1000u
struct guarantee_paths {
    struct guarantee_path items[GUARANTEE_PATHS_MAX];
    uint32_t count;
    bool is_truncated;
};

/* Lists the paths from each source to each .to, in the order of the sinks. Rows of lookup tables and injected events
 * start no path. The caller frees the result with free(). */
struct guarantee_paths *guarantee_find_paths(const struct program *program, struct feed_context context);
/* Lowers the guarantees to what the brokers can do. `brokers` is a broker list (common/catalog/broker_traits.h). */
void guarantee_limit_to_brokers(struct guarantee_paths *paths, const struct program *program, const char *brokers);
/* Returns the best guarantee that a source allows. `delivery` is its `qos` argument. */
struct guarantee guarantee_of_source(const struct program_connector *connector, uint8_t delivery);
const char *guarantee_name(enum guarantee_level level);
