/* Implements `perun run`, a complete site on one machine. The process only supervises its children: a coordinator, a
 * worker, and a process that applies the files (reconcile.h). In a cluster, a further one watches the members
 * (run_machine.h), and only a machine with files applies them. */
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "cli/client/deployed.h"
#include "cli/client/discovery.h"
#include "cli/client/history.h"
#include "cli/commands/reconcile.h"
#include "cli/commands/run_machine.h"
#include "cli/core/input.h"
#include "cli/local/program_file.h"
#include "cli/local/site_guard.h"
#include "cli/local/supervisor.h"
#include "cli/local/watch.h"
#include "common/base/clock.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/base/service.h"
#include "common/base/state_budget.h"
#include "common/base/url.h"
#include "common/net/api.h"
#include "coordinator/node.h"
#include "worker/node.h"

#define WORKER_CAPACITY "10000" /* The worker's --max-pipelines. A site has no other worker to use. */
#define TICK_MS 300
#define RETRY_MS 20u
#define LOCK_WAIT_MS 1000u /* The children of a killed run hold the lock until they have exited. */
#define WORKER_WAIT_MS 30000u
#define RESUME_WAIT_MS 5000u
#define UNWATCHED_TICK_MS 1000u /* Without --watch, the files are polled only to report them in the health. */
#define CLUSTER_POLL_MS 900u
#define REAPPLY_MS_MIN 500u /* The delay before a file is applied again doubles up to the maximum. */
#define REAPPLY_MS_MAX 5000u
/* The record describes the coordinator's data, so it must be gone if that is deleted or restored from a backup. */
#define FILE_RECORD "/coordinator/" COORDINATOR_FILE_RECORD

struct run_options {
#define X(field, names, kind, fallback, help) OPTION_FIELD(field, kind)
#include "cli/commands/run_options.def"
#undef X
};
static const struct option option_rows[] = {
#define X(field, names, kind, fallback, help) OPTION_ROW(struct run_options, field, names, kind, fallback, help)
#include "cli/commands/run_options.def"
#undef X
};

struct site {
    const struct run_options *options;
    const char *path; /* The folder, program or spec file. NULL if the program is `text`. */
    struct text_builder text, state_dir, file_record;
    struct text_builder url, public_url; /* For the children, and for users. */
    /* The children's keys are independent of the key file. Outside a cluster, they exist only for this run. */
    char *worker_key, *apply_key;
    const char *worker_id;
    struct run_machine machine;
    bool has_files, is_folder, is_program, is_new, is_cluster;
    unsigned port;
    uint64_t started_wall_ms;
    struct site_guard guard;
    struct supervisor supervisor;
    struct child coordinator, worker, apply, members;
};

static void site_free(struct site *site)
{
    site_guard_free(&site->guard);
    run_machine_free(&site->machine);
    free(site->worker_key);
    free(site->apply_key);
    text_builder_free(&site->text);
    text_builder_free(&site->state_dir);
    text_builder_free(&site->file_record);
    text_builder_free(&site->url);
    text_builder_free(&site->public_url);
    text_builder_free(&site->supervisor.log);
    directory_watch_free(&site->coordinator.state);
    directory_watch_free(&site->worker.state);
    directory_watch_free(&site->apply.state);
    directory_watch_free(&site->members.state);
}

/* ---- The arguments of the children ---- */

struct arguments { /* The children are forked without exec, so these never appear on a command line. */
    char *items[24];
    int count;
};

static void arguments_free(struct arguments *arguments)
{
    for (int i = 0; i < arguments->count; i++) free(arguments->items[i]);
}

static void add(struct arguments *arguments, const char *prefix, const char *value) /* Skips a NULL value. */
{
    struct text_builder argument = {0};
    if (value == NULL) return;
    INVARIANT(arguments->count < (int)ARRAY_COUNT(arguments->items));
    text_append_format(&argument, "%s%s", prefix, value);
    arguments->items[arguments->count++] = text_builder_take(&argument);
}

static const char *get_env(const char *name)
{
    return getenv(name);
}

/* Adds the flags that both daemons have. The environment sets the options that `perun run` has no flag for. */
static bool parse_daemon_options(struct site *site, struct arguments *arguments, const struct option *table,
                                 size_t count, void *target)
{
    OWNED(option_rest) rest = {0};
    OWNED(text_builder) why = {0};
    add(arguments, "--log-level=", site->options->log_level);
    add(arguments, "--log-format=", site->options->log_format);
    struct option_sources sources = {.argc = arguments->count, .argv = arguments->items, .variable = get_env};
    if (options_parse(table, count, target, &sources, &rest, &why) == 0) return true;
    fprintf(stderr, "perun run: %s\n", text_builder_cstr(&why));
    return false;
}

static bool has_keys(const struct run_options *o)
{
    return o->api_keys != NULL || text_of(o->api_key).length > 0;
}

/* A child and the coordinator recognize each other by the site's certificate. See tls_trust_own_certificate. */
static void add_credentials(const struct site *site, struct arguments *arguments, const char *key)
{
    const struct run_options *o = site->options;
    add(arguments, "--api-key=", key);
    add(arguments, "--tls-client-cert=", o->tls_cert);
    add(arguments, "--tls-client-key=", o->tls_key);
    add(arguments, "--tls-ca-cert=", site->is_cluster ? o->tls_ca_cert : NULL);
}

/* Appends the URLs of the other machines to a list. */
static void append_peers(const struct site *site, struct text_builder *list)
{
    const struct option_list *peers = &site->machine.identity.peers;
    for (size_t i = 0; i < peers->count; i++)
        text_append_format(list, "%s%s", list->length == 0 ? "" : ",", peers->items[i]);
}

/* ---- The daemons ---- */

/* With --join, a coordinator that has lost its data copies that of the others instead of founding a second cluster. */
static void add_cluster_arguments(const struct site *site, struct arguments *arguments)
{
    OWNED(text_builder) peers = {0};
    append_peers(site, &peers);
    add(arguments, "--join=", text_builder_cstr(&peers));
    add(arguments, "--advertise-address=", site->public_url.data);
    add(arguments, "--cluster-secret-file=", site->machine.secret_file);
    add(arguments, "--api-key=", has_keys(site->options) ? NULL : site->machine.identity.files[MACHINE_ADMIN_KEY]);
}

static int run_coordinator(void *arg)
{
    struct site *site = arg;
    const struct run_options *o = site->options;
    const struct api_key keys[] = {
        {.key = site->worker_key,
         .name = site->is_cluster ? "worker" : site->worker_id,
         .role = API_ROLE_WORKER,
         .workers = site->is_cluster ? "w*" : site->worker_id},
        {.key = site->apply_key, .name = "perun-run", .role = API_ROLE_ADMIN},
        {.key = site->machine.identity.files[MACHINE_ADMIN_KEY], .name = "admin", .role = API_ROLE_ADMIN}};
    bool needs_admin_key = site->is_cluster && has_keys(o);
    struct coordinator_options options = {.is_local = true,
                                          .is_lone_site = !site->is_cluster,
                                          .file_record = site->has_files ? site->file_record.data : NULL,
                                          .files_key = site->apply_key,
                                          .internal_keys = keys,
                                          .internal_keys_count = ARRAY_COUNT(keys) - !needs_admin_key};
    OWNED(arguments) arguments = {0};
    char port[8];
    options.sink_files = &site->guard.workdir;
    snprintf(port, sizeof port, "%u", site->port);
    text_append_cstr(&site->state_dir, "/coordinator");
    add(&arguments, "--data-dir=", text_builder_cstr(&site->state_dir));
    add(&arguments, "--bind=", site->options->bind);
    add(&arguments, "--port=", port);
    add(&arguments, "--api-key=", o->api_key);
    add(&arguments, "--api-keys=", o->api_keys);
    add(&arguments, "--tls-cert=", o->tls_cert);
    add(&arguments, "--tls-key=", o->tls_key);
    add(&arguments, "--tls-ca-cert=", o->tls_ca_cert);
    add(&arguments, "--tls-client-auth=", o->tls_client_auth);
    if (site->is_cluster)
        add_cluster_arguments(site, &arguments);
    else if (o->tls_cert != NULL && getenv("PERUN_ADVERTISE_ADDRESS") == NULL)
        add(&arguments, "--advertise-address=", site->public_url.data);
    if (!parse_daemon_options(site, &arguments, coordinator_option_table, coordinator_option_count, &options))
        return EXIT_USAGE;
    (void)dup2(STDERR_FILENO, STDOUT_FILENO); /* Standard output belongs to the console sinks. */
    int exit_code = coordinator_main(&options);
    options_free(coordinator_option_table, coordinator_option_count, &options);
    return exit_code;
}

/* The coordinator's calls are encrypted with the worker's key, so a port on loopback needs no certificate. */
static void add_worker_port(const struct site *site, struct arguments *arguments)
{
    OWNED(text_builder) port = {0}, url = {0};
    const struct run_options *o = site->options;
    text_append_u64(&port, site->is_cluster ? site->port + MACHINE_WORKER_PORT_OFFSET : 0);
    add(arguments, "--bind=", site->is_cluster ? o->bind : "127.0.0.1");
    add(arguments, "--port=", port.data);
    add(arguments, "--tls-cert=", site->is_cluster ? o->tls_cert : "");
    add(arguments, "--tls-key=", site->is_cluster ? o->tls_key : "");
    add(arguments, "--tls-client-auth=", "none");
    if (!site->is_cluster) return;
    machine_append_url(&url, site->machine.identity.address, site->port + MACHINE_WORKER_PORT_OFFSET);
    add(arguments, "--advertise-address=", url.data);
}

static int run_worker(void *arg)
{
    struct site *site = arg;
    struct worker_options options = {.is_local = true,
                                     .keeps_client_ids =
                                         site->is_cluster ? site->machine.identity.keeps_client_ids : site->is_program};
    OWNED(arguments) arguments = {0};
    /* The worker of a replaced machine must not register again. */
    if (site->is_cluster && WIFEXITED(site->worker.status) && WEXITSTATUS(site->worker.status) == EXIT_SUPERSEDED)
        run_machine_stop_if_removed(&site->machine);
    /* A worker without sink_files reports the lack, so that pipelines with file sinks are not moved to it. */
    if (site->has_files || site->options->workdir != NULL) options.sink_files = &site->guard.workdir;
    append_peers(site, &site->url);
    text_append_cstr(&site->state_dir, "/worker");
    add(&arguments, "--state-dir=", text_builder_cstr(&site->state_dir));
    add(&arguments, "--state-sync=", site->options->is_state_synced ? "true" : "false");
    add(&arguments, "--max-pipelines=", getenv("PERUN_MAX_PIPELINES") == NULL ? WORKER_CAPACITY : NULL);
    add(&arguments, "--coordinator=", text_builder_cstr(&site->url));
    add(&arguments, "--worker-id=", site->worker_id);
    add_worker_port(site, &arguments);
    add_credentials(site, &arguments,
                    has_keys(site->options) || site->options->tls_cert != NULL ? site->worker_key : NULL);
    add(&arguments, "--secrets-dir=", site->options->secrets_dir);
    if (!parse_daemon_options(site, &arguments, worker_option_table, worker_option_count, &options)) return EXIT_USAGE;
    int exit_code = worker_main(&options);
    options_free(worker_option_table, worker_option_count, &options);
    return exit_code;
}

static int run_members(void *arg)
{
    struct site *site = arg;
    return run_machine_watch(&site->machine, site->url.data, site->has_files ? 0 : site->started_wall_ms);
}

/* ---- Applying the files ---- */

/* After a crash, the coordinator still lists the previous worker process as ready for a moment. */
static bool is_worker_away(const struct site *site, struct client *client)
{
    OWNED(client_response) worker = {0};
    return client_get_object(client, "/workers/", site->worker_id, "", &worker) != EXIT_OK ||
           strcmp(json_text_or(worker.json, "status", ""), "ready") != 0 ||
           json_u64_or(worker.json, "incarnation", 0) < site->started_wall_ms;
}

static void on_group(void *is_resuming, const struct json *group)
{
    const char *status = json_text_or(group, "status", "");
    *(bool *)is_resuming |= strcmp(status, "running") != 0 && strcmp(status, "paused") != 0;
}

static bool is_any_group_resuming(const struct site *site UNUSED, struct client *client)
{
    bool is_resuming = false;
    return client_each(client, "/pipeline-groups", "pipeline_groups", on_group, &is_resuming) == EXIT_OK && is_resuming;
}

/* Prints no errors. If the time runs out, applying the files reports the reason. */
static void wait_while(const struct site *site, struct client *client,
                       bool (*condition)(const struct site *, struct client *), uint64_t timeout_ms)
{
    uint64_t deadline_ms = clock_monotonic_ms() + timeout_ms;
    FILE *discarded = fopen("/dev/null", "we");
    if (discarded == NULL) return;
    client->errors = discarded;
    while (condition(site, client) && clock_monotonic_ms() < deadline_ms) client_pause(client, RETRY_MS);
    client->errors = stderr;
    (void)fclose(discarded);
}

/* Returns the rule name if the site runs one file that `perun apply` accepts as a rule. Otherwise returns NULL. */
static char *rule_name(const struct site *site)
{
    char *name = site->path != NULL && text_ends_with(text_of(site->path), ".vpl") ? spec_rule_name(site->path) : NULL;
    if (name != NULL && !text_is_name(text_of(name), LIMIT_NAME_BYTES_MAX)) mem_replace(&name, NULL);
    return name;
}

static bool replace_stdin(struct text content)
{
    int fd = memfd_create("stdin", MFD_CLOEXEC);
    bool is_replaced = fd >= 0 && file_write(fd, content.data, content.length) && lseek(fd, 0, SEEK_SET) == 0 &&
                       dup2(fd, STDIN_FILENO) == STDIN_FILENO;
    (void)close(fd);
    return is_replaced;
}

/* Puts the spec of a single program on standard input. Paths in it are relative to the working directory. */
static bool write_spec(struct site *site, const char *name)
{
    OWNED(text_builder) spec = {0}, source = {0};
    OWNED(source_map) map = {0};
    struct json_writer w = json_writer_of(&spec);
    if (site->path == NULL && (!replace_stdin(text_builder_view(&site->text)) || imports_read("-", &source, &map) != 0))
        return false;
    json_begin_object(&w);
    json_field_cstr(&w, "name", name);
    json_field_array(&w, "pipelines");
    json_begin_object(&w);
    json_field_cstr(&w, "name", name);
    json_field_cstr(&w, site->path == NULL ? "source" : "source_file",
                    site->path == NULL ? text_builder_cstr(&source) : site->path);
    if (site->options->state_budget != NULL) {
        json_field_object(&w, "state");
        json_field_cstr(&w, "budget", site->options->state_budget);
        json_end_object(&w);
    }
    json_end_object(&w);
    json_end_array(&w);
    json_end_object(&w);
    return replace_stdin(text_builder_view(&spec));
}

struct applier {
    struct reconciler reconciler;
    struct site *site;
    struct watch watch;
    uint64_t event_index; /* The last event of the cluster that was read. */
    bool is_save, has_cluster_changed; /* The reasons for the next pass. */
    uint64_t poll_at_ms, retry_at_ms, retry_ms; /* retry_at_ms is 0 unless a retry is planned. */
};

static struct reconciliation apply_files(struct applier *a, bool is_verbose)
{
    struct site *site = a->site;
    struct reconciliation result = {.exit_code = EXIT_FAILED};
    char *name = rule_name(site);
    bool needs_spec = site->is_program && (name == NULL || site->options->state_budget != NULL);
    a->reconciler.path = needs_spec ? "-" : site->path;
    if (!needs_spec || write_spec(site, name == NULL ? "run" : name))
        result = reconcile(&a->reconciler, a->is_save, is_verbose);
    free(name);
    if (is_verbose && result.is_complete && result.exit_code == EXIT_FAILED && site->path != NULL) {
        fputs("A rule that was not applied keeps its previous version.\n", stderr);
        if (!needs_spec)
            fprintf(stderr, "If a flag is suggested above, add it to 'perun apply %s' in another terminal.\n",
                    site->path);
    }
    a->retry_ms = is_verbose || !result.must_retry ? REAPPLY_MS_MIN : 2 * a->retry_ms;
    if (a->retry_ms > REAPPLY_MS_MAX) a->retry_ms = REAPPLY_MS_MAX;
    a->retry_at_ms = result.must_retry ? clock_monotonic_ms() + a->retry_ms : 0;
    a->is_save &= !result.is_complete;
    a->has_cluster_changed = false;
    return result;
}

static void on_event(void *has_changed, const struct json *event)
{
    struct text kind = text_of(json_text_or(event, "kind", ""));
    *(bool *)has_changed |= text_starts_with(kind, "group_") || text_starts_with(kind, "connector_");
}

static void poll_cluster(struct applier *a)
{
    OWNED(capture) ignored = {0};
    capture_begin(&ignored, a->reconciler.client);
    (void)history_each(a->reconciler.client, &a->event_index, 0, NULL, on_event, &a->has_cluster_changed);
    (void)capture_end(&ignored);
    a->poll_at_ms = clock_monotonic_ms() + CLUSTER_POLL_MS;
}

static _Noreturn void keep_applying(struct applier *a)
{
    for (bool watches = a->reconciler.watches;;) {
        client_pause(a->reconciler.client, watches ? TICK_MS : UNWATCHED_TICK_MS);
        uint64_t now_ms = clock_monotonic_ms();
        bool has_changed = a->watch.path != NULL && watch_has_changed(&a->watch, now_ms);
        if (has_changed && watches) {
            supervisor_print("applying the changed files");
            a->is_save = true;
            /* The flags confirm only the changes that were found at startup. */
            a->reconciler.apply.accepted = (struct confirmations){0};
            a->reconciler.apply.prunes = false;
        }
        if (now_ms >= a->poll_at_ms) poll_cluster(a);
        bool is_due = has_changed || a->has_cluster_changed || (a->retry_at_ms != 0 && now_ms >= a->retry_at_ms);
        if (is_due && (!watches || watch_is_settled(&a->watch))) (void)apply_files(a, has_changed && watches);
    }
}

/* True if the site has no reason to continue after its first pass. */
static bool is_futile(const struct applier *a, struct reconciliation first)
{
    OWNED(deployed) deployed = {0};
    if (a->reconciler.watches || first.exit_code != EXIT_FAILED) return false;
    return a->site->path == NULL || (deployed_read(&deployed, a->reconciler.client) == EXIT_OK && deployed.count == 0);
}

static int apply_continuously(struct client *client, char *const *arguments UNUSED)
{
    struct applier *a = container_of(client->options, struct applier, reconciler.apply.client);
    a->reconciler.client = client;
    wait_while(a->site, client, is_worker_away, WORKER_WAIT_MS);
    wait_while(a->site, client, is_any_group_resuming, RESUME_WAIT_MS);
    if (a->site->path != NULL) a->watch = watch_start(a->site->path);
    poll_cluster(a);
    if (is_futile(a, apply_files(a, true)) && a->site->apply.starts == 0) return EXIT_FAILED;
    supervisor_report_ready();
    keep_applying(a);
}

static int run_apply(void *arg)
{
    static const struct client_command command = {.name = "run", .usage = "", .execute = apply_continuously};
    struct site *site = arg;
    const struct run_options *o = site->options;
    struct applier applier = {
        .reconciler = {.record_path = site->file_record.data, .watches = o->watches}, .site = site, .is_save = true};
    OWNED(arguments) arguments = {0};
    if (site->apply.starts == 0) {
        applier.reconciler.apply.prunes = o->prunes;
        applier.reconciler.apply.accepted = (struct confirmations){.allows_state_reset = o->allows_state_reset,
                                                                   .allows_duplicates = o->allows_duplicates,
                                                                   .allows_removal = true};
    }
    add(&arguments, "--server=", text_builder_cstr(&site->url));
    add_credentials(site, &arguments, site->apply_key);
    stdout = stderr;
    log_start_console();
    int exit_code = client_run(&command, &applier, arguments.count, arguments.items);
    directory_watch_free(&applier.reconciler.record_dir);
    return exit_code;
}

/* ---- Supervising ---- */

static void print_banner(struct site *site)
{
    const char *url = text_builder_cstr(&site->public_url);
    fprintf(stderr, "Dashboard: %s\n", url);
    if (site->is_cluster)
        fprintf(stderr, "Admin key: in %s/%s\n", site->machine.folder, machine_file_names[MACHINE_ADMIN_KEY]);
    else if (strcmp(url, DISCOVERY_DEFAULT_URL) != 0)
        fprintf(stderr, "For other commands: export PERUN_SERVER=%s\n", url);
    if (site->is_cluster && !discovery_register(site->state_dir.data))
        fprintf(stderr, "For other commands: export PERUN_STATE_DIR=%s\n", site->state_dir.data);
    fprintf(stderr, "State: %s (%s)\n", text_builder_cstr(&site->state_dir), site->is_new ? "new" : "resumed");
    OWNED(text_builder) worker = {0};
    text_append_format(&worker, "%s/worker", text_builder_cstr(&site->state_dir));
    if (site->machine.identity.peers.count == 0 && site->is_new == (access(worker.data, F_OK) == 0))
        fprintf(stderr, "Warning: %s/%s is missing, so the site starts with empty state unless a backup has it.\n",
                text_builder_cstr(&site->state_dir), site->is_new ? "coordinator" : "worker");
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
    struct child *children[] = {&site->coordinator, &site->worker, &site->apply, &site->members};
    while (!supervisor->is_stopping) {
        bool was_ready = supervisor->is_ready;
        bool awaits_restart = false;
        for (size_t i = 0; i < ARRAY_COUNT(children); i++) {
            if (children[i]->main == NULL) continue;
            if (!supervisor_keep_running(supervisor, children[i])) return false;
            awaits_restart |= children[i]->pid <= 0;
        }
        supervisor_wait(supervisor, awaits_restart ? TICK_MS : -1);
        if (supervisor->is_ready && !was_ready) announce(site);
        if (supervisor->is_ready) supervisor_forward_reload(supervisor, &site->coordinator);
    }
    return true;
}

static char *make_key(const struct site *site, enum machine_file stored)
{
    char key[2 * RUN_KEY_BYTES + 1];
    run_make_key(key);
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
    if (!supervisor_open(&site->supervisor)) return EXIT_FAILED;
    site->supervisor.reloads = site->options->api_keys != NULL || site->options->tls_cert != NULL;
    site->worker_key = make_key(site, MACHINE_WORKER_KEY);
    site->apply_key = make_key(site, MACHINE_APPLY_KEY);
    site->worker_id = site->is_cluster ? site->machine.identity.worker_id : RUN_FIRST_WORKER_ID;
    tls_trust_own_certificate(site->options->tls_cert);
    print_banner(site);
    bool is_graceful = supervise(site);
    (void)supervisor_stop(&site->supervisor, &site->members);
    (void)supervisor_stop(&site->supervisor, &site->apply);
    is_graceful &= supervisor_stop(&site->supervisor, &site->worker);
    is_graceful &= supervisor_stop(&site->supervisor, &site->coordinator);
    is_graceful &= !report_move(&site->coordinator);
    is_graceful &= !report_move(&site->worker);
    if (is_graceful) fprintf(stderr, "Stopped. The state is in %s.\n", text_builder_cstr(&site->state_dir));
    return is_graceful ? EXIT_OK : EXIT_FAILED;
}

/* ---- Claiming the port and the state directory ---- */

static bool is_loopback(const char *address)
{
    return text_starts_with(text_of(address), "127.") || strcmp(address, "::1") == 0;
}

/* Users need a URL that the certificate covers. A name from it would not lead to a site that listens on loopback. */
static void set_urls(struct site *site, const char *host)
{
    const struct run_options *o = site->options;
    OWNED(text_builder) name = {0};
    bool has_name = o->tls_cert != NULL && !tls_is_server_certificate(o->tls_cert, host) &&
                    tls_append_certificate_name(o->tls_cert, &name) &&
                    (!is_loopback(o->bind) || text_is(text_builder_view(&name), "localhost"));
    text_append_cstr(&site->url, o->tls_cert == NULL ? "http://" : "https://");
    text_append(&site->public_url, text_builder_view(&site->url));
    url_append_address(&site->url, host, site->port);
    if (has_name) host = text_builder_cstr(&name);
    url_append_address(&site->public_url, site->is_cluster ? site->machine.identity.address : host, site->port);
}

/* Tests that a daemon can listen. Replaces the port 0 with a free one. */
static bool check_port(const struct run_options *o, unsigned *port)
{
    struct sockaddr_in6 address = {0};
    socklen_t length = sizeof address;
    bool is_v6 = strchr(o->bind, ':') != NULL;
    int rc = is_v6 ? uv_ip6_addr(o->bind, (int)*port, &address) : uv_ip4_addr(o->bind, (int)*port, (void *)&address);
    int fd = socket(is_v6 ? AF_INET6 : AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    bool is_free = rc == 0 && setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int)) == 0 &&
                   bind(fd, (void *)&address, length) == 0 && getsockname(fd, (void *)&address, &length) == 0;
    if (!is_free)
        fprintf(stderr, "perun run: cannot listen on %s port %u: %s; %s\n", o->bind, *port,
                rc != 0 ? "not an IP address" : strerror(errno),
                rc == 0 && errno == EADDRINUSE ? "stop the program that uses it, or pass another --port"
                                               : "check --bind and --port");
    (void)close(fd);
    *port = ntohs(address.sin6_port); /* Both families store the port at the same offset. */
    return is_free;
}

/* Also sets the port and the URLs. */
static bool check_ports(struct site *site)
{
    const struct run_options *o = site->options;
    site->port = (unsigned)o->port;
    bool are_free = check_port(o, &site->port);
    for (unsigned i = 1; are_free && site->is_cluster && i <= MACHINE_WORKER_PORT_OFFSET; i++)
        are_free = check_port(o, &(unsigned){site->port + i});
    set_urls(site, strcmp(o->bind, "::") == 0 ? "::1" : strcmp(o->bind, "0.0.0.0") == 0 ? "127.0.0.1" : o->bind);
    return are_free;
}

/* The children inherit the lock, which lasts until all processes have exited. */
static bool lock_state_dir(const char *path)
{
    uint64_t deadline_ms = clock_monotonic_ms() + LOCK_WAIT_MS;
    int fd = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC), rc = -1;
    while (fd >= 0 && (rc = flock(fd, LOCK_EX | LOCK_NB)) != 0 && clock_monotonic_ms() < deadline_ms)
        (void)poll(NULL, 0, RETRY_MS);
    if (rc != 0 && errno == EWOULDBLOCK)
        fprintf(stderr, "perun run: another perun run is using %s; stop it, or update it with 'perun apply'\n", path);
    else if (rc != 0)
        fprintf(stderr, "perun run: cannot use %s: %s; correct its owner and permissions, or run as its owner\n", path,
                strerror(errno));
    return rc == 0;
}

static bool create_state_dir(const char *path)
{
    char *parent = input_folder_of(path);
    (void)mkdir(parent, 0700);
    free(parent);
    if (mkdir(path, 0700) == 0 || errno == EEXIST) return true;
    fprintf(stderr, "perun run: cannot create %s: %s; make its parent writable, or pass --state-dir\n", path,
            strerror(errno));
    return false;
}

static void find_state_dir(struct site *site)
{
    OWNED(text_builder) data = {0};
    const struct run_options *o = site->options;
    const char *path = o->join != NULL ? o->join : site->path;
    char *fallback = path == NULL ? mem_strdup(".perun/text") : run_default_state_dir(path);
    text_append_cstr(&site->state_dir, o->state_dir != NULL ? o->state_dir : fallback);
    free(fallback);
    text_append_format(&data, "%s/coordinator", text_builder_cstr(&site->state_dir));
    text_append_format(&site->file_record, "%s" FILE_RECORD, text_builder_cstr(&site->state_dir));
    site->is_new = access(text_builder_cstr(&data), F_OK) != 0;
}

/* Changes nothing on failure. */
static bool claim(struct site *site)
{
    const char *state_dir = text_builder_cstr(&site->state_dir);
    OWNED(text_builder) data_dir = {0};
    text_append_format(&data_dir, "%s/coordinator", state_dir);
    if (!coordinator_check_data_dir(text_builder_cstr(&data_dir), site->machine.identity.peers.count == 0))
        return false;
    bool exists = access(state_dir, F_OK) == 0;
    if (exists ? !lock_state_dir(state_dir) || !check_ports(site)
               : !check_ports(site) || !create_state_dir(state_dir) || !lock_state_dir(state_dir))
        return false;
    if (!site->is_cluster || run_machine_establish(&site->machine)) return true;
    char *parent = input_folder_of(state_dir);
    if (!exists && rmdir(state_dir) == 0 && site->options->state_dir == NULL && !site->is_folder) (void)rmdir(parent);
    free(parent);
    return false;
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
    for (size_t i = 0; i < ARRAY_COUNT(variables); i++) site_guard_add(&site->guard, getenv(variables[i]));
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
    if (is_loopback(o->bind) || has_keys(o)) return NULL;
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
    if (has_keys(o)) option_list_add(flags, o->api_keys != NULL ? TEXT("--api-keys") : TEXT("--api-key"));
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
    const char *problem = site->is_cluster ? settle_cluster(&site->machine, o) : settle_lone_site(o);
    return problem == NULL ? EXIT_OK : command_usage("run", "%s", problem);
}

static int run(struct run_options *options, const char *path)
{
    OWNED(site) site = {
        .options = options, .has_files = path != NULL || options->text != NULL, .started_wall_ms = clock_wall_ms()};
    int exit_code = EXIT_FAILED;
    if (!check_credentials(options)) return EXIT_USAGE;
    if (site.has_files && !find_files(&site, path)) return EXIT_FAILED;
    if (options->watches && site.path == NULL) return command_usage("run", "--watch needs a folder or a file");
    if (options->prunes && !site.is_folder) return command_usage("run", "--prune needs a folder");
    if (options->state_budget != NULL && !site.is_program)
        return command_usage("run", "--state-budget applies to a single program; set state.budget in a spec file");
    find_state_dir(&site);
    exit_code = settle_options(&site, options);
    if (exit_code != EXIT_OK) return exit_code;
    guard_files(&site);
    /* A file with an error must not keep its previous version from running. */
    bool must_compile = site.is_program && !options->watches && (site.is_new || site.path == NULL);
    if (must_compile && !check_program(&site, &exit_code)) return exit_code;
    return claim(&site) ? run_site(&site) : EXIT_FAILED;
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
