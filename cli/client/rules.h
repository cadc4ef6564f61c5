/* Merges rules into the deployed spec of their group. A rule replaces only the program and the data files of its
 * pipeline. The pipeline of a failed rule stays as it is, and so does a pipeline without a file, unless it is pruned.
 */
#pragma once

#include "cli/client/spec_file.h"

#define RULES_ATTEMPTS_MAX 30u /* Limit on attempts while other clients change the group. */

struct rules_options {
    bool prunes; /* Remove the pipelines of a folder's group that have no file, unless one of its rules fails. */
    bool expects_connectors; /* A rule may use connectors that do not exist yet. */
};

struct rules_merge { /* Free with rules_merge_free. */
    struct client_response group, version; /* The deployed group and its spec. group.status is 404 for a new group. */
    struct client_response plan; /* The dry run of the merged spec, which may be an error. */
    bool is_empty; /* No usable rule remains and nothing is pruned, so there is nothing to apply. */
};

/* Adds a rule to a group, and takes ownership of it. Prints an error and returns false if another file defines a
 * pipeline with its name. */
bool rules_add(struct spec_item *item, struct spec_rule *rule);
/* Sets item->body to the merged spec. Reports each rule that the coordinator rejects, leaves it out, and sets
 * item->has_failed_rules. Fails if a rule would run twice. Returns an exit code. The caller frees *out in either case.
 */
int rules_merge(struct rules_merge *out, struct client *client, struct spec_item *item, struct rules_options options);
void rules_merge_free(struct rules_merge *merge);
/* Appends the spec of the rule's pipeline, with its deployed settings. */
void rules_write_pipeline(struct text_builder *out, const struct rules_merge *merge, const struct spec_rule *rule);
/* Lists the pipelines of a folder's group that have no file on standard error. */
void rules_print_orphans(const struct rules_merge *merge, const struct spec_item *item);
