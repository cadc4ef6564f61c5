/* Loads and compiles a program for the local commands, without connecting to any broker. Not thread-safe. */
#pragma once

#include "common/base/map.h"
#include "common/vpl/program/program.h"
#include "common/engine/pipeline.h"

struct program_file { /* Must not move in memory until program_file_free(). */
    struct vpl_file *files; /* The main file, followed by its imports. The names and sources are owned. */
    uint32_t files_count;
    struct map opened; /* Maps each path, as the program spells it, to its content in a file bundle. */
    struct map requested; /* The keys are the paths that the compiler tried to read. */
    struct arena arena; /* Owns the base64 form of binary files. */
    struct vpl_files imports; /* Import resolver. It can be reused to compile the program again. */
    struct program *program; /* Owned. NULL if compilation failed. */
    struct pipeline *pipeline; /* Owned. NULL if the program has errors. */
    struct diag_list diagnostics;
    struct text_builder import_error; /* Error message if the last import could not be read. */
};

/* Reads and compiles a program. If it has no errors, also creates a pipeline with `options`. Prints an error and
 * returns false only if the file cannot be read. Otherwise the caller must free *out. */
MUST_CHECK bool program_file_load(struct program_file *out, const char *path, const struct vpl_options *vpl,
                                  const struct pipeline_options *options);
/* Like program_file_load(), but compiles a string. Diagnostics use `name` as the file name. */
void program_file_compile(struct program_file *out, const char *name, struct text source, const struct vpl_options *vpl,
                          const struct pipeline_options *options);
void program_file_free(struct program_file *file);
/* Prints the diagnostics with their source lines on standard error. */
void program_file_print(const struct program_file *file);
/* Appends the diagnostics in `list`. Their excerpts hide secrets, because they often end up in a build log. */
void program_file_describe(struct text_builder *out, const struct program_file *file, const struct diag_list *list);
