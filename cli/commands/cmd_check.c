/* Implements `perun check`, which compiles a program and prints its diagnostics. */
#include <stdio.h>

#include "cli/core/commands.h"
#include "cli/local/known_connectors.h"
#include "cli/local/program_file.h"
#include "common/base/limits.h"
#include "common/json/value.h"

struct check_options {
    char *output;
    char *use;
    uint64_t replicas;
    char *partition_key;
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

static void print_json(const struct program_file *file)
{
    OWNED(text_builder) out = {0};
    struct json_writer w = json_writer_of(&out);
    bool is_valid = file->pipeline != NULL;
    json_begin_object(&w);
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
    json_end_object(&w);
    puts(text_builder_cstr(&out));
}

static void print_text(const struct program_file *file)
{
    program_file_print(file);
    if (file->pipeline == NULL) return;
    printf("ok: %u streams\nSyntax OK\nStatements: %u\n", file->program->streams_count,
           file->program->statements_count);
}

static int check(const char *path, const struct vpl_options *vpl, bool is_json)
{
    OWNED(program_file) file = {0};
    struct pipeline_options options = {0};
    if (!program_file_load(&file, path, vpl, &options)) return EXIT_FAILED;
    if (is_json)
        print_json(&file);
    else
        print_text(&file);
    return file.pipeline != NULL ? EXIT_OK : EXIT_FAILED;
}

static int check_with_connectors(const char *path, const struct check_options *options, enum vpl_mode mode)
{
    OWNED(known_connectors) known = {0};
    struct vpl_options vpl = {
        .mode = mode, .replicas = (uint32_t)options->replicas, .partition_key = options->partition_key};
    int exit_code = known_connectors_load(&known, &options->known, &vpl);
    if (exit_code == EXIT_OK) exit_code = check(path, &vpl, strcmp(options->output, "json") == 0);
    return exit_code;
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
    if (rest.positional_count != 1)
        exit_code = command_usage("check", "expected one program file");
    else if (options.replicas > LIMIT_REPLICAS_MAX)
        exit_code = command_usage("check", "--replicas must be at most %u", LIMIT_REPLICAS_MAX);
    else if (!is_valid_output)
        exit_code = command_usage("check", "--output must be text or json");
    else if (!parse_mode(options.use, &mode))
        exit_code = command_usage("check", "--for must be any, run, simulate or deploy");
    else
        exit_code = check_with_connectors(rest.positional[0], &options, mode);
    options_free(option_rows, ARRAY_COUNT(option_rows), &options);
    return exit_code;
}
