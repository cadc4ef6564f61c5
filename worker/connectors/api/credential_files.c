/* Checks the content of credential files, and keeps their copies in memory files. */
#include "worker/connectors/api/credential_files.h"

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

static int check_content(const char *name, struct text content, struct text_builder *why)
{
    /* OpenSSL would wait for the passphrase on the worker's terminal. */
    if (contains(content, "BEGIN ENCRYPTED PRIVATE KEY") || contains(content, "Proc-Type:")) {
        text_append_cstr(why, "it is encrypted; remove the passphrase with `openssl pkey`");
        return ERR_INVALID;
    }
    /* libnats would send the whole file to the server in place of the JWT. */
    if (strcmp(name, "credentials_file") == 0 && !contains(content, "BEGIN NATS USER JWT")) {
        text_append_cstr(why, "it contains no user JWT; use the `.creds` file of a NATS user");
        return ERR_INVALID;
    }
    return 0;
}

/* libpq refuses a key that other users can access. It makes an exception for the group of a file that root owns. */
static void copy_permissions(const char *path, const struct memory_file *copy)
{
    struct stat status;
    if (stat(path, &status) != 0) return;
    mode_t shared = status.st_mode & (status.st_uid == 0 ? S_IWGRP | S_IXGRP | S_IRWXO : S_IRWXG | S_IRWXO);
    (void)fchmod(copy->fd, S_IRUSR | shared);
}

static int copy_file(struct memory_file *copy, const struct connector_param *param, struct text_builder *why)
{
    OWNED(text_builder) content = {0}, ignored = {0};
    int rc = file_load(param->value, LIMIT_CREDENTIAL_FILE_BYTES_MAX, &content, why);
    if (rc == 0) rc = check_content(param->name, text_builder_view(&content), why);
    if (rc == 0) rc = memory_file_replace(copy, text_builder_view(&content), why);
    if (rc == 0)
        copy_permissions(param->value, copy);
    else if (memory_file_replace(copy, TEXT(""), &ignored) != 0)
        rc = ERR_IO;
    if (content.data != NULL) explicit_bzero(content.data, content.length);
    return rc;
}

int credential_files_load(struct credential_files *files, const struct connector_params *params,
                          struct text_builder *why)
{
    int first_rc = 0;
    for (const struct connector_param *param = params->items; param < params->items + params->count; param++) {
        if (!connector_param_is_file(text_of(param->name))) continue;
        OWNED(text_builder) cause = {0};
        struct memory_file *copy = map_get_cstr(&files->copies, param->name);
        if (copy == NULL) {
            copy = mem_zalloc(sizeof *copy);
            (void)map_put_cstr(&files->copies, param->name, copy);
        }
        int rc = copy_file(copy, param, &cause);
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
