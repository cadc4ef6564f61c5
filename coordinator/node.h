/* Entry points of the coordinator. The node creates the event loop, Raft log, replicated state, worker sessions and
 * API, connects them, and shuts them down. These functions block and are called from the main thread. */
#pragma once

#include "common/base/options.h"
#include "common/json/value.h"
#include "coordinator/backup_archive.h"

struct coordinator_options {
#define X(field, names, kind, fallback, help) OPTION_FIELD(field, kind)
#include "coordinator/options.def"
#undef X
    /* Only `perun run` sets the remaining fields. */
    bool is_in_site; /* True for every site. Programs may use console and file sinks. */
    bool is_lone_site; /* The site has neither --advertise nor --join. See liveness_options. */
    const struct workdir *sink_files; /* The files that file sinks may write. */
    const char *file_record; /* The path for api/file_conditions.h. */
    const char *files_key; /* The API key with which the site applies its files. The audit log marks these edits. */
    const struct api_key *internal_keys; /* Valid in addition to the configured keys, if there are any. */
    size_t internal_keys_count;
};

#define COORDINATOR_FILE_RECORD "files.json" /* The name of `file_record` in the data directory. */

extern const struct option coordinator_option_table[];
extern const size_t coordinator_option_count;

/* Returns false if the data directory has an unsupported format. It then prints an error with the fix.
 * Changes nothing. */
MUST_CHECK bool coordinator_check_data_dir(const char *data_dir);
/* True if the directory has pipeline states from a restored backup that may still be needed. */
bool coordinator_has_restored_state(const char *data_dir);
/* Returns the node id that the data directory has, or 0 if it is unused. The coordinator may be running. */
uint32_t coordinator_stored_id(const char *data_dir);
/* Returns the number of members in the data directory of a stopped coordinator, or 0 if it is unknown. */
uint32_t coordinator_stored_members(const char *data_dir);
/* Listens briefly on `raft_bind` (IP:PORT, or NULL), because a cluster keeps connecting to a member that is down.
 * Returns true if a connection arrives, and appends its IP address to *caller. */
bool coordinator_is_awaited(const char *raft_bind, struct text_builder *caller);
/* Checks the key file and the TLS files in `options`. On error, appends the reason to `why`. */
MUST_CHECK int coordinator_check_credentials(const struct coordinator_options *options, struct text_builder *why);
/* Checks a connector's definition as the API does, without a cluster. On error, sets *why. */
MUST_CHECK int coordinator_check_connector(const struct json *definition, struct text_builder *why);
/* Runs a coordinator until a signal stops it. Returns the exit status, which is 0 after a graceful shutdown, 1 if
 * startup or the Raft log failed, and 2 for invalid options. */
int coordinator_main(const struct coordinator_options *options);
/* Implements `perun coordinator recover`. Prints what the Raft log contains and lacks. If is_loss_accepted is set, also
 * turns the data directory into that of a single-node cluster. Returns the exit status. */
int coordinator_recover(const char *data_dir, const char *raft_address, bool is_loss_accepted);
/* Starts the backup in `archive` (backup_archive.h) with the response of GET /backup, and sets its key. Appends a
 * summary to *about, like coordinator_backup. */
MUST_CHECK int coordinator_begin_backup(struct archive *archive, struct bytes configuration, const char *passphrase,
                                        struct text_builder *about, struct text_builder *why);
/* Implements `perun backup inspect` and `perun backup restore`. Verifies the backup, which must be seekable, and
 * appends a JSON summary to *about. If `data_dir` is not NULL, it then restores the backup there for the first
 * coordinator of a new cluster. That directory must be empty or missing. `passphrase` may be NULL. On error, appends
 * the reason to `why`. */
MUST_CHECK int coordinator_backup(FILE *file, const char *passphrase, const char *data_dir, struct text_builder *about,
                                  struct text_builder *why);
