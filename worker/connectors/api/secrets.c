/* Resolves "env:NAME" and "file:NAME" references in connector parameters on the worker. A program can send any value
 * that it can reference to an arbitrary server. Access is therefore limited to the variables and files that the
 * administrator set aside for programs. */
#include "worker/connectors/api/connector.h"

#include <fcntl.h>
#include <stdlib.h>

#include "common/catalog/connector_params.h"
#include "common/base/file.h"
#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/net/own_secrets.h"

#define OWN_SECRET "it contains perun's own keys or settings; give the connector a secret of its own"

static int param_from_environment(const char *variable, char **out, struct text_builder *why)
{
    const char *value = getenv(variable);
    if (!text_starts_with(text_of(variable), CONNECTOR_VARIABLE)) {
        text_append_format(why, "cannot read env:%s: the variable name must start with " CONNECTOR_VARIABLE, variable);
        return ERR_FORBIDDEN;
    }
    if (value == NULL) {
        text_append_format(why, "environment variable %s is not set", variable);
        return ERR_NOT_FOUND;
    }
    *out = mem_strdup(value);
    return 0;
}
/* Resolves symbolic links, which Kubernetes uses inside secret volumes. Returns the allocated real path, or NULL if the
 * file is missing or outside secrets_dir. The two failures are deliberately indistinguishable. */
static char *resolve_inside(const char *secrets_dir, const char *path)
{
    char *directory = realpath(secrets_dir, NULL), *file = realpath(path, NULL);
    size_t length = directory == NULL ? 0 : strlen(directory);
    bool is_inside = length > 0 && file != NULL && strncmp(file, directory, length) == 0 && file[length] == '/';
    free(directory);
    if (!is_inside) mem_free_at(&file);
    return file;
}
static int read_secret(const char *path, const char *name, char **out, struct text_builder *why)
{
    OWNED(text_builder) content = {0}, cause = {0};
    int rc = file_check_regular(path, &cause);
    if (rc == 0)
        rc = file_read(open(path, O_RDONLY | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK),
                       LIMIT_CONNECTOR_PARAM_BYTES_MAX + strlen("\xef\xbb\xbf\r\n"), &content, &cause);
    if (rc == 0) rc = file_accept_text(&content, &cause);
    while (rc == 0 && content.length > 0 && strchr("\r\n", content.data[content.length - 1]) != NULL) content.length--;
    if (rc == 0 && content.length > LIMIT_CONNECTOR_PARAM_BYTES_MAX) rc = ERR_TOO_BIG;
    if (own_secrets_match(path, text_builder_view(&content))) {
        text_append_format(why, "cannot use file:%s: " OWN_SECRET, name);
        return ERR_INVALID;
    }
    if (rc == ERR_TOO_BIG)
        text_append_format(why, "%s exceeds the maximum length of a parameter", name);
    else if (rc != 0)
        text_append_format(why, "cannot read %s: %s", name, text_builder_cstr(&cause));
    else
        *out = mem_strndup(content.data == NULL ? "" : content.data, content.length);
    return rc;
}
/* If `is_path` is set, the result is the path of the file instead of its content, as ca_file requires. */
static int param_from_file(const char *secrets_dir, const char *name, bool is_path, char **out,
                           struct text_builder *why)
{
    OWNED(text_builder) given = {0};
    if (secrets_dir == NULL || *secrets_dir == '\0') {
        text_append_format(
            why, "cannot read file:%s: start the worker with --secrets-dir set to the directory that contains the file",
            name);
        return ERR_FORBIDDEN;
    }
    text_append_format(&given, "%s%s%s", name[0] == '/' ? "" : secrets_dir, name[0] == '/' ? "" : "/", name);
    char *path = resolve_inside(secrets_dir, text_builder_cstr(&given));
    int rc = path == NULL ? ERR_NOT_FOUND : 0;
    if (rc != 0) text_append_format(why, "there is no file %s in --secrets-dir", name);
    /* Keep the unresolved path, because rotating the secret may change the link target. */
    else if (is_path)
        *out = text_builder_take(&given);
    else
        rc = read_secret(path, name, out, why);
    free(path);
    return rc;
}
static int check_file(const struct connector_param *param, struct text_builder *why)
{
    OWNED(text_builder) content = {0}, ignored = {0};
    if (!connector_param_is_file(text_of(param->name))) return 0;
    int rc = file_check_credential(param->name, param->value, why);
    if (rc != 0 || file_load(param->value, LIMIT_CREDENTIAL_FILE_BYTES_MAX, &content, &ignored) != 0) return rc;
    /* A connector may share the node's certificate, because TLS does not send the private key. */
    bool is_tls_key = strstr(text_builder_cstr(&content), "PRIVATE KEY-----") != NULL;
    if (is_tls_key || !own_secrets_match(param->value, text_builder_view(&content))) return 0;
    text_append_format(why, "cannot use %s %s: " OWN_SECRET, param->name, param->value);
    return ERR_INVALID;
}
int connector_params_add(struct connector_params *params, struct text name, struct text value, const char *secrets_dir,
                         struct text_builder *why)
{
    char *given = mem_strndup(value.data == NULL ? "" : value.data, value.length);
    char *resolved = NULL;
    int rc = 0;
    if (text_starts_with(value, "env:")) {
        rc = param_from_environment(given + 4, &resolved, why);
    } else if (text_starts_with(value, "file:")) {
        rc = param_from_file(secrets_dir, given + 5, connector_param_is_file(name), &resolved, why);
        if (rc != 0 && rc != ERR_NOT_FOUND && rc != ERR_FORBIDDEN)
            text_append_format(why, " (parameter %.*s)", TEXT_ARGS(name));
    } else if (connector_param_is_masked(value)) {
        text_append_format(
            why,
            "%.*s was omitted from the backup that the cluster was restored from; update the connector to set it again",
            TEXT_ARGS(name));
        rc = ERR_NOT_FOUND;
    } else {
        resolved = given;
        given = NULL;
    }
    free(given);
    if (rc != 0) return rc;
    params->items = mem_realloc_array(params->items, params->count + 1, sizeof *params->items);
    struct connector_param *param = &params->items[params->count++];
    *param = (struct connector_param){.name = mem_strndup(name.data, name.length), .value = resolved};
    if (text_starts_with(value, "file:") && !connector_param_is_file(name)) {
        param->file = mem_strndup(value.data + 5, value.length - 5);
        param->secrets_dir = mem_strdup(secrets_dir);
    }
    return check_file(param, why);
}

void connector_params_add_placeholder(struct connector_params *params, struct text name, struct text reference)
{
    struct text_builder value = {0};
    text_append_format(&value, "ws://%08x.invalid", bytes_crc32c(0, reference.data, reference.length));
    params->items = mem_realloc_array(params->items, params->count + 1, sizeof *params->items);
    params->items[params->count++] =
        (struct connector_param){.name = mem_strndup(name.data, name.length), .value = text_builder_take(&value)};
}

int connector_params_check_files(const struct connector_params *params, struct text_builder *why)
{
    int rc = 0;
    for (size_t i = 0; i < params->count && rc == 0; i++) rc = check_file(&params->items[i], why);
    return rc;
}

void connector_params_reload(struct connector_params *params)
{
    OWNED(text_builder) why = {0};
    for (size_t i = 0; i < params->count; i++) {
        struct connector_param *param = &params->items[i];
        char *value = NULL;
        if (param->file == NULL || param_from_file(param->secrets_dir, param->file, false, &value, &why) != 0) continue;
        free(param->value);
        param->value = value;
    }
}
