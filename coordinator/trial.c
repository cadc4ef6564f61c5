/* Runs programs on sample messages without publishing their output. */
#include "coordinator/trial.h"

#include "common/base/clock.h"
#include "coordinator/api/compile.h"
#include "common/base/payload_text.h"
#include "common/engine/diagnose/explanation.h"

#define PAYLOAD_BYTES_SHOWN 2000u /* Approximate limit on the output payloads shown for one event. */
#define TIMER_OUTPUTS_SHOWN 100u
#define FINAL_TIMERS_MAX 1000u /* Timers fired after the last message. A periodic timer would never end. */

struct trial {
    const struct control *control;
    const struct backend_trial *request;
    uint64_t now_ms; /* Start of the trial, so that both programs see the same clock. */
};

struct run { /* The run of one program. */
    struct pipeline *pipeline;
    struct json_writer *w;
    struct explanation explanation;
    struct text_builder payloads;
    size_t start_bytes; /* Length of the response before this program's results. */
    uint32_t results, omitted;
    bool is_in_timer; /* Outputs are caused by the clock and not by a message. */
    struct json_writer timer_outputs;
    uint32_t timer_outputs_count;
};

/* The result borrows `buffer`. */
static struct text shown_payload(const struct pipeline_output *output, struct text_builder *buffer)
{
    struct text payload = text_slice((const char *)output->payload.data, output->payload.length);
    payload_text_append(buffer, text_prefix(payload, PAYLOAD_BYTES_SHOWN));
    return text_builder_view(buffer);
}

static void put_timer_output(struct run *run, const struct pipeline_output *output)
{
    if (output->kind == PIPELINE_OUTPUT_LINE || run->timer_outputs_count++ >= TIMER_OUTPUTS_SHOWN) return;
    json_begin_object(&run->timer_outputs);
    json_field_text(&run->timer_outputs, "stream", output->stream);
    json_field_text(&run->timer_outputs, "topic", text_prefix(output->topic, PAYLOAD_BYTES_SHOWN));
    OWNED(text_builder) buffer = {0};
    json_field_text(&run->timer_outputs, "payload", shown_payload(output, &buffer));
    json_end_object(&run->timer_outputs);
}

static void on_output(void *self, const struct pipeline_output *output)
{
    struct run *run = self;
    if (run->is_in_timer) {
        put_timer_output(run, output);
        return;
    }
    explanation_add_output(&run->explanation, output);
    if (output->kind == PIPELINE_OUTPUT_LINE || run->payloads.length > PAYLOAD_BYTES_SHOWN) return;
    if (run->payloads.length > 0) text_append_char(&run->payloads, ',');
    OWNED(text_builder) buffer = {0};
    json_append_text(&run->payloads, shown_payload(output, &buffer));
}

static void on_reason(void *self, const struct pipeline_reason *reason)
{
    struct run *run = self;
    if (!run->is_in_timer) explanation_add_reason(&run->explanation, reason);
}

static void put_result(struct run *run, uint32_t message, const struct pipeline_result *result)
{
    if (run->results++ >= LIMIT_TRIAL_RESULTS_MAX ||
        run->w->out->length - run->start_bytes > LIMIT_TRIAL_RESULTS_BYTES) {
        run->omitted++;
    } else {
        json_begin_object(run->w);
        json_field_u64(run->w, "message", message);
        explanation_write(&run->explanation, result, run->w);
        json_field_array(run->w, "payloads");
        text_append(run->w->out, text_builder_view(&run->payloads));
        json_end_array(run->w);
        json_end_object(run->w);
    }
    text_builder_clear(&run->payloads);
    pipeline_batch_end(run->pipeline);
}

/* Delivers the message once for each subscribed connector, as a broker would. */
static void run_message(struct run *run, const struct program *program, const struct backend_message *message,
                        uint32_t number, uint64_t now_ms)
{
    struct pipeline_result result = {.outcome = PIPELINE_UNROUTED, .reason = EXPLANATION_NO_SOURCE};
    bool is_delivered = false;
    pipeline_set_metadata(run->pipeline, &message->metadata);
    for (uint32_t c = 0; c < program->connectors_count; c++) {
        if (!pipeline_is_subscribed(run->pipeline, c, message->topic)) continue;
        is_delivered = true;
        pipeline_input(run->pipeline, c, message->topic, bytes_of(message->payload.data, message->payload.length),
                       now_ms, &result);
        put_result(run, number, &result);
        while (result.has_more) {
            pipeline_next(run->pipeline, &result);
            put_result(run, number, &result);
        }
    }
    if (!is_delivered) put_result(run, number, &result);
}

/* Delivers each message at its arrival time, and then lets the open windows and timeouts expire. */
static void run_messages(struct run *run, const struct program *program, const struct trial *trial)
{
    uint64_t now_ms = trial->now_ms;
    for (uint32_t i = 0; i < trial->request->messages_count; i++) {
        const struct backend_message *message = &trial->request->messages[i];
        if (trial->now_ms + message->after_ms > now_ms) {
            now_ms = trial->now_ms + message->after_ms;
            run->is_in_timer = true;
            pipeline_advance(run->pipeline, now_ms);
            pipeline_batch_end(run->pipeline);
            run->is_in_timer = false;
        }
        run_message(run, program, message, i, now_ms);
    }
    run->is_in_timer = true;
    for (uint32_t i = 0; i < FINAL_TIMERS_MAX && run->timer_outputs_count < TIMER_OUTPUTS_SHOWN; i++) {
        if (!pipeline_fire_next_timer(run->pipeline)) break;
        pipeline_batch_end(run->pipeline);
    }
}

static void run_program(const struct trial *trial, struct text source, struct file_bundle files, struct json_writer *w)
{
    OWNED(diag_list) why = {0};
    OWNED(arena) arena = {0};
    OWNED(text_builder) timer_outputs = {0};
    struct run run = {.w = w, .timer_outputs = json_writer_of(&timer_outputs), .start_bytes = w->out->length};
    struct vpl_options vpl = compile_options(trial->control, &arena);
    struct pipeline_options options = {.on_output = on_output,
                                       .on_reason = on_reason,
                                       .self = &run,
                                       .is_replay = true,
                                       .has_virtual_clock = true,
                                       .omits_replies = true};
    struct program *program = NULL;
    vpl.has_clauses = vpl.has_masks = true;
    vpl.bundle = files;
    bool is_valid =
        vpl_compile(&program, source, &vpl, &why) == 0 && pipeline_create(&run.pipeline, program, &options, &why) == 0;
    json_begin_object(w);
    json_field_bool(w, "valid", is_valid);
    json_field_array(w, "diagnostics");
    for (uint32_t i = 0; i < why.count; i++) json_put_diag(w, &why.items[i], "pipeline", NULL);
    json_end_array(w);
    json_field_array(w, "results");
    json_begin_array(&run.timer_outputs);
    if (is_valid) run_messages(&run, program, trial);
    json_end_array(&run.timer_outputs);
    json_end_array(w);
    json_field_raw(w, "timer_outputs", text_builder_view(&timer_outputs));
    json_field_u64(w, "omitted", run.omitted);
    json_end_object(w);
}

void trial_run(const struct control *control, const struct backend_trial *request, struct text_builder *out)
{
    struct trial trial = {.control = control, .request = request, .now_ms = clock_wall_ms()};
    struct json_writer w = json_writer_of(out);
    json_begin_object(&w);
    json_put_key(&w, "after");
    run_program(&trial, request->source, request->files, &w);
    json_put_key(&w, "before");
    if (request->previous.length > 0)
        run_program(&trial, request->previous, request->previous_files, &w);
    else
        json_put_null(&w);
    json_end_object(&w);
}
