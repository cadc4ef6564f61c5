/* Handlers that describe the flow of events: the sources and sinks of each pipeline, and the recent event rates. */
#include "common/base/clock.h"
#include "common/base/mem.h"
#include "coordinator/api/compile/compile.h"
#include "coordinator/api/handler.h"
#include "coordinator/api/compile/outline.h"

/* ---- Sources and sinks ---- */
/* Writes a source or sink, unless `seen` already contains it. */
static void put_endpoint(struct json_writer *w, struct map *seen, const struct program_connector *connector,
                         struct text topic, bool is_table_only)
{
    OWNED(text_builder) key = {0};
    text_append_format(&key, "%d %.*s %.*s", is_table_only, TEXT_ARGS(connector->name), TEXT_ARGS(topic));
    if (map_put_cstr(seen, text_builder_cstr(&key), seen) != NULL) return;
    json_begin_object(w);
    json_field_text(w, "connector", connector->name);
    json_field_bool(w, "inline", !connector->is_external);
    json_field_text(w, "topic", topic);
    if (is_table_only) json_field_bool(w, "table_only", true);
    json_end_object(w);
}

static void put_sources(struct json_writer *w, const struct program *program)
{
    struct map seen = {0};
    json_field_array(w, "sources");
    for (uint32_t s = 0; program != NULL && s < program->streams_count; s++) {
        for (uint32_t i = 0; i < program->streams[s].inputs_count; i++) {
            const struct program_input *input = &program->streams[s].inputs[i];
            if (input->kind == PROGRAM_INPUT_FROM)
                put_endpoint(w, &seen, &program->connectors[input->from.connector], input->from.topic,
                             input->from.is_table_only);
        }
    }
    json_end_array(w);
    map_free(&seen);
}

static void put_sinks(struct json_writer *w, const struct program *program)
{
    struct map seen = {0};
    json_field_array(w, "sinks");
    for (uint32_t s = 0; program != NULL && s < program->streams_count; s++) {
        for (uint32_t i = 0; i < program->streams[s].operators_count; i++) {
            const struct program_operator *op = &program->streams[s].operators[i];
            if (op->kind == OPERATOR_TO)
                put_endpoint(w, &seen, &program->connectors[op->sink.connector], op->sink.pieces[0].literal, false);
        }
    }
    json_end_array(w);
    map_free(&seen);
}

static void put_feed(struct json_writer *w, const struct spec_pipeline *pipeline)
{
    const char *setting = pipeline->declines_feed ? "none" : pipeline->feed_name;
    if (setting != NULL) json_field_cstr(w, "feed", setting);
    if (pipeline->reads.feed_id != NULL) json_field_cstr(w, "feed_id", pipeline->reads.feed_id);
}

static void put_pipelines(struct json_writer *w, const struct group *group)
{
    struct text_list outlines = compile_active_outlines(group);
    for (uint32_t i = 0; i < group->spec->pipelines.count; i++) {
        OWNED(arena) arena = {0};
        const struct program *program =
            i < outlines.count ? outline_read(&arena, text_of(outlines.items[i]), &(struct vpl_options){0}) : NULL;
        json_begin_object(w);
        json_field_cstr(w, "group", group->name);
        json_field_cstr(w, "pipeline", group->spec->pipelines.items[i].name);
        json_field_bool(w, "complete", program != NULL);
        spec_write_shards(w, &group->spec->pipelines.items[i]);
        put_feed(w, &group->spec->pipelines.items[i]);
        put_sources(w, program);
        put_sinks(w, program);
        json_end_object(w);
    }
}

/* Runs as a job, because reading every outline of a large cluster would block the event loop. */
void api_graph(struct request *req)
{
    size_t count;
    void **groups = view_sorted(&backend_control(req->backend)->groups_by_name, &count);
    struct json_writer *w = request_json(req);
    json_begin_object(w);
    json_field_array(w, "pipelines");
    for (size_t i = 0; i < count; i++) put_pipelines(w, groups[i]);
    json_end_array(w);
    json_end_object(w);
    free((void *)groups);
    request_respond_json(req, 200);
}

/* ---- Rate history ---- */
static void respond_rates(struct request *req, const char *group, const char *pipeline)
{
    rate_history_write(&req->backend->telemetry->rates, group, pipeline, clock_monotonic_ms(), request_json(req));
    request_respond_json(req, 200);
}

void api_rates(struct request *req)
{
    respond_rates(req, NULL, NULL);
}

void api_pipeline_rates(struct request *req)
{
    const struct instance *instance = api_find_instance(req);
    if (instance != NULL) respond_rates(req, instance->group->name, instance->name);
}
