/* Handlers that list and read pipelines and, on a standalone worker, create, reload and delete them. */

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/vpl/program/program.h"
#include "common/vpl/syntax/secrets.h"
#include "worker/api/call.h"
#include "common/base/tzdata.h"

#define WAIT_RUNNING_MS 5000u

static void put_pipeline(struct json_writer *w, const struct host_view *p)
{
    uint64_t now_ms = clock_wall_ms();
    OWNED(text_builder) redacted = {0};
    json_begin_object(w);
    json_field_cstr(w, "id", p->pipeline_id);
    json_field_cstr(w, "name", p->name);
    json_field_cstr(w, "status", run_state_name(p->state));
    vpl_append_masked(&redacted, p->source);
    json_field_text(w, "source", text_builder_view(&redacted));
    json_field_u64(w, "uptime_secs", now_ms > p->started_wall_ms ? (now_ms - p->started_wall_ms) / 1000 : 0);
    json_field_cstr(w, "group", p->group);
    json_field_u64(w, "epoch", p->epoch);
    json_field_cstr(w, "error", p->error);
    json_field_backlogs(w, p->backlogs, p->backlogs_count);
    json_end_object(w);
}

/* ---- List and get ---- */
struct listing {
    struct json_writer *writer;
    struct api_page page;
    uint64_t total;
};
static void on_listed(void *arg, const struct host_view *pipeline)
{
    struct listing *listing = arg;
    if (pipeline->state == RUN_STOPPED) return;
    if (api_page_includes(&listing->page, listing->total++, listing->writer->out->length))
        put_pipeline(listing->writer, pipeline);
}
void worker_api_pipelines_list(struct call *call)
{
    struct listing listing = {.writer = call_json(call)};
    const char *why;
    if (api_page_parse(call->http, &listing.page, &why) != 0) {
        call_fail(call, 400, "invalid_parameter", "%s", why);
        return;
    }
    json_begin_object(listing.writer);
    json_field_array(listing.writer, "pipelines");
    host_each(call->api->backend.host, on_listed, &listing);
    json_end_array(listing.writer);
    api_page_write(listing.writer, listing.page, listing.total);
    json_end_object(listing.writer);
    call_respond_json(call, 200);
}
void worker_api_pipeline_get(struct call *call)
{
    struct host_view pipeline;
    struct json_writer *w = call_json(call);
    if (!call_pipeline(call, &pipeline)) return;
    put_pipeline(w, &pipeline);
    call_respond_json(call, 200);
}

/* ---- Create, reload and delete (standalone only) ---- */
/* Responds with 422 and returns false if the program does not compile. */
static bool source_compiles(struct call *call, const struct definition *definition)
{
    OWNED(diag_list) diagnostics = {0};
    struct program *program = NULL;
    int rc = vpl_compile(&program, text_of(definition->source),
                         &(struct vpl_options){.mode = VPL_DEPLOY, .zones = &tzdata, .bundle = definition->files},
                         &diagnostics);
    program_free(program);
    if (rc != 0) {
        OWNED(text_builder) extra = {0};
        struct json_writer w = json_writer_of(&extra);
        text_append_cstr(&extra, ",\"diagnostics\":");
        json_begin_array(&w);
        for (uint32_t i = 0; i < diagnostics.count; i++) json_put_diag(&w, &diagnostics.items[i], "", NULL);
        json_end_array(&w);
        call_fail_extra(call, 422, "invalid_vpl", text_builder_cstr(&extra), "the program does not compile");
    }
    return rc == 0;
}
/* Reads and validates the definition in the request. On failure, sends an error response and returns false. */
static bool call_definition(struct call *call, struct definition *out)
{
    OWNED(text_builder) why = {0};
    int rc = definition_read(out, call->body, &why);
    if (rc == ERR_TYPE) call_fail(call, 400, "invalid_request", "%s", text_builder_cstr(&why));
    if (rc == ERR_INVALID) call_fail(call, 422, "invalid_spec", "%s", text_builder_cstr(&why));
    return rc == 0 && source_compiles(call, out);
}
static void respond_started(struct call *call, const struct host_view *pipeline, bool is_reload)
{
    struct json_writer *w = call_json(call);
    json_begin_object(w);
    if (is_reload) {
        json_field_bool(w, "reloaded", true);
    } else {
        json_field_cstr(w, "id", pipeline->pipeline_id);
        json_field_cstr(w, "name", pipeline->name);
        json_field_cstr(w, "status", run_state_name(pipeline->state));
    }
    json_end_object(w);
    call_respond_json(call, call->wait_status);
}
/* Responds once the pipeline has left the starting state or the wait has timed out. */
static void on_started_state(struct call *call, bool is_timed_out)
{
    struct host_view pipeline;
    if (!call_pipeline(call, &pipeline)) return;
    if (!is_timed_out && pipeline.state == RUN_STARTING) return;
    respond_started(call, &pipeline, call->wait_status == 200);
}
static void on_wait_timeout(void *arg)
{
    struct call *call = arg;
    call->on_state(call, true);
}
static void call_start(struct call *call, const char *id, const char *name, struct definition *definition,
                       unsigned status)
{
    char new_id[37] = "";
    int rc = call->api->backend.start(call->api->backend.self, id, name, definition, new_id);
    if (rc == ERR_FULL) {
        call_fail(call, 503, "overloaded",
                  "the worker has reached its pipeline limit; delete a pipeline or raise --max-pipelines");
        return;
    }
    if (rc != 0) {
        call_fail(call, 404, "pipeline_not_found", "no pipeline with id %s on this worker", id == NULL ? "-" : id);
        return;
    }
    if (call->id == NULL) call->id = mem_strdup(new_id);
    if (status == 201) {
        struct text_builder location = {0};
        text_append_format(&location, "/api/v1/pipelines/%s", call->id);
        call->location = text_builder_take(&location);
        api_headers_add(&call->headers, "location", call->location);
    }
    call->wait_status = status;
    call->on_state = on_started_state;
    call->timer = net_timer_start(call->api->loop, WAIT_RUNNING_MS, 0, on_wait_timeout, call);
    on_started_state(call, false);
}
struct name_search {
    struct text name;
    struct host_view found; /* found.pipeline_id is NULL if no pipeline matches. */
};
static void on_name_search(void *arg, const struct host_view *pipeline)
{
    struct name_search *search = arg;
    if (pipeline->state != RUN_STOPPED && text_is(search->name, pipeline->name)) search->found = *pipeline;
}
void worker_api_pipelines_create(struct call *call)
{
    struct name_search search = {0};
    OWNED(definition) definition = {0};
    if (json_as_text(json_get(call->body, "name"), &search.name) != 0) {
        call_fail(call, 400, "invalid_request", "name must be a string");
        return;
    }
    if (!text_is_name(search.name, LIMIT_NAME_BYTES_MAX)) {
        call_fail(call, 422, "invalid_spec", "name must match [A-Za-z0-9][A-Za-z0-9_.-]{0,127}");
        return;
    }
    if (!call_definition(call, &definition)) return;
    host_each(call->api->backend.host, on_name_search, &search);
    if (search.found.pipeline_id == NULL) {
        call_start(call, NULL, search.name.data, &definition, 201);
    } else if (call->api->backend.has_definition(call->api->backend.self, search.found.pipeline_id, &definition)) {
        call->wait_status = 200;
        respond_started(call, &search.found, false);
    } else {
        call_fail(call, 409, "pipeline_exists", "a pipeline named %s already exists with a different definition",
                  search.found.name);
    }
}
void worker_api_pipeline_reload(struct call *call)
{
    struct host_view pipeline;
    OWNED(definition) definition = {0};
    if (!call_pipeline(call, &pipeline) || !call_definition(call, &definition)) return;
    char *name = mem_strdup(pipeline.name);
    call_start(call, call->id, name, &definition, 200);
    free(name);
}
void worker_api_pipeline_delete(struct call *call)
{
    struct host_view pipeline;
    if (!call_pipeline(call, &pipeline)) return;
    (void)call->api->backend.stop(call->api->backend.self, call->id);
    call_respond(call, 200, API_JSON, TEXT("{\"deleted\":true}"));
}
