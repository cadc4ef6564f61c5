/* Creates the configuration in a backup, which is the replicated state. It consists of a JSON header line, a snapshot
 * (coordinator/control/state/snapshot.h), and a line with the SHA-256 of both. The snapshot is encrypted if it includes
 * secrets. It is a valid backup by itself, and backup_archive.h adds the state of the pipelines. To read or restore a
 * backup, see coordinator_backup in node.h. */
#pragma once

#include <uv.h>

#include "common/base/bytes.h"
#include "common/base/macros.h"
#include "coordinator/control/state/state.h"

/* Starts a backup of the current state. A forked child serializes the state and a pool thread builds the file, so the
 * event loop is not blocked. `passphrase` is copied. If it is NULL, the backup omits secrets.
 *
 * `done` runs once on the event loop and borrows `file`, which is empty if the child failed or the state is too large.
 * Returns ERR_FULL if the fork fails, in which case `done` is not called. */
MUST_CHECK int backup_create(uv_loop_t *loop, struct control *control, const char *passphrase,
                             void (*done)(void *arg, struct bytes file), void *arg);
/* Returns false while a pipeline may still need the state in a restored backup. Otherwise deletes those files on the
 * thread pool, if there are any. */
bool backup_discard_parts(uv_loop_t *loop, const struct control *control, const char *data_dir);
