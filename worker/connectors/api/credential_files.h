/* Private copies of a connector's certificate, key and credentials files. A library receives only the path of a copy,
 * never a path that a user has chosen, for two reasons:
 *
 * - Libraries interpret some paths. libpq loads `LIBRARY:x` as an OpenSSL engine, cuts a long path, ignores a missing
 *   file, and replaces an empty path with a file in the home directory. `system` and `probe` select other CAs.
 * - A library opens its files later, when a path may lead to a pipe or a device.
 *
 * One thread at a time may use a struct credential_files. */
#pragma once

#include "common/base/map.h"
#include "worker/connectors/api/connector.h"

struct credential_files { /* A zeroed struct is empty. */
    struct map copies; /* Maps the name of a parameter to an owned struct memory_file. */
};

/* Copies the current content of each file parameter. Call it for every new connection, so that renewed files are used.
 * A copy keeps its path until credential_files_free. If a file is unusable, its copy is empty, and the function returns
 * an error with a message in *why that names the parameter. */
MUST_CHECK int credential_files_load(struct credential_files *files, const struct connector_params *params,
                                     struct text_builder *why);
/* Returns the path of a parameter's copy, or `fallback` if the parameter is not set. */
const char *credential_files_path(const struct credential_files *files, const char *name, const char *fallback);
/* Replaces the paths of the copies in a library's error message with the names of their parameters. */
void credential_files_rename(const struct credential_files *files, struct text_builder *message);
void credential_files_free(struct credential_files *files);
