/* Reads and writes the identity of a machine. */
#include "cli/client/machine.h"

#include <arpa/inet.h>
#include <ctype.h>
#include <errno.h>
#include <sys/stat.h>
#include <unistd.h>

#include "common/base/file.h"
#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/base/url.h"

#define SETTINGS "machine"
#define HOST_NAME_BYTES_MAX 253u

const char *const machine_file_names[MACHINE_FILES] = {
    [MACHINE_CA_CERT] = "ca.crt",      [MACHINE_CA_KEY] = "ca.key",         [MACHINE_SECRET] = "cluster-secret",
    [MACHINE_ADMIN_KEY] = "admin.key", [MACHINE_WORKER_KEY] = "worker.key", [MACHINE_APPLY_KEY] = "apply.key"};

/* ---- Addresses ---- */

/* The last label must contain a letter, so that a mistyped IP address is not taken for a name. */
static bool is_host_name(const char *name)
{
    const char *dot = strrchr(name, '.'), *last = dot == NULL ? name : dot + 1;
    return name[strspn(name, "abcdefghijklmnopqrstuvwxyz0123456789.-")] == '\0' && isalnum((unsigned char)name[0]) &&
           strlen(name) <= HOST_NAME_BYTES_MAX && strstr(name, "..") == NULL &&
           last[strspn(last, "0123456789")] != '\0';
}

char *machine_parse_address(const char *text)
{
    struct in6_addr binary = {0};
    char canonical[INET6_ADDRSTRLEN];
    bool has_brackets = text[0] == '[' && text_ends_with(text_of(text), "]");
    char *address = has_brackets ? mem_strndup(text + 1, strlen(text) - 2) : mem_strdup(text);
    int family = strchr(address, ':') == NULL ? AF_INET : AF_INET6;
    for (char *at = address; *at != '\0'; at++) *at = (char)tolower((unsigned char)*at);
    if (inet_pton(family, address, &binary) == 1)
        mem_replace(&address,
                    IN6_IS_ADDR_UNSPECIFIED(&binary) ? NULL : inet_ntop(family, &binary, canonical, sizeof canonical));
    else if (!is_host_name(address))
        mem_replace(&address, NULL);
    return address;
}

bool machine_has_url(const char *address, const char *url)
{
    struct url parsed;
    return url_parse(&parsed, url, URL_HTTP, NULL) == 0 && strcmp(parsed.host, address) == 0;
}

void machine_append_url(struct text_builder *out, const char *address, unsigned port)
{
    text_append_cstr(out, "https://");
    url_append_address(out, address, port);
}

void machine_list_servers(const struct machine *machine, struct option_list *out)
{
    OWNED(text_builder) own = {0};
    machine_append_url(&own, machine->address, machine->port);
    option_list_add(out, text_builder_view(&own));
    for (size_t i = 0; i < machine->peers.count; i++) option_list_add(out, text_of(machine->peers.items[i]));
}

/* ---- JSON ---- */

static void put_list(struct json_writer *w, const char *key, const struct option_list *list)
{
    json_field_array(w, key);
    for (size_t i = 0; i < list->count; i++) json_put_cstr(w, list->items[i]);
    json_end_array(w);
}

void machine_write(struct text_builder *out, const struct machine *machine, bool includes_files)
{
    struct json_writer w = json_writer_of(out);
    json_begin_object(&w);
    json_field_cstr(&w, "address", machine->address);
    json_field_u64(&w, "port", machine->port);
    json_field_cstr(&w, "worker_id", machine->worker_id);
    json_field_bool(&w, "keeps_client_ids", machine->keeps_client_ids);
    put_list(&w, "peers", &machine->peers);
    json_field_cstr(&w, "bind", machine->bind);
    put_list(&w, "flags", &machine->flags);
    for (size_t i = 0; includes_files && i < MACHINE_FILES; i++)
        json_field_cstr(&w, machine_file_names[i], machine->files[i]);
    json_end_object(&w);
}

static void read_list(struct option_list *out, const struct json *array)
{
    struct text text;
    for (const struct json *item = json_first(array); item != NULL; item = json_next(item))
        if (json_as_text(item, &text) == 0) option_list_add(out, text);
}

bool machine_parse(struct machine *out, struct text source, bool includes_files)
{
    struct json *root = NULL;
    if (json_parse(&root, source, NULL) != 0) return false;
    uint64_t port = json_u64_or(root, "port", 0);
    out->address = machine_parse_address(json_text_or(root, "address", ""));
    out->port = (unsigned)port;
    out->worker_id = mem_strdup(json_text_or(root, "worker_id", ""));
    out->keeps_client_ids = json_bool_or(root, "keeps_client_ids", false);
    mem_replace(&out->bind, json_text_or(root, "bind", NULL));
    read_list(&out->peers, json_get(root, "peers"));
    read_list(&out->flags, json_get(root, "flags"));
    bool is_valid = out->address != NULL && port > 0 && port <= MACHINE_PORT_MAX &&
                    text_is_name(text_of(out->worker_id), LIMIT_NAME_BYTES_MAX);
    for (size_t i = 0; i < out->peers.count; i++)
        is_valid &= url_is_address(out->peers.items[i]) && text_starts_with(text_of(out->peers.items[i]), "https://");
    for (size_t i = 0; includes_files && i < MACHINE_FILES; i++) {
        out->files[i] = mem_strdup(json_text_or(root, machine_file_names[i], ""));
        is_valid &= out->files[i][0] != '\0';
    }
    json_free(root);
    return is_valid;
}

void machine_free(struct machine *machine)
{
    free(machine->address);
    free(machine->worker_id);
    free(machine->bind);
    option_list_free(&machine->peers);
    option_list_free(&machine->flags);
    for (size_t i = 0; i < MACHINE_FILES; i++) free(machine->files[i]);
    *machine = (struct machine){0};
}

/* ---- The folder ---- */

char *machine_path(const char *folder, const char *name)
{
    struct text_builder path = {0};
    text_append_format(&path, "%s/%s", folder, name);
    return text_builder_take(&path);
}

static int load_file(char **out, const char *folder, const char *name, struct text_builder *why)
{
    OWNED(text_builder) content = {0}, cause = {0};
    char *path = machine_path(folder, name);
    int rc = file_load_text(path, LIMIT_CREDENTIAL_FILE_BYTES_MAX, &content, &cause);
    struct text trimmed = text_trim(text_builder_view(&content));
    bool is_read = rc == 0 && trimmed.length > 0;
    if (is_read)
        *out = mem_strndup(trimmed.data, trimmed.length);
    else
        text_append_format(why, "cannot read %s: %s", path, rc == 0 ? "the file is empty" : text_builder_cstr(&cause));
    free(path);
    return is_read ? 0 : ERR_IO;
}

int machine_load(struct machine *out, const char *folder, struct text_builder *why)
{
    char *settings = NULL;
    if (lstat(folder, &(struct stat){0}) != 0 && (errno == ENOENT || errno == ENOTDIR)) return ERR_NOT_FOUND;
    int rc = load_file(&settings, folder, SETTINGS, why);
    if (rc == 0 && !machine_parse(out, text_of(settings), false)) {
        text_append_format(why, "%s/" SETTINGS " is damaged", folder);
        rc = ERR_CORRUPT;
    }
    for (size_t i = 0; rc == 0 && i < MACHINE_FILES; i++)
        rc = load_file(&out->files[i], folder, machine_file_names[i], why);
    free(settings);
    return rc;
}

int machine_save_file(const char *folder, const char *name, struct text content, struct text_builder *why)
{
    OWNED(text_builder) line = {0};
    char *path = machine_path(folder, name);
    text_append_format(&line, "%.*s\n", TEXT_ARGS(content));
    int rc = file_replace(path, text_builder_view(&line));
    if (rc != 0) text_append_format(why, "cannot write %s: %s", path, strerror(errno));
    free(path);
    return rc;
}

int machine_save(const struct machine *machine, const char *folder, struct text_builder *why)
{
    OWNED(text_builder) settings = {0}, ignored = {0};
    char *stored = NULL;
    machine_write(&settings, machine, false);
    bool is_same = load_file(&stored, folder, SETTINGS, &ignored) == 0 && strcmp(stored, settings.data) == 0;
    free(stored);
    return is_same ? 0 : machine_save_file(folder, SETTINGS, text_builder_view(&settings), why);
}

int machine_create(const struct machine *machine, const char *folder, struct text_builder *why)
{
    struct stat status;
    if (mkdir(folder, 0700) != 0 && (errno != EEXIST || lstat(folder, &status) != 0 || status.st_uid != geteuid())) {
        text_append_format(why, "cannot create %s: %s", folder, strerror(errno));
        return ERR_IO;
    }
    int rc = machine_save(machine, folder, why);
    for (size_t i = 0; rc == 0 && i < MACHINE_FILES; i++)
        rc = machine_save_file(folder, machine_file_names[i], text_of(machine->files[i]), why);
    return rc;
}

void machine_remove(const char *folder)
{
    for (size_t i = 0; i <= MACHINE_FILES; i++) {
        char *path = machine_path(folder, i < MACHINE_FILES ? machine_file_names[i] : SETTINGS);
        (void)unlink(path);
        free(path);
    }
    (void)rmdir(folder);
}
