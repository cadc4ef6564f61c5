/* What `apply` would change, printed: of connectors, of groups, and of programs line by line. */
#pragma once

#include "cli/client.h"
#include "cli/spec_file.h"

struct diff_sum {
    size_t changes;                          /* items that would change */
    size_t new_connectors;                   /* groups behind them cannot be checked before these are there */
    size_t changed_connectors;               /* the plan of a group behind them is made with what they are now */
};
/* EXIT_DONE, or an exit code with the reason printed: the item would be refused. */
int diff_item(struct client *client, const struct spec_item *item, struct diff_sum *sum);
/* The programs of a group whose connectors are about to be made can be checked but for these. */
bool diff_lacks_connectors_only(const struct json *diagnostics);
