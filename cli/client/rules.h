/* Merges the parts of a group into its deployed spec. A rule replaces only the program and the data files of its
 * pipeline. The pipeline of a part that is not included stays as it is. */
#pragma once

#include "cli/client/spec_file.h"

#define RULES_ATTEMPTS_MAX 30u /* Limit on attempts while other clients change the group. */

struct rules_merge { /* Free with rules_merge_free. */
    struct client_response group, version; /* The deployed group and its spec. group.status is 404 for a new group. */
    struct client_response plan; /* The dry run of the merged spec, which may be an error. */
    bool is_empty; /* No usable part remains, so there is nothing to apply. */
};

/* Sets item->body to the merged spec. Reports and leaves out each pipeline that does not compile. An unknown connector
 * is no error with `expects_connectors`. Returns an exit code. The caller frees *out in either case. */
int rules_merge(struct rules_merge *out, struct client *client, struct spec_item *item, bool expects_connectors);
void rules_merge_free(struct rules_merge *merge);
/* Marks the included parts as stored, after the coordinator has accepted item->body. */
void rules_settle_stored(const struct rules_merge *merge, const struct spec_item *item);
/* Sets is_deployed and deployed_hash in the parts of any item. Returns an exit code. */
int rules_compare(struct client *client, const struct spec_item *item);
/* True if the part's pipeline has the part's program and data files in the group spec `spec`. Ignores passwords. */
bool rules_is_in_spec(const struct part *part, const struct json *spec);
/* Appends the spec of the rule's pipeline, with its deployed settings. */
void rules_write_pipeline(struct text_builder *out, const struct rules_merge *merge, const struct part *rule);
/* Prints an error and returns false if the group of an item would be too large for a new cluster. Sets item->body. */
bool rules_check_size(struct spec_item *item);
