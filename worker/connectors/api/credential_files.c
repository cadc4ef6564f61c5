/* Checks the content of credential files, and keeps their copies in memory files. */
#include "worker/connectors/api/credential_files.h"

#include <openssl/ui.h>
#include <pthread.h>
#include <stdlib.h>
#include <sys/stat.h>

#include "common/base/file.h"
#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/base/memory_file.h"
#include "common/catalog/connector_params.h"

static bool contains(struct text content, const char *part)
{
    return content.length > 0 && memmem(content.data, content.length, part, strlen(part)) != NULL;
}

static void erase(struct text_builder *content)
{
    if (content->data != NULL) explicit_bzero(content->data, content->length);
    text_builder_free(content);
}

static int refuse_prompt(UI *ui UNUSED)
{
    return 0;
}

/* The client libraries share OpenSSL, which would wait on the worker's terminal for the passphrase of any PEM block. */
static void disable_prompts(void)
{
    UI_METHOD *method = UI_create_method("perun");
    INVARIANT(method != NULL);
    (void)UI_method_set_opener(method, refuse_prompt);
    UI_set_default_method(method);
}

/* Gives a clearer error than the libraries. A certificate file may contain an encrypted key that is not in use. */
static int refuse_passphrase(const struct connector_params *params, const char *name, struct text content,
                             struct text_builder *why)
{
    bool is_key = strcmp(name, connector_param(params, "key_file", NULL) != NULL ? "key_file" : "cert_file") == 0;
    bool is_encrypted = contains(content, "BEGIN ENCRYPTED PRIVATE KEY") || contains(content, "Proc-Type:");
    if (!is_key || !is_encrypted) return 0;
    text_append_cstr(why, "it is encrypted; remove the passphrase with `openssl pkey`");
    return ERR_INVALID;
}

/* Returns the first line that starts with `prefix`, without its blanks, or an empty slice. */
static struct text find_line(struct text content, const char *prefix)
{
    for (struct text line; content.length > 0;) {
        (void)text_cut(content, '\n', &line, &content);
        if (text_starts_with(text_trim(line), prefix)) return text_trim(line);
    }
    return TEXT("");
}

/* libnats sends a whole file to the server if it finds no JWT in it. The copy therefore has only the JWT and the seed,
 * which are recognized by the start of their encodings. */
static int extract_nats_credentials(struct text_builder *content, struct text_builder *why)
{
    struct text_builder original = *content;
    struct text jwt = find_line(text_builder_view(&original), "eyJ"),
                seed = find_line(text_builder_view(&original), "SU");
    if (jwt.length == 0 || seed.length == 0 || !contains(text_builder_view(&original), "NATS USER JWT")) {
        text_append_cstr(why, "it contains no user JWT and seed; use the `.creds` file of a NATS user");
        return ERR_INVALID;
    }
    *content = (struct text_builder){0};
    text_append_format(content,
                       "-----BEGIN NATS USER JWT-----\n%.*s\n------END NATS USER JWT------\n"
                       "-----BEGIN USER NKEY SEED-----\n%.*s\n------END USER NKEY SEED------\n",
                       TEXT_ARGS(jwt), TEXT_ARGS(seed));
    erase(&original);
    return 0;
}

/* Passes unsafe permissions on to the copy, so that libpq still refuses a key that other users can access. Like libpq,
 * allows the group to read a file that root owns. */
static void copy_permissions(const char *path, const struct memory_file *copy)
{
    struct stat status;
    if (stat(path, &status) != 0) return;
    mode_t shared = status.st_mode & (status.st_uid == 0 ? S_IWGRP | S_IXGRP | S_IRWXO : S_IRWXG | S_IRWXO);
    (void)fchmod(copy->fd, S_IRUSR | shared);
}

static int copy_file(struct memory_file *copy, const struct connector_params *params,
                     const struct connector_param *param, struct text_builder *why)
{
    OWNED(text_builder) ignored = {0};
    struct text_builder content = {0};
    int rc = file_load(param->value, LIMIT_CREDENTIAL_FILE_BYTES_MAX, &content, why);
    if (rc == 0)
        rc = strcmp(param->name, "credentials_file") == 0
                 ? extract_nats_credentials(&content, why)
                 : refuse_passphrase(params, param->name, text_builder_view(&content), why);
    if (rc == 0) rc = memory_file_replace(copy, text_builder_view(&content), why);
    if (rc == 0)
        copy_permissions(param->value, copy);
    else if (memory_file_replace(copy, TEXT(""), &ignored) != 0)
        rc = ERR_IO;
    erase(&content);
    return rc;
}

int credential_files_load(struct credential_files *files, const struct connector_params *params,
                          struct text_builder *why)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    int first_rc = 0;
    (void)pthread_once(&once, disable_prompts);
    for (const struct connector_param *param = params->items; param < params->items + params->count; param++) {
        if (!connector_param_is_file(text_of(param->name))) continue;
        OWNED(text_builder) cause = {0};
        struct memory_file *copy = map_get_cstr(&files->copies, param->name);
        if (copy == NULL) {
            copy = mem_zalloc(sizeof *copy);
            (void)map_put_cstr(&files->copies, param->name, copy);
        }
        int rc = copy_file(copy, params, param, &cause);
        if (rc == 0 || first_rc != 0) continue;
        text_append_format(why, "%s: cannot read the file: %s", param->name, text_builder_cstr(&cause));
        first_rc = rc;
    }
    return first_rc;
}

const char *credential_files_path(const struct credential_files *files, const char *name, const char *fallback)
{
    const struct memory_file *copy = map_get_cstr(&files->copies, name);
    return copy == NULL ? fallback : copy->path;
}

static const char *name_of_path(const struct credential_files *files, struct text path)
{
    MAP_EACH (entry, &files->copies)
        if (text_is(path, ((const struct memory_file *)entry->value)->path)) return entry->key;
    return "a file";
}

void credential_files_rename(const struct credential_files *files, struct text_builder *message)
{
    OWNED(text_builder) original = *message;
    const char *rest = text_builder_cstr(&original);
    *message = (struct text_builder){0};
    for (const char *path; (path = strstr(rest, MEMORY_FILE_PREFIX)) != NULL;) {
        const char *digits = path + strlen(MEMORY_FILE_PREFIX), *end = digits + strspn(digits, "0123456789");
        text_append(message, text_slice(rest, (size_t)(path - rest)));
        text_append_cstr(message, name_of_path(files, text_slice(path, (size_t)(end - path))));
        rest = end;
    }
    text_append_cstr(message, rest);
}

void credential_files_free(struct credential_files *files)
{
    MAP_EACH (entry, &files->copies) {
        memory_file_free(entry->value);
        free(entry->value);
    }
    map_free(&files->copies);
}
