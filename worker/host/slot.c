/* The phases of a pipeline slot, and the bookkeeping that all parts of the host share. */
#include "worker/host/host_internal.h"

#define TO(phase) (1u << (phase))
#define TO_ASSIGNED (TO(SLOT_PAUSED) | TO(SLOT_ACTIVE)) /* A higher epoch can arrive in any phase. */

static const unsigned transitions[] = {
    [SLOT_STOPPED] = TO_ASSIGNED,
    [SLOT_UNDEPLOYED] = TO_ASSIGNED,
    [SLOT_DRAINED] = TO_ASSIGNED,
    [SLOT_PAUSED] = TO_ASSIGNED | TO(SLOT_STOPPED) | TO(SLOT_UNDEPLOYED),
    [SLOT_ACTIVE] = TO_ASSIGNED | TO(SLOT_STOPPED) | TO(SLOT_UNDEPLOYED) | TO(SLOT_DRAINED),
};

void slot_enter(struct pipeline_slot *slot, enum slot_phase phase)
{
    INVARIANT((transitions[slot->phase] & TO(phase)) != 0);
    slot->phase = phase;
}

struct pipeline_slot *host_slot(const struct host *host, const char *pipeline_id)
{
    return map_get_cstr(&host->slots, pipeline_id);
}

/* The old standby must be removed first, or it could take over with state from before the update. */
bool slot_request_permission(struct pipeline_slot *slot)
{
    if (slot->record == RECORD_UNREPORTED) {
        slot->record = RECORD_REPORTED;
        slot->needs_report = true;
    }
    if (slot->previous_standby != 0) {
        slot->standby = 0;
        slot->standby_lost = slot->previous_standby;
        slot->needs_report = true;
    }
    /* A paused assignment does not subscribe yet. */
    return slot->previous_standby != 0 || (slot->record != RECORD_STORED && slot->phase != SLOT_PAUSED);
}

void host_finish_if_closed(struct host *host)
{
    if (!host->is_closing || host->jobs > 0 || host->instances > 0 || host->mailbox == NULL) return;
    struct mailbox *mailbox = host->mailbox;
    host->mailbox = NULL;
    mailbox_close(mailbox, host->callbacks->on_idle, host);
}
