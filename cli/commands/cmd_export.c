/* Implements `perun export`. The API masks all secrets, and restores them when the output is applied again. */
#include "cli/client/client.h"
#include "cli/core/variables.h"
#include "cli/core/yaml.h"
#include "common/catalog/connector_params.h"
#include "common/model/shared_files.h"
#include "common/vpl/syntax/lexer.h"
#include "common/wire/program_spec.h"

struct exporter {
    struct client *client;
    const char *only_group; /* NULL to export the whole cluster. */
    struct map names; /* The connectors that the exported groups name. */
    bool has_computed_names; /* A declaration loop may build the name of a connector. */
    struct json_writer connectors, groups;
    int exit_code;
};

static void collect_names(struct exporter *e, const char *source)
{
    struct front front = {.source = text_of(source), .options = &(struct vpl_options){0}};
    struct tokens tokens = lexer_run(&front);
    for (const struct token *t = tokens.items; t + 4 < tokens.items + tokens.count; t++) {
        bool is_clause = t->kind == TOKEN_NAME && (text_is(t->text, "from") || text_is(t->text, "to"));
        if (!is_clause || t[1].kind != TOKEN_PAREN_OPEN) continue;
        map_put(&e->names, t[2].text, e);
        e->has_computed_names |= t[3].kind == TOKEN_BRACE_OPEN;
    }
    arena_free(&front.arena);
}

static bool is_default(const struct json *field)
{
    uint64_t replicas;
    if (strcmp(json_key(field), "replicas") == 0) return json_as_u64(field, &replicas) == 0 && replicas == 1;
    bool is_collection = json_is(field, JSON_ARRAY) || json_is(field, JSON_OBJECT);
    return json_is(field, JSON_NULL) || (is_collection && json_count(field) == 0);
}

/* Writes the spec of a group or of a pipeline without its default values. */
static void put_spec(struct exporter *e, struct json_writer *w, const struct json *spec)
{
    collect_names(e, json_text_or(spec, "source", ""));
    json_begin_object(w);
    for (const struct json *field = json_first(spec); field != NULL; field = json_next(field)) {
        if (strcmp(json_key(field), "pipelines") == 0) {
            json_field_array(w, "pipelines");
            for (const struct json *p = json_first(field); p != NULL; p = json_next(p)) put_spec(e, w, p);
            json_end_array(w);
        } else if (strcmp(json_key(field), "files") == 0) {
            program_spec_put_files(w, field);
        } else if (!is_default(field)) {
            json_field_value(w, json_key(field), field);
        }
    }
    json_end_object(w);
}

/* Writes a group in the form in which it is sent, so that a large group has each file once. */
static void put_group(struct exporter *e, const struct json *spec)
{
    OWNED(text_builder) plain = {0}, fitted = {0}, ignored = {0};
    struct json *parsed = NULL;
    put_spec(e, &(struct json_writer){.out = &plain}, spec);
    INVARIANT(json_parse_trusted(&parsed, text_builder_view(&plain)) == 0);
    (void)shared_files_fit(&fitted, parsed, &ignored);
    json_put_raw(&e->groups, text_builder_view(&fitted));
    json_free(parsed);
}

static int export_group(struct exporter *e, const char *name)
{
    OWNED(client_response) group = {0}, version = {0};
    int exit_code = client_get_group(e->client, name, &group, &version);
    if (exit_code != EXIT_OK) return exit_code;
    if (version.status != 200) {
        client_print_error(e->client, version.status == 0 ? &group : &version, NULL);
        return EXIT_FAILED;
    }
    const struct json *spec = json_get(version.json, "spec");
    map_put_cstr(&e->names, json_text_or(json_get(spec, "dead_letter"), "connector", ""), e);
    put_group(e, spec);
    return EXIT_OK;
}

static void on_group(void *arg, const struct json *group)
{
    struct exporter *e = arg;
    if (e->exit_code == EXIT_OK) e->exit_code = export_group(e, json_text_or(group, "name", ""));
}

static void on_connector(void *arg, const struct json *connector)
{
    struct exporter *e = arg;
    if (e->only_group == NULL || e->has_computed_names ||
        map_get_cstr(&e->names, json_text_or(connector, "name", "")) != NULL)
        variables_put_escaped(&e->connectors, connector);
}

static void print_manifest(const struct exporter *e)
{
    OWNED(text_builder) out = {0};
    struct json *manifest = NULL;
    text_append_format(&out, "{\"connectors\":[%s],\"groups\":[%s]}\n", text_builder_cstr(e->connectors.out),
                       text_builder_cstr(e->groups.out));
    if (!client_is_json_output(e->client) && json_parse_trusted(&manifest, text_builder_view(&out)) == 0) {
        text_builder_clear(&out);
        document_append_yaml(&out, manifest);
        json_free(manifest);
    }
    fputs(text_builder_cstr(&out), stdout);
    command_flush();
    if (strstr(text_builder_cstr(&out), CONNECTOR_MASK) != NULL)
        fputs("perun: secrets appear as " CONNECTOR_MASK ". Applying the file to this cluster keeps them. "
              "For another cluster, enter them again\n",
              stderr);
}

static int execute(struct client *client, char *const *arguments)
{
    OWNED(text_builder) connectors = {0}, groups = {0};
    struct exporter e = {.client = client,
                         .only_group = arguments[0],
                         .connectors = json_writer_of(&connectors),
                         .groups = json_writer_of(&groups)};
    int exit_code = e.only_group != NULL ? export_group(&e, e.only_group)
                                         : client_each(client, "/pipeline-groups", "pipeline_groups", on_group, &e);
    if (exit_code == EXIT_OK) exit_code = e.exit_code;
    if (exit_code == EXIT_OK) exit_code = client_each(client, "/connectors", "connectors", on_connector, &e);
    if (exit_code == EXIT_OK) print_manifest(&e);
    map_free(&e.names);
    return exit_code;
}

int cmd_export(int argc, char **argv)
{
    static const struct client_command command = {.name = "export",
                                                  .subject = SUBJECT_GROUP,
                                                  .arguments_count = 1,
                                                  .optional_count = 1,
                                                  .usage = "expected at most one group",
                                                  .execute = execute};
    return client_run(&command, &(struct client_options){0}, argc, argv);
}
