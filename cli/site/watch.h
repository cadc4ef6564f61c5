/* Detects changes of the files that `perun apply` would read. It polls, which also works on network file systems and
 * container mounts, and with editors that replace a file to save it. */
#pragma once

#include "cli/site/site_files.h"

struct watch {
    const char *path; /* A folder, a program or a spec file. Borrowed. */
    uint64_t reported, seen; /* Versions of the files. */
    uint64_t poll_at_ms;
    struct site_files files; /* As they were at `read_ms`. The caller frees them. */
    uint64_t read_ms, stamp, stamped_ms; /* `stamp` is a hash of their metadata, first seen at `stamped_ms`. */
};

void watch_start(struct watch *watch, const char *path);
/* Returns true once for each change, when two polls in a row have found the same files. Call it as often as needed. */
bool watch_has_changed(struct watch *watch, uint64_t now_ms);
/* False while the last poll has found a change that is not reported yet, because files may be incomplete. */
bool watch_is_settled(const struct watch *watch);
