/* Applies replicated records on a standby. */
#include "worker/replication/standby.h"

#include <inttypes.h>

#include "common/base/mem.h"
#include "worker/replication/journal.h"

struct standby_state {
    struct bytes_buffer in; /* An incomplete record, or the records that wait for a conversion. */
    uint64_t applied;
    bool has_journal;
    const char *unusable_reason; /* NULL while the state matches a prefix of the log. */
};

void standby_start(struct replication *replication)
{
    journal_close(replication); /* Close the journal of the previous replication connection. */
    standby_stop(replication);
    replication->standby = mem_zalloc(sizeof *replication->standby);
    replication_notify(replication, STANDBY_STARTED);
    buffer_end_receiving(&replication->buffer);
    replication->outputs_hash = 0;
}
void standby_enable_journal(struct replication *replication)
{
    replication->standby->has_journal = true;
}
bool standby_has_partial_record(const struct replication *replication)
{
    return replication->standby->in.length > 0;
}
const char *standby_unusable_reason(const struct replication *replication)
{
    const struct standby_state *standby = replication->standby;
    if (standby == NULL || standby->applied == 0) return "the standby had not received a snapshot yet";
    return standby->unusable_reason;
}
/* Compares the output hashes. Journal replay skips the check, because a journal can start at any hash and a later perun
 * version may format outputs differently. */
static int apply_hash(struct replication *replication, const struct input_record *record, struct text_builder *why)
{
    bool is_same = record->number == replication->outputs_hash;
    replication->outputs_hash = 0;
    if (is_same || !replication->standby->has_journal) return 0;
    replication->standby->unusable_reason = "the standby had diverged from the primary";
    text_append_format(why, "the standby's outputs differ from the primary's before record %" PRIu64,
                       replication->standby->applied + 1);
    return ERR_STALE;
}
static int apply_record(struct replication *replication, const struct input_record *record, struct text_builder *why)
{
    if (replication->standby->applied == 0 && record->kind != INPUT_STATE && record->kind != INPUT_PROGRAM)
        return ERR_PROTOCOL;
    if (record->kind == INPUT_PING && record->number != 0) journal_hurry(replication, record->number);
    if (record->kind == INPUT_HASH) return apply_hash(replication, record, why);
    return replication->events->apply(replication->self, record, why);
}
/* Applies the complete records at the front of *in, and advances *in past those that were applied. */
static int apply_records(struct replication *replication, struct bytes *in, struct text_builder *why)
{
    struct standby_state *standby = replication->standby;
    struct input_record record;
    enum input_found found;
    int rc = 0;
    for (struct bytes rest = *in; (found = input_record_read(&rest, &record)) == INPUT_FOUND; *in = rest) {
        rc = apply_record(replication, &record, why);
        if (rc != 0) break;
        if (record.kind == INPUT_STATE) buffer_end_receiving(&replication->buffer);
        state_version_apply(&replication->copy.version, &record);
        standby->applied += standby->applied > 0 || record.kind == INPUT_STATE;
    }
    if (rc == ERR_BUSY) return 0;
    if (rc != 0 || found != INPUT_CORRUPT) return rc;
    /* In a replay, the record's block has a valid checksum, so it is not damaged. */
    if (!standby->has_journal) text_append_cstr(why, "it has a record of a newer version of perun");
    return ERR_PROTOCOL;
}
int standby_apply(struct replication *replication, struct bytes bytes, uint64_t *applied, struct text_builder *why)
{
    struct standby_state *standby = replication->standby;
    bool has_partial = standby->in.length > 0;
    if (has_partial) bytes_buffer_append(&standby->in, bytes.data, bytes.length);
    struct bytes all = has_partial ? bytes_buffer_view(&standby->in) : bytes, rest = all;
    int rc = apply_records(replication, &rest, why);
    replication_notify(replication, STANDBY_BATCH_END);
    /* The records before a refused one are journaled too, because a takeover would continue from them. */
    if (standby->unusable_reason != NULL)
        journal_close_diverged(replication);
    else if (rest.length < all.length)
        journal_append_replicated(replication, bytes_of(all.data, all.length - rest.length));
    if (rc != 0)
        bytes_buffer_free(&standby->in);
    else if (has_partial)
        bytes_buffer_consume(&standby->in, all.length - rest.length);
    else
        bytes_buffer_append(&standby->in, rest.data, rest.length);
    *applied = standby->applied;
    if (rc != 0 && why->length == 0) text_append_cstr(why, "invalid replication record");
    return rc;
}

bool standby_is_live(const struct replication *replication)
{
    return standby_unusable_reason(replication) == NULL && replication->standby->has_journal;
}

void standby_stop(struct replication *replication)
{
    if (replication->standby == NULL) return;
    bytes_buffer_free(&replication->standby->in);
    free(replication->standby);
    replication->standby = NULL;
}
