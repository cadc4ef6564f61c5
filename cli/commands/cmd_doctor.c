/* Implements `perun doctor`, which prints the problems of the cluster with the impact and a fix for each. */
#include "cli/commands/notifier.h"

#define SUBJECTS_SHOWN 5u

static const char *const level_names[LEVELS] = {"critical", "warning", "info"};

struct doctor_command {
    struct client_options options;
    bool watches;
    char *notify, *heartbeat;
    int argc;
    char **argv;
    bool has_run;
};

/* PERUN_WATCH belongs to `perun run`. */
static const struct option option_rows[] = {
    OPTION_ROW(struct doctor_command, watches, "watch|$PERUN_DOCTOR_WATCH", BOOL, "false",
               "keep checking for --notify and --heartbeat, which otherwise make one request as a test")
        OPTION_ROW(struct doctor_command, notify, "notify", TEXT, NULL, NOTIFIER_NOTIFY_HELP)
            OPTION_ROW(struct doctor_command, heartbeat, "heartbeat", TEXT, NULL, NOTIFIER_HEARTBEAT_HELP)};

static void print_condition(const struct finding *finding)
{
    const struct json *c = finding->condition, *owner = doctor_owner_of(finding);
    bool is_one = finding->subjects.count <= 1;
    printf("   since  %s", json_text_or(c, "since", ""));
    if (json_bool_or(c, "acknowledgeable", false) && json_text_or(c, "unit", NULL) == NULL)
        printf("\n   clear  perun acknowledge %s --type %s", json_text_or(owner, "group", ""), finding->text.name);
    else if (json_bool_or(c, "acknowledgeable", false))
        printf(", %llu %s%s\n   clear  perun acknowledge %s%s%s", (unsigned long long)finding->count,
               json_text_or(c, "unit", ""), finding->count == 1 ? "" : "s", json_text_or(owner, "group", ""),
               is_one ? "/" : "", is_one ? json_text_or(owner, "pipeline", "") : "");
    putchar('\n');
}

static void print_finding(const struct doctor *d, const struct finding *finding)
{
    const struct finding_text *text = &finding->text;
    OWNED(text_builder) subjects = {0}, fix = {0};
    size_t count = 0;
    MAP_EACH (entry, &finding->subjects) {
        if (count++ < SUBJECTS_SHOWN) text_append_format(&subjects, "%s%s", count == 1 ? "" : ", ", entry->key);
    }
    if (count > SUBJECTS_SHOWN) text_append_format(&subjects, " and %zu more", count - SUBJECTS_SHOWN);
    doctor_append_fix(&fix, d, finding);
    printf("%-8s  %s%s%s", level_names[text->level], text_builder_cstr(&subjects), count == 0 ? "" : ": ",
           text->problem);
    printf(finding->cause == NULL ? "\n" : ": %s\n", finding->cause);
    printf("  impact  %s\n     fix  %s\n", text->impact, text_builder_cstr(&fix));
    if (finding->condition != NULL) print_condition(finding);
    if (text->alert[0] != '\0') printf("     see  %s in docs/operations/runbooks.md\n", text->alert);
    putchar('\n');
}

static void print_findings(const struct doctor *d, const size_t *counts)
{
    for (enum level level = CRITICAL; level < LEVELS; level++)
        MAP_EACH (entry, &d->findings)
            if (((struct finding *)entry->value)->text.level == level) print_finding(d, entry->value);
    MAP_EACH (entry, &d->skipped) printf("skipped   %s\n", entry->key);
    if (d->findings.count == 0)
        printf("no problems found");
    else
        printf("critical %zu, warning %zu, info %zu", counts[CRITICAL], counts[WARNING], counts[INFO]);
    printf(" (coordinators %llu, workers %llu, pipelines %llu)\n", (unsigned long long)d->members,
           (unsigned long long)d->workers, (unsigned long long)d->pipelines);
}

static void put_finding(struct json_writer *w, const struct doctor *d, const struct finding *finding)
{
    OWNED(text_builder) fix = {0};
    doctor_append_fix(&fix, d, finding);
    json_begin_object(w);
    json_field_cstr(w, "kind", finding->text.name);
    json_field_cstr(w, "level", level_names[finding->text.level]);
    json_field_cstr(w, "problem", finding->text.problem);
    json_field_cstr(w, "cause", finding->cause);
    json_field_u64(w, "count", finding->count);
    json_field_array(w, "subjects");
    MAP_EACH (entry, &finding->subjects) json_put_cstr(w, entry->key);
    json_end_array(w);
    json_field_cstr(w, "impact", finding->text.impact);
    json_field_text(w, "fix", text_builder_view(&fix));
    json_field_cstr(w, "alert", finding->text.alert[0] == '\0' ? NULL : finding->text.alert);
    json_end_object(w);
}

static void print_json(const struct doctor *d)
{
    OWNED(text_builder) out = {0};
    struct json_writer w = json_writer_of(&out);
    json_begin_object(&w);
    json_field_array(&w, "findings");
    for (enum level level = CRITICAL; level < LEVELS; level++)
        MAP_EACH (entry, &d->findings)
            if (((struct finding *)entry->value)->text.level == level) put_finding(&w, d, entry->value);
    json_end_array(&w);
    json_field_array(&w, "skipped");
    MAP_EACH (entry, &d->skipped) json_put_cstr(&w, entry->key);
    json_end_array(&w);
    json_end_object(&w);
    puts(text_builder_cstr(&out));
}

static int report(const struct doctor *d)
{
    size_t counts[LEVELS] = {0};
    MAP_EACH (entry, &d->findings) counts[((struct finding *)entry->value)->text.level]++;
    if (client_is_json_output(d->client))
        print_json(d);
    else
        print_findings(d, counts);
    return counts[CRITICAL] + counts[WARNING] > 0 ? EXIT_FAILED : EXIT_OK;
}

/* A site's environment has the URLs, but a plain `perun doctor` in it must not page anyone. */
static const char *url_to_use(const struct doctor_command *command, const char *flag, const char *value)
{
    bool is_requested = command->watches;
    for (int i = 0; i < command->argc; i++) is_requested |= text_starts_with(text_of(command->argv[i]), flag);
    return is_requested ? value : NULL;
}

static int execute(struct client *client, char *const *arguments UNUSED)
{
    struct doctor_command *command = container_of(client->options, struct doctor_command, options);
    OWNED(doctor) d = {0};
    OWNED(notifier_urls) urls = {0};
    const char *notify = url_to_use(command, "--notify", command->notify);
    const char *heartbeat = url_to_use(command, "--heartbeat", command->heartbeat);
    if (!notifier_urls_read(&urls, "doctor", notify, heartbeat, NULL)) return EXIT_USAGE;
    if (command->watches && !notifier_is_on(&urls))
        return command_usage("doctor", "--watch needs --notify URL or --heartbeat URL");
    if ((notify != NULL || heartbeat != NULL) && !notifier_is_on(&urls))
        fprintf(stderr, "No test request is sent, because the URL is empty.\n");
    if (command->watches) {
        fprintf(stderr, "Watching %s. Press Ctrl-C to stop.\n", client->options->servers.items[0]);
        notifier_watch(client, &urls, client->options->servers.items[0]);
    }
    bool is_delivered = true;
    if (notifier_is_on(&urls))
        is_delivered = notifier_send_once(client, &urls, &d);
    else if (doctor_examine(&d, client) != EXIT_OK)
        return EXIT_USAGE;
    command->has_run = d.coordinator_url != NULL;
    int exit_code = report(&d);
    return is_delivered ? exit_code : EXIT_FAILED;
}

int cmd_doctor(int argc, char **argv)
{
    static const struct client_command command = {.name = "doctor",
                                                  .rows = option_rows,
                                                  .rows_count = ARRAY_COUNT(option_rows),
                                                  .usage = "this command takes no arguments",
                                                  .execute = execute};
    struct doctor_command doctor = {.argc = argc, .argv = argv};
    int exit_code = client_run(&command, &doctor, argc, argv);
    /* Use a distinct exit code if the checks could not run, so that scripts do not mistake this for a result. */
    return exit_code == EXIT_OK || doctor.has_run ? exit_code : EXIT_USAGE;
}
