/* Implements `perun invite`, which writes the join file for another machine, and can remove a dead one first. */
#include <sys/stat.h>
#include <unistd.h>

#include "cli/client/client.h"
#include "cli/client/colocation.h"
#include "cli/client/discovery.h"
#include "cli/site/join_file.h"
#include "cli/site/local_needs.h"
#include "cli/site/run_machine.h"
#include "common/base/mem.h"
#include "common/base/url.h"
#include "common/net/api.h"

#define WORKER_ID_ADDRESS_BYTES_MAX 48
#define WORKER_ID_SUFFIX_DIGITS 4
#define TIMEOUT_S 10

struct invite_options {
    char *replace, *state_dir;
};
static const struct option option_rows[] = {
    OPTION_ROW(struct invite_options, replace, "replace" OPTION_DESTRUCTIVE, TEXT, NULL,
               "address of a dead machine to remove first; it is also the default for ADDRESS")
        OPTION_ROW(struct invite_options, state_dir, "state-dir", TEXT, NULL,
                   "state directory of this machine; default: that of PATH, or the one that client commands find")};

struct invitation {
    struct machine own;
    char *folder, *address;
    char *replaced; /* NULL without --replace. */
    struct client client;
    struct client_response members;
    struct option_list replaced_workers;
    bool is_replaced_worker_alive;
    struct text_builder waiting; /* The pipelines that wait for their state. */
};

static void invitation_free(struct invitation *invitation)
{
    machine_free(&invitation->own);
    free(invitation->folder);
    free(invitation->address);
    free(invitation->replaced);
    client_response_free(&invitation->members);
    option_list_free(&invitation->replaced_workers);
    text_builder_free(&invitation->waiting);
}

#define FAIL(format, ...) (fprintf(stderr, "perun invite: " format "\n", __VA_ARGS__), EXIT_FAILED)

static const struct json *first_member(const struct invitation *invitation)
{
    return json_first(json_get(invitation->members.json, "members"));
}

static const struct json *find_member(const struct invitation *invitation, const char *address)
{
    for (const struct json *member = first_member(invitation); member != NULL; member = json_next(member))
        if (machine_has_url(address, json_text_or(member, "address", ""))) return member;
    return NULL;
}

/* ---- Removing a dead machine ---- */

static void on_worker(void *arg, const struct json *worker)
{
    struct invitation *invitation = arg;
    struct text status = text_of(json_text_or(worker, "status", ""));
    if (!machine_has_url(invitation->replaced, json_text_or(worker, "address", ""))) return;
    option_list_add(&invitation->replaced_workers, text_of(json_text_or(worker, "id", "")));
    invitation->is_replaced_worker_alive |= !text_is(status, "unhealthy") && !text_is(status, "dead");
}

static void on_group(void *arg, const struct json *group)
{
    struct text_builder *waiting = arg;
    for (const struct json *p = json_first(json_get(group, "placements")); p != NULL; p = json_next(p))
        if (strcmp(json_text_or(p, "status", ""), "WaitingForState") == 0)
            text_append_format(waiting, " %s/%s", json_text_or(group, "name", ""),
                               json_text_or(p, "pipeline_name", ""));
}

static int delete_object(struct client *client, const char *collection, const char *name, const char *query)
{
    OWNED(text_builder) path = {0};
    OWNED(client_response) response = {0};
    text_append_cstr(&path, collection);
    client_append_segment(&path, name);
    text_append_cstr(&path, query);
    return client_call_checked(client, HTTP_DELETE, text_builder_cstr(&path), NULL, &response);
}

/* Deleting a worker ends the wait for its copies, so no pipeline may be waiting. */
static int remove_machine(struct invitation *invitation)
{
    struct client *client = &invitation->client;
    const char *address = invitation->replaced;
    const struct json *member = find_member(invitation, address);
    char id[24];
    int exit_code = client_each(client, "/workers", "workers", on_worker, invitation);
    if (exit_code == EXIT_OK)
        exit_code = client_each(client, "/pipeline-groups", "pipeline_groups", on_group, &invitation->waiting);
    if (exit_code != EXIT_OK) return exit_code;
    if (member == NULL && invitation->replaced_workers.count == 0)
        return FAIL("%s is not a machine of this site; check 'perun get members', or omit --replace", address);
    if (invitation->is_replaced_worker_alive ||
        (member != NULL && strcmp(json_text_or(member, "status", ""), "UNREACHABLE") != 0))
        return FAIL("%s is still alive; stop it, and try again after a few seconds", address);
    if (invitation->waiting.length > 0)
        return FAIL("%s may have the only copy of the state of%s; start the stopped machines, or accept the loss with "
                    "'perun release GROUP/PIPELINE'",
                    address, invitation->waiting.data);
    snprintf(id, sizeof id, "%u", (unsigned)json_u64_or(member, "node_id", 0));
    if (member != NULL) exit_code = delete_object(client, "/members/", id, "");
    for (size_t i = 0; exit_code == EXIT_OK && i < invitation->replaced_workers.count; i++)
        exit_code = delete_object(client, "/workers/", invitation->replaced_workers.items[i], "?force=true");
    if (exit_code != EXIT_OK) return exit_code;
    fprintf(stderr, "Removed the coordinator and the worker of %s.\n", address);
    fputs("warning: the removed machine and its join file still have admin rights; erase both, or change the site's "
          "keys: docs/operations/grow.md#change-the-keys\n",
          stderr);
    return EXIT_OK;
}

/* ---- The join file ---- */

/* The random suffix keeps the worker of a replaced machine from superseding that of its replacement. */
static char *make_worker_id(const char *address)
{
    struct text_builder id = {0};
    char random[API_SECRET_BYTES];
    api_generate_secret(random);
    text_append_format(&id, "w-%.*s-%.*s", WORKER_ID_ADDRESS_BYTES_MAX, address, WORKER_ID_SUFFIX_DIGITS, random);
    for (char *colon = id.data; (colon = strchr(colon, ':')) != NULL;) *colon = '_';
    return text_builder_take(&id);
}

/* Returns the number of machines that the site will have. */
static size_t write_join_file(const struct invitation *invitation)
{
    OWNED(text_builder) file = {0};
    OWNED(machine) invited = {.address = mem_strdup(invitation->address),
                              .port = invitation->own.port,
                              .worker_id = make_worker_id(invitation->address),
                              .keeps_client_ids = invitation->own.keeps_client_ids};
    for (size_t i = 0; i < MACHINE_FILES; i++) invited.files[i] = mem_strdup(invitation->own.files[i]);
    for (const struct json *member = first_member(invitation); member != NULL; member = json_next(member)) {
        const char *url = json_text_or(member, "address", "");
        if (invitation->replaced == NULL || !machine_has_url(invitation->replaced, url))
            option_list_add(&invited.peers, text_of(url));
    }
    join_file_write(&file, &invited);
    fputs(file.data, stdout);
    command_flush();
    return invited.peers.count + 1;
}

static void protect_output(void)
{
    struct stat status;
    if (fstat(STDOUT_FILENO, &status) == 0 && S_ISREG(status.st_mode) && (status.st_mode & 077) != 0 &&
        fchmod(STDOUT_FILENO, 0600) != 0)
        fputs("warning: other users can read the join file; restrict it with: chmod 600 FILE\n", stderr);
}

static void warn_of_colocation(void *arg UNUSED, const char *connector, const char *machine)
{
    fprintf(stderr,
            "warning: connector %s: its broker or server runs on %s, so its rules stop if that machine fails; "
            "move it to a machine outside the site, or make it redundant\n",
            connector, machine);
}

static int invite(struct invitation *invitation)
{
    const char *address = invitation->address;
    int exit_code = client_call_checked(&invitation->client, HTTP_GET, "/members", NULL, &invitation->members);
    if (exit_code != EXIT_OK) {
        fputs("perun invite: a majority of the site's machines must be running; see docs/operations/grow.md\n", stderr);
        return exit_code;
    }
    if (find_member(invitation, invitation->own.address) == NULL)
        return FAIL("%s is not a machine of the site now; run this command on another one", invitation->own.address);
    if (find_member(invitation, address) != NULL && !text_is(text_of(invitation->replaced), address))
        return FAIL("%s is already a machine of this site; if it is dead, use --replace %s", address, address);
    exit_code = local_needs_print(&invitation->client, address);
    if (exit_code == EXIT_OK)
        exit_code = colocation_each(&invitation->client, invitation->members.json, address, warn_of_colocation, NULL);
    if (exit_code == EXIT_OK && invitation->replaced != NULL) exit_code = remove_machine(invitation);
    if (exit_code != EXIT_OK) return exit_code;
    for (size_t i = 0; i < invitation->own.flags.count; i++)
        fprintf(stderr, "warning: this machine runs with %s; give %s the same setting\n",
                invitation->own.flags.items[i], address);
    protect_output();
    size_t count = write_join_file(invitation);
    fprintf(stderr, "Copy the join file to %s, keep it secret, and run there: perun run --join FILE\n", address);
    if (count == 2) fputs("While the site has two machines, neither may fail. It needs three.\n", stderr);
    return EXIT_OK;
}

static int connect_and_invite(struct invitation *invitation)
{
    OWNED(option_list) servers = {0};
    machine_list_servers(&invitation->own, &servers);
    struct client_options options = {.servers = servers,
                                     .api_key = invitation->own.files[MACHINE_ADMIN_KEY],
                                     .tls_ca_cert =
                                         machine_path(invitation->folder, machine_file_names[MACHINE_CA_CERT]),
                                     .output = "table",
                                     .timeout = TIMEOUT_S,
                                     .strong = true};
    int exit_code = client_open(&invitation->client, &options);
    if (exit_code == EXIT_OK) exit_code = client_close(&invitation->client, invite(invitation));
    free(options.tls_ca_cert);
    return exit_code;
}

/* ---- The arguments ---- */

static int load_own_machine(struct invitation *invitation, const char *state_dir, const char *path)
{
    OWNED(text_builder) why = {0};
    char *found = state_dir != NULL ? mem_strdup(state_dir)
                  : path != NULL    ? run_default_state_dir(path)
                                    : discovery_find_state_dir();
    invitation->folder = found == NULL ? NULL : machine_path(found, MACHINE_FOLDER);
    free(found);
    int rc = invitation->folder == NULL ? ERR_NOT_FOUND : machine_load(&invitation->own, invitation->folder, &why);
    if (rc == ERR_NOT_FOUND)
        return FAIL("%s has no site that can grow; start it with 'perun run PATH --advertise ADDRESS'. If it runs with "
                    "--state-dir, pass that flag here too. For the service, use sudo and omit PATH",
                    state_dir != NULL ? state_dir
                    : path != NULL    ? path
                                      : "this machine");
    return rc == 0 ? EXIT_OK : FAIL("%s; run this command as the site's user, or with sudo", why.data);
}

static int run(const struct invite_options *options, const struct option_rest *rest)
{
    OWNED(invitation) invitation = {0};
    size_t count = rest->positional_count;
    bool has_path = count == 2 || (count == 1 && access(rest->positional[0], F_OK) == 0);
    const char *address = count > has_path ? rest->positional[count - 1] : options->replace;
    if (count > 2 || address == NULL)
        return command_usage("invite", "expected the new machine's address: perun invite site 10.0.0.2 > m2.join");
    invitation.address = machine_parse_address(address);
    invitation.replaced = options->replace == NULL ? NULL : machine_parse_address(options->replace);
    if (options->replace != NULL && invitation.replaced == NULL)
        return command_usage("invite", "--replace must be " MACHINE_ADDRESS_SYNTAX);
    if (invitation.address == NULL) return command_usage("invite", "'%s' must be " MACHINE_ADDRESS_SYNTAX, address);
    if (isatty(STDOUT_FILENO))
        return command_usage("invite", "the join file is secret, so it is not printed on a terminal; add: > FILE");
    int exit_code = load_own_machine(&invitation, options->state_dir, has_path ? rest->positional[0] : NULL);
    if (exit_code != EXIT_OK) return exit_code;
    if (url_host_is_loopback(invitation.address) != url_host_is_loopback(invitation.own.address))
        return FAIL("%s and %s cannot reach each other, because only one is a loopback address", invitation.own.address,
                    invitation.address);
    return connect_and_invite(&invitation);
}

int cmd_invite(int argc, char **argv)
{
    struct invite_options options = {0};
    OWNED(option_rest) rest = {0};
    int exit_code = EXIT_OK;
    if (!command_options("invite", option_rows, ARRAY_COUNT(option_rows), &options, argc, argv, &rest, &exit_code))
        return exit_code;
    exit_code = run(&options, &rest);
    options_free(option_rows, ARRAY_COUNT(option_rows), &options);
    return exit_code;
}
