/* Asks workers to check an edit before the leader proposes it (docs/internals/adr/0020-check-edits.md).
 *
 * Both functions take a command that is ready to be proposed. They return true if it may be proposed, and add what
 * apply needs to reject it if the check is outdated by then. Otherwise the handler must free the command and return
 * without touching req. The request then either fails, or its handler runs again when the workers have responded. */
#pragma once

#include "coordinator/api/handler.h"

/* `command` is the GROUP_PUT that replaces the spec of `group`. `uses` has one element for each pipeline of `spec`. */
bool check_group_edit(struct request *req, const struct group *group, const struct spec *spec,
                      const struct plan_use *uses, struct command *command);
/* `command` is the CONNECTOR_PUT that stores `spec` in place of an existing connector. */
bool check_connector_edit(struct request *req, const struct connector_spec *spec, struct command *command);
