/* Distributes records to the standby and the journal. */
#include "worker/replication/replication.h"

#include "common/base/mem.h"
#include "worker/replication/journal.h"
#include "worker/replication/primary.h"
#include "worker/replication/standby.h"

void replication_append(struct replication *replication, const struct input_record *record)
{
    state_version_apply(&replication->copy.version, record);
    if (replication->primary != NULL) primary_replicate(replication, record);
    if (replication->journal != NULL) journal_append(replication, record);
}

void replication_flush(struct replication *replication)
{
    if (replication->primary != NULL) primary_flush(replication);
    if (replication->journal != NULL) journal_flush(replication);
}

void replication_claim_state(struct replication *replication)
{
    struct state_version version = {replication->epoch, replication->copy.version.index};
    replication_append(replication,
                       &(struct input_record){.kind = INPUT_VERSION, .topic = state_version_encode(&version)});
}

void replication_free(struct replication *replication)
{
    journal_close(replication); /* A discarded standby may still have an open journal. */
    standby_stop(replication);
    bytes_buffer_free(&replication->copy.program);
    buffer_free(&replication->buffer);
    free(replication);
}
