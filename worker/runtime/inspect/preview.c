/* Writes messages as JSON for display. See preview.h. */
#include "worker/runtime/inspect/preview.h"

#include "common/base/base64.h"
#include "common/base/clock.h"
#include "common/base/payload_text.h"
#include "common/base/topic.h"
#include "common/engine/diagnose/inspect.h"

#define TOPIC_BYTES_MAX 1024u

void preview_message(struct json_writer *w, struct text topic, struct bytes payload, size_t bytes_max)
{
    OWNED(text_builder) encoded = {0}, escaped = {0};
    size_t length = payload.length < bytes_max ? payload.length : bytes_max;
    struct text shown = text_prefix(text_slice((const char *)payload.data, payload.length), bytes_max);
    bool is_binary = !payload_is_text(shown) || (shown.length == 0 && length > 0);
    if (is_binary) base64_append(&encoded, bytes_of(payload.data, length));
    topic_append_escaped(&escaped, topic);
    json_field_text(w, "topic", text_prefix(text_builder_view(&escaped), TOPIC_BYTES_MAX));
    json_field_text(w, "payload", is_binary ? text_builder_view(&encoded) : shown);
    json_field_cstr(w, "encoding", is_binary ? "base64" : "utf8");
    json_field_u64(w, "bytes", payload.length);
    json_field_bool(w, "truncated", length < payload.length);
}

struct output_preview preview_of_output(const struct runner *runner, const struct pipeline_output *output)
{
    bool has_sink = output->kind == PIPELINE_OUTPUT_PUBLISH;
    return (struct output_preview){.time_ms = output->time_ms,
                                   .stream = output->stream,
                                   .connector =
                                       has_sink ? runner->program->connectors[output->connector].name : TEXT(""),
                                   .topic = output->topic,
                                   .key = inspect_output_key(output),
                                   .payload = output->payload};
}

void preview_output(struct json_writer *w, struct output_preview output, uint64_t at_ms, size_t bytes_max)
{
    json_field_time(w, "at", at_ms);
    json_field_time(w, "time", output.time_ms < 0 ? 0 : (uint64_t)output.time_ms);
    json_field_text(w, "stream", output.stream);
    json_put_key(w, "key");
    inspect_put_key(w, output.key);
    if (output.connector.length > 0)
        json_field_text(w, "connector", output.connector);
    else
        json_field_null(w, "connector");
    preview_message(w, output.topic, output.payload, bytes_max);
}

void preview_refusal(struct json_writer *w, const struct channel *channel,
                     const struct connection_publication *publication, const char *response)
{
    json_field_time(w, "at", clock_wall_ms());
    json_field_cstr(w, "connector", channel->name);
    json_field_cstr(w, "response", response);
    preview_message(w, publication->topic, publication->payload, PREVIEW_SHORT_BYTES);
}

/* Uses the feed's thread. A standby's runner has none of its own, and it emits the end of its alarms when an edited
 * program replaces it. */
uint64_t preview_now_ms(const struct runner *runner)
{
    return uv_now(&runner->replication->thread->loop);
}

bool preview_budget_take(struct preview_budget *budget, const struct runner *runner)
{
    uint64_t now_us = preview_now_ms(runner) * 1000;
    if (budget->spent_until_us >= now_us + budget->burst_us) return false;
    budget->spent_until_us = (budget->spent_until_us > now_us ? budget->spent_until_us : now_us) + budget->interval_us;
    return true;
}
