/* Reads the JSON or YAML spec files for apply, deploy, diff and explain. A document is either one group or
 * {"connectors":[...],"groups":[...]}. A pipeline may use `source_file` instead of `source`. A rule is a .vpl file
 * that becomes a pipeline without a spec file (folders.h). */
#pragma once

#include "cli/client/client.h"
#include "cli/client/imports.h"
#include "common/wire/program_spec.h"

struct spec_source { /* A pipeline whose program is in a separate file. */
    char *pipeline;
    struct source_map map;
};

struct spec_rule { /* Owns all of its fields. */
    char *name; /* The name of its pipeline. */
    char *path;
    struct json *program; /* An object with `source` and maybe `files`. NULL if the rule cannot be applied. */
    struct source_map map;
};

struct spec_item {
    bool is_connector;
    char *name; /* Owned. Empty if the spec has no name. */
    char *body; /* JSON request body. Owned. For a group with rules, rules_merge sets it. */
    struct json *spec; /* The group as a spec file defines it, or NULL. Owned. */
    char *path; /* The spec file, folder or rule that defines the item. Owned. */
    struct {
        struct spec_source *items;
        size_t count;
    } sources;
    struct {
        struct spec_rule *items;
        size_t count;
    } rules;
    bool is_folder; /* The rules include those of a whole folder. */
    bool has_failed_rules; /* A rule of the group could not be read, or the cluster has rejected it. */
    bool has_former_rule; /* A file that is now imported or listed would run twice unless its pipeline is pruned. */
};

struct spec_items { /* Ordered so that connectors come before groups. */
    struct spec_item *items;
    size_t count;
    bool has_failed_rules; /* A rule could not be read or assigned to a group. */
};

bool spec_file_has_suffix(const char *path); /* True for .json, .yaml and .yml. */
/* Adds the connectors and groups in a file to `items`. On failure, prints a message and returns an error code. */
MUST_CHECK int spec_file_read(struct spec_items *items, const char *path);
/* Calls `visit` for each pipeline of a spec file whose `source_file` is the file `program`. Ignores all errors. */
void spec_file_each_use(const char *path, const char *program,
                        void (*visit)(void *arg, const char *group, const char *pipeline), void *arg);

/* Returns the name of a .vpl file without its folder and suffix. The caller frees it. */
char *spec_rule_name(const char *path);
/* Reads a rule with its imports and data files. On failure, prints a message and leaves out->program NULL. The caller
 * frees *out in either case. */
void spec_rule_read(struct spec_rule *out, const char *path);
void spec_rule_fail(struct spec_rule *rule); /* Sets rule->program to NULL. */
void spec_rule_free(struct spec_rule *rule);

/* Adds an item without a body. The result is valid until the next item is added. */
struct spec_item *spec_items_add(struct spec_items *items, bool is_connector, const char *name, const char *path);
struct spec_rule *spec_item_rule(const struct spec_item *item, const char *pipeline); /* Returns NULL if missing. */
/* True if the item's spec file or one of its rules, even a failed one, defines the pipeline. */
bool spec_item_defines(const struct spec_item *item, const char *pipeline);
/* Prints an error and returns false if two connectors or two groups have the same name, because one would overwrite the
 * other. */
bool spec_items_are_unique(const struct spec_items *items);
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
