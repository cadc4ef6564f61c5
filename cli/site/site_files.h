/* Finds the files that `perun run` loads for a folder, a program or a spec file. It continues after an error, and
 * prints nothing. */
#pragma once

#include "common/base/map.h"

struct site_files { /* Starts zeroed. */
    struct map existing; /* The file set (input.h) of the programs, spec files, imports and data files. */
    struct map paths; /* The keys are the paths of these files, even if missing, and of the folders. */
    bool lists_paths; /* Set by the caller. Also requests computed paths and all certificates, which takes longer. */
    bool is_incomplete; /* A file or a folder could not be read or parsed. */
    struct map visited; /* Private. */
};

void site_files_add(struct site_files *files, const char *path);
/* Adds the files that a program refers to. Its paths are relative to the folder of `path`. */
void site_files_add_source(struct site_files *files, struct text source, const char *path);
void site_files_free(struct site_files *files);
