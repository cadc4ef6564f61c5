/* Waits for migrations to finish. Main thread only. */
#pragma once

#include "cli/client/client.h"

/* Polls the migrations and prints the result of each. Waits for --wait seconds in total, but at least 10. Returns
 * EXIT_OK if all completed, EXIT_FAILED if any failed, EXIT_TIMEOUT if time ran out, or the exit code of a failed
 * request. */
int migrations_wait(struct client *client, const char *const *ids, size_t count);
