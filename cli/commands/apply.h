/* The part of `perun apply` that `perun run` shares. */
#pragma once

#include "cli/client/confirm.h"
#include "cli/client/spec_file.h"

enum apply_action { ACTION_APPLY, ACTION_DRY_RUN, ACTION_DIFF };

struct apply_options {
    struct client_options client;
    struct option_list files;
    char *group;
    bool prunes;
    char *since;
    bool explains_placement;
    bool is_dry_run;
    struct confirmations accepted;
    const char *command;
    enum apply_action action;
};

/* Applies the pending parts and sets their outcomes. A part stays pending if the coordinator does not respond. The
 * client's options must be those in a struct apply_options. Returns the exit code of the first failure. */
int apply_items(struct client *client, struct spec_items *items);
