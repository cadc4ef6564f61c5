/* Decides whether a pipeline gets one shard per partition. */
#include "coordinator/api/default_shards.h"

#include "common/catalog/shard.h"
#include "common/vpl/program/program_key.h"

static bool is_division_open(const struct spec_pipeline *pipeline)
{
    return pipeline->shards.count == 0 && pipeline->partition_shards == 0 && pipeline->replicas == 1 &&
           pipeline->partition_key == NULL;
}

void default_shards_inherit(struct spec *spec, const struct group *group)
{
    for (uint32_t i = 0; group != NULL && i < spec->pipelines.count; i++) {
        struct spec_pipeline *pipeline = &spec->pipelines.items[i];
        const struct spec_pipeline *stored = spec_pipeline_find(group->spec, text_of(pipeline->name));
        if (stored != NULL && is_division_open(pipeline)) spec_set_partition_shards(pipeline, stored->partition_shards);
    }
}

static bool is_divisible(const struct spec_pipeline *pipeline, struct vpl_options options)
{
    OWNED(diag_list) ignored = {0};
    OWNED(text_builder) shard = {0};
    struct program *program = NULL;
    shard_append_partitions(&shard, (struct shard_partitions){.count = 2});
    options.shards = &shard.data;
    options.shards_count = 1;
    int rc = vpl_compile(&program, text_of(pipeline->source), &options, &ignored);
    program_free(program);
    return rc == 0;
}

const char *default_shards_probe(struct arena *arena, const struct spec_pipeline *pipeline,
                                 const struct program *program, struct vpl_options options)
{
    OWNED(text_builder) body = {0};
    struct json_writer w = json_writer_of(&body);
    const struct program_from *from = program_first_event_source(program);
    if (from == NULL || !is_division_open(pipeline)) return "";
    const struct program_connector *connector = &program->connectors[from->connector];
    if (!program_connector_has(connector, CONNECTOR_PARTITIONS) || !is_divisible(pipeline, options)) return "";
    json_begin_object(&w);
    json_field_text(&w, "partitions_of", from->topic);
    json_field_object(&w, "connector");
    json_field_text(&w, "connector_type", connector->kind);
    json_field_object(&w, "params");
    for (uint32_t i = 0; i < connector->params_count; i++)
        json_field_text(&w, arena_text(arena, connector->params[i].name).data, connector->params[i].value);
    json_end_object(&w);
    json_end_object(&w);
    json_end_object(&w);
    return arena_text(arena, text_builder_view(&body)).data;
}
