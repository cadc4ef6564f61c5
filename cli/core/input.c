/* Reads input files and resolves relative paths. */
#include "cli/core/input.h"

#include <fcntl.h>
#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

int input_read(const char *path, size_t bytes_max, struct text_builder *out)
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
