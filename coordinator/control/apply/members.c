/* Derives the assignments of a shared feed's members from those of its carrier, at the end of each command. A takeover
 * therefore needs one log entry for the whole feed.
 *
 * A member runs on the worker where the carrier is active. It also has a paused assignment with a later epoch on the
 * worker that would take over, which compiles the program and checks its dependencies in advance. */
#include "common/base/mem.h"
#include "coordinator/control/apply/machine.h"
#include "coordinator/control/state/sharing.h"

/* Returns the worker on which the carrier runs or is about to run, or NULL. */
static struct worker *active_worker(const struct instance *carrier)
{
    const struct assignment *active = instance_is_target_paused(carrier) ? &carrier->current : instance_next(carrier);
    bool is_down = carrier->status == INSTANCE_FAILED || carrier->status == INSTANCE_WAITING_FOR_STATE;
    if (is_down || active->worker == NULL || worker_is_lost(active->worker)) return NULL;
    return instance_desired_epoch(carrier, active->worker) != 0 ? active->worker : NULL;
}

static struct worker *next_worker(const struct instance *carrier)
{
    return instance_is_target_paused(carrier) ? carrier->target.worker : carrier->standby.worker;
}

static bool should_run(const struct instance *member)
{
    bool is_unstarted = member->roll == ROLL_WAITING && member->program == NULL;
    return !is_unstarted && (member->status == INSTANCE_DEPLOYING || member->status == INSTANCE_RUNNING);
}

static bool has_left(const struct instance *member, const struct worker *active)
{
    return member->current.worker != active || (active != NULL && member->sharing.incarnation != active->incarnation);
}

/* An exported state is in the memory of one worker. If the feed leaves that process, the member exports it again. */
static void export_again(struct change *change, struct instance *member, const struct worker *active)
{
    bool is_there = active != NULL && copy_role_is(&member->copies.primary, active->id);
    if (member->status != INSTANCE_STOPPED || !copies_are_needed(member) || is_there) return;
    holders_release_all(change, member, member->last_epoch + 1);
    instance_set_status(change, member, INSTANCE_DEPLOYING, NULL);
}

static void start(struct change *change, struct instance *member, struct worker *worker)
{
    bool is_prepared = text_is(text_of(member->sharing.prepared_worker), worker->id);
    member->current.epoch = is_prepared ? member->sharing.prepared_epoch : ++member->last_epoch;
    member->current.seq = 0;
    member->sharing.incarnation = worker->incarnation;
    member->assigned_at_ms = change->cmd->at_ms;
    health_on_assigned(member, member->program != NULL || member->version == member->group->version,
                       change->cmd->at_ms);
    if (member->program == NULL) member->version = member->group->version;
    instance_drop_prepared(change, member);
    instance_place(change, member, worker);
    if (!member->sharing.has_started && member->failures == 0)
        history_add_instance(change, HISTORY_PLACEMENT_ASSIGNED, member, "");
}

static void prepare(struct change *change, struct instance *member, struct worker *worker)
{
    if (worker != NULL && text_is(text_of(member->sharing.prepared_worker), worker->id)) return;
    instance_drop_prepared(change, member);
    if (worker == NULL) return;
    member->sharing.prepared_worker = mem_strdup(worker->id);
    member->sharing.prepared_epoch = ++member->last_epoch;
    member->standby.seq = 0;
    worker_mark_desired_changed(change, worker);
}

static void follow(struct change *change, struct instance *member, struct worker *active, struct worker *next)
{
    export_again(change, member, active);
    if (member->current.worker != NULL && has_left(member, active)) {
        member->retry_at_ms = 0;
        if (should_run(member))
            instance_unplace(change, member, INSTANCE_DEPLOYING, NULL);
        else
            instance_place(change, member, NULL);
    }
    if (should_run(member) && member->current.worker == NULL && active != NULL) start(change, member, active);
    bool may_run = should_run(member) || member->status == INSTANCE_FAILED;
    prepare(change, member, may_run && member->last_epoch > 0 && next != active ? next : NULL);
}

static void follow_carrier(struct change *change, struct instance *carrier)
{
    struct worker *active = active_worker(carrier), *next = next_worker(carrier);
    uint64_t hash = BYTES_HASH_SEED;
    struct instance *member;
    for (uint32_t at = 0; (member = sharing_next_pipeline(carrier, &at)) != NULL;) {
        follow(change, member, active, next);
        if (sharing_is_listed(member)) hash = text_hash(hash, text_of(member->pipeline_id));
    }
    hash >>= 12; /* Snapshots store it as a JSON number. */
    if (hash != carrier->sharing.members_hash) instance_notify_workers(change, carrier);
    carrier->sharing.members_hash = hash;
}

static void settle_group(struct change *change, struct group *group)
{
    if (group->rollout.state == ROLLOUT_ROLLING) {
        carriers_remove_unused(change, group); /* The rollout must not wait for their steps. */
        rollout_continue(change, group);
        reshard_advance(change, group);
    }
    carriers_remove_unused(change, group);
    carriers_update(change, group);
    for (uint32_t i = 0; i < group->carriers.count; i++)
        if (map_get_cstr(&change->feeds, group->carriers.items[i]->pipeline_id) != NULL)
            follow_carrier(change, group->carriers.items[i]);
}

void change_settle(struct change *change)
{
    struct map groups = change->groups;
    change->groups = (struct map){0};
    MAP_EACH (entry, &groups) {
        struct group *group = map_get_cstr(&change->c->groups, entry->key);
        if (group != NULL) settle_group(change, group);
    }
    map_free(&groups);
    map_free(&change->groups);
    map_free(&change->feeds);
}
