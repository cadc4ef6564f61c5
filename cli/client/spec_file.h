/* Reads the JSON or YAML spec files for apply, deploy, diff and explain. A document is either one group or
 * {"connectors":[...],"groups":[...]}. A pipeline may use `source_file` instead of `source`. A .vpl file
 * is a group with one pipeline, and both are named after the file. */
#pragma once

#include "cli/client/client.h"
#include "cli/client/imports.h"

struct spec_source { /* A pipeline whose program is in a separate file. */
    char *pipeline;
    struct source_map map;
};

struct spec_item {
    bool is_connector;
    bool is_program; /* The item is a .vpl file. See spec_item_keep_settings. */
    char *name; /* Owned. Empty if the spec has no name. */
    char *body; /* JSON request body. Owned. */
    char *path; /* The spec file that defines the item. Owned. */
    struct {
        struct spec_source *items;
        size_t count;
    } sources;
};

struct spec_items { /* Ordered so that connectors come before groups. */
    struct spec_item *items;
    size_t count;
};

/* Adds the connectors and groups in a file to `items`. If `path` is a directory, reads its .json, .yaml and .yml files
 * recursively. On failure, prints a message and returns an error code. */
MUST_CHECK int spec_file_read(struct spec_items *items, const char *path);
/* Gives a .vpl item the settings of the group that it replaces, if there is one. Returns an exit code. */
int spec_item_keep_settings(struct spec_item *item, struct client *client);
/* Prints an error and returns false if two connectors or two groups have the same name, because one would overwrite the
 * other. */
bool spec_items_are_unique(const struct spec_items *items);
void spec_items_free(struct spec_items *items);
/* Warns on standard error if `connector`, the item as JSON, can lose events. The compiler's W036 is not enough,
 * because changing a connector does not check the deployed programs again. */
void spec_item_warn_of_loss(const struct spec_item *item, const struct json *connector);
/* Returns the pipeline called `name` in a group spec, or NULL. */
const struct json *spec_find_pipeline(const struct json *spec, struct text name);
/* Prints API diagnostics to stderr with their locations in the user's files, such as "hot.vpl:3:14: warning: ...".
 * `pipeline` is the default for diagnostics that do not name a pipeline, and may be NULL. */
void spec_item_print_diagnostics(const struct spec_item *item, const struct json *diagnostics, const char *pipeline);
/* Prints the error and the diagnostics of a response that rejected the item. */
void spec_item_print_error(const struct client *client, const struct spec_item *item,
                           const struct client_response *response);
