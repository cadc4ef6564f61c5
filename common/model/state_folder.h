/* Recognizes a worker that has started with another state directory than the one that holds its copy of a pipeline's
 * state. Such a copy is not lost, so the pipeline waits for it (docs/internals/state-copies.md).
 *
 * A folder id is a number that identifies a state directory. It is 0 if the worker has not reported one. */
#pragma once

#include "common/model/run_assignment.h"

#define FOLDER_VOLATILE 1u /* This bit marks a directory in memory, which is expected to come back empty. */
#define FOLDER_UNKNOWN 2u /* There is no directory, or its id was not stored. */

/* `found` is the worker's copy in the directory `folder`, and is zeroed if there is none. An epoch is assigned to one
 * worker only, so a copy of the expected epoch is the right one in any directory. */
static inline bool folder_is_wrong(uint64_t folder, const struct run_copy *found, const struct run_origin *origin)
{
    if (folder == 0 || origin->folder == 0 || found->held_epoch == origin->epoch) return false;
    if (origin->folder != FOLDER_UNKNOWN) return folder != origin->folder;
    bool is_absent = found->epoch == 0 && !found->is_on_disk;
    return !(folder & FOLDER_VOLATILE) && (is_absent || (found->is_intact && found->held_epoch < origin->epoch));
}

/* Appends the run_copy.obstacle for a wrong directory. `name` is that of an instance. */
static inline const char *folder_describe_wrong(struct text_builder *out, const char *group, const char *name)
{
    text_append_format(out,
                       "the pipeline's journal: the worker has started with another or an empty state directory; mount "
                       "its disk, and restart it with the previous --state-dir or working directory; only if that disk "
                       "is lost, accept the loss with: perun release %s/%.*s",
                       group, TEXT_ARGS(run_shown_name(name)));
    return text_builder_cstr(out);
}
