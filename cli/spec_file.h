/* Files for apply, diff and deploy, as JSON or YAML: a group spec, or {"connectors":[...],"groups":[...]}; `source_file` may replace `source`. A folder
 * stands for the .json, .yaml and .yml files in it. */
#pragma once

#include "cli/client.h"

struct spec_source {                         /* a pipeline whose program is in a file of its own */
    char *pipeline;
    char *path;
};

struct spec_item {
    bool is_connector;
    char *name;                              /* owned; "" if the spec has none */
    char *body;                              /* owned; JSON to send */
    char *path;                              /* owned; the file that it came from */
    struct { struct spec_source *items; size_t count; } sources;
};

struct spec_items {                          /* connectors come before groups */
    struct spec_item *items;
    size_t count;
};

/* Adds what the file holds. An error was printed: file, place and remedy. */
MUST_CHECK int spec_file_read(struct spec_items *items, const char *path);
/* False: two connectors or two groups have one name, so one would undo the other; that was printed. */
bool spec_items_are_unique(const struct spec_items *items);
void spec_items_free(struct spec_items *items);
/* Warns on standard error if `connector`, the item as JSON, can lose events. The compiler's W036 is not enough,
 * because changing a connector does not check the deployed programs again. */
void spec_item_warn_of_loss(const struct spec_item *item, const struct json *connector);
/* Its pipeline of this name; NULL: it has none. */
const struct json *spec_find_pipeline(const struct json *spec, struct text name);
/* Prints diagnostics of the API on standard error, each with the place that the user wrote: "hot.vpl:3:14: warning: ...". `pipeline`: that
 * they are about if they do not say it themselves; NULL: none. */
void spec_item_print_diagnostics(const struct spec_item *item, const struct json *diagnostics, const char *pipeline);
/* The same for an answer that refuses the item. */
void spec_item_print_refusal(const struct client *client, const struct spec_item *item, const struct client_answer *answer);
