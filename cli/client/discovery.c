/* Finds the address, the CA and the key of this machine's site. */
#include "cli/client/discovery.h"

#include <arpa/inet.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <pwd.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include "cli/client/machine.h"
#include "cli/core/input.h"
#include "common/base/mem.h"

#define SERVICE_STATE_DIR "/var/lib/perun/site"
#define DEFAULT_PORT 9100u

/* ---- The state directory ---- */

/* Returns NULL if the user has no home directory. */
static char *link_path(void)
{
    const char *config = getenv("XDG_CONFIG_HOME"), *home = getenv("HOME");
    if (config != NULL && config[0] == '/') return machine_path(config, "perun/site");
    const struct passwd *user = home == NULL ? getpwuid(geteuid()) : NULL;
    if (user != NULL) home = user->pw_dir;
    return home == NULL || home[0] != '/' ? NULL : machine_path(home, ".config/perun/site");
}

/* A link outlives its target. Another user must not be able to fill the gap with an identity that leads elsewhere. */
static bool has_identity(const char *state_dir, const char *link)
{
    struct stat folder, origin;
    if (state_dir == NULL || state_dir[0] == '\0') return false;
    char *path = machine_path(state_dir, MACHINE_FOLDER);
    bool exists = stat(path, &folder) == 0 && S_ISDIR(folder.st_mode);
    free(path);
    return exists && (state_dir != link || (lstat(link, &origin) == 0 && origin.st_uid == folder.st_uid));
}

/* `perun run` holds a lock on its state directory. */
static bool is_running(const char *state_dir)
{
    int fd = open(state_dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    bool is_locked = fd >= 0 && flock(fd, LOCK_SH | LOCK_NB) != 0;
    if (fd >= 0) (void)close(fd);
    return is_locked;
}

char *discovery_find_state_dir(void)
{
    char *link = link_path(), *found = NULL;
    const char *candidates[] = {getenv("PERUN_STATE_DIR"), link != NULL && is_running(link) ? link : NULL,
                                SERVICE_STATE_DIR, link};
    for (size_t i = 0; found == NULL && i < ARRAY_COUNT(candidates); i++)
        if (has_identity(candidates[i], link)) found = realpath(candidates[i], NULL);
    free(link);
    return found;
}

static void create_parents(char *path)
{
    for (char *slash = strchr(path + 1, '/'); slash != NULL; slash = strchr(slash + 1, '/')) {
        *slash = '\0';
        (void)mkdir(path, 0700);
        *slash = '/';
    }
}

static bool is_found(const char *state_dir)
{
    char *found = discovery_find_state_dir();
    bool is_same = found != NULL && input_is_same_file(found, state_dir);
    free(found);
    return is_same;
}

bool discovery_register(const char *state_dir)
{
    struct stat status;
    char *link = link_path(), *target = realpath(state_dir, NULL);
    if (link != NULL && target != NULL && strcmp(target, SERVICE_STATE_DIR) != 0) {
        create_parents(link);
        if (lstat(link, &status) == 0 && S_ISLNK(status.st_mode)) (void)unlink(link);
        (void)!symlink(target, link);
    }
    free(link);
    free(target);
    return is_found(state_dir);
}

char *discovery_link_to(const char *state_dir)
{
    char *link = link_path();
    if (link != NULL && !input_is_same_file(link, state_dir)) mem_replace(&link, NULL);
    return link;
}

/* ---- The client's options ---- */

static struct {
    bool is_loaded;
    bool precedes_default; /* The user has named the site, or it is the server at the default address. */
    struct machine machine;
    struct option_list servers; /* Empty if this machine has no usable identity. */
    char *ca_file;
    struct text_builder error;
} local;

static void load(void)
{
    if (local.is_loaded) return;
    local.is_loaded = true;
    char *state_dir = discovery_find_state_dir();
    if (state_dir == NULL) return;
    char *folder = machine_path(state_dir, MACHINE_FOLDER);
    if (machine_load(&local.machine, folder, &local.error) == 0) {
        struct text bind = text_of(local.machine.bind);
        bool has_default_host = text_is(bind, "127.0.0.1") || text_is(bind, "0.0.0.0") || text_is(bind, "::");
        local.precedes_default = has_identity(getenv("PERUN_STATE_DIR"), NULL) ||
                                 (has_default_host && local.machine.port == DEFAULT_PORT && is_running(state_dir));
        local.ca_file = machine_path(folder, machine_file_names[MACHINE_CA_CERT]);
        machine_list_servers(&local.machine, &local.servers);
    }
    free(folder);
    free(state_dir);
}

/* True if this user or root listens at the default address. Any other user could do so to capture the requests. */
static bool has_own_default_server(void)
{
    char line[256];
    unsigned address, port, state, owner;
    bool is_found = false;
    FILE *sockets = fopen("/proc/net/tcp", "re");
    if (sockets == NULL) return false;
    while (!is_found && fgets(line, sizeof line, sockets) != NULL)
        is_found = sscanf(line, "%*s %x:%x %*s %x %*s %*s %*s %u", &address, &port, &state, &owner) == 4 &&
                   state == TCP_LISTEN && port == DEFAULT_PORT &&
                   (address == htonl(INADDR_LOOPBACK) || address == INADDR_ANY) && (owner == geteuid() || owner == 0);
    (void)fclose(sockets);
    return is_found;
}

static bool is_machine(const char *server)
{
    struct text url = text_of(server);
    while (text_ends_with(url, "/")) url.length--;
    for (size_t i = 0; i < local.servers.count; i++)
        if (text_is(url, local.servers.items[i])) return true;
    return false;
}

void discovery_fill(struct client_options *options)
{
    static char default_url[] = DISCOVERY_DEFAULT_URL, *default_urls[] = {default_url};
    load();
    if (options->servers.count == 1 && strcmp(options->servers.items[0], "auto") == 0) {
        if (local.error.length > 0) fprintf(stderr, "perun: warning: %s\n", local.error.data);
        /* Commands that are meant for a trial site at the default address must not reach the cluster. */
        bool uses_site = local.servers.count > 0 && (local.precedes_default || !has_own_default_server());
        options->servers = uses_site ? local.servers : (struct option_list){default_urls, 1};
    }
    if (local.servers.count == 0) return;
    for (size_t i = 0; i < options->servers.count; i++)
        if (!is_machine(options->servers.items[i])) return;
    if (options->tls_ca_cert == NULL) options->tls_ca_cert = local.ca_file;
    if (options->api_key == NULL && input_is_same_file(options->tls_ca_cert, local.ca_file))
        options->api_key = local.machine.files[MACHINE_ADMIN_KEY];
}
