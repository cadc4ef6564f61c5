/* Lists the operators of a pipeline with their source positions and event counts. The positions come from compiling the
 * program with its secrets masked, so they match the source in the response. The counts come from the worker. */
#include "common/vpl/syntax/secrets.h"
#include "coordinator/api/compile/compile.h"
#include "coordinator/api/handler.h"
#include "coordinator/api/worker_calls/inject.h"

#define COUNTS_TIMEOUT_MS 1500u /* After this timeout, the operators are listed without counts. */

struct listing {
    struct json_writer *w;
    /* The next entry in the worker's operator list, which is also in program order. NULL at the end. */
    const struct json *counted;
    uint32_t count;
};

static void put_operator(struct listing *list, const struct program_stream *stream, const char *name, uint32_t position,
                         struct program_span span)
{
    struct json_writer *w = list->w;
    bool is_counted = text_is(stream->name, json_text_or(list->counted, "stream", "")) &&
                      json_u64_or(list->counted, "position", 0) == position;
    const struct json *counted = is_counted ? list->counted : NULL;
    if (is_counted) list->counted = json_next(counted);
    if (list->count++ >= LIMIT_OPERATORS_SHOWN_MAX) return;
    json_begin_object(w);
    json_field_u64(w, "id", list->count - 1);
    json_field_text(w, "stream", stream->name);
    json_field_cstr(w, "name", name);
    json_field_u64(w, "position", position);
    json_field_u64(w, "line", span.line);
    json_field_u64(w, "column", span.column);
    json_field_u64(w, "end_line", span.end_line);
    json_field_u64(w, "end_column", span.end_column);
    json_field_value(w, "in", json_get(counted, "events_in"));
    json_field_value(w, "out", json_get(counted, "events_out"));
    json_end_object(w);
}

/* Returns the name of the stage that precedes the stream's operators, or NULL if there is no stage that could drop
 * events. */
static const char *head_of(const struct program_stream *stream)
{
    for (uint32_t i = 0; i < stream->inputs_count; i++) {
        if (stream->inputs[i].kind == PROGRAM_INPUT_FROM) return "from";
        if (stream->inputs[i].code.count > 0) return "merge";
    }
    return NULL;
}

static void put_operators(struct listing *list, const struct program *program)
{
    json_field_array(list->w, "operators");
    for (uint32_t s = 0; s < program->streams_count; s++) {
        const struct program_stream *stream = &program->streams[s];
        if (head_of(stream) != NULL) put_operator(list, stream, head_of(stream), 0, stream->head);
        for (uint32_t i = 0; i < stream->operators_count; i++)
            put_operator(list, stream, stream->operators[i].display_name, i + 1, stream->operators[i].span);
    }
    json_end_array(list->w);
    json_field_u64(list->w, "operators_total", list->count);
}

struct counts {
    uint32_t version; /* The program version that the worker ran when the counts were requested. */
    struct text json; /* The worker's response, or empty if there was none. */
};

static void put_program(struct listing *list, struct text source, const struct vpl_options *options)
{
    static const struct program unknown;
    OWNED(diag_list) why = {0};
    struct program *program = NULL;
    bool is_valid = vpl_compile(&program, source, options, &why) == 0;
    json_field_text(list->w, "source", source);
    put_operators(list, is_valid ? program : &unknown);
    json_field_array(list->w, "diagnostics");
    for (uint32_t i = 0; !is_valid && i < why.count; i++) json_put_diag(list->w, &why.items[i], "pipeline", NULL);
    json_end_array(list->w);
    program_free(program);
}

static void respond_in_sandbox(struct request *req)
{
    OWNED(text_builder) source = {0};
    const struct counts *counts = req->state;
    const struct instance *instance = api_find_instance(req);
    struct json *parsed = NULL;
    if (instance == NULL) return;
    bool has_counts = counts->json.length > 0 && instance_running_version(instance) == counts->version;
    if (has_counts && json_parse(&parsed, counts->json, NULL) != 0) parsed = NULL;
    struct program_view deployed = instance_running_program(instance);
    struct vpl_options options = compile_options(backend_control(req->backend), &req->arena);
    options.has_masks = options.was_accepted = true;
    options.bundle = spec_bundle(&deployed.pipeline->files, &req->arena);
    vpl_append_masked(&source, text_of(deployed.pipeline->source));
    struct listing list = {.w = request_json(req), .counted = json_first(json_get(parsed, "operators"))};
    json_begin_object(list.w);
    /* The version is 0 if the pipeline was never assigned. */
    json_field_u64(list.w, "version", deployed.version == 0 ? instance->group->version : deployed.version);
    put_program(&list, text_builder_view(&source), &options);
    json_end_object(list.w);
    json_free(parsed);
    request_respond_json(req, 200);
}

static void on_counts(void *arg, const struct http_response *response)
{
    struct request *req = arg;
    struct counts *counts = req->state;
    if (response->error == 0 && response->status == 200) counts->json = arena_text(&req->arena, response->body);
    job_start(req, JOB_COMPILE, respond_in_sandbox, NULL);
}

void api_pipeline_operators(struct request *req)
{
    const struct instance *instance = api_find_instance(req);
    if (instance == NULL) return;
    struct counts *counts = request_state(req, sizeof *counts);
    counts->version = instance_running_version(instance);
    if (inject_runner(instance) == NULL)
        job_start(req, JOB_COMPILE, respond_in_sandbox, NULL);
    else
        (void)inject_get(req, instance, "metrics", COUNTS_TIMEOUT_MS, on_counts);
}
