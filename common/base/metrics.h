/* A metrics registry that renders the Prometheus text format 0.0.4. Only the loop thread may add or remove series. Any
 * thread may update values, which are lock-free relaxed atomics. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/text.h"

enum metric_kind { METRIC_COUNTER, METRIC_GAUGE, METRIC_HISTOGRAM };

/* Histogram bucket sets. SHORT covers 0.1 ms to 1 s, and LONG covers 50 ms to 60 s. */
enum metric_buckets { METRIC_BUCKETS_SHORT, METRIC_BUCKETS_LONG };

struct metrics; /* The registry. */
struct metric; /* One series, identified by its name and labels. Owned by the registry. */

struct metrics *metrics_new(void);
void metrics_free(struct metrics *metrics);

/* These functions find or create a series. `labels` is empty or has the form `a="x",b="y"` (see metric_labels). All
 * series of one name must have the same type, help text and buckets. The result is valid until metric_release or
 * metrics_free. */
struct metric *metrics_counter(struct metrics *metrics, const char *name, const char *help, const char *labels);
struct metric *metrics_gauge(struct metrics *metrics, const char *name, const char *help, const char *labels);
struct metric *metrics_histogram(struct metrics *metrics, const char *name, const char *help, const char *labels,
                                 enum metric_buckets buckets);
/* Reference counting for a series, which is removed on its last release. This lets an old and a new owner share a
 * series while their lifetimes overlap. */
void metric_retain(struct metric *metric);
void metric_release(struct metric *metric);
/* Removes all series called `name`. Used for gauges that are rebuilt on each scrape. */
void metrics_remove_named(struct metrics *metrics, const char *name);
/* Appends an escaped `key="value"` label, preceded by a comma unless `out` is empty. */
void metric_labels(struct text_builder *out, const char *key, const char *value);

void metric_add(struct metric *metric, uint64_t count); /* Increments a counter. */
/* Sets a gauge, or a counter whose total is maintained elsewhere. */
void metric_set(struct metric *metric, double value);
void metric_observe_many(struct metric *metric, double seconds, uint64_t times); /* Records a value in a histogram. */
static inline void metric_observe(struct metric *metric, double seconds)
{
    metric_observe_many(metric, seconds, 1);
}
double metric_value(const struct metric *metric);

/* Appends all series in the Prometheus text format. */
void metrics_render(const struct metrics *metrics, struct text_builder *out);
/* Updates the standard process metrics, such as process_resident_memory_bytes. Cheap enough to call on every scrape. */
void metrics_collect_process(struct metrics *metrics);
