/* A minimal replicated state for the session tests. Each deployed group has one pipeline, named `p`. */
#pragma once

#include "common/base/rng.h"
#include "coordinator/control/apply/apply.h"

struct state {
    struct control *control;
    uint64_t index;
    struct rng ids;
};

void state_init(struct state *state);
void state_free(struct state *state);
/* Applies and frees the command. Aborts if the command is rejected. */
void state_apply(struct state *state, struct command *command);
void state_join(struct state *state, const char *id, uint64_t incarnation);
void state_deploy(struct state *state, const char *name);
/* Deploys a group whose pipeline uses the cluster connector `connector`, which may be NULL. */
void state_deploy_using(struct state *state, const char *name, const char *connector);
void state_delete(struct state *state, const char *name);
