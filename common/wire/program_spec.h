/* Builds the group spec for a program that is deployed without one. The CLI and the API share these rules. */
#pragma once

#include "common/json/value.h"

#define PROGRAM_SPEC_AMBIGUOUS "has several pipelines, so a single program cannot replace it; deploy a group spec"

struct program_spec {
    const char *name; /* Names the group, and the pipeline of a new group. */
    struct text source;
    const struct json *stored; /* The current spec of the group, or NULL. Its settings are kept. */
    bool replaces_files; /* Otherwise the stored data files are kept. */
    const struct json *files; /* May be NULL. */
};

/* Appends the spec as JSON. Returns ERR_CONFLICT if the stored group has several pipelines. */
MUST_CHECK int program_spec_write(struct text_builder *out, const struct program_spec *spec);
/* Writes the field "files" of a stored pipeline, without the time zone rules that the coordinator has added. */
void program_spec_put_files(struct json_writer *w, const struct json *files);
