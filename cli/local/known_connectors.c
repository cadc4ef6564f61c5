/* Converts connector definitions from JSON to the form that the compiler uses. */
#include "cli/local/known_connectors.h"

#include <sys/stat.h>
#include <unistd.h>

#include "cli/client/client.h"
#include "cli/client/discovery.h"
#include "cli/client/folders.h"
#include "cli/core/input.h"
#include "cli/core/variables.h"
#include "cli/core/yaml.h"
#include "common/base/mem.h"
#include "common/catalog/broker_traits.h"
#include "coordinator/node.h"

static struct text text_of_value(struct arena *arena, const struct json *value)
{
    OWNED(text_builder) out = {0};
    struct json_writer w = json_writer_of(&out);
    struct text plain;
    if (json_as_text(value, &plain) == 0)
        text_append(&out, plain);
    else
        json_put_value(&w, value);
    return arena_text(arena, text_builder_view(&out));
}

static void add_connector(void *arg, const struct json *item)
{
    struct known_connectors *known = arg;
    const struct json *params = json_get(item, "params");
    struct program_param *copies = arena_alloc(&known->arena, (json_count(params) + 1) * sizeof *copies);
    struct vpl_connector connector = {.name = arena_text(&known->arena, text_of(json_text_or(item, "name", ""))),
                                      .kind =
                                          arena_text(&known->arena, text_of(json_text_or(item, "connector_type", ""))),
                                      .params = copies};
    for (const struct json *param = json_first(params); param != NULL; param = json_next(param))
        copies[connector.params_count++] = (struct program_param){
            .name = arena_text(&known->arena, text_of(json_key(param))), .value = text_of_value(&known->arena, param)};
    known->items = mem_realloc_array(known->items, known->count + 1, sizeof *known->items);
    known->items[known->count++] = connector;
    broker_list_add(&known->brokers, connector.name, broker_traits_read(json_get(item, "broker")));
}

/* Adds the connectors in one document. Other content is ignored, because a spec file may also contain groups. */
static int add_document(void *arg, const struct json *root)
{
    struct known_connectors *known = arg;
    const struct json *connectors = json_get(root, "connectors");
    known->has_list |= json_is(connectors, JSON_ARRAY);
    for (const struct json *item = json_is(connectors, JSON_ARRAY) ? json_first(connectors) : NULL; item != NULL;
         item = json_next(item))
        add_connector(known, item);
    return 0;
}

static int add_file(struct known_connectors *known, const char *path, struct text source)
{
    OWNED(text_builder) why = {0};
    if (variables_each_document(source, path, add_document, known, &why) == 0) return EXIT_OK;
    fprintf(stderr, "perun: %s\n", text_builder_cstr(&why));
    return EXIT_FAILED;
}

static bool is_folder(const char *path)
{
    struct stat info;
    return stat(path, &info) == 0 && S_ISDIR(info.st_mode);
}

/* Returns false for the files that cannot define connectors, such as the data of lookup tables. */
static bool read_spec_file(const char *path, struct text_builder *source)
{
    OWNED(text_builder) ignored = {0};
    return file_load(path, INPUT_BYTES_MAX, source, &ignored) == 0 && documents_may_contain(source, "connector_type");
}

struct folder_check {
    const char *path; /* The current file. */
    size_t invalid;
};

static int check_document(void *arg, const struct json *root)
{
    struct folder_check *check = arg;
    const struct json *connectors = json_get(root, "connectors");
    for (const struct json *item = json_is(connectors, JSON_ARRAY) ? json_first(connectors) : NULL; item != NULL;
         item = json_next(item)) {
        OWNED(text_builder) why = {0};
        if (coordinator_check_connector(item, &why) == 0) continue;
        fprintf(stderr, "perun: %s: connector %s: %s\n", check->path, json_text_or(item, "name", "without a name"),
                text_builder_cstr(&why));
        check->invalid++;
    }
    return 0;
}

size_t known_connectors_check(const char *folder)
{
    OWNED(option_list) paths = {0};
    struct folder_check check = {0};
    if (!is_folder(folder) || folders_list_specs(folder, &paths) != 0) return 0;
    for (size_t i = 0; i < paths.count; i++) {
        OWNED(text_builder) source = {0}, why = {0};
        check.path = paths.items[i];
        if (read_spec_file(check.path, &source) &&
            variables_each_document(text_builder_view(&source), check.path, check_document, &check, &why) != 0)
            fprintf(stderr, "perun: warning: the connectors are not checked: %s\n", text_builder_cstr(&why));
    }
    return check.invalid;
}

static int load_from_folder(struct known_connectors *known, const char *folder)
{
    OWNED(option_list) paths = {0};
    int exit_code = folders_list_specs(folder, &paths) == 0 ? EXIT_OK : EXIT_FAILED;
    for (size_t i = 0; i < paths.count && exit_code == EXIT_OK; i++) {
        OWNED(text_builder) source = {0};
        if (read_spec_file(paths.items[i], &source))
            exit_code = add_file(known, paths.items[i], text_builder_view(&source));
    }
    return exit_code;
}

/* The other files may be unrelated to the program, so their errors are only warnings. */
static void load_from_neighbours(struct known_connectors *known, const char *program)
{
    OWNED(option_list) paths = {0};
    if (access(program, F_OK) != 0 || folders_list_specs(program, &paths) != 0) return;
    for (size_t i = 0; i < paths.count; i++) {
        OWNED(text_builder) source = {0}, why = {0};
        if (read_spec_file(paths.items[i], &source) &&
            variables_each_document(text_builder_view(&source), paths.items[i], add_document, known, &why) != 0)
            fprintf(stderr, "perun: warning: the connectors are not read: %s\n", text_builder_cstr(&why));
    }
}

static int load_from_path(struct known_connectors *known, const char *path)
{
    OWNED(text_builder) source = {0};
    if (is_folder(path)) return load_from_folder(known, path);
    if (input_read_bytes(path, INPUT_BYTES_MAX, &source) != 0 ||
        add_file(known, path, text_builder_view(&source)) != EXIT_OK)
        return EXIT_FAILED;
    if (known->has_list) return EXIT_OK;
    fprintf(stderr, "perun: %s: expected {\"connectors\":[...]}, as written by `perun get connectors -o json`\n", path);
    return EXIT_FAILED;
}

int known_connectors_fetch(struct known_connectors *out, struct client *client)
{
    return client_each(client, "/connectors?brokers=true", "connectors", add_connector, out);
}

struct client_options known_connectors_client_options(const struct known_connectors_options *options)
{
    return (struct client_options){.servers = options->servers,
                                   .api_key = options->api_key,
                                   .tls_ca_cert = options->tls_ca_cert,
                                   .tls_client_cert = options->tls_client_cert,
                                   .tls_client_key = options->tls_client_key,
                                   .output = "table",
                                   .timeout = options->timeout};
}

static int load_from_cluster(struct known_connectors *known, const struct known_connectors_options *options)
{
    struct client_options connection = known_connectors_client_options(options);
    struct client client;
    discovery_fill(&connection);
    int exit_code = client_open(&client, &connection);
    if (exit_code != EXIT_OK) return exit_code;
    exit_code = known_connectors_fetch(known, &client);
    /* Ignore staleness, because a stale connector list is good enough to check a program. */
    (void)client_close(&client, exit_code);
    return exit_code;
}

int known_connectors_load(struct known_connectors *out, const struct known_connectors_options *options,
                          struct vpl_options *vpl)
{
    int exit_code = EXIT_OK;
    *out = (struct known_connectors){0};
    if (options->file != NULL) exit_code = load_from_path(out, options->file);
    if (options->file == NULL && options->servers.count == 0 && options->checked != NULL) {
        if (is_folder(options->checked))
            exit_code = load_from_folder(out, options->checked);
        else
            load_from_neighbours(out, options->checked);
    }
    if (exit_code == EXIT_OK && options->servers.count > 0) exit_code = load_from_cluster(out, options);
    vpl->connectors = out->items;
    vpl->connectors_count = out->count;
    vpl->has_all_connectors = options->file != NULL || options->servers.count > 0;
    return exit_code;
}

void known_connectors_free(struct known_connectors *known)
{
    free(known->items);
    text_builder_free(&known->brokers);
    arena_free(&known->arena);
}
