/* Checks .tap and collects the metrics of a program. Names follow the Prometheus data model. */
#include "common/vpl/check/check.h"

#define COUNTER_SUFFIX "_total"
#define LABELS_HINT "write `labels: [zone, severity]` or `labels: {device: topic(1)}`"

enum tap_param { TAP_COUNTER, TAP_GAUGE, TAP_VALUE, TAP_LABELS, TAP_PARAMS };
static const char *const param_names[TAP_PARAMS] = {"counter", "gauge", "value", "labels"};

static size_t index_of(struct text name, const char *const *names, size_t count)
{
    size_t i = 0;
    while (i < count && !text_is(name, names[i])) i++;
    return i;
}

static bool read_params(struct checker *c, const struct op *op, struct expr *values[TAP_PARAMS])
{
    for (uint32_t i = 0; i < op->args.count; i++) {
        const struct arg *arg = &op->args.items[i];
        size_t param = index_of(arg->name.text, param_names, TAP_PARAMS);
        if (param < TAP_PARAMS && values[param] == NULL) {
            values[param] = arg->value;
            continue;
        }
        if (param < TAP_PARAMS || arg->name.text.length == 0)
            check_bad_args(c, op, arg->value->at);
        else
            report(c->front, E037, arg->name.at, "the parameters are `counter`, `gauge`, `value` and `labels`",
                   "`.tap` has no parameter `%.*s`", TEXT_ARGS(arg->name.text));
        return false;
    }
    bool is_gauge = values[TAP_GAUGE] != NULL;
    if (is_gauge != (values[TAP_COUNTER] != NULL) && (!is_gauge || values[TAP_VALUE] != NULL)) return true;
    check_bad_args(c, op, op->name.at);
    return false;
}

/* ---- Names ---- */
static void check_name(struct checker *c, const char *what, struct name name, bool is_reserved)
{
    struct text text = text_prefix(name.text, LIMIT_VPL_IDENTIFIER_BYTES_MAX);
    if (text.length == 0 || check_name_length(text) < name.text.length)
        report(c->front, E081, name.at, NULL, "invalid %s name `%.*s`", what, TEXT_ARGS(text));
    else if (is_reserved || text_starts_with(text, "__"))
        report(c->front, E081, name.at, "choose another name", "%s name `%.*s` is reserved", what, TEXT_ARGS(text));
}

/* Only counters end in COUNTER_SUFFIX, so two pipelines cannot give one name different types. */
static struct text check_metric_name(struct checker *c, const struct expr *expr, bool is_gauge)
{
    static const char *const reserved[] = {"up",
                                           "process_resident_memory_bytes",
                                           "process_cpu_seconds_total",
                                           "process_open_fds",
                                           "process_max_fds",
                                           "process_start_time_seconds"};
    struct constant constant;
    if (!check_constant(c, expr, &constant) || constant.kind != CONSTANT_STRING) {
        report(c->front, E081, expr->at, "put the parts that vary in `labels`",
               "metric name must be a constant string");
        return TEXT("");
    }
    struct text name = constant.string;
    bool has_suffix = text_ends_with(name, COUNTER_SUFFIX);
    if (is_gauge && has_suffix)
        report(c->front, E081, expr->at, "remove the suffix or use `counter:`",
               "the name of a gauge must not end in `" COUNTER_SUFFIX "`");
    if (!is_gauge && !has_suffix && name.length > 0)
        name = text_of(front_format(c->front, "%.*s" COUNTER_SUFFIX, TEXT_ARGS(name)));
    check_name(c, "metric", (struct name){name, expr->at},
               text_starts_with(name, "perun_") ||
                   index_of(name, reserved, ARRAY_COUNT(reserved)) < ARRAY_COUNT(reserved));
    return name;
}

/* ---- Labels ---- */
/* Adds a label that is named after the field that it reads. */
static void add_field_label(struct checker *c, struct arg_list *out, struct expr *field)
{
    struct arg label = {.name.at = field->at, .value = field};
    if (field->kind == EXPR_NAME) label.name.text = field->name;
    if (field->kind == EXPR_ACCESS) label.name.text = field->suffixes.items[field->suffixes.count - 1].name.text;
    if (label.name.text.length == 0)
        report(c->front, E081, field->at, LABELS_HINT, "a label in a list must be a field");
    else
        PUSH(c->front, out, label);
}

static void read_labels(struct checker *c, struct arg_list *out, const struct expr *labels)
{
    if (labels->kind == EXPR_ARRAY) {
        for (uint32_t i = 0; i < labels->operands.count; i++) add_field_label(c, out, labels->operands.items[i]);
    } else if (labels->kind == EXPR_MAP) {
        for (uint32_t i = 0; i < labels->entries.count; i++) {
            struct arg label = {.name = labels->entries.items[i].key, .value = labels->entries.items[i].value};
            PUSH(c->front, out, label);
        }
    } else {
        report(c->front, E081, labels->at, LABELS_HINT, "`labels` must be a list of fields or a map");
    }
    if (out->count > LIMIT_TAP_LABELS_MAX)
        report(c->front, E094, labels->at, front_format(c->front, "the limit is %u", LIMIT_TAP_LABELS_MAX),
               "too many labels");
}

struct arg_list check_labels(struct checker *c, struct scope *scope, const struct expr *labels,
                             const char *const *reserved)
{
    struct arg_list list = {0};
    OWNED(map) seen = {0};
    read_labels(c, &list, labels);
    for (uint32_t i = 0; i < list.count; i++) {
        struct name *name = &list.items[i].name;
        const char *const *match = reserved;
        while (*match != NULL && !text_is(name->text, *match)) match++;
        check_name(c, "label", *name, *match != NULL);
        check_unique_name(c, &seen, name);
        check_expr(c, scope, list.items[i].value);
    }
    return list;
}

static bool has_same_names(const struct arg_list *a, const struct arg_list *b)
{
    for (uint32_t i = 0; i < a->count && i < b->count; i++)
        if (!text_equal(a->items[i].name.text, b->items[i].name.text)) return false;
    return a->count == b->count;
}

/* ---- Metrics ---- */
/* Returns the index of the metric in ast.metrics. Operators that use the same name share one metric. */
static uint32_t add_metric(struct checker *c, struct metric_use use)
{
    struct position at = use.name.at;
    for (uint32_t i = 0; i < c->ast->metrics.count; i++) {
        const struct metric_use *first = &c->ast->metrics.items[i];
        if (!text_equal(first->name.text, use.name.text)) continue;
        if (!has_same_names(&first->labels, &use.labels))
            report(c->front, E081, at, "use the same labels in the same order", "metric `%.*s` has other labels on %s",
                   TEXT_ARGS(use.name.text), front_line(c->front, first->name.at, at));
        return i;
    }
    if (c->ast->metrics.count == LIMIT_TAP_METRICS_MAX)
        report(c->front, E094, at, front_format(c->front, "the limit is %u", LIMIT_TAP_METRICS_MAX),
               "too many metrics");
    else
        PUSH(c->front, &c->ast->metrics, use);
    return c->ast->metrics.count - 1;
}

static void check_value(struct checker *c, struct scope *scope, struct expr *value)
{
    enum vpl_kind kind = check_expr(c, scope, value);
    if (kind == KIND_STRING || kind == KIND_ARRAY || kind == KIND_MAP)
        report(c->front, E081, value->at, "convert it with `to_float`, or use it as a label",
               "the value of a metric cannot have type %s", kind_name(kind));
}

void check_tap(struct checker *c, struct stream_state *state, struct op *op)
{
    static const char *const reserved[] = {"group", "pipeline", "overflow", "incomplete", NULL};
    struct expr *params[TAP_PARAMS] = {0};
    uint32_t errors = c->front->errors;
    if (!read_params(c, op, params)) return;
    bool is_gauge = params[TAP_GAUGE] != NULL;
    struct expr *name = params[is_gauge ? TAP_GAUGE : TAP_COUNTER];
    struct metric_use use = {.name = {check_metric_name(c, name, is_gauge), name->at}, .is_gauge = is_gauge};
    check_expr(c, &state->scope, name);
    if (params[TAP_LABELS] != NULL) op->tap.labels = check_labels(c, &state->scope, params[TAP_LABELS], reserved);
    op->tap.value = params[TAP_VALUE];
    if (op->tap.value != NULL) check_value(c, &state->scope, op->tap.value);
    use.labels = op->tap.labels;
    if (c->front->errors == errors) op->tap.metric = add_metric(c, use);
}
