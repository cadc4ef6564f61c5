/* Checks that keep a deletion or an edit from losing a backlog. If one returns false, the handler must return without
 * touching req. The request then either fails, or its handler runs again once a worker may have reported. */
#pragma once

#include "coordinator/api/request.h"

/* Checks the pipelines that `next` deletes or edits. `dropped` has one list for each pipeline of `next` (dropped.h).
 * Both are NULL if the group is deleted. */
bool api_check_backlogs(struct request *req, const struct group *group, const struct spec *next,
                        const char *const *dropped);
/* Checks the users of a connector whose default topic changes. */
bool api_check_connector_backlogs(struct request *req, const struct connector_spec *stored,
                                  const struct connector_spec *next);
