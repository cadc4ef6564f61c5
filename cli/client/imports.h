/* Replaces a program's imports with the imported text, because a deployed program must be self-contained. The secrets
 * in imported files are then masked like any others. */
#pragma once

#include "common/base/err.h"
#include "common/base/map.h"

struct source_map { /* Maps the lines of the combined program to their files. */
    struct source_part {
        uint32_t first_line; /* In the combined program. */
        uint32_t file_line;
        char *path; /* Owned. */
    } * parts;
    size_t count;
};

/* Appends the program in `path` to the empty builder *out. Only imports that start in column 1 are replaced. Prints an
 * error and fails if a file cannot be read. The caller frees *map in either case. */
MUST_CHECK int imports_read(const char *path, struct text_builder *out, struct source_map *map);
enum reference { REFERENCE_IMPORT, REFERENCE_DATA, REFERENCE_CREDENTIAL };
/* Visits the files that the program `source` in `path` names, whether or not they exist. Returns true if a loop or an
 * expression builds further paths, which only the compiler can find. */
bool imports_each_reference(struct text source, const char *path,
                            void (*visit)(void *arg, enum reference kind, const char *path), void *arg);
/* Adds the data files and the imports of a program to a file set (input.h), recursively. Ignores all errors, so that
 * the result is complete even for a program that does not compile. */
void imports_collect(const char *path, struct map *set);
/* Returns the file that contains *line of the combined program, and converts *line. The map must not be empty. */
const char *source_map_locate(const struct source_map *map, unsigned *line);
void source_map_free(struct source_map *map);
