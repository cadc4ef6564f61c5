/* Brings a site of `perun run` in line with its files, and keeps the record of what is in effect. */
#pragma once

#include "cli/commands/apply.h"
#include "common/base/directory_watch.h"

struct reconciler {
    struct apply_options apply; /* The options of `client`. Its confirmations and `prunes` cover the pending parts. */
    struct client *client;
    const char *path; /* The folder or file, or "-" for a spec on standard input. */
    const char *record_path;
    struct directory_watch record_dir; /* Set by the first pass. No file is applied while it is moved. */
    bool watches;
};

struct reconciliation {
    int exit_code; /* As for `perun apply`. */
    bool is_complete; /* Every file was compared with the cluster. */
    bool must_retry;
};

/* Compares the files with the cluster once, applies those that are due (cli/site/file_record.h), and updates the
 * record. `is_save` is true at startup and after a watched file has changed. Without `is_verbose`, only new outcomes
 * are printed. */
struct reconciliation reconcile(struct reconciler *r, bool is_save, bool is_verbose);
