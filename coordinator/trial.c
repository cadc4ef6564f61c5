/* Runs programs on sample messages without publishing their output. */
#include "coordinator/trial.h"

#include "common/base/clock.h"
#include "coordinator/api/compile/compile.h"
#include "common/base/payload_text.h"
#include "common/engine/diagnose/comparison.h"
#include "common/engine/diagnose/explanation.h"

#define PAYLOAD_BYTES_SHOWN 2000u /* Approximate limit on the output payloads shown for one event. */
#define TIMER_OUTPUTS_SHOWN 100u
#define FINAL_TIMERS_MAX 1000u /* Timers fired after the last message. A periodic timer would never end. */
#define TIMERS LIMIT_TRIAL_EVENTS_MAX /* Takes the place of a message number for outputs that the clock causes. */

struct trial {
    const struct control *control;
    const struct backend_trial *request;
    uint64_t now_ms; /* Start of the trial, so that both programs see the same clock. */
    struct comparison *comparison;
    bool differs[TIMERS + 1]; /* For each message, and then for the timers. */
};

struct run { /* The run of one program. */
    struct comparison *comparison;
    enum comparison_side side;
    struct pipeline *pipeline;
    struct json_writer *w;
    struct explanation explanation;
    struct text_builder payloads;
    size_t start_bytes; /* Length of the response before this program's results. */
    uint32_t results, omitted;
    uint32_t cause; /* The number of the current message, or TIMERS. */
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
    comparison_add_output(run->comparison, run->side, run->cause, output);
    if (run->cause == TIMERS) {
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
    if (run->cause != TIMERS) explanation_add_reason(&run->explanation, reason);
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
            run->cause = TIMERS;
            pipeline_advance(run->pipeline, now_ms);
            pipeline_batch_end(run->pipeline);
        }
        run->cause = i;
        run_message(run, program, message, i, now_ms);
    }
    run->cause = TIMERS;
    for (uint32_t i = 0; i < FINAL_TIMERS_MAX && run->timer_outputs_count < TIMER_OUTPUTS_SHOWN; i++) {
        if (!pipeline_fire_next_timer(run->pipeline)) break;
        pipeline_batch_end(run->pipeline);
    }
}

/* Returns false if the program is invalid. */
static bool run_program(const struct trial *trial, enum comparison_side side, struct text source,
                        struct file_bundle files, struct json_writer *w)
{
    OWNED(diag_list) why = {0};
    OWNED(arena) arena = {0};
    OWNED(text_builder) timer_outputs = {0};
    struct run run = {.comparison = trial->comparison,
                      .side = side,
                      .w = w,
                      .timer_outputs = json_writer_of(&timer_outputs),
                      .start_bytes = w->out->length};
    struct vpl_options vpl = compile_options(trial->control, &arena);
    struct pipeline_options options = {.on_output = on_output,
                                       .on_reason = on_reason,
                                       .self = &run,
                                       .is_replay = true,
                                       .has_virtual_clock = true,
                                       .timer_events_max = LIMIT_TRIAL_TIMER_EVENTS_MAX,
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
    return is_valid;
}

static void on_difference(void *self, uint64_t cause)
{
    ((struct trial *)self)->differs[cause] = true;
}

static void put_differences(const struct trial *trial, struct json_writer *w)
{
    comparison_finish(trial->comparison);
    json_field_object(w, "differences");
    json_field_array(w, "messages");
    for (uint32_t i = 0; i < TIMERS; i++)
        if (trial->differs[i]) json_put_u64(w, i);
    json_end_array(w);
    json_field_bool(w, "timers", trial->differs[TIMERS]);
    json_end_object(w);
}

void trial_run(const struct control *control, const struct backend_trial *request, struct text_builder *out)
{
    struct trial trial = {.control = control, .request = request, .now_ms = clock_wall_ms()};
    struct json_writer w = json_writer_of(out);
    trial.comparison = comparison_create((struct comparison_options){
        .waiting_bytes_max = LIMIT_TRIAL_MEMORY_BYTES / 8, .on_difference = on_difference, .self = &trial});
    json_begin_object(&w);
    json_put_key(&w, "after");
    bool is_valid = run_program(&trial, COMPARISON_NEW, request->programs.source, request->programs.files, &w);
    json_put_key(&w, "before");
    if (request->programs.previous.length == 0)
        json_put_null(&w);
    else if (run_program(&trial, COMPARISON_OLD, request->programs.previous, request->programs.previous_files, &w) &&
             is_valid)
        put_differences(&trial, &w);
    json_end_object(&w);
}
