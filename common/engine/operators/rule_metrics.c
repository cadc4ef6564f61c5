/* Implements `.tap`. Only the pipeline's thread writes a metric. Other threads read its append-only list of series
 * without a lock. */
#include "common/engine/operators/rule_metrics.h"

#include "common/base/map.h"
#include "common/base/mem.h"
#include "common/engine/streams.h"

#define REPLACEMENT_CHARACTER "\xef\xbf\xbd"

struct series {
    struct series *_Atomic next;
    _Atomic double value;
    char labels[]; /* In the Prometheus text format, with a comma before each label. */
};

struct rule_metric {
    struct series *_Atomic first;
    _Atomic uint64_t overflows;
    /* Only the pipeline's thread uses the remaining fields. */
    struct series *last;
    struct series *overflow; /* The series of a counter that receives the events beyond the limits, or NULL. */
    struct map by_labels; /* All series except `overflow`. */
};

static struct series *append_series(struct rule_metric *metric, const char *labels, double value)
{
    size_t size_bytes = strlen(labels) + 1;
    struct series *series = mem_zalloc(sizeof *series + size_bytes);
    memcpy(series->labels, labels, size_bytes);
    series->value = value;
    atomic_store(metric->last == NULL ? &metric->first : &metric->last->next, series);
    metric->last = series;
    return series;
}

void rule_metrics_open(struct pipeline *p)
{
    if (p->program->metrics_count == 0) return;
    p->metrics = mem_zalloc_array(p->program->metrics_count, sizeof *p->metrics);
    for (uint32_t i = 0; i < p->program->metrics_count; i++) {
        /* Starting at 0 lets Prometheus detect the first increment. */
        if (!p->program->metrics[i].is_gauge && !p->program->metrics[i].has_labels)
            map_put_cstr(&p->metrics[i].by_labels, "", append_series(&p->metrics[i], "", 0));
    }
}

void rule_metrics_close(struct pipeline *p)
{
    for (uint32_t i = 0; p->metrics != NULL && i < p->program->metrics_count; i++) {
        MAP_EACH (entry, &p->metrics[i].by_labels) free(entry->value);
        map_free(&p->metrics[i].by_labels);
        free(p->metrics[i].overflow);
    }
    free(p->metrics);
}

void rule_metrics_inherit(struct pipeline *p, const struct pipeline *before)
{
    for (uint32_t i = 0; i < p->program->metrics_count && i < before->program->metrics_count; i++) {
        struct rule_metric *metric = &p->metrics[i];
        MAP_EACH (entry, &before->metrics[i].by_labels) {
            const struct series *series = entry->value;
            if (map_get_cstr(&metric->by_labels, series->labels) != NULL) continue;
            double value = p->program->metrics[i].is_gauge ? series->value : 0;
            map_put_cstr(&metric->by_labels, series->labels, append_series(metric, series->labels, value));
        }
    }
}

/* ---- Updating ---- */
/* Returns false if the metric cannot use the value. Times are converted to seconds. */
static bool to_sample(struct work *work, struct value v, bool is_gauge, double *out)
{
    v = operand_number(v);
    if (value_is_number(v)) {
        *out = value_as_double(v);
    } else if (v.kind == VALUE_BOOL) {
        *out = v.boolean;
    } else if (v.kind == VALUE_DURATION || v.kind == VALUE_TIMESTAMP) {
        *out = (double)v.integer / 1e3;
    } else {
        if (!value_is_null(v)) mistyped_count(work, "a metric requires a number, so convert the value with to_float()");
        return false;
    }
    if (is_gauge || *out >= 0) return true;
    mistyped_count(work, "a counter cannot decrease, so use a gauge or filter out negative values");
    return false;
}

static void append_label(struct text_builder *out, struct text name, struct text value)
{
    text_append_char(out, ',');
    text_append(out, name);
    text_append(out, TEXT("=\""));
    for (size_t i = 0; i < value.length; i++) {
        char c = value.data[i];
        if (c == '\\' || c == '"' || c == '\n') text_append_char(out, '\\');
        if (c == '\n') c = 'n';
        if ((unsigned char)c < ' ')
            text_append(out, TEXT(REPLACEMENT_CHARACTER));
        else
            text_append_char(out, c);
    }
    text_append_char(out, '"');
}

/* Writes the event's labels to p->output.payload. Returns false if a value is too long. */
static bool render_labels(struct pipeline *p, const struct program_operator *op, const struct event *event)
{
    struct text_builder *text = &p->vm.work.text;
    /* Evaluate all labels first, because expressions use the same buffers. */
    struct value values[LIMIT_TAP_LABELS_MAX];
    for (uint32_t i = 0; i < op->items_count; i++)
        values[i] = stage_read(p, event, &op->items[i].code, op->items[i].path);
    text_builder_clear(&p->output.payload);
    for (uint32_t i = 0; i < op->items_count; i++) {
        text_builder_clear(text);
        if (!value_is_null(values[i]) && !value_append_text(text, values[i], LIMIT_TAP_LABEL_BYTES_MAX)) return false;
        append_label(&p->output.payload, op->items[i].name, text_builder_view(text));
    }
    if (p->current.is_incomplete) append_label(&p->output.payload, TEXT("incomplete"), TEXT("true"));
    return true;
}

static void record(struct series *series, bool is_gauge, double sample)
{
    double base = is_gauge ? 0 : atomic_load_explicit(&series->value, memory_order_relaxed);
    atomic_store_explicit(&series->value, base + sample, memory_order_relaxed);
}

/* Returns false if the labels are new and the metric is full. */
static bool record_labeled(struct rule_metric *metric, const char *labels, bool is_gauge, double sample)
{
    struct series *series = map_get_cstr(&metric->by_labels, labels);
    if (series == NULL && metric->by_labels.count == LIMIT_TAP_SERIES_MAX) return false;
    if (series == NULL)
        map_put_cstr(&metric->by_labels, labels, append_series(metric, labels, sample));
    else
        record(series, is_gauge, sample);
    return true;
}

void rule_metrics_update(struct pipeline *p, const struct program_operator *op, const struct event *event)
{
    struct rule_metric *metric = &p->metrics[op->metric];
    bool is_gauge = p->program->metrics[op->metric].is_gauge;
    double sample = 1;
    if (p->input.rows_only != TABLES_NONE || (!is_gauge && stream_is_correcting(p))) return;
    if (op->code.count > 0 && !to_sample(&p->vm.work, stage_read(p, event, &op->code, op->path), is_gauge, &sample))
        return;
    if (render_labels(p, op, event) && record_labeled(metric, text_builder_cstr(&p->output.payload), is_gauge, sample))
        return;
    counter_add(&metric->overflows, 1);
    if (is_gauge) return;
    if (metric->overflow == NULL) metric->overflow = append_series(metric, ",overflow=\"true\"", 0);
    record(metric->overflow, false, sample);
}

/* ---- Exporting ---- */
uint64_t rule_metrics_overflows(const struct pipeline *p, uint32_t metric)
{
    return p->metrics[metric].overflows;
}

static void export_series(struct metrics *registry, const struct program_metric *metric, const char *labels,
                          const struct series *series)
{
    static const char help[] = "Defined by a rule with .tap";
    OWNED(text_builder) joined = {0};
    text_append_format(&joined, "%s%s", labels, series->labels);
    const char *all = text_builder_cstr(&joined);
    if (all[0] == ',') all++;
    metric_set((metric->is_gauge ? metrics_gauge : metrics_counter)(registry, metric->name, help, all), series->value);
}

uint32_t rule_metrics_export(const struct pipeline *p, struct metrics *registry, const char *labels,
                             uint32_t series_max)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < p->program->metrics_count; i++)
        for (const struct series *series = p->metrics[i].first; series != NULL; series = series->next)
            if (count++ < series_max) export_series(registry, &p->program->metrics[i], labels, series);
    return count;
}
