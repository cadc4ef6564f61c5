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

bool slot_is_primary(const struct pipeline_slot *slot)
{
    return run_origin_is_primary(&slot->origin) && slot->runner->epoch >= slot->origin.epoch;
}

bool slot_can_edit(const struct pipeline_slot *slot)
{
    const struct runner *runner = slot->runner, *next = slot->next;
    if (runner == NULL || next == NULL || slot->is_runner_closing || slot->phase != SLOT_ACTIVE) return false;
    /* A new shard has no state until it imports one. */
    if (next->is_member) return runner->reshard.phase != RUN_RESHARD_WAITING && !runner->status.is_draining;
    if (!slot_is_primary(slot)) return false;
    return runner->has_feed && next->has_feed && feed_fits(runner->feed, next) && !runner->status.is_draining;
}

/* After an edit, a standby must not take over with the previous program. After a restart, it must not take over at all,
 * because it would lack the later inputs. */
bool slot_request_permission(struct pipeline_slot *slot)
{
    bool is_edit = slot_can_edit(slot);
    if (slot->record == RECORD_UNREPORTED) {
        slot->record = RECORD_REPORTED;
        slot->needs_report = true;
    }
    /* A renewed standby also dates from before this epoch. */
    if (!is_edit && slot->previous_standby == 0 && slot->assigned_standby < slot->epoch)
        slot->previous_standby = slot->assigned_standby;
    if (slot->previous_standby != 0) {
        slot->keeps_previous_standby = is_edit && slot->standby == slot->previous_standby;
        slot->standby = slot->keeps_previous_standby ? slot->previous_standby : 0;
        slot->standby_lost = slot->keeps_previous_standby ? 0 : slot->previous_standby;
        slot->needs_report = true;
    }
    /* A paused assignment does not subscribe yet. */
    return slot->previous_standby != 0 || (slot->record != RECORD_STORED && slot->phase != SLOT_PAUSED);
}

struct pipeline_slot *slot_carrier(const struct pipeline_slot *slot)
{
    return slot->carrier_id == NULL ? NULL : host_slot(slot->host, slot->carrier_id);
}

static bool lists_member(const struct pipeline_slot *carrier, const char *pipeline_id)
{
    struct text id;
    for (struct text rest = text_of(carrier->members); rest.length > 0;) {
        (void)text_cut(rest, ' ', &id, &rest);
        if (text_is(id, pipeline_id)) return true;
    }
    return false;
}

bool slot_is_carried(const struct pipeline_slot *member)
{
    const struct pipeline_slot *carrier = slot_carrier(member);
    return carrier != NULL && carrier->phase == SLOT_ACTIVE && carrier->runner != NULL && carrier->runner->is_carrier &&
           !carrier->is_runner_closing && slot_is_primary(carrier) && lists_member(carrier, member->pipeline_id);
}

bool slot_is_building_members(const struct pipeline_slot *carrier)
{
    struct text id;
    for (struct text rest = text_of(carrier->members); rest.length > 0;) {
        (void)text_cut(rest, ' ', &id, &rest);
        const struct pipeline_slot *member = map_get(&carrier->host->slots, id);
        if (member != NULL && member->job != NULL) return true;
    }
    return false;
}

void slot_advance_members(const struct pipeline_slot *carrier)
{
    if (carrier->members == NULL) return;
    MAP_EACH (at, &carrier->host->slots) {
        struct pipeline_slot *slot = at->value;
        if (slot->next != NULL && slot->runner == NULL && is_same_text(slot->carrier_id, carrier->pipeline_id))
            slot_advance_later(slot);
    }
}
