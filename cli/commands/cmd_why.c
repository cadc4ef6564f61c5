/* Implements `perun why`, which fetches the program and current state of a deployed pipeline and simulates events
 * against them locally. Nothing is published, and the deployed pipeline is not affected. */
#include <sys/stat.h>
#include <unistd.h>

#include "cli/client/client.h"
#include "cli/core/input.h"
#include "cli/commands/simulate.h"
#include "cli/client/state_export.h"
#include "common/base/clock.h"

static int fetch_state(struct client *client, char *const *arguments, struct bytes_buffer *out)
{
    OWNED(state_export) export = {.client = client};
    client_append_pipeline(&export.path, arguments[0], arguments[1]);
    text_append_cstr(&export.path, "/export");
    int exit_code = state_export_read_snapshot(&export, out);
    if (export.why.length > 0) fprintf(stderr, "perun why: %s/%s: %s\n", arguments[0], arguments[1], export.why.data);
    return exit_code;
}

static int simulate_instance(struct client *client, char *const *arguments)
{
    char now[CLOCK_RFC3339_BYTES];
    OWNED(text_builder) name = {0};
    OWNED(bytes_buffer) state = {0};
    OWNED(deployed_program) program = {0};
    int exit_code = deployed_program_fetch(&program, client, arguments[0], arguments[1]);
    if (exit_code == EXIT_OK) exit_code = fetch_state(client, arguments, &state);
    if (exit_code != EXIT_OK) return exit_code;
    clock_format_rfc3339((int64_t)clock_wall_ms(), now);
    text_append_format(&name, "%s/%s", arguments[0], arguments[1]);
    char *simulate[] = {"--why", "--topic",   "--end",   "drop",     "--start",
                        now,     "--program", name.data, "--events", arguments[2]};
    struct simulate_context context = simulate_context_of(&program);
    context.checkpoint = &state;
    return simulate_with(ARRAY_COUNT(simulate), simulate, &context);
}

/* ---- Pipelines with replicas or shards: each is simulated separately ---- */
/* HTTP errors are ignored here, because the later request for the pipeline reports them. */
static int fetch_group(struct client *client, const char *name, struct client_response *out)
{
    OWNED(text_builder) path = {0};
    text_append_cstr(&path, "/pipeline-groups/");
    client_append_segment(&path, name);
    return client_call(client, HTTP_GET, text_builder_cstr(&path), NULL, out);
}

/* Returns the first placement from `p` on that is a replica or shard of the pipeline, or NULL. */
static const struct json *find_replica(const struct json *p, const char *pipeline)
{
    struct text name, replica;
    for (; p != NULL; p = json_next(p))
        if (text_cut(text_of(json_text_or(p, "pipeline_name", "")), '#', &name, &replica) && text_is(name, pipeline))
            break;
    return p;
}

/* Copies a non-seekable input to a temporary file and makes that file stdin, so that it can be reread for each
 * replica. */
static bool spool_to_stdin(const char *path)
{
    OWNED(text_builder) events = {0};
    if (input_read(path, INPUT_BYTES_MAX, &events) != 0) return false;
    FILE *copy = tmpfile();
    bool ok = copy != NULL && fwrite(text_builder_cstr(&events), 1, events.length, copy) == events.length &&
              fflush(copy) == 0 && dup2(fileno(copy), STDIN_FILENO) >= 0;
    if (!ok) perror("perun why: cannot create a temporary file for the events");
    if (copy != NULL) fclose(copy);
    return ok;
}

static int execute(struct client *client, char *const *arguments)
{
    struct stat status;
    OWNED(client_response) group = {0};
    int exit_code = fetch_group(client, arguments[0], &group);
    if (exit_code != EXIT_OK) return exit_code;
    const struct json *p = find_replica(json_first(json_get(group.json, "placements")), arguments[1]);
    if (p == NULL) return simulate_instance(client, arguments);
    bool is_file = strcmp(arguments[2], "-") != 0 && stat(arguments[2], &status) == 0 && S_ISREG(status.st_mode);
    if (!is_file && !spool_to_stdin(arguments[2])) return EXIT_FAILED;
    for (; p != NULL && exit_code == EXIT_OK; p = find_replica(json_next(p), arguments[1])) {
        OWNED(text_builder) name = {0};
        text_append_cstr(&name, json_text_or(p, "pipeline_name", ""));
        fprintf(stderr, "%s/%s:\n", arguments[0], text_builder_cstr(&name));
        if (!is_file) (void)lseek(STDIN_FILENO, 0, SEEK_SET);
        exit_code = simulate_instance(client, (char *[]){arguments[0], name.data, is_file ? arguments[2] : "-"});
    }
    return exit_code;
}

int cmd_why(int argc, char **argv)
{
    static const struct client_command command = {
        .name = "why",
        .subject = SUBJECT_PIPELINE,
        .takes_replica = true,
        .arguments_count = 2,
        .execute = execute,
        .is_text_only = true,
        .usage = "expected GROUP/PIPELINE and an events file (- for standard input)"};
    return client_run(&command, &(struct client_options){0}, argc, argv);
}
