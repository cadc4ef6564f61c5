/* The metrics registry, its Prometheus output and the standard process metrics. */
#include "common/base/metrics.h"

#include <dirent.h>
#include <math.h>
#include <stdatomic.h>
#include <stdio.h>
#include <sys/resource.h>
#include <time.h>
#include <unistd.h>

#include "common/base/map.h"
#include "common/base/console.h"
#include "common/base/mem.h"

#define BUCKETS_MAX 10

static const double bucket_bounds[2][BUCKETS_MAX] = {
    [METRIC_BUCKETS_SHORT] = {0.0001, 0.0005, 0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1.0},
    [METRIC_BUCKETS_LONG] = {0.05, 0.1, 0.25, 0.5, 1, 2, 5, 10, 30, 60},
};
static const unsigned bucket_counts[2] = {[METRIC_BUCKETS_SHORT] = 9, [METRIC_BUCKETS_LONG] = 10};

struct family;

struct metric { /* Keep this struct small, because a worker has about 24 series per pipeline. */
    uint8_t kind; /* enum metric_kind */
    uint8_t buckets; /* enum metric_buckets */
    uint32_t references;
    const char *labels; /* Points to this series' key in family->series. */
    struct family *family;
    _Atomic uint64_t count; /* Total from metric_add, or the number of observations in a histogram. */
    /* Bit pattern of a double that holds the value from metric_set, or the sum of a histogram. */
    _Atomic uint64_t bits;
    _Atomic uint64_t histogram[]; /* BUCKETS_MAX bucket counts, allocated only for histograms. */
};

struct family {
    char *help;
    enum metric_kind kind;
    struct map series; /* Maps labels to struct metric. */
};

struct metrics {
    struct map families; /* Maps a metric name to struct family. */
};

struct metrics *metrics_new(void)
{
    return mem_zalloc(sizeof(struct metrics));
}

static void family_free(struct family *family)
{
    MAP_EACH (entry, &family->series) free(entry->value);
    map_free(&family->series);
    free(family->help);
    free(family);
}

void metrics_free(struct metrics *metrics)
{
    if (metrics == NULL) return;
    MAP_EACH (entry, &metrics->families) family_free(entry->value);
    map_free(&metrics->families);
    free(metrics);
}

static struct metric *series_get(struct metrics *metrics, const char *name, const char *help, const char *labels,
                                 enum metric_kind kind)
{
    struct family *family = map_get_cstr(&metrics->families, name);
    if (family == NULL) {
        family = mem_zalloc(sizeof *family);
        family->help = mem_strdup(help);
        family->kind = kind;
        map_put_cstr(&metrics->families, name, family);
    }
    INVARIANT(family->kind == kind);
    struct metric *metric = map_get_cstr(&family->series, labels);
    if (metric == NULL) {
        metric =
            mem_zalloc(sizeof *metric + (kind == METRIC_HISTOGRAM ? BUCKETS_MAX * sizeof metric->histogram[0] : 0));
        metric->kind = (uint8_t)kind;
        metric->family = family;
        map_put_cstr(&family->series, labels, metric);
        metric->labels = family->series.entries[family->series.used - 1].key;
    }
    return metric;
}

struct metric *metrics_counter(struct metrics *metrics, const char *name, const char *help, const char *labels)
{
    return series_get(metrics, name, help, labels, METRIC_COUNTER);
}

struct metric *metrics_gauge(struct metrics *metrics, const char *name, const char *help, const char *labels)
{
    return series_get(metrics, name, help, labels, METRIC_GAUGE);
}

struct metric *metrics_histogram(struct metrics *metrics, const char *name, const char *help, const char *labels,
                                 enum metric_buckets buckets)
{
    struct metric *metric = series_get(metrics, name, help, labels, METRIC_HISTOGRAM);
    /* Other threads may be observing an existing series. */
    if (metric->buckets != buckets) metric->buckets = (uint8_t)buckets;
    return metric;
}

void metric_retain(struct metric *metric)
{
    metric->references++;
}

void metric_release(struct metric *metric)
{
    if (--metric->references > 0) return;
    (void)map_remove_cstr(&metric->family->series, metric->labels);
    free(metric);
}

void metrics_remove_named(struct metrics *metrics, const char *name)
{
    struct family *family = map_remove_cstr(&metrics->families, name);
    if (family != NULL) family_free(family);
}

void metric_labels(struct text_builder *out, const char *key, const char *value)
{
    if (out->length > 0) text_append_char(out, ',');
    text_append_format(out, "%s=\"", key);
    for (; *value != '\0'; value++) {
        if (*value == '\\' || *value == '"') text_append_char(out, '\\');
        if (*value == '\n')
            text_append_cstr(out, "\\n");
        else
            text_append_char(out, *value);
    }
    text_append_char(out, '"');
}

static double bits_to_double(uint64_t bits)
{
    double value;
    memcpy(&value, &bits, sizeof value);
    return value;
}

static uint64_t double_to_bits(double value)
{
    uint64_t bits;
    memcpy(&bits, &value, sizeof bits);
    return bits;
}

void metric_add(struct metric *metric, uint64_t count)
{
    atomic_fetch_add_explicit(&metric->count, count, memory_order_relaxed);
}

void metric_set(struct metric *metric, double value)
{
    atomic_store_explicit(&metric->bits, double_to_bits(value), memory_order_relaxed);
}

void metric_observe_many(struct metric *metric, double seconds, uint64_t times)
{
    unsigned count = bucket_counts[metric->buckets];
    unsigned at = 0;
    while (at < count && seconds > bucket_bounds[metric->buckets][at]) at++;
    if (at < count) atomic_fetch_add_explicit(&metric->histogram[at], times, memory_order_relaxed);
    atomic_fetch_add_explicit(&metric->count, times, memory_order_relaxed);
    uint64_t old = atomic_load_explicit(&metric->bits, memory_order_relaxed);
    double sum = seconds * (double)times;
    while (!atomic_compare_exchange_weak_explicit(&metric->bits, &old, double_to_bits(bits_to_double(old) + sum),
                                                  memory_order_relaxed, memory_order_relaxed)) {
    }
}

double metric_value(const struct metric *metric)
{
    double count = (double)atomic_load_explicit(&metric->count, memory_order_relaxed);
    return metric->kind == METRIC_HISTOGRAM
               ? count
               : count + bits_to_double(atomic_load_explicit(&metric->bits, memory_order_relaxed));
}

static void render_number(struct text_builder *out, double value)
{
    if (value == floor(value) && fabs(value) < 1e15)
        text_append_format(out, "%.0f\n", value);
    else
        text_append_format(out, "%.17g\n", value);
}

static void render_name(struct text_builder *out, const char *name, const char *suffix, const char *labels)
{
    text_append_format(out, "%s%s", name, suffix);
    if (labels[0] != '\0') text_append_format(out, "{%s}", labels);
    text_append_char(out, ' ');
}

static void render_histogram(struct text_builder *out, const char *name, const struct metric *metric)
{
    uint64_t total = atomic_load_explicit(&metric->count, memory_order_relaxed);
    uint64_t below = 0;
    const char *comma = metric->labels[0] == '\0' ? "" : ",";
    for (unsigned i = 0; i < bucket_counts[metric->buckets]; i++) {
        below += atomic_load_explicit(&metric->histogram[i], memory_order_relaxed);
        text_append_format(out, "%s_bucket{%s%sle=\"%g\"} %llu\n", name, metric->labels, comma,
                           bucket_bounds[metric->buckets][i], (unsigned long long)below);
    }
    text_append_format(out, "%s_bucket{%s%sle=\"+Inf\"} %llu\n", name, metric->labels, comma,
                       (unsigned long long)total);
    render_name(out, name, "_sum", metric->labels);
    text_append_format(out, "%.17g\n", bits_to_double(atomic_load_explicit(&metric->bits, memory_order_relaxed)));
    render_name(out, name, "_count", metric->labels);
    text_append_format(out, "%llu\n", (unsigned long long)total);
}

void metrics_render(const struct metrics *metrics, struct text_builder *out)
{
    static const char *const kind_names[] = {"counter", "gauge", "histogram"};
    MAP_EACH (entry, &metrics->families) {
        const struct family *family = entry->value;
        if (family->series.count == 0) continue;
        text_append_format(out, "# HELP %s %s\n# TYPE %s %s\n", entry->key, family->help, entry->key,
                           kind_names[family->kind]);
        MAP_EACH (series, &family->series) {
            const struct metric *metric = series->value;
            if (metric->kind == METRIC_HISTOGRAM) {
                render_histogram(out, entry->key, metric);
            } else {
                render_name(out, entry->key, "", metric->labels);
                render_number(out, metric_value(metric));
            }
        }
    }
}

static double resident_bytes(void)
{
    unsigned long long pages = 0, resident = 0;
    FILE *file = fopen("/proc/self/statm", "re");
    if (file == NULL) return 0;
    int read = fscanf(file, "%llu %llu", &pages, &resident);
    fclose(file);
    return read == 2 ? (double)resident * (double)sysconf(_SC_PAGESIZE) : 0;
}

static double open_fds(void)
{
    DIR *directory = opendir("/proc/self/fd");
    if (directory == NULL) return 0;
    double count = -3; /* Exclude ".", ".." and the descriptor used for this listing. */
    while (readdir(directory) != NULL) count++;
    closedir(directory);
    return count;
}

static double process_start_seconds(void)
{
    static double started;
    if (started > 0) return started;
    struct timespec boot, wall;
    unsigned long long ticks = 0;
    FILE *file = fopen("/proc/self/stat", "re");
    if (file == NULL) return 0;
    int read = fscanf(
        file, "%*d %*[^)]) %*c %*d %*d %*d %*d %*d %*u %*u %*u %*u %*u %*u %*u %*d %*d %*d %*d %*d %*d %llu", &ticks);
    fclose(file);
    if (read != 1 || clock_gettime(CLOCK_BOOTTIME, &boot) != 0 || clock_gettime(CLOCK_REALTIME, &wall) != 0) return 0;
    return (double)(wall.tv_sec - boot.tv_sec) + (double)ticks / (double)sysconf(_SC_CLK_TCK);
}

void metrics_collect_process(struct metrics *metrics)
{
    struct rlimit limit = {0};
    struct rusage usage = {0};
    getrlimit(RLIMIT_NOFILE, &limit);
    getrusage(RUSAGE_SELF, &usage);
    double cpu_s = (double)(usage.ru_utime.tv_sec + usage.ru_stime.tv_sec) +
                   (double)(usage.ru_utime.tv_usec + usage.ru_stime.tv_usec) / 1e6;
    metric_set(metrics_gauge(metrics, "process_resident_memory_bytes", "Resident memory.", ""), resident_bytes());
    metric_set(metrics_counter(metrics, "process_cpu_seconds_total", "CPU time used.", ""), cpu_s);
    metric_set(metrics_counter(metrics, "perun_lines_skipped_total", "Lines that could not be printed.", ""),
               (double)console_skipped_lines());
    metric_set(metrics_gauge(metrics, "process_open_fds", "Open file descriptors.", ""), open_fds());
    metric_set(metrics_gauge(metrics, "process_max_fds", "Maximum number of open file descriptors.", ""),
               (double)limit.rlim_cur);
    metric_set(metrics_gauge(metrics, "process_start_time_seconds",
                             "Start time of the process in seconds since the Unix epoch.", ""),
               process_start_seconds());
}
