/* The operators of a pipeline: where they stand in its program, which is compiled here as it is shown, and what its worker has counted at them. */
#include "common/vpl/secrets.h"
#include "coordinator/api/api_common.h"
#include "coordinator/api/inject.h"

#define COUNTS_MS 1500u                  /* the program is worth showing without them */

struct listing {
    struct json_writer *w;
    const struct json *counted;          /* the next one of the worker's, which come in the same order; NULL: no more */
    uint32_t count;
};

static void put_operator(struct listing *list, const struct program_stream *stream, const char *name, uint32_t position, struct program_span span)
{
    struct json_writer *w = list->w;
    bool is_counted = text_is(stream->name, json_text_or(list->counted, "stream", "")) && json_u64_or(list->counted, "position", 0) == position;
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

/* What stands before its chain; NULL: nothing that could keep an event back. */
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
        for (uint32_t i = 0; i < stream->operators_count; i++) put_operator(list, stream, stream->operators[i].word, i + 1, stream->operators[i].span);
    }
    json_end_array(list->w);
    json_field_u64(list->w, "operators_total", list->count);
}

struct asked {
    uint32_t version;                    /* that ran then: counts of another program would stand at the wrong places */
    uint32_t shown_version;
    struct text source;
    struct program *program;             /* NULL: it does not compile, */
    struct diag_list why;                /* because of this */
};

static void asked_free(void *state)
{
    struct asked *asked = state;
    program_free(asked->program);
    diag_list_free(&asked->why);
}

static void respond(struct request *req, const struct json *counts)
{
    static const struct program unknown;
    const struct asked *asked = req->state;
    struct listing list = { .w = request_json(req), .counted = json_first(json_get(counts, "operators")) };
    json_begin_object(list.w);
    json_field_u64(list.w, "version", asked->shown_version);
    json_field_text(list.w, "source", asked->source);
    put_operators(&list, asked->program != NULL ? asked->program : &unknown);
    json_field_array(list.w, "diagnostics");
    for (uint32_t i = 0; asked->program == NULL && i < asked->why.count; i++) json_put_diag(list.w, &asked->why.items[i], "pipeline", NULL);
    json_end_array(list.w);
    json_end_object(list.w);
    request_respond_json(req, 200);
}

static void on_counts(void *arg, const struct http_response *response)
{
    struct request *req = arg;
    const struct asked *asked = req->state;
    const struct instance *instance = api_instance(req);
    struct json *counts = NULL;
    if (instance == NULL) return;
    bool is_good = response->error == 0 && response->status == 200 && instance_version_there(instance) == asked->version;
    if (is_good && json_parse(&counts, response->body, NULL) != 0) counts = NULL;
    respond(req, counts);
    json_free(counts);
}

/* Compiled before the worker is asked: the time of a handler counts against the share of viewers, that of an answer from there does not. */
void api_pipeline_operators(struct request *req)
{
    OWNED(text_builder) source = { 0 };
    const struct instance *instance = api_instance(req);
    if (instance == NULL) return;
    struct asked *asked = request_state(req, sizeof *asked);
    struct program_view there = instance_program_there(instance);
    struct vpl_options options = compile_options(backend_control(req->backend), &req->arena);
    options.has_masks = options.was_accepted = true;
    vpl_append_shown(&source, text_of(there.pipeline->source));
    req->free_state = asked_free;
    asked->version = instance_version_there(instance);
    asked->shown_version = there.version == 0 ? instance->group->version : there.version;          /* 0: it was never assigned */
    asked->source = arena_text(&req->arena, text_builder_view(&source));
    if (vpl_compile(&asked->program, asked->source, &options, &asked->why) != 0) asked->program = NULL;
    if (inject_runner(instance) == NULL) respond(req, NULL);
    else (void)inject_look(req, instance, "metrics", COUNTS_MS, on_counts);
}
