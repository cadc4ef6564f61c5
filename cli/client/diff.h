/* Prints the changes that `perun apply` would make to connectors, groups and programs. Main thread only. */
#pragma once

#include "cli/client/client.h"
#include "cli/client/spec_file.h"

struct diff_summary {
    bool explains_placement; /* Set by the caller. Otherwise only pipelines without a worker are explained. */
    bool has_unplaced; /* A pipeline has no eligible worker, or its group cannot be planned yet. */
    size_t changes; /* Number of items that would change. */
    bool has_other_results; /* A backtest has found differences. */
    size_t new_connectors; /* Connectors to be created. Groups that use them cannot be fully checked yet. */
    /* Connectors to be updated. Groups are still planned with the current connector settings. */
};
/* Prints the changes for one item, or its dry run with JSON output, and updates *summary. Returns EXIT_OK, or prints an
 * error and returns another exit code if the item would be rejected. */
int diff_item(struct client *client, const struct spec_item *item, struct diff_summary *summary);
/* Returns true if the only errors in `diagnostics` are unknown connectors. Such errors are expected when the same files
 * create those connectors. */
bool diff_only_connectors_missing(const struct json *diagnostics);
