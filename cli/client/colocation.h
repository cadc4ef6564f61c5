/* Finds the brokers and servers that run on a member of the cluster. Failover does not help if such a machine fails.
 * Main thread only. */
#pragma once

#include "cli/client/client.h"

/* Returns the host of a host with an optional port, or of a URL. The result is a slice of `address`. */
struct text colocation_host_of(struct text address);

/* Calls `visit` for each connector whose servers are all on one machine, unless the cluster has no other machine. The
 * machines are the hosts in `members`, a response of /members, and `invited`, which may be NULL. Resolves host names,
 * which can block, until one lookup times out. That prints a warning. Contacts no server of a connector. Returns an
 * exit code. */
int colocation_each(struct client *client, const struct json *members, const char *invited,
                    void (*visit)(void *arg, const char *connector, const char *machine), void *arg);
