/* Stores batches of outputs exactly once, and isolates the rows that the database rejects. */
#pragma once

#include "worker/connectors/api/outbox.h"
#include "worker/connectors/postgres/progress.h"
#include "worker/connectors/postgres/row.h"

#define PG_BATCH_ROWS_MAX 5000u

struct pg_output {
    uint64_t position; /* In the outbox. */
    struct output_id id;
    size_t topic_at, payload_at, payload_bytes, headers_bytes; /* In pg_writer.data. The headers follow the payload. */
    bool is_tracked; /* The output has an identity. */
    bool is_dead_letter;
    char *rejection; /* Why a settled output is not stored, or NULL. */
};

struct pg_writer {
    struct pg_output *outputs; /* The current batch. */
    uint32_t count, capacity;
    uint32_t settled; /* The outputs before this index are stored or rejected. */
    struct bytes_buffer data;
    struct pg_progress progress;
    bool has_wrong_targets; /* The last verification has failed. The caller resets it. */
    /* The remaining fields are private. */
    uint64_t server; /* The pg_link.server on which the targets and the position were verified, or 0. */
    struct pg_tables tables;
    struct pg_binder binder;
    uint32_t limit; /* Outputs per transaction. It halves after a timeout and doubles after a commit. */
};

/* `positions` is from pg_confirmed_save, or empty. */
void pg_writer_init(struct pg_writer *writer, const char *connector, struct bytes positions);
void pg_writer_free(struct pg_writer *writer);
void pg_writer_clear(struct pg_writer *writer); /* Empties the batch. */
void pg_writer_add(struct pg_writer *writer, const struct outbox_item *item); /* Copies the output. */
/* Verifies the targets if necessary, and settles at least one output unless it finds lost rows first. After a failure,
 * none is settled. With an empty batch, it only checks for lost rows. `was_blocked` means that the previous step met a
 * lock, which a stale writer may hold. Runs as a pg_job. */
bool pg_writer_step(struct pg_writer *writer, struct pg_session *session, bool was_blocked);
