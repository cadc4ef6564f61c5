/* Runs a simulation for `perun simulate` and `perun test`. Main thread only. */
#pragma once

#include "cli/local/event_file.h"
#include "cli/local/known_connectors.h"
#include "common/base/bytes.h"
#include "common/json/value.h"
#include "common/vpl/program/program.h"

/* Prefix of a comment at the top of an events file that passes extra flags to simulate. */
#define SIMULATE_FLAGS_PREFIX "# simulate: "

struct simulate_options {
#define X(field, names, kind, fallback, help) OPTION_FIELD(field, kind)
#include "cli/commands/simulate_options.def"
#undef X
    struct known_connectors_options known;
};

struct simulate_context {
    struct vpl_options vpl; /* Compiler options, including the cluster's connectors. */
    uint32_t replica, replicas; /* Index of the replica to simulate, and the total number of replicas. */
    const char *partition_key;
    const char *state_budget; /* NULL for the default. */
    const char *source; /* Source of a deployed pipeline, or NULL. If set, --program is only a display name. */
    const struct bytes_buffer *checkpoint; /* State of the deployed pipeline, or NULL. */
    struct client *client; /* If set, the input is the history of the pipeline with these names. */
    const char *group, *pipeline;
    bool is_test; /* The simulation fails if its messages match no source. */
    bool is_site; /* --program is a folder. Its rules run together and receive each other's outputs. */
};
struct event_file_flags simulate_input_flags(const struct simulate_options *options); /* Borrows the strings. */
/* Runs one simulation with valid options and returns its exit code. `context` is borrowed and may be NULL. */
int simulate_run(const struct simulate_options *options, const struct simulate_context *context);
/* Runs `perun simulate` with the given arguments and returns its exit code. `context` is borrowed and may be NULL. */
int simulate_with(int argc, char **argv, const struct simulate_context *context);
