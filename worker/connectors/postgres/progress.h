/* The bookkeeping that makes rows exactly once. `perun_progress` holds the count of the last settled output for each
 * series and connector. It changes in the transaction that stores the rows. `perun_rejected` lists recently rejected
 * outputs, so that a successor can still publish their dead letters. */
#pragma once

#include "worker/connectors/postgres/confirmed.h"
#include "worker/connectors/postgres/session.h"

struct pg_progress {
    char *connector;
    struct output_id last; /* The position in the current series. */
    uint64_t rows; /* The number of rows that the series has stored. */
    struct pg_confirmed confirmed;
    uint64_t lost_rows; /* Confirmed rows that the database no longer has. The caller resets it. */
    bool was_read;
    uint64_t later_rows; /* The result of pg_confirmed_count_later at the first read. The caller resets it. */
};

/* Creates the tables if they are missing, and checks that they are writable. Does nothing if the session writes no
 * table. */
bool pg_progress_install(struct pg_session *session);
/* Deletes series that were superseded long ago, and takes over those of replaced shards. */
bool pg_progress_clean_up(const struct pg_progress *progress, struct pg_session *session);
/* Ends the backends of frozen predecessors, which hold their locks until the client sends the rest of a batch. */
bool pg_progress_evict(struct pg_session *session);

bool pg_progress_identify(struct pg_progress *progress, struct pg_session *session); /* Precedes pg_progress_read. */
/* Reads the position of `series`, which may be 0, and counts the lost rows of all series. */
bool pg_progress_read(struct pg_progress *progress, struct pg_session *session, uint64_t series);
/* Yields the count and the reason of each rejected output from `first` on, in order. */
bool pg_progress_read_rejected(const struct pg_progress *progress, struct pg_session *session, uint64_t first);
/* Queues the step to `count`. It fails the transaction if the stored position differs from progress->last. */
void pg_progress_send(const struct pg_progress *progress, struct pg_session *session, uint64_t count, uint64_t rows);
/* Queues the reason why the output `count` is not stored. Call it after pg_progress_send. */
void pg_progress_send_rejection(const struct pg_progress *progress, struct pg_session *session, uint64_t count,
                                const char *reason);
