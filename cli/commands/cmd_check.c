/* Implements `perun check`, which compiles programs and prints their diagnostics and delivery guarantees. */
#include <stdio.h>
#include <stdlib.h>

#include "cli/client/folders.h"
#include "cli/client/rules.h"
#include "cli/core/commands.h"
#include "cli/core/input.h"
#include "cli/local/known_connectors.h"
#include "cli/local/program_file.h"
#include "common/base/limits.h"
#include "common/catalog/shard.h"
#include "common/json/value.h"
#include "common/vpl/program/guarantee.h"

#define NO_PATHS "expected a .vpl file, a folder, or - for standard input"

struct check_options {
    char *output;
    char *use;
    uint64_t replicas;
    char *partition_key;
    char *shards;
    struct known_connectors_options known;
};
static const struct option option_rows[] = {
    OPTION_ROW(struct check_options, output, "output|o", TEXT, "text", "output format: text or json")
        OPTION_ROW(struct check_options, use, "for", TEXT, "any",
                   "intended use to check the program for: any, run, simulate or deploy")
            OPTION_ROW(struct check_options, replicas, "replicas", U64, "1",
                       "number of replicas that the program will run with")
                OPTION_ROW(struct check_options, partition_key, "partition-key", TEXT, NULL,
                           "event field used to partition events among the replicas")
                    OPTION_ROW(struct check_options, shards, "shards", TEXT, NULL,
                               "shards that the program will run with: comma-separated topic filters, or a number")
#define X(field, names, kind, fallback, help) OPTION_ROW(struct check_options, field, names, kind, fallback, help)
#include "cli/local/known_connectors.def"
#undef X
};

static bool parse_mode(const char *use, enum vpl_mode *out)
{
    static const struct {
        const char *name;
        enum vpl_mode mode;
    } uses[] = {{"any", VPL_CHECK}, {"run", VPL_RUN}, {"simulate", VPL_SIMULATE}, {"deploy", VPL_DEPLOY}};
    for (size_t i = 0; i < ARRAY_COUNT(uses); i++) {
        if (strcmp(use, uses[i].name) != 0) continue;
        *out = uses[i].mode;
        return true;
    }
    return false;
}

/* Describes each end of a path by its connector and topic. */
static void describe_ends(const struct program *program, const struct guarantee_path *path, struct text_builder *source,
                          struct text_builder *sink)
{
    if (path->source == NULL)
        text_append_cstr(source, "timer");
    else
        text_append_format(source, "%.*s:%.*s", TEXT_ARGS(program->connectors[path->source->connector].name),
                           TEXT_ARGS(path->source->topic));
    text_append(sink, program->connectors[path->sink->connector].name);
    for (uint32_t i = 0; i < path->sink->pieces_count; i++) {
        const struct program_piece *piece = &path->sink->pieces[i];
        if (i == 0) text_append_cstr(sink, ":");
        text_append(sink, piece->code.count > 0 ? TEXT("${...}") : piece->literal);
    }
}

static void put_paths(struct json_writer *w, const struct program *program, const struct guarantee_paths *paths)
{
    json_field_array(w, "paths");
    for (const struct guarantee_path *path = paths->items; path < paths->items + paths->count; path++) {
        OWNED(text_builder) source = {0}, sink = {0};
        describe_ends(program, path, &source, &sink);
        json_begin_object(w);
        json_field_text(w, "source", text_builder_view(&source));
        json_field_text(w, "stream", path->stream->name);
        json_field_text(w, "sink", text_builder_view(&sink));
        json_field_cstr(w, "guarantee", guarantee_name(path->guarantee.level));
        json_field_cstr(w, "reason", path->guarantee.reason);
        if (path->exception != NULL) json_field_cstr(w, "exception", path->exception);
        if (path->unverified != NULL) json_field_text(w, "not_verified", path->unverified->name);
        json_end_object(w);
    }
    json_end_array(w);
    json_field_bool(w, "paths_truncated", paths->is_truncated);
}

static void print_paths(const struct program *program, const struct guarantee_paths *paths)
{
    if (paths->count > 0) puts("Delivery through a worker crash, if devices publish with QoS 1 or 2:");
    for (const struct guarantee_path *path = paths->items; path < paths->items + paths->count; path++) {
        OWNED(text_builder) source = {0}, sink = {0};
        describe_ends(program, path, &source, &sink);
        printf("  %s -> %.*s -> %s: %s", text_builder_cstr(&source), TEXT_ARGS(path->stream->name),
               text_builder_cstr(&sink), guarantee_name(path->guarantee.level));
        if (path->guarantee.reason != NULL) printf(" (%s)", path->guarantee.reason);
        if (path->exception != NULL) printf(", %s", path->exception);
        if (path->unverified != NULL)
            printf(path->unverified->is_external
                       ? ", not verified (run: perun probe %.*s)"
                       : ", not verified (only a saved connector can be probed, and the program declares %.*s)",
                   TEXT_ARGS(path->unverified->name));
        putchar('\n');
    }
    if (paths->is_truncated) puts("  The program is too large to list all its paths.");
}

static void print_json(const struct program_file *file, const struct guarantee_paths *paths, bool is_named)
{
    OWNED(text_builder) out = {0};
    struct json_writer w = json_writer_of(&out);
    bool is_valid = file->pipeline != NULL;
    json_begin_object(&w);
    if (is_named) json_field_cstr(&w, "file", file->files[0].name);
    json_field_bool(&w, "valid", is_valid);
    json_field_u64(&w, "streams", is_valid ? file->program->streams_count : 0);
    json_field_u64(&w, "statements", is_valid ? file->program->statements_count : 0);
    json_field_array(&w, "diagnostics");
    for (uint32_t i = 0; i < file->diagnostics.count; i++) {
        const struct diag *diag = &file->diagnostics.items[i];
        json_put_diag(&w, diag, "file", diag->file == 0 ? NULL : file->files[diag->file].name);
    }
    json_end_array(&w);
    json_field_u64(&w, "more", file->diagnostics.dropped);
    if (paths != NULL) put_paths(&w, file->program, paths);
    json_end_object(&w);
    puts(text_builder_cstr(&out));
}

/* Of several programs, the guarantees are only printed if they have been compared with a cluster's brokers. */
static void print_text(const struct program_file *file, const struct guarantee_paths *paths, bool is_named,
                       bool has_brokers)
{
    if (is_named) printf("%s: %s\n", file->files[0].name, paths == NULL ? "invalid" : "ok");
    fflush(stdout); /* The diagnostics go to stderr. */
    program_file_print(file);
    if (paths == NULL) return;
    if (!is_named)
        printf("ok: %u streams\nSyntax OK\nStatements: %u\n", file->program->streams_count,
               file->program->statements_count);
    if (!is_named || has_brokers) print_paths(file->program, paths);
}

/* `brokers` is NULL without --server. `is_named` adds the path to the output. */
static int check(const char *path, const struct vpl_options *vpl, const char *brokers, bool is_json, bool is_named)
{
    OWNED(program_file) file = {0};
    struct pipeline_options options = {0};
    if (!program_file_load(&file, path, vpl, &options)) return EXIT_FAILED;
    struct feed_context context = {.is_stateful = file.pipeline != NULL && pipeline_is_stateful(file.pipeline)};
    struct guarantee_paths *paths = file.pipeline == NULL ? NULL : guarantee_find_paths(file.program, context);
    if (paths != NULL && brokers != NULL) guarantee_limit_to_brokers(paths, file.program, brokers);
    if (is_json)
        print_json(&file, paths, is_named);
    else
        print_text(&file, paths, is_named, brokers != NULL);
    free(paths);
    return file.pipeline != NULL ? EXIT_OK : EXIT_FAILED;
}

/* Returns the number of groups in the paths that `perun apply` would refuse for their size. */
static size_t check_sizes(char *const *paths, size_t count)
{
    OWNED(option_list) list = {0};
    OWNED(spec_items) items = {0};
    OWNED(capture) capture = {0};
    size_t refused = 0;
    for (size_t i = 0; i < count; i++)
        if (strcmp(paths[i], "-") != 0) option_list_add(&list, text_of(paths[i]));
    capture_begin(&capture, NULL); /* The other checks report the errors of single files. */
    (void)folders_read(&items, NULL, (struct folders_options){.paths = &list, .known = &(struct map){0}});
    (void)capture_end(&capture);
    for (size_t i = 0; i < items.count; i++)
        refused += !items.items[i].is_connector && !rules_check_size(&items.items[i]);
    return refused;
}

static int check_paths(char *const *paths, size_t count, const struct vpl_options *vpl, const char *brokers,
                       bool is_json)
{
    OWNED(option_list) programs = {0};
    for (size_t i = 0; i < count; i++)
        if (folders_list_programs(paths[i], &programs) != 0) return EXIT_FAILED;
    if (programs.count == 0) {
        fputs("perun check: no programs (*.vpl) found\n", stderr);
        return EXIT_FAILED;
    }
    bool is_named = programs.count > 1 || strcmp(programs.items[0], paths[0]) != 0;
    size_t failed = 0, invalid = 0;
    for (size_t i = 0; i < programs.count; i++)
        failed += check(programs.items[i], vpl, brokers, is_json, is_named) != EXIT_OK;
    fflush(stdout);
    for (size_t i = 0; i < count; i++) invalid += known_connectors_check(paths[i]);
    if (is_named && vpl->mode != VPL_SIMULATE) invalid += check_sizes(paths, count);
    if (is_named && !is_json) printf("%zu valid, %zu with errors\n", programs.count - failed, failed + invalid);
    return failed + invalid == 0 ? EXIT_OK : EXIT_FAILED;
}

/* Returns the number of shards, or more than LIMIT_SHARDS_MAX if they do not fit into `names`. */
static uint32_t parse_shards(struct text list, char *names[LIMIT_SHARDS_MAX], struct arena *arena)
{
    uint64_t number = 0;
    uint32_t count = 0;
    bool is_number = text_parse_u64(list, UINT32_MAX, &number) == 0;
    for (; is_number ? number > 1 && count < number : list.length > 0; count++) {
        OWNED(text_builder) partitions = {0};
        struct text name;
        if (count == LIMIT_SHARDS_MAX) return count + 1;
        if (is_number) {
            shard_append_partitions(&partitions, (struct shard_partitions){count, (uint32_t)number});
            name = text_builder_view(&partitions);
        } else {
            (void)text_cut(list, ',', &name, &list);
        }
        names[count] = arena_strndup(arena, name.data, name.length);
    }
    return count;
}

/* True for a single path, and for programs in the same folder, such as the result of a shell pattern. */
static bool has_one_folder(const struct option_rest *rest)
{
    const char *first = rest->positional[0], *slash = strrchr(first, '/');
    size_t length = slash == NULL ? 0 : (size_t)(slash + 1 - first);
    for (size_t i = 0; i < rest->positional_count && rest->positional_count > 1; i++) {
        const char *path = rest->positional[i];
        if (!input_has_extension(path, ".vpl") || strncmp(path, first, length) != 0 ||
            strchr(path + length, '/') != NULL)
            return false;
    }
    return true;
}

static int check_with_connectors(const struct option_rest *rest, const struct check_options *options,
                                 enum vpl_mode mode)
{
    OWNED(known_connectors) known = {0};
    struct vpl_options vpl = {
        .mode = mode, .replicas = (uint32_t)options->replicas, .partition_key = options->partition_key};
    OWNED(arena) arena = {0};
    char *shards[LIMIT_SHARDS_MAX];
    vpl.shards = shards;
    vpl.shards_count = parse_shards(text_of(options->shards), shards, &arena);
    if (vpl.shards_count > LIMIT_SHARDS_MAX)
        return command_usage("check", "--shards must define at most %u shards", LIMIT_SHARDS_MAX);
    struct known_connectors_options sources = options->known;
    if (has_one_folder(rest)) sources.checked = rest->positional[0];
    int exit_code = known_connectors_load(&known, &sources, &vpl);
    const char *brokers = options->known.servers.count > 0 ? text_builder_cstr(&known.brokers) : NULL;
    if (exit_code != EXIT_OK) return exit_code;
    return check_paths(rest->positional, rest->positional_count, &vpl, brokers, strcmp(options->output, "json") == 0);
}

int cmd_check(int argc, char **argv)
{
    struct check_options options = {0};
    OWNED(option_rest) rest = {0};
    int exit_code = EXIT_OK;
    if (!command_options("check", option_rows, ARRAY_COUNT(option_rows), &options, argc, argv, &rest, &exit_code))
        return exit_code;
    enum vpl_mode mode;
    bool is_valid_output = strcmp(options.output, "json") == 0 || strcmp(options.output, "text") == 0;
    if (rest.positional_count == 0)
        exit_code = command_usage("check", NO_PATHS);
    else if (options.replicas > LIMIT_REPLICAS_MAX)
        exit_code = command_usage("check", "--replicas must be at most %u", LIMIT_REPLICAS_MAX);
    else if (!is_valid_output)
        exit_code = command_usage("check", "--output must be text or json");
    else if (!parse_mode(options.use, &mode))
        exit_code = command_usage("check", "--for must be any, run, simulate or deploy");
    else
        exit_code = check_with_connectors(&rest, &options, mode);
    options_free(option_rows, ARRAY_COUNT(option_rows), &options);
    return exit_code;
}

static int check_for_cluster(struct client *client, char *const *arguments)
{
    OWNED(known_connectors) known = {0};
    int exit_code = known_connectors_fetch(&known, client);
    if (exit_code != EXIT_OK) return exit_code;
    struct vpl_options vpl = {
        .mode = VPL_DEPLOY, .connectors = known.items, .connectors_count = known.count, .has_all_connectors = true};
    return check_paths(arguments, 1, &vpl, text_builder_cstr(&known.brokers), client_is_json_output(client));
}

/* A compatibility spelling. Unlike `check`, it takes the client flags, and so honours PERUN_SERVER. */
int cmd_validate(int argc, char **argv)
{
    static const struct client_command command = {
        .name = "validate", .arguments_count = 1, .usage = NO_PATHS, .execute = check_for_cluster};
    return client_run(&command, &(struct client_options){0}, argc, argv);
}
