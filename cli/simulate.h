/* `perun simulate` for who calls it in a process of its own (cmd_test.c), or for a pipeline of the cluster (cmd_why.c). */
#pragma once

#include "common/json/value.h"
#include "common/vpl/program.h"

struct simulated {
    struct vpl_options vpl;                  /* with the connectors of the cluster */
    uint32_t replica, replicas;              /* as in pipeline_options */
    const char *partition_key;
    const char *source;                      /* of a pipeline of the cluster, which --program only names then, */
    const struct json *checkpoint;           /* and what it remembers; both NULL: it is none */
};
/* With these arguments; prints, and returns the exit code. `as` NULL: what the arguments say is all. */
int simulate_with(int argc, char **argv, const struct simulated *as);
