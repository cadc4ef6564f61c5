/* Reads input files and resolves relative paths. */
#include "cli/core/input.h"

#include <ctype.h>
#include <fcntl.h>
#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

#include "common/base/mem.h"

int input_read_bytes(const char *path, size_t bytes_max, struct text_builder *out)
{
    OWNED(text_builder) why = {0};
    struct stat status;
    /* A device such as /dev/zero is endless, so it never gets a raised limit. */
    if (bytes_max > INPUT_BYTES_MAX && stat(path, &status) == 0 && S_ISCHR(status.st_mode)) bytes_max = INPUT_BYTES_MAX;
    int rc =
        file_read(strcmp(path, "-") == 0 ? dup(STDIN_FILENO) : open(path, O_RDONLY | O_CLOEXEC), bytes_max, out, &why);
    if (rc != 0) fprintf(stderr, "perun: cannot read %s: %s\n", path, text_builder_cstr(&why));
    return rc;
}

int input_read(const char *path, size_t bytes_max, struct text_builder *out)
{
    OWNED(text_builder) why = {0};
    int rc = input_read_bytes(path, bytes_max, out);
    if (rc == 0 && (rc = file_accept_text(out, &why)) != 0)
        fprintf(stderr, "perun: cannot read %s: %s\n", path, why.data);
    return rc;
}

void input_convert_lone_cr(struct text_builder *content)
{
    if (content->length == 0 || memchr(content->data, '\n', content->length) != NULL) return;
    for (size_t i = 0; i < content->length; i++)
        if (content->data[i] == '\r') content->data[i] = '\n';
}

bool input_has_extension(const char *path, const char *extension)
{
    const char *dot = strrchr(path, '.');
    return dot != NULL && strcasecmp(dot, extension) == 0;
}

char *input_with_extension(struct text stem, const char *extension)
{
    struct text_builder path = {0};
    size_t letters = strlen(extension) - 1;
    text_append_format(&path, "%.*s%s", TEXT_ARGS(stem), extension);
    /* Each bit of `upper` selects the case of one letter. The last round restores the given spelling. */
    for (unsigned upper = 1; upper <= 1u << letters && access(path.data, F_OK) != 0; upper++)
        for (size_t i = 1; i <= letters; i++)
            path.data[stem.length + i] = (char)((upper >> (i - 1) & 1) != 0 ? toupper(extension[i]) : extension[i]);
    return text_builder_take(&path);
}

int input_check_regular(const char *path)
{
    OWNED(text_builder) why = {0};
    int rc = file_check_regular(path, &why);
    if (rc != 0) fprintf(stderr, "perun: cannot read %s: %s\n", path, text_builder_cstr(&why));
    return rc;
}

char *input_resolve_path(const char *sibling, const char *name)
{
    const char *slash = strrchr(sibling, '/');
    struct text_builder path = {0};
    if (name[0] != '/' && slash != NULL) text_append(&path, text_slice(sibling, (size_t)(slash - sibling) + 1));
    text_append_cstr(&path, name);
    return text_builder_take(&path);
}

bool input_is_same_file(const char *a, const char *b)
{
    struct stat first, second;
    return strcmp(a, b) == 0 || (stat(a, &first) == 0 && stat(b, &second) == 0 && first.st_dev == second.st_dev &&
                                 first.st_ino == second.st_ino);
}

char *input_folder_of(const char *path)
{
    const char *end = strrchr(path, '/');
    if (end == NULL) return mem_strdup(".");
    while (end > path && end[-1] == '/') end--;
    return mem_strndup(path, end == path ? 1 : (size_t)(end - path));
}

static const char *last_component(const char *path)
{
    const char *slash = strrchr(path, '/');
    return slash == NULL ? path : slash + 1;
}

char *input_folder_name(const char *path)
{
    char *folder = input_folder_of(path);
    const char *given = last_component(folder);
    /* Other paths are not resolved, so that a link such as "current" keeps its name when its target changes. */
    char *resolved = strcmp(given, ".") == 0 || strcmp(given, "..") == 0 ? realpath(folder, NULL) : NULL;
    char *name = mem_strdup(resolved == NULL ? given : last_component(resolved));
    free(resolved);
    free(folder);
    return name;
}

/* Returns a hash that changes with each modification of the file, or 0 if the file does not exist. */
static uintptr_t read_identity(const char *path, uint64_t identity[2])
{
    struct stat status;
    if (stat(path, &status) != 0) return 0;
    identity[0] = status.st_dev;
    identity[1] = status.st_ino;
    int64_t version[] = {status.st_size, status.st_ctim.tv_sec, status.st_ctim.tv_nsec};
    return (uintptr_t)text_hash(text_hash(0, text_of(path)), text_slice((char *)version, sizeof version)) | 1;
}

bool input_set_add(struct map *set, const char *path)
{
    uint64_t identity[2];
    uintptr_t version = read_identity(path, identity);
    return version != 0 && map_put(set, text_slice((char *)identity, sizeof identity), (void *)version) == NULL;
}

bool input_set_has(const struct map *set, const char *path)
{
    uint64_t identity[2];
    return read_identity(path, identity) != 0 && map_get(set, text_slice((char *)identity, sizeof identity)) != NULL;
}

uint64_t input_set_version(const struct map *set)
{
    uint64_t sum = 0;
    MAP_EACH (entry, set) sum += (uintptr_t)entry->value;
    return sum;
}
