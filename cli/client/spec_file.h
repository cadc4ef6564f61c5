/* Reads the JSON or YAML spec files for apply, deploy, diff and explain. A document is either one group or
 * {"connectors":[...],"groups":[...]}. A pipeline may use `source_file` instead of `source`. A rule is a .vpl file
 * that becomes a pipeline without a spec file (folders.h). */
#pragma once

#include "cli/client/parts.h"
#include "common/wire/program_spec.h"

struct spec_item { /* A connector or a group. */
    bool is_connector;
    char *name; /* Owned. Empty if the spec has no name. */
    char *body; /* JSON request body. Owned. For a merged group, rules_merge sets it. */
    struct json *spec; /* The group as a spec file defines it, or NULL. Owned. */
    char *path; /* The spec file, folder or rule that defines the item. Owned. */
    struct parts parts; /* The connector or the settings of a spec file come first. */
    /* Its parts are merged into the deployed group (rules.h). Otherwise they succeed or fail together. */
    bool is_merged;
    bool has_rules;
    bool is_folder; /* The rules include those of a whole folder. */
};

struct spec_items { /* Ordered so that connectors come before groups. */
    struct spec_item *items;
    size_t count;
    struct parts failed_files; /* Parts of the kind PART_FILE. */
};

bool spec_file_has_suffix(const char *path); /* True for .json, .yaml and .yml. */
/* Adds the connectors and groups in a file to `items`. On failure, prints a message, adds nothing and returns an error
 * code, which is ERR_REFUSED for a variable that cannot be expanded. With `is_merged`, a pipeline that cannot be read
 * is not a failure of the file, but a rejected part. */
MUST_CHECK int spec_file_read(struct spec_items *items, const char *path, bool is_merged);
/* Calls `visit` for each pipeline of a spec file whose `source_file` is the file `program`. Ignores all errors. */
void spec_file_each_use(const char *path, const char *program,
                        void (*visit)(void *arg, const char *group, const char *pipeline), void *arg);

/* Returns the name of a .vpl file without its folder and suffix. The caller frees it. */
char *spec_rule_name(const char *path);
/* Reads a rule with its imports and data files. On failure, prints a message and rejects the part. The caller frees
 * *out in either case. */
void spec_rule_read(struct part *out, const char *path);

/* Adds an item without a body. The result is valid until the next item is added. */
struct spec_item *spec_items_add(struct spec_items *items, bool is_connector, const char *name, const char *path);
struct spec_item *spec_items_find_group(const struct spec_items *items, const char *name); /* NULL if missing. */
/* True if the item's spec file or one of its rules, even a failed one, defines the pipeline. */
bool spec_item_defines(const struct spec_item *item, const char *pipeline);
/* Rejects the connectors and groups that share a name, because one would overwrite the other. Returns false if there
 * are any. */
bool spec_items_reject_namesakes(const struct spec_items *items);
bool spec_items_have_failed(const struct spec_items *items); /* True if any part has failed. */
void spec_items_free(struct spec_items *items);
/* Warns on standard error if `connector`, the item as JSON, can lose events. The compiler's W036 is not enough,
 * because changing a connector does not check the deployed programs again. */
void spec_item_warn_of_loss(const struct spec_item *item, const struct json *connector);
/* Prints API diagnostics to stderr with their locations in the user's files, such as "hot.vpl:3:14: warning: ...".
 * `pipeline` is the default for diagnostics that do not name a pipeline, and may be NULL. */
void spec_item_print_diagnostics(const struct spec_item *item, const struct json *diagnostics, const char *pipeline);
/* Prints the error and the diagnostics of a response that rejected the item. */
void spec_item_print_error(const struct client *client, const struct spec_item *item,
                           const struct client_response *response);
