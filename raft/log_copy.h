/* Reads a whole log directory into memory without changing it, and writes such a copy to another directory. All calls
 * block. */
#pragma once

#include "raft/log_store.h"

struct log_copy { /* A zeroed struct is empty. */
    struct log_loaded loaded; /* The part that precedes any damage. */
    uint64_t node;
    struct entry_position last, acknowledged; /* See struct log_store. */
    unsigned members; /* In the last readable configuration, or 0. */
    bool has_vote; /* The vote file is readable, so `acknowledged` and the vote are known. */
    bool has_io_error; /* The copy may be intact, but cannot be read now. It is then empty. */
    struct text_builder problems; /* Empty if no file is damaged or unreadable. */
};

/* `node` is the owner to assume if the vote file is unreadable. The caller must free *out. */
void log_copy_read(struct log_copy *out, const char *directory, uint64_t node);
/* Extends the copy with the readable entries of `directory` that follow its damage. A barrier with term 0 takes the
 * place of each missing entry. The directory may be that of another copy of the log. */
void log_copy_salvage(struct log_copy *copy, const char *directory);
void log_copy_free(struct log_copy *copy);
/* Durably writes a log for `node` to an empty directory. Returns 0, or ERR_IO with a message in *why. */
MUST_CHECK int log_copy_write(const char *directory, uint64_t node, const struct log_loaded *loaded,
                              struct text_builder *why);
