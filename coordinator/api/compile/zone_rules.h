/* Stores the rules of a program's time zones among its data files, so that all workers use the same rules. Rules that a
 * spec already contains are kept, for example in a rollback. */
#pragma once

#include "common/vpl/program/program.h"
#include "coordinator/control/state/spec.h"

/* Returns the name and the rules of each named zone on alternating lines, allocated in `arena`. */
const char *zone_rules_list(struct arena *arena, const struct program *program);
/* Adds the zones of a list from zone_rules_list() to the pipeline's files. */
void zone_rules_attach(struct spec_pipeline *pipeline, const char *list);
/* If the program is the same as in `stored`, adds this host's rules for its zones without compiling it. The pipelines
 * then differ only if the rules have changed. Reads the time zone database. */
void zone_rules_refresh(struct spec_pipeline *pipeline, const struct spec_pipeline *stored);
