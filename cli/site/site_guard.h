/* Keeps the file sinks of `perun run` from writing the files that the site loads or would load. A client of the API
 * could otherwise add a rule that reads any file of the site's owner. */
#pragma once

#include <pthread.h>

#include "common/base/map.h"
#include "common/base/options.h"
#include "common/base/workdir.h"

struct site_guard { /* Must not move in memory. The caller sets the fields up to `workdir.path`. */
    const char *path; /* The folder, program or spec file, or NULL if the program is `text`. Borrowed. */
    struct text text; /* Borrowed. */
    const char *state_dir; /* Borrowed until site_guard_init returns. */
    struct workdir workdir; /* For the daemons. */
    /* The remaining fields are private. */
    struct option_list state, settings;
    pthread_mutex_t lock; /* Protects the fields below. */
    struct map reasons; /* Maps the keys of the protected files and directories to static strings. */
    uint64_t expires_ms;
};

void site_guard_init(struct site_guard *guard);
/* Also protects a file or a directory that an option names. Ignores NULL and "". Call it before the daemons start. */
void site_guard_add(struct site_guard *guard, const char *path);
void site_guard_free(struct site_guard *guard);
