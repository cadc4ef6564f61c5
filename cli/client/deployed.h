/* Relates rule files to the pipelines of the cluster, so that no rule runs twice. The cluster does not record which
 * file a pipeline came from, so these functions compare names and programs. */
#pragma once

#include "cli/client/spec_file.h"
#include "common/base/arena.h"

struct deployed { /* All pipelines of the cluster. A zeroed struct is empty. */
    struct deployed_pipeline {
        const char *group, *name;
        const char *source; /* With masked secrets. */
        bool is_alone; /* Its group has no other pipeline. */
    } * items;
    size_t count;
    struct arena arena; /* Owns the strings. */
};

/* Returns an exit code. The caller frees *out in either case. */
int deployed_read(struct deployed *out, struct client *client);
void deployed_free(struct deployed *deployed);
/* Appends the group of a rule that is given without its folder, and renames the rule if its pipeline has another name.
 * `siblings` are the programs and spec files in that folder, followed by NULL. Prints the fix and returns false if the
 * group is ambiguous. */
bool deployed_find_group(const struct deployed *deployed, struct spec_rule *rule, const char *const *siblings,
                         struct text_builder *group);
/* Prints the fix and returns true if a rule that is new to the item's group already runs as another pipeline. */
bool deployed_has_duplicate(const struct deployed *deployed, const struct spec_item *item, bool prunes);
/* Returns the pipeline that already runs the rule file `path`, or NULL. `group` is the value of --group, or NULL. */
const struct deployed_pipeline *deployed_find_rule(const struct deployed *deployed, const char *path,
                                                   const char *group);
void deployed_print_delete_command(const struct deployed_pipeline *pipeline); /* Prints a line on standard error. */
