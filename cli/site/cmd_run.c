/* Implements `perun run`, a complete site on one machine. The process only supervises its children: a coordinator, a
 * worker, and a process that applies the files (run_apply.c). In a cluster, another child watches the members
 * (run_machine.h), and only a machine with files applies them. A last child sends notifications (notifier.h). */
#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

#include "cli/client/discovery.h"
#include "cli/client/spec_file.h"
#include "cli/core/input.h"
#include "cli/local/program_file.h"
#include "cli/site/join_file.h"
#include "cli/site/run_site.h"
#include "common/base/clock.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/base/service.h"
#include "common/model/state_budget.h"
#include "common/base/shell.h"
#include "common/base/url.h"
#include "common/net/api.h"
#include "common/net/own_secrets.h"
#include "common/net/tls.h"
#include "coordinator/node.h"

#define RESTART_POLL_MS 300

static const struct option option_rows[] = {
#define X(field, names, kind, fallback, help) OPTION_ROW(struct run_options, field, names, kind, fallback, help)
#include "cli/site/run_options.def"
#undef X
};

static void site_free(struct site *site)
{
    site_guard_free(&site->guard);
    run_machine_free(&site->machine);
    notifier_urls_free(&site->notifier_urls);
    free(site->worker_key);
    free(site->apply_key);
    text_builder_free(&site->text);
    text_builder_free(&site->state_dir);
    text_builder_free(&site->file_record);
    text_builder_free(&site->url);
    text_builder_free(&site->public_url);
    text_builder_free(&site->supervisor.log);
    text_builder_free(&site->supervisor.audit_path);
    directory_watch_free(&site->coordinator.state);
    directory_watch_free(&site->worker.state);
    directory_watch_free(&site->apply.state);
    directory_watch_free(&site->members.state);
}

/* ---- Supervising ---- */

static void print_banner(struct site *site)
{
    const char *url = text_builder_cstr(&site->public_url);
    OWNED(text_builder) quoted = {0};
    fprintf(stderr, "Dashboard: %s\n", url);
    if (site->is_cluster)
        fprintf(stderr, "Admin key: in %s/%s\n", site->machine.folder, machine_file_names[MACHINE_ADMIN_KEY]);
    else if (strcmp(url, DISCOVERY_DEFAULT_URL) != 0)
        fprintf(stderr, "For other commands: export PERUN_SERVER=%s\n", url);
    if (site->is_cluster && !discovery_register(site->state_dir.data))
        fprintf(stderr, "For other commands: export PERUN_STATE_DIR=%s\n",
                shell_append_word(&quoted, site->state_dir.data));
    if (!notifier_is_on(&site->notifier_urls))
        fputs("Notifications: off; to get a message when the site needs attention, add --notify URL\n", stderr);
    OWNED(text_builder) worker = {0}, coordinator = {0};
    text_append_format(&worker, "%s/worker", text_builder_cstr(&site->state_dir));
    text_append_format(&coordinator, "%s/coordinator", text_builder_cstr(&site->state_dir));
    bool is_restored = coordinator_has_restored_state(coordinator.data);
    fprintf(stderr, "State: %s (%s)\n", text_builder_cstr(&site->state_dir),
            site->is_new  ? "new and empty"
            : is_restored ? "restored from a backup"
                          : "resumed");
    if (!is_restored && site->machine.identity.peers.count == 0 && site->is_new == (access(worker.data, F_OK) == 0))
        fprintf(stderr, "Warning: %s/%s is missing, so %s.\n", text_builder_cstr(&site->state_dir),
                site->is_new ? "coordinator" : "worker",
                site->is_new ? "the site starts with empty state unless a backup has it"
                             : "stateful rules wait until you put it back, or accept the loss with 'perun release'");
}

static void watch_state(const struct site *site, struct child *child, const char *part)
{
    OWNED(text_builder) path = {0};
    text_append_format(&path, "%s/%s", text_builder_cstr(&site->state_dir), part);
    directory_watch_init(&child->state, text_builder_cstr(&path));
}

/* Returns true after printing an error if the next start would not find the child's state. */
static bool report_move(const struct child *child)
{
    OWNED(text_builder) cause = {0};
    if (!directory_watch_is_moved(&child->state)) return false;
    directory_watch_describe(&child->state, &cause);
    fprintf(stderr, "perun run: %s; move it back or restore a backup before the next start\n", cause.data);
    return true;
}

static void announce(struct site *site)
{
    watch_state(site, &site->coordinator, "coordinator");
    watch_state(site, &site->apply, "coordinator");
    watch_state(site, &site->worker, "worker");
    watch_state(site, &site->members, MACHINE_FOLDER);
    if (site->options->watches)
        fprintf(stderr, "Watching %s for changes. Press Ctrl-C to stop.\n", site->path);
    else
        fputs("Press Ctrl-C to stop.\n", stderr);
    service_notify_ready();
}

/* Returns true when a signal requests the stop, and false if the site cannot start. */
static bool supervise(struct site *site)
{
    struct supervisor *supervisor = &site->supervisor;
    struct child *children[] = {&site->coordinator, &site->worker, &site->apply, &site->members, &site->notify};
    while (!supervisor->is_stopping) {
        bool was_ready = supervisor->is_ready;
        bool awaits_restart = false;
        for (size_t i = 0; i < ARRAY_COUNT(children); i++) {
            if (children[i]->main == NULL) continue;
            if (!supervisor_keep_running(supervisor, children[i])) return false;
            awaits_restart |= children[i]->pid <= 0;
        }
        supervisor_wait(supervisor, awaits_restart ? RESTART_POLL_MS : -1);
        if (supervisor->is_ready && !was_ready) announce(site);
        if (supervisor->is_ready) supervisor_forward_reload(supervisor, &site->coordinator);
    }
    return true;
}

static char *make_key(const struct site *site, enum machine_file stored)
{
    char key[API_SECRET_BYTES];
    api_generate_secret(key);
    return mem_strdup(site->is_cluster ? site->machine.identity.files[stored] : key);
}

static int run_site(struct site *site)
{
    bool is_condensed = site->options->log_level == NULL && site->options->log_format == NULL;
    site->coordinator =
        (struct child){.name = "coordinator", .main = run_coordinator, .arg = site, .is_condensed = is_condensed};
    site->worker = (struct child){.name = "worker", .main = run_worker, .arg = site, .is_condensed = is_condensed};
    site->apply = (struct child){.name = "apply", .main = site->has_files ? run_apply : NULL, .arg = site};
    site->members = (struct child){.name = "members", .main = site->is_cluster ? run_members : NULL, .arg = site};
    site->notify =
        (struct child){.name = "notify", .main = notifier_is_on(&site->notifier_urls) ? run_notify : NULL, .arg = site};
    if (!supervisor_open(&site->supervisor)) return EXIT_FAILED;
    text_append_format(&site->supervisor.audit_path, "%s/audit.log", text_builder_cstr(&site->state_dir));
    site->supervisor.reloads = site->options->api_keys != NULL || site->options->tls_cert != NULL;
    site->supervisor.is_cluster = site->is_cluster;
    site->worker_key = make_key(site, MACHINE_WORKER_KEY);
    site->apply_key = make_key(site, MACHINE_APPLY_KEY);
    site->worker_id = site->is_cluster ? site->machine.identity.worker_id : RUN_FIRST_WORKER_ID;
    tls_trust_own_certificate(site->options->tls_cert);
    print_banner(site);
    bool is_graceful = supervise(site);
    (void)supervisor_stop(&site->supervisor, &site->notify);
    (void)supervisor_stop(&site->supervisor, &site->members);
    (void)supervisor_stop(&site->supervisor, &site->apply);
    is_graceful &= supervisor_stop(&site->supervisor, &site->worker);
    is_graceful &= supervisor_stop(&site->supervisor, &site->coordinator);
    is_graceful &= !report_move(&site->coordinator);
    is_graceful &= !report_move(&site->worker);
    if (is_graceful) fprintf(stderr, "Stopped. The state is in %s.\n", text_builder_cstr(&site->state_dir));
    return is_graceful ? EXIT_OK : EXIT_FAILED;
}

/* ---- Checking the arguments ---- */

static bool has_source(const struct program *program)
{
    for (uint32_t i = 0; i < program->types_count; i++)
        if (program->types[i].has_from) return true;
    for (uint32_t i = 0; i < program->streams_count; i++)
        if (program->streams[i].inputs[0].kind == PROGRAM_INPUT_TIMER) return true;
    return false;
}

/* Returns true if a single program is worth starting a site for. Otherwise sets *exit_code. */
static bool check_program(struct site *site, int *exit_code)
{
    OWNED(program_file) file = {0};
    struct pipeline_options pipeline = {0};
    struct vpl_options vpl = {.mode = VPL_RUN, .was_accepted = !site->is_new}; /* The coordinator checks it again. */
    *exit_code = EXIT_FAILED;
    if (site->path == NULL)
        program_file_compile(&file, "-c", text_builder_view(&site->text), &vpl, &pipeline);
    else if (!program_file_load(&file, site->path, &vpl, &pipeline))
        return false;
    if (file.pipeline != NULL && has_source(file.program)) return true;
    program_file_print(&file);
    if (file.pipeline == NULL) return false;
    puts("No stream has a source, so the program would receive no events. Add .from(connector, topic: \"...\"), or "
         "test the program with perun simulate.");
    *exit_code = EXIT_OK;
    return false;
}

/* A program from a pipe can be read only once, so it is treated like --text. */
static bool find_files(struct site *site, const char *path)
{
    struct stat status;
    if (path == NULL) {
        text_append_cstr(&site->text, site->options->text);
    } else if (stat(path, &status) == 0 && (S_ISDIR(status.st_mode) || S_ISREG(status.st_mode))) {
        site->path = path;
        site->is_folder = S_ISDIR(status.st_mode);
    } else if (input_read(path, INPUT_BYTES_MAX, &site->text) != 0) {
        return false;
    }
    site->is_program = site->path == NULL || !(site->is_folder || spec_file_has_suffix(path));
    return true;
}

static const char *options_problem(const struct run_options *o)
{
    if (o->port > UINT16_MAX && o->port != RUN_PORT_UNSET) return "--port must be from 0 to 65535";
    if (state_budget_parse(o->state_budget) == 0) return "--state-budget " STATE_BUDGET_SYNTAX;
    if (o->log_format != NULL && !log_format_parse(o->log_format, &(enum log_format){0}))
        return "--log-format must be text or json";
    if (o->log_level != NULL && !log_level_parse(o->log_level, &(enum log_level){0}))
        return "--log-level must be error, warn, info or debug";
    return NULL;
}

/* Finds the errors before a child starts, so that each is reported once and nothing is created. */
static bool check_credentials(const struct run_options *o)
{
    OWNED(text_builder) why = {0};
    struct coordinator_options options = {.api_keys = o->api_keys,
                                          .tls_cert = o->tls_cert,
                                          .tls_key = o->tls_key,
                                          .tls_ca_cert = o->tls_ca_cert,
                                          .tls_client_auth = o->tls_client_auth};
    if (coordinator_check_credentials(&options, &why) == 0) return true;
    fprintf(stderr, "perun run: %s\n", text_builder_cstr(&why));
    return false;
}

#define NO_FILES "specify one folder or file, --text or --join; 'perun init' writes a starter folder"

/* The functions below complete the options, and return a usage error or NULL. */
static const char *settle_lone_site(struct run_options *o)
{
    if (o->port == RUN_PORT_UNSET) o->port = RUN_DEFAULT_PORT;
    if (o->bind == NULL) o->bind = mem_strdup("127.0.0.1");
    if (url_host_is_loopback(o->bind) || run_has_keys(o)) return NULL;
    return "--bind requires --api-key or --api-keys, because every client on the network could otherwise change the "
           "rules";
}

static const char *settle_cluster(struct run_machine *machine, struct run_options *o)
{
    struct option_list *flags = &machine->identity.flags;
    if (o->tls_cert != NULL || o->tls_key != NULL || o->tls_ca_cert != NULL || o->tls_client_auth != NULL)
        return "a site with --advertise or --join has its own certificates; omit the --tls flags";
    o->port = machine->identity.port;
    mem_replace(&o->bind, machine->identity.bind);
    o->tls_cert = mem_strdup(machine->certificate_file);
    o->tls_key = mem_strdup(machine->certificate_file);
    o->tls_ca_cert = mem_strdup(machine->ca_file);
    o->tls_client_auth = mem_strdup("none");
    option_list_free(flags);
    if (run_has_keys(o)) option_list_add(flags, o->api_keys != NULL ? TEXT("--api-keys") : TEXT("--api-key"));
    if (o->workdir != NULL) option_list_add(flags, TEXT("--workdir"));
    return NULL;
}

/* Returns an exit code. */
static int settle_options(struct site *site, struct run_options *o)
{
    struct run_machine_flags flags = {.state_dir = site->state_dir.data,
                                      .advertise = o->advertise,
                                      .join = o->join,
                                      .bind = o->bind,
                                      .port = o->port,
                                      .keeps_client_ids = site->is_program};
    if (!run_machine_plan(&site->machine, &flags)) return EXIT_FAILED;
    site->is_cluster = site->machine.identity.address != NULL;
    if (!site->has_files && o->join == NULL && site->machine.is_new) return command_usage("run", NO_FILES);
    if (!site->is_cluster && o->api_keys == NULL && !discovery_use_service_key("run", o->site_key_file, &o->api_key))
        return EXIT_FAILED;
    const char *problem = site->is_cluster ? settle_cluster(&site->machine, o) : settle_lone_site(o);
    return problem == NULL ? EXIT_OK : command_usage("run", "%s", problem);
}

/* The daemons also take the paths of their keys from the environment. */
static void guard_files(struct site *site)
{
    static const char *const variables[] = {"PERUN_CLUSTER_SECRET_FILE", "PERUN_TLS_CLIENT_CERT",
                                            "PERUN_TLS_CLIENT_KEY", "SSL_CERT_FILE"};
    const struct run_options *o = site->options;
    const char *paths[] = {command_config_path(), o->secrets_dir, o->api_keys,         o->tls_cert, o->tls_key,
                           o->tls_ca_cert,        o->join,        site->machine.folder};
    site->guard = (struct site_guard){.path = site->path,
                                      .text = text_builder_view(&site->text),
                                      .state_dir = text_builder_cstr(&site->state_dir),
                                      .workdir.path = o->workdir};
    site_guard_init(&site->guard);
    for (size_t i = 0; i < ARRAY_COUNT(paths); i++) site_guard_add(&site->guard, paths[i]);
    site_guard_add(&site->guard, o->site_key_file);
    site_guard_add(&site->guard, site->notifier_urls.notify.file);
    site_guard_add(&site->guard, site->notifier_urls.heartbeat.file);
    for (size_t i = 0; i < ARRAY_COUNT(variables); i++) site_guard_add(&site->guard, getenv(variables[i]));
}

static void add_own_secrets(const struct site *site)
{
    own_secrets_add_key(site->options->api_key);
    own_secrets_add_file(site->options->api_keys);
    own_secrets_add_file(site->options->site_key_file);
    own_secrets_add_key("-----BEGIN " JOIN_FILE_LABEL); /* Matches the join files of all machines. */
    for (enum machine_file file = 0; file < MACHINE_FILES; file++)
        if (file != MACHINE_CA_CERT) own_secrets_add_key(site->machine.identity.files[file]);
}

static int run(struct run_options *options, const char *path)
{
    OWNED(site) site = {
        .options = options, .has_files = path != NULL || options->text != NULL, .started_wall_ms = clock_wall_ms()};
    int exit_code = EXIT_FAILED;
    if (!check_credentials(options)) return EXIT_USAGE;
    if (!notifier_urls_read(&site.notifier_urls, "run", options->notify, options->heartbeat, options->secrets_dir))
        return EXIT_USAGE;
    if (site.has_files && !find_files(&site, path)) return EXIT_FAILED;
    if (options->watches && site.path == NULL) return command_usage("run", "--watch needs a folder or a file");
    if (options->prunes && !site.is_folder) return command_usage("run", "--prune needs a folder");
    if (options->state_budget != NULL && !site.is_program)
        return command_usage("run", "--state-budget applies to a single program; set state.budget in a spec file");
    run_find_state_dir(&site);
    exit_code = settle_options(&site, options);
    if (exit_code != EXIT_OK) return exit_code;
    guard_files(&site);
    add_own_secrets(&site);
    /* A file with an error must not keep its previous version from running. */
    bool must_compile = site.is_program && !options->watches && (site.is_new || site.path == NULL);
    if (must_compile && !check_program(&site, &exit_code)) return exit_code;
    return run_claim(&site) ? run_site(&site) : EXIT_FAILED;
}

int cmd_run(int argc, char **argv)
{
    struct run_options options = {.port = RUN_PORT_UNSET};
    OWNED(option_rest) rest = {0};
    int exit_code = EXIT_OK;
    if (!command_options("run", option_rows, ARRAY_COUNT(option_rows), &options, argc, argv, &rest, &exit_code))
        return exit_code;
    size_t sources = rest.positional_count + (options.file != NULL) + (options.text != NULL);
    if (sources > 0 && options.join != NULL)
        exit_code = command_usage(
            "run",
            "--join takes no files, because only the first machine applies them; omit them, and use 'perun apply'");
    else if (sources > 1 || (sources == 0 && options.join == NULL && options.state_dir == NULL))
        exit_code = command_usage("run", NO_FILES);
    else if (options_problem(&options) != NULL)
        exit_code = command_usage("run", "%s", options_problem(&options));
    else
        exit_code = run(&options, rest.positional_count > 0 ? rest.positional[0] : options.file);
    options_free(option_rows, ARRAY_COUNT(option_rows), &options);
    return exit_code;
}
