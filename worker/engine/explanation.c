#include "worker/engine/explanation.h"

#define TEXT_BYTES_MAX 2000u                 /* of all reasons of an event, and of all its outputs */

void explanation_add_output(struct explanation *explanation, const struct pipeline_output *output)
{
    struct text_builder *outputs = &explanation->outputs;
    if (output->kind == PIPELINE_OUTPUT_LINE || outputs->length > TEXT_BYTES_MAX) return;
    if (outputs->length > 0) text_append_char(outputs, ',');
    json_append_text(outputs, output->kind == PIPELINE_OUTPUT_PUBLISH ? output->topic : output->stream);
}

void explanation_add_reason(struct explanation *explanation, const struct pipeline_reason *reason)
{
    struct json_writer w = json_writer_of(&explanation->reasons);
    explanation->is_held |= reason->is_held;
    if (explanation->reasons.length > TEXT_BYTES_MAX) return;
    if (explanation->reasons.length > 0) text_append_char(&explanation->reasons, ',');
    json_begin_object(&w);
    json_field_text(&w, "stream", reason->stream);
    json_field_u64(&w, "line", reason->line);
    json_field_text(&w, "text", reason->text);
    json_field_text(&w, "rule", reason->rule);
    if (reason->field.length > 0) {
        json_field_text(&w, "field", reason->field);
        json_field_f64(&w, "value", reason->value);
    }
    json_end_object(&w);
}

const char *explanation_fate(const struct pipeline_result *result, bool has_outputs, bool is_held)
{
    if (result->fate != PIPELINE_PASSED || has_outputs) return pipeline_fate_names[result->fate];
    return is_held || result->is_waiting ? "held" : pipeline_fate_names[PIPELINE_FILTERED];
}

const char *explanation_why(const struct pipeline_result *result)
{
    if (result->is_late) return "late";
    if (result->is_of_another) return "another replica takes it";
    return result->fate == PIPELINE_UNROUTED && result->reason == NULL ? "no stream takes its type from this topic" : result->reason;
}

static const char *why_of(const struct explanation *explanation, const struct pipeline_result *result)
{
    bool has_more = explanation->reasons.length + explanation->outputs.length > 0;
    if (result->is_waiting) return has_more ? "it waits for late events, and others went on" : "it waits for late events";
    bool is_silent = result->fate == PIPELINE_FAILED && result->reason == NULL && explanation->reasons.length == 0;
    return is_silent ? "its output has no topic that can be used, or is too large, or took too much work" : explanation_why(result);
}

void explanation_write(struct explanation *explanation, const struct pipeline_result *result, struct json_writer *w)
{
    json_field_cstr(w, "fate", explanation_fate(result, explanation->outputs.length > 0, explanation->is_held || explanation->reasons.length == 0));
    json_field_cstr(w, "why", why_of(explanation, result));
    json_field_array(w, "reasons");
    text_append(w->out, text_builder_view(&explanation->reasons));
    json_end_array(w);
    json_field_array(w, "outputs");
    text_append(w->out, text_builder_view(&explanation->outputs));
    json_end_array(w);
    text_builder_clear(&explanation->reasons);
    text_builder_clear(&explanation->outputs);
    explanation->is_held = false;
}

void explanation_free(struct explanation *explanation)
{
    text_builder_free(&explanation->reasons);
    text_builder_free(&explanation->outputs);
}
