/* Implements `perun simulate`. It selects the program, the inputs and the initial state, which come from files or from
 * a deployed pipeline. That pipeline is not affected. */
#include <sys/stat.h>
#include <unistd.h>

#include "cli/client/deployed.h"
#include "cli/client/discovery.h"
#include "cli/client/state_export.h"
#include "cli/commands/simulate.h"
#include "cli/core/input.h"
#include "cli/local/deployed_program.h"
#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/history/stream.h"
#include "common/model/state_budget.h"

static const struct option option_rows[] = {
#define X(field, names, kind, fallback, help) OPTION_ROW(struct simulate_options, field, names, kind, fallback, help)
#include "cli/commands/simulate_options.def"
#define SERVER_HELP "coordinator URLs for connector definitions or a deployed pipeline, which also uses PERUN_SERVER"
#include "cli/local/known_connectors.def"
#undef X
};

static struct simulate_context context_of(const struct deployed_program *program)
{
    return (struct simulate_context){.vpl = program->vpl,
                                     .replica = program->replica,
                                     .replicas = program->replicas,
                                     .partition_key = program->partition_key,
                                     .state_budget = program->state_budget,
                                     .source = program->source};
}

/* ---- Events from a file, on the current state of a pipeline ---- */
static int simulate_instance(struct simulate_options options, struct client *client, const char *group,
                             const char *instance)
{
    OWNED(text_builder) label = {0};
    OWNED(bytes_buffer) state = {0};
    OWNED(deployed_program) program = {0};
    OWNED(state_export) export = {.client = client};
    text_append_format(&label, "%s/%s", group, instance);
    client_append_pipeline(&export.path, group, instance);
    text_append_cstr(&export.path, "/export");
    int exit_code = deployed_program_fetch(&program, client, group, instance);
    if (exit_code == EXIT_OK) exit_code = state_export_read_snapshot(&export, &state);
    if (export.why.length > 0) fprintf(stderr, "perun simulate: %s: %s\n", label.data, export.why.data);
    if (exit_code != EXIT_OK) return exit_code;
    struct simulate_context context = context_of(&program);
    context.checkpoint = &state;
    options.program = label.data;
    return simulate_run(&options, &context);
}

/* Copies a non-seekable input to a temporary file and makes that file stdin, so that it can be reread for each
 * replica. */
static bool spool_to_stdin(const char *path)
{
    OWNED(text_builder) events = {0};
    if (input_read_bytes(path, INPUT_BYTES_MAX, &events) != 0) return false;
    FILE *copy = tmpfile();
    bool ok = copy != NULL && fwrite(text_builder_cstr(&events), 1, events.length, copy) == events.length &&
              fflush(copy) == 0 && dup2(fileno(copy), STDIN_FILENO) >= 0;
    if (!ok) perror("perun simulate: cannot create a temporary file for the events");
    if (copy != NULL) fclose(copy);
    return ok;
}

/* Each replica or shard has its own state, and is simulated separately. */
static int simulate_current_state(struct simulate_options options, struct client *client,
                                  const struct pipeline_name *name)
{
    struct stat status;
    OWNED(option_list) replicas = {0};
    int exit_code = deployed_program_list_replicas(&replicas, client, name->group, name->instance);
    if (exit_code != EXIT_OK) return exit_code;
    if (replicas.count == 0) return simulate_instance(options, client, name->group, name->instance);
    if (options.late != NULL)
        return command_usage("simulate", "--late needs one replica, such as %s/%s", name->group, replicas.items[0]);
    bool is_file = strcmp(options.events, "-") != 0 && stat(options.events, &status) == 0 && S_ISREG(status.st_mode);
    if (!is_file && !spool_to_stdin(options.events)) return EXIT_FAILED;
    char standard_input[] = "-";
    if (!is_file) options.events = standard_input;
    for (size_t i = 0; i < replicas.count && exit_code == EXIT_OK; i++) {
        fprintf(stderr, "%s/%s:\n", name->group, replicas.items[i]);
        if (!is_file) (void)lseek(STDIN_FILENO, 0, SEEK_SET);
        exit_code = simulate_instance(options, client, name->group, replicas.items[i]);
    }
    return exit_code;
}

/* ---- The history of a pipeline ---- */
/* `file` replaces the deployed program unless it is NULL. */
static int simulate_history(struct simulate_options options, struct client *client, const struct pipeline_name *name,
                            char *file)
{
    OWNED(text_builder) label = {0};
    OWNED(deployed_program) program = {0};
    int exit_code = deployed_program_fetch(&program, client, name->group, name->instance);
    if (exit_code != EXIT_OK) return exit_code;
    struct simulate_context context = context_of(&program);
    context.client = client;
    context.group = name->group;
    context.pipeline = name->instance;
    if (file != NULL) {
        context.source = NULL;
        context.vpl.bundle = (struct file_bundle){0};
        context.vpl.was_accepted = false;
    }
    text_append_format(&label, "%s/%s", name->group, name->instance);
    options.program = file != NULL ? file : label.data;
    return simulate_run(&options, &context);
}

/* ---- Choosing the pipeline ---- */
static bool is_program_file(const char *argument)
{
    return argument != NULL && (input_has_extension(argument, ".vpl") || strcmp(argument, "-") == 0);
}

/* Appends the name of the pipeline that runs an earlier version of the rule file. */
static int find_pipeline(struct client *client, const char *path, struct text_builder *name)
{
    OWNED(deployed) deployed = {0};
    int exit_code = deployed_read(&deployed, client);
    if (exit_code != EXIT_OK) return exit_code;
    const struct deployed_pipeline *pipeline = deployed_find_rule(&deployed, path, NULL);
    if (pipeline == NULL)
        return command_usage("simulate", "no deployed pipeline matches %s; add its name as GROUP/PIPELINE", path);
    text_append_format(name, "%s/%s", pipeline->group, pipeline->name);
    return EXIT_OK;
}

/* One of `argument`, which names the pipeline, and `file` may be NULL. */
static int simulate_pipeline(const struct simulate_options *options, struct client *client, const char *argument,
                             char *file)
{
    OWNED(text_builder) found = {0};
    OWNED(pipeline_name) name = {0};
    int exit_code = argument != NULL ? EXIT_OK : find_pipeline(client, file, &found);
    if (exit_code != EXIT_OK) return exit_code;
    if (!pipeline_name_parse("simulate", argument != NULL ? argument : found.data, &name)) return EXIT_USAGE;
    if (name.pipeline == NULL) exit_code = client_select_only_pipeline(client, "simulate", &name);
    if (exit_code != EXIT_OK) return exit_code;
    return options->since != NULL ? simulate_history(*options, client, &name, file)
                                  : simulate_current_state(*options, client, &name);
}

/* True for a name with an extension or with several folders, which is probably a mistyped program file. */
static bool resembles_path(const char *name)
{
    return strchr(name, '.') != NULL || strchr(name, '/') != strrchr(name, '/');
}

/* With --since, the arguments are a program file and a pipeline, in any order. One of them may be missing. */
static int simulate_deployed(const struct simulate_options *options)
{
    bool is_file_first =
        is_program_file(options->program) || (options->program == NULL && !is_program_file(options->events));
    const char *name = is_file_first ? options->events : options->program;
    struct client client;
    struct client_options connection = known_connectors_client_options(&options->known);
    if (connection.servers.count == 0) connection.servers = options->cluster;
    discovery_fill(&connection);
    int exit_code = client_open(&client, &connection);
    if (exit_code != EXIT_OK) return exit_code;
    exit_code = simulate_pipeline(options, &client, name, is_file_first ? options->program : options->events);
    if (options->since == NULL && (exit_code == EXIT_NO_COORDINATOR || (exit_code != EXIT_OK && resembles_path(name))))
        fprintf(stderr, "perun simulate: %s is not a file, so it was read as the name of a deployed pipeline\n", name);
    (void)client_close(&client, exit_code); /* Neither the history nor the state depends on a leader. */
    return exit_code;
}

/* ---- The command line ---- */
/* An existing file takes precedence over a pipeline of the same name. */
static bool is_pipeline_name(const char *argument)
{
    struct stat status;
    if (argument == NULL || is_program_file(argument) || argument[0] == '/' || argument[0] == '.') return false;
    return stat(argument, &status) != 0 || S_ISDIR(status.st_mode);
}

/* Returns a usage error, or NULL. */
static const char *check_history_flags(const struct simulate_options *o)
{
    uint64_t ms;
    if (!history_parse_time(text_of(o->since), 0, &ms)) return "--since " HISTORY_TIME_SYNTAX;
    if (o->until != NULL && !history_parse_time(text_of(o->until), 0, &ms)) return "--until " HISTORY_TIME_SYNTAX;
    if (o->state != NULL || o->has_standby || o->restart_every > 0 || o->time != NULL || o->order != NULL)
        return "--since cannot be combined with --state, --standby, --restart-every, --time or --order";
    if (o->known.file != NULL && o->deliver == NULL) return "with --since, --connectors applies only to --deliver";
    if ((o->program == NULL && o->events == NULL) ||
        (o->program != NULL && o->events != NULL && is_program_file(o->program) == is_program_file(o->events)))
        return "--since requires GROUP/PIPELINE, a .vpl file or both, and reads no events file";
    return NULL;
}

/* Returns a usage error, or NULL. */
static const char *check_flags(const struct simulate_options *o, bool is_deployed)
{
    struct event_file_flags flags = simulate_input_flags(o);
    const char *problem = event_file_check_flags(&flags);
    if (problem != NULL) return problem;
    if (strcmp(o->end, "run-out") != 0 && strcmp(o->end, "flush") != 0 && strcmp(o->end, "drop") != 0)
        return "--end must be run-out, flush or drop";
    int64_t start_ms = 0;
    if (o->start != NULL && (clock_parse_time(text_of(o->start), 0, &start_ms) != 0 || start_ms < 0))
        return "--start must be a time in 1970 or later, such as 2026-03-01T10:00:00Z";
    if (state_budget_parse(o->state_budget) == 0) return "--state-budget " STATE_BUDGET_SYNTAX;
    if (o->since != NULL) return check_history_flags(o);
    if (o->deliver != NULL) return "--deliver requires the history of a pipeline: GROUP/PIPELINE --since 1h";
    if (o->program == NULL || o->events == NULL || o->until != NULL)
        return "expected a program and a file of events: perun simulate PROGRAM EVENTS, "
               "perun simulate GROUP/PIPELINE EVENTS, or perun simulate GROUP/PIPELINE --since 1h";
    if (strcmp(o->program, "-") == 0 && strcmp(o->events, "-") == 0)
        return "the program and the events cannot both be standard input";
    if (is_deployed && (o->state != NULL || o->known.file != NULL))
        return "--state and --connectors require a program file, because a deployed pipeline has its own";
    return NULL;
}

/* Returns the --start in the leading comments of an events file, or NULL. The caller frees it. A pipe is not read,
 * because it could not be read again. */
static char *read_start(const char *path)
{
    struct stat status;
    FILE *file = path != NULL && stat(path, &status) == 0 && S_ISREG(status.st_mode) ? fopen(path, "re") : NULL;
    if (file == NULL) return NULL;
    char line[1024], start[64] = "";
    while (fgets(line, sizeof line, file) != NULL && line[0] != '\0') {
        struct text text = text_trim(text_without_mark(text_of(line)));
        if (text.length > 0 && !text_starts_with(text, "#") && !text_starts_with(text, "//")) break;
        const char *flag = text_starts_with(text, SIMULATE_FLAGS_PREFIX) ? strstr(line, " --start") : NULL;
        if (flag != NULL && sscanf(flag, " --start%*[ =\"']%63[^ \"'\t\r\n]", start) == 1) break;
    }
    (void)fclose(file);
    return start[0] == '\0' ? NULL : mem_strdup(start);
}

int simulate_with(int argc, char **argv, const struct simulate_context *context)
{
    struct simulate_options options = {0};
    OWNED(option_rest) rest = {0};
    int exit_code = EXIT_OK;
    if (!command_options("simulate", option_rows, ARRAY_COUNT(option_rows), &options, argc, argv, &rest, &exit_code))
        return exit_code;
    option_rest_take(&rest, &options.program);
    option_rest_take(&rest, &options.events);
    bool is_deployed = options.since != NULL || (context == NULL && is_pipeline_name(options.program));
    if (options.start == NULL && options.time == NULL && !is_deployed) options.start = read_start(options.events);
    options.has_reasons |= is_deployed && options.since == NULL;
    options.is_verbose |= options.has_reasons;
    if (options.end == NULL) options.end = mem_strdup(is_deployed && options.deliver == NULL ? "drop" : "run-out");
    const char *problem = check_flags(&options, is_deployed);
    if (rest.positional_count > 0)
        exit_code = command_usage("simulate", "unexpected argument %s", rest.positional[0]);
    else if (problem != NULL)
        exit_code = command_usage("simulate", "%s", problem);
    else
        exit_code = is_deployed ? simulate_deployed(&options) : simulate_run(&options, context);
    options_free(option_rows, ARRAY_COUNT(option_rows), &options);
    return exit_code;
}

int cmd_simulate(int argc, char **argv)
{
    return simulate_with(argc, argv, NULL);
}
