/* Entry point of the perun binary. Parses the global flags, reads the config file and dispatches to a command. */
#include <errno.h>
#include <stdio.h>
#include <unistd.h>

#include "cli/core/commands.h"
#include "cli/core/input.h"
#include "cli/ui/screen.h"
#include "cli/core/yaml.h"
#include "common/base/mem.h"
#include "common/base/nearest.h"
#include "common/base/version.h"
#include "common/json/value.h"
#include "common/net/own_secrets.h"

struct command_row {
    const char *name;
    const char *alias;
    int (*run)(int argc, char **argv);
    const char *group;
    const char *arguments;
    const char *summary;
};

static const struct command_row rows[] = {
#define X(row_name, row_alias, function, row_group, row_arguments, row_summary) \
    {.name = row_name, \
     .alias = row_alias, \
     .run = function, \
     .group = row_group, \
     .arguments = row_arguments, \
     .summary = row_summary},
#include "cli/core/commands.def"
#undef X
};

static struct map config; /* Maps flag names to owned strings. Loaded before the command runs. */
static const char *config_path;

const struct map *command_config(void)
{
    return config_path != NULL ? &config : NULL;
}

const char *command_config_path(void)
{
    return config_path;
}

void command_ignore_config(void)
{
    config_path = NULL;
}

void command_flush(void)
{
    errno = 0;
    if (fflush(stdout) == 0 && !ferror(stdout)) return;
    if (errno != EPIPE)
        fprintf(stderr, "perun: cannot write the output%s%s\n", errno == 0 ? "" : ": ",
                errno == 0 ? "" : strerror(errno));
    _exit(EXIT_FAILED);
}

static const struct command_row *find_row(const char *name)
{
    for (size_t i = 0; i < ARRAY_COUNT(rows); i++)
        if (strcmp(rows[i].name, name) == 0 || (rows[i].alias[0] != '\0' && strcmp(rows[i].alias, name) == 0))
            return &rows[i];
    return NULL;
}

/* Describes the commands of the first section, and lists the names of the others. */
static void print_help(FILE *out)
{
    OWNED(text_builder) text = {0};
    size_t i = 0;
    text_append_format(&text,
                       "perun %s: fault-tolerant complex event processing for MQTT\n\nusage: perun [-c|--config FILE] "
                       "<command> [flags]\n\n%s:\n",
                       version_text(), rows[0].group);
    for (; strcmp(rows[i].group, rows[0].group) == 0; i++)
        text_append_format(&text, "  %-13s  %s\n", rows[i].name, rows[i].summary);
    text_append_cstr(&text, "\nMore commands:");
    for (const char *group = ""; i < ARRAY_COUNT(rows); i++) {
        if (rows[i].group[0] == '\0') continue;
        if (strcmp(group, rows[i].group) == 0)
            text_append_format(&text, ", %s", rows[i].name);
        else
            text_append_format(&text, "\n  %-13s  %s", rows[i].group, rows[i].name);
        group = rows[i].group;
    }
    text_append_cstr(&text, "\n\nPipelines are named GROUP/PIPELINE. Durations are written as 250ms, 5s or 24h.\n"
                            "Run 'perun <command> --help' for the arguments and flags of a command.\n");
    screen_print(text_builder_view(&text), out);
}

static void print_version(void)
{
    printf("perun %s (%s)\n", version_text(), version_commit());
}

static bool is_help(const char *argument)
{
    return strcmp(argument, "--help") == 0 || strcmp(argument, "-h") == 0;
}

bool command_subcommand_help(const char *command, int argc, char **argv)
{
    const struct command_row *row = find_row(command);
    if (argc == 0 || !is_help(argv[0])) return false;
    printf("usage: perun %s %s\n%s\n", command, row->arguments, row->summary);
    if (strcmp(command, "completion") != 0)
        printf("\nRun 'perun %s SUBCOMMAND --help' to list the flags of a subcommand.\n", command);
    return true;
}

int command_usage(const char *command, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    fprintf(stderr, "perun %s: ", command);
    vfprintf(stderr, format, args);
    fprintf(stderr, "\nRun 'perun %s --help' for usage.\n", command);
    va_end(args);
    return EXIT_USAGE;
}

static const char *get_env(const char *name)
{
    return getenv(name);
}

static void warn_of_ignored_settings(const char *command, const struct option *table, size_t count,
                                     const struct option_rest *rest)
{
    for (size_t i = 0; i < rest->warnings.count; i++)
        fprintf(stderr, "perun %s: %s\n", command, rest->warnings.items[i]);
    for (char **at = environ; *at != NULL; at++) {
        OWNED(text_builder) why = {0};
        struct text name, value;
        if (strncmp(*at, "PERUN_", 6) != 0 || !text_cut(text_of(*at), '=', &name, &value)) continue;
        if (options_is_misspelt(table, count, name, &why))
            fprintf(stderr, "perun %s: %s\n", command, text_builder_cstr(&why));
    }
}

/* `command` may include a subcommand, as in "backup save". */
static bool takes_files(const char *command)
{
    static const char *const placeholders[] = {"PATH", "FILE", "PROGRAM", "EVENTS"};
    char *name = mem_strndup(command, strcspn(command, " "));
    const struct command_row *row = find_row(name);
    free(name);
    for (size_t i = 0; row != NULL && i < ARRAY_COUNT(placeholders); i++)
        if (strstr(row->arguments, placeholders[i]) != NULL) return true;
    return false;
}

/* `command` may include a subcommand, as in `members add`. */
static void append_usage(struct text_builder *out, const char *command)
{
    const struct command_row *row = find_row(command);
    if (row != NULL) {
        text_append_format(out, "usage: perun %s %s\n%s\n\n", command, row->arguments, row->summary);
        return;
    }
    struct text parent, subcommand, arguments = {0};
    (void)text_cut(text_of(command), ' ', &parent, &subcommand);
    for (size_t i = 0; i < ARRAY_COUNT(rows); i++)
        for (struct text forms = text_of(rows[i].arguments), form, name;
             text_is(parent, rows[i].name) && forms.length > 0;) {
            (void)text_cut(forms, '|', &form, &forms);
            if (text_cut(text_trim(form), ' ', &name, &form) && text_equal(name, subcommand)) arguments = form;
        }
    text_append_format(out, "usage: perun %s %.*s%s[flags]\n\n", command, TEXT_ARGS(arguments),
                       arguments.length > 0 ? " " : "");
}

bool command_options(const char *command, const struct option *table, size_t count, void *target, int argc, char **argv,
                     struct option_rest *rest, int *exit_code)
{
    OWNED(text_builder) text = {0};
    struct option_sources sources = {.argc = argc,
                                     .argv = argv,
                                     .variable = get_env,
                                     .config = command_config(),
                                     .takes_files = takes_files(command)};
    int rc = options_parse(table, count, target, &sources, rest, &text);
    bool should_run = rc == 0 && !rest->is_help;
    if (should_run) warn_of_ignored_settings(command, table, count, rest);
    if (rc != 0) {
        *exit_code = command_usage(command, "%s", text_builder_cstr(&text));
    } else if (rest->is_help) {
        append_usage(&text, command);
        options_help(table, count, &text);
        screen_print(text_builder_view(&text), stdout);
        options_free(table, count, target);
        option_rest_free(rest);
        *exit_code = EXIT_OK;
    }
    return should_run;
}

/* Converts a config file value to the equivalent flag value. The caller frees the result. */
static char *config_value(const struct json *value)
{
    struct text_builder out = {0};
    if (json_is(value, JSON_ARRAY)) {
        for (const struct json *item = json_first(value); item != NULL; item = json_next(item)) {
            char *part = config_value(item);
            text_append_format(&out, "%s%s", out.length > 0 ? "," : "", part);
            free(part);
        }
    } else {
        struct text string;
        struct json_writer w = json_writer_of(&out);
        if (json_as_text(value, &string) == 0)
            text_append(&out, string);
        else
            json_put_value(&w, value);
    }
    return text_builder_take(&out);
}

static int add_config(void *arg UNUSED, const struct json *document)
{
    if (!json_is(document, JSON_OBJECT)) return ERR_TYPE;
    for (const struct json *field = json_first(document); field != NULL; field = json_next(field)) {
        char *value = config_value(field);
        free(map_put_cstr(&config, json_key(field), value));
    }
    return 0;
}

static int read_config(const char *path)
{
    OWNED(text_builder) source = {0};
    struct json_error why = {.line = 1, .column = 1};
    if (input_read_bytes(path, INPUT_BYTES_MAX, &source) != 0) return EXIT_USAGE;
    int rc = documents_each(text_builder_view(&source), add_config, NULL, &why);
    if (rc != 0)
        fprintf(stderr, "perun: config file %s:%u:%u: %s\n", path, why.line, why.column,
                why.message == NULL
                    ? "expected a JSON object or YAML mapping whose keys are flag names without the leading dashes"
                    : why.message);
    config_path = rc == 0 ? path : NULL;
    own_secrets_add_file(config_path);
    return rc == 0 ? EXIT_OK : EXIT_USAGE;
}

static void free_config(void)
{
    MAP_EACH (entry, &config) free(entry->value);
    map_free(&config);
}

/* Parses the flags before the command name and returns the index of that name. Returns -1 if the process should exit
 * with *exit_code. */
static int parse_global(int argc, char **argv, int *exit_code)
{
    *exit_code = EXIT_USAGE;
    for (int i = 1; i < argc; i++) {
        struct text argument = text_of(argv[i]), name, value;
        bool has_value = text_cut(argument, '=', &name, &value);
        if (text_is(argument, "--version") || text_is(argument, "-V") || text_is(argument, "--help") ||
            text_is(argument, "-h")) {
            if (text_ends_with(argument, "ersion") || text_is(argument, "-V"))
                print_version();
            else
                print_help(stdout);
            *exit_code = EXIT_OK;
            return -1;
        }
        if (text_is(name, "--config") || text_is(name, "-c")) {
            if (!has_value && i + 1 >= argc) break;
            *exit_code = read_config(has_value ? value.data : argv[++i]);
            if (*exit_code != EXIT_OK) return -1;
            continue;
        }
        if (argument.length > 0 && argument.data[0] != '-') return i;
        fprintf(stderr, "perun: unknown flag '%s' before the command\n", argv[i]);
        return -1;
    }
    print_help(stderr);
    return -1;
}

static void print_unknown_command(const char *word)
{
    static const char *const replacements[][2] = {{"deploy", "'perun apply PATH', which also updates existing objects"},
                                                  {"explain", "'perun diff PATH --placement'"},
                                                  {"why", "'perun simulate GROUP/PIPELINE EVENTS'"}};
    for (size_t i = 0; i < ARRAY_COUNT(replacements); i++) {
        if (strcmp(word, replacements[i][0]) != 0) continue;
        fprintf(stderr, "perun: '%s' was replaced by %s\n", word, replacements[i][1]);
        return;
    }
    struct nearest nearest = nearest_start(text_of(word));
    OWNED(text_builder) hint = {0};
    for (size_t i = 0; i < ARRAY_COUNT(rows); i++)
        if (rows[i].group[0] != '\0') nearest_offer(&nearest, text_of(rows[i].name));
    nearest_append(&nearest, "", &hint);
    fprintf(stderr, "perun: unknown command '%s'%s; run 'perun --help' to list the commands\n", word,
            text_builder_cstr(&hint));
}

static int run_command(int argc, char **argv)
{
    static char help_flag[] = "--help";
    if (argc > 1 && strcmp(argv[0], "help") == 0) { /* Treat `perun help apply` as `perun apply --help`. */
        argv[0] = argv[1];
        argv[1] = help_flag;
        argc = 2;
    }
    const struct command_row *row = find_row(argv[0]);
    bool is_version = strcmp(argv[0], "version") == 0 || (row != NULL && argc > 1 && strcmp(argv[1], "--version") == 0);
    if (strcmp(argv[0], "help") == 0)
        print_help(stdout);
    else if (is_version)
        print_version();
    else if (row != NULL)
        return row->run(argc - 1, argv + 1);
    else {
        print_unknown_command(argv[0]);
        return EXIT_USAGE;
    }
    return EXIT_OK;
}

int main(int argc, char **argv)
{
    int exit_code = EXIT_OK;
    screen_install_sanitizer();
    int at = parse_global(argc, argv, &exit_code);
    if (at >= 0) exit_code = run_command(argc - at, argv + at);
    free_config();
    if (exit_code == EXIT_OK) command_flush();
    return exit_code;
}
