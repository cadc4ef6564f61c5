/* Finds a pipeline's placement, and reads the program from that version of its group. */
#include "cli/local/deployed_program.h"

#include <inttypes.h>

#include "cli/client/spec_file.h"
#include "cli/client/table_files.h"

/* The name "px" also selects the first placement of a pipeline with replicas or shards, such as "px#0". */
static const struct json *find_placement(const struct json *group, const char *pipeline)
{
    struct text name, replica;
    for (const struct json *p = json_first(json_get(group, "placements")); p != NULL; p = json_next(p)) {
        const char *whole = json_text_or(p, "pipeline_name", "");
        (void)text_cut(text_of(whole), '#', &name, &replica);
        if (strcmp(whole, pipeline) == 0 || text_is(name, pipeline)) return p;
    }
    return NULL;
}

static int fetch_placement(struct client *client, const char *group, const char *pipeline, struct client_response *out)
{
    OWNED(client_response) listing = {0};
    OWNED(text_builder) path = {0};
    int exit_code = client_get_object(client, "/pipeline-groups/", group, "", &listing);
    if (exit_code != EXIT_OK) return exit_code;
    client_append_pipeline(&path, group,
                           json_text_or(find_placement(listing.json, pipeline), "pipeline_name", pipeline));
    return client_call_checked(client, HTTP_GET, text_builder_cstr(&path), NULL, out);
}

static void describe(struct deployed_program *out, const char *pipeline, const char *shard)
{
    struct text name, replica;
    uint64_t number = 0;
    bool is_replica = text_cut(text_of(pipeline), '#', &name, &replica);
    const struct json *spec = spec_find_pipeline(json_get(out->version.json, "spec"), name);
    if (is_replica && text_parse_u64(replica, UINT32_MAX, &number) == 0) {
        out->replica = (uint32_t)number;
        out->replicas = (uint32_t)json_u64_or(spec, "replicas", 1);
    }
    out->partition_key = json_text_or(spec, "partition_key", NULL);
    out->source = json_text_or(spec, "source", NULL);
    out->state_budget = json_text_or(json_get(spec, "state"), "budget", NULL);
    out->vpl = (struct vpl_options){
        .bundle = table_files_of(json_get(spec, "files"), &out->arena),
        .own_shard = is_replica && shard != NULL ? arena_text(&out->arena, text_of(shard)).data : NULL,
        .partition_key = out->partition_key,
        .connectors = out->known.items,
        .connectors_count = out->known.count,
        .has_all_connectors = true,
        .was_accepted = true};
}

int deployed_program_fetch(struct deployed_program *out, struct client *client, const char *group, const char *pipeline)
{
    OWNED(client_response) placement = {0};
    OWNED(text_builder) path = {0};
    int exit_code = fetch_placement(client, group, pipeline, &placement);
    if (exit_code != EXIT_OK) return exit_code;
    text_append_cstr(&path, "/pipeline-groups/");
    client_append_segment(&path, group);
    text_append_format(&path, "/history?version=%" PRIu64, json_u64_or(placement.json, "version", 0));
    exit_code = client_call_checked(client, HTTP_GET, text_builder_cstr(&path), NULL, &out->version);
    if (exit_code == EXIT_OK) exit_code = known_connectors_fetch(&out->known, client);
    if (exit_code != EXIT_OK) return exit_code;
    describe(out, pipeline, json_text_or(placement.json, "shard", NULL));
    if (out->source != NULL) return EXIT_OK;
    fprintf(client->errors, "perun: cannot read the program of %s/%s\n", group, pipeline);
    return EXIT_FAILED;
}

int deployed_program_list_replicas(struct option_list *out, struct client *client, const char *group,
                                   const char *pipeline)
{
    OWNED(client_response) listing = {0};
    int exit_code = client_get_object(client, "/pipeline-groups/", group, "", &listing);
    for (const struct json *p = json_first(json_get(listing.json, "placements")); p != NULL; p = json_next(p)) {
        struct text whole = text_of(json_text_or(p, "pipeline_name", "")), name, replica;
        if (text_cut(whole, '#', &name, &replica) && text_is(name, pipeline)) option_list_add(out, whole);
    }
    return exit_code;
}

void deployed_program_free(struct deployed_program *program)
{
    client_response_free(&program->version);
    known_connectors_free(&program->known);
    arena_free(&program->arena);
}
