/* Distributes records to the standby and the journal. */
#include "worker/replication/replication.h"

#include "common/base/mem.h"
#include "worker/connector/fence.h"
#include "worker/replication/journal.h"
#include "worker/replication/primary.h"
#include "worker/replication/standby.h"
#include "worker/replication/standby_link.h"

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

bool replication_restore_fence(struct replication *replication, uint64_t number)
{
    if (number > FENCE_CHECKS_MAX + 1) return false;
    replication->fence_unchecked = (uint32_t)number;
    return true;
}

void replication_free(struct replication *replication)
{
    standby_link_drop_lingering(replication);
    journal_close(replication); /* A discarded standby may still have an open journal. */
    standby_stop(replication);
    bytes_buffer_free(&replication->copy.program);
    free(replication);
}
