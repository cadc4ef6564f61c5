/* Checks that keep a deletion or a reset from leaving alarms active in a sink. */
#pragma once

#include "coordinator/api/request.h"

#define DISCARD_FIX ", or accept the loss with discard_backlog=true (--discard-backlog in the CLI)"
/* Checks that the pipelines that `next` does not have can deliver `removed` for their active alarms. `next` is NULL if
 * the group is deleted. With `may_discard`, only sets req->warning. On false the handler must return without touching
 * req. The request then either fails, or its handler runs again. */
bool api_check_alarms(struct request *req, const struct group *group, const struct spec *next, bool may_discard);
/* Sets req->warning if a reset abandons a state with alarms. `pipeline` is NULL if the whole group is reset. */
void api_warn_of_abandoned_alarms(struct request *req, const struct group *group, const char *pipeline);
