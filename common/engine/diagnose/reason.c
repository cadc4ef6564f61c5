/* Builds the messages that explain why an event was dropped, was buffered or failed. */
#include "common/engine/diagnose/reason.h"

#include "common/base/clock.h"
#include "common/engine/operators/alarm.h"

#define DAY_MS 86400000
#define VALUE_BYTES_MAX 60u /* Longer values are truncated in messages. */

static void report(const struct pipeline *p, uint32_t stream, struct pipeline_reason *reason)
{
    reason->stream = p->program->streams[stream].name;
    if (reason->line == 0) reason->line = p->program->streams[stream].line;
    if (reason->rule.length == 0) reason->rule = reason->text;
    p->options.on_reason(p->options.self, reason);
}

static void append_value(struct text_builder *out, struct value value)
{
    OWNED(text_builder) json = {0};
    struct value_source head;
    /* The limit applies only between values, and each element of `.unnest` can show the same large one. */
    if (value.kind == VALUE_STRING) value = value_string(text_prefix(value_text(value), 2 * VALUE_BYTES_MAX));
    if ((value.kind == VALUE_ARRAY || value.kind == VALUE_MAP) && value.is_source) {
        head = (struct value_source){.text = text_prefix(value.source->text, 16 * VALUE_BYTES_MAX)};
        value.source = &head;
    }
    (void)value_append_json(&json, value,
                            (struct value_text_limits){.depth = LIMIT_JSON_DEPTH_MAX, .length = VALUE_BYTES_MAX});
    struct text shown = text_prefix(text_builder_view(&json), VALUE_BYTES_MAX);
    text_append_format(out, " = %.*s%s", TEXT_ARGS(shown), json.length > shown.length ? "..." : "");
}

/* Appends the values that the clause reads, such as " (a.b = 7, c missing, prev(c) = 3)". */
static void append_values(struct pipeline *p, const struct event *event, const struct program_clause *clause,
                          struct text_builder *out)
{
    const struct program_reads *reads = &clause->reads;
    for (uint32_t i = 0; i < reads->paths_count; i++) {
        const struct program_path *path = &p->program->paths[reads->paths[i]];
        struct value value = event_path(&p->vm.work, event, p->program, reads->paths[i]);
        bool is_missing =
            value_is_null(value) && (path->segments_count > 1 || !event_has_field(event, p->program, reads->paths[i]));
        text_append_cstr(out, i == 0 ? " (" : ", ");
        field_watch_append_path(out, path);
        if (is_missing)
            text_append_cstr(out, " missing");
        else
            append_value(out, value);
    }
    for (uint32_t i = 0; i < clause->terms_count; i++) {
        text_append_format(out, "%s%.*s", reads->paths_count + i == 0 ? " (" : ", ", TEXT_ARGS(clause->terms[i].text));
        append_value(out, stage_read(p, event, &clause->terms[i].code, PROGRAM_NONE));
    }
    if (reads->paths_count + clause->terms_count > 0) text_append_char(out, ')');
}

/* If the first path in `reads` holds a number, appends the path to `field` and returns the number. Otherwise returns
 * 0. */
static double read_number(struct pipeline *p, const struct event *event, const struct program_reads *reads,
                          struct text_builder *field)
{
    struct value value =
        reads->paths_count == 0 ? value_null() : event_path(&p->vm.work, event, p->program, reads->paths[0]);
    value = operand_number(value);
    if (!value_is_number(value)) return 0;
    field_watch_append_path(field, &p->program->paths[reads->paths[0]]);
    return value_as_double(value);
}

/* Reports the clause if the event does not satisfy it. Returns true if a reason was reported. */
static bool report_clause(struct pipeline *p, uint32_t stream, const struct program_clause *clause,
                          const struct event *event)
{
    OWNED(text_builder) text = {0}, field = {0};
    struct value value = stage_read(p, event, &clause->code, PROGRAM_NONE);
    if (!value_is_null(operand_bool(value))) value = operand_bool(value);
    if (value_is_true(value)) return false;
    text_append_format(&text, "%.*s is %s", TEXT_ARGS(clause->text),
                       value_is_null(value)       ? "null"
                       : value.kind == VALUE_BOOL ? "false"
                                                  : "not true");
    size_t rule_bytes = text.length;
    append_values(p, event, clause, &text);
    double number = read_number(p, event, &clause->reads, &field);
    report(p, stream,
           &(struct pipeline_reason){.line = clause->line,
                                     .text = text_builder_view(&text),
                                     .rule = text_slice(text.data, rule_bytes),
                                     .field = text_builder_view(&field),
                                     .value = number});
    return true;
}

/* Reports the first unsatisfied clause of each branch. */
static void report_clauses(struct pipeline *p, uint32_t stream, const struct program_clause *clauses, uint32_t count,
                           const struct event *event)
{
    struct vm_probe before = vm_begin_probe(&p->vm, LIMIT_EVALUATION_STEPS_MAX);
    uint32_t reported_branch = PROGRAM_NONE;
    for (uint32_t i = 0; i < count; i++)
        if (clauses[i].branch != reported_branch && report_clause(p, stream, &clauses[i], event))
            reported_branch = clauses[i].branch;
    if (reported_branch == PROGRAM_NONE)
        report(
            p, stream,
            &(struct pipeline_reason){.text = text_of(before.steps_left == 0 ? "the condition exceeded the step limit"
                                                                             : "the condition is not true")});
    (void)vm_end_probe(&p->vm, &before);
}

void reason_report_condition(struct pipeline *p, uint32_t stream, const struct program_operator *op,
                             const struct event *event)
{
    report_clauses(p, stream, op->clauses, op->clauses_count, event);
}

void reason_report_branch(struct pipeline *p, uint32_t stream, const struct program_input *input,
                          const struct event *event)
{
    report_clauses(p, stream, input->clauses, input->clauses_count, event);
}

/* Describes a buffered event, such as "window until 12:42:00". The time is in UTC and includes the date if it is at
 * least a day away. */
static void append_buffered(const struct pipeline *p, struct stage *stage, struct text_builder *out)
{
    char until[CLOCK_RFC3339_BYTES];
    const struct cell *cell = stage->class == &window_class ? store_find(&stage->store, p->current.key) : NULL;
    if (stage->class == &delay_class) {
        text_append_cstr(out, "delay is holding the event");
        return;
    }
    if (cell == NULL || cell->due_ms > CLOCK_MS_MAX || cell->due_ms < 0) {
        text_append_format(out, "%s is waiting for more events", stage->op->display_name);
        return;
    }
    int64_t until_ms = cell->due_ms;
    if (stage->timing.order == TIMING_PANES)
        until_ms = clock_later(until_ms, clock_earlier(period_end(stage->timing.period, stage->now_ms), CLOCK_MS_MAX));
    clock_format_rfc3339(until_ms, until);
    if (until_ms - p->vm.now_ms < DAY_MS)
        text_append_format(out, "%s until %.8s", stage->op->display_name, until + 11);
    else
        text_append_format(out, "%s until %.10s %.8s", stage->op->display_name, until, until + 11);
}

void reason_report_stage(const struct pipeline *p, struct stage *stage, uint64_t events_out_before)
{
    /* A lookup forwards every event. It consumes only table rows, which need no reason. */
    bool is_row = stage->op->kind == OPERATOR_LOOKUP;
    if (is_row || stage->events_out > events_out_before) return;
    OWNED(text_builder) text = {0};
    if (stage->op->kind == OPERATOR_ALARM)
        text_append_cstr(&text, ((const struct alarm_context *)stage->context)->explanation);
    else if (p->outcome.is_buffered)
        append_buffered(p, stage, &text);
    else if (stage->op->kind == OPERATOR_MATCH)
        text_append_cstr(&text, "the event does not start or advance the sequence");
    else
        text_append_format(&text, "dropped by `%s`", stage->op->display_name);
    report(p, stage->stream,
           &(struct pipeline_reason){.line = stage->op->line,
                                     .is_buffered = p->outcome.is_buffered,
                                     .text = text_builder_view(&text),
                                     .rule = text_of(p->outcome.is_buffered ? stage->op->display_name : "")});
}

void reason_report_waiting(const struct pipeline *p, const struct stage *stage)
{
    OWNED(text_builder) text = {0};
    text_append_format(&text, "%s is waiting for the watermark to reach the event's time", stage->op->display_name);
    report(p, stage->stream,
           &(struct pipeline_reason){.line = stage->op->line,
                                     .is_buffered = true,
                                     .text = text_builder_view(&text),
                                     .rule = text_of(stage->op->display_name)});
}

void reason_report_null_payload(const struct pipeline *p, const struct stage *stage)
{
    report(p, stage->stream,
           &(struct pipeline_reason){.line = stage->op->line, .text = TEXT("`payload` is null"), .rule = TEXT("")});
}

const char *reason_format_failure(struct pipeline *p, bool is_fault)
{
    struct work_fault failure = is_fault ? p->vm.work.fault : p->outcome.drop;
    struct text_builder *out = &p->failure;
    text_builder_clear(out);
    if (failure.stream != WORK_NO_STREAM) {
        text_append(out, p->program->streams[failure.stream].name);
        text_append_cstr(out, ": ");
    }
    text_append_cstr(out, failure.cause);
    if (!is_fault && p->outcome.drop_path != PROGRAM_NONE) {
        text_append_cstr(out, ": ");
        field_watch_append_path(out, &p->program->paths[p->outcome.drop_path]);
    }
    return text_builder_cstr(out);
}
