/* An outline describes the sources and sinks of a program and the routes between its streams. It is stored at
 * deployment, so that later deployments can check for feedback loops (common/vpl/program/feedback.h) without compiling
 * other groups. Connector secrets are masked.
 *
 * A stored outline may start with a line from feedback_list_expected_types(), which the health model reads. It may end
 * with a tab and a list from feedback_list_readers(), which the workers receive. The rest is empty if the pipeline uses
 * no cluster connector. */
#pragma once

#include "common/vpl/program/program.h"

/* Returns the outline, allocated in `arena`, or "" if it would exceed bytes_max. */
const char *outline_write(struct arena *arena, const struct program *program, size_t bytes_max);
/* Builds a program in `arena` that is valid only for feedback.h and for listing sources and sinks. The first piece of a
 * sink holds its topic filter. The parameters of cluster connectors are borrowed from `options`. Returns NULL if the
 * outline is empty or malformed. */
const struct program *outline_read(struct arena *arena, struct text outline, const struct vpl_options *options);
