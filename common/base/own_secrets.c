/* Compares contents as well as inodes, because Docker and systemd provide secrets as copies. */
#include "common/base/own_secrets.h"

#include <sys/stat.h>

#include "common/base/file.h"
#include "common/base/limits.h"
#include "common/base/options.h"

#define DISTINCT_BYTES_MIN 16u /* A shorter key can be part of an unrelated password. */

static struct option_list keys, files;

/* Returns the trimmed content, which borrows from *buffer and is empty if the file cannot be read. */
static struct text load(const char *path, struct text_builder *buffer)
{
    OWNED(text_builder) ignored = {0};
    if (file_load(path, LIMIT_CREDENTIAL_FILE_BYTES_MAX, buffer, &ignored) != 0) return TEXT("");
    return text_trim(text_builder_view(buffer));
}

void own_secrets_add_key(const char *key)
{
    if (text_of(key).length > 0) option_list_add(&keys, text_trim(text_of(key)));
}

void own_secrets_add_file(const char *path)
{
    OWNED(text_builder) content = {0};
    if (text_of(path).length == 0) return;
    option_list_add(&files, text_of(path));
    option_list_add(&keys, load(path, &content)); /* The keys can remain valid after the file is replaced. */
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
    return text_equal(text_trim(content), secret) ||
           memmem(content.data, content.length, wanted.data, wanted.length) != NULL;
}

static bool is_same_file(const char *path, const char *other_path)
{
    struct stat file, other;
    return stat(path, &file) == 0 && stat(other_path, &other) == 0 && file.st_dev == other.st_dev &&
           file.st_ino == other.st_ino;
}

bool own_secrets_match(const char *path, struct text content)
{
    for (size_t i = 0; i < keys.count; i++)
        if (contains(content, text_of(keys.items[i]))) return true;
    for (size_t i = 0; i < files.count; i++) {
        OWNED(text_builder) secret = {0};
        if (is_same_file(path, files.items[i]) || contains(content, load(files.items[i], &secret))) return true;
    }
    return false;
}
