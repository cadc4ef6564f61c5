#include "coordinator/control/apply/new_cluster.h"

#include "common/base/mem.h"
#include "coordinator/control/apply/machine.h"
#include "coordinator/control/state/snapshot_fields.h"

/* More epochs than the old cluster can have used for one pipeline since the backup. */
#define EPOCHS_SKIPPED 1000000u

static void clear_members(struct control *c)
{
    while (c->members_count > 0) fields_free(member_fields(), &c->members[--c->members_count]);
    c->members_removed = 0;
    c->leader_node = 0;
    c->leader_term = 0;
}

static void clear_workers(struct control *c)
{
    MAP_EACH (entry, &c->workers) worker_free(entry->value);
    MAP_EACH (entry, &c->removed_workers) removed_worker_free(entry->value);
    map_free(&c->workers);
    map_free(&c->removed_workers);
}

static void unplace(struct change *change, struct instance *instance)
{
    bool stays = instance->status == INSTANCE_STOPPED || instance->status == INSTANCE_QUARANTINED;
    /* Only a pipeline that is being updated keeps its earlier program. */
    if (instance->roll == ROLL_NONE) update_unpin_program(instance);
    instance_drop_prepared(change, instance);
    instance_unplace(change, instance, stays ? instance->status : INSTANCE_DEPLOYING, "the cluster was restored");
    /* The backup was taken before the state in an earlier one was loaded. That state is still needed. */
    if (instance->copies.backup.is_chosen && !copies_are_needed(instance)) instance->copies.primary.epoch = 1;
    instance->copies.backup = (struct backup_copy){0};
    /* The pipeline may have moved since the backup, so none of its copies is known to be in sync. */
    for (uint32_t i = 0; i < instance->copies.holders.count; i++)
        holders_demote(change, instance, instance->copies.holders.items[i].worker);
    if (copies_are_needed(instance) && !instance_is_member(instance))
        restored_await_copies(change, instance, change->c->cluster_id);
    /* The time also exceeds the epochs that were issued after an earlier restore of the same backup. */
    uint64_t now_ms = change->cmd->at_ms;
    bool is_clock_usable = now_ms > instance->last_epoch && now_ms > 2ull * EPOCHS_SKIPPED;
    instance->last_epoch = is_clock_usable ? now_ms : instance->last_epoch + EPOCHS_SKIPPED;
    instance->failures = 0;
    instance->retry_at_ms = 0;
    instance->rolled_at_ms = change->cmd->at_ms;
}

void control_assume_lost_progress(struct control *c)
{
    if (c->cluster_id == NULL) c->cluster_id = mem_strdup("unknown");
    MAP_EACH (entry, &c->instances) {
        struct instance *instance = entry->value;
        bool may_have_state = instance->has_run ? instance->has_feed : !instance_spec(instance)->reads.is_direct;
        if (may_have_state && !instance_is_member(instance) && !copies_are_needed(instance))
            instance->copies.primary.epoch = 1;
        instance->copies.generation = 0; /* After a lost claim, the log names a later one than the copy. */
        bool is_updating = instance->roll == ROLL_WAITING || instance->roll == ROLL_STARTED;
        if (is_updating && !instance->is_unsubscribed && !group_is_resharding(instance->group))
            instance->roll = ROLL_NONE;
    }
}

void control_assume_complete_log(struct control *c)
{
    MAP_EACH (entry, &c->instances) {
        struct instance *instance = entry->value;
        if (instance->copies.primary.worker == NULL) continue;
        mem_replace(&instance->copies.adopted.worker, instance->copies.primary.worker);
        instance->copies.adopted.epoch = instance->last_epoch;
    }
}

void control_move_to_new_cluster(struct control *c, const char *cluster_id, uint64_t now_ms)
{
    const struct command now = {.at_ms = now_ms};
    struct change change = {.c = c, .index = c->applied_index + 1, .cmd = &now};
    MAP_EACH (entry, &c->instances) unplace(&change, entry->value);
    map_free(&change.feeds);
    map_free(&change.groups);
    clear_workers(c);
    clear_members(c);
    mem_replace(&c->cluster_id, cluster_id);
    c->applied_index = change.index;
    c->applied_at_ms = now_ms;
}
