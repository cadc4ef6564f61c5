/* Converts a worker's trace responses into server-sent events. */
#include "coordinator/api/views/trace_view.h"

struct json_writer trace_view_begin(struct trace_view *view, const char *event)
{
    struct json_writer w = json_writer_of(&view->out);
    text_append_format(&view->out, "event: %s\ndata: ", event);
    json_begin_object(&w);
    if (view->has_replica) json_field_u64(&w, "replica", view->replica);
    return w;
}

void trace_view_end(struct json_writer *w)
{
    json_end_object(w);
    text_append_cstr(w->out, "\n\n");
}

/* Returns the object's outcome, or `OUTCOME_COUNT` if it is missing or unknown. */
static enum outcome outcome_of(const struct json *object)
{
    return outcome_find(text_of(json_text_or(object, "outcome", "")));
}

static void put_outcome(struct json_writer *w, enum outcome outcome, uint64_t line)
{
    json_field_cstr(w, "outcome", outcome == OUTCOME_COUNT ? NULL : outcome_names[outcome]);
    if (line == 0)
        json_field_null(w, "operator");
    else
        json_field_u64(w, "operator", line);
}

/* ---- Input events ---- */
/* Returns the explanation for an input without reasons. The `text` field may contain payload values, so `rule` is used
 * when payloads are hidden. */
static const char *cause_of(const struct trace_view *view, const struct json *input)
{
    return json_text_or(input, view->filter.has_payloads ? "text" : "rule", "");
}

/* Appends the explanation of an input. If payloads are hidden, it lists only the rules, which contain no values. */
static void append_text(const struct trace_view *view, const struct json *input, struct text_builder *out)
{
    if (outcome_of(input) == OUTCOME_EMITTED && !view->filter.has_payloads)
        return; /* Output topics may contain payload values. */
    text_append_cstr(out, cause_of(view, input));
    if (view->filter.has_payloads) return;
    for (const struct json *part = json_first(json_get(input, "reasons")); part != NULL; part = json_next(part)) {
        if (out->length > 0) text_append_cstr(out, "; ");
        text_append_cstr(out, json_text_or(part, "rule", ""));
    }
}

static void put_input(struct trace_view *view, const struct json *input)
{
    OWNED(text_builder) text = {0};
    const struct json *reasons = json_get(input, "reasons");
    enum outcome outcome = outcome_of(input);
    struct json_writer w = trace_view_begin(view, "input");
    append_text(view, input, &text);
    json_field_value(&w, "at", json_get(input, "at"));
    json_field_value(&w, "topic", json_get(input, "topic"));
    if (json_bool_or(input, "retained", false)) json_field_bool(&w, "retained", true);
    if (view->filter.has_payloads && json_get(input, "headers") != NULL)
        json_field_value(&w, "headers", json_get(input, "headers"));
    json_field_value(&w, "payload", view->filter.has_payloads ? json_get(input, "payload") : NULL);
    if (view->filter.has_payloads && json_get(input, "decoded") != NULL)
        json_field_value(&w, "decoded", json_get(input, "decoded"));
    json_field_bool(&w, "truncated", view->filter.has_payloads && json_bool_or(input, "truncated", false));
    put_outcome(&w, outcome, json_u64_or(input, "operator", 0));
    json_field_text(&w, "text", text_builder_view(&text));
    if (view->filter.has_payloads) {
        json_field_value(&w, "outputs", json_get(input, "outputs"));
        json_field_value(&w, "reasons", reasons);
    } else {
        json_field_raw(&w, "outputs", TEXT("[]"));
        json_field_raw(&w, "reasons", TEXT("[]"));
    }
    trace_view_end(&w);
}

static bool is_shown(const struct trace_view *view, const struct json *input)
{
    bool matches_line = view->filter.line == 0;
    enum outcome outcome = outcome_of(input);
    for (const struct json *reason = json_first(json_get(input, "reasons")); reason != NULL; reason = json_next(reason))
        matches_line |= json_u64_or(reason, "line", 0) == view->filter.line;
    return view->shown_in_second < view->filter.rate &&
           (outcome == OUTCOME_COUNT || (matches_line && (view->filter.outcomes >> outcome & 1) != 0));
}

/* ---- Delivery events ---- */
static void put_delivery(struct trace_view *view, const struct json *delivery)
{
    static const char *const general[] = {"at", "stream", "connector", "cause", "status", "after_ms"};
    /* A sink's response may quote the payload. */
    static const char *const sensitive[] = {"key", "topic", "payload", "encoding", "bytes", "truncated", "response"};
    bool is_refused = strcmp(json_text_or(delivery, "status", ""), "refused") == 0;
    uint32_t outcomes = 1u << OUTCOME_EMITTED | (is_refused ? 1u << OUTCOME_FAILED : 0);
    if (view->filter.line != 0 || (view->filter.outcomes & outcomes) == 0) return;
    if (view->deliveries_in_second++ >= view->filter.rate) return;
    struct json_writer w = trace_view_begin(view, "delivery");
    for (size_t i = 0; i < ARRAY_COUNT(general); i++) json_field_value(&w, general[i], json_get(delivery, general[i]));
    for (size_t i = 0; i < ARRAY_COUNT(sensitive); i++)
        json_field_value(&w, sensitive[i], view->filter.has_payloads ? json_get(delivery, sensitive[i]) : NULL);
    trace_view_end(&w);
}

/* ---- Summary events ---- */
/* Counts one occurrence of a reason. `reason` is NULL if only its text is available. */
static void count_rule(struct trace_view *view, enum outcome outcome, const char *text, const struct json *reason)
{
    struct outcome_reason occurrence = {.outcome = outcome,
                                        .line = json_u64_or(reason, "line", 0),
                                        .text = text,
                                        .field = json_text_or(reason, "field", ""),
                                        .count = 1};
    occurrence.numbers = view->filter.has_payloads && json_as_f64(json_get(reason, "value"), &occurrence.low) == 0;
    occurrence.high = occurrence.low;
    outcome_reasons_add(&view->rules, &occurrence);
}

static void count_reasons(struct trace_view *view, const struct json *input)
{
    const struct json *reasons = json_get(input, "reasons");
    enum outcome outcome = outcome_of(input);
    if (json_count(reasons) == 0 && outcome != OUTCOME_EMITTED)
        count_rule(view, outcome, cause_of(view, input), NULL);
    else if (outcome == OUTCOME_FAILED)
        count_rule(view, outcome, json_text_or(input, "rule", ""), NULL);
    for (const struct json *reason = json_first(reasons); reason != NULL; reason = json_next(reason))
        count_rule(view, outcome_of(reason), json_text_or(reason, "rule", ""), reason);
}

static void put_rule(struct json_writer *w, const struct outcome_reason *rule)
{
    json_begin_object(w);
    put_outcome(w, rule->outcome, rule->line);
    json_field_cstr(w, "text", rule->text);
    json_field_u64(w, "count", rule->count);
    if (rule->field != NULL) {
        json_field_cstr(w, "field", rule->field);
        json_field_f64(w, "low", rule->low);
        json_field_f64(w, "high", rule->high);
        json_field_u64(w, "numbers", rule->numbers);
    }
    json_end_object(w);
}

static uint64_t count_inputs(const struct trace_view *view)
{
    uint64_t inputs = 0;
    for (size_t i = 0; i < OUTCOME_COUNT; i++) inputs += view->outcomes[i];
    return inputs;
}

void trace_view_summarize(struct trace_view *view, uint64_t now_ms)
{
    struct json_writer w = trace_view_begin(view, "reasons");
    json_field_f64(&w, "seconds", (double)(now_ms - view->summarized_ms) / 1000);
    json_field_u64(&w, "inputs", count_inputs(view));
    json_field_u64(&w, "explained", view->explained);
    json_field_u64(&w, "shown", view->shown);
    json_field_object(&w, "outcomes");
    for (size_t i = 0; i < OUTCOME_COUNT; i++) json_field_u64(&w, outcome_names[i], view->outcomes[i]);
    json_end_object(&w);
    json_field_array(&w, "reasons");
    MAP_EACH (entry, &view->rules) put_rule(&w, entry->value);
    json_end_array(&w);
    trace_view_end(&w);
    outcome_reasons_free(&view->rules);
    memset(view->outcomes, 0, sizeof view->outcomes);
    view->explained = view->shown = 0;
    view->summarized_ms = now_ms;
}

/* ---- Worker responses ---- */
static void read_counts(const struct json *response, uint64_t out[OUTCOME_COUNT])
{
    const struct json *outcomes = json_get(response, "outcomes");
    for (size_t i = 0; i < OUTCOME_COUNT; i++) out[i] = json_u64_or(outcomes, outcome_names[i], 0);
}

void trace_view_set_baseline(struct trace_view *view, const struct json *response)
{
    read_counts(response, view->counted);
}

void trace_view_add_response(struct trace_view *view, const struct json *response, uint64_t now_ms)
{
    uint64_t counts[OUTCOME_COUNT];
    read_counts(response, counts);
    for (size_t i = 0; i < OUTCOME_COUNT; i++) {
        if (counts[i] > view->counted[i]) view->outcomes[i] += counts[i] - view->counted[i];
        view->counted[i] = counts[i];
    }
    if (view->second != now_ms / 1000) view->shown_in_second = view->deliveries_in_second = 0;
    view->second = now_ms / 1000;
    for (const struct json *input = json_first(json_get(response, "inputs")); input != NULL; input = json_next(input)) {
        view->explained++;
        count_reasons(view, input);
        if (!is_shown(view, input)) continue;
        view->shown++;
        view->shown_in_second++;
        put_input(view, input);
    }
    for (const struct json *at = json_first(json_get(response, "deliveries")); at != NULL; at = json_next(at))
        put_delivery(view, at);
    if (view->explained + count_inputs(view) > 0) trace_view_summarize(view, now_ms);
}

void trace_view_free(struct trace_view *view)
{
    outcome_reasons_free(&view->rules);
    text_builder_free(&view->out);
}
