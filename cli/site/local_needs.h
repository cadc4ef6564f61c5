/* Finds what the deployed pipelines need from the machine that they run on. */
#pragma once

#include "cli/client/client.h"

/* Prints a warning on standard error for each connector setting that may not work on the machine `address`. Returns an
 * exit code. */
int local_needs_print(struct client *client, const char *address);
