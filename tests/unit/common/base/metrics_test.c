/* Tests the metrics registry and its Prometheus text output. */
#include "common/base/metrics.h"

#include "tests/unit/test.h"

TEST(metrics_are_rendered_in_the_text_format)
{
    struct metrics *m = metrics_new();
    struct text_builder labels = {0}, out = {0};
    metric_labels(&labels, "group", "g\"1\\");
    metric_labels(&labels, "pipeline", "p");
    metric_add(metrics_counter(m, "perun_x_total", "Things.", text_builder_cstr(&labels)), 3);
    metric_add(metrics_counter(m, "perun_x_total", "Things.", text_builder_cstr(&labels)), 2);
    metric_set(metrics_gauge(m, "perun_up", "Up.", ""), 0.5);
    metrics_render(m, &out);
    CHECK_STR(text_builder_cstr(&out), "# HELP perun_x_total Things.\n# TYPE perun_x_total counter\n"
                                       "perun_x_total{group=\"g\\\"1\\\\\",pipeline=\"p\"} 5\n"
                                       "# HELP perun_up Up.\n# TYPE perun_up gauge\nperun_up 0.5\n");
    text_builder_free(&labels);
    text_builder_free(&out);
    metrics_free(m);
}

TEST(histograms_count_each_observation_once_in_cumulative_buckets)
{
    struct metrics *m = metrics_new();
    struct text_builder out = {0};
    struct metric *h = metrics_histogram(m, "perun_s", "S.", "", METRIC_BUCKETS_SHORT);
    metric_observe(h, 0.0001);
    metric_observe(h, 0.3);
    metric_observe(h, 7);
    metrics_render(m, &out);
    CHECK(strstr(text_builder_cstr(&out), "perun_s_bucket{le=\"0.0001\"} 1\n") != NULL);
    CHECK(strstr(text_builder_cstr(&out), "perun_s_bucket{le=\"0.5\"} 2\n") != NULL);
    CHECK(strstr(text_builder_cstr(&out), "perun_s_bucket{le=\"+Inf\"} 3\n") != NULL);
    CHECK(strstr(text_builder_cstr(&out), "perun_s_count 3\n") != NULL);
    text_builder_free(&out);
    metrics_free(m);
}

TEST(series_is_removed_when_its_last_reference_is_released)
{
    struct metrics *m = metrics_new();
    struct text_builder out = {0};
    metric_add(metrics_counter(m, "a_total", "A.", "pipeline=\"x\""), 1);
    metric_add(metrics_counter(m, "a_total", "A.", "pipeline=\"y\""), 1);
    struct metric *series = metrics_counter(m, "a_total", "A.", "pipeline=\"x\"");
    metric_retain(series);
    metric_retain(series);
    metric_release(series);
    CHECK(metrics_counter(m, "a_total", "A.", "pipeline=\"x\"") == series);
    metric_release(series);
    metrics_render(m, &out);
    CHECK_STR(text_builder_cstr(&out), "# HELP a_total A.\n# TYPE a_total counter\na_total{pipeline=\"y\"} 1\n");
    text_builder_free(&out);
    metrics_free(m);
}
