/* Creates, checks and maintains the identity of a machine for `perun run`. */
#include "cli/site/run_machine.h"

#include <errno.h>
#include <netdb.h>
#include <signal.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "cli/client/client.h"
#include "cli/client/colocation.h"
#include "cli/client/parts.h"
#include "cli/site/certificates.h"
#include "cli/site/join_file.h"
#include "cli/site/supervisor.h"
#include "cli/ui/screen.h"
#include "common/base/clock.h"
#include "common/base/directory_watch.h"
#include "common/base/file.h"
#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/base/shell.h"
#include "common/base/url.h"
#include "common/net/api.h"
#include "common/net/tls.h"
#include "coordinator/node.h"

#define STOPPED_WAIT_MS 3000u /* The cluster notices within this period that a machine has stopped. */
#define JOIN_TIMEOUT_S 10
#define POLL_TIMEOUT_S 2
#define POLL_MS 1000u
#define RETRY_MS 100u
#define COLOCATION_MS 60000u /* The interval at which the connectors are compared with the machines. */
#define READY_WAIT_MS 30000u
#define SEE_GUIDE "see docs/operations/grow.md"

PRINTF_LIKE(1, 2) static bool fail(const char *format, ...)
{
    va_list args;
    va_start(args, format);
    fputs("perun run: ", stderr);
    vfprintf(stderr, format, args);
    fputc('\n', stderr);
    va_end(args);
    return false;
}

char *run_default_state_dir(const char *path)
{
    struct text_builder out = {0};
    struct stat status;
    const char *slash = strrchr(path, '/'), *file = slash == NULL ? path : slash + 1;
    if (stat(path, &status) == 0 && S_ISDIR(status.st_mode))
        text_append_format(&out, "%s%s.perun", path, file[0] == '\0' ? "" : "/");
    else
        text_append_format(&out, "%.*s.perun/%s", (int)(file - path), path, file);
    return text_builder_take(&out);
}

void run_machine_free(struct run_machine *machine)
{
    machine_free(&machine->identity);
    free(machine->folder);
    free(machine->data_dir);
    free(machine->ca_file);
    free(machine->certificate_file);
    free(machine->secret_file);
}

/* ---- Deciding the identity ---- */

static bool load_identity(struct run_machine *m)
{
    OWNED(text_builder) why = {0};
    int rc = machine_load(&m->identity, m->folder, &why);
    m->is_new = rc == ERR_NOT_FOUND;
    if (rc == 0 && !certificates_is_ca(m->identity.files[MACHINE_CA_CERT], m->identity.files[MACHINE_CA_KEY]))
        text_append_format(&why, "%s or its key is damaged", m->ca_file);
    return why.length == 0 ||
           fail("%s; repair the file, or copy it from another machine of the site; " SEE_GUIDE, why.data);
}

static bool use_join_file(struct run_machine *m, const struct run_machine_flags *flags)
{
    OWNED(text_builder) file = {0}, why = {0};
    OWNED(machine) invited = {0};
    if (file_load_text(flags->join, LIMIT_CREDENTIAL_FILE_BYTES_MAX, &file, &why) != 0)
        return fail("cannot read the join file %s: %s", flags->join, text_builder_cstr(&why));
    const char *problem = join_file_parse(&invited, text_builder_view(&file));
    if (problem != NULL) return fail("%s %s; copy it again, or create one with 'perun invite'", flags->join, problem);
    OWNED(text_builder) quoted = {0};
    struct stat status;
    if (stat(flags->join, &status) == 0 && (status.st_mode & S_IROTH) != 0)
        fprintf(stderr, "warning: every user can read %s, which gives full control of the site; run: chmod o= %s\n",
                flags->join, shell_append_word(&quoted, flags->join));
    bool is_foreign = m->is_new ? access(m->data_dir, F_OK) == 0
                                : !text_equal(text_trim(text_of(invited.files[MACHINE_CA_CERT])),
                                              text_of(m->identity.files[MACHINE_CA_CERT]));
    if (is_foreign)
        return fail("%s is for another cluster than the state in %s; use the right file, or pass another --state-dir",
                    flags->join, flags->state_dir);
    if (!m->is_new && strcmp(invited.address, m->identity.address) != 0)
        return fail("%s is for the address %s, but %s holds the state of %s; use the right file, or pass another "
                    "--state-dir",
                    flags->join, invited.address, flags->state_dir, m->identity.address);
    if (!m->is_new) return true;
    m->identity = invited;
    invited = (struct machine){0};
    return true;
}

static bool create_identity(struct run_machine *m, const struct run_machine_flags *flags)
{
    struct text_builder cert = {0}, key = {0};
    if (coordinator_stored_members(m->data_dir) > 1)
        return fail("%s belongs to a cluster of several coordinators, which new keys would split; restore %s, or "
                    "remove the other coordinators first",
                    m->data_dir, m->folder);
    m->identity = (struct machine){.port = RUN_DEFAULT_PORT,
                                   .worker_id = mem_strdup(RUN_FIRST_WORKER_ID),
                                   .keeps_client_ids = flags->keeps_client_ids};
    certificates_create_ca(&cert, &key);
    m->identity.files[MACHINE_CA_CERT] = text_builder_take(&cert);
    m->identity.files[MACHINE_CA_KEY] = text_builder_take(&key);
    for (size_t i = MACHINE_SECRET; i < MACHINE_FILES; i++)
        api_generate_secret(m->identity.files[i] = mem_zalloc(API_SECRET_BYTES));
    return true;
}

/* The other machines store this one's URL, so it can change only before the machine has any peer. */
static bool set_url(struct run_machine *m, const struct run_machine_flags *flags)
{
    struct machine *identity = &m->identity;
    char *address = flags->advertise == NULL ? mem_strdup(identity->address) : machine_parse_address(flags->advertise);
    if (address == NULL) return fail("--advertise must be " MACHINE_ADDRESS_SYNTAX);
    unsigned port = flags->port == RUN_PORT_UNSET ? identity->port : (unsigned)flags->port;
    bool has_moved = !text_is(text_of(identity->address), address) || (port != identity->port && !m->is_new);
    bool may_move = !has_moved || identity->peers.count == 0;
    if (may_move) mem_replace(&identity->address, address);
    free(address);
    if (!may_move)
        return fail("the other machines expect this one at the address %s and the port %u; omit --advertise and "
                    "--port, or move it with 'perun invite --replace'",
                    identity->address, identity->port);
    identity->port = port;
    return (port > 0 && port <= MACHINE_PORT_MAX) ||
           fail("--port must be from 1 to %u, because a machine of a cluster also uses the next two", MACHINE_PORT_MAX);
}

static bool is_own_address(const struct addrinfo *address)
{
    int fd = socket(address->ai_family, SOCK_STREAM | SOCK_CLOEXEC, 0);
    bool is_own = bind(fd, address->ai_addr, address->ai_addrlen) == 0;
    (void)close(fd);
    return is_own;
}

static bool set_bind(struct machine *identity, const struct run_machine_flags *flags)
{
    struct addrinfo *found = NULL;
    char host[NI_MAXHOST] = "";
    mem_replace(&identity->bind, flags->bind);
    if (flags->bind != NULL)
        return !url_host_is_loopback(flags->bind) || strcmp(flags->bind, identity->address) == 0 ||
               fail("other machines cannot reach %s with --bind %s; omit that flag", identity->address, flags->bind);
    int rc = getaddrinfo(identity->address, NULL, &(struct addrinfo){.ai_socktype = SOCK_STREAM}, &found);
    if (rc != 0) return fail("cannot resolve %s: %s", identity->address, gai_strerror(rc));
    for (const struct addrinfo *at = found; at != NULL && host[0] == '\0'; at = at->ai_next)
        if (is_own_address(at))
            (void)getnameinfo(at->ai_addr, at->ai_addrlen, host, sizeof host, NULL, 0, NI_NUMERICHOST);
    freeaddrinfo(found);
    /* Debian maps a machine's own name to this address. */
    bool is_placeholder = strcmp(host, "127.0.1.1") == 0 && strcmp(host, identity->address) != 0;
    identity->bind = mem_strdup(is_placeholder ? "0.0.0.0" : host);
    if (host[0] != '\0') return true;
    if (flags->join != NULL)
        return fail("%s is for the address %s, which this machine does not have; run 'perun invite' with this "
                    "machine's address, or add --bind behind NAT",
                    flags->join, identity->address);
    return fail("this machine does not have the address %s; correct --advertise, or add --bind behind NAT",
                identity->address);
}

/* Reports an error and returns false if the coordinator's directory is missing. While the other machines are down, a
 * first machine that has lost its disk cannot be told from a new site. */
static bool has_site(const struct run_machine *m)
{
    return access(m->data_dir, F_OK) == 0 || errno != ENOENT ||
           fail("--advertise needs an existing site, but %s is missing.\n"
                "  If this machine belonged to a cluster, a new site would run the rules twice. Run 'perun invite "
                "--replace %s' on another machine, and start this one with --join.\n"
                "  To create a new site, start it once without --advertise; " SEE_GUIDE,
                m->data_dir, m->identity.address);
}

bool run_machine_plan(struct run_machine *out, const struct run_machine_flags *flags)
{
    out->folder = machine_path(flags->state_dir, MACHINE_FOLDER);
    out->data_dir = machine_path(flags->state_dir, "coordinator");
    out->ca_file = machine_path(out->folder, machine_file_names[MACHINE_CA_CERT]);
    out->certificate_file = machine_path(out->folder, MACHINE_CERTIFICATE);
    out->secret_file = machine_path(out->folder, machine_file_names[MACHINE_SECRET]);
    if (!load_identity(out)) return false;
    if (out->is_new && flags->join == NULL && flags->advertise == NULL) return true;
    if (flags->join != NULL ? !use_join_file(out, flags) : out->is_new && !create_identity(out, flags)) return false;
    bool needs_site = flags->advertise != NULL && flags->join == NULL;
    return set_url(out, flags) && set_bind(&out->identity, flags) && (!needs_site || has_site(out));
}

/* ---- Asking the cluster ---- */

struct observer { /* Must not move in memory. */
    struct run_machine *machine;
    struct client_options options;
    struct client client;
    struct client_response members;
    struct text_builder errors; /* Of the last request. */
    struct text_builder colocated; /* Describes the brokers and servers that run on the machines. */
    uint64_t colocated_until_ms; /* The monotonic time at which `colocated` is outdated. */
};

static bool observer_open(struct observer *o, struct run_machine *m, struct option_list servers, char *ca_file,
                          char *certificate, double timeout_s)
{
    *o = (struct observer){.machine = m,
                           .options = {.servers = servers,
                                       .api_key = m->identity.files[MACHINE_APPLY_KEY],
                                       .tls_ca_cert = ca_file,
                                       .tls_client_cert = certificate,
                                       .output = "table",
                                       .timeout = timeout_s}};
    return client_open(&o->client, &o->options) == EXIT_OK;
}

static bool observer_get(struct observer *o, const char *path, struct client_response *out)
{
    OWNED(capture) capture = {0};
    client_response_free(out);
    *out = (struct client_response){0};
    o->client.server_index = 0;
    capture_begin(&capture, &o->client);
    bool is_read = client_call_checked(&o->client, HTTP_GET, path, NULL, out) == EXIT_OK;
    text_builder_clear(&o->errors);
    text_append_cstr(&o->errors, capture_end(&capture));
    if (!is_read) *out = (struct client_response){0};
    return is_read;
}

/* Returns false also if the list may be outdated, because there is no leader. */
static bool read_members(struct observer *o)
{
    return observer_get(o, "/members", &o->members) && o->client.stale_since[0] == '\0' &&
           json_count(json_get(o->members.json, "members")) > 0;
}

static const struct json *first_member(const struct observer *o)
{
    return json_first(json_get(o->members.json, "members"));
}

static const struct json *own_member(const struct observer *o)
{
    OWNED(text_builder) url = {0};
    machine_append_url(&url, o->machine->identity.address, o->machine->identity.port);
    for (const struct json *member = first_member(o); member != NULL; member = json_next(member))
        if (strcmp(json_text_or(member, "address", ""), url.data) == 0) return member;
    return NULL;
}

/* A replacement can have the same address, but it has another node id. After the restore of a backup, this machine
 * leads before it has updated its address. */
static bool is_listed(const struct observer *o, uint32_t id)
{
    return json_u64_or(own_member(o), "node_id", 0) == id || (json_u64_or(o->members.json, "leader_id", 0) == id &&
                                                              json_count(json_get(o->members.json, "members")) == 1);
}

/* Only the leader's list is proof. */
static bool is_removed(struct observer *o, uint32_t id)
{
    if (o->machine->identity.peers.count == 0 || is_listed(o, id)) return false;
    o->options.strong = true;
    bool is_confirmed = read_members(o) && !is_listed(o, id);
    o->options.strong = false;
    if (is_confirmed)
        (void)fail("this machine was replaced or removed, and the site continues without it; to add it again, use a "
                   "new join file from 'perun invite' and an empty state directory");
    return is_confirmed;
}

static bool was_member(const struct run_machine *m)
{
    return m->identity.peers.count > 0 && coordinator_stored_id(m->data_dir) != 0;
}

static bool may_restart(struct run_machine *m, char *ca_file)
{
    static struct observer o; /* The process exits without closing it. */
    return !observer_open(&o, m, m->identity.peers, ca_file, NULL, POLL_TIMEOUT_S) || !read_members(&o) ||
           !is_removed(&o, coordinator_stored_id(m->data_dir));
}

static bool may_join(struct run_machine *m, char *ca_file)
{
    static struct observer o; /* The process exits without closing it. */
    if (!observer_open(&o, m, m->identity.peers, ca_file, NULL, JOIN_TIMEOUT_S)) return false;
    for (uint64_t until_ms = clock_monotonic_ms() + STOPPED_WAIT_MS;; client_pause(&o.client, RETRY_MS)) {
        if (!observer_get(&o, "/members", &o.members)) break;
        if (strcmp(json_text_or(own_member(&o), "status", ""), "HEALTHY") != 0) return true;
        if (clock_monotonic_ms() >= until_ms)
            return fail("the site already has a running machine with the address %s; run 'perun invite' with this "
                        "machine's address",
                        m->identity.address);
    }
    struct text rest = text_builder_view(&o.errors), line, cause;
    while (text_cut(rest, '\n', &line, &rest)) /* The client's advice names flags that do not apply here. */
        if (text_cut(line, ';', &cause, &line)) fprintf(stderr, "%.*s\n", TEXT_ARGS(cause));
    return fail("no machine in the join file accepts it, so they are unreachable or now belong to another cluster; "
                "try again when they run, or run 'perun invite' on a running machine");
}

/* A client starts threads, which the supervisor must not have. */
static bool check_in_child(bool (*check)(struct run_machine *, char *), struct run_machine *m, char *ca_file)
{
    int status = 0;
    (void)signal(SIGCHLD, SIG_DFL);
    (void)fflush(NULL);
    pid_t pid = fork();
    if (pid == 0) _exit(check(m, ca_file) ? EXIT_OK : EXIT_FAILED);
    if (pid < 0 || waitpid(pid, &status, 0) != pid) return fail("cannot start: %s", strerror(errno));
    return status == 0;
}

/* A new site in the place of a member that has lost its disk would run every rule a second time. */
static bool is_unclaimed(const struct machine *identity)
{
    OWNED(text_builder) raft_bind = {0}, caller = {0};
    url_append_address(&raft_bind, identity->bind, identity->port + 1);
    if (!coordinator_is_awaited(raft_bind.data, &caller)) return true;
    return fail("%s still counts %s as a machine of its site, and a new site would run the rules twice; run 'perun "
                "invite --replace %s' there, and start this machine with --join",
                caller.data, identity->address, identity->address);
}

/* ---- Storing the identity ---- */

static bool store_new_identity(struct run_machine *m)
{
    OWNED(text_builder) draft = {0}, why = {0};
    bool is_invited = m->identity.peers.count > 0;
    if (!is_invited && !is_unclaimed(&m->identity)) return false;
    text_append_format(&draft, "%s.new", m->folder);
    char *ca_file = machine_path(draft.data, machine_file_names[MACHINE_CA_CERT]);
    bool is_stored = (machine_create(&m->identity, draft.data, &why) == 0 || fail("%s", why.data)) &&
                     (!is_invited || check_in_child(may_join, m, ca_file)) &&
                     ((rename(draft.data, m->folder) == 0 && file_sync_parent_directory(m->folder)) ||
                      fail("cannot create %s: %s", m->folder, strerror(errno)));
    if (!is_stored) machine_remove(draft.data);
    free(ca_file);
    return is_stored;
}

bool run_machine_establish(struct run_machine *m)
{
    OWNED(text_builder) certificate = {0}, why = {0};
    const struct machine *identity = &m->identity;
    if (was_member(m) && !check_in_child(may_restart, m, m->ca_file)) return false;
    if (m->is_new && !store_new_identity(m)) return false;
    int rc = machine_save(identity, m->folder, &why);
    if (rc == 0 && !tls_is_server_certificate(m->certificate_file, identity->address)) {
        certificates_issue(&certificate, identity->files[MACHINE_CA_CERT], identity->files[MACHINE_CA_KEY],
                           identity->address);
        rc = machine_save_file(m->folder, MACHINE_CERTIFICATE, text_builder_view(&certificate), &why);
    }
    return rc == 0 || fail("%s", why.data);
}

/* ---- Watching the members ---- */

static _Noreturn void stop_site(void)
{
    (void)kill(getppid(), SIGTERM);
    for (;;) (void)pause();
}

/* The supervisor's copy of the identity has only the peers that the site started with. */
static void reload_peers(struct run_machine *m)
{
    OWNED(machine) stored = {0};
    OWNED(text_builder) ignored = {0};
    if (machine_load(&stored, m->folder, &ignored) != 0) return;
    option_list_free(&m->identity.peers);
    m->identity.peers = stored.peers;
    stored.peers = (struct option_list){0};
}

void run_machine_stop_if_removed(struct run_machine *m)
{
    reload_peers(m);
    if (was_member(m) && !check_in_child(may_restart, m, m->ca_file)) stop_site();
}

static void append_colocated(void *arg, const char *connector, const char *machine)
{
    struct text_builder *out = arg;
    text_append_format(out, "%s%s (connector %s)", out->length == 0 ? "" : ", ", machine, connector);
}

/* After an error, the previous result stays in use until the next poll. */
static void find_colocated(struct observer *o)
{
    OWNED(capture) capture = {0};
    OWNED(text_builder) found = {0};
    capture_begin(&capture, &o->client);
    int exit_code = colocation_each(&o->client, o->members.json, NULL, append_colocated, &found);
    (void)capture_end(&capture);
    if (exit_code != EXIT_OK) return;
    text_builder_clear(&o->colocated);
    text_append(&o->colocated, text_builder_view(&found));
    o->colocated_until_ms = clock_monotonic_ms() + COLOCATION_MS;
}

static void describe_members(struct observer *o, struct text_builder *out)
{
    OWNED(text_builder) stalled = {0};
    unsigned voters = 0;
    for (const struct json *member = first_member(o); member != NULL; member = json_next(member)) {
        if (strcmp(json_text_or(member, "role", ""), "voter") != 0) continue;
        voters++;
        const char *address = json_text_or(member, "address", "");
        if (json_bool_or(member, "disk_stalled", false))
            text_append_format(&stalled, "%s%s", stalled.length == 0 ? "" : ", ", address);
        /* Right after a start, the leader has not heard from this machine yet. */
        else if (member != own_member(o) && strcmp(json_text_or(member, "status", ""), "UNREACHABLE") == 0)
            text_append_format(out, "%s%s", out->length == 0 ? "warning: unreachable machines: " : ", ", address);
    }
    if (out->length > 0 || voters < 3)
        o->colocated_until_ms = 0;
    else if (clock_monotonic_ms() >= o->colocated_until_ms)
        find_colocated(o);
    if (out->length > 0)
        text_append_cstr(out, "; start them, or replace them with 'perun invite --replace ADDRESS > FILE'");
    else if (stalled.length > 0)
        text_append_format(out, "warning: machines whose disk does not complete writes: %s; check their disks",
                           stalled.data);
    else if (voters == 1)
        text_append_cstr(out, "the site has one machine; add two more with 'perun invite ADDRESS > FILE'");
    else if (voters == 2)
        text_append_cstr(out, "warning: the site has two machines, and neither may fail; add a third with "
                              "'perun invite ADDRESS > FILE'");
    else if (o->colocated.length > 0)
        text_append_format(
            out,
            "the site has %u machines, but rules stop if the machine of their broker or server fails: %s; " SEE_GUIDE,
            voters, o->colocated.data);
    else
        text_append_format(out, "the site has %u machines, and survives the loss of %u", voters, (voters - 1) / 2);
}

/* Prints the situation if it differs from `printed`. */
static void record_members(struct observer *o, uint32_t id, struct text_builder *printed)
{
    OWNED(text_builder) situation = {0};
    struct machine *identity = &o->machine->identity;
    option_list_free(&identity->peers);
    for (const struct json *member = first_member(o); member != NULL; member = json_next(member)) {
        struct text url = text_of(json_text_or(member, "address", ""));
        if (json_u64_or(member, "node_id", 0) != id && text_starts_with(url, "https://"))
            option_list_add(&identity->peers, url);
    }
    if (machine_save(identity, o->machine->folder, &situation) == 0) describe_members(o, &situation);
    if (!text_equal(text_builder_view(&situation), text_builder_view(printed))) screen_log("%s", situation.data);
    text_builder_clear(printed);
    text_append(printed, text_builder_view(&situation));
}

static bool is_serving(struct observer *o, uint64_t started_wall_ms)
{
    OWNED(text_builder) path = {0};
    OWNED(client_response) worker = {0};
    text_append_format(&path, "/workers/%s", o->machine->identity.worker_id);
    return strcmp(json_text_or(own_member(o), "role", ""), "voter") == 0 && observer_get(o, path.data, &worker) &&
           strcmp(json_text_or(worker.json, "status", ""), "ready") == 0 &&
           json_u64_or(worker.json, "incarnation", 0) >= started_wall_ms;
}

static void list_servers(struct option_list *out, const char *own_url, const struct machine *identity)
{
    option_list_free(out);
    option_list_add(out, text_of(own_url));
    for (size_t i = 0; i < identity->peers.count; i++) option_list_add(out, text_of(identity->peers.items[i]));
}

int run_machine_watch(struct run_machine *m, const char *own_url, uint64_t ready_after_wall_ms)
{
    static struct observer o; /* A signal ends the process. */
    OWNED(text_builder) printed = {0};
    OWNED(option_list) servers = {0};
    bool is_ready = ready_after_wall_ms == 0;
    uint64_t ready_at_ms = clock_monotonic_ms() + READY_WAIT_MS;
    uint32_t id = 0;
    OWNED(directory_watch) folder = {0};
    directory_watch_init(&folder, m->folder);
    reload_peers(m);
    list_servers(&servers, own_url, &m->identity);
    for (bool is_open = observer_open(&o, m, servers, m->ca_file, m->certificate_file, POLL_TIMEOUT_S); is_open;
         client_pause(&o.client, is_ready ? POLL_MS : RETRY_MS)) {
        list_servers(&servers, own_url, &m->identity);
        o.options.servers = servers;
        if (id == 0) id = coordinator_stored_id(m->data_dir);
        bool is_read = id != 0 && read_members(&o);
        if (is_read && is_removed(&o, id)) stop_site();
        bool is_member = is_read && json_u64_or(own_member(&o), "node_id", 0) == id;
        if (!is_ready && ((is_member && is_serving(&o, ready_after_wall_ms)) || clock_monotonic_ms() >= ready_at_ms)) {
            supervisor_report_ready();
            is_ready = true;
        }
        if (is_member && is_ready && !directory_watch_is_moved(&folder)) record_members(&o, id, &printed);
    }
    return EXIT_FAILED;
}
