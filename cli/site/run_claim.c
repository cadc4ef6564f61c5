/* Claims the ports and the state directory for `perun run`. */
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>
#include <uv.h>

#include "cli/client/discovery.h"
#include "cli/core/input.h"
#include "cli/site/run_site.h"
#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/base/url.h"
#include "common/net/tls.h"
#include "coordinator/node.h"

#define RETRY_MS 20u
#define LOCK_WAIT_MS 1000u /* The children of a killed run hold the lock until they have exited. */
/* The record describes the coordinator's data, so it must be gone if that is deleted or restored from a backup. */
#define FILE_RECORD "/coordinator/" COORDINATOR_FILE_RECORD

/* Users need a URL that the certificate covers. A name from it would not lead to a site that listens on loopback. */
static void set_urls(struct site *site, const char *host)
{
    const struct run_options *o = site->options;
    OWNED(text_builder) name = {0};
    bool has_name = o->tls_cert != NULL && !tls_is_server_certificate(o->tls_cert, host) &&
                    tls_append_certificate_name(o->tls_cert, &name) &&
                    (!url_host_is_loopback(o->bind) || text_is(text_builder_view(&name), "localhost"));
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

/* In a directory such as /tmp, another user can create `path` in advance, and then read or replace the site's keys. */
static bool check_owner(const char *path)
{
    struct stat own, parent;
    char *entry = mem_strdup(path);
    for (size_t end = strlen(entry); end > 1 && entry[end - 1] == '/';) entry[--end] = '\0';
    char *folder = input_folder_of(entry);
    bool is_planted = lstat(entry, &own) == 0 && stat(folder, &parent) == 0 && (parent.st_mode & S_IWOTH) != 0 &&
                      own.st_uid != geteuid() && own.st_uid != parent.st_uid;
    if (is_planted)
        fprintf(stderr,
                "perun run: %s belongs to another user, and every user can write to %s; run as its owner, or pass "
                "another --state-dir\n",
                entry, folder);
    free(folder);
    free(entry);
    return !is_planted;
}

void run_find_state_dir(struct site *site)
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

/* A machine can restart without --advertise. If it has lost its state directory, only the link shows what it was. */
static bool may_run_alone(const struct site *site)
{
    char *link = site->is_new ? discovery_link_to(site->state_dir.data) : NULL;
    if (link == NULL) return true;
    fprintf(stderr,
            "perun run: %s held a machine of a cluster, and a new site would run the rules twice; move the state back, "
            "or use 'perun invite --replace' on another machine. If there is no other machine, delete %s\n",
            site->state_dir.data, link);
    free(link);
    return false;
}

bool run_claim(struct site *site)
{
    const char *state_dir = text_builder_cstr(&site->state_dir);
    OWNED(text_builder) data_dir = {0};
    text_append_format(&data_dir, "%s/coordinator", state_dir);
    if (!coordinator_check_data_dir(text_builder_cstr(&data_dir))) return false;
    bool exists = access(state_dir, F_OK) == 0;
    if (exists ? !lock_state_dir(state_dir) || !check_ports(site)
               : !check_ports(site) || !create_state_dir(state_dir) || !lock_state_dir(state_dir))
        return false;
    char *parent = input_folder_of(state_dir);
    bool has_hidden_parent = site->options->state_dir == NULL && !site->is_folder;
    bool is_claimed = (!has_hidden_parent || check_owner(parent)) && check_owner(state_dir) &&
                      (site->is_cluster ? run_machine_establish(&site->machine) : may_run_alone(site));
    if (!is_claimed && !exists && rmdir(state_dir) == 0 && has_hidden_parent) (void)rmdir(parent);
    free(parent);
    return is_claimed;
}
