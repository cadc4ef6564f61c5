/* Detects changes of the files that `perun apply` would read. It polls, which also works on network file systems and
 * container mounts, and with editors that replace a file to save it. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

struct watch {
    const char *path; /* A folder, a program or a spec file. Borrowed. */
    uint64_t reported, seen; /* Versions of the files. */
    uint64_t poll_at_ms;
};

struct watch watch_start(const char *path);
/* Returns true once for each change, when two polls in a row have found the same files. Call it as often as needed. */
bool watch_has_changed(struct watch *watch, uint64_t now_ms);
/* False while the last poll has found a change that is not reported yet, because files may be incomplete. */
bool watch_is_settled(const struct watch *watch);
