/* Formats the outcome of an input as text and JSON. */
#include "common/engine/diagnose/explanation.h"

#define TEXT_BYTES_MAX 2000u /* Limit for the text of an event's reasons, and separately for its outputs. */
#define TYPE_BYTES_MAX 60u

/* The order must match pipeline_reject_reasons. */
static const char *const reject_messages[PIPELINE_REJECT_REASONS] = {"invalid JSON",
                                                                     "not a JSON object",
                                                                     "invalid UTF-8",
                                                                     "nested too deeply",
                                                                     "too large",
                                                                     "missing or invalid event time",
                                                                     "event time is too far in the future",
                                                                     "cannot be decoded",
                                                                     "unknown metric alias",
                                                                     "exceeded a limit"};

void explanation_add_output(struct explanation *explanation, const struct pipeline_output *output)
{
    struct text_builder *outputs = &explanation->outputs;
    struct text name = output->kind == PIPELINE_OUTPUT_PUBLISH ? output->topic : output->stream;
    if (output->kind == PIPELINE_OUTPUT_LINE || outputs->length > TEXT_BYTES_MAX) return;
    text_append_format(&explanation->topics, "%s%.*s", outputs->length > 0 ? ", " : "", TEXT_ARGS(name));
    if (outputs->length > 0) text_append_char(outputs, ',');
    json_append_text(outputs, name);
}

void explanation_add_reason(struct explanation *explanation, const struct pipeline_reason *reason)
{
    struct json_writer w = json_writer_of(&explanation->reasons);
    if (explanation->stops_count++ == 0 || (reason->is_buffered && !explanation->is_buffered))
        explanation->line = reason->line;
    explanation->is_buffered |= reason->is_buffered;
    if (explanation->stops.length <= TEXT_BYTES_MAX)
        text_append_format(&explanation->stops, "%s%.*s: %.*s", explanation->stops_count > 1 ? "; " : "",
                           TEXT_ARGS(reason->stream), TEXT_ARGS(reason->text));
    if (explanation->reasons.length > TEXT_BYTES_MAX) return;
    if (explanation->reasons.length > 0) text_append_char(&explanation->reasons, ',');
    json_begin_object(&w);
    json_field_text(&w, "stream", reason->stream);
    json_field_u64(&w, "line", reason->line);
    json_field_cstr(&w, "outcome", outcome_names[reason->is_buffered ? OUTCOME_BUFFERED : OUTCOME_FILTERED]);
    json_field_text(&w, "text", reason->text);
    json_field_text(&w, "rule", reason->rule);
    if (reason->field.length > 0) {
        json_field_text(&w, "field", reason->field);
        json_field_f64(&w, "value", reason->value);
    }
    json_end_object(&w);
}

enum outcome explanation_outcome(const struct explanation *explanation, const struct pipeline_result *result)
{
    static const enum outcome outcomes[PIPELINE_OUTCOMES] = {[PIPELINE_PASSED] = OUTCOME_EMITTED,
                                                             [PIPELINE_FILTERED] = OUTCOME_FILTERED,
                                                             [PIPELINE_REJECTED] = OUTCOME_REJECTED,
                                                             [PIPELINE_UNROUTED] = OUTCOME_SKIPPED,
                                                             [PIPELINE_FAILED] = OUTCOME_FAILED};
    if (result->is_for_other_replica) return OUTCOME_SKIPPED;
    if (result->outcome != PIPELINE_PASSED || result->outputs > 0) return outcomes[result->outcome];
    return explanation->is_buffered || explanation->stops_count == 0 ? OUTCOME_BUFFERED : OUTCOME_FILTERED;
}

/* Appends the 1-based offset of the syntax error. The payload is parsed again because the fast scanner does not record
 * the offset. */
static void append_error_offset(struct text payload, struct text_builder *out)
{
    struct json *parsed = NULL;
    struct json_error why;
    struct text line, rest = payload;
    int rc = json_parse(&parsed, payload, &why);
    json_free(parsed);
    if (rc != ERR_PARSE) return;
    for (uint32_t i = 1; i < why.line; i++) (void)text_cut(rest, '\n', &line, &rest);
    text_append_format(out, " at byte %zu", payload.length - rest.length + why.column);
}

static void append_rejection(const struct pipeline_result *result, struct text_builder *out)
{
    for (size_t i = 0; i < PIPELINE_REJECT_REASONS; i++)
        if (result->reason == pipeline_reject_reasons[i]) text_append_cstr(out, reject_messages[i]);
    if (result->reason == pipeline_reject_reasons[0] && result->cause == NULL)
        append_error_offset(text_slice((const char *)result->rejected.data, result->rejected.length), out);
    if (result->dead_letter_topic.length > 0)
        text_append_format(out, "; sent to %.*s", TEXT_ARGS(result->dead_letter_topic));
}

void explanation_append_rule(const struct pipeline_result *result, struct text_builder *out)
{
    if (result->is_late)
        text_append_cstr(out, "late");
    else if (result->is_for_other_replica)
        text_append_cstr(out, "handled by another replica");
    else if (result->outcome == PIPELINE_REJECTED)
        append_rejection(result, out);
    else if (result->outcome != PIPELINE_UNROUTED && result->outcome != PIPELINE_FAILED)
        return;
    else if (result->reason != NULL)
        text_append_cstr(out, result->reason);
    else if (result->unknown_type.length == 0)
        text_append_cstr(out, "no stream reads this event type from this topic");
    else
        text_append_cstr(out, "no stream reads this event type");
}

void explanation_append_cause(const struct pipeline_result *result, struct text_builder *out)
{
    if (result->outcome != PIPELINE_UNROUTED || result->unknown_type.length == 0)
        explanation_append_rule(result, out);
    else
        text_append_format(out, "no stream reads event type %.*s",
                           TEXT_ARGS(text_prefix(result->unknown_type, TYPE_BYTES_MAX)));
    if (result->cause != NULL) text_append_format(out, " (%s)", result->cause);
}

/* Appends the output topics or the reasons. The stream name is omitted if there is only one reason, unless the input
 * failed. */
static void append_text(const struct explanation *explanation, const struct pipeline_result *result,
                        struct text_builder *out)
{
    size_t before = out->length;
    struct text stops = text_builder_view(&explanation->stops), stream;
    if (explanation_outcome(explanation, result) == OUTCOME_EMITTED) {
        text_append(out, text_builder_view(&explanation->topics));
        if (result->is_late) text_append_cstr(out, "; late for another operator");
        return;
    }
    explanation_append_cause(result, out);
    if (out->length > before && stops.length > 0)
        text_append_cstr(out, result->outcome == PIPELINE_FAILED ? "; " : "; earlier events were released: ");
    if (explanation->stops_count == 1 && result->outcome != PIPELINE_FAILED)
        (void)text_cut(stops, ' ', &stream, &stops);
    text_append(out, stops);
}

void explanation_append_line(const struct explanation *explanation, const struct pipeline_result *result,
                             struct text_builder *out)
{
    OWNED(text_builder) text = {0};
    enum outcome outcome = explanation_outcome(explanation, result);
    append_text(explanation, result, &text);
    if (outcome == OUTCOME_EMITTED && explanation->stops_count > 0)
        text_append_format(&text, "; %.*s", TEXT_ARGS(text_builder_view(&explanation->stops)));
    text_append_format(out, "%s%s%s", outcome_labels[outcome], text.length > 0 ? ": " : "", text_builder_cstr(&text));
}

void explanation_write(struct explanation *explanation, const struct pipeline_result *result, struct json_writer *w)
{
    OWNED(text_builder) text = {0};
    enum outcome outcome = explanation_outcome(explanation, result);
    append_text(explanation, result, &text);
    json_field_cstr(w, "outcome", outcome_names[outcome]);
    if (outcome == OUTCOME_EMITTED || explanation->stops_count == 0)
        json_field_null(w, "operator");
    else
        json_field_u64(w, "operator", explanation->line);
    json_field_text(w, "text", text_builder_view(&text));
    json_field_array(w, "reasons");
    text_append(w->out, text_builder_view(&explanation->reasons));
    json_end_array(w);
    json_field_array(w, "outputs");
    text_append(w->out, text_builder_view(&explanation->outputs));
    json_end_array(w);
    explanation_clear(explanation);
}

void explanation_clear(struct explanation *explanation)
{
    text_builder_clear(&explanation->reasons);
    text_builder_clear(&explanation->outputs);
    text_builder_clear(&explanation->topics);
    text_builder_clear(&explanation->stops);
    explanation->stops_count = 0;
    explanation->is_buffered = false;
}

void explanation_free(struct explanation *explanation)
{
    text_builder_free(&explanation->reasons);
    text_builder_free(&explanation->outputs);
    text_builder_free(&explanation->topics);
    text_builder_free(&explanation->stops);
}
