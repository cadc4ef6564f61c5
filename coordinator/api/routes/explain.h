/* The dry run of a deployment. */
#pragma once

#include "coordinator/api/request.h"

/* Responds with the effect that a PUT of this spec would have. Call it only in a job (job.h). */
void api_respond_dry_run(struct request *req, struct spec *spec, const struct group *group);
