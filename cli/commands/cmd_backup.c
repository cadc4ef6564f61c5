/* Implements `perun backup`, which saves the cluster state to a file, inspects such a file, or restores it as a new
 * cluster. */
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <unistd.h>

#include "cli/client/client.h"
#include "cli/core/commands.h"
#include "cli/core/input.h"
#include "common/base/limits.h"
#include "common/base/mem.h"
#include "coordinator/node.h"

struct save_options {
    struct client_options client;
    char *passphrase_file;
    bool with_secrets, force;
};
static const struct option save_rows[] = {
    OPTION_ROW(struct save_options, with_secrets, "with-secrets", BOOL, "false",
               "include passwords and tokens, and encrypt the backup")
        OPTION_ROW(struct save_options, passphrase_file, "passphrase-file", TEXT, NULL,
                   "file whose first line is the encryption passphrase")
            OPTION_ROW(struct save_options, force, "force", BOOL, "false", "overwrite FILE if it exists")};

struct read_options {
    char *data_dir, *passphrase_file, *output;
};
static const struct option inspect_rows[] = {
    OPTION_ROW(struct read_options, passphrase_file, "passphrase-file", TEXT, NULL,
               "file containing the passphrase of an encrypted backup")
        OPTION_ROW(struct read_options, output, "output|o", TEXT, "table", "output format: table or json")};
static const struct option restore_rows[] = {
    OPTION_ROW(struct read_options, data_dir, "data-dir", TEXT, "./perun-data",
               "data directory for the new cluster's first coordinator; must be empty or not exist")
        OPTION_ROW(struct read_options, passphrase_file, "passphrase-file", TEXT, NULL,
                   "file containing the passphrase of an encrypted backup")};

/* Reads the first line of the file into *out, which the caller frees. Does nothing if `path` is NULL. Prints an error
 * and returns false if the file cannot be read. */
static bool read_passphrase(const char *path, char **out)
{
    OWNED(text_builder) content = {0};
    struct text line, rest;
    if (path == NULL) return true;
    if (input_read(path, INPUT_BYTES_MAX, &content) != 0) return false;
    (void)text_cut(text_builder_view(&content), '\n', &line, &rest);
    *out = mem_strndup(line.data, line.length);
    return true;
}

/* Verifies a backup and, if `data_dir` is not NULL, restores it there. Returns a JSON summary of the contents,
 * serialized in *text and parsed in *summary. Prints an error and returns false on failure. */
static bool read_backup(const char *path, struct text content, const char *passphrase, const char *data_dir,
                        struct text_builder *text, struct json **summary)
{
    OWNED(text_builder) why = {0};
    int rc = coordinator_backup(content, passphrase, data_dir, text, &why);
    if (rc == 0) rc = json_parse_trusted(summary, text_builder_view(text));
    if (rc != 0) fprintf(stderr, "perun: %s: %s\n", path, text_builder_cstr(&why));
    return rc == 0;
}

/* ---- Backup inspect and backup restore ---- */
static void print_names(const struct json *summary, const char *key, const char *title)
{
    struct text name;
    const struct json *names = json_get(summary, key);
    printf("%s (%u)", title, json_count(names));
    for (const struct json *item = json_first(names); item != NULL; item = json_next(item))
        if (json_as_text(item, &name) == 0) printf("%s %.*s", item == json_first(names) ? ":" : ",", TEXT_ARGS(name));
    printf("\n");
}

static void print_summary(const struct json *summary)
{
    const struct json *policy = json_get(summary, "scaling_policy");
    printf("created at %s by perun %s from log index %" PRIu64 " of cluster %s\n",
           json_text_or(summary, "created_at", ""), json_text_or(summary, "version", ""),
           json_u64_or(summary, "index", 0), json_text_or(summary, "cluster_id", "-"));
    if (policy == NULL) {
        printf("the backup is intact and encrypted; use --passphrase-file to list its contents\n");
        return;
    }
    print_names(summary, "groups", "groups");
    print_names(summary, "connectors", "connectors");
    printf("scaling policy: %" PRIu64 " to %" PRIu64 " workers (0 means disabled)\n",
           json_u64_or(policy, "min_workers", 0), json_u64_or(policy, "max_workers", 0));
    if (json_count(json_get(summary, "missing")) == 0) return;
    print_names(summary, "missing", "omitted secrets");
    printf("after restoring, supply these secrets with 'perun apply FILE' so that the affected pipelines can run\n");
}

static int run(const struct read_options *options, const char *path)
{
    OWNED(text_builder) content = {0}, text = {0};
    struct json *summary = NULL;
    char *passphrase = NULL;
    bool ok = read_passphrase(options->passphrase_file, &passphrase) &&
              input_read(path, LIMIT_BACKUP_BYTES_MAX, &content) == 0;
    ok = ok && read_backup(path, text_builder_view(&content), passphrase, options->data_dir, &text, &summary);
    if (ok && options->output != NULL && strcmp(options->output, "json") == 0)
        printf("%s\n", text_builder_cstr(&text));
    else if (ok)
        print_summary(summary);
    if (ok && options->data_dir != NULL)
        printf("restored into %s; start the new cluster with 'perun coordinator --data-dir %s'\n", options->data_dir,
               options->data_dir);
    json_free(summary);
    free(passphrase);
    return ok ? EXIT_OK : EXIT_FAILED;
}

static int run_offline(const char *name, const struct option *rows, size_t rows_count, int argc, char **argv)
{
    struct read_options options = {0};
    OWNED(option_rest) rest = {0};
    int exit_code = EXIT_OK;
    if (!command_options(name, rows, rows_count, &options, argc, argv, &rest, &exit_code)) return exit_code;
    if (rest.positional_count != 1)
        exit_code = command_usage(name, "expected one file: perun %s FILE", name);
    else
        exit_code = run(&options, rest.positional[0]);
    options_free(rows, rows_count, &options);
    return exit_code;
}

/* ---- Backup save ---- */
static bool write_file(const char *path, struct text content)
{
    int rc = file_replace(path, content);
    if (rc != 0) fprintf(stderr, "perun: cannot write %s: %s\n", path, strerror(errno));
    return rc == 0;
}

static int save(struct client *client, char *const *arguments)
{
    const struct save_options *options = container_of(client->options, struct save_options, client);
    const char *path = arguments[0];
    OWNED(client_response) response = {0};
    OWNED(text_builder) text = {0};
    struct json *summary = NULL;
    char *passphrase = NULL;
    if (options->with_secrets != (options->passphrase_file != NULL))
        return command_usage(
            "backup save",
            "--with-secrets and --passphrase-file must be used together, because secrets are always saved encrypted");
    if (!options->force && access(path, F_OK) == 0) {
        fprintf(stderr, "perun: %s already exists; use --force to overwrite it\n", path);
        return EXIT_FAILED;
    }
    if (!read_passphrase(options->passphrase_file, &passphrase)) return EXIT_FAILED;
    client->passphrase = passphrase;
    int exit_code = client_call_checked(client, HTTP_GET, "/backup", NULL, &response);
    struct text content = text_slice(response.body, response.length);
    if (exit_code == EXIT_OK &&
        (!read_backup(path, content, passphrase, NULL, &text, &summary) || !write_file(path, content)))
        exit_code = EXIT_FAILED;
    if (exit_code == EXIT_OK && client_is_json_output(client))
        printf("%s\n", text_builder_cstr(&text));
    else if (exit_code == EXIT_OK)
        printf("%s: log index %" PRIu64 ", groups: %u, connectors: %u, %s, %zu bytes\n", path,
               json_u64_or(summary, "index", 0), json_count(json_get(summary, "groups")),
               json_count(json_get(summary, "connectors")),
               passphrase == NULL ? "without secrets" : "with secrets, encrypted", content.length);
    json_free(summary);
    free(passphrase);
    return exit_code;
}

int cmd_restore(int argc, char **argv)
{
    return run_offline("restore", restore_rows, ARRAY_COUNT(restore_rows), argc, argv);
}

int cmd_backup(int argc, char **argv)
{
    static const struct client_command save_command = {.name = "backup save",
                                                       .rows = save_rows,
                                                       .rows_count = ARRAY_COUNT(save_rows),
                                                       .arguments_count = 1,
                                                       .usage = "expected one file: perun backup save FILE",
                                                       .execute = save};
    const char *subcommand = argc > 0 ? argv[0] : "";
    if (command_subcommand_help("backup", argc, argv)) return EXIT_OK;
    if (strcmp(subcommand, "save") == 0)
        return client_run(&save_command, &(struct save_options){0}, argc - 1, argv + 1);
    if (strcmp(subcommand, "inspect") == 0)
        return run_offline("backup inspect", inspect_rows, ARRAY_COUNT(inspect_rows), argc - 1, argv + 1);
    if (strcmp(subcommand, "restore") == 0)
        return run_offline("backup restore", restore_rows, ARRAY_COUNT(restore_rows), argc - 1, argv + 1);
    return command_usage("backup", "unknown subcommand '%s'; expected save FILE, inspect FILE or restore FILE",
                         subcommand);
}
