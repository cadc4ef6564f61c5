/* A first-in, first-out queue of records that overflows to an unlinked temporary file. A source uses it for inputs that
 * it must read before it can process them. The file is never synced, because those inputs are unacknowledged. Data
 * thread only. */
#pragma once

#include <stdint.h>

#include "common/base/bytes.h"
#include "common/base/err.h"

struct spill { /* A zeroed struct is empty. */
    uint64_t bytes; /* Total size of the queued records. */
    struct bytes_buffer tail; /* The newest records, which are not in the file. */
    uint64_t read_at, write_at; /* File offsets. The file is open only if write_at is nonzero. */
    int fd;
    int error; /* The errno of a failed write, or 0. After a failure, records stay in `tail`. */
};

/* Copies the record. If `directory` is NULL, the file is created in $TMPDIR or /var/tmp. */
void spill_push(struct spill *spill, const char *directory, struct bytes record);
/* Moves some of the oldest records to the end of `out`. Never splits a record. Returns ERR_IO if reading fails. */
MUST_CHECK int spill_pop(struct spill *spill, struct bytes_buffer *out);
/* Discards all records. The queue can be used again. */
void spill_free(struct spill *spill);
