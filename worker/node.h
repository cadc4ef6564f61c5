/* Entry point of the worker process. It opens the log, event loop, pipeline host, API and agent, and closes them on
 * shutdown. The coordinators decide which pipelines run. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/options.h"

struct worker_options { /* Generated from options.def and filled in by the option parser. */
#define X(field, names, kind, fallback, help) OPTION_FIELD(field, kind)
#include "worker/options.def"
#undef X
    bool is_in_site, keeps_client_ids; /* Set by `perun run` only. See host_options. */
    struct workdir *sink_files; /* Set by `perun run` only. The files that file sinks may write. */
};

extern const struct option worker_option_table[];
extern const size_t worker_option_count;

/* Runs the worker on the calling thread until SIGTERM, SIGINT or the end of its coordinator session. Returns the exit
 * status:
 * - 0: graceful shutdown
 * - 1: startup failed
 * - 2: invalid options
 * - 5: superseded by a newer process, or deleted from the cluster */
int worker_main(const struct worker_options *options);
