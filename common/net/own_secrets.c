/* Compares contents as well as inodes, because Docker and systemd provide secrets as copies. */
#include "common/net/own_secrets.h"

#include <sys/stat.h>

#include "common/base/file.h"
#include "common/base/limits.h"
#include "common/base/options.h"
#include "common/json/value.h"

#define DISTINCT_BYTES_MIN 16u /* A shorter key can be part of an unrelated password. */

static struct option_list keys, files;

/* Adds the content of a file to `out`. For an API key file, also adds its admin and worker keys, because such a key
 * can be in a file of its own, or in an earlier version of the key file. */
static void read_secrets(const char *path, struct option_list *out)
{
    OWNED(text_builder) content = {0}, ignored = {0};
    struct json *root = NULL;
    if (file_load(path, LIMIT_CREDENTIAL_FILE_BYTES_MAX, &content, &ignored) != 0) return;
    struct text text = text_without_mark(text_builder_view(&content));
    option_list_add(out, text_trim(text));
    if (json_parse(&root, text, &(struct json_error){0}) != 0) return;
    for (const struct json *entry = json_first(json_get(root, "keys")); entry != NULL; entry = json_next(entry)) {
        const char *role = json_text_or(entry, "role", "");
        if (strcmp(role, "admin") == 0 || strcmp(role, "worker") == 0)
            option_list_add(out, text_of(json_text_or(entry, "key", "")));
    }
    json_free(root);
}

void own_secrets_add_key(const char *key)
{
    if (text_of(key).length > 0) option_list_add(&keys, text_trim(text_of(key)));
}

void own_secrets_add_file(const char *path)
{
    if (text_of(path).length == 0) return;
    option_list_add(&files, text_of(path));
    read_secrets(path, &keys); /* The keys can remain valid after the file is replaced. */
}

/* A short secret counts only as the whole content or as a JSON string. */
static bool contains(struct text content, struct text secret)
{
    OWNED(text_builder) wanted = {0};
    if (content.length == 0 || secret.length == 0) return false;
    const char *quote = secret.length < DISTINCT_BYTES_MIN ? "\"" : "";
    text_append_cstr(&wanted, quote);
    text_append(&wanted, secret);
    text_append_cstr(&wanted, quote);
    return text_equal(text_trim(text_without_mark(content)), secret) ||
           memmem(content.data, content.length, wanted.data, wanted.length) != NULL;
}

static bool contains_any(struct text content, const struct option_list *secrets)
{
    for (size_t i = 0; i < secrets->count; i++)
        if (contains(content, text_of(secrets->items[i]))) return true;
    return false;
}

static bool is_same_file(const char *path, const char *other_path)
{
    struct stat file, other;
    return stat(path, &file) == 0 && stat(other_path, &other) == 0 && file.st_dev == other.st_dev &&
           file.st_ino == other.st_ino;
}

bool own_secrets_match(const char *path, struct text content)
{
    OWNED(option_list) current = {0};
    for (size_t i = 0; i < files.count; i++) {
        if (is_same_file(path, files.items[i])) return true;
        read_secrets(files.items[i], &current);
    }
    return contains_any(content, &keys) || contains_any(content, &current);
}
