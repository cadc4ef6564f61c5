/* perun why GROUP PIPELINE EVENTS: the program that runs, with what it remembers now, gets the events here. Nothing is published, and the pipeline does
 * not notice. */
#include "cli/client.h"
#include "cli/known_connectors.h"
#include "cli/simulate.h"
#include "cli/spec_file.h"
#include "common/base/clock.h"

/* With `rest` behind its path. */
static int ask_pipeline(struct client *client, char *const *arguments, enum http_method method, const char *rest, struct client_answer *out)
{
    OWNED(text_builder) path = { 0 };
    client_append_pipeline(&path, arguments[0], arguments[1]);
    text_append_cstr(&path, rest);
    return client_do(client, method, text_builder_cstr(&path), method == HTTP_POST ? "{}" : NULL, out);
}

/* The version that runs may be another one than that of the group. `as` borrows from *version. */
static int fetch_program(struct client *client, char *const *arguments, struct client_answer *version, struct simulated *as)
{
    OWNED(client_answer) placement = { 0 };
    OWNED(text_builder) history = { 0 };
    int exit_code = ask_pipeline(client, arguments, HTTP_GET, "", &placement);
    if (exit_code != EXIT_DONE) return exit_code;
    text_append_cstr(&history, "/pipeline-groups/");
    client_append_segment(&history, arguments[0]);
    text_append_format(&history, "/history?version=%llu", (unsigned long long)json_u64_or(placement.json, "version", 0));
    exit_code = client_do(client, HTTP_GET, text_builder_cstr(&history), NULL, version);
    if (exit_code != EXIT_DONE) return exit_code;
    struct text name, replica;
    uint64_t number = 0;
    if (text_cut(text_of(arguments[1]), '#', &name, &replica)) (void)!text_parse_u64(replica, UINT32_MAX, &number);       /* "px#1" is a replica of px */
    const struct json *pipeline = spec_find_pipeline(json_get(version->json, "spec"), name);
    as->replica = (uint32_t)number;
    as->replicas = (uint32_t)json_u64_or(pipeline, "replicas", 1);
    as->partition_key = json_text_or(pipeline, "partition_key", NULL);
    as->source = json_text_or(pipeline, "source", NULL);
    if (as->source != NULL) return EXIT_DONE;
    fprintf(stderr, "perun why: the program of %s/%s cannot be read\n", arguments[0], arguments[1]);
    return EXIT_FAILED;
}

static int why(struct client *client, char *const *arguments)
{
    char now[CLOCK_RFC3339_BYTES];
    OWNED(text_builder) name = { 0 };
    OWNED(client_answer) checkpoint = { 0 }, version = { 0 };
    struct simulated as = { 0 };
    OWNED(known_connectors) known = { 0 };
    int exit_code = ask_pipeline(client, arguments, HTTP_POST, "/checkpoint", &checkpoint);
    if (exit_code == EXIT_DONE) exit_code = fetch_program(client, arguments, &version, &as);
    if (exit_code == EXIT_DONE) exit_code = known_connectors_ask(&known, client);
    if (exit_code != EXIT_DONE) return exit_code;
    clock_format_rfc3339((int64_t)clock_wall_ms(), now);
    text_append_format(&name, "%s/%s", arguments[0], arguments[1]);
    char *simulate[] = { "--why", "--topic", "--end", "drop", "--start", now, "--program", name.data, "--events", arguments[2] };
    as.checkpoint = checkpoint.json;
    as.vpl = (struct vpl_options){ .connectors = known.items, .connectors_count = known.count, .has_all_connectors = true, .was_accepted = true };
    return simulate_with(ARRAY_COUNT(simulate), simulate, &as);
}

int cmd_why(int argc, char **argv)
{
    static const struct client_command command = { .name = "why", .arguments_count = 3, .work = why, .is_text = true,
                                                   .usage = "name a group, one of its pipelines and a file of events (- is standard input)" };
    return client_run(&command, &(struct client_options){ 0 }, argc, argv);
}
