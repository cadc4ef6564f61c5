/* Lets client commands find the site that this machine belongs to (machine.h). Main thread only.
 *
 * The first of these state directories that has a machine's identity is used: $PERUN_STATE_DIR, the target of the
 * user's link while that site runs, that of the service, and the link's target otherwise. The working directory is
 * never searched, because others may control it. */
#pragma once

#include "cli/client/client.h"

#define DISCOVERY_DEFAULT_URL "http://127.0.0.1:9100"

/* Returns the state directory, which the caller frees, or NULL. */
char *discovery_find_state_dir(void);
/* Points the user's link to `state_dir`. Returns false if client commands will not find that directory. */
bool discovery_register(const char *state_dir);
/* Returns the path of the user's link if it points to `state_dir`, and otherwise NULL. The caller frees it. */
char *discovery_link_to(const char *state_dir);
/* Resolves the server "auto". Sets a missing key and CA only if all servers are machines of the site, and the key only
 * with the site's CA. For the default address, a missing key is that of the service, if the user can read it. The
 * values that it sets last until the process exits, and must not be freed. */
void discovery_fill(struct client_options *options);
/* Returns false if discovery_fill took `key` from the service, unless `server` is the default address and root or the
 * service's user listens there. Call it for each request, because any user can take the port during a restart. */
bool discovery_may_send(const char *key, const char *server);
/* Reads a file that contains one API key. The caller frees *out. Returns ERR_NOT_FOUND only if nothing exists at
 * `path`. Otherwise appends the reason for an error to `why`. */
MUST_CHECK int discovery_read_key(const char *path, char **out, struct text_builder *why);
