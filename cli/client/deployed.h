/* Relates rule files to the pipelines of the cluster, so that no rule runs twice.
 *
 * The pipeline GROUP/NAME belongs to the file NAME.vpl in the folder GROUP, unless its setting `rule` names another
 * file. That setting has the form [ROOT/]GROUP/NAME. ROOT is the name of the applied folder if GROUP is a subfolder. */
#pragma once

#include "cli/client/spec_file.h"
#include "common/base/arena.h"

struct rule_hashes { /* The part_hash of two versions of a pipeline's rule file. 0 if it is unknown. */
    uint64_t accepted, last_read; /* They differ while an edit is not in effect. */
};

struct deployed { /* All pipelines of the cluster. A zeroed struct is empty. */
    struct deployed_pipeline {
        const char *group, *name;
        const char *rule_root, *rule_group, *rule_name; /* Its file. rule_root is empty if it is unknown. */
        const char *source; /* With masked secrets. */
        uint64_t version; /* The version of its group. */
        bool has_rule; /* It has the setting `rule`. */
        bool is_alone; /* Its group has no other pipeline. */
        /* The input of renames_match. */
        bool is_in_scope; /* If its file still exists, it is among the files that were read. */
        bool is_claimed; /* One of those files defines it. */
        struct rule_hashes hashes;
    } * items;
    size_t count;
    struct arena arena; /* Owns the strings. */
};

/* Returns an exit code. The caller frees *out in either case. */
int deployed_read(struct deployed *out, struct client *client);
void deployed_free(struct deployed *deployed);
/* Appends the group of a rule that is given without its folder, and renames the rule if its pipeline has another name.
 * `siblings` are the programs and spec files in that folder, followed by NULL. Rejects the rule and returns false if
 * the group is ambiguous. */
bool deployed_find_group(const struct deployed *deployed, struct part *rule, const char *const *siblings,
                         struct text_builder *group);
/* True if the masked program `source` has the same connectors and topics as the pipeline. */
bool deployed_has_endpoints_of(const struct deployed_pipeline *pipeline, const char *source);
/* Adds the names of the connectors that the pipeline's sources and sinks use to the set `out`. */
void deployed_list_connectors(struct map *out, const struct deployed_pipeline *pipeline);
/* Defers a new rule of `group` if it already runs as another pipeline. `source` is its masked program. */
void deployed_refuse_duplicate(const struct deployed *deployed, const char *group, struct part *rule,
                               const char *source);
/* Returns the pipeline that already runs the rule file `path`, or NULL. `group` is the value of --group, or NULL. */
const struct deployed_pipeline *deployed_find_rule(const struct deployed *deployed, const char *path,
                                                   const char *group);
void deployed_append_delete_command(struct text_builder *out, const struct deployed_pipeline *pipeline);
