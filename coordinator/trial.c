#include "coordinator/trial.h"

#include <fcntl.h>
#include <signal.h>
#include <sys/resource.h>
#include <unistd.h>

#include "common/base/clock.h"
#include "common/base/file.h"
#include "common/base/mem.h"
#include "common/base/process_copy.h"
#include "coordinator/api/compile.h"
#include "worker/engine/explanation.h"

#define PAYLOAD_BYTES_SHOWN 2000u            /* of all outputs of an event */

struct trial {                               /* one at a time: each keeps a thread of the loop waiting, and the log needs those */
    struct process_copy copy;
    uv_work_t work;
    const struct control *control;
    const struct backend_trial *asked;
    uint64_t now_ms;                         /* of all messages, for both programs */
    struct bytes_buffer answer;
    void (*done)(void *arg, struct text answer);
    void *arg;
};
static bool is_under_way;

/* ---- in the copy of the process ------------------------------------------------------------------------------------------- */
static void limit_copy(uint32_t seconds)
{
    OWNED(text_builder) pages = { 0 }, ignored = { 0 };
    struct text first, rest;
    uint64_t count = 0;
    sigset_t alarm_only;
    if (file_read(open("/proc/self/statm", O_RDONLY | O_CLOEXEC), 256, &pages, &ignored) == 0) {
        (void)text_cut(text_builder_view(&pages), ' ', &first, &rest);
        if (text_parse_u64(first, UINT32_MAX, &count) == 0) {
            rlim_t bytes = count * (uint64_t)sysconf(_SC_PAGESIZE) + LIMIT_TRIAL_MEMORY_BYTES;
            (void)setrlimit(RLIMIT_AS, &(struct rlimit){ bytes, bytes });
        }
    }
    (void)setrlimit(RLIMIT_CORE, &(struct rlimit){ 0, 0 });
    (void)close(STDERR_FILENO);                            /* running out of memory here is no news for the log */
    (void)signal(SIGALRM, SIG_DFL);
    (void)sigemptyset(&alarm_only);
    (void)sigaddset(&alarm_only, SIGALRM);
    (void)sigprocmask(SIG_UNBLOCK, &alarm_only, NULL);
    (void)alarm(seconds);
}

struct run {                                 /* of one program */
    struct pipeline *pipeline;
    struct json_writer *w;
    struct explanation explanation;
    struct text_builder payloads;
    size_t began_bytes;                      /* of the answer, before its results */
    uint32_t results, left_out;
};

static void on_output(void *self, const struct pipeline_output *output)
{
    struct run *run = self;
    explanation_add_output(&run->explanation, output);
    if (output->kind == PIPELINE_OUTPUT_LINE || run->payloads.length > PAYLOAD_BYTES_SHOWN) return;
    if (run->payloads.length > 0) text_append_char(&run->payloads, ',');
    json_append_text(&run->payloads, text_prefix(text_slice((const char *)output->payload.data, output->payload.length), PAYLOAD_BYTES_SHOWN));
}

static void on_reason(void *self, const struct pipeline_reason *reason) { explanation_add_reason(&((struct run *)self)->explanation, reason); }

static void put_result(struct run *run, uint32_t message, const struct pipeline_result *result)
{
    if (run->results++ >= LIMIT_TRIAL_RESULTS_MAX || run->w->out->length - run->began_bytes > LIMIT_TRIAL_RESULTS_BYTES) {
        run->left_out++;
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

/* As a broker would bring it: once for each connector that is subscribed. */
static void run_message(struct run *run, const struct program *program, const struct backend_message *message, uint32_t number, uint64_t now_ms)
{
    struct pipeline_result result = { .fate = PIPELINE_UNROUTED, .reason = EXPLANATION_NO_SOURCE };
    bool is_taken = false;
    for (uint32_t c = 0; c < program->connectors_count; c++) {
        if (!pipeline_is_subscribed(run->pipeline, c, message->topic)) continue;
        is_taken = true;
        pipeline_input(run->pipeline, c, message->topic, bytes_of(message->payload.data, message->payload.length), now_ms, &result);
        put_result(run, number, &result);
        while (result.has_more) {
            pipeline_next(run->pipeline, &result);
            put_result(run, number, &result);
        }
    }
    if (!is_taken) put_result(run, number, &result);
}

static void run_program(const struct trial *trial, struct text source, struct json_writer *w)
{
    OWNED(diag_list) why = { 0 };
    OWNED(arena) arena = { 0 };
    struct run run = { .w = w, .began_bytes = w->out->length };
    struct vpl_options vpl = compile_options(trial->control, &arena);
    struct pipeline_options options = { .on_output = on_output, .on_reason = on_reason, .self = &run, .is_replay = true };
    struct program *program = NULL;
    vpl.has_clauses = vpl.has_masks = true;
    bool is_valid = vpl_compile(&program, source, &vpl, &why) == 0 && pipeline_create(&run.pipeline, program, &options, &why) == 0;
    json_begin_object(w);
    json_field_bool(w, "valid", is_valid);
    json_field_array(w, "diagnostics");
    for (uint32_t i = 0; i < why.count; i++) json_put_diag(w, &why.items[i], "pipeline", NULL);
    json_end_array(w);
    json_field_array(w, "results");
    for (uint32_t i = 0; is_valid && i < trial->asked->messages_count; i++) run_message(&run, program, &trial->asked->messages[i], i, trial->now_ms);
    json_end_array(w);
    json_field_u64(w, "left_out", run.left_out);
    json_end_object(w);
}

/* Nothing is freed: the process ends. */
static int run_all(void *self, struct bytes_buffer *out)
{
    const struct trial *trial = self;
    struct text_builder answer = { 0 };
    struct json_writer w = json_writer_of(&answer);
    limit_copy(trial->asked->seconds);
    if (trial->asked->instead != NULL) {
        trial->asked->instead(trial->arg, out);
        return 0;
    }
    json_begin_object(&w);
    json_put_key(&w, "after");
    run_program(trial, trial->asked->source, &w);
    json_put_key(&w, "before");
    if (trial->asked->former.length > 0) run_program(trial, trial->asked->former, &w);
    else json_put_null(&w);
    json_end_object(&w);
    bytes_buffer_append(out, answer.data, answer.length);
    return 0;
}

/* ---- beside the loop, and back ---------------------------------------------------------------------------------------------- */
static void on_work(uv_work_t *work)
{
    struct trial *trial = container_of(work, struct trial, work);
    if (process_copy_finish(&trial->copy, &trial->answer) != 0) trial->answer = (struct bytes_buffer){ 0 };
}

static void on_worked(uv_work_t *work, int status)
{
    struct trial *trial = container_of(work, struct trial, work);
    (void)status;
    is_under_way = false;
    trial->done(trial->arg, text_slice((const char *)trial->answer.data, trial->answer.length));
    bytes_buffer_free(&trial->answer);
    free(trial);
}

int trial_run(uv_loop_t *loop, const struct control *control, const struct backend_trial *asked, void (*done)(void *arg, struct text answer), void *arg)
{
    if (is_under_way) return ERR_BUSY;
    struct trial *trial = mem_zalloc(sizeof *trial);
    *trial = (struct trial){ .control = control, .asked = asked, .now_ms = clock_wall_ms(), .done = done, .arg = arg };
    if (process_copy_begin(&trial->copy, run_all, trial) != 0) {
        free(trial);
        return ERR_FULL;
    }
    is_under_way = true;
    INVARIANT(uv_queue_work(loop, &trial->work, on_work, on_worked) == 0);
    return 0;
}
