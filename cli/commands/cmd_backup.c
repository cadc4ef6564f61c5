/* Implements `perun backup`, which saves the cluster state to a file, inspects such a file, or restores it as a new
 * cluster. */
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <unistd.h>

#include "cli/client/state_export.h"
#include "cli/core/commands.h"
#include "cli/core/input.h"
#include "cli/ui/progress.h"
#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/base/shell.h"
#include "coordinator/node.h"

#define RETRY_MS 500u

struct save_options {
    struct client_options client;
    char *passphrase_file;
    bool force, allow_incomplete;
};
static const struct option save_rows[] = {
    OPTION_ROW(struct save_options, passphrase_file, "passphrase-file", TEXT, NULL,
               "encrypt the backup with the first line of this file, and include passwords and tokens")
        OPTION_ROW(struct save_options, allow_incomplete, "allow-incomplete" OPTION_DESTRUCTIVE, BOOL, "false",
                   "save the backup even if the state of some pipelines is unavailable")
            OPTION_ROW(struct save_options, force, "force" OPTION_DESTRUCTIVE, BOOL, "false",
                       "overwrite FILE if it exists")};

struct read_options {
    char *data_dir, *passphrase_file, *output;
};
static const struct option inspect_rows[] = {
    OPTION_ROW(struct read_options, passphrase_file, "passphrase-file", TEXT, NULL,
               "file containing the passphrase of an encrypted backup")
        OPTION_ROW(struct read_options, output, "output|o", TEXT, "table", "output format: table or json")};
static const struct option restore_rows[] = {
    OPTION_ROW(struct read_options, data_dir, "data-dir", TEXT, "./perun-data",
               "data directory for the new cluster's first coordinator, or FOLDER/.perun/coordinator for a site; must "
               "be empty or not exist") OPTION_ROW(struct read_options, passphrase_file, "passphrase-file", TEXT, NULL,
                                                   "file containing the passphrase of an encrypted backup")};

/* Reads the first line of the file into *out, which the caller frees. For an existing backup, the line keeps all its
 * bytes. Does nothing if `path` is NULL. Prints an error and returns false if the file cannot be read. */
static bool read_passphrase(const char *path, bool is_new, char **out)
{
    OWNED(text_builder) content = {0};
    struct text line, rest;
    if (path == NULL) return true;
    if ((is_new ? input_read : input_read_bytes)(path, INPUT_BYTES_MAX, &content) != 0) return false;
    (void)text_cut(text_builder_view(&content), '\n', &line, &rest);
    if (is_new) line = text_trim(line);
    *out = mem_strndup(line.data, line.length);
    return true;
}

/* Verifies a backup and, if `data_dir` is not NULL, restores it there. Returns a JSON summary of the contents,
 * serialized in *text and parsed in *summary. Prints an error and returns false on failure. */
static bool read_backup(const char *path, FILE *file, const char *passphrase, const char *data_dir,
                        struct text_builder *text, struct json **summary)
{
    OWNED(text_builder) why = {0};
    int rc = coordinator_backup(file, passphrase, data_dir, text, &why);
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

static void print_exposed(const struct json *summary)
{
    if (json_count(json_get(summary, "exposed")) == 0) return;
    print_names(summary, "exposed", "warning: the state can contain the secrets of these programs");
    printf("use file: or env: references or connectors of the cluster, or save with --passphrase-file\n");
}

static bool is_included(const struct json *state)
{
    return json_get(state, "taken_at") != NULL;
}

static void print_states(const struct json *summary)
{
    for (const struct json *state = json_first(json_get(summary, "states")); state != NULL; state = json_next(state)) {
        printf("state of %s: ", json_text_or(state, "pipelines", ""));
        if (is_included(state))
            printf("%" PRIu64 " bytes, taken at %s\n", json_u64_or(state, "bytes", 0),
                   json_text_or(state, "taken_at", ""));
        else
            printf("not included\n");
    }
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
    print_states(summary);
    print_exposed(summary);
    if (json_count(json_get(summary, "missing")) == 0) return;
    print_names(summary, "missing", "omitted secrets");
    printf("after restoring, supply these secrets with 'perun apply FILE'; 'perun run' takes them from its files\n");
}

static void print_restored(const struct json *summary, const char *data_dir)
{
    char now[CLOCK_RFC3339_BYTES];
    clock_format_rfc3339((int64_t)clock_wall_ms(), now);
    if (json_count(json_get(summary, "states")) > 0)
        printf(
            "a pipeline uses a worker's copy of its state if that is newer. Otherwise it continues from the backup:\n"
            "  - MQTT and injected inputs from %s to %s may be missing from its state\n"
            "  - outputs that were queued at the backup, and those of later Kafka and JetStream records, may be "
            "repeated\n"
            "  - without included state, it starts empty\n",
            json_text_or(summary, "created_at", ""), now);
    OWNED(text_builder) quoted = {0};
    printf("restored into %s; start the new cluster with: perun coordinator --data-dir %s\n", data_dir,
           shell_append_word(&quoted, data_dir));
    if (text_ends_with(text_of(data_dir), "/coordinator") || text_ends_with(text_of(data_dir), "/coordinator/"))
        puts("or the site with 'perun run'");
    else
        puts("'perun run FOLDER' does not read this directory; for a site, restore with --data-dir "
             "FOLDER/.perun/coordinator");
}

/* A restore reads the backup twice, so a pipe is copied to a temporary file. Prints an error and returns NULL on
 * failure. */
static FILE *open_seekable(const char *path)
{
    char buffer[BUFSIZ];
    FILE *file = strcmp(path, "-") == 0 ? fdopen(dup(STDIN_FILENO), "r") : fopen(path, "re");
    if (file != NULL && ftello(file) >= 0) return file;
    FILE *copy = file == NULL ? NULL : tmpfile();
    for (size_t count; copy != NULL && !ferror(copy) && (count = fread(buffer, 1, sizeof buffer, file)) > 0;)
        (void)fwrite(buffer, 1, count, copy);
    bool is_copied = copy != NULL && !ferror(file) && !ferror(copy) && fseeko(copy, 0, SEEK_SET) == 0;
    if (!is_copied) fprintf(stderr, "perun: cannot read %s: %s\n", path, strerror(errno));
    if (!is_copied && copy != NULL) fclose(copy);
    if (file != NULL) fclose(file);
    return is_copied ? copy : NULL;
}

static int run(const struct read_options *options, const char *path)
{
    OWNED(text_builder) text = {0};
    struct json *summary = NULL;
    char *passphrase = NULL;
    FILE *file = read_passphrase(options->passphrase_file, false, &passphrase) ? open_seekable(path) : NULL;
    bool ok = file != NULL && read_backup(path, file, passphrase, options->data_dir, &text, &summary);
    if (file != NULL) fclose(file);
    if (!ok && passphrase != NULL && (strlen(passphrase) < 2 || !text_is_utf8(text_of(passphrase))))
        fprintf(stderr, "perun: %s does not start with a passphrase in UTF-8; " TEXT_ENCODING_FIX "\n",
                options->passphrase_file);
    if (ok && options->output != NULL && strcmp(options->output, "json") == 0)
        printf("%s\n", text_builder_cstr(&text));
    else if (ok)
        print_summary(summary);
    if (ok && options->data_dir != NULL) print_restored(summary, options->data_dir);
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
struct saving {
    struct client *client;
    const struct save_options *options;
    const char *path;
    char *passphrase; /* May be NULL. */
    struct archive archive;
    struct text_builder temp_path;
    bool has_temp_path; /* The file exists under temp_path. Until then, it has no name. */
    struct text_builder unavailable; /* A line for each state that could not be fetched. */
    struct progress progress;
    uint64_t parts;
};

static void saving_free(struct saving *s)
{
    if (s->archive.file != NULL) fclose(s->archive.file);
    if (s->has_temp_path) (void)unlink(s->temp_path.data);
    text_builder_free(&s->temp_path);
    text_builder_free(&s->unavailable);
    free(s->passphrase);
}

static int fail_write(const struct saving *s)
{
    fprintf(stderr, "perun: cannot write %s: %s\n", s->path, strerror(errno));
    return EXIT_FAILED;
}

/* A file without a name disappears even if the command is killed. Not every file system supports that. */
static int create_file(struct saving *s)
{
    char *folder = input_folder_of(s->path);
    int fd = open(folder, O_TMPFILE | O_RDWR | O_CLOEXEC, 0600);
    free(folder);
    text_append_format(&s->temp_path, "%s.%" PRIx64, s->path, rng_next(&s->client->rng));
    if (fd < 0) s->has_temp_path = (fd = open(s->temp_path.data, O_CREAT | O_EXCL | O_RDWR | O_CLOEXEC, 0600)) >= 0;
    s->archive.file = fd < 0 ? NULL : fdopen(fd, "w+");
    return s->archive.file == NULL ? fail_write(s) : EXIT_OK;
}

static int install_file(struct saving *s)
{
    OWNED(text_builder) unnamed = {0};
    int fd = fileno(s->archive.file);
    text_append_format(&unnamed, "/proc/self/fd/%d", fd);
    if (fsync(fd) != 0) return fail_write(s);
    s->has_temp_path =
        s->has_temp_path || linkat(AT_FDCWD, unnamed.data, AT_FDCWD, s->temp_path.data, AT_SYMLINK_FOLLOW) == 0;
    if (!s->has_temp_path || rename(s->temp_path.data, s->path) != 0) return fail_write(s);
    s->has_temp_path = false;
    return file_sync_parent_directory(s->path) ? EXIT_OK : fail_write(s);
}

static int write_frame(struct saving *s, enum archive_frame kind, const struct client_response *content)
{
    return archive_write(&s->archive, kind, bytes_of(content->body, content->length)) ? EXIT_OK : fail_write(s);
}

/* A state that the cluster cannot export is added to `unavailable`, and is not an error here. */
static int write_state(struct saving *s, const struct json *state)
{
    OWNED(state_export) export = {.client = s->client};
    OWNED(client_response) part = {0};
    text_append_cstr(&export.path, "/backup/state/");
    client_append_segment(&export.path, json_text_or(state, "pipeline_id", ""));
    int exit_code = state_export_start(&export);
    if (exit_code == EXIT_OK) exit_code = write_frame(s, ARCHIVE_STATE, &export.description);
    for (uint64_t i = 0; exit_code == EXIT_OK && i < export.parts; i++) {
        exit_code = state_export_read(&export, i, &part);
        if (exit_code == EXIT_OK) exit_code = write_frame(s, ARCHIVE_PART, &part);
        progress_update(&s->progress, "parts", ++s->parts, i + 1, export.parts);
    }
    progress_clear(&s->progress);
    if (export.why.length == 0) return exit_code;
    text_append_format(&s->unavailable, "  %s: %s\n", json_text_or(state, "pipelines", ""), export.why.data);
    return EXIT_OK;
}

/* Empties the file and writes the configuration. The caller owns *summary. */
static int write_configuration(struct saving *s, struct json **summary)
{
    OWNED(client_response) response = {0};
    OWNED(text_builder) text = {0}, why = {0};
    s->archive = (struct archive){.file = s->archive.file};
    if (fseeko(s->archive.file, 0, SEEK_SET) != 0 || ftruncate(fileno(s->archive.file), 0) != 0) return fail_write(s);
    s->client->passphrase = s->passphrase;
    int exit_code = client_call_checked(s->client, HTTP_GET, "/backup", NULL, &response);
    s->client->passphrase = NULL;
    if (exit_code != EXIT_OK) return exit_code;
    if (coordinator_begin_backup(&s->archive, bytes_of(response.body, response.length), s->passphrase, &text, &why) ==
            0 &&
        json_parse_trusted(summary, text_builder_view(&text)) == 0)
        return EXIT_OK;
    fprintf(stderr, "perun: %s: %s\n", s->path, text_builder_cstr(&why));
    return EXIT_FAILED;
}

static int write_backup(struct saving *s)
{
    struct json *summary = NULL;
    text_builder_clear(&s->unavailable);
    int exit_code = write_configuration(s, &summary);
    const struct json *state = json_first(json_get(summary, "states"));
    for (; exit_code == EXIT_OK && state != NULL; state = json_next(state)) exit_code = write_state(s, state);
    json_free(summary);
    if (exit_code == EXIT_OK) exit_code = write_frame(s, ARCHIVE_END, &(struct client_response){0});
    return exit_code == EXIT_OK && fseeko(s->archive.file, 0, SEEK_SET) != 0 ? fail_write(s) : exit_code;
}

/* A failover or an update makes a state unavailable for a moment. A retry starts over, because the configuration may
 * have changed too. */
static int write_complete_backup(struct saving *s)
{
    int exit_code = write_backup(s);
    uint64_t until_ms = clock_monotonic_ms() + (uint64_t)(s->options->client.wait * 1000);
    while (exit_code == EXIT_OK && s->unavailable.length > 0 && clock_monotonic_ms() < until_ms) {
        client_pause(s->client, RETRY_MS);
        exit_code = write_backup(s);
    }
    if (exit_code != EXIT_OK || s->unavailable.length == 0) return exit_code;
    if (s->options->allow_incomplete) {
        fprintf(stderr, "warning: the backup lacks the state of these pipelines:\n%s", s->unavailable.data);
        return EXIT_OK;
    }
    fprintf(stderr,
            "perun: %s was not written, because the state of these pipelines is unavailable:\n%s"
            "try again, or use --allow-incomplete to save everything else\n",
            s->path, s->unavailable.data);
    return EXIT_FAILED;
}

static void print_saved(const struct saving *s, const struct json *summary)
{
    const struct json *states = json_get(summary, "states");
    uint32_t included = 0;
    for (const struct json *state = json_first(states); state != NULL; state = json_next(state))
        included += is_included(state);
    printf("%s: log index %" PRIu64 ", groups: %u, connectors: %u, states: %u of %u, %s, %jd bytes\n", s->path,
           json_u64_or(summary, "index", 0), json_count(json_get(summary, "groups")),
           json_count(json_get(summary, "connectors")), included, json_count(states),
           s->passphrase == NULL ? "unencrypted" : "with secrets, encrypted", (intmax_t)ftello(s->archive.file));
    print_exposed(summary);
}

static int save(struct client *client, char *const *arguments)
{
    const struct save_options *options = container_of(client->options, struct save_options, client);
    OWNED(saving) s = {.client = client, .options = options, .path = arguments[0]};
    OWNED(text_builder) text = {0};
    struct json *summary = NULL;
    if (!options->force && access(s.path, F_OK) == 0) {
        fprintf(stderr, "perun: %s already exists; choose another name, or use --force to overwrite it\n", s.path);
        return EXIT_FAILED;
    }
    progress_begin(&s.progress, true);
    int exit_code = read_passphrase(options->passphrase_file, true, &s.passphrase) ? create_file(&s) : EXIT_FAILED;
    if (exit_code == EXIT_OK) exit_code = write_complete_backup(&s);
    if (exit_code == EXIT_OK)
        exit_code =
            read_backup(s.path, s.archive.file, s.passphrase, NULL, &text, &summary) ? install_file(&s) : EXIT_FAILED;
    if (exit_code == EXIT_OK && client_is_json_output(client))
        printf("%s\n", text_builder_cstr(&text));
    else if (exit_code == EXIT_OK)
        print_saved(&s, summary);
    json_free(summary);
    return exit_code;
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
