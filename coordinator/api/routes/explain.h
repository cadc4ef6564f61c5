/* The dry run of a deployment, and the refusal of an edit that discards state. */
#pragma once

#include "coordinator/api/request.h"

/* Responds with the effect that a PUT of this spec would have. Call it only in a job (job.h). */
void api_respond_dry_run(struct request *req, struct spec *spec, const struct group *group);
/* Responds with an error and returns false if replacing `group` with `next` discards state without the client's
 * consent. A DELETE needs none. `group` may be NULL. `state_losses` has a JSON array for each pipeline of `next`. */
bool api_check_state_losses(struct request *req, const struct group *group, const struct spec *next,
                            const char *const *state_losses);
