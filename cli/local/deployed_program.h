/* Fetches the program of a deployed pipeline, with everything that is needed to compile and run it locally. */
#pragma once

#include "cli/client/client.h"
#include "cli/local/known_connectors.h"

struct deployed_program { /* The strings are valid until deployed_program_free. */
    const char *source; /* With masked secrets. */
    struct vpl_options vpl; /* Has the program's files, its shard and the cluster's connectors. */
    const char *state_budget; /* NULL for the default. */
    const char *partition_key; /* May be NULL. */
    uint32_t replica, replicas; /* They select the keys of one hash shard. 0 unless the name has a suffix like "#1". */

    /* Private. */
    struct client_response version;
    struct known_connectors known;
    struct arena arena;
};

/* Fetches the version that the pipeline is running, which may differ from the group's latest version. Returns an exit
 * code. The caller zeroes *out before, and frees it in either case. */
int deployed_program_fetch(struct deployed_program *out, struct client *client, const char *group,
                           const char *pipeline);
/* Appends the names of a pipeline's replicas or shards, such as "px#0", if it has any. Returns an exit code. */
int deployed_program_list_replicas(struct option_list *out, struct client *client, const char *group,
                                   const char *pipeline);
void deployed_program_free(struct deployed_program *program);
