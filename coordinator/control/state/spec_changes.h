/* Names the pipelines that differ between two versions of a group. Pure. */
#pragma once

#include "common/json/value.h"
#include "coordinator/control/state/spec.h"

/* Writes the fields "changes", which lists at most `listed_max` pipelines, and "changes_count". `before` is NULL for a
 * new group. */
void spec_changes_write(struct json_writer *w, const struct spec *before, const struct spec *after,
                        uint32_t listed_max);
