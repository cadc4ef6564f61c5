/* Adds the files that a program's `table` declarations name to a request. */
#pragma once

#include "common/model/file_bundle.h"
#include "common/json/value.h"

/* Writes the field "files", unless it would be empty. It holds the entries of the object `given`, which may be NULL,
 * and the other files that `source` needs. Their names are relative to the file `path`. Prints an error and fails if a
 * file cannot be used. */
MUST_CHECK int table_files_write(struct json_writer *w, struct text source, const char *path, const struct json *given);
/* Returns a view of a "files" object, allocated in `arena`. `files` may be NULL. */
struct file_bundle table_files_of(const struct json *files, struct arena *arena);
