/* Builds the group spec for a change to single pipelines. The CLI and the API share these rules. */
#pragma once

#include "common/base/map.h"
#include "common/json/value.h"

/* Returns the pipeline called `name` in a group spec, or NULL. `spec` may be NULL. */
const struct json *spec_find_pipeline(const struct json *spec, struct text name);
/* Appends a pipeline spec with the given program and data files, and the other settings of the pipeline spec
 * `settings`. `files` and `settings` may be NULL. The setting `rule` is omitted, because the coordinator keeps it. */
void program_spec_write_pipeline(struct text_builder *out, const char *name, struct text source,
                                 const struct json *files, const struct json *settings);

struct program_spec {
    const char *name; /* The name of the group. */
    const struct json *stored; /* The current spec of the group, or NULL. */
    const struct json *settings; /* The group spec that supplies `routes` and `dead_letter`, or NULL. */
    /* Maps a pipeline's name to its new spec, a JSON string. An empty string removes the pipeline and its routes. */
    const struct map *changes;
};
/* Appends the group spec as JSON. The stored pipelines keep their order, and new pipelines follow them. */
void program_spec_write(struct text_builder *out, const struct program_spec *spec);
/* Writes the field "files" of a stored pipeline, without the time zone rules that the coordinator has added. */
void program_spec_put_files(struct json_writer *w, const struct json *files);
